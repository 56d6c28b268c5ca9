//! Checks that fewer genuine shares than the threshold never open the cluster, and that the threshold does.

use super::{Board, Invariant, TrueShare};
use claviger_core::custody::ceremony::ShareWhy;
use claviger_core::custody::transcript::Transcripts;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{CeremonyId, Digest, Lineage, NodeId};
use claviger_server::unsealer::Offered;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Tracks every unseal ceremony.
pub struct Threshold {
    board: Arc<Board>,
    ceremonies: Mutex<BTreeMap<CeremonyId, Came>>,
}

/// The shares that were offered to one ceremony.
struct Came {
    /// The share set that counts in this ceremony.
    sharing: Digest,
    /// How many shares are needed.
    threshold: usize,
    /// How often each genuine share was offered, whatever the outcome.
    brought: BTreeMap<u8, u64>,
    /// The genuine shares whose acceptance was acknowledged.
    accepted: BTreeSet<u8>,
    /// True if a response said that the ceremony has enough shares.
    opened: bool,
}

impl Came {
    fn nobody(TrueShare { sharing, threshold, .. }: TrueShare) -> Came {
        Came { sharing, threshold, brought: BTreeMap::new(), accepted: BTreeSet::new(), opened: false }
    }
}

impl Threshold {
    /// A checker that has observed nothing yet.
    pub fn new(board: Arc<Board>) -> Self {
        Threshold { board, ceremonies: Mutex::default() }
    }

    /// Records that a genuine share is sent. Returns true if it may be the last one needed.
    pub fn brings(&self, ceremony: CeremonyId, share: TrueShare) -> bool {
        let mut ceremonies = self.ceremonies.lock();
        let came = ceremonies.entry(ceremony).or_insert_with(|| Came::nobody(share));
        *came.brought.entry(share.index).or_default() += 1;
        // Shares may be forwarded between ceremonies, so those of all ceremonies count.
        anywhere(&ceremonies, &share.sharing).len() >= share.threshold
    }

    /// Checks that every ceremony that acknowledged enough shares also reported that it is complete.
    pub fn at_the_end(&self) {
        for (ceremony, came) in &*self.ceremonies.lock() {
            let enough = came.accepted.len() >= came.threshold;
            self.board.expect(Invariant::Threshold, came.opened || !enough, || {
                format!(
                    "ceremony {ceremony} accepted {} genuine shares with a threshold of {}, but did not open",
                    came.accepted.len(),
                    came.threshold
                )
            });
        }
    }

    /// Checks a node's transcripts: they name no custodian without proof.
    pub fn transcripts(&self, node: NodeId, lineage: &Lineage, kept: &Transcripts) {
        let told = kept.verify(lineage);
        let good = told.as_ref().is_ok_and(|told| told.unproven.is_empty());
        self.board.expect(Invariant::Threshold, good, || format!("node {node}: {told:?}"));
    }

    /// Checks the response to a genuine share.
    pub fn brought(&self, ceremony: CeremonyId, share: TrueShare, answer: &Result<Offered, Error>) {
        let TrueShare { sharing, index, .. } = share;
        match answer {
            Ok(offered) => self.accepted(ceremony, share, offered),
            Err(Error::Internal(cause)) => {
                let what = format!("genuine share {index} caused an internal error in ceremony {ceremony}: {cause}");
                self.board.broke(Invariant::Threshold, what);
            }
            Err(Error::InvalidRequest(InvalidRequest::Share(refused))) => {
                let over = matches!(refused.why, ShareWhy::Complete | ShareWhy::Expired | ShareWhy::WrongCeremony);
                let all = self.ceremonies.lock();
                let times: u64 = of(&all, &sharing).filter_map(|came| came.brought.get(&index)).sum();
                drop(all);
                let again = refused.why == ShareWhy::Duplicate && times > 1;
                self.board.expect(Invariant::Threshold, over || again, || {
                    format!("genuine share {index} was refused by ceremony {ceremony}: {refused}")
                });
            }
            Err(_) => {}
        }
    }

    fn accepted(&self, ceremony: CeremonyId, share: TrueShare, offered: &Offered) {
        let TrueShare { sharing, index, threshold } = share;
        let opens = offered.progress.complete || !offered.opened_nodes.is_empty();
        let (brought, first) = {
            let mut ceremonies = self.ceremonies.lock();
            // The shares that the host lists as accepted, as far as their holders have offered them to any node.
            let named: BTreeSet<u8> = offered.progress.accepted.iter().map(|share| share.index).collect();
            let true_ones = anywhere(&ceremonies, &sharing).intersection(&named).count();
            let came = ceremonies.entry(ceremony).or_insert_with(|| Came::nobody(share));
            came.opened |= opens;
            (came.brought.len().max(true_ones), came.accepted.insert(index))
        };
        let enough = brought >= threshold;
        self.board.expect(Invariant::Threshold, enough || !opens, || {
            format!("ceremony {ceremony} opened with {brought} genuine shares, but the threshold is {threshold}")
        });
        self.board
            .expect(Invariant::Threshold, first, || format!("share {index} was accepted twice by ceremony {ceremony}"));
    }

    /// Checks that a forged or duplicate share was refused.
    pub fn bad(&self, what: &str, answer: &Result<Offered, Error>) {
        self.board.expect(Invariant::Threshold, answer.is_err(), || format!("{what} was accepted"));
    }
}

/// The ceremonies of this share set.
fn of<'a>(ceremonies: &'a BTreeMap<CeremonyId, Came>, sharing: &'a Digest) -> impl Iterator<Item = &'a Came> {
    ceremonies.values().filter(move |came| came.sharing == *sharing)
}

/// The indexes of the genuine shares of this set that were offered to any ceremony.
fn anywhere(ceremonies: &BTreeMap<CeremonyId, Came>, sharing: &Digest) -> BTreeSet<u8> {
    of(ceremonies, sharing).flat_map(|came| came.brought.keys().copied()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::on_a_board;
    use claviger_core::custody::ceremony::{Accepted, Progress};
    use claviger_core::time::UnixMs;

    fn offered(complete: bool) -> Result<Offered, Error> {
        let who = "spiffe://sim/claviger/custodian/a".parse().expect("a good identity");
        let progress = Progress {
            id: CeremonyId([1; 16]),
            host: NodeId(1),
            threshold: 2,
            opener: who,
            opened: UnixMs(1),
            expires: UnixMs(9),
            accepted: Vec::<Accepted>::new(),
            missing: Vec::new(),
            complete,
        };
        Ok(Offered { progress, opened_nodes: Vec::new() })
    }

    #[test]
    fn two_true_shares_open_and_one_does_not() {
        on_a_board(|board| {
            let (threshold, ceremony) = (Threshold::new(board.clone()), CeremonyId([1; 16]));
            for (index, complete) in [(1, false), (2, true)] {
                threshold.brings(ceremony, TrueShare::of_two(index));
                threshold.brought(ceremony, TrueShare::of_two(index), &offered(complete));
            }
            assert_eq!(board.broken(), []);
            let other = CeremonyId([2; 16]);
            threshold.brings(other, TrueShare::of_two(1));
            threshold.brought(other, TrueShare::of_two(1), &offered(true));
            threshold.bad("a share of random bytes", &offered(false));
            assert_eq!(board.broken().len(), 2);
            threshold.at_the_end();
            assert_eq!(board.broken().len(), 2);
            let dull = CeremonyId([3; 16]);
            for index in [1, 2] {
                threshold.brings(dull, TrueShare::of_two(index));
                threshold.brought(dull, TrueShare::of_two(index), &offered(false));
            }
            threshold.at_the_end();
            assert_eq!(board.broken().len(), 3);
            // One share is from another set, so together they must not open anything.
            let (mixed, old) = (CeremonyId([4; 16]), TrueShare { sharing: Digest([2; 32]), ..TrueShare::of_two(1) });
            assert!(!threshold.brings(mixed, old));
            threshold.brought(mixed, old, &offered(true));
            assert_eq!(board.broken().len(), 4);
        });
    }
}
