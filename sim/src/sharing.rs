//! Tracks which custodian holds which share, for the initial shares and for each resharing.

use crate::eye;
use crate::invariants::TrueShare;
use crate::papers::CustodianPapers;
use claviger_core::codec::Canonical;
use claviger_core::crypto::sha256;
use claviger_core::custody::share::Share;
use claviger_core::member_list::Custodians;
use claviger_core::name::{Digest, Identity};

/// The shares of one unsealing secret, and their holders.
pub struct Sharing {
    /// The digest that names this share set in a cluster config.
    pub id: Digest,
    /// The number of shares needed to unseal.
    pub threshold: usize,
    /// The custodian of each share, in order of share index. Custodians are numbered from 0.
    pub holders: Vec<usize>,
    /// The decrypted payload of each share.
    pub payloads: Vec<Vec<u8>>,
}

/// The digest that names the share set of these custodians in a cluster config.
pub fn name_of(custodians: &Custodians) -> Digest {
    sha256(&[&custodians.to_bytes()])
}

impl Sharing {
    /// Decrypts each custodian's share file. `None` if a file does not decrypt, or its custodian is unknown.
    pub fn open(custodians: &Custodians, files: &[(Identity, String)], people: &[CustodianPapers]) -> Option<Sharing> {
        let holder = |who: &Identity| people.iter().position(|one| one.guest.identity == *who);
        let holders: Vec<usize> = files.iter().map(|(who, _)| holder(who)).collect::<Option<_>>()?;
        let opened = files.iter().zip(&holders).map(|((_, file), n)| eye::open_share(file, &people[*n].age));
        let threshold = custodians.threshold.into();
        Some(Sharing { id: name_of(custodians), threshold, payloads: opened.collect::<Option<_>>()?, holders })
    }

    /// The payload of a custodian's share, if they hold one.
    pub fn payload(&self, custodian: usize) -> Option<&Vec<u8>> {
        self.holders.iter().position(|one| *one == custodian).map(|n| &self.payloads[n])
    }

    /// A custodian's parsed share, if they hold one.
    pub fn share(&self, custodian: usize) -> Option<Share> {
        self.payload(custodian).map(|payload| Share::from_payload(payload).expect("a dealt share parses"))
    }

    /// The custodian who holds the next share, wrapping around.
    pub fn neighbour(&self, custodian: usize) -> usize {
        let place = self.holders.iter().position(|one| *one == custodian).map_or(0, |n| n + 1);
        self.holders[place % self.holders.len()]
    }

    /// Describes the share with this index for the invariant checkers.
    pub fn true_share(&self, index: u8) -> TrueShare {
        TrueShare { sharing: self.id, threshold: self.threshold, index }
    }

    /// Leaves out each of the first `threshold` shares in turn. Yields the remaining indices, and the secret that they
    /// combine to.
    pub fn one_too_few(&self) -> impl Iterator<Item = (Vec<u8>, Option<[u8; 32]>)> {
        (0..self.threshold).map(|out| {
            let left: Vec<usize> = (0..self.threshold).filter(|n| *n != out).collect();
            let few: Vec<Vec<u8>> = left.iter().map(|n| self.payloads[*n].clone()).collect();
            let guess = match &few[..] {
                // A single share cannot be interpolated. It could only open anything if it were the secret itself.
                [one] => one[one.len() - 32..].try_into().ok(),
                _ => eye::interpolate(&few),
            };
            (left.iter().map(|n| *n as u8 + 1).collect(), guess)
        })
    }
}
