//! Errors, grouped by who must act next: the caller changes the request, the caller retries, or an operator investigates.

mod authentication;
mod confirmation;
mod invalid_request;
mod key_rule;
mod share;
mod unavailable;

pub use authentication::{TokenRefused, Unauthenticated};
pub use confirmation::ConfirmationRefused;
pub use invalid_request::{InvalidRequest, InvalidRequestKind};
pub use key_rule::BrokenRule;
pub use share::{ShareRefusalReason, ShareRefused};
pub use unavailable::{UnavailableKind, UnavailableReason};

use crate::name::BadName;
use std::fmt;

/// The error type of the whole service. One table in the server maps it to a gRPC status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The caller is not authenticated. A certificate must be accepted by the cluster, and must contain exactly one identity.
    Unauthenticated(Unauthenticated),
    /// The caller is known, but may not make this call. The error gives no details, so that missing and forbidden resources look
    /// the same.
    Denied,
    /// The caller must change the request.
    InvalidRequest(InvalidRequest),
    /// The caller may retry, here or at another node.
    Unavailable(UnavailableReason),
    /// An operator must investigate.
    Internal(InternalError),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Unauthenticated(reason) => write!(f, "not authenticated: {reason}"),
            Error::Denied => f.write_str("denied: your rights do not allow this, or your certificate is denied"),
            Error::InvalidRequest(reason) => write!(f, "refused: {reason}"),
            Error::Unavailable(reason) => write!(f, "unavailable: {reason}"),
            Error::Internal(cause) => write!(f, "internal error: {cause}"),
        }
    }
}

impl std::error::Error for Error {}

impl From<InvalidRequest> for Error {
    fn from(reason: InvalidRequest) -> Self {
        Error::InvalidRequest(reason)
    }
}

impl From<UnavailableReason> for Error {
    fn from(reason: UnavailableReason) -> Self {
        Error::Unavailable(reason)
    }
}

impl From<InternalError> for Error {
    fn from(cause: InternalError) -> Self {
        Error::Internal(cause)
    }
}

impl From<BadName> for Error {
    fn from(bad: BadName) -> Self {
        Error::InvalidRequest(InvalidRequest::BadName(bad))
    }
}

impl From<Unauthenticated> for Error {
    fn from(reason: Unauthenticated) -> Self {
        Error::Unauthenticated(reason)
    }
}

impl From<ShareRefused> for Error {
    fn from(reason: ShareRefused) -> Self {
        Error::InvalidRequest(InvalidRequest::Share(reason))
    }
}

impl From<BrokenRule> for Error {
    fn from(rule: BrokenRule) -> Self {
        Error::InvalidRequest(InvalidRequest::KeyPolicy(rule))
    }
}

/// An error that should never happen, such as a record that cannot be decrypted or a broken invariant. The text never contains
/// input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InternalError(pub &'static str);

impl fmt::Display for InternalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for InternalError {}
