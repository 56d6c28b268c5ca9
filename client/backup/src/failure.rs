//! Why there is no good backup, and what to do next.

use claviger_client::{ConfigError, Error, Why};
use std::fmt;

/// An error message for people.
#[derive(Debug)]
pub struct Failure {
    /// What went wrong, and where.
    pub message: String,
    /// What to do about it.
    pub next: Option<String>,
}

impl Failure {
    /// A failure at a place: a file, an object, a destination.
    pub fn at(place: impl fmt::Display, cause: impl fmt::Display) -> Failure {
        Failure { message: format!("{place}: {cause}"), next: None }
    }

    #[must_use]
    pub fn next(self, next: impl Into<String>) -> Failure {
        Failure { next: Some(next.into()), ..self }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "claviger-backup: {}", self.message)?;
        self.next.iter().try_for_each(|next| write!(f, "\n  next: {next}"))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let next = match &error {
            Error::Denied { .. } => {
                "an administrator lets it save snapshots: `claviger role set URI --kind auditor`; `claviger cert show FILE` shows the URI"
            }
            Error::Unavailable { why: Why::NotFounded, .. } => "initialize the cluster: `claviger operator init`",
            Error::Unavailable { .. } => "`claviger operator status` shows which nodes answer",
            Error::Config(ConfigError::NoAddress | ConfigError::TooManyAddresses | ConfigError::BadAddress) => {
                "name the nodes as --addr host:port,host:port, or in CLAVIGER_ADDR"
            }
            Error::Config(_) => {
                "check --tls-ca, --tls-cert and --tls-key, or CLAVIGER_CA, CLAVIGER_CERT and CLAVIGER_KEY_FILE"
            }
            Error::Refused { .. } | Error::Broken { .. } => "the log of the node that answered says more",
        };
        Failure { message: error.to_string(), next: None }.next(next)
    }
}

/// An error of an object store or a folder.
///
/// Shows only the code and the message of a service's response: the rest may contain a signed URL.
pub fn refused(place: impl fmt::Display, error: &object_store::Error) -> Failure {
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let text = cause.to_string();
    let said =
        |tag: &str| text.split_once(&format!("<{tag}>"))?.1.split_once(&format!("</{tag}>")).map(|(said, _)| said);
    let code = said("Code").unwrap_or_default();
    let message = match (code, said("Message")) {
        ("", _) => text.lines().next().unwrap_or_default().to_owned(),
        (code, None) => code.to_owned(),
        (code, Some(message)) => format!("{code}: {message}"),
    };
    // Errors of a list request have no variants of their own, so the text decides.
    let says = |words: &[&str]| words.iter().any(|word| text.contains(word));
    Failure::at(place, message).next(if says(&["StorageFull", "Quota", "507 Insufficient", "No space left"]) {
        "make room there, or delete old backups: --keep and --keep-daily do it by themselves"
    } else if says(&["Expired", "InvalidAccessKey", "SignatureDoesNotMatch", "AuthenticationFailed", "401 Unauth"]) {
        "give the program new credentials, and start it again"
    } else if says(&["403 Forbidden", "Permission denied"]) {
        "let the program list, write and read there, and delete if old backups are to go"
    } else if says(&["404 Not Found", "No such file"]) {
        "check --to; `claviger-backup list` shows what is there"
    } else if says(&["timed out"]) {
        "the destination is too slow or does not answer: check it and the way there, then try again"
    } else {
        "check --to and the way there, then try again"
    })
}
