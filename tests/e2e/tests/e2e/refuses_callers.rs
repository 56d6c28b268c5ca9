//! Callers with missing or invalid certificates, and callers that exceed their limits.

use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN};
use claviger_harness::connection::{CodeAndReason, NodeConnection, error_code_and_reason};
use claviger_harness::fixture::{SharedCluster, TEST_KEY, encrypt_as_service};
use claviger_harness::flood::{open_silent_connections, open_streams_and_count_refused, open_unfinished_requests};
use claviger_harness::forge;
use claviger_harness::pki::{CertificateAuthority, TestCredentials, identity_uri, path};
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::tool::Tool;
use claviger_proto::v1::{AllowCertificateRequest, DenyCertificateRequest, EncryptRequest, GetSealStatusRequest};
use std::time::{Duration, Instant};
use tonic::Code;

static CLUSTER: SharedCluster = SharedCluster::new("strangers");

/// How far a caller's request got.
#[derive(Debug, PartialEq)]
enum CallOutcome {
    /// Rejected in the TLS handshake: the node read no request.
    HandshakeFailed,
    /// The node read the request and refused it.
    Refused(CodeAndReason),
    /// The node served the request.
    Served,
}

async fn try_encrypt(cluster: &ProcessCluster, who: Option<&TestCredentials>) -> CallOutcome {
    let address = cluster.node(1).unwrap().client_address();
    let Ok(connection) = NodeConnection::open(address, &cluster.callers.cert_path(), who).await else {
        return CallOutcome::HandshakeFailed;
    };
    let request = EncryptRequest { name: TEST_KEY.into(), ..Default::default() };
    match connection.crypto().encrypt(request).await {
        Ok(_) => CallOutcome::Served,
        // A status that the transport made has a source; one that a node sent has none.
        Err(status) if std::error::Error::source(&status).is_some() => CallOutcome::HandshakeFailed,
        Err(status) => CallOutcome::Refused(error_code_and_reason::<()>(Err(status)).expect("an error has a code")),
    }
}

fn issue_certificate_with_uris(cluster: &ProcessCluster, uris: &[&str], expired: bool, name: &str) -> TestCredentials {
    forge::issue_with_uris(&cluster.callers, uris, expired, cluster.folder.path(), name).unwrap()
}

fn unauthenticated_outcome() -> CallOutcome {
    CallOutcome::Refused((Code::Unauthenticated, "unauthenticated".into()))
}

#[test]
fn refuses_callers_without_a_certificate() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let without = try_encrypt(cluster, None).await;
        assert!(without == CallOutcome::HandshakeFailed || without == unauthenticated_outcome(), "{without:?}");
    });
}

#[test]
fn refuses_certificates_of_a_foreign_authority() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let folder = cluster.folder.join("ca-foreign");
        let foreign = match folder.exists() {
            true => panic!("made once"),
            false => CertificateAuthority::create(&Tool::at_home(cluster.folder.path()), folder).unwrap(),
        };
        let same_name = foreign.issue("service", "billing").unwrap();
        assert_eq!(try_encrypt(cluster, Some(&same_name)).await, CallOutcome::HandshakeFailed);
        // The authority between nodes is foreign to callers, too.
        let peer = cluster.peers.issue("service", "billing").unwrap();
        assert_eq!(try_encrypt(cluster, Some(&peer)).await, CallOutcome::HandshakeFailed);
    });
}

#[test]
fn refuses_expired_certificates() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let expired = issue_certificate_with_uris(cluster, &[&identity_uri("service", "billing")], true, "expired");
        assert_eq!(try_encrypt(cluster, Some(&expired)).await, CallOutcome::HandshakeFailed);
        let same_but_valid =
            issue_certificate_with_uris(cluster, &[&identity_uri("service", "billing")], false, "valid");
        assert_eq!(try_encrypt(cluster, Some(&same_but_valid)).await, CallOutcome::Served);
    });
}

#[test]
fn refuses_two_identities_in_one_certificate() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let (billing, root) = (identity_uri("service", "billing"), identity_uri("operator", "root"));
        let two = issue_certificate_with_uris(cluster, &[&billing, &root], false, "two");
        assert_eq!(try_encrypt(cluster, Some(&two)).await, unauthenticated_outcome());
        let foreign_form = issue_certificate_with_uris(cluster, &[&billing, "https://example.org/"], false, "beside");
        assert_eq!(try_encrypt(cluster, Some(&foreign_form)).await, unauthenticated_outcome());
    });
}

#[test]
fn refuses_certificates_without_an_identity() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let none = issue_certificate_with_uris(cluster, &[], false, "none");
        assert_eq!(try_encrypt(cluster, Some(&none)).await, unauthenticated_outcome());
        let odd = issue_certificate_with_uris(cluster, &["spiffe://example.org/claviger/other/billing"], false, "odd");
        assert_eq!(try_encrypt(cluster, Some(&odd)).await, unauthenticated_outcome());
    });
}

#[test]
fn refuses_denied_certificates() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let denied = cluster.callers.issue("service", "lost").unwrap();
        let role = ["role", "set", &identity_uri("service", "lost"), "--grant", "*=encrypt,decrypt"];
        let tool = cluster.cli_as(&cluster.administrator);
        tool.must(&role).unwrap();
        assert_eq!(try_encrypt(cluster, Some(&denied)).await, CallOutcome::Served);
        let open_connection = cluster.connect(1, &denied).await.unwrap();

        let shown = tool.must(&["--output", "json", "cert", "show", path(&denied.cert)]).unwrap().json().unwrap();
        let key_hash = hex::decode(shown[0]["key_hash"].as_str().unwrap()).unwrap();
        let admin = cluster.connect(3, &cluster.administrator).await.unwrap();
        let request = DenyCertificateRequest { key_hash: key_hash.clone().into(), ..Default::default() };
        admin.roles().deny_certificate(request).await.unwrap();
        let wanted = (Code::PermissionDenied, "denied".to_owned());
        assert_eq!(try_encrypt(cluster, Some(&denied)).await, CallOutcome::Refused(wanted.clone()), "a new connection");
        let request = EncryptRequest { name: TEST_KEY.into(), ..Default::default() };
        assert_eq!(
            error_code_and_reason(open_connection.crypto().encrypt(request).await),
            Some(wanted),
            "a connection that was open"
        );

        let request = AllowCertificateRequest { key_hash: key_hash.into(), ..Default::default() };
        admin.roles().allow_certificate(request).await.unwrap();
        assert_eq!(try_encrypt(cluster, Some(&denied)).await, CallOutcome::Served, "allowed again");
        tool.must(&["role", "delete", &identity_uri("service", "lost")]).unwrap();
    });
}

#[test]
fn refuses_to_let_half_open_connections_block_valid_callers() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let address = cluster.node(1).unwrap().client_address();
        let held = open_silent_connections(address, 4_000).await.unwrap();
        assert_eq!(held.len(), 4_000);
        let started = Instant::now();
        encrypt_as_service(cluster, 1, TEST_KEY, b"a good client").await.unwrap();
        let waited = started.elapsed();
        assert!(waited < Duration::from_secs(2), "a good client waited {waited:?}");
        drop(held);
    });
}

#[test]
fn refuses_too_many_streams() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let address = cluster.node(1).unwrap().client_address();
        let limit = 1_024;
        let flood = open_streams_and_count_refused(address, &cluster.callers.cert_path(), &cluster.service, limit + 64)
            .await
            .unwrap();
        assert!(flood.refused >= 64, "{flood:?}");
        assert!(flood.refused < limit, "streams within the limit were refused: {flood:?}");
        let other = cluster.connect(1, &cluster.operator).await.unwrap();
        other.seal().get_seal_status(GetSealStatusRequest {}).await.unwrap();
    });
}

/// One certificate opens more requests than a node allows, over a number of connections that it does allow.
#[test]
fn refuses_excess_unfinished_requests_and_still_serves_other_callers() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let (address, mut held) = (cluster.node(1).unwrap().client_address(), Vec::new());
        let full = |outcome: &CallOutcome| matches!(outcome, CallOutcome::Refused((Code::ResourceExhausted, _)));
        while !full(&try_encrypt(cluster, Some(&cluster.service)).await) {
            assert!(held.len() < 50, "the node accepts unfinished requests without a limit");
            // The node ends requests whose message never arrives. On a busy machine the first may end before the last
            // have arrived.
            held.push(
                open_unfinished_requests(address, &cluster.callers.cert_path(), &cluster.service, 1_000).await.unwrap(),
            );
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let others = cluster.cli_at_node_as(1, &cluster.administrator).unwrap();
        others.must(&["key", "list"]).unwrap();
        drop(held);
        let ended = Instant::now();
        while try_encrypt(cluster, Some(&cluster.service)).await != CallOutcome::Served {
            assert!(ended.elapsed() < SETTLED_WITHIN, "there is no room again");
            tokio::time::sleep(LOOK_EVERY).await;
        }
    });
}
