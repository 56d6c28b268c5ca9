//! The address at which a node listens for its peers, signed by the node itself. A node is identified by its key, so its address
//! may change without a ceremony.

use crate::cluster::member_list::Member;
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::{self, SigningKey};
use crate::name::{NodeId, Signature};

/// Longest address of a node, in bytes: a host name, a colon, a port.
pub const ADDRESS_BYTES_MAX: usize = 261;

const FORMAT: u16 = 1;
const DOMAIN: &[u8] = b"claviger/v1/address\0";

/// A node's signed statement of its address. Of two statements by the same node, the one with the higher `incarnation` wins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressAnnouncement {
    pub node: NodeId,
    /// How many times the node had started from its current disk when it signed this announcement.
    pub incarnation: u64,
    /// `host:port`.
    pub address: String,
    signature: Signature,
}

impl AddressAnnouncement {
    /// Signs the address of `member` with that member's key.
    pub fn sign(member: &Member, incarnation: u64, address: &str, key: &SigningKey) -> AddressAnnouncement {
        let signature = crypto::sign(key, &signed_bytes(member, incarnation, address));
        AddressAnnouncement { node: member.node, incarnation, address: address.to_owned(), signature }
    }

    /// True if `member` signed the announcement, and did so on the disk that the member list records for it.
    pub fn is_signed_by(&self, member: &Member) -> bool {
        let bytes = signed_bytes(member, self.incarnation, &self.address);
        self.node == member.node && crypto::verify(&member.key, &bytes, &self.signature)
    }
}

/// The signature covers the node id and the disk id, so an announcement made on another disk does not verify.
fn signed_bytes(member: &Member, incarnation: u64, address: &str) -> Vec<u8> {
    let mut w = Writer::default();
    w.raw(DOMAIN).u64(member.node.0).raw(&member.disk.0).u64(incarnation).len_prefixed(address.as_bytes());
    w.into_bytes()
}

impl Canonical for AddressAnnouncement {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT)
            .u64(self.node.0)
            .u64(self.incarnation)
            .len_prefixed(self.address.as_bytes())
            .raw(&self.signature.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("an address announcement has an unknown format"));
        }
        Ok(AddressAnnouncement {
            node: NodeId::read(r)?,
            incarnation: r.u64()?,
            address: r.text(ADDRESS_BYTES_MAX)?.to_owned(),
            signature: Signature::read(r)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::member_list::MemberRole;
    use crate::drbg::Fresh;
    use crate::name::DiskId;
    use crate::secret::Secret32;

    #[test]
    fn announcement_verifies_only_for_its_node_key_and_disk() {
        let key = |n: u8| SigningKey::from_seed(Secret32::from_fresh(Fresh::from_entropy([n; 32])));
        let member =
            Member { node: NodeId(4), key: key(4).public_key(), disk: DiskId([4; 16]), role: MemberRole::Learner };
        let announcement = AddressAnnouncement::sign(&member, 7, "n4:8444", &key(4));
        assert!(
            announcement.is_signed_by(&member)
                && AddressAnnouncement::from_bytes(&announcement.to_bytes()).as_ref() == Ok(&announcement)
        );
        assert!(!announcement.is_signed_by(&Member { disk: DiskId([5; 16]), ..member.clone() }), "another disk");
        assert!(!announcement.is_signed_by(&Member { node: NodeId(5), ..member.clone() }), "another number");
        assert!(!AddressAnnouncement::sign(&member, 7, "n4:8444", &key(5)).is_signed_by(&member), "another key");
        assert!(!AddressAnnouncement { address: "evil:1".into(), ..announcement.clone() }.is_signed_by(&member));
        assert!(!AddressAnnouncement { incarnation: 8, ..announcement }.is_signed_by(&member));
    }
}
