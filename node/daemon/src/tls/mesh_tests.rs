//! What a mesh's CA cannot do, and reloads with one bad file among several.

use super::test_certs::{ROOT_NAME, TestAuthority, set_up_node_folder, write_private_file};
use super::{ListenerKind, LiveTls, TlsConfigs};
use crate::clock::MachineClock;
use crate::config::DaemonConfig;
use claviger_env::clock::Clock;
use rcgen::KeyUsagePurpose::{CrlSign, DigitalSignature, KeyCertSign};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use std::{fs, sync::Arc};
use tempfile::TempDir;

const ROOT: &str = "spiffe://acme.example/claviger/operator/root";
const NODE: &str = "spiffe://acme.example/claviger/node/2";
const SHOP: &str = "spiffe://shop.example/ns/a/sa/api";
const BANK: &str = "spiffe://bank.example/ns/a/sa/api";

/// A node that trusts two meshes, from `shop.pem` and `bank.pem`.
struct NodeWithMeshes {
    folder: TempDir,
    config: DaemonConfig,
    live: Arc<LiveTls>,
    callers: TestAuthority,
    peers: TestAuthority,
    shop: TestAuthority,
    bank: TestAuthority,
}

impl NodeWithMeshes {
    fn new() -> NodeWithMeshes {
        let (folder, [callers, peers, shop, bank]) =
            (tempfile::tempdir().unwrap(), [(); 4].map(|()| TestAuthority::new()));
        let mut config = set_up_node_folder(folder.path(), 1, &callers, &peers);
        for (name, mesh) in [("shop", &shop), ("bank", &bank)] {
            let file = folder.path().join(format!("{name}.pem"));
            write_private_file(&file, &mesh.pem);
            config.tls_workloads.insert(format!("{name}.example"), file);
        }
        let live = LiveTls::load(&config, Arc::new(MachineClock)).unwrap();
        NodeWithMeshes { folder, config, live, callers, peers, shop, bank }
    }

    /// Writes the files, and returns the names of those that the reload refuses.
    fn reload_with(&self, files: &[(&str, &str)]) -> Vec<String> {
        files.iter().for_each(|(name, text)| write_private_file(&self.folder.path().join(name), text));
        self.live.reload().iter().map(|error| error.file.file_name().unwrap().to_str().unwrap().to_owned()).collect()
    }

    fn accepts_chain(&self, port: ListenerKind, pems: &[&str]) -> bool {
        let chain: Vec<_> = pems.iter().map(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()).collect();
        self.live.configs().accepts_chain(port, &chain)
    }

    /// `above`: the certificates that follow the leaf.
    fn accepts(&self, issuer: &TestAuthority, uri: &str, above: &[&str]) -> bool {
        let leaf = issuer.issue_with_key_usage(uri, &[DigitalSignature]);
        let port = if uri == NODE { ListenerKind::Peers } else { ListenerKind::Clients };
        self.accepts_chain(port, &[&[leaf.as_str()], above].concat())
    }
}

#[test]
fn refuses_a_mesh_below_our_ca_by_its_signature_and_not_by_its_name() {
    let node = NodeWithMeshes::new();
    for own in [&node.callers, &node.peers] {
        assert_eq!(node.reload_with(&[("shop.pem", &own.issue_intermediate(ROOT_NAME, &[]).pem)]), ["shop.pem"]);
        assert!(TlsConfigs::load(&node.config, MachineClock.now()).is_err());
    }
    let below_a_namesake = TestAuthority::new().issue_intermediate("mesh", &[]);
    assert!(node.reload_with(&[("shop.pem", &below_a_namesake.pem)]).is_empty());
    assert!(node.accepts(&below_a_namesake, SHOP, &[]));
}

#[test]
fn refuses_a_chain_through_the_key_of_a_mesh_that_our_ca_has_signed() {
    let node = NodeWithMeshes::new();
    for (own, uri) in [(&node.callers, ROOT), (&node.callers, BANK), (&node.peers, NODE)] {
        let cross_signed = own.cross_sign(&node.shop);
        assert!(!node.accepts(&node.shop, uri, &[&cross_signed]), "{uri}");
        assert!(!node.accepts(&node.shop, uri, &[&own.pem, &cross_signed]), "{uri}, out of order");
        let other = TestAuthority::new();
        assert!(node.accepts(&other, uri, &[&own.cross_sign(&other)]), "{uri}, through another key");
    }
    assert!(node.accepts(&node.shop, SHOP, &[&node.callers.cross_sign(&node.shop)]));
    assert!(!node.accepts(&node.callers, ROOT, &[&node.shop.pem]));
}

#[test]
fn our_ca_may_be_below_the_root_of_a_mesh() {
    let node = NodeWithMeshes::new();
    let own = node.shop.issue_intermediate("callers", &[]);
    assert!(node.reload_with(&[("ca.pem", &own.pem)]).is_empty());
    assert!(node.accepts(&own, ROOT, &[&own.pem, &node.shop.pem]));
    assert!(!node.accepts(&node.shop, ROOT, &[&own.pem, &node.shop.pem]));
}

#[test]
fn refuses_a_mesh_file_with_the_ca_that_issued_the_certificate_for_peers() {
    let node = NodeWithMeshes::new();
    let upper = node.peers.issue_intermediate("upper", &[]);
    let lower = upper.issue_intermediate("lower", &[]);
    let key = fs::read_to_string(node.folder.path().join("peer.key")).unwrap();
    let uris = &["spiffe://acme.example/claviger/node/1"];
    let spec = super::test_certs::CertificateSpec { uris, ed25519: true, expired: false };
    let chain = lower.issue_for_key(&spec, rcgen::KeyPair::from_pem(&key).unwrap()).cert + &lower.pem + &upper.pem;
    assert_eq!(node.reload_with(&[("peer.pem", &chain), ("shop.pem", &lower.pem)]), ["shop.pem"]);
    assert!(node.accepts(&lower, NODE, &[&lower.pem, &upper.pem]), "the nodes still accept each other");
}

#[test]
fn refuses_wrong_key_usage_from_a_mesh_but_not_from_our_ca() {
    let node = NodeWithMeshes::new();
    for (root, is_lenient) in [(&node.shop, false), (&node.callers, true)] {
        let accepts_leaf =
            |usages: &[_]| node.accepts_chain(ListenerKind::Clients, &[&root.issue_with_key_usage(SHOP, usages)]);
        assert!(accepts_leaf(&[]) && accepts_leaf(&[DigitalSignature]));
        assert_eq!(accepts_leaf(&[DigitalSignature, KeyCertSign]), is_lenient);
        assert_eq!(accepts_leaf(&[DigitalSignature, CrlSign]), is_lenient);
        for (usages, is_good) in [(&[KeyCertSign][..], true), (&[], true), (&[DigitalSignature, CrlSign], is_lenient)] {
            let intermediate = root.issue_intermediate("intermediate", usages);
            assert_eq!(node.accepts(&intermediate, SHOP, &[&intermediate.pem]), is_good, "{usages:?}");
            assert!(node.accepts(root, SHOP, &[&intermediate.pem]), "the path does not need it");
        }
    }
}

#[test]
fn files_of_another_cluster_change_nothing() {
    let (node, other) = (NodeWithMeshes::new(), NodeWithMeshes::new());
    // A node's peer key is immutable in Kubernetes.
    let names = ["ca.pem", "server.pem", "server.key", "peers.pem", "peer.pem", "shop.pem"];
    let texts = names.map(|name| std::fs::read_to_string(other.folder.path().join(name)).unwrap());
    let files = Vec::from_iter(names.into_iter().zip(texts.iter().map(String::as_str)));

    assert_eq!(node.reload_with(&files), ["peer.key"]);
    for (trusted, cluster) in [(true, &node), (false, &other)] {
        for (issuer, uri) in [(&cluster.shop, SHOP), (&cluster.callers, ROOT), (&cluster.peers, NODE)] {
            assert_eq!(node.accepts(issuer, uri, &[]), trusted, "{uri}");
        }
    }
}

#[test]
fn bad_file_of_a_mesh_holds_back_no_other_file_but_one_of_the_node_does() {
    for name in ["shop.pem", "ca.pem", "server.pem", "server.key", "peers.pem", "peer.pem", "peer.key"] {
        let (node, next) = (NodeWithMeshes::new(), TestAuthority::new());
        assert_eq!(node.reload_with(&[(name, ""), ("bank.pem", &next.pem)]), [name]);
        assert_eq!(node.live.reload_failures_and_last_success(), (1, false));

        let takes_effect = name == "shop.pem";
        assert_eq!(node.accepts(&next, BANK, &[]), takes_effect, "{name}");
        assert_eq!(node.accepts(&node.bank, BANK, &[]), !takes_effect, "{name}");
        for (issuer, uri) in [(&node.shop, SHOP), (&node.callers, ROOT), (&node.peers, NODE)] {
            assert!(node.accepts(issuer, uri, &[]), "{name}: {uri}");
        }
    }
}

#[test]
fn reload_never_trusts_a_mesh_for_all_names_or_drops_the_ca_of_this_node() {
    let (node, next) = (NodeWithMeshes::new(), TestAuthority::new());
    let with_mesh = node.callers.pem.clone() + &node.shop.pem;
    // The mesh's file is empty, so its old CA still counts.
    let files = [("ca.pem", &*with_mesh), ("shop.pem", "")];
    assert!(!node.reload_with(&files).is_empty());
    assert!(node.accepts(&node.shop, SHOP, &[]) && !node.accepts(&node.shop, ROOT, &[]));

    let files = [("ca.pem", &*node.callers.pem), ("peers.pem", &*next.pem)];
    assert!(node.reload_with(&files).contains(&"peer.pem".to_owned()));
    assert!(node.accepts(&node.peers, NODE, &[]) && !node.accepts(&next, NODE, &[]));
}
