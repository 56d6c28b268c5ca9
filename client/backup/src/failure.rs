//! The errors of the backup program. Each error says why there is no good backup, and what to do next.

use claviger_client::{ConfigError, Detail, Error, Why};
use std::path::Path;
use std::{fmt, io};

/// An error message for people.
#[derive(Debug)]
pub struct BackupFailure {
    /// What went wrong, and where.
    pub message: String,
    /// What to do about it.
    pub hint: Option<String>,
}

impl BackupFailure {
    /// Creates a failure. `place` names the affected file, object or destination.
    pub fn new(place: impl fmt::Display, cause: impl fmt::Display) -> BackupFailure {
        BackupFailure { message: format!("{place}: {cause}"), hint: None }
    }

    #[must_use]
    pub fn with_hint(self, hint: impl Into<String>) -> BackupFailure {
        BackupFailure { hint: Some(hint.into()), ..self }
    }
}

impl fmt::Display for BackupFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "claviger-backup: {}", self.message)?;
        if let Some(hint) = &self.hint {
            write!(f, "\n  next: {hint}")?;
        }
        Ok(())
    }
}

impl From<Error> for BackupFailure {
    fn from(error: Error) -> BackupFailure {
        let detail = error.detail();
        let hint = match &error {
            _ if detail == Some(Detail::CertificateExpired) => {
                "renew this program's certificate (deploy/runbooks/renew-certificates.md)"
            }
            _ if matches!(detail, Some(Detail::CertificateRefused | Detail::CertificateDenied)) => {
                "give this program another certificate, from a CA that the nodes trust, and check this host's clock"
            }
            Error::Unavailable { tried, .. }
                if tried.iter().any(|node| node.detail() == Some(Detail::NodeCertificateExpired)) =>
            {
                "a node's certificate has expired: renew it (deploy/runbooks/renew-certificates.md)"
            }
            Error::Denied { .. } => {
                "ask an administrator to let this program save snapshots: `claviger role set URI --kind auditor`; `claviger cert \
                 show FILE` shows the URI"
            }
            Error::Unavailable { why: Why::NotFounded, .. } => "initialize the cluster: `claviger operator init`",
            Error::Unavailable { .. } => "`claviger operator status` shows which nodes answer",
            Error::Config(ConfigError::NoAddress | ConfigError::TooManyAddresses | ConfigError::BadAddress) => {
                "name the nodes as --addr host:port,host:port, or in CLAVIGER_ADDR"
            }
            Error::Config(_) => {
                "check --tls-ca, --tls-cert and --tls-key, or CLAVIGER_CA, CLAVIGER_CERT and CLAVIGER_KEY_FILE"
            }
            Error::Refused { .. } | Error::Broken { .. } => "for details, read the log of the node that answered",
        };

        BackupFailure { message: error.to_string(), hint: None }.with_hint(hint)
    }
}

const WRITABLE_HINT: &str = "let the program's user write there; under systemd, also add ReadWritePaths= with that folder: \
                             `systemctl edit claviger-backup`";

/// Describes an error with a local file that is not a backup.
pub fn local_write_failure(path: &Path, error: &io::Error) -> BackupFailure {
    let failure = BackupFailure::new(path.display(), error);
    match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => failure.with_hint(WRITABLE_HINT),
        _ => failure,
    }
}

/// An error of an object store or a folder.
///
/// Shows only the code and the message of a service's response: the rest may contain a signed URL.
pub fn storage_failure(place: impl fmt::Display, error: &(dyn std::error::Error + 'static)) -> BackupFailure {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }

    let mut text = cause.to_string();
    if let Some(object_store::Error::InvalidPath { source }) = error.downcast_ref() {
        text = source.to_string().replace(char::is_control, "?"); // only this error has the name of the object
    }

    let xml_text = |tag: &str| {
        let (_, rest) = text.split_once(&format!("<{tag}>"))?;
        rest.split_once(&format!("</{tag}>")).map(|(content, _)| content)
    };
    let code = xml_text("Code").unwrap_or_default();
    let message = match (code, xml_text("Message")) {
        ("", _) => text.lines().next().unwrap_or_default().to_owned(),
        (code, None) => code.to_owned(),
        (code, Some(message)) => format!("{code}: {message}"),
    };

    let hint = HINTS.iter().find(|(words, _)| words.iter().any(|word| text.contains(word)));
    BackupFailure::new(place, message)
        .with_hint(hint.map_or("check --to and the network connection, then try again", |(_, hint)| hint))
}

/// Maps words in an error message to a hint. The first match wins. We must match on text, because `object_store` has no specific error
/// variants for a failed list request.
const HINTS: &[(&[&str], &str)] = &[
    (
        &["illegal character sequence", "contained empty path segment"],
        "rename or delete that object: the backups beside it cannot be listed",
    ),
    (
        &["URL scheme is not allowed"],
        "use an https:// endpoint, or allow http:// with AWS_ALLOW_HTTP=true (AZURE_ALLOW_HTTP, GOOGLE_ALLOW_HTTP)",
    ),
    (
        &["UnknownIssuer", "BadSignature", "No CA certificates"],
        "set SSL_CERT_FILE to a PEM file with the CA that signed the endpoint's certificate",
    ),
    (
        &["CaUsedAsEndEntity"],
        "the endpoint presents a CA certificate: give it a certificate with CA:FALSE, and put the issuer in SSL_CERT_FILE",
    ),
    (
        &["invalid peer certificate"],
        "check the endpoint's certificate (its host name and its dates), and this host's clock",
    ),
    (&["InvalidContentType"], "the endpoint does not speak TLS at this port: check its port, and https:// or http://"),
    (
        &[
            "RequestTimeTooSkewed",
            "Request date header too",
            "reasonable timeframe",
            "Signature expired",
            "not yet current",
        ],
        "the clocks of this host and of the service differ: correct the clock that is wrong, for example with NTP",
    ),
    (
        &["incorrectly configured region", "AuthorizationHeaderMalformed", "IllegalLocationConstraint"],
        "set AWS_REGION to the region of the bucket",
    ),
    (
        &["StorageFull", "Quota", "507 Insufficient", "No space left"],
        "make room there; --keep and --keep-daily delete old backups automatically",
    ),
    (
        &["Expired", "InvalidAccessKey", "SignatureDoesNotMatch", "AuthenticationFailed", "401 Unauth"],
        "give the program new credentials, and start it again",
    ),
    (&["Read-only file system", "Permission denied (os error"], WRITABLE_HINT),
    (
        &["403 Forbidden", "Permission denied"],
        "let the program list, write and read there; to remove old backups, it must also be allowed to delete",
    ),
    (&["404 Not Found", "No such file"], "check --to; `claviger-backup list` shows what is there"),
    (
        &["timed out"],
        "the destination is too slow or does not answer: check it and the network; for a very slow link set \
         AWS_READ_TIMEOUT=2h (AZURE_READ_TIMEOUT, GOOGLE_READ_TIMEOUT)",
    ),
];
