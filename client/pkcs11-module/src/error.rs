//! Why a call failed: a return value for the program, and a line for the log.

use cryptoki_sys::CK_RV;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Debug)]
pub struct Error {
    pub code: CK_RV,
    /// The log message, with the reason and the fix. None if the code needs no explanation, or if programs cause the error routinely.
    pub message: Option<String>,
}

impl Error {
    pub fn new(code: CK_RV, message: impl Into<String>) -> Self {
        Error { code, message: Some(message.into()) }
    }
}

impl From<CK_RV> for Error {
    fn from(code: CK_RV) -> Self {
        Error { code, message: None }
    }
}
