//! Re-encryption, alone and in batches.

use super::algorithms::call;
use super::*;
use crate::service::ReadOptions;
use claviger_core::error::Error;
use claviger_core::policy::Operation;
use claviger_proto::v1::{batch_decrypt_result, batch_encrypt_result, batch_re_encrypt_result};

/// The result of each item, as text.
fn batch_item_outcomes_as_text(response: &v1::BatchEncryptResponse) -> Vec<String> {
    let format_result = |result: &v1::BatchEncryptResult| match result.outcome.as_ref().unwrap() {
        batch_encrypt_result::Outcome::Response(one) => format!("version {}", one.version),
        batch_encrypt_result::Outcome::Error(error) => format_item_error(error),
    };
    response.results.iter().map(format_result).collect()
}

fn unwrap_batch_ciphertexts(response: v1::BatchEncryptResponse) -> Vec<bytes::Bytes> {
    let ciphertext = |result: v1::BatchEncryptResult| match result.outcome.unwrap() {
        batch_encrypt_result::Outcome::Response(one) => one.ciphertext,
        batch_encrypt_result::Outcome::Error(error) => panic!("{error:?}"),
    };
    response.results.into_iter().map(ciphertext).collect()
}

fn batch_encrypt_request(requests: Vec<v1::EncryptRequest>) -> v1::BatchEncryptRequest {
    v1::BatchEncryptRequest { requests, read: None }
}

#[test]
fn re_encrypt_moves_ciphertext_to_newest_version_or_another_key() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let first = test_node.encrypt("a", b"in confidence").await;
        test_node.rotate_key("a").await;
        let req = re_encrypt_request("a", &first.ciphertext, "");
        let second = test_node.crypto_client().re_encrypt(test_node.app.request(req)).await.unwrap().into_inner();
        assert_eq!((first.version, second.source_version, second.version), (1, 1, 2));
        assert!(second.revision >= first.revision);
        assert_eq!(test_node.decrypt_to_plaintext_or_error_text("a", &second.ciphertext, &[]).await, "in confidence");
        let new_context = Some(v1::EncryptionContext { pairs: context_pairs(&[("year", "2026")]) });
        let req = v1::ReEncryptRequest { new_context, ..re_encrypt_request("a", &second.ciphertext, "b") };
        let third = test_node.crypto_client().re_encrypt(test_node.app.request(req)).await.unwrap().into_inner();
        assert_eq!((third.source_version, third.version), (2, 1));
        assert_eq!(
            test_node.decrypt_to_plaintext_or_error_text("b", &third.ciphertext, &[("year", "2026")]).await,
            "in confidence"
        );
        let undecryptable = "InvalidArgument: refused: the ciphertext cannot be decrypted with this key and context";
        assert_eq!(test_node.decrypt_to_plaintext_or_error_text("b", &third.ciphertext, &[]).await, undecryptable);
        let with_other_key =
            test_node.decrypt_to_plaintext_or_error_text("a", &third.ciphertext, &[("year", "2026")]).await;
        assert!(with_other_key.contains("another key made this ciphertext"), "{with_other_key}");
        assert_eq!(
            test_node.decrypt_to_plaintext_or_error_text("a", &first.ciphertext, &[]).await,
            "in confidence",
            "the old one still opens"
        );
    });
}

#[test]
fn re_encrypt_keeps_context_unless_a_new_one_is_given() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let req = v1::EncryptRequest { context: context_pairs(&[("year", "2025")]), ..encrypt_request("a", b"x") };
        let first =
            test_node.crypto_client().encrypt(test_node.app.request(req)).await.unwrap().into_inner().ciphertext;
        let req = |new_context| v1::ReEncryptRequest {
            context: context_pairs(&[("year", "2025")]),
            new_context,
            ..re_encrypt_request("a", &first, "")
        };
        let kept = test_node
            .crypto_client()
            .re_encrypt(test_node.app.request(req(None)))
            .await
            .unwrap()
            .into_inner()
            .ciphertext;
        let none = Some(v1::EncryptionContext::default());
        let bare = test_node
            .crypto_client()
            .re_encrypt(test_node.app.request(req(none)))
            .await
            .unwrap()
            .into_inner()
            .ciphertext;
        assert_eq!(test_node.decrypt_to_plaintext_or_error_text("a", &kept, &[("year", "2025")]).await, "x");
        assert_eq!(test_node.decrypt_to_plaintext_or_error_text("a", &bare, &[]).await, "x");
        let wrong = test_node
            .crypto_client()
            .re_encrypt(test_node.app.request(re_encrypt_request("a", &first, "")))
            .await
            .unwrap_err();
        assert_eq!(wrong.code(), tonic::Code::InvalidArgument);
    });
}

#[test]
fn re_encrypt_needs_rights_on_both_keys_and_audits_both_in_one_record() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let (a, b) = (test_node.encrypt("a", b"x").await.ciphertext, test_node.encrypt("b", b"x").await.ciphertext);
        let from = test_node.node.next_audit_record_number();
        let mut outcomes = Vec::new();
        for (name, ciphertext, destination) in [("a", &a, "b"), ("a", &a, ""), ("b", &b, "a"), ("b", &b, "")] {
            let req = test_node.mover.request(re_encrypt_request(name, ciphertext, destination));
            let answer = test_node.crypto_client().re_encrypt(req).await;
            outcomes.push(answer.map_or_else(|status| format!("{:?}", status.code()), |_| "done".into()));
        }
        assert_eq!(outcomes, ["done", "PermissionDenied", "PermissionDenied", "PermissionDenied"]);
        assert_eq!(
            test_node.audit_record_summaries_from(from),
            ["1 ReEncrypt of 2 ok", "1 ReEncrypt of 1 denied", "1 ReEncrypt of 2 denied", "1 ReEncrypt of 1 denied"]
        );
        let records = test_node.node.audit_records_from(from);
        assert_eq!((records[0].resource, records[0].destination), (records[2].destination, records[2].resource));
        for disabled in ["a", "b"] {
            test_node.disable_key(disabled).await;
            let refused = test_node
                .crypto_client()
                .re_encrypt(test_node.mover.request(re_encrypt_request("a", &a, "b")))
                .await
                .unwrap_err();
            assert_eq!(format_status(&refused), "FailedPrecondition: refused: the key is disabled");
            test_node.enable_key(disabled).await;
        }
    });
}

#[test]
fn bad_batch_item_fails_alone_and_every_item_is_audited() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        test_node.disable_key("b").await;
        let from = test_node.node.next_audit_record_number();
        let long = v1::EncryptRequest { plaintext: vec![0; 65_537].into(), ..encrypt_request("a", b"") };
        let with_read_options =
            v1::EncryptRequest { read: Some(v1::ReadOptions::default()), ..encrypt_request("a", b"") };
        let requests = vec![
            encrypt_request("a", b"1"),
            encrypt_request("b", b"2"),
            encrypt_request("absent", b"3"),
            encrypt_request("secret", b"4"),
            encrypt_request("NO NAME", b"5"),
            long,
            with_read_options,
            encrypt_request("a", b"6"),
        ];
        let response = test_node
            .crypto_client()
            .batch_encrypt(test_node.app.request(batch_encrypt_request(requests)))
            .await
            .unwrap()
            .into_inner();
        assert_eq!(
            batch_item_outcomes_as_text(&response),
            [
                "version 1",
                "FailedPrecondition: disabled",
                "NotFound: not_found",
                "PermissionDenied: denied",
                "InvalidArgument: bad_name",
                "InvalidArgument: too_long",
                "InvalidArgument: bad_request",
                "version 1"
            ]
        );
        assert_eq!(
            test_node.audit_record_summaries_from(from),
            [
                "2 Encrypt of 1 ok",
                "1 Encrypt of 1 disabled",
                "1 Encrypt of 1 not_found",
                "1 Encrypt of 1 denied",
                "1 Encrypt of 0 bad_name",
                "1 Encrypt of 0 too_long",
                "1 Encrypt of 0 bad_request",
                "1 BatchEncrypt of 0 ok"
            ]
        );
        let revisions: Vec<u64> =
            test_node.node.audit_records_from(from).iter().map(|record| record.revision).collect();
        assert_eq!(revisions, [response.revision; 8], "one read view for all items");
    });
}

#[test]
fn batches_of_a_hundred_keep_their_order() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let plaintext = |n: usize| -> &'static [u8] { if n.is_multiple_of(3) { b"three" } else { b"other" } };
        let requests: Vec<_> = (0..100).map(|n| encrypt_request(["a", "b"][n % 2], plaintext(n))).collect();
        let response = test_node
            .crypto_client()
            .batch_encrypt(test_node.app.request(batch_encrypt_request(requests)))
            .await
            .unwrap()
            .into_inner();
        let first = unwrap_batch_ciphertexts(response);
        test_node.rotate_key("a").await;
        let requests = first.iter().enumerate().map(|(n, c)| re_encrypt_request(["a", "b"][n % 2], c, "a"));
        let req = v1::BatchReEncryptRequest { requests: requests.collect(), read: None };
        let moved = test_node.crypto_client().batch_re_encrypt(test_node.app.request(req)).await.unwrap().into_inner();
        let moved: Vec<_> = moved
            .results
            .into_iter()
            .map(|result| match result.outcome.unwrap() {
                batch_re_encrypt_result::Outcome::Response(one) => (one.version, one.ciphertext),
                batch_re_encrypt_result::Outcome::Error(error) => panic!("{error:?}"),
            })
            .collect();
        assert!(moved.iter().all(|(version, _)| *version == 2));
        let requests = moved.iter().map(|(_, ciphertext)| decrypt_request("a", ciphertext)).collect();
        let req = v1::BatchDecryptRequest { requests, read: None };
        let clear = test_node.crypto_client().batch_decrypt(test_node.app.request(req)).await.unwrap().into_inner();
        for (n, result) in clear.results.into_iter().enumerate() {
            let Some(batch_decrypt_result::Outcome::Response(one)) = result.outcome else { panic!("{result:?}") };
            assert_eq!(one.plaintext, plaintext(n), "{n}");
        }
    });
}

#[test]
fn refuses_batches_over_their_bounds_as_a_whole() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let from = test_node.node.next_audit_record_number();
        let megabytes = |items: usize| -> Vec<v1::EncryptRequest> {
            let plaintext = bytes::Bytes::from(vec![0; 65_536]);
            (0..items)
                .map(|_| v1::EncryptRequest { plaintext: plaintext.clone(), ..encrypt_request("a", b"") })
                .collect()
        };
        let mut outcomes = Vec::new();
        for requests in [vec![], vec![encrypt_request("a", b""); 101], megabytes(49), megabytes(48)] {
            let answer =
                test_node.crypto_client().batch_encrypt(test_node.app.request(batch_encrypt_request(requests))).await;
            outcomes.push(answer.map_or_else(
                |status| format_status(&status),
                |response| response.into_inner().results.len().to_string(),
            ));
        }
        assert_eq!(
            outcomes,
            [
                "InvalidArgument: refused: the batch is empty; send at least one item",
                "InvalidArgument: refused: the batch has too many items; send up to 100",
                "InvalidArgument: refused: the batch is too long; split it into batches of up to 3 MiB",
                "48"
            ]
        );
        assert_eq!(
            test_node.audit_record_summaries_from(from)[2..],
            ["1 BatchEncrypt of 0 too_long", "48 Encrypt of 1 ok", "1 BatchEncrypt of 0 ok"]
        );
    });
}

#[test]
fn largest_batch_request_and_response_fit_message_limit() {
    use prost::Message;
    let context = context_pairs(&[("n", &"v".repeat(8_191))]);
    let item_bytes = crate::service::BATCH_BYTES_MAX / crate::service::BATCH_ITEMS_MAX;
    let name = "k".repeat(63);
    let item = v1::EncryptRequest { plaintext: vec![0; item_bytes].into(), context, ..encrypt_request(&name, b"") };
    let req = batch_encrypt_request(vec![item; crate::service::BATCH_ITEMS_MAX]);
    assert!(req.encoded_len() <= crate::api::MESSAGE_BYTES_MAX);
    let one =
        v1::EncryptResponse { ciphertext: vec![0; item_bytes + 128].into(), version: u32::MAX, revision: u64::MAX };
    let result = v1::BatchEncryptResult { outcome: Some(batch_encrypt_result::Outcome::Response(one)) };
    let answer = v1::BatchEncryptResponse { results: vec![result; 100], revision: u64::MAX };
    assert!(answer.encoded_len() <= crate::api::MESSAGE_BYTES_MAX);
}

#[test]
fn items_with_destroyed_keys_keep_full_audit_records_beyond_the_limit_for_refusals() {
    const CUSTOMERS: usize = 50;
    // More refused items than a caller's burst of 1,000 records.
    const BATCHES: usize = 30;

    run_with_paused_clock(async {
        let node = TestNode::start_with_all_crypto_rights().await;
        let mut requests = vec![decrypt_request("a", &node.encrypt("a", b"kept").await.ciphertext)];
        for customer in 0..CUSTOMERS {
            let key = format!("customer-{customer}");
            node.create_key(&key).await;
            requests.push(decrypt_request(&key, &node.encrypt(&key, b"erased").await.ciphertext));
            let name = full_key_name(&key);
            call!(node.admin, KeysClient.destroy_key_version(DestroyKeyVersionRequest { name, all_versions: true }))
                .unwrap();
        }

        let mut expected = vec!["1 Decrypt of 1 ok"];
        expected.extend(["1 Decrypt of 1 destroy_scheduled"; CUSTOMERS]);
        expected.push("1 BatchDecrypt of 0 ok");
        for batch in 0..BATCHES {
            let from = node.node.next_audit_record_number();
            call!(node.app, CryptoClient.batch_decrypt(BatchDecryptRequest { requests: requests.clone() })).unwrap();
            assert_eq!(node.audit_record_summaries_from(from), expected, "batch {batch}");
        }
    });
}

#[test]
fn batch_of_caller_without_key_rights_is_denied_as_a_whole() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let from = test_node.node.next_audit_record_number();
        for caller in [&test_node.admin, &TestPerson::new("service/stranger")] {
            let req = caller.request(batch_encrypt_request(vec![encrypt_request("a", b""), encrypt_request("a", b"")]));
            let denied = test_node.crypto_client().batch_encrypt(req).await.unwrap_err();
            assert_eq!(denied.code(), tonic::Code::PermissionDenied);
        }
        assert_eq!(test_node.audit_record_summaries_from(from), ["1 BatchEncrypt of 1 denied"; 2]);
        test_node.seal_node().await;
        let sealed = test_node
            .crypto_client()
            .batch_encrypt(test_node.app.request(batch_encrypt_request(vec![encrypt_request("a", b"")])))
            .await
            .unwrap_err();
        assert_eq!(format_status(&sealed), "Unavailable: unavailable: the node is sealed; custodians must open it");
    });
}

#[test]
fn batch_gets_read_index_before_it_waits_for_callers_concurrency_limit() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let service = test_node.node.service();
        let ctx = service.begin_request_for_certificate(Some(&test_node.app.der), Operation::BatchEncrypt);
        let mut held = Vec::new();
        for _ in 0..4 {
            held.push(service.admit_long_call_with_read_view(&ctx, ReadOptions::default()).await.ok().unwrap().0);
        }
        let before = service.ledger.last_confirmed_round_start();
        runtime::sleep(Duration::from_millis(1)).await;
        let req = test_node.app.request(batch_encrypt_request(vec![encrypt_request("a", b"x")]));
        let mut crypto = test_node.crypto_client();
        let waiting = runtime::spawn(async move { crypto.batch_encrypt(req).await });
        // Wait until the first read index is too old for an answer.
        runtime::sleep(Duration::from_millis(2_500)).await;
        assert!(!waiting.is_finished(), "the caller is at its concurrency limit");
        assert!(service.ledger.last_confirmed_round_start() > before, "the waiting batch already has a read index");
        held.pop();
        assert_eq!(batch_item_outcomes_as_text(&waiting.await.unwrap().unwrap().into_inner()), ["version 1"]);
        drop(ctx.audit_answer(Ok::<_, Error>(())).await);
    });
}

#[test]
fn a_slow_call_of_another_caller_overtakes_a_slow_batch() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        let algorithm = v1::Algorithm::RsaDecryptOaep2048Sha256.into();
        assert_eq!(
            node.create_key_outcome("absent", v1::CreateKeyRequest { algorithm, ..Default::default() }).await,
            "ok"
        );
        let ciphertext = node.encrypt("absent", b"text").await.ciphertext;
        let batch = async || {
            let req = v1::BatchDecryptRequest {
                requests: vec![decrypt_request("absent", &ciphertext); 100],
                ..Default::default()
            };
            node.crypto_client().batch_decrypt(node.app.request(req)).await.unwrap()
        };
        let single = async {
            runtime::sleep(Duration::ZERO).await;
            let req = v1::GetPublicKeyRequest { name: full_key_name("absent"), ..Default::default() };
            KeysClient::new(node.node.routes()).get_public_key(node.admin.request(req)).await.unwrap()
        };
        // Start as many batches as one caller may run at once, to occupy every thread.
        let batches = futures_util::future::select_all((0..8).map(|_| Box::pin(batch())));
        tokio::select! {
            biased;
            _ = batches => panic!("a batch of 100 items has ended first"),
            _ = single => {}
        }
    });
}
