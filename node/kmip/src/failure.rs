//! Why a message or one of its operations fails.

use claviger_core::error::{Error, InvalidRequest};
use claviger_server::ServiceError;

/// Result Reason (§9.1.3.2.29). All of these values already exist in KMIP 1.0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResultReason {
    ItemNotFound = 0x01,
    ResponseTooLarge = 0x02,
    AuthenticationNotSuccessful = 0x03,
    InvalidMessage = 0x04,
    OperationNotSupported = 0x05,
    MissingData = 0x06,
    InvalidField = 0x07,
    FeatureNotSupported = 0x08,
    CryptographicFailure = 0x0a,
    PermissionDenied = 0x0c,
    KeyFormatTypeNotSupported = 0x10,
    GeneralFailure = 0x100,
}

impl ResultReason {
    pub fn with_message(self, message: impl Into<String>) -> KmipFailure {
        KmipFailure { reason: self, message: message.into() }
    }
}

/// A KMIP error. Its message never includes a value that the client sent.
#[derive(Clone, Debug)]
pub struct KmipFailure {
    pub reason: ResultReason,
    pub message: String,
}

pub type Result<T> = std::result::Result<T, KmipFailure>;

impl KmipFailure {
    pub fn invalid_message(message: impl Into<String>) -> KmipFailure {
        ResultReason::InvalidMessage.with_message(message)
    }

    pub fn overloaded() -> KmipFailure {
        ResultReason::GeneralFailure.with_message("this node is handling too many requests; try again")
    }
}

impl From<ServiceError> for KmipFailure {
    fn from(failed: ServiceError) -> KmipFailure {
        let reason = match &failed.error {
            Error::Unauthenticated(_) => ResultReason::AuthenticationNotSuccessful,
            Error::Denied
            | Error::InvalidRequest(InvalidRequest::FailedPrecondition(_) | InvalidRequest::KeyPolicy(_)) => {
                ResultReason::PermissionDenied
            }
            Error::InvalidRequest(InvalidRequest::NotFound) => ResultReason::ItemNotFound,
            Error::InvalidRequest(InvalidRequest::Undecryptable) => ResultReason::CryptographicFailure,
            Error::InvalidRequest(
                InvalidRequest::NeedsUpgrade | InvalidRequest::SharesUnproven(_) | InvalidRequest::TooMany(_),
            )
            | Error::Unavailable(_)
            | Error::Internal(_) => ResultReason::GeneralFailure,
            Error::InvalidRequest(_) => ResultReason::InvalidField,
        };

        reason.with_message(failed.message())
    }
}
