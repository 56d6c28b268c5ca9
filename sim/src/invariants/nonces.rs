//! Checks that no two messages share salt and nonce, across all nodes, incarnations and keys.

use super::{Board, Invariant};
use claviger_core::ciphertext::CiphertextHeader;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Remembers the salt and nonce of every ciphertext.
pub struct Nonces {
    board: Arc<Board>,
    seen: Mutex<BTreeSet<([u8; 32], [u8; 12])>>,
}

impl Nonces {
    /// A checker that has observed nothing yet.
    pub fn new(board: Arc<Board>) -> Self {
        Nonces { board, seen: Mutex::default() }
    }

    /// Checks a new ciphertext. Call it only once for each.
    pub fn ciphertext(&self, header: &CiphertextHeader) {
        let new = self.seen.lock().insert((header.salt, header.nonce));
        self.board.expect(Invariant::Nonces, new, || {
            let CiphertextHeader { key, version, .. } = header;
            format!("a message of key {key}, version {version}, has salt and nonce of an earlier one")
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::on_a_board;
    use super::*;
    use claviger_core::name::{KeyId, MaterialId};

    fn header(salt: u8, nonce: u8) -> CiphertextHeader {
        let (key, material) = (KeyId([1; 16]), MaterialId([2; 8]));
        CiphertextHeader {
            format: 1,
            key,
            version: 1,
            material,
            salt: [salt; 32],
            nonce: [nonce; 12],
            commitment: [0; 32],
        }
    }

    #[test]
    fn a_salt_may_serve_twice_but_not_with_one_nonce() {
        on_a_board(|board| {
            let nonces = Nonces::new(board.clone());
            [header(1, 1), header(1, 2), header(2, 1)].iter().for_each(|h| nonces.ciphertext(h));
            assert_eq!(board.broken(), []);
            nonces.ciphertext(&header(1, 2));
            assert_eq!(board.broken().len(), 1);
            assert_eq!(board.broken()[0].invariant, Invariant::Nonces);
            assert_eq!(board.counts()[&Invariant::Nonces], 4);
        });
    }
}
