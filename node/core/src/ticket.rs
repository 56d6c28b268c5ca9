//! Join tickets: each allows one node to join, with one node number. The text says what the joining node must know about the
//! cluster, so that it joins that one and no other. The record in the ledger says that the ticket exists and is not used yet.

use crate::address::ADDRESS_BYTES_MAX;
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::sha256;
use crate::member_list::PRESENT_MAX;
use crate::name::{Digest, Identity, KeyHash, Lineage, NodeId, Segment, VerifyingKey};
use crate::secret::Secret32;
use crate::time::UnixMs;

/// Longest lifetime of a ticket, in milliseconds: a week.
pub const TICKET_MS_MAX: u64 = 7 * 24 * 3_600_000;
pub const TICKET_BYTES_MAX: usize = 64 << 10;

const FORMAT: u16 = 1;
const PREFIX: &str = "claviger-join-1:";
const SECRET_DOMAIN: &[u8] = b"claviger/v1/ticket\0";
const SUM_BYTES: usize = 8;

/// A member that a joining node can contact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    pub node: NodeId,
    /// Its identity key.
    pub key: VerifyingKey,
    /// Its address for peers: `host:port`.
    pub address: String,
}

impl Canonical for Seed {
    fn write(&self, w: &mut Writer) {
        w.u64(self.node.0).raw(&self.key.0).lp(self.address.as_bytes());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (node, key) = (NodeId::read(r)?, VerifyingKey::read(r)?);
        Ok(Seed { node, key, address: r.text(ADDRESS_BYTES_MAX)?.to_owned() })
    }
}

/// A join ticket. Its bearer can join once, with this node number.
pub struct Ticket {
    /// The cluster's name.
    pub cluster: Segment,
    /// The region's name.
    pub region: Segment,
    /// The cluster that the node joins. The hash of its genesis must be this.
    pub lineage: Lineage,
    /// The number that the node will have.
    pub node: NodeId,
    /// End of its lifetime, by cluster time.
    pub expires: UnixMs,
    /// Members to contact, in the order of their numbers.
    pub seeds: Vec<Seed>,
    /// Unique to this ticket. The joining node must show it.
    pub secret: Secret32,
}

impl Ticket {
    /// The ledger finds the ticket by this.
    pub fn digest(&self) -> Digest {
        ticket_digest(&self.secret)
    }

    /// The secret. Show it only to a verified member.
    pub fn to_show(&self) -> Vec<u8> {
        self.secret.expose().to_vec()
    }

    /// The text form: a prefix, then hexadecimal of the canonical bytes and of the first eight bytes of their SHA-256.
    pub fn to_text(&self) -> String {
        let bytes = self.bytes();
        let sum = sha256(&[&bytes]);
        [PREFIX, &hex::encode(&bytes), &hex::encode(&sum.0[..SUM_BYTES])].concat()
    }

    /// Reads what [`Ticket::to_text`] wrote. Ignores white space around it.
    ///
    /// # Errors
    /// If the text is truncated, changed, or not a ticket.
    pub fn from_text(text: &str) -> Result<Ticket, Malformed> {
        let text = text.trim();
        if text.len() > TICKET_BYTES_MAX {
            return Err(Malformed::Oversize);
        }
        let digits = text.strip_prefix(PREFIX).filter(|digits| !digits.contains(char::is_uppercase));
        let all = hex::decode(digits.ok_or(Malformed::Unknown)?).map_err(|error| match error {
            hex::FromHexError::OddLength => Malformed::Short,
            _ => Malformed::Unknown,
        })?;
        let (bytes, sum) = all.split_at(all.len().checked_sub(SUM_BYTES).ok_or(Malformed::Short)?);
        if sha256(&[bytes]).0[..SUM_BYTES] != *sum {
            return Err(Malformed::Unknown);
        }
        Ticket::read(bytes)
    }

    fn bytes(&self) -> Vec<u8> {
        let mut w = Writer::default();
        w.u16(FORMAT);
        self.cluster.write(&mut w);
        self.region.write(&mut w);
        w.raw(&self.lineage.0).u64(self.node.0).u64(self.expires.0).list(&self.seeds).raw(self.secret.expose());
        w.into_bytes()
    }

    fn read(bytes: &[u8]) -> Result<Ticket, Malformed> {
        let mut r = Reader::new(bytes);
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown);
        }
        let ticket = Ticket {
            cluster: Segment::read(&mut r)?,
            region: Segment::read(&mut r)?,
            lineage: Lineage::read(&mut r)?,
            node: NodeId::read(&mut r)?,
            expires: UnixMs(r.u64()?),
            seeds: r.list(PRESENT_MAX)?,
            secret: Secret32::copy_from(r.raw(32)?).ok_or(Malformed::Short)?,
        };
        r.end()?;
        if ticket.seeds.is_sorted_by(|a, b| a.node < b.node) { Ok(ticket) } else { Err(Malformed::Unknown) }
    }
}

/// SHA-256("claviger/v1/ticket" 00 secret).
pub fn ticket_digest(secret: &Secret32) -> Digest {
    sha256(&[SECRET_DOMAIN, secret.expose()])
}

/// A ticket that is not used yet: the value of its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TicketRecord {
    /// The node number that the ticket is for.
    pub node: NodeId,
    /// End of its lifetime, by cluster time.
    pub expires: UnixMs,
    /// The caller that requested the ticket.
    pub by: Identity,
    /// The certificate key that the request was made with.
    pub key_hash: KeyHash,
}

impl Canonical for TicketRecord {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).u64(self.node.0).u64(self.expires.0);
        self.by.write(w);
        w.raw(&self.key_hash.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown);
        }
        let (node, expires, by) = (NodeId::read(r)?, UnixMs(r.u64()?), Identity::read(r)?);
        Ok(TicketRecord { node, expires, by, key_hash: KeyHash(r.array()?) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drbg::Fresh;

    fn ticket() -> Ticket {
        let seed = |n: u64| Seed { node: NodeId(n), key: VerifyingKey([n as u8; 32]), address: format!("n{n}:8444") };
        Ticket {
            cluster: "paper".parse().unwrap(),
            region: "north".parse().unwrap(),
            lineage: Lineage([7; 32]),
            node: NodeId(4),
            expires: UnixMs(1_000),
            seeds: vec![seed(1), seed(2)],
            secret: Secret32::of(Fresh::drawn([9; 32])),
        }
    }

    #[test]
    fn a_ticket_is_read_as_it_was_written() {
        let (given, read) = (ticket(), Ticket::from_text(&format!("{}\n", ticket().to_text())).unwrap());
        assert_eq!((read.cluster.as_str(), read.node, read.lineage), ("paper", NodeId(4), Lineage([7; 32])));
        assert_eq!((&read.seeds, read.expires, read.digest()), (&given.seeds, given.expires, given.digest()));
        assert_eq!(read.to_text(), given.to_text());
    }

    #[test]
    fn refuses_a_ticket_with_any_letter_changed_or_cut() {
        let text = ticket().to_text();
        for at in 0..text.len() {
            let other = if &text[at..=at] == "0" { "1" } else { "0" };
            let changed = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert!(Ticket::from_text(&changed).is_err(), "letter {at} changed");
            assert!(Ticket::from_text(&text[..at]).is_err(), "cut at {at}");
        }
        assert!(Ticket::from_text(&text.to_uppercase()).is_err());
        assert!(Ticket::from_text(&"0".repeat(TICKET_BYTES_MAX + 1)).is_err());
    }
}
