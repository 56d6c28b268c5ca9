//! claviger-kmip: translates KMIP 1.0 to 1.4 requests into service calls on managed objects. Section numbers refer to KMIP 1.4.
//!
//! This crate must not contain code for sockets, TLS, access rights, object states or storage.

mod attributes;
mod crypto;
mod failure;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod fuzz;
mod key_pair;
mod known_fields;
mod links;
mod locate;
mod managed_object;
mod message;
mod oaep;
mod operations;
mod refusal_log;
mod rekey;
mod requested_attributes;
mod tags;
pub mod ttlv;

pub use failure::KmipFailure;
pub use message::{encode_refusal, handle_request, refuse_unreadable_request, request_body_length};
pub use tags::Tag;
