//! Calls that use keys: single messages, batches, streams and signatures.

pub(super) mod batch;
mod caller_access;
pub(super) mod chunks;
pub(super) mod data_keys;
pub(super) mod encryption;
mod idle_timeout;
pub(super) mod pipeline;
pub(super) mod signatures;
pub(super) mod workers;
