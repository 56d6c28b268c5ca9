//! Why a signature of a security key was refused.

use super::{Error, InvalidRequest};

/// Why the security key confirmation of a call was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfirmationRefused {
    NoKey,
    Unreadable,
    UnknownKey,
    OtherTime,
    /// The signature is over another statement, or is forged.
    OtherCall,
    NoTouch,
    NoPin,
}

impl ConfirmationRefused {
    pub fn message(self) -> &'static str {
        match self {
            Self::NoKey => "this call needs a security key, and none is registered for you",
            Self::Unreadable => {
                "the signature cannot be read; sign with a security key and `ssh-keygen -Y sign -n claviger`"
            }
            Self::UnknownKey => "the security key that signed is not registered for you",
            Self::OtherTime => {
                "the time in the signature is more than five minutes from the node's clock: check both clocks, and try again"
            }
            Self::OtherCall => "the signature is not for this call, this caller and this cluster",
            Self::NoTouch => "the security key signed without a touch: make a key without `-O no-touch-required`",
            Self::NoPin => "the security key signed without its PIN: make a key with `-O verify-required`",
        }
    }
}

impl From<ConfirmationRefused> for Error {
    fn from(reason: ConfirmationRefused) -> Self {
        Error::InvalidRequest(InvalidRequest::BadConfirmation(reason))
    }
}
