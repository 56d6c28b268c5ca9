//! The machine-readable part of a refusal: `google.rpc.Status` with a `google.rpc.ErrorInfo` in it.

use prost::Message;
use std::collections::HashMap;
use tonic::Status;

/// The fields of `google.rpc.Status` that the client reads.
#[derive(Clone, PartialEq, Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<prost_types::Any>,
}

/// `google.rpc.ErrorInfo`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ErrorInfo {
    /// The server's name for the cause, such as `sealed`; empty if it gave none.
    #[prost(string, tag = "1")]
    pub(crate) reason: String,
    #[prost(string, tag = "2")]
    domain: String,
    #[prost(map = "string, string", tag = "3")]
    pub(crate) metadata: HashMap<String, String>,
}

const ERROR_INFO: &str = "type.googleapis.com/google.rpc.ErrorInfo";
/// Details with more bytes than this are ignored.
const DETAILS_BYTES_MAX: usize = 16 << 10;

/// The `ErrorInfo` of a status; empty if it has none.
pub(crate) fn decode_error_info(status: &Status) -> ErrorInfo {
    let bytes = status.details();
    if bytes.is_empty() || bytes.len() > DETAILS_BYTES_MAX {
        return ErrorInfo::default();
    }
    let Ok(rpc) = RpcStatus::decode(bytes) else { return ErrorInfo::default() };
    let info = rpc.details.iter().find(|any| any.type_url == ERROR_INFO);
    info.and_then(|any| ErrorInfo::decode(&any.value[..]).ok()).unwrap_or_default()
}

/// Builds a status with a reason, as a server sends it.
#[cfg(test)]
pub(crate) fn status_with_reason(code: tonic::Code, message: &str, reason: &str) -> Status {
    status_with_metadata(code, message, reason, &[])
}

/// Builds a status with metadata, as a server sends it.
#[cfg(test)]
pub(crate) fn status_with_metadata(
    code: tonic::Code,
    message: &str,
    reason: &str,
    metadata: &[(&str, &str)],
) -> Status {
    let metadata = metadata.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let info = ErrorInfo { reason: reason.into(), domain: "claviger".into(), metadata };
    let any = prost_types::Any { type_url: ERROR_INFO.into(), value: info.encode_to_vec() };
    let rpc = RpcStatus { code: code as i32, message: message.into(), details: vec![any] };
    Status::with_details(code, message, rpc.encode_to_vec().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_details_give_no_reason() {
        let odd = Status::with_details(tonic::Code::Unavailable, "x", vec![0xff; 40].into());
        assert_eq!(decode_error_info(&odd), ErrorInfo::default());
        assert_eq!(decode_error_info(&status_with_reason(tonic::Code::Unavailable, "x", "sealed")).reason, "sealed");
    }
}
