//! Finds the exact cause of an error. No other code may depend on the wording of a message.
//!
//! `Error` is part of the released API, so we cannot add a field for the node's metadata. The error's message carries the metadata
//! instead. Usually the phrases below imply all of the metadata, and the message stays as the node sent it. Nodes before 0.6.0 send
//! only these phrases. If the node's metadata differs from what the phrases imply, the library appends that metadata to the message,
//! where it overrides the phrases.

use std::collections::{BTreeMap, HashMap};

type Metadata = BTreeMap<String, String>;

const DETAIL: &str = "detail";
pub(crate) const APPROVAL_REQUEST: &str = "approval_request";
const CALLER: &str = "caller";
const OPERATION: &str = "operation";
const KEY: &str = "key";

/// Marks the start of the metadata that is appended to a message, as in `… [metadata: detail=witness]`.
const METADATA_START: &str = " [metadata: ";

macro_rules! details {
    ($($(#[$doc:meta])* $variant:ident = $name:literal,)*) => {
        /// The exact cause of an error, for reasons that can have several causes.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Detail {
            $($(#[$doc])* $variant,)*
        }

        impl Detail {
            /// The name in `docs/errors.md`.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Detail::$variant => $name,)*
                }
            }

            /// Reads the detail from the result of [`crate::Error::metadata`]. Returns None if this release does not know the detail.
            pub fn from_metadata(metadata: &BTreeMap<String, String>) -> Option<Detail> {
                match metadata.get(DETAIL)?.as_str() {
                    $($name => Some(Detail::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

details! {
    /// The caller lacks a right or a role.
    MissingRight = "missing_right",
    /// The caller is an administrator, so it cannot use keys.
    AdministratorExcluded = "administrator_excluded",
    /// An administrator has denied the caller's certificate.
    CertificateDenied = "certificate_denied",
    /// An administrator has denied the token's credential.
    CredentialDenied = "credential_denied",
    /// This caller or this call cannot use a token.
    NeedsCertificate = "needs_certificate",
    /// The port needs a token.
    TokenMissing = "token_missing",
    /// The token is unknown, or its secret or signature is wrong.
    TokenInvalid = "token_invalid",
    /// The token has expired.
    TokenExpired = "token_expired",
    /// The node refused the token for another cause.
    TokenRefused = "token_refused",
    /// The key does not exist.
    KeyNotFound = "key_not_found",
    /// Only this version of the key is disabled.
    VersionDisabled = "version_disabled",
    /// The ciphertext's key version was lost in a recovery.
    VersionLost = "version_lost",
    /// The ciphertext was encrypted with a different key, which may have been lost in a recovery.
    KeyMaybeLost = "key_maybe_lost",
    /// The cluster's feature level is too low.
    NeedsUpgrade = "needs_upgrade",
    /// The node refused the audit log's cursor.
    BadCursor = "bad_cursor",
    /// The imported version exists, with other key material.
    OtherKeyMaterial = "other_key_material",
    /// The node refused an import's `version_id` for another cause.
    BadVersionId = "bad_version_id",
    /// Custodians must approve the call: see [`crate::Error::approval_request`].
    NeedsApproval = "needs_approval",
    /// Too many calls wait for approval, so this one was not stored.
    TooManyApprovalRequests = "too_many_approval_requests",
    /// The caller has no registered security key.
    NoSecurityKey = "no_security_key",
    /// The security key that signed is not registered for the caller.
    UnknownSecurityKey = "unknown_security_key",
    /// The node is a witness. A witness is never unsealed.
    Witness = "witness",
    /// The node's HSM does not work at all.
    HsmFailed = "hsm_failed",
    /// One of the node's certificates has expired.
    NodeCertificateExpired = "node_certificate_expired",
    /// The node's certificate is not valid yet, by this machine's clock.
    NodeCertificateNotYetValid = "node_certificate_not_yet_valid",
    /// The node's certificate is not from the configured CA.
    OtherCa = "other_ca",
    /// The port does not serve gRPC to this kind of caller.
    WrongPort = "wrong_port",
    /// The caller's certificate has expired.
    CertificateExpired = "certificate_expired",
    /// The TLS handshake refused the caller's certificate for another cause.
    CertificateRefused = "certificate_refused",
}

/// The variant of an `Error`, or the reason of a refusal. A phrase matches only errors of its own class.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class<'a> {
    Refused(&'a str),
    Denied,
    Unavailable,
}

/// Maps a phrase in an error message to the error's detail. The first match wins.
const PHRASES: &[(Class<'static>, &str, Detail)] = &[
    (Class::Denied, "an administrator cannot use keys", Detail::AdministratorExcluded),
    (Class::Denied, " may not call ", Detail::MissingRight),
    (Class::Denied, "has denied the certificate", Detail::CertificateDenied),
    (Class::Denied, "has denied the credential", Detail::CredentialDenied),
    (Class::Denied, "needs a certificate", Detail::NeedsCertificate),
    // This library writes the next three.
    (Class::Denied, ": it has expired", Detail::CertificateExpired),
    (Class::Denied, "does not accept your certificate", Detail::CertificateRefused),
    (Class::Denied, "your certificate is not valid", Detail::CertificateRefused),
    (Class::Denied, "this port needs a token", Detail::TokenMissing),
    (Class::Denied, "the token is not valid:", Detail::TokenInvalid),
    (Class::Denied, "the token has expired", Detail::TokenExpired),
    (Class::Denied, "the token", Detail::TokenRefused),
    (Class::Denied, "two tokens", Detail::TokenRefused),
    (Class::Denied, "the JWT", Detail::TokenRefused),
    (Class::Denied, "a JWT", Detail::TokenRefused),
    (Class::Denied, "the credential", Detail::TokenRefused),
    (Class::Refused("not_found"), "there is no key", Detail::KeyNotFound),
    (Class::Refused("disabled"), "this version", Detail::VersionDisabled),
    (Class::Refused("undecryptable"), "with this name was lost", Detail::KeyMaybeLost),
    (Class::Refused("undecryptable"), "was lost", Detail::VersionLost),
    (Class::Refused("bad_request"), "higher feature level", Detail::NeedsUpgrade),
    (Class::Refused("bad_request"), "the cursor is ", Detail::BadCursor),
    (Class::Refused("bad_request"), "holds other key material", Detail::OtherKeyMaterial),
    (Class::Refused("bad_request"), "version_id ", Detail::BadVersionId),
    (Class::Refused("unapproved"), "approve request ", Detail::NeedsApproval),
    (Class::Refused("too_many"), "that wait for approval", Detail::TooManyApprovalRequests),
    (Class::Refused("bad_confirmation"), "none is registered", Detail::NoSecurityKey),
    (Class::Refused("bad_confirmation"), "not registered", Detail::UnknownSecurityKey),
    (Class::Unavailable, "is a witness", Detail::Witness),
    (Class::Unavailable, "the node's HSM does not work", Detail::HsmFailed),
    (Class::Unavailable, "] has expired", Detail::NodeCertificateExpired),
    // This library and rustls write the remaining phrases when a connection fails.
    (Class::Unavailable, "certificate has expired", Detail::NodeCertificateExpired),
    (Class::Unavailable, "not from the configured CA", Detail::OtherCa),
    (Class::Unavailable, "not valid yet", Detail::NodeCertificateNotYetValid),
    (Class::Unavailable, "this port requires", Detail::WrongPort),
    (Class::Unavailable, "HTTP/2", Detail::WrongPort),
    (Class::Unavailable, "NoApplicationProtocol", Detail::WrongPort),
];

/// Appends the node's metadata to its message, unless the message implies that metadata already.
pub(crate) fn attach_metadata(class: Class<'_>, message: String, sent: &HashMap<String, String>) -> String {
    let is_word = |value: &&String| value.bytes().all(|byte| byte.is_ascii_graphic() && byte != b']');
    let metadata: Metadata = [DETAIL, APPROVAL_REQUEST, CALLER, OPERATION, KEY]
        .into_iter()
        .filter_map(|name| Some((name.to_owned(), sent.get(name).filter(is_word)?.clone())))
        .collect();
    if metadata.is_empty() || metadata == classify(class, &message) {
        return message;
    }

    let entries: Vec<String> = metadata.iter().map(|(name, value)| format!("{name}={value}")).collect();
    format!("{message}{METADATA_START}{}]", entries.join(" "))
}

/// Returns the metadata that is appended to a message, or that the message's phrases imply.
pub(crate) fn classify(class: Class<'_>, message: &str) -> Metadata {
    read_attached_metadata(message).or_else(|| read_phrases(class, message)).unwrap_or_default()
}

fn read_attached_metadata(message: &str) -> Option<Metadata> {
    let (_, rest) = message.rsplit_once(METADATA_START)?;
    let (entries, _) = rest.split_once(']')?;

    let entries = entries.split(' ').filter_map(|entry| entry.split_once('='));
    Some(entries.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}

fn read_phrases(class: Class<'_>, message: &str) -> Option<Metadata> {
    let (_, _, detail) = PHRASES.iter().find(|(of, phrase, _)| class == *of && message.contains(phrase))?;
    let mut entries = vec![(DETAIL, detail.as_str())];

    match detail {
        Detail::NeedsApproval => {
            let request = message.split_once("approve request ").and_then(|(_, rest)| rest.split(';').next());
            entries.extend(request.map(|request| (APPROVAL_REQUEST, request)));
        }
        Detail::MissingRight | Detail::AdministratorExcluded => {
            entries.extend(read_denied_call(message).unwrap_or_default());
        }
        _ => {}
    }

    Some(entries.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}

/// Reads `CALLER may not call OPERATION: …`. The operation may be followed by `for KEY` or `from KEY to KEY`.
fn read_denied_call(message: &str) -> Option<Vec<(&'static str, &str)>> {
    let (caller, rest) = message.split_once(" may not call ")?;
    let (call, _) = rest.split_once(": ")?;

    match call.split(' ').collect::<Vec<_>>()[..] {
        [operation, "for" | "from", key, ..] => Some(vec![(CALLER, caller), (OPERATION, operation), (KEY, key)]),
        [operation, ..] => Some(vec![(CALLER, caller), (OPERATION, operation)]),
        [] => None,
    }
}
