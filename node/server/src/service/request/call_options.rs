//! Options of a change that are sent in headers instead of the request message. `claviger_proto::headers` explains each option.

use claviger_core::name::NodeId;
use claviger_core::time::UnixMs;

#[derive(Clone, Copy, Debug, Default)]
pub struct CallOptions {
    pub is_for_witness: bool,
    pub is_leaked: bool,
    pub successor: Option<NodeId>,
    pub created: Option<UnixMs>,
    pub login_lifetime_ms: Option<u64>,
}
