//! The headers that stand for fields which the messages of 0.3.0 cannot gain.

use super::GrpcResult;
use crate::service::CallOptions;
use claviger_core::name::NodeId;
use claviger_proto::headers;
use tonic::metadata::{MetadataMap, MetadataValue};

/// A successor that is not a number becomes node 0, which no cluster has.
pub(super) fn parse_call_options(metadata: &MetadataMap) -> CallOptions {
    let parse_node = |value: &MetadataValue<_>| value.to_str().ok().and_then(|text| text.parse().ok()).unwrap_or(0);

    CallOptions {
        is_for_witness: metadata.get(headers::WITNESS).is_some_and(|value| value == "true"),
        is_leaked: metadata.get(headers::LEAKED).is_some_and(|value| value == "true"),
        successor: metadata.get(headers::SUCCESSOR).map(parse_node).map(NodeId),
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
