//! The audit log of a real node says where calls and refused certificates came from.

use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN};
use claviger_harness::connection::NodeConnection;
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, ensure_key};
use claviger_harness::forge;
use claviger_harness::pki::{TestCredentials, identity_uri};
use claviger_proto::v1::{AuditPage, ContextPair, EncryptRequest, TailAuditRequest};
use std::io::{Read, Write};
use std::net::TcpStream;

/// Encrypts on a new connection. False if that is refused, in the handshake or after it.
async fn try_encrypt(cluster: &ProcessCluster, who: Option<&TestCredentials>) -> bool {
    let address = cluster.node(1).unwrap().client_address();
    let Ok(connection) = NodeConnection::open(address, &cluster.callers.cert_path(), who).await else { return false };
    let context = [("row", "7"), ("email", "ada@example.org")];
    let context = context.map(|(name, value)| ContextPair { name: name.into(), value: value.into() }).to_vec();
    let mut request = tonic::Request::new(EncryptRequest { name: TEST_KEY.into(), context, ..Default::default() });
    request.metadata_mut().insert("x-request-id", "order-17".parse().unwrap());
    connection.crypto().encrypt(request).await.is_ok()
}

#[test]
fn audit_log_has_the_origin_of_calls_and_refused_certificates_but_no_port_scan() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::prepare_without_starting(1, "audit-origin").unwrap();
        let node = cluster.node_mut(1).unwrap();
        node.settings.extra_toml += "\n[audit]\ncontext = [\"row\"]\n";
        node.write_config().unwrap();
        cluster.start_open_and_grant_roles().await.unwrap();
        cluster.wait_for_newest_feature_level().await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let auditor = cluster.connect(1, &cluster.auditor).await.unwrap();
        let tail = TailAuditRequest { last: 1, follow: true, ..Default::default() };
        let mut tail = auditor.audit().tail_audit(tail).await.unwrap().into_inner();
        let mut next_record = async || -> AuditPage {
            loop {
                let answer = tokio::time::timeout(SETTLED_WITHIN, tail.message()).await.unwrap().unwrap().unwrap();
                let page = answer.page.unwrap();
                if page.operation == "Encrypt" || page.outcome == "unauthenticated" {
                    return page;
                }
            }
        };

        let mut scanner = TcpStream::connect(cluster.node(1).unwrap().client_address()).unwrap();
        let address = scanner.local_addr().unwrap().ip().to_string();
        scanner.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
        // Ends when the node has closed the connection, with or without a reset.
        drop(scanner.read_to_end(&mut Vec::new()));
        assert!(!try_encrypt(&cluster, None).await && try_encrypt(&cluster, Some(&cluster.service)).await);
        let served = next_record().await;
        assert_eq!((&*served.outcome, &served.address, served.key_version), ("ok", &address, 1));
        assert_eq!((&*served.request_id, &*served.tenant), ("order-17", "default"));
        assert_eq!(served.context, [ContextPair { name: "row".into(), value: "7".into() }]);

        let issue = |uris: &[&str], expired, name| {
            forge::issue_with_uris(&cluster.callers, uris, expired, cluster.folder.path(), name).unwrap()
        };
        assert!(!try_encrypt(&cluster, Some(&issue(&[], false, "nameless"))).await);
        let nameless = next_record().await;
        assert_eq!((&*nameless.operation, &*nameless.caller, &nameless.address), ("Encrypt", "", &address));
        assert_eq!(nameless.key_hash.len(), 64);

        let expired = issue(&[&identity_uri("service", "billing")], true, "expired");
        assert!(!try_encrypt(&cluster, Some(&expired)).await);
        let expired = next_record().await;
        assert_eq!((&*expired.operation, &*expired.caller, &expired.address), ("", "", &address));
        assert!(expired.key_hash.is_empty(), "the client has not proven that key");
        assert_eq!(expired.certificate_expire_time.unwrap().to_string(), "2020-01-02T00:00:00Z");
    });
}
