//! How long the certificates of `claviger plan` and `claviger cert bootstrap` last.

use super::{DAY_S, SKEW_S};
use claviger_core::name::{Identity, IdentityKind};
use claviger_core::spiffe::SpiffeId;
use std::cmp::Reverse;

pub const AUTHORITY_DAYS: u64 = 3_650;
/// Apple's systems refuse a server certificate that lasts longer, even from a private CA.
pub const RENEWED_DAYS_MAX: u64 = 825;
pub const BACKUP_NAME: &str = "backup";
/// The region's name follows this prefix.
pub const REGIONAL_BACKUP_PREFIX: &str = "backup-in-";
/// The gap between the expiry dates of servers. With five servers, the first certificate expires a month after two years have passed.
/// With three servers, that margin covers the 60 days in which `doctor` warns.
const SERVER_GAP_DAYS: u64 = 16;
const SERVER_GAPS: u64 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CertificateUse {
    Server,
    Peer,
    Caller,
}

/// The lifetime in seconds, before the CA's expiry shortens it.
pub fn longest_lifetime_s(usage: CertificateUse, owner: &SpiffeId) -> u64 {
    let lasts_as_long_as_ca = match owner {
        SpiffeId::Claviger(Identity { kind: IdentityKind::Custodian, .. }) => true,
        SpiffeId::Claviger(Identity { kind: IdentityKind::Service, name, .. }) => {
            name.as_str() == BACKUP_NAME || name.as_str().starts_with(REGIONAL_BACKUP_PREFIX)
        }
        _ => usage == CertificateUse::Peer,
    };

    // The limit includes the minutes by which a certificate is backdated.
    if lasts_as_long_as_ca { u64::MAX } else { RENEWED_DAYS_MAX * DAY_S - 2 * SKEW_S }
}

/// Returns the latest expiry time that is far enough from the other servers' expiry times. If a renewal is forgotten, only one node
/// stops at first. All times are seconds since 1970.
pub fn stagger_expiry_s(now_s: u64, latest_s: u64, others_s: &[u64]) -> u64 {
    let gap_s = (latest_s.saturating_sub(now_s) / 10).min(SERVER_GAP_DAYS * DAY_S);
    let enough_s = gap_s * 9 / 10;
    let distance_s = |end_s: u64| others_s.iter().map(|other_s| other_s.abs_diff(end_s)).fold(enough_s, u64::min);

    // Half steps make room for more than five servers.
    let candidates = (0..=2 * SERVER_GAPS).map(|halves| latest_s - halves * gap_s / 2);
    candidates.min_by_key(|end_s| Reverse(distance_s(*end_s))).unwrap_or(latest_s)
}
