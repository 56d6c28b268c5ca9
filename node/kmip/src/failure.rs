//! Why a message or one of its operations fails.

use claviger_core::error::{Error, InvalidRequest};
use claviger_server::CallFailed;

/// Result Reason, §9.1.3.2.29. KMIP 1.0 has all of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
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

impl Reason {
    pub fn because(self, message: impl Into<String>) -> Failure {
        Failure { reason: self, message: message.into() }
    }
}

/// The message repeats no value that the client sent.
#[derive(Clone, Debug)]
pub struct Failure {
    pub reason: Reason,
    pub message: String,
}

pub type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    pub fn invalid_message(why: impl Into<String>) -> Failure {
        Reason::InvalidMessage.because(why)
    }

    pub fn overloaded() -> Failure {
        Reason::GeneralFailure.because("this node is handling too many requests; try again")
    }
}

impl From<CallFailed> for Failure {
    fn from(failed: CallFailed) -> Failure {
        let reason = match &failed.error {
            Error::Unauthenticated(_) => Reason::AuthenticationNotSuccessful,
            Error::Denied | Error::InvalidRequest(InvalidRequest::Unmet(_)) => Reason::PermissionDenied,
            Error::InvalidRequest(InvalidRequest::NotFound) => Reason::ItemNotFound,
            Error::InvalidRequest(InvalidRequest::Undecryptable) => Reason::CryptographicFailure,
            Error::InvalidRequest(
                InvalidRequest::NeedsUpgrade | InvalidRequest::SharesUnproven(_) | InvalidRequest::TooMany(_),
            )
            | Error::Unavailable(_)
            | Error::Internal(_) => Reason::GeneralFailure,
            Error::InvalidRequest(_) => Reason::InvalidField,
        };
        reason.because(failed.message())
    }
}
