//! Released clients decide by phrases in a node's messages, and today's client reads them from nodes before 0.6.0.
//!
//! Never change a phrase here: change the node's message back.

use claviger_client::{Error as ClientError, Why};
use claviger_core::decide::{
    OTHER_KEY_MATERIAL, TOO_MANY_OWN_REQUESTS, TOO_MANY_REQUESTS, WAITS_FOR_BACKUP, WAITS_FOR_SECOND_REGION,
};
use claviger_core::error::{ConfirmationRefused, Error, InvalidRequest, TokenRefused, UnavailableReason};
use claviger_core::name::{KeyName, RequestId};
use claviger_core::policy::Operation;
use claviger_server::ServiceError;
use claviger_server::error_detail::{DAMAGED_CURSOR, Explanation, FOREIGN_CURSOR, LOST_CURSOR};
use std::collections::BTreeMap;
use tonic::{Code, Status};
use tonic_types::StatusExt;

const APP: &str = "spiffe://test/claviger/service/app";

struct Pinned {
    status: Status,
    /// Empty if the error has none.
    detail: &'static str,
    phrase: &'static str,
}

fn pin(error: impl Into<Error>, detail: &'static str, phrase: &'static str) -> Pinned {
    Pinned { status: ServiceError::from(error.into()).into(), detail, phrase }
}

fn pin_explained(explanation: Explanation, detail: &'static str, phrase: &'static str) -> Pinned {
    let error = match explanation {
        Explanation::KeyNotFound { .. } => InvalidRequest::NotFound.into(),
        _ => Error::Denied,
    };
    Pinned { status: ServiceError::explained(error, explanation).into(), detail, phrase }
}

fn key_name(short: &str) -> KeyName {
    format!("tenants/default/keys/{short}").parse().unwrap()
}

fn missing_right(operation: Operation, keys: &[&str], is_excluded: bool) -> Explanation {
    let key = keys.first().copied().map(key_name);
    let destination = keys.get(1).copied().map(key_name);
    Explanation::MissingRight { caller: APP.into(), operation, key, destination, is_excluded }
}

fn denials() -> Vec<Pinned> {
    let lacks = |operation, keys, phrase| pin_explained(missing_right(operation, keys, false), "missing_right", phrase);
    let certificate = Explanation::CertificateDenied { caller: APP.into(), key_hash: "00".into() };
    let credential = Explanation::CredentialDenied { caller: APP.into(), key_hash: "00".into() };
    let administrator = missing_right(Operation::Encrypt, &["a"], true);

    vec![
        lacks(Operation::Encrypt, &["a"], "app may not call Encrypt for tenants/default/keys/a: that needs the right "),
        lacks(Operation::ReEncrypt, &["a", "b"], " may not call ReEncrypt from tenants/default/keys/a to "),
        lacks(Operation::TailAudit, &[], " may not call TailAudit: that needs the role "),
        lacks(Operation::ReadAudit, &[], "right `administer`"),
        lacks(Operation::ListKeys, &[], " may not call ListKeys: "),
        lacks(Operation::ListObjects, &[], " may not call ListObjects: "),
        lacks(Operation::Initialize, &[], "[founders]"),
        pin_explained(administrator, "administrator_excluded", "an administrator cannot use keys"),
        pin_explained(certificate, "certificate_denied", "has denied the certificate"),
        pin_explained(credential, "credential_denied", "has denied the credential"),
        pin_explained(Explanation::NeedsCertificate { caller: APP.into() }, "needs_certificate", "needs a certificate"),
        pin(Error::Denied, "", "your certificate"),
    ]
}

fn refused_tokens() -> Vec<Pinned> {
    let invalid = "the token is not valid: its credential is unknown, no issuer has its `iss` and `kid`, or its secret or \
                   signature is wrong";

    vec![
        pin(TokenRefused::Missing, "token_missing", "this port needs a token, and the request has none"),
        pin(TokenRefused::Invalid, "token_invalid", invalid),
        pin(TokenRefused::Expired, "token_expired", "the token has expired"),
        pin(TokenRefused::Conflicting, "token_refused", "two tokens"),
        pin(TokenRefused::TooLong, "token_refused", "the token"),
        pin(TokenRefused::Malformed, "token_refused", "the token"),
        pin(TokenRefused::NotYetValid, "token_refused", "the token"),
        pin(TokenRefused::CredentialExpired, "token_refused", "the credential"),
        pin(TokenRefused::UnsupportedJwt, "token_refused", "a JWT"),
        pin(TokenRefused::TooOld, "token_refused", "the JWT"),
        pin(TokenRefused::OtherAudience, "token_refused", "the JWT"),
        pin(TokenRefused::UnknownSubject, "token_refused", "the JWT"),
        pin(TokenRefused::OtherClaims, "token_refused", "the JWT"),
        pin(TokenRefused::Ambiguous, "token_refused", "the JWT"),
    ]
}

fn refusals() -> Vec<Pinned> {
    let absent = |destination| Explanation::KeyNotFound { key: key_name("a"), destination };
    let unapproved = InvalidRequest::Unapproved(2, RequestId([0xab; 16]));

    vec![
        pin_explained(absent(None), "key_not_found", "there is no key"),
        pin_explained(absent(Some(key_name("b"))), "key_not_found", "there is no key"),
        pin(InvalidRequest::VersionDisabled, "version_disabled", "this version"),
        pin(InvalidRequest::VersionLost(3), "version_lost", "was lost"),
        pin(InvalidRequest::OtherKey { after_recovery: true }, "key_maybe_lost", "with this name was lost"),
        pin(InvalidRequest::NeedsUpgrade, "needs_upgrade", "higher feature level"),
        pin(DAMAGED_CURSOR, "bad_cursor", "the cursor is "),
        pin(FOREIGN_CURSOR, "bad_cursor", "the cursor is "),
        pin(LOST_CURSOR, "bad_cursor", "the cursor is "),
        pin(OTHER_KEY_MATERIAL, "other_key_material", "holds other key material"),
        pin(InvalidRequest::BadField("version_id", "is wrong"), "bad_version_id", "version_id "),
        pin(unapproved, "needs_approval", "approve request abababababababababababababababab;"),
        pin(TOO_MANY_OWN_REQUESTS, "too_many_approval_requests", "that wait for approval"),
        pin(TOO_MANY_REQUESTS, "too_many_approval_requests", "that wait for approval"),
        pin(ConfirmationRefused::NoKey, "no_security_key", "none is registered"),
        pin(ConfirmationRefused::UnknownKey, "unknown_security_key", "not registered"),
        pin(WAITS_FOR_BACKUP, "", "rotate_after_backup"),
        pin(WAITS_FOR_SECOND_REGION, "", "rotate_after_backup"),
        // These share a reason with an error above, and must not get its phrase.
        pin(InvalidRequest::NotFound, "", ""),
        pin(InvalidRequest::Disabled, "", ""),
        pin(InvalidRequest::Undecryptable, "", ""),
        pin(InvalidRequest::OtherKey { after_recovery: false }, "", ""),
        pin(ConfirmationRefused::OtherCall, "", ""),
    ]
}

fn outages() -> Vec<Pinned> {
    let hsm_failed = "the node's HSM does not work; the node's log says why";

    vec![
        pin(UnavailableReason::Witness, "witness", "is a witness"),
        pin(UnavailableReason::HsmUnavailable, "hsm_failed", hsm_failed),
        pin(UnavailableReason::PeerCertificateExpired, "node_certificate_expired", "] has expired"),
        pin(UnavailableReason::ServerCertificateExpired, "node_certificate_expired", "] has expired"),
        pin(UnavailableReason::Sealed, "", ""),
        pin(UnavailableReason::HsmCannotSign, "", ""),
        pin(UnavailableReason::NoQuorum, "", ""),
    ]
}

fn all_pinned() -> impl Iterator<Item = Pinned> {
    [denials(), refused_tokens(), refusals(), outages()].into_iter().flatten()
}

fn sent_metadata(status: &Status) -> BTreeMap<String, String> {
    status.get_details_error_info().unwrap().metadata.into_iter().collect()
}

/// The client's error for this status from a node that sends no metadata.
fn error_without_metadata(status: &Status) -> ClientError {
    let reason = status.get_details_error_info().unwrap().reason;
    let (_class, message) = status.message().split_once(": ").unwrap();
    let message = message.to_owned();

    match status.code() {
        Code::PermissionDenied | Code::Unauthenticated => ClientError::Denied { message },
        Code::Unavailable => ClientError::Unavailable { why: Why::Other, message, tried: Vec::new() },
        code => ClientError::Refused { code, reason, message },
    }
}

#[test]
fn every_message_keeps_the_phrase_that_clients_match() {
    for Pinned { status, phrase, .. } in all_pinned() {
        assert!(status.message().contains(phrase), "{:?} lacks {phrase:?}", status.message());
    }
}

#[test]
fn every_error_keeps_its_detail() {
    for Pinned { status, detail, .. } in all_pinned() {
        assert_eq!(sent_metadata(&status).remove("detail").unwrap_or_default(), detail, "{}", status.message());
    }
}

#[test]
fn the_phrases_give_the_same_metadata_as_the_node() {
    for Pinned { status, .. } in all_pinned() {
        assert_eq!(error_without_metadata(&status).metadata(), sent_metadata(&status), "{}", status.message());
    }
}

#[test]
fn the_manual_lists_every_detail() {
    let manual = include_str!("../../../../docs/errors.md");
    for Pinned { detail, .. } in all_pinned().filter(|pinned| !pinned.detail.is_empty()) {
        assert!(manual.contains(&format!("`{detail}`")), "docs/errors.md lacks {detail}");
    }
}
