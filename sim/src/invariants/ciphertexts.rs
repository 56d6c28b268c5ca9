//! Checks that every ciphertext that was ever returned decrypts to its plaintext on every open node, and only with its
//! context.

use super::{Board, Invariant};
use crate::dice::Dice;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::NodeId;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// A ciphertext that a client has received.
#[derive(Clone, Debug)]
pub struct Kept {
    /// The key's number in this run.
    pub key: u64,
    /// The version that encrypted.
    pub version: u32,
    /// The ciphertext.
    pub ciphertext: Vec<u8>,
    /// The expected plaintext.
    pub plaintext: Vec<u8>,
    /// The value of the context's only pair. None for an empty context.
    pub context: Option<String>,
    /// The revision of the response.
    pub revision: u64,
}

/// Stores ciphertexts, and checks the results of decrypting them.
pub struct Ciphertexts {
    board: Arc<Board>,
    kept: Mutex<Vec<Kept>>,
    /// The newest stream ciphertexts.
    streams: Mutex<VecDeque<Kept>>,
}

/// Streams that are kept, at most: each has some hundred kilobytes.
const STREAMS_KEPT_MAX: usize = 32;

impl Ciphertexts {
    /// A checker without ciphertexts.
    pub fn new(board: Arc<Board>) -> Self {
        Ciphertexts { board, kept: Mutex::default(), streams: Mutex::default() }
    }

    /// Stores a ciphertext.
    pub fn keep(&self, kept: Kept) {
        self.kept.lock().push(kept);
    }

    /// A random ciphertext of a key, with a bias to newer ones. None if it has none.
    pub fn some(&self, key: u64, dice: &Dice) -> Option<Kept> {
        let kept = self.kept.lock();
        let of_key: Vec<&Kept> = kept.iter().filter(|k| k.key == key).collect();
        let newest = of_key.len().saturating_sub(20);
        let among = if dice.once_in(2) { &of_key[newest..] } else { &of_key[..] };
        dice.pick(among).map(|kept| (*kept).clone())
    }

    /// Stores a stream ciphertext.
    pub fn keep_stream(&self, kept: Kept) {
        let mut streams = self.streams.lock();
        streams.push_back(kept);
        if streams.len() > STREAMS_KEPT_MAX {
            streams.pop_front();
        }
    }

    /// A random stream ciphertext of a key. None if it has none.
    pub fn some_stream(&self, key: u64, dice: &Dice) -> Option<Kept> {
        let streams = self.streams.lock();
        let of_key: Vec<&Kept> = streams.iter().filter(|kept| kept.key == key).collect();
        dice.pick(&of_key).map(|kept| (*kept).clone())
    }

    /// Checks that a truncated or reordered stream did not decrypt as complete.
    pub fn spoiled(&self, node: NodeId, kept: &Kept, whole: bool) {
        self.board.expect(Invariant::Ciphertexts, !whole, || {
            format!(
                "a stream of key {} version {} was tampered with, but decrypted as complete on node {node}",
                kept.key, kept.version
            )
        });
    }

    /// At most `count` ciphertexts, evenly spread over all.
    pub fn spread(&self, count: usize) -> Vec<Kept> {
        let kept = self.kept.lock();
        let step = kept.len().div_ceil(count.max(1)).max(1);
        kept.iter().step_by(step).cloned().collect()
    }

    /// Checks a decryption with the right context, at a revision no older than that of the encryption.
    pub fn opened(&self, node: NodeId, kept: &Kept, answer: &Result<Vec<u8>, Error>) {
        let good = match answer {
            Ok(plaintext) => *plaintext == kept.plaintext,
            Err(Error::InvalidRequest(InvalidRequest::Disabled)) | Err(Error::Denied | Error::Unavailable(_)) => return,
            Err(Error::InvalidRequest(_) | Error::Internal(_) | Error::Unauthenticated(_)) => false,
        };
        self.board.expect(Invariant::Ciphertexts, good, || {
            let came = answer.as_ref().map(|_| "another plaintext").map_err(Error::to_string);
            format!("a ciphertext of key {} version {} on node {node}: {came:?}", kept.key, kept.version)
        });
    }

    /// Checks that a decryption with a wrong context failed.
    pub fn opened_elsewhere(&self, node: NodeId, kept: &Kept, answer: &Result<Vec<u8>, Error>) {
        if matches!(
            answer,
            Err(Error::InvalidRequest(InvalidRequest::Disabled) | Error::Denied | Error::Unavailable(_))
        ) {
            return;
        }
        self.board.expect(Invariant::Ciphertexts, answer.is_err(), || {
            format!("a ciphertext of key {} decrypted with a wrong context on node {node}", kept.key)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::on_a_board;

    #[test]
    fn only_the_plaintext_is_right_and_only_in_its_context() {
        on_a_board(|board| {
            let ciphertexts = Ciphertexts::new(board.clone());
            let plaintext = b"plain".to_vec();
            let kept = Kept { key: 1, version: 2, ciphertext: vec![1], plaintext, context: None, revision: 1 };
            ciphertexts.keep(kept.clone());
            assert_eq!(ciphertexts.spread(5).len(), 1);
            ciphertexts.opened(NodeId(1), &kept, &Ok(b"plain".to_vec()));
            ciphertexts.opened(NodeId(1), &kept, &Err(Error::Denied));
            ciphertexts.opened_elsewhere(NodeId(1), &kept, &Err(InvalidRequest::Undecryptable.into()));
            assert_eq!(board.broken(), []);
            ciphertexts.opened(NodeId(1), &kept, &Ok(b"plane".to_vec()));
            ciphertexts.opened(NodeId(1), &kept, &Err(InvalidRequest::Undecryptable.into()));
            ciphertexts.opened_elsewhere(NodeId(1), &kept, &Ok(b"plain".to_vec()));
            assert_eq!(board.broken().len(), 3);
            ciphertexts.spoiled(NodeId(1), &kept, false);
            assert_eq!(board.broken().len(), 3);
            ciphertexts.spoiled(NodeId(1), &kept, true);
            assert_eq!(board.broken().len(), 4);
        });
    }
}
