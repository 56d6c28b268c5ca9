//! Checks that a restore or a takeover loses no key version that has encrypted under the rule `rotate_after_backup`.

use super::ciphertexts::IssuedCiphertext;
use super::{Invariant, Violations};
use claviger_core::error::InvalidRequest;

/// `answer` is the recovered cluster's decryption. The ciphertext's key must be older than the recovered state.
pub fn check_decrypts_after_recovery(
    violations: &Violations,
    issued: &IssuedCiphertext,
    answer: Result<Vec<u8>, InvalidRequest>,
) {
    violations.report_unless(Invariant::Recoverable, answer.as_ref() == Ok(&issued.plaintext), || {
        format!("version {} of key {} does not decrypt after the recovery: {answer:?}", issued.version, issued.key)
    });
}

#[cfg(test)]
mod tests {
    use super::super::run_with_empty_violations;
    use super::*;

    #[test]
    fn refusal_or_other_plaintext_is_a_violation() {
        run_with_empty_violations(|violations| {
            let issued = IssuedCiphertext {
                key: 1,
                version: 2,
                ciphertext: vec![9],
                plaintext: vec![1],
                context: None,
                revision: 5,
            };

            check_decrypts_after_recovery(&violations, &issued, Ok(vec![1]));
            assert_eq!(violations.to_vec(), []);

            check_decrypts_after_recovery(&violations, &issued, Ok(vec![2]));
            check_decrypts_after_recovery(&violations, &issued, Err(InvalidRequest::NotFound));
            assert_eq!(violations.to_vec().len(), 2);
        });
    }
}
