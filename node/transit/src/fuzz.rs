//! Fuzz target: checks that every request body must pass.

use crate::crypto::{parse_decrypt_request, parse_encrypt_request};
use crate::fields::{RequestFields, ignored_fields_warning};
use crate::key_format::KeyFormat;
use crate::signature_options::{SignatureOptions, SignatureRoute};
use crate::signatures::parse_signature;
use claviger_core::crypto::private::VALUE_BYTES_MAX;
use claviger_core::keys::ciphertext::OVERHEAD_BYTES;

type Target = (&'static str, fn(&[u8]));

pub const TARGETS: &[Target] = &[("transit", fuzz_request_body)];

pub fn seeds() -> Vec<Vec<u8>> {
    vec![
        br#"{"input": "YQ==", "signature": "vault:v2:a-_A", "marshaling_algorithm": "jws", "salt_length": -1}"#
            .to_vec(),
        br#"{"plaintext": "aGVsbG8=", "context": "", "nonce": null, "auto_rotate_period": "720h"}"#.to_vec(),
        br#"{"batch_input": [{"ciphertext": "vault:v1:aGVs\nbG8=", "associated_data": "YQ=="}, {"plaintext": ""}]}"#
            .to_vec(),
    ]
}

fn fuzz_request_body(bytes: &[u8]) {
    let Ok(mut fields) = RequestFields::parse(bytes) else { return };
    let name = "tenants/acme/keys/orders".parse().expect("a constant name");
    let _ = fields.take_duration_ms("auto_rotate_period");
    let format = [
        KeyFormat::Claviger { is_derived: false },
        KeyFormat::Vault { is_derived: true },
        KeyFormat::Rsa { is_imported: true },
    ][bytes.len() % 3];
    format.accept_loose_types(&mut fields);
    let options = SignatureOptions::parse(SignatureRoute::Verify, None, &mut fields);
    for mut item in fields.take_batch_input().into_iter().flatten().flatten().chain([fields]) {
        assert!(
            parse_encrypt_request(&name, format, &mut item)
                .iter()
                .all(|req| req.plaintext.size_bytes() <= format.plaintext_bytes_max())
        );
        assert!(
            parse_decrypt_request(&name, format, &mut item)
                .iter()
                .all(|req| req.ciphertext.len() <= format.plaintext_bytes_max() + OVERHEAD_BYTES)
        );
        if let Some((signed, _)) = options.as_ref().ok().and_then(|options| parse_signature(options, &mut item).ok()) {
            assert!(signed.version > 0 && signed.signature.len() <= VALUE_BYTES_MAX);
        }
        assert!(
            ignored_fields_warning("these fields", [&item])
                .is_none_or(|warning| warning.len() < 600 && warning.is_ascii())
        );
    }
}

#[test]
fn fuzz_targets_pass_on_seeds_and_mutants() {
    assert!(seeds().iter().all(|seed| RequestFields::parse(seed).is_ok()));
    claviger_fuzz::run_targets_on_seeds_and_mutations(TARGETS, &seeds(), 20_000);
}
