//! Checks that every ciphertext that was ever returned decrypts to its plaintext on every open node, and only with its
//! context.

use super::{Invariant, Violations};
use crate::prng::Prng;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::NodeId;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// A ciphertext that a client has received.
#[derive(Clone, Debug)]
pub struct IssuedCiphertext {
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
pub struct CiphertextChecker {
    violations: Arc<Violations>,
    issued: Mutex<Vec<IssuedCiphertext>>,
    /// The newest stream ciphertexts.
    streams: Mutex<VecDeque<IssuedCiphertext>>,
}

/// Streams that are kept, at most: each has some hundred kilobytes.
const STREAMS_KEPT_MAX: usize = 32;

impl CiphertextChecker {
    /// A checker without ciphertexts.
    pub fn new(violations: Arc<Violations>) -> Self {
        CiphertextChecker { violations, issued: Mutex::default(), streams: Mutex::default() }
    }

    /// Stores a ciphertext.
    pub fn remember_ciphertext(&self, issued: IssuedCiphertext) {
        self.issued.lock().push(issued);
    }

    /// A random ciphertext of a key, with a bias to newer ones. None if it has none.
    pub fn pick_random_ciphertext_of_key(&self, key: u64, prng: &Prng) -> Option<IssuedCiphertext> {
        let issued = self.issued.lock();
        let of_key: Vec<&IssuedCiphertext> = issued.iter().filter(|k| k.key == key).collect();
        let newest = of_key.len().saturating_sub(20);
        let among = if prng.is_true_once_in(2) { &of_key[newest..] } else { &of_key[..] };
        prng.pick(among).map(|issued| (*issued).clone())
    }

    /// Stores a stream ciphertext.
    pub fn remember_stream_ciphertext(&self, issued: IssuedCiphertext) {
        let mut streams = self.streams.lock();
        streams.push_back(issued);
        if streams.len() > STREAMS_KEPT_MAX {
            streams.pop_front();
        }
    }

    /// A random stream ciphertext of a key. None if it has none.
    pub fn pick_random_stream_of_key(&self, key: u64, prng: &Prng) -> Option<IssuedCiphertext> {
        let streams = self.streams.lock();
        let of_key: Vec<&IssuedCiphertext> = streams.iter().filter(|issued| issued.key == key).collect();
        prng.pick(&of_key).map(|issued| (*issued).clone())
    }

    /// Checks that a truncated or reordered stream did not decrypt as complete.
    pub fn check_tampered_stream_refused(&self, node: NodeId, issued: &IssuedCiphertext, whole: bool) {
        self.violations.report_unless(Invariant::Decryptable, !whole, || {
            format!(
                "a stream of key {} version {} was tampered with, but decrypted as complete on node {node}",
                issued.key, issued.version
            )
        });
    }

    /// At most `count` ciphertexts, evenly spread over all.
    pub fn sample_ciphertexts_evenly(&self, count: usize) -> Vec<IssuedCiphertext> {
        let issued = self.issued.lock();
        let step = issued.len().div_ceil(count.max(1)).max(1);
        issued.iter().step_by(step).cloned().collect()
    }

    /// Checks a decryption with the right context, at a revision no older than that of the encryption.
    pub fn check_decrypted_to_plaintext(
        &self,
        node: NodeId,
        issued: &IssuedCiphertext,
        answer: &Result<Vec<u8>, Error>,
    ) {
        let good = match answer {
            Ok(plaintext) => *plaintext == issued.plaintext,
            Err(Error::InvalidRequest(InvalidRequest::Disabled)) | Err(Error::Denied | Error::Unavailable(_)) => return,
            Err(Error::InvalidRequest(_) | Error::Internal(_) | Error::Unauthenticated(_)) => false,
        };
        self.violations.report_unless(Invariant::Decryptable, good, || {
            let result = answer.as_ref().map(|_| "another plaintext").map_err(Error::to_string);
            format!("a ciphertext of key {} version {} on node {node}: {result:?}", issued.key, issued.version)
        });
    }

    /// Checks that a decryption with a wrong context failed.
    pub fn check_wrong_context_refused(
        &self,
        node: NodeId,
        issued: &IssuedCiphertext,
        answer: &Result<Vec<u8>, Error>,
    ) {
        if matches!(
            answer,
            Err(Error::InvalidRequest(InvalidRequest::Disabled) | Error::Denied | Error::Unavailable(_))
        ) {
            return;
        }
        self.violations.report_unless(Invariant::Decryptable, answer.is_err(), || {
            format!("a ciphertext of key {} decrypted with a wrong context on node {node}", issued.key)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::run_with_empty_violations;

    #[test]
    fn wrong_plaintext_or_accepted_wrong_context_is_a_violation() {
        run_with_empty_violations(|violations| {
            let ciphertexts = CiphertextChecker::new(violations.clone());
            let plaintext = b"plain".to_vec();
            let issued =
                IssuedCiphertext { key: 1, version: 2, ciphertext: vec![1], plaintext, context: None, revision: 1 };
            ciphertexts.remember_ciphertext(issued.clone());
            assert_eq!(ciphertexts.sample_ciphertexts_evenly(5).len(), 1);
            ciphertexts.check_decrypted_to_plaintext(NodeId(1), &issued, &Ok(b"plain".to_vec()));
            ciphertexts.check_decrypted_to_plaintext(NodeId(1), &issued, &Err(Error::Denied));
            ciphertexts.check_wrong_context_refused(NodeId(1), &issued, &Err(InvalidRequest::Undecryptable.into()));
            assert_eq!(violations.to_vec(), []);
            ciphertexts.check_decrypted_to_plaintext(NodeId(1), &issued, &Ok(b"plane".to_vec()));
            ciphertexts.check_decrypted_to_plaintext(NodeId(1), &issued, &Err(InvalidRequest::Undecryptable.into()));
            ciphertexts.check_wrong_context_refused(NodeId(1), &issued, &Ok(b"plain".to_vec()));
            assert_eq!(violations.to_vec().len(), 3);
            ciphertexts.check_tampered_stream_refused(NodeId(1), &issued, false);
            assert_eq!(violations.to_vec().len(), 3);
            ciphertexts.check_tampered_stream_refused(NodeId(1), &issued, true);
            assert_eq!(violations.to_vec().len(), 4);
        });
    }
}
