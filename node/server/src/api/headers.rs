//! Headers that carry extra call options, because the messages of version 0.3.0 cannot gain fields.

use super::GrpcResult;
use crate::service::CallOptions;
use claviger_core::name::NodeId;
use claviger_core::time::UnixMs;
use claviger_proto::headers;
use tonic::metadata::{MetadataMap, MetadataValue};

/// A malformed number becomes 0. This is safe: 0 is not a valid node id or login lifetime, and a date of 0 is left out.
pub(super) fn parse_call_options(metadata: &MetadataMap) -> CallOptions {
    let parse_number = |value: &MetadataValue<_>| value.to_str().ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    let find_number = |name| metadata.get(name).map(parse_number);
    let seconds_to_ms = |seconds: u64| seconds.saturating_mul(1_000);

    CallOptions {
        is_for_witness: metadata.get(headers::WITNESS).is_some_and(|value| value == "true"),
        is_leaked: metadata.get(headers::LEAKED).is_some_and(|value| value == "true"),
        successor: find_number(headers::SUCCESSOR).map(NodeId),
        created: find_number(headers::CREATED).filter(|seconds| *seconds > 0).map(seconds_to_ms).map(UnixMs),
        login_lifetime_ms: find_number(headers::LOGIN_LIFETIME).map(seconds_to_ms),
    }
}

pub(super) fn flag_if_cut_off<T>(mut result: GrpcResult<T>, is_cut_off: bool) -> GrpcResult<T> {
    if is_cut_off {
        let metadata = match &mut result {
            Ok(response) => response.metadata_mut(),
            Err(status) => status.metadata_mut(),
        };
        metadata.insert(headers::CUT_OFF, MetadataValue::from_static("true"));
    }
    result
}
