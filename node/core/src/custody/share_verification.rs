//! Share verification: custodians prove that they still have their shares. This unseals nothing, and no share leaves its holder.
//! The cluster stores when each share was last proven, so that a lost share is noticed before it is needed.

use crate::cluster::member_list::{Custodians, HOLDERS_MAX};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::sha256;
use crate::custody::consent::ConsentArrival;
use crate::name::{Digest, Lineage};
use crate::time::UnixMs;

const FORMAT: u16 = 1;
const DOMAIN: &[u8] = b"claviger/v1/rehearsal\0";
/// Maximum difference between the timestamp in a custodian's proof and cluster time, in milliseconds.
pub const PROOF_TIME_SKEW_MS_MAX: u64 = 600_000;

/// The digest that a custodian signs with their share: it binds the cluster, the sharing and the time.
pub fn digest_to_sign(lineage: &Lineage, custodians: &Custodians, time: UnixMs) -> Digest {
    let sharing = sha256(&[&custodians.to_bytes()]);
    sha256(&[DOMAIN, &lineage.0, &sharing.0, &time.0.to_be_bytes()])
}

/// The stored record of when each share of one sharing was last proven.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareVerification {
    pub epoch: u32,
    /// True if keys may be created although some shares were never proven. The init request can ask for that.
    pub allow_unverified_shares: bool,
    /// When each share was last proven, sorted by share index. A share is proven by a share verification, by an unseal ceremony, or when
    /// it is newly dealt and accepted. A share without an entry was never proven.
    pub shares: Vec<ConsentArrival>,
}

impl ShareVerification {
    /// Stores that these shares were proven at `time`.
    pub fn with_shares_proven_at(mut self, indices: impl IntoIterator<Item = u8>, time: UnixMs) -> ShareVerification {
        for index in indices {
            self.shares.retain(|share| share.index != index);
            let at = self.shares.partition_point(|share| share.index < index);
            self.shares.insert(at, ConsentArrival { index, time });
        }
        self
    }

    /// When this share was last proven.
    pub fn last_proven_at(&self, index: u8) -> Option<UnixMs> {
        self.shares.iter().find(|share| share.index == index).map(|share| share.time)
    }
}

impl Canonical for ShareVerification {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).u32(self.epoch).u8(self.allow_unverified_shares.into()).list(&self.shares);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("the record of proven shares has an unknown format"));
        }

        let epoch = r.u32()?;
        let allow_unverified_shares = match r.u8()? {
            0 => false,
            1 => true,
            _ => return Err(Malformed::Invalid("a boolean is neither 0 nor 1")),
        };

        let shares: Vec<ConsentArrival> = r.list(HOLDERS_MAX)?;
        if !shares.is_sorted_by(|a, b| a.index < b.index) {
            return Err(Malformed::Invalid("the proven shares are not sorted"));
        }
        Ok(ShareVerification { epoch, allow_unverified_shares, shares })
    }
}
