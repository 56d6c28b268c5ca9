//! The exact cause of an error, for programs: the entries of `google.rpc.ErrorInfo.metadata`. See docs/errors.md.
//!
//! Released clients detect these causes by phrases in the error messages. `tests/compat` keeps those phrases from changing.

use claviger_core::decide::{OTHER_KEY_MATERIAL, TOO_MANY_OWN_REQUESTS, TOO_MANY_REQUESTS};
use claviger_core::error::{
    ConfirmationRefused, Error, InvalidRequest, TokenRefused, Unauthenticated, UnavailableReason,
};
use claviger_core::name::KeyName;
use claviger_core::policy::{Operation, describe_required_right};
use std::fmt;

pub const DAMAGED_CURSOR: InvalidRequest =
    InvalidRequest::BadRequest("the cursor is damaged; send it exactly as the node returned it");
pub const FOREIGN_CURSOR: InvalidRequest = InvalidRequest::BadRequest(
    "the cursor is damaged, or belongs to another node or cluster; send a cursor that this node returned",
);
pub const LOST_CURSOR: InvalidRequest = InvalidRequest::BadRequest(
    "the cursor is not in this node's audit log, because its disk was replaced or rolled back; read again without a \
     cursor",
);

/// Details about a refused call that its [`Error`] does not hold. The `Display` output is the message that the caller receives.
#[derive(Clone, Debug)]
pub enum Explanation {
    CertificateDenied {
        caller: String,
        key_hash: String,
    },
    CredentialDenied {
        caller: String,
        key_hash: String,
    },
    NeedsCertificate {
        caller: String,
    },
    MissingRight {
        caller: String,
        operation: Operation,
        key: Option<KeyName>,
        destination: Option<KeyName>,
        /// The call uses a key, and the caller administers that key.
        is_excluded: bool,
    },
    KeyNotFound {
        key: KeyName,
        destination: Option<KeyName>,
    },
}

impl Explanation {
    fn detail(&self) -> &'static str {
        match self {
            Explanation::CertificateDenied { .. } => "certificate_denied",
            Explanation::CredentialDenied { .. } => "credential_denied",
            Explanation::NeedsCertificate { .. } => "needs_certificate",
            Explanation::MissingRight { is_excluded: true, .. } => "administrator_excluded",
            Explanation::MissingRight { is_excluded: false, .. } => "missing_right",
            Explanation::KeyNotFound { .. } => "key_not_found",
        }
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Explanation::CertificateDenied { caller, key_hash } => {
                write!(
                    f,
                    "denied: an administrator has denied the certificate of {caller} with the key hash {key_hash}"
                )
            }
            Explanation::CredentialDenied { caller, key_hash } => {
                write!(f, "denied: an administrator has denied the credential of {caller} with the key hash {key_hash}")
            }
            Explanation::NeedsCertificate { caller } => {
                write!(f, "denied: {caller} has a cluster role or administers a tenant, so it needs a certificate")
            }
            Explanation::MissingRight { caller, operation, key, destination, is_excluded } => {
                let keys = match (key, destination) {
                    (Some(key), None) => format!(" for {key}"),
                    (Some(key), Some(to)) => format!(" from {key} to {to}"),
                    (None, _) => String::new(),
                };
                let right = describe_required_right(*operation);
                let excluded = if *is_excluded { ", and an administrator cannot use keys" } else { "" };

                write!(f, "denied: {caller} may not call {}{keys}: that needs {right}{excluded}", operation.as_str())
            }
            Explanation::KeyNotFound { key, destination: None } => write!(f, "refused: there is no key {key}"),
            Explanation::KeyNotFound { key, destination: Some(to) } => {
                write!(f, "refused: there is no key {key}, or no key {to}")
            }
        }
    }
}

#[allow(clippy::disallowed_types, reason = "`ErrorInfo` takes this type, and protobuf maps have no order")]
pub(crate) fn collect_metadata(
    error: &Error,
    explanation: Option<&Explanation>,
) -> std::collections::HashMap<String, String> {
    let detail = explanation.map(Explanation::detail).or_else(|| find_detail(error));
    let mut entries = Vec::from_iter(detail.map(|detail| ("detail", detail.to_owned())));

    if let Some(Explanation::MissingRight { caller, operation, key, .. }) = explanation {
        entries.push(("caller", caller.clone()));
        entries.push(("operation", operation.as_str().to_owned()));
        entries.extend(key.as_ref().map(|key| ("key", key.to_string())));
    }

    match error {
        Error::InvalidRequest(InvalidRequest::Unapproved(_, request)) => {
            entries.push(("approval_request", request.to_string()));
        }
        // The client uses this revision to decide whether to ask another node, because a recovery may have left this node behind.
        Error::InvalidRequest(InvalidRequest::RevisionNeverReached(newest)) => {
            entries.push(("revision", newest.to_string()));
        }
        // This entry tells the client that the node is cut off and behind. The client reacts by no longer requiring the newest revision
        // that it has seen.
        Error::Unavailable(UnavailableReason::CutOffAndBehind) => entries.push(("cut_off", "true".to_owned())),
        _ => {}
    }

    entries.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn find_detail(error: &Error) -> Option<&'static str> {
    Some(match error {
        Error::Unauthenticated(Unauthenticated::Token(refused)) => match refused {
            TokenRefused::Missing => "token_missing",
            TokenRefused::Invalid => "token_invalid",
            TokenRefused::Expired => "token_expired",
            _ => "token_refused",
        },
        Error::InvalidRequest(invalid) => find_invalid_request_detail(invalid)?,
        Error::Unavailable(UnavailableReason::Witness) => "witness",
        Error::Unavailable(UnavailableReason::HsmUnavailable) => "hsm_failed",
        Error::Unavailable(UnavailableReason::PeerCertificateExpired | UnavailableReason::ServerCertificateExpired) => {
            "node_certificate_expired"
        }
        _ => return None,
    })
}

fn find_invalid_request_detail(invalid: &InvalidRequest) -> Option<&'static str> {
    Some(match invalid {
        InvalidRequest::VersionDisabled => "version_disabled",
        InvalidRequest::VersionLost(_) => "version_lost",
        InvalidRequest::OtherKey { after_recovery: true } => "key_maybe_lost",
        InvalidRequest::NeedsUpgrade => "needs_upgrade",
        InvalidRequest::Unapproved(..) => "needs_approval",
        InvalidRequest::BadConfirmation(ConfirmationRefused::NoKey) => "no_security_key",
        InvalidRequest::BadConfirmation(ConfirmationRefused::UnknownKey) => "unknown_security_key",
        _ if [TOO_MANY_OWN_REQUESTS, TOO_MANY_REQUESTS].contains(invalid) => "too_many_approval_requests",
        _ if [DAMAGED_CURSOR, FOREIGN_CURSOR, LOST_CURSOR].contains(invalid) => "bad_cursor",
        _ if *invalid == OTHER_KEY_MATERIAL => "other_key_material",
        InvalidRequest::BadField("version_id", _) => "bad_version_id",
        _ => return None,
    })
}
