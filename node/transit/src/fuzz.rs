//! Fuzz target: checks that every request body must pass.

use crate::crypto::{decrypt_request, encrypt_request};
use crate::fields::{Fields, ignored};
use claviger_core::ciphertext::{OVERHEAD_BYTES, PLAINTEXT_BYTES_MAX};

type Target = (&'static str, fn(&[u8]));

pub const TARGETS: &[Target] = &[("transit", body)];

pub fn seeds() -> Vec<Vec<u8>> {
    vec![
        br#"{"plaintext": "aGVsbG8=", "context": "", "nonce": null, "auto_rotate_period": "720h"}"#.to_vec(),
        br#"{"batch_input": [{"ciphertext": "vault:v1:aGVs\nbG8=", "associated_data": "YQ=="}, {"plaintext": ""}]}"#
            .to_vec(),
    ]
}

fn body(bytes: &[u8]) {
    let Ok(mut fields) = Fields::parse(bytes) else { return };
    let name = "tenants/acme/keys/orders".parse().expect("a constant name");
    let _ = fields.milliseconds("auto_rotate_period");
    for mut item in fields.batch().into_iter().flatten().flatten().chain([fields]) {
        assert!(encrypt_request(&name, &mut item).iter().all(|req| req.plaintext.size_bytes() <= PLAINTEXT_BYTES_MAX));
        assert!(
            decrypt_request(&name, &mut item)
                .iter()
                .all(|req| req.ciphertext.len() <= PLAINTEXT_BYTES_MAX + OVERHEAD_BYTES)
        );
        assert!(ignored("these fields", [&item]).is_none_or(|warning| warning.len() < 600 && warning.is_ascii()));
    }
}

#[test]
fn holds_for_seeds_and_mutants() {
    assert!(seeds().iter().all(|seed| Fields::parse(seed).is_ok()));
    claviger_fuzz::exercise(TARGETS, &seeds(), 20_000);
}
