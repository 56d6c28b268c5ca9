//! claviger-proto: the words on the wire. `v1` is what callers say, `peer::v1` what nodes say to each other.
//!
//! Generated from the files under `proto/`, where the documentation stands. The only other code here describes the RPCs, and the
//! messages that may gain fields.

#![allow(missing_docs, reason = "generated code; its documentation stands in the .proto files")]
#![allow(clippy::all, reason = "generated code")]

pub mod extensible;
pub mod headers;
pub mod rpc;

/// The API for callers.
pub mod v1 {
    tonic::include_proto!("claviger.v1");
}

/// Between nodes.
pub mod peer {
    /// Format 1.
    pub mod v1 {
        tonic::include_proto!("claviger.peer.v1");
    }
}

/// The encoded `FileDescriptorSet` of everything here, for reflection and for tests that walk the RPCs.
pub const DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptor.bin"));

/// Builds a message from the fields that you name. All other fields keep their defaults.
///
/// Request messages that are newer than 0.3.0 are `#[non_exhaustive]`, so a struct expression cannot build them. This macro builds
/// any message:
///
/// ```
/// # use claviger_proto::{message, v1};
/// let name = "tenants/default/keys/invoices".to_owned();
/// let request = message!(v1::CreateKeyRequest { name, deletion_protected: true });
/// assert!(request.deletion_protected && !request.exportable);
/// ```
#[macro_export]
macro_rules! message {
    ($message:path { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        #[allow(unused_mut, reason = "no field may be named")]
        let mut message = <$message as ::core::default::Default>::default();
        $(message.$field = $crate::message!(@value $field $($value)?);)*
        message
    }};
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
}
