//! Fuzz target for requests that create a key: the key must be found under the same name, and be listed in its ring.

use crate::names::{KeyPath, KeyRingPath};
use crate::{keys, v1};
use prost::Message;

type Target = (&'static str, fn(&[u8]));

pub const TARGETS: &[Target] = &[("google", fuzz_create_key)];

pub fn seeds() -> Vec<Vec<u8>> {
    let rotation_period = Some(prost_types::Duration { seconds: 86_400, nanos: 1 });
    let key = v1::CryptoKey {
        purpose: 1,
        labels: [("env".into(), "prod".into())].into(),
        rotation_period,
        next_rotation_time: Some(prost_types::Timestamp { seconds: 1_800_000_000, nanos: 1 }),
        ..Default::default()
    };
    let request = |ring| v1::CreateCryptoKeyRequest {
        parent: format!("projects/acme/locations/global/keyRings/{ring}"),
        crypto_key_id: "orders".into(),
        crypto_key: Some(key.clone()),
        ..Default::default()
    };
    ["default", "shop"].map(|ring| request(ring).encode_to_vec()).into()
}

fn fuzz_create_key(bytes: &[u8]) {
    let Ok(req) = v1::CreateCryptoKeyRequest::decode(bytes) else { return };
    let (Ok(ring), Ok((key, _))) = (KeyRingPath::parse(&req.parent), keys::parse_create_request(req)) else { return };
    assert!(
        KeyPath::parse_with_optional_version(&key.version_path(7))
            .is_ok_and(|(again, version)| again.name == key.name && version == Some(7))
    );
    assert!(ring.path_if_in_ring(&key.name).is_some_and(|found| found.path == key.path));
}

#[test]
fn fuzz_targets_pass_on_seeds_and_mutants() {
    claviger_fuzz::run_targets_on_seeds_and_mutations(TARGETS, &seeds(), 20_000);
}
