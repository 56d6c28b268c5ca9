//! Fuzz targets for certificates and configurations. The test below runs them over seeds and mutants; `make fuzz`
//! searches for further inputs.

use crate::{config::DaemonConfig, tls::parse_peer_certificate};
use claviger_core::{
    name::{NodeId, Segment},
    policy::Caller,
};
use claviger_server::parse_leaf_certificate;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair, PKCS_ED25519, SanType};
use std::{collections::BTreeMap, path::Path};

/// A name, and a function that panics if an input breaks a rule.
pub type Target = (&'static str, fn(&[u8]));

pub const TARGETS: &[Target] = &[("certificate", fuzz_certificate), ("config", fuzz_config)];

const DOMAIN: &str = "acme.example";

/// Initial inputs, in addition to the format vectors.
pub fn seeds() -> Vec<Vec<u8>> {
    let node = self_signed_certificate(&["spiffe://acme.example/claviger/node/2"]);
    let app = self_signed_certificate(&["spiffe://acme.example/claviger/service/app"]);
    let two = self_signed_certificate(&["spiffe://acme.example/claviger/service/app", "https://acme.example/"]);
    let example = include_str!("../../../deploy/clavigerd.example.toml").as_bytes().to_vec();
    let hosts = include_str!("../../../deploy/three-hosts/clavigerd.toml").as_bytes().to_vec();
    vec![
        node,
        app,
        two,
        example,
        hosts,
        corrupt_key_algorithm_oid(&self_signed_certificate(&["spiffe://acme.example/claviger/service/app"])),
    ]
}

/// Damages the algorithm identifier of the certificate's key. The bytes are those of Ed25519, but the last one says
/// that more follow. Printed as text it is still Ed25519: one of our two parsers once accepted it.
fn corrupt_key_algorithm_oid(der: &[u8]) -> Vec<u8> {
    const KEY: &[u8] = &[0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
    let at = der.windows(KEY.len()).position(|part| part == KEY).expect("it has an Ed25519 key");
    let mut cut = der.to_vec();
    cut[at + 4] |= 0x80;
    cut
}

/// A self-signed certificate in DER. Its signature does not matter: the parsers do not check it.
fn self_signed_certificate(uris: &[&str]) -> Vec<u8> {
    let key = KeyPair::generate_for(&PKCS_ED25519).expect("an Ed25519 key can be made");
    let mut params = CertificateParams::default();
    let uri = |uri: &&str| SanType::URI((*uri).try_into().expect("ASCII"));
    params.subject_alt_names = uris.iter().map(uri).collect();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.self_signed(&key).expect("it signs itself").der().to_vec()
}

/// A caller or a peer is accepted only under the one URI of its certificate.
fn fuzz_certificate(der: &[u8]) {
    let leaf = parse_leaf_certificate(der);
    let caller = leaf.as_ref().and_then(|leaf| Caller::from_certificate_uris(&leaf.uris, leaf.key_hash).ok());
    if let (Some(caller), Some(leaf)) = (caller, &leaf) {
        assert!(leaf.uris == [caller.id().to_string()], "a caller that the certificate does not name");
    }
    let domain: Segment = DOMAIN.parse().expect("a domain");
    if let Ok(peer) = parse_peer_certificate(der, &domain) {
        let uri = format!("spiffe://{DOMAIN}/claviger/node/{}", peer.claimed_id);
        assert!(
            peer.claimed_id != NodeId(0) && leaf.is_some_and(|leaf| leaf.uris == [uri]),
            "a peer that is not named"
        );
    }
}

/// A configuration is accepted, or refused with at least one error that names the file.
fn fuzz_config(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Err(errors) = DaemonConfig::parse(Path::new("clavigerd.toml"), text, BTreeMap::new()) {
        assert!(!errors.0.is_empty(), "refused for nothing");
        assert!(errors.to_string().contains("clavigerd.toml"), "an error does not name its file");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_targets_pass_on_seeds_and_mutants() {
        claviger_fuzz::run_targets_on_seeds_and_mutations(TARGETS, &seeds(), 2_000);
    }

    #[test]
    fn fuzz_seeds_parse() {
        let seeds = seeds();
        let domain = DOMAIN.parse().unwrap();
        assert!(parse_peer_certificate(&seeds[0], &domain).is_ok());
        let caller = |n: usize| {
            parse_leaf_certificate(&seeds[n])
                .map(|l: claviger_server::LeafCertificate| Caller::from_certificate_uris(&l.uris, l.key_hash).is_ok())
        };
        assert_eq!([caller(1), caller(2)], [Some(true), Some(false)]);
        for text in &seeds[3..5] {
            let read = DaemonConfig::parse(Path::new("x"), std::str::from_utf8(text).unwrap(), BTreeMap::new());
            let message = read.map(|_| ()).map_err(|m| m.to_string()).err().unwrap_or_default();
            assert!(!message.contains("no such key"), "{message}");
        }
    }
}
