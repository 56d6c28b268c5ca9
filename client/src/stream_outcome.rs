//! How the encryption or decryption of a stream has ended.

use crate::error::Error;
use std::{fmt, io};

/// The result of a stream that was completely verified and written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamDone {
    /// The key version that encrypted the stream.
    pub version: u32,
    /// Bytes that were written.
    pub written_bytes: u64,
}

/// The reason why a stream is incomplete. Discard the partial output, so that it is not mistaken for the complete output.
#[derive(Debug)]
pub enum StreamError {
    /// The stream was not opened, and nothing was written.
    NotBegun(Error),
    /// The stream broke off. It is neither resumed nor repeated: start again at the beginning of the input.
    Midway {
        /// The cause.
        error: Error,
        /// Bytes that were written before the failure.
        written_bytes: u64,
    },
    /// The input could not be read.
    Read(io::Error),
    /// The output could not be written.
    Write(io::Error),
}

impl fmt::Display for StreamError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StreamError::NotBegun(error) => error.fmt(f),
            StreamError::Midway { error, written_bytes } => write!(f, "after {written_bytes} bytes: {error}"),
            StreamError::Read(cause) => write!(f, "the input: {cause}"),
            StreamError::Write(cause) => write!(f, "the output: {cause}"),
        }
    }
}

impl std::error::Error for StreamError {}
