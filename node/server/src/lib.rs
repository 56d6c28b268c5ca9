//! claviger-server: the node. `api` translates gRPC; `service` authorises, acts and records; `unsealer` opens and seals the node; `seal`
//! holds what the root key decrypts; `key_cache` holds the keys in use; `key_schedule` rotates and destroys those that are due; `audit` is the audit log; `authorizer` decides what a caller may
//! do; `membership` changes the members; `peers` answers other nodes. [`Node::start`] connects them.

mod api;
mod audit;
mod authorizer;
mod background;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod fuzz;
mod key_cache;
mod key_schedule;
pub mod membership;
mod metrics;
mod node;
mod peers;
mod seal;
pub mod service;
mod session;
#[cfg(test)]
mod test_cluster;
pub mod unsealer;
mod watcher;

pub use api::{ANSWER_STREAMS, Connection, REQUEST_STREAMS, Sending, Sent, Unread};
pub use audit::AuditLogFailed;
pub use authorizer::{Leaf, read_leaf};
pub use key_cache::{Decrypted, Encrypted, Exported, PublicKey, ReEncrypted, Signed};
pub use metrics::Metrics;
pub use node::{Ended, Env, Node, NodeConfig, StartFailed, Timings, Unseal};
pub use session::{CallFailed, Session};
pub use unsealer::{InitOutcome, InitRequest, Module};
