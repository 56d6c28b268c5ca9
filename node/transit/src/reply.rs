//! Answers and errors, in the shape that Vault's clients read.

use claviger_core::audit::OutcomeCode;
use claviger_core::error::{Error, InvalidRequest, InvalidRequestKind, UnavailableReason};
use claviger_server::ServiceError;
use serde_json::{Value, json};

const DENIED: &str = "permission denied";

/// A response to a Transit request. It does not implement Debug, because it may hold a plaintext.
pub struct TransitReply {
    pub status: u16,
    /// The response body, or null if the response has no body.
    pub(crate) json: Value,
    /// The service's reason for refusing the request, if there is one. It goes into the audit log.
    cause: Option<OutcomeCode>,
}

pub(crate) type RouteResult = Result<TransitReply, TransitReply>;

impl TransitReply {
    pub(crate) fn new(status: u16, json: Value) -> TransitReply {
        TransitReply { status, json, cause: None }
    }

    pub(crate) fn with_data(data: Value) -> TransitReply {
        let mut json = json!({
            "request_id": "", "lease_id": "", "renewable": false, "lease_duration": 0, "wrap_info": null, "warnings": null, "auth": null,
        });
        json["data"] = data;
        TransitReply::new(200, json)
    }

    pub(crate) fn empty() -> TransitReply {
        TransitReply::new(204, Value::Null)
    }

    pub fn error(status: u16, message: &str) -> TransitReply {
        TransitReply::new(status, json!({ "errors": [message] }))
    }

    pub(crate) fn with_status(self, status: u16) -> TransitReply {
        TransitReply { status, ..self }
    }

    /// The outcome in the audit record of a request that is refused with this reply.
    pub(crate) fn refusal_outcome(&self) -> OutcomeCode {
        let kind = if self.status == 413 { InvalidRequestKind::TooLong } else { InvalidRequestKind::BadRequest };
        self.cause.unwrap_or(OutcomeCode::Refused(kind))
    }

    pub(crate) fn with_warning(mut self, warning: Option<String>) -> TransitReply {
        if let Some(warning) = warning
            && let Some(all) = self.json.get_mut("warnings")
        {
            *all = all.as_array().into_iter().flatten().cloned().chain([warning.into()]).collect();
        }
        self
    }

    pub fn body(&self) -> String {
        if self.json.is_null() { String::new() } else { self.json.to_string() }
    }
}

pub(crate) fn http_status_for_error(error: &Error) -> u16 {
    match error {
        Error::Unauthenticated(_) | Error::Denied => 403,
        Error::Unavailable(UnavailableReason::Overloaded) => 429,
        Error::Unavailable(_) | Error::InvalidRequest(InvalidRequest::NeedsUpgrade) => 503,
        Error::InvalidRequest(_) => 400,
        Error::Internal(_) => 500,
    }
}

impl<E: Into<ServiceError>> From<E> for TransitReply {
    fn from(failed: E) -> TransitReply {
        let failed = failed.into();
        let status = http_status_for_error(&failed.error);

        // Start every 403 message with Vault's own wording, because programs look for that wording to decide when to log in again.
        let message = failed.message();
        let needs_prefix = status == 403 && !message.starts_with(DENIED);
        let reply = TransitReply::error(status, &if needs_prefix { format!("{DENIED}: {message}") } else { message });

        TransitReply { cause: Some(OutcomeCode::from_result::<()>(&Err(failed.error))), ..reply }
    }
}
