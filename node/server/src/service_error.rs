//! The error that every protocol translates for its callers.

use crate::error_detail::Explanation;
use claviger_core::decide::{APPROVAL_NEEDS_REQUEST_ID, SECURITY_KEY_NEEDS_REQUEST_ID, UpdateKeyRequest};
use claviger_core::error::{BrokenRule, Error, InvalidRequest};
use claviger_core::name::KeyName;
use claviger_core::time::DAY_MS;
use std::time::Duration;

/// The error of a call, with a more detailed message if one is available.
#[derive(Debug)]
pub struct ServiceError {
    pub error: Error,
    pub(crate) detailed_message: Option<String>,
    pub(crate) explanation: Option<Box<Explanation>>,
}

impl ServiceError {
    pub fn explained(error: Error, explanation: Explanation) -> ServiceError {
        ServiceError {
            error,
            detailed_message: Some(explanation.to_string()),
            explanation: Some(Box::new(explanation)),
        }
    }

    /// Returns the message for the caller. The only parts of the request that it repeats are a key's name and valid settings.
    pub fn message(&self) -> String {
        self.detailed_message.clone().unwrap_or_else(|| self.error.to_string())
    }

    pub fn needs_approval(&self) -> bool {
        self.error == APPROVAL_NEEDS_REQUEST_ID.into()
    }

    /// Adds a hint for protocols that can neither wait for custodians nor use a security key. If the call failed because it needs one of
    /// those, the message names the command that makes the same change: `claviger` followed by `arguments`.
    pub fn suggest_command(self, arguments: &str) -> ServiceError {
        self.suggest(&format!("run `claviger {arguments}`"))
    }

    /// Like [`ServiceError::suggest_command`], but builds a `claviger key update` command from `change`.
    pub fn suggest_key_update(self, name: &KeyName, change: &UpdateKeyRequest) -> ServiceError {
        let mut flags = key_update_flags(change);
        if change.next_rotation.is_none() {
            return self.suggest_command(&format!("key update {name} {}", flags.join(" ")));
        }

        // No CLI command sets the time of the next rotation directly, so suggest a rotation period instead.
        if change.rotation_period_ms.is_none() {
            flags.push("--rotate-every DAYS".into());
        }
        self.suggest(&format!(
            "run `claviger key update {name} {}`, which sets the next rotation to one period after the last rotation",
            flags.join(" ")
        ))
    }

    /// If the key policy has refused a rotation period, adds advice on what to set in the caller's protocol. `advice` is called with the
    /// longest allowed period.
    pub fn suggest_rotation_setting(self, advice: impl FnOnce(Duration) -> String) -> ServiceError {
        let Error::InvalidRequest(InvalidRequest::KeyPolicy(BrokenRule::RotationPeriod { max_ms })) = self.error else {
            return self;
        };

        let message = format!("{}: {}", self.error, advice(Duration::from_millis(max_ms)));
        ServiceError { detailed_message: Some(message), ..self }
    }

    fn suggest(self, step: &str) -> ServiceError {
        let message = if self.needs_approval() {
            format!("custodians must approve this change: ask an administrator to {step}")
        } else if self.error == SECURITY_KEY_NEEDS_REQUEST_ID.into() {
            format!("you must confirm this change with your security key: {step}")
        } else {
            return self;
        };

        ServiceError { detailed_message: Some(message), ..self }
    }
}

fn key_update_flags(change: &UpdateKeyRequest) -> Vec<String> {
    let mut flags = Vec::new();

    match &change.labels {
        Some(labels) if labels.is_empty() => flags.push("--no-labels".into()),
        Some(labels) => flags.extend(labels.iter().map(|(name, value)| format!("--label {name}={value}"))),
        None => {}
    }
    flags.extend(change.min_decrypt.map(|version| format!("--min-decrypt-version {version}")));
    flags.extend(change.rotation_period_ms.map(|ms| match ms {
        0 => "--rotate-every never".into(),
        _ if ms.is_multiple_of(DAY_MS) => format!("--rotate-every {}", ms / DAY_MS),
        _ => format!("--rotate-every {}s", ms.div_ceil(1_000)),
    }));
    flags.extend(change.protected.map(|protected| format!("--protected={protected}")));
    flags.extend(change.expected.map(|revision| format!("--expected-revision {revision}")));

    flags
}

impl<E: Into<Error>> From<E> for ServiceError {
    fn from(error: E) -> Self {
        ServiceError { error: error.into(), detailed_message: None, explanation: None }
    }
}
