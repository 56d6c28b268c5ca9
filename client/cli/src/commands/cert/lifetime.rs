//! How long the certificates of `claviger plan` and `claviger cert bootstrap` last.

use super::{DAY_S, SKEW_S};
use claviger_core::name::{Identity, IdentityKind};
use claviger_core::spiffe::SpiffeId;
use std::cmp::Reverse;

pub const AUTHORITY_DAYS: u64 = 3_650;
/// The maximum lifetime of a server certificate that Apple's systems accept. The limit also applies to private CAs.
pub const RENEWED_DAYS_MAX: u64 = 825;
pub const BACKUP_NAME: &str = "backup";
/// The name of a region's backup service is this prefix followed by the name of the region.
pub const REGIONAL_BACKUP_PREFIX: &str = "backup-in-";
/// The number of days between the expiry dates of the servers' certificates. With five servers, the certificate that expires first
/// still lasts two years and one month. With three servers, it lasts two years plus `doctor`'s warning period of 60 days.
const SERVER_GAP_DAYS: u64 = 16;
const SERVER_GAPS: u64 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CertificateUse {
    Server,
    Peer,
    Caller,
}

/// Returns the maximum lifetime of a certificate, in seconds. The CA's expiry may shorten the actual lifetime.
pub fn longest_lifetime_s(usage: CertificateUse, owner: &SpiffeId) -> u64 {
    let lasts_as_long_as_ca = match owner {
        SpiffeId::Claviger(Identity { kind: IdentityKind::Custodian, .. }) => true,
        SpiffeId::Claviger(Identity { kind: IdentityKind::Service, name, .. }) => {
            name.as_str() == BACKUP_NAME || name.as_str().starts_with(REGIONAL_BACKUP_PREFIX)
        }
        _ => usage == CertificateUse::Peer,
    };

    // Subtract a margin, because the minutes by which a certificate is backdated count towards the limit.
    if lasts_as_long_as_ca { u64::MAX } else { RENEWED_DAYS_MAX * DAY_S - 2 * SKEW_S }
}

/// Returns the latest expiry time that is far enough from the other servers' expiry times. The times are staggered so that a
/// forgotten renewal stops only one node at first. All times are seconds since 1970.
pub fn stagger_expiry_s(now_s: u64, latest_s: u64, others_s: &[u64]) -> u64 {
    let gap_s = (latest_s.saturating_sub(now_s) / 10).min(SERVER_GAP_DAYS * DAY_S);
    let enough_s = gap_s * 9 / 10;
    let distance_s = |end_s: u64| others_s.iter().map(|other_s| other_s.abs_diff(end_s)).fold(enough_s, u64::min);

    // Try the candidate times in steps of half a gap, so that more than five servers can get different expiry times.
    let candidates = (0..=2 * SERVER_GAPS).map(|halves| latest_s - halves * gap_s / 2);
    candidates.min_by_key(|end_s| Reverse(distance_s(*end_s))).unwrap_or(latest_s)
}
