//! Join tickets. Each ticket allows one node to join, with one node number. The ticket's text identifies the cluster, so that the
//! node cannot join the wrong cluster. The ticket's record in the ledger says that the ticket exists and is still unused.

use crate::cluster::address::ADDRESS_BYTES_MAX;
use crate::cluster::member_list::ACTIVE_MEMBERS_MAX;
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::sha256_of_secret;
use crate::name::{Digest, Identity, KeyHash, Lineage, NodeId, Segment, VerifyingKey};
use crate::secret::Secret32;
use crate::time::UnixMs;

/// Longest lifetime of a ticket, in milliseconds: a week.
pub const TICKET_MS_MAX: u64 = 7 * 24 * 3_600_000;
pub const TICKET_BYTES_MAX: usize = 64 << 10;

const FORMAT: u16 = 1;
/// Format of a witness's ticket and of its record. The fields are the same as for other nodes.
const FORMAT_WITNESS: u16 = 2;
const PREFIX: &str = "claviger-join-1:";
const SECRET_DOMAIN: &[u8] = b"claviger/v1/ticket\0";
const SUM_BYTES: usize = 8;

/// A member that a joining node can contact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeedNode {
    pub node: NodeId,
    /// Its identity key.
    pub key: VerifyingKey,
    /// Its address for peers: `host:port`.
    pub address: String,
}

impl Canonical for SeedNode {
    fn write(&self, w: &mut Writer) {
        w.u64(self.node.0).raw(&self.key.0).len_prefixed(self.address.as_bytes());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(SeedNode {
            node: NodeId::read(r)?,
            key: VerifyingKey::read(r)?,
            address: r.text(ADDRESS_BYTES_MAX)?.to_owned(),
        })
    }
}

/// A join ticket. Its bearer can join once, with this node number.
pub struct JoinTicket {
    /// The cluster's name.
    pub cluster: Segment,
    /// The region's name.
    pub region: Segment,
    /// Identifies the cluster that the node joins. The hash of that cluster's genesis must equal this value.
    pub lineage: Lineage,
    /// The number that the node will have.
    pub node: NodeId,
    /// End of its lifetime, by cluster time.
    pub expires: UnixMs,
    /// Members to contact, in the order of their numbers.
    pub seeds: Vec<SeedNode>,
    /// Unique to this ticket. The joining node must show it.
    pub secret: Secret32,
    /// The node joins as a witness, and never gets the root key.
    pub is_for_witness: bool,
}

impl JoinTicket {
    /// The ledger looks up the ticket by this digest.
    pub fn digest_of_secret(&self) -> Digest {
        digest_of_ticket_secret(&self.secret)
    }

    /// Returns the ticket's secret. Send it only to a node that has been verified as a member of the cluster.
    pub fn secret_bytes(&self) -> Vec<u8> {
        self.secret.expose().to_vec()
    }

    /// Returns the ticket as text: a prefix, then the hex-encoded canonical bytes, then the hex-encoded first eight bytes of
    /// their SHA-256.
    pub fn to_text(&self) -> String {
        let bytes = self.to_bytes();
        let sum = sha256_of_secret(&[&bytes]);
        [PREFIX, &hex::encode(&bytes), &hex::encode(&sum.0[..SUM_BYTES])].concat()
    }

    /// Reads what [`JoinTicket::to_text`] wrote. Ignores white space around it.
    pub fn from_text(text: &str) -> Result<JoinTicket, Malformed> {
        let text = text.trim();
        if text.len() > TICKET_BYTES_MAX {
            return Err(Malformed::Oversize);
        }

        let digits = text.strip_prefix(PREFIX).filter(|digits| !digits.contains(char::is_uppercase));
        let digits =
            digits.ok_or(Malformed::Invalid("a join ticket has the wrong prefix, or contains capital letters"))?;
        let all = hex::decode(digits).map_err(|error| match error {
            hex::FromHexError::OddLength => Malformed::Short,
            _ => Malformed::Invalid("a join ticket is not hexadecimal"),
        })?;

        let (bytes, sum) = all.split_at(all.len().checked_sub(SUM_BYTES).ok_or(Malformed::Short)?);
        if sha256_of_secret(&[bytes]).0[..SUM_BYTES] != *sum {
            return Err(Malformed::Invalid("a join ticket does not match its checksum"));
        }
        JoinTicket::from_bytes(bytes)
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut w = Writer::default();
        w.u16(format_for(self.is_for_witness));
        self.cluster.write(&mut w);
        self.region.write(&mut w);
        w.raw(&self.lineage.0).u64(self.node.0).u64(self.expires.0).list(&self.seeds).raw(self.secret.expose());
        w.into_bytes()
    }

    fn from_bytes(bytes: &[u8]) -> Result<JoinTicket, Malformed> {
        let mut r = Reader::new(bytes);
        let is_for_witness = read_format(&mut r, "a join ticket has an unknown format")?;

        let ticket = JoinTicket {
            cluster: Segment::read(&mut r)?,
            region: Segment::read(&mut r)?,
            lineage: Lineage::read(&mut r)?,
            node: NodeId::read(&mut r)?,
            expires: UnixMs(r.u64()?),
            seeds: r.list(ACTIVE_MEMBERS_MAX)?,
            secret: Secret32::copy_from(r.raw(32)?).ok_or(Malformed::Short)?,
            is_for_witness,
        };
        r.expect_end()?;

        if !ticket.seeds.is_sorted_by(|a, b| a.node < b.node) {
            return Err(Malformed::Invalid("the nodes in a join ticket are not sorted"));
        }
        Ok(ticket)
    }
}

fn format_for(is_for_witness: bool) -> u16 {
    if is_for_witness { FORMAT_WITNESS } else { FORMAT }
}

/// Reads the format number. Returns true if it is the witness format.
fn read_format(r: &mut Reader<'_>, unknown: &'static str) -> Result<bool, Malformed> {
    match r.u16()? {
        FORMAT => Ok(false),
        FORMAT_WITNESS => Ok(true),
        _ => Err(Malformed::Unknown(unknown)),
    }
}

/// SHA-256("claviger/v1/ticket" 00 secret).
pub fn digest_of_ticket_secret(secret: &Secret32) -> Digest {
    sha256_of_secret(&[SECRET_DOMAIN, secret.expose()])
}

/// The stored record of a ticket that has not been used yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TicketRecord {
    /// The node number that the ticket is for.
    pub node: NodeId,
    /// End of its lifetime, by cluster time.
    pub expires: UnixMs,
    /// The caller that requested the ticket.
    pub issued_by: Identity,
    /// The certificate key that the request was made with.
    pub key_hash: KeyHash,
    /// If true, only a witness can join with the ticket.
    pub is_for_witness: bool,
}

impl Canonical for TicketRecord {
    fn write(&self, w: &mut Writer) {
        w.u16(format_for(self.is_for_witness)).u64(self.node.0).u64(self.expires.0);
        self.issued_by.write(w);
        w.raw(&self.key_hash.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let is_for_witness = read_format(r, "a ticket record has an unknown format")?;
        Ok(TicketRecord {
            node: NodeId::read(r)?,
            expires: UnixMs(r.u64()?),
            issued_by: Identity::read(r)?,
            key_hash: KeyHash(r.array()?),
            is_for_witness,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drbg::Fresh;

    fn test_ticket() -> JoinTicket {
        let seed =
            |n: u64| SeedNode { node: NodeId(n), key: VerifyingKey([n as u8; 32]), address: format!("n{n}:8444") };
        JoinTicket {
            cluster: "paper".parse().unwrap(),
            region: "north".parse().unwrap(),
            lineage: Lineage([7; 32]),
            node: NodeId(4),
            expires: UnixMs(1_000),
            seeds: vec![seed(1), seed(2)],
            secret: Secret32::from_fresh(Fresh::from_entropy([9; 32])),
            is_for_witness: false,
        }
    }

    #[test]
    fn ticket_round_trips_through_text() {
        let (given, read) = (test_ticket(), JoinTicket::from_text(&format!("{}\n", test_ticket().to_text())).unwrap());
        assert_eq!((read.cluster.as_str(), read.node, read.lineage), ("paper", NodeId(4), Lineage([7; 32])));
        assert_eq!(
            (&read.seeds, read.expires, read.digest_of_secret()),
            (&given.seeds, given.expires, given.digest_of_secret())
        );
        assert_eq!(read.to_text(), given.to_text());
    }

    #[test]
    fn refuses_a_ticket_with_any_letter_changed_or_cut() {
        let text = test_ticket().to_text();
        for at in 0..text.len() {
            let other = if &text[at..=at] == "0" { "1" } else { "0" };
            let changed = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert!(JoinTicket::from_text(&changed).is_err(), "letter {at} changed");
            assert!(JoinTicket::from_text(&text[..at]).is_err(), "cut at {at}");
        }
        assert!(JoinTicket::from_text(&text.to_uppercase()).is_err());
        assert!(JoinTicket::from_text(&"0".repeat(TICKET_BYTES_MAX + 1)).is_err());
    }
}
