//! Checks that nodes accept frames only from the member list: a sender with another key, disk or number is refused.
//! Also checks that a node never replaces a member's address with an older announcement.

use super::{Board, Invariant};
use claviger_core::address::Announcement;
use claviger_core::name::NodeId;
use claviger_env::network::CallFailed;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Checks the responses of nodes to non-members, and the addresses that they know.
pub struct Listened {
    board: Arc<Board>,
    /// For each observer and announcing node: the newest announcement that the observer knew.
    heard: Mutex<BTreeMap<(NodeId, NodeId), Heard>>,
}

/// The observer's incarnation, and the start of the announcing node in which it announced its address.
#[derive(Clone, Copy)]
struct Heard {
    life: u64,
    start: u64,
}

impl Listened {
    /// A checker that has observed nothing yet.
    pub fn new(board: Arc<Board>) -> Self {
        Listened { board, heard: Mutex::default() }
    }

    /// Checks that the addresses which a node knows never go back to older announcements within one incarnation.
    pub fn addresses(&self, node: NodeId, life: u64, known: &[Announcement]) {
        let mut heard = self.heard.lock();
        for said in known.iter().filter(|said| said.node != node) {
            let now = Heard { life, start: said.incarnation };
            let before = heard.insert((node, said.node), now).filter(|before| before.life == life);
            self.board.expect(Invariant::MemberList, before.is_none_or(|before| before.start <= now.start), || {
                format!("node {node} went back to an older address announcement of node {}", said.node)
            });
        }
    }

    /// Checks the response to a frame from a non-member.
    pub fn turned_away(&self, who: &str, answer: Result<(), &CallFailed>) {
        match answer {
            Ok(()) => self.board.broke(Invariant::MemberList, format!("{who} was not refused")),
            // The frame reached no running node.
            Err(CallFailed::Refused(why)) if why == "starting" => {}
            Err(CallFailed::Unreachable | CallFailed::Late) => {}
            Err(CallFailed::Refused(_)) => self.board.checked(Invariant::MemberList),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::on_a_board;

    #[test]
    fn whoever_is_listened_to_must_belong() {
        on_a_board(|board| {
            let listened = Listened::new(board.clone());
            listened.turned_away("a stranger", Err(&CallFailed::Refused("no".into())));
            listened.turned_away("a stranger", Err(&CallFailed::Late));
            assert_eq!((board.broken().len(), board.counts()[&Invariant::MemberList]), (0, 1));
            listened.turned_away("a stranger", Ok(()));
            assert_eq!(board.broken().len(), 1);
        });
    }
}
