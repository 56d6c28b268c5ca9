//! Which certificates and files are refused, and that the old TLS configs then stay in use.

use super::{
    test_certs::{CertificateSpec, IssuedCertificate, TestAuthority, set_up_node_folder, write_private_file},
    *,
};
use crate::clock::MachineClock;
use claviger_core::name::NodeId;
use claviger_env::clock::Clock;
use claviger_server::parse_leaf_certificate;
use rustls::{client::danger::ServerCertVerifier, crypto::aws_lc_rs, server::danger::ClientCertVerifier};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject};
use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
    sync::Arc,
};

const NODE: &str = "spiffe://acme.example/claviger/node/2";

fn verify_as_server_and_client(authority: &TestAuthority, certificate: &IssuedCertificate) -> [bool; 2] {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem.as_bytes()).unwrap()).unwrap();
    let provider = Arc::new(aws_lc_rs::default_provider());
    let domain = "acme.example".parse().unwrap();
    let peer_verifier = verifier::PeerVerifier::new(Arc::new(roots), Default::default(), provider, domain).unwrap();
    let (cert, name) =
        (CertificateDer::from(certificate.der.clone()), ServerName::try_from("elsewhere.example").unwrap());
    [
        peer_verifier.verify_server_cert(&cert, &[], &name, &[], UnixTime::now()).is_ok(),
        peer_verifier.verify_client_cert(&cert, &[], UnixTime::now()).is_ok(),
    ]
}

#[test]
fn node_certificate_is_accepted_under_any_server_name() {
    let authority = TestAuthority::new();
    let node = authority.issue_node_certificate(2);
    assert_eq!(verify_as_server_and_client(&authority, &node), [true, true]);
    let peer = parse_peer_certificate(&node.der, &"acme.example".parse().unwrap()).unwrap();
    assert_eq!(peer.claimed_id, NodeId(2));
    assert_eq!(Some(peer.key), parse_leaf_certificate(&node.der).unwrap().ed25519);
}

#[test]
fn refuses_certificates_that_are_not_of_a_node_in_our_domain() {
    let (ours, foreign) = (TestAuthority::new(), TestAuthority::new());
    let spec = |uris, ed25519, expired| CertificateSpec { uris, ed25519, expired };
    for (case, certificate) in [
        ("a foreign authority", foreign.issue_node_certificate(2)),
        ("expired", ours.issue(&spec(&[NODE], true, true))),
        ("two URIs", ours.issue(&spec(&[NODE, "spiffe://acme.example/claviger/node/3"], true, false))),
        ("the same URI twice", ours.issue(&spec(&[NODE, NODE], true, false))),
        ("no URI", ours.issue(&spec(&[], true, false))),
        ("not Ed25519", ours.issue(&spec(&[NODE], false, false))),
        ("an operator", ours.issue(&spec(&["spiffe://acme.example/claviger/operator/2"], true, false))),
        ("another domain", ours.issue(&spec(&["spiffe://acme.other/claviger/node/2"], true, false))),
        ("no number", ours.issue(&spec(&["spiffe://acme.example/claviger/node/two"], true, false))),
        ("a second form of the number", ours.issue(&spec(&["spiffe://acme.example/claviger/node/02"], true, false))),
        ("number 0", ours.issue(&spec(&["spiffe://acme.example/claviger/node/0"], true, false))),
    ] {
        assert_eq!(verify_as_server_and_client(&ours, &certificate), [false, false], "{case}");
    }
    assert_eq!(
        verify_as_server_and_client(&ours, &ours.issue_node_certificate(2)),
        [true, true],
        "the next good one is accepted"
    );
}

#[test]
fn certificate_parser_rejects_trailing_bytes_and_empty_input() {
    let mut der = TestAuthority::new().issue_node_certificate(1).der;
    assert!(parse_leaf_certificate(&der).is_some());
    der.push(0);
    assert_eq!(parse_leaf_certificate(&der), None);
    assert_eq!(parse_leaf_certificate(&[]), None);
}

#[test]
fn refuses_bad_tls_files_and_names_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let (callers, peers) = (TestAuthority::new(), TestAuthority::new());
    let config = set_up_node_folder(folder.path(), 1, &callers, &peers);
    let at = |name: &str| folder.path().join(name);
    let load = || TlsConfigs::load(&config, MachineClock.now()).map(|_| ()).map_err(|e| e.to_string());
    assert_eq!(load(), Ok(()));
    let refused = |name: &str, text: &str, expected: &str| {
        let good = fs::read_to_string(at(name)).unwrap();
        write_private_file(&at(name), text);
        let message = load().expect_err(expected);
        assert!(message.starts_with(&format!("{}: {expected}", at(name).display())), "{message}");
        write_private_file(&at(name), &good);
    };
    let other = callers.issue(&CertificateSpec { uris: &[], ed25519: false, expired: false });
    let one = "spiffe://acme.example/claviger/node/1";
    let weak = peers.issue(&CertificateSpec { uris: &[one], ed25519: false, expired: false });
    let expired = peers.issue(&CertificateSpec { uris: &[one], ed25519: true, expired: true });
    refused("server.key", &other.key, "is not the key of");
    refused("server.key", "nothing", "holds no private key");
    refused("server.pem", "nothing", "holds no certificate");
    refused("ca.pem", "", "holds no certificate");
    refused("peer.pem", &expired.cert, "expired at 2021-01-01T");
    refused("peer.pem", &peers.issue_node_certificate(2).cert, "is the certificate of node 2, but node.id is 1");
    refused("peer.pem", &TestAuthority::new().issue_node_certificate(1).cert, "other nodes would not accept it");
    refused("peer.pem", &other.cert, "a node's certificate needs exactly one URI name");
    refused("peer.pem", &weak.cert, "a node's key must be Ed25519");
    refused("server.pem", &other.cert, "a node's certificate needs exactly one URI name");
    refused("server.pem", &callers.issue_node_certificate(3).cert, "is the certificate of node 3, but node.id is 1");

    for mode in [0o644, 0o604, 0o620] {
        fs::set_permissions(at("peer.key"), fs::Permissions::from_mode(mode)).unwrap();
        assert!(load().unwrap_err().contains("peer.key: other users can read it"));
    }
    fs::remove_file(at("peer.key")).unwrap();
    assert!(load().unwrap_err().ends_with("peer.key: the file does not exist"));
    fs::create_dir(at("peer.key")).unwrap();
    assert!(load().unwrap_err().ends_with("peer.key: is not a file"));
}

#[test]
fn a_keys_group_may_read_it_only_where_root_owns_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let config = set_up_node_folder(folder.path(), 1, &TestAuthority::new(), &TestAuthority::new());
    let key = folder.path().join("peer.key");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o440)).unwrap();
    let load = || LiveTls::load(&config, Arc::new(MachineClock)).map(drop).map_err(|e| e.to_string());
    if fs::metadata(&key).unwrap().uid() == 0 {
        load().unwrap();
        std::os::unix::fs::chown(&key, Some(1), None).unwrap();
    } else {
        claviger_needs::skip("root, to create a key that belongs to root");
    }
    assert!(load().unwrap_err().contains("peer.key: other users can read it"));
}

#[test]
fn a_bad_renewal_keeps_the_old_configs_and_a_good_one_replaces_them() {
    let folder = tempfile::tempdir().unwrap();
    let (callers, peers) = (TestAuthority::new(), TestAuthority::new());
    let config = set_up_node_folder(folder.path(), 1, &callers, &peers);
    let live = LiveTls::load(&config, Arc::new(MachineClock)).unwrap();
    let first = live.configs();
    let left = live.seconds_until_expiry();
    assert!(left.iter().all(|(_, seconds)| *seconds > 86_400), "{left:?}");
    let places: Vec<_> = left.into_iter().map(|(place, _)| place).collect();
    assert_eq!(places, ["tls.clients", "tls.clients.ca", "tls.peers", "tls.peers.ca"]);

    write_private_file(&folder.path().join("server.pem"), "torn");
    assert!(live.reload()[0].file.ends_with("server.pem"));
    assert_eq!(live.configs().expiries, first.expiries);
    let server = callers.issue_node_certificate(1);
    write_private_file(&folder.path().join("server.pem"), &server.cert);
    write_private_file(&folder.path().join("server.key"), &server.key);

    let stranger = peers.issue_node_certificate(1);
    let old = fs::read_to_string(folder.path().join("peer.key")).unwrap();
    write_private_file(&folder.path().join("peer.pem"), &stranger.cert);
    write_private_file(&folder.path().join("peer.key"), &stranger.key);
    assert!(live.reload()[0].message.starts_with("is for another key"));
    assert_eq!(live.reload_failures_and_last_success(), (2, false));
    assert_eq!(live.configs().identity, first.identity);

    let spec = CertificateSpec { uris: &["spiffe://acme.example/claviger/node/1"], ed25519: true, expired: false };
    let renewed = peers.issue_for_key(&spec, rcgen::KeyPair::from_pem(&old).unwrap());
    write_private_file(&folder.path().join("peer.pem"), &renewed.cert);
    write_private_file(&folder.path().join("peer.key"), &old);
    assert_eq!(live.reload(), []);
    assert_eq!(live.reload_failures_and_last_success(), (2, true));
    assert!(!Arc::ptr_eq(&live.configs(), &first));
    assert_eq!(live.configs().identity, first.identity);
}

#[test]
fn the_identity_seed_is_the_one_of_the_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let config = set_up_node_folder(folder.path(), 1, &TestAuthority::new(), &TestAuthority::new());
    let seed = configs::read_identity_seed(&config.tls_peers).unwrap();
    let key = ed25519_public_key(seed.expose());
    assert_eq!(key, TlsConfigs::load(&config, MachineClock.now()).unwrap().identity.key.0);
    let refused = configs::read_identity_seed(&config.tls_clients).err().unwrap();
    assert!(refused.message.contains("Ed25519"), "{refused}");
}

/// The public key for a seed, computed by the certificate library from a hand-made PKCS #8 key.
fn ed25519_public_key(seed: &[u8; 32]) -> [u8; 32] {
    let mut der = vec![0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
    der.extend_from_slice(seed);
    let der = rustls_pki_types::PrivatePkcs8KeyDer::from(der);
    let pair = rcgen::KeyPair::from_pkcs8_der_and_sign_algo(&der, &rcgen::PKCS_ED25519).unwrap();
    rcgen::PublicKeyData::der_bytes(&pair).try_into().unwrap()
}

#[test]
fn refuses_missing_malformed_or_world_readable_slot_keys() {
    let folder = tempfile::tempdir().unwrap();
    let slot: &Path = &folder.path().join("slot.key");
    assert_eq!(read_static_slot_key(slot).err().unwrap().message, "the file does not exist");
    write_private_file(slot, &format!("{}\n", "0a".repeat(32)));
    assert_eq!(read_static_slot_key(slot).unwrap().expose(), &[10; 32]);
    for bad in ["", "0a", &"0g".repeat(32), &"0a".repeat(33), &format!(" {}", "0a".repeat(32))] {
        write_private_file(slot, bad);
        assert!(read_static_slot_key(slot).is_err(), "{bad:?}");
    }
    write_private_file(slot, &"0a".repeat(32));
    fs::set_permissions(slot, fs::Permissions::from_mode(0o644)).unwrap();
    assert!(read_static_slot_key(slot).err().unwrap().message.contains("other users"));
}

#[test]
fn authority_of_a_mesh_counts_only_for_the_workloads_of_its_domain() {
    let folder = tempfile::tempdir().unwrap();
    let [callers, peers, mesh] = std::array::from_fn(|_| TestAuthority::new());
    let mut config = set_up_node_folder(folder.path(), 1, &callers, &peers);
    let file = folder.path().join("mesh.pem");
    config.tls_workloads.insert("acme.example".into(), file.clone());
    let load_with = |pem: &str| {
        write_private_file(&file, pem);
        TlsConfigs::load(&config, MachineClock.now())
    };
    let configs = load_with(&mesh.pem).unwrap();
    let accepts = |authority: &TestAuthority, uris: &[&str]| {
        let leaf = authority.issue(&CertificateSpec { uris, ed25519: false, expired: false });
        configs.accepts_chain(ListenerKind::Clients, &[leaf.der.into()])
    };
    let (pod, root) = ("spiffe://acme.example/ns/shop/sa/api", "spiffe://acme.example/claviger/operator/root");
    assert!(accepts(&mesh, &[pod]) && accepts(&callers, &[pod]) && accepts(&callers, &[root]));
    for uris in [&[root][..], &[NODE], &[pod, root], &[], &["spiffe://other.example/ns/shop/sa/api"]] {
        assert!(!accepts(&mesh, uris), "{uris:?}");
    }
    let leaf = mesh.issue(&CertificateSpec { uris: &[pod], ed25519: false, expired: false });
    assert!(load_with(&leaf.cert).is_err_and(|refused| refused.message.contains("is not a CA: name")));
    for (pem, section) in
        [(&callers.pem, "clients"), (&callers.issue_intermediate("mesh", &[]).pem, "clients"), (&peers.pem, "peers")]
    {
        let message =
            load_with(&format!("{}{pem}", mesh.pem)).err().expect("the mesh could issue any name").to_string();
        assert!(message.contains(&format!("mesh.pem: holds a CA that `ca` under [tls.{section}]")), "{message}");
    }
}
