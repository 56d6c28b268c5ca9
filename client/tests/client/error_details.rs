//! Tests that a node's metadata reaches the caller, whatever the message says.

use claviger_client::{Detail, Error};
use claviger_fake_node::{NAME, TestPki, constant_script, new_client_with_deadline, start_open_fake_node};
use std::collections::HashMap;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

const RELEASED_MESSAGE: &str = "refused: custodians must approve request ab; then repeat the call";

async fn receive_error(code: Code, reason: &str, message: &'static str, metadata: &[(&str, &str)]) -> Error {
    let metadata: HashMap<_, _> = metadata.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let details = ErrorDetails::with_error_info(reason, "claviger", metadata);
    let script = constant_script(move || Err(Status::with_error_details(code, message, details.clone())));

    let pki = TestPki::new();
    let node = start_open_fake_node(&pki, 1, script);
    let client = new_client_with_deadline(&pki, &[node.address.to_string()], 60_000);
    client.encrypt(NAME, b"x".to_vec(), &[]).await.unwrap_err()
}

#[tokio::test]
async fn metadata_overrides_the_wording() {
    let metadata = [("detail", "needs_approval"), ("approval_request", "cd")];
    for message in ["refused: wait for the custodians", RELEASED_MESSAGE] {
        let error = receive_error(Code::FailedPrecondition, "unapproved", message, &metadata).await;
        assert_eq!(error.detail(), Some(Detail::NeedsApproval));
        assert_eq!(error.approval_request().as_deref(), Some("cd"));
    }
}

#[tokio::test]
async fn each_kind_of_error_keeps_its_detail() {
    for (code, reason, detail) in [
        (Code::PermissionDenied, "denied", Detail::CertificateDenied),
        (Code::Unauthenticated, "unauthenticated", Detail::TokenExpired),
        (Code::NotFound, "not_found", Detail::KeyNotFound),
        (Code::Unavailable, "sealed", Detail::Witness),
        (Code::Unavailable, "hsm_away", Detail::HsmFailed),
    ] {
        let error = receive_error(code, reason, "new words", &[("detail", detail.as_str())]).await;
        assert_eq!(error.detail(), Some(detail), "{error}");
    }
}

#[tokio::test]
async fn a_released_message_is_unchanged_with_and_without_metadata() {
    for metadata in [&[("detail", "needs_approval"), ("approval_request", "ab"), ("newer", "x")][..], &[]] {
        let error = receive_error(Code::FailedPrecondition, "unapproved", RELEASED_MESSAGE, metadata).await;
        assert_eq!(error.to_string(), RELEASED_MESSAGE);
        assert_eq!(error.approval_request().as_deref(), Some("ab"));
    }
}

#[tokio::test]
async fn an_unknown_detail_is_kept_and_not_guessed() {
    let error = receive_error(Code::FailedPrecondition, "unapproved", RELEASED_MESSAGE, &[("detail", "newer")]).await;
    assert_eq!(error.detail(), None);
    assert_eq!(error.metadata()["detail"], "newer");
}
