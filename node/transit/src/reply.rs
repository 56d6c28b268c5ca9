//! Answers and errors, in the shape that Vault's clients read.

use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_server::ServiceError;
use serde_json::{Value, json};

/// No Debug: it may hold a plaintext.
pub struct TransitReply {
    pub status: u16,
    /// Null for no body.
    pub(crate) json: Value,
}

pub(crate) type RouteResult = Result<TransitReply, TransitReply>;

impl TransitReply {
    pub(crate) fn with_data(data: Value) -> TransitReply {
        let mut json = json!({
            "request_id": "", "lease_id": "", "renewable": false, "lease_duration": 0, "wrap_info": null, "warnings": null, "auth": null,
        });
        json["data"] = data;
        TransitReply { status: 200, json }
    }

    pub(crate) fn empty() -> TransitReply {
        TransitReply { status: 204, json: Value::Null }
    }

    pub fn error(status: u16, message: &str) -> TransitReply {
        TransitReply { status, json: json!({ "errors": [message] }) }
    }

    pub(crate) fn with_warning(mut self, warning: Option<String>) -> TransitReply {
        if let (Some(warning), Some(all)) = (warning, self.json.get_mut("warnings")) {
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
        TransitReply::error(http_status_for_error(&failed.error), &failed.message())
    }
}
