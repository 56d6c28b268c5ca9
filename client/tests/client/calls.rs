//! Tests a client with nodes that answer, refuse, hang, break, or claim a wrong identity.

use claviger_client::{Client, Config, Error, Files, Why};
use claviger_fake_node::{
    FakeNode, NAME, TestPki, WITHOUT_MAJORITY, constant_script, new_client_with_deadline, start_open_fake_node,
};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

#[tokio::test]
async fn a_call_moves_on_from_a_node_that_is_gone_or_sealed() {
    let pki = TestPki::new();
    let gone = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let sealed = start_open_fake_node(&pki, 1, constant_script(|| Err(Status::unavailable("sealed"))));
    let open = start_open_fake_node(&pki, 2, constant_script(|| Ok(7)));
    let client = new_client_with_deadline(
        &pki,
        &[gone.to_string(), sealed.address.to_string(), open.address.to_string()],
        5_000,
    );
    for _ in 0..4 {
        let sealed = client.encrypt(NAME, b"x".to_vec(), &[]).await.unwrap();
        assert_eq!((sealed.revision, sealed.ciphertext.len()), (7, 129));
    }
    assert_eq!(client.revision(), 7);
    assert!(sealed.copy_of_received_calls().len() <= 1, "the client stays with the node that answers");
    assert_eq!(open.copy_of_received_calls().len(), 4);
    assert!(open.copy_of_received_calls()[1..].iter().all(|call| call.min_revision == 7), "no later call may see less");
}

#[tokio::test]
async fn revision_seen_on_one_node_is_required_of_the_next() {
    let pki = TestPki::new();
    // The first node answers once, and is sealed then. From there on the second one is asked.
    let first = start_open_fake_node(
        &pki,
        1,
        Arc::new(|_, nth| if nth == 0 { Ok(41) } else { Err(Status::unavailable("sealed")) }),
    );
    let second = start_open_fake_node(&pki, 2, constant_script(|| Ok(42)));
    let addresses = [first.address.to_string(), second.address.to_string()];
    let client = new_client_with_deadline(&pki, &addresses, 5_000);
    let alone = client.each();
    let (_, at_first) = alone.iter().find(|(node, _)| node.to_string() == addresses[0]).unwrap();
    assert_eq!(at_first.get_key(NAME).await.unwrap().revision, 41);
    assert_eq!(client.revision(), 41, "clones share what they have seen");
    client.decrypt(NAME, vec![0; 140], &[]).await.unwrap();
    client.encrypt(NAME, b"x".to_vec(), &[]).await.unwrap();
    let asked: Vec<u64> = second.copy_of_received_calls().iter().map(|call| call.min_revision).collect();
    assert_eq!(asked, [41, 42]);
}

#[tokio::test]
async fn far_nodes_are_asked_while_no_near_one_answers() {
    let pki = TestPki::new();
    let gone = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    // Sealed when it is first asked, then open without a majority, then healthy.
    let looks = AtomicUsize::new(0);
    let near = start_open_fake_node(
        &pki,
        1,
        Arc::new(move |call, nth| match call.rpc {
            _ if nth == 0 => Err(Status::unavailable("sealed")),
            "GetClusterStatus" if looks.fetch_add(1, Ordering::Relaxed) == 0 => Ok(WITHOUT_MAJORITY),
            _ => Ok(7),
        }),
    );
    let far = [2, 3].map(|number| start_open_fake_node(&pki, number, constant_script(|| Ok(7))));
    let asked_far = || far.iter().map(|node| node.count_calls("Encrypt")).sum::<usize>();
    let (cert, key) = pki.issue_valid_until("caller", &["spiffe://example.org/claviger/service/app"], 4000);
    let addresses = format!("{gone},{};{},{}", near.address, far[0].address, far[1].address);
    let client = Client::new(&Config::new(addresses.parse().unwrap(), Files { ca: pki.ca_path(), cert, key })).unwrap();
    client.encrypt(NAME, b"x".to_vec(), &[]).await.unwrap();
    assert_eq!((near.count_calls("Encrypt"), asked_far()), (1, 1));
    let back = async {
        while near.count_calls("Encrypt") == 1 {
            client.encrypt(NAME, b"x".to_vec(), &[]).await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), back).await.expect("it goes back to the near one that answers again");
    assert_eq!(near.count_calls("GetClusterStatus"), 2, "not while that one had no majority");
    let before = asked_far();
    client.encrypt(NAME, b"x".to_vec(), &[]).await.unwrap();
    assert_eq!(asked_far(), before);
}

/// The refusal of a node that never had the requested revision.
fn unknown_revision_status(newest: u64) -> Status {
    let metadata = HashMap::from([("revision".to_owned(), newest.to_string())]);
    let details = ErrorDetails::with_error_info("bad_request", "claviger", metadata);
    Status::with_error_details(Code::InvalidArgument, "refused: this one it never had", details)
}

/// After a recovery, a node that was left behind never had the revisions that the client has seen.
#[tokio::test]
async fn a_call_moves_on_from_a_node_that_is_older_than_what_the_client_saw() {
    let pki = TestPki::new();
    let behind = |call: &claviger_fake_node::ReceivedCall, _: usize| match call.min_revision {
        0..=7 => Ok(7),
        _ => Err(unknown_revision_status(7)),
    };
    let old = [1, 2].map(|number| start_open_fake_node(&pki, number, Arc::new(behind)));
    let newer = start_open_fake_node(&pki, 3, constant_script(|| Ok(99)));
    let addresses = [&old[0], &newer, &old[1]].map(|node| node.address.to_string());
    for _ in 0..8 {
        // Each client chooses its first node at random.
        let client = new_client_with_deadline(&pki, &addresses, 5_000);
        client.at_least(99);
        client.get_key(NAME).await.unwrap();
    }
    let client = new_client_with_deadline(&pki, &addresses[..1], 5_000);
    client.at_least(99);
    let refused = client.get_key(NAME).await.unwrap_err();
    assert!(matches!(&refused, Error::Refused { code: Code::InvalidArgument, .. }), "{refused:?}");
}

#[tokio::test]
async fn newest_cluster_status_picks_the_highest_revision() {
    let pki = TestPki::new();
    let behind = [1, 2].map(|number| start_open_fake_node(&pki, number, constant_script(|| Ok(41))));
    let newest = start_open_fake_node(&pki, 3, constant_script(|| Ok(42)));
    let hangs = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let running = behind.iter().chain([&newest]).map(|node| node.address);
    let addresses: Vec<_> = running.chain([hangs.local_addr().unwrap()]).map(|address| address.to_string()).collect();
    for _ in 0..3 {
        let client = new_client_with_deadline(&pki, &addresses, 60_000);
        let status = tokio::time::timeout(Duration::from_secs(30), client.newest_cluster_status()).await;
        assert_eq!(status.expect("the call does not wait for a silent node").unwrap().revision, 42);
    }
}

#[tokio::test]
async fn at_least_raises_min_revision_of_later_calls() {
    let pki = TestPki::new();
    let node = start_open_fake_node(&pki, 1, constant_script(|| Ok(7)));
    let client = new_client_with_deadline(&pki, &[node.address.to_string()], 5_000);
    client.at_least(99);
    client.get_key(NAME).await.unwrap();
    client.at_least(3);
    client.encrypt(NAME, b"x".to_vec(), &[]).await.unwrap();
    let asked: Vec<u64> = node.copy_of_received_calls().iter().map(|call| call.min_revision).collect();
    assert_eq!(asked, [99, 99], "neither a lower revision nor an answer lowers min_revision");
}

#[tokio::test]
async fn a_change_keeps_its_request_id_over_repetitions() {
    let pki = TestPki::new();
    let script: claviger_fake_node::Script =
        Arc::new(|_, nth| if nth < 3 { Err(Status::unavailable("no quorum yet")) } else { Ok(9) });
    let node = start_open_fake_node(&pki, 1, script);
    let client = new_client_with_deadline(&pki, &[node.address.to_string()], 5_000);
    client.rotate_key(NAME).await.unwrap();
    client.rotate_key(NAME).await.unwrap();
    let ids: Vec<Vec<u8>> = node.copy_of_received_calls().into_iter().map(|call| call.request_id).collect();
    assert_eq!(ids.len(), 5);
    assert!(ids[0].len() == 16 && ids[..4].iter().all(|id| *id == ids[0]), "one logical call, one id");
    assert_ne!(ids[4], ids[0], "another call, another id");
}

#[tokio::test]
async fn a_refusal_is_never_repeated() {
    let pki = TestPki::new();
    let first = start_open_fake_node(
        &pki,
        1,
        constant_script(|| Err(Status::failed_precondition("refused: the key is disabled"))),
    );
    let second = start_open_fake_node(
        &pki,
        2,
        constant_script(|| Err(Status::failed_precondition("refused: the key is disabled"))),
    );
    let client = new_client_with_deadline(&pki, &[first.address.to_string(), second.address.to_string()], 5_000);
    let refused = client.encrypt(NAME, b"x".to_vec(), &[]).await.unwrap_err();
    assert!(matches!(&refused, Error::Refused { message, .. } if message == "the key is disabled"), "{refused:?}");
    assert_eq!(first.copy_of_received_calls().len() + second.copy_of_received_calls().len(), 1);
}

#[tokio::test]
async fn seal_node_call_is_not_retried() {
    let pki = TestPki::new();
    let node = start_open_fake_node(&pki, 1, constant_script(|| Err(Status::unavailable("busy"))));
    let client = new_client_with_deadline(&pki, &[node.address.to_string()], 5_000);
    let [(_, one)] = &client.each()[..] else { panic!("one node") };
    assert!(matches!(one.seal_node().await, Err(Error::Unavailable { why: Why::Other, .. })));
    assert_eq!(node.copy_of_received_calls().len(), 1);
}

#[tokio::test]
async fn seal_all_moves_on_to_an_open_node() {
    let pki = TestPki::new();
    let sealed = start_open_fake_node(&pki, 1, constant_script(|| Err(Status::unavailable("sealed"))));
    let open = start_open_fake_node(&pki, 2, constant_script(|| Ok(7)));
    // The first node is chosen at random.
    for done in 1..=8 {
        let client = new_client_with_deadline(&pki, &[sealed.address.to_string(), open.address.to_string()], 5_000);
        assert_eq!(client.seal_all().await.unwrap().seal_epoch, 1);
        assert_eq!(open.copy_of_received_calls().len(), done);
    }
}

#[tokio::test]
async fn a_node_that_hangs_does_not_use_up_the_time_of_the_others() {
    let pki = TestPki::new();
    let mute = TcpListener::bind("127.0.0.1:0").await.unwrap(); // accepts connections, but never answers
    let open = start_open_fake_node(&pki, 2, constant_script(|| Ok(1)));
    let (cert, key) = pki.issue_valid_until("caller", &["spiffe://example.org/claviger/service/app"], 4000);
    let addresses = format!("{},{}", mute.local_addr().unwrap(), open.address);
    let mut config = Config::new(addresses.parse().unwrap(), Files { ca: pki.ca_path(), cert, key });
    config.connect = Duration::from_millis(100);
    for _ in 0..16 {
        // Each client chooses its first node at random.
        Client::new(&config).unwrap().encrypt(NAME, b"x".to_vec(), &[]).await.unwrap();
    }
    let asked = tokio::time::timeout(Duration::from_secs(1), mute.accept()).await;
    assert!(asked.is_ok(), "one in sixteen began with the node that hangs");
}

#[tokio::test]
async fn concurrent_calls_share_one_dial() {
    let pki = TestPki::new();
    let mute = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let open = start_open_fake_node(&pki, 2, constant_script(|| Ok(1)));
    let (cert, key) = pki.issue_valid_until("caller", &["spiffe://example.org/claviger/service/app"], 4000);
    let addresses = format!("{},{}", mute.local_addr().unwrap(), open.address);
    let mut config = Config::new(addresses.parse().unwrap(), Files { ca: pki.ca_path(), cert, key });
    // One after another, these calls would need more time than they have.
    (config.connect, config.deadline) = (Duration::from_millis(300), Duration::from_secs(6));
    for _ in 0..16 {
        let client = Client::new(&config).unwrap();
        let one = || async { client.encrypt(NAME, b"x".to_vec(), &[]).await.map(drop) };
        let results = futures_util::future::join_all((0..64).map(|_| one())).await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }
    assert!(tokio::time::timeout(Duration::from_secs(1), mute.accept()).await.is_ok(), "one of them began there");
}

#[tokio::test]
async fn a_node_that_falls_silent_on_a_live_connection_is_left_for_one_that_answers() {
    let pki = TestPki::new();
    let silent =
        start_open_fake_node(&pki, 1, Arc::new(|_, nth| Ok(if nth == 0 { 1 } else { claviger_fake_node::HANGS })));
    let open = start_open_fake_node(&pki, 2, constant_script(|| Ok(2)));
    let client = new_client_with_deadline(&pki, &[silent.address.to_string(), open.address.to_string()], 6_000);
    // The node that has answered is asked first from then on.
    let (_, alone) = client.each().swap_remove(0);
    alone.encrypt(NAME, b"x".to_vec(), &[]).await.unwrap();
    assert_eq!(client.encrypt(NAME, b"x".to_vec(), &[]).await.unwrap().revision, 2);
    assert_eq!(client.encrypt(NAME, b"x".to_vec(), &[]).await.unwrap().revision, 2);
    assert_eq!(silent.copy_of_received_calls().len(), 2, "it is asked no more");
}

#[tokio::test]
async fn a_short_deadline_leaves_time_for_another_node() {
    let pki = TestPki::new();
    let silent = start_open_fake_node(&pki, 1, constant_script(|| Ok(claviger_fake_node::HANGS)));
    let open = start_open_fake_node(&pki, 2, constant_script(|| Ok(2)));
    // The first node is chosen at random.
    for _ in 0..8 {
        let client = new_client_with_deadline(&pki, &[silent.address.to_string(), open.address.to_string()], 1_000);
        for _ in 0..3 {
            assert_eq!(client.encrypt(NAME, b"x".to_vec(), &[]).await.unwrap().revision, 2);
        }
    }
    assert!(silent.copy_of_received_calls().len() <= 8, "each asks it once");
}

#[tokio::test]
async fn a_call_ends_at_its_deadline_and_lists_its_attempts() {
    let pki = TestPki::new();
    let node = start_open_fake_node(&pki, 1, constant_script(|| Err(Status::unavailable("unavailable: no majority"))));
    let client = new_client_with_deadline(&pki, &[node.address.to_string()], 300);
    let started = std::time::Instant::now();
    let late = client.get_key(NAME).await.unwrap_err();
    assert!(started.elapsed() < Duration::from_secs(2));
    let Error::Unavailable { message, tried, .. } = late else { panic!("{late:?}") };
    assert_eq!(message, "no majority");
    assert!(tried.len() > 1 && tried.iter().all(|t| t.endpoint.to_string() == node.address.to_string()));
}

#[tokio::test]
async fn a_call_survives_the_death_of_the_node_that_answered() {
    let pki = TestPki::new();
    let first = start_open_fake_node(&pki, 1, constant_script(|| Ok(1)));
    let second = start_open_fake_node(&pki, 2, constant_script(|| Ok(2)));
    let client = new_client_with_deadline(&pki, &[first.address.to_string(), second.address.to_string()], 5_000);
    client.get_key(NAME).await.unwrap();
    let survivor = if first.copy_of_received_calls().is_empty() {
        drop(second);
        first
    } else {
        drop(first);
        second
    };
    client.get_key(NAME).await.unwrap();
    assert!(!survivor.copy_of_received_calls().is_empty());
}

/// A call to a node with this certificate must fail before the node receives it.
async fn assert_node_certificate_refused(uris: &[&str], until: i32, wanted: &str) {
    let pki = TestPki::new();
    let certificate = pki.issue_valid_until("odd", uris, until);
    let odd = FakeNode::start(&pki, &certificate, claviger_client::v1::SealState::Open, constant_script(|| Ok(1)));
    let client = new_client_with_deadline(&pki, &[odd.address.to_string()], 2_000);
    let refused = client.get_key(NAME).await.unwrap_err();
    let Error::Unavailable { why: Why::Unreachable, message, .. } = refused else { panic!("{refused:?}") };
    assert!(message.contains(wanted), "{message}");
    assert!(odd.copy_of_received_calls().is_empty());
}

#[tokio::test]
async fn refuses_servers_without_a_valid_node_certificate() {
    let node = "spiffe://example.org/claviger/node/1";
    assert_node_certificate_refused(&["spiffe://example.org/claviger/service/app"], 4000, "not a node's").await;
    assert_node_certificate_refused(&[node, "spiffe://example.org/claviger/node/2"], 4000, "must have exactly one URI")
        .await;
    assert_node_certificate_refused(&[], 4000, "must have exactly one URI").await;
    assert_node_certificate_refused(&[node], 2001, "expired").await;
}

/// A node checks a certificate after the handshake is over for the client. The user must see its reason at once.
#[tokio::test]
async fn refuses_an_invalid_client_certificate_and_says_why() {
    let (pki, other) = (TestPki::new(), TestPki::new());
    let node = start_open_fake_node(&pki, 1, constant_script(|| Ok(1)));
    for (issuer, years, why) in [
        (&pki, 1975..2001, "it has expired; it is valid from 1975-01-01T00:00:00Z to 2001-01-01T00:00:00Z"),
        (&pki, 3000..4000, "it is not valid yet; it is valid from 3000-01-01T00:00:00Z"),
        (&other, 1975..4000, "that node does not know its issuer, \"CN=test authority"),
    ] {
        let (cert, key) = issuer.issue_for_years("odd", &["spiffe://example.org/claviger/service/app"], years);
        let files = Files { ca: pki.ca_path(), cert: cert.clone(), key };
        let mut config = Config::new(node.address.to_string().parse().unwrap(), files);
        config.deadline = Duration::from_secs(60);
        let client = Client::new(&config).unwrap();
        let started = Instant::now();
        for refused in [client.get_key(NAME).await.err(), client.seal_node().await.err()] {
            let Some(Error::Denied { message }) = refused else { panic!("{refused:?}") };
            assert!(
                message.contains(&format!("does not accept your certificate {}: {why}", cert.display())),
                "{message}"
            );
        }
        assert!(started.elapsed() < config.deadline / 3, "it is not tried again and again");
    }
    assert!(node.copy_of_received_calls().is_empty());
}

#[tokio::test]
async fn a_renewed_certificate_needs_no_restart() {
    let (pki, uris) = (TestPki::new(), ["spiffe://example.org/claviger/service/app"]);
    let node = start_open_fake_node(&pki, 1, constant_script(|| Ok(7)));
    let (cert, key) = pki.issue_valid_until("caller", &uris, 1990);
    let files = Files { ca: pki.ca_path(), cert: cert.clone(), key };
    let client = Client::new(&Config::new(node.address.to_string().parse().unwrap(), files)).unwrap();
    assert!(matches!(client.get_key(NAME).await, Err(Error::Denied { .. })), "it has expired");
    std::fs::write(&cert, "not written to its end").unwrap();
    assert!(matches!(client.get_key(NAME).await, Err(Error::Denied { .. })), "the old one counts still");
    pki.issue_valid_until("caller", &uris, 4000);
    assert_eq!(client.get_key(NAME).await.unwrap().revision, 7);
}

#[tokio::test]
async fn refuses_a_node_of_another_authority() {
    let (ours, theirs) = (TestPki::new(), TestPki::new());
    let foreign = start_open_fake_node(&theirs, 1, constant_script(|| Ok(1)));
    let refused =
        new_client_with_deadline(&ours, &[foreign.address.to_string()], 2_000).get_key(NAME).await.unwrap_err();
    assert!(refused.to_string().contains("not from the configured CA"), "{refused}");
    assert!(foreign.copy_of_received_calls().is_empty());
}

#[test]
fn refuses_files_that_are_wrong_and_says_which() {
    use std::os::unix::fs::PermissionsExt;
    let pki = TestPki::new();
    let (cert, key) = pki.issue_valid_until("caller", &["spiffe://example.org/claviger/service/app"], 4000);
    let (other_cert, other_key) = pki.issue_valid_until("other", &[], 4000);
    let config_error = |ca: &std::path::Path, cert: &std::path::Path, key: &std::path::Path| {
        let files = Files { ca: ca.into(), cert: cert.into(), key: key.into() };
        let config = Config::new("127.0.0.1:1".parse().unwrap(), files);
        Client::new(&config).err().map(|e| e.to_string()).unwrap_or_default()
    };
    let absent = pki.folder.path().join("absent");
    assert_eq!(config_error(&pki.ca_path(), &cert, &key), "");
    assert!(config_error(&absent, &cert, &key).contains("absent: No such file"));
    assert!(config_error(&key, &cert, &key).contains("caller.key: holds no certificate"));
    assert!(config_error(&pki.ca_path(), &cert, &other_key).contains("other.key: is not the key of the certificate"));
    assert!(
        config_error(&pki.ca_path(), &other_cert, &other_key)
            .contains("other.crt: must name its owner in exactly one URI")
    );
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).unwrap();
    assert!(config_error(&pki.ca_path(), &cert, &key).contains("chmod 600"));
}
