//! claviger-server: the node. [`Node::start`] connects its parts, and `ARCHITECTURE.md` lists them in layers.

mod api;
mod audit;
mod audit_manager;
mod authenticator;
mod authorizer;
mod background;
mod call_origin;
mod config;
mod connection;
pub mod error_detail;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod fuzz;
mod hsm;
mod key_cache;
mod key_schedule;
mod ledger_observer;
pub mod membership;
mod metrics;
mod node;
mod node_exit;
mod peers;
mod seal;
mod self_test;
mod send_tracker;
pub mod service;
mod service_error;
mod session;
mod task;
#[cfg(test)]
mod test_cluster;
mod unreadable_records;
pub mod unsealer;

pub use api::{REQUEST_STREAMS, RESPONSE_STREAMS};
pub use audit::{AuditCursor, AuditLogFailed, DiskUsage, SUMMARY_LIMITS, SummaryLimits};
pub use audit_manager::{
    AuditBatch, AuditFeed, AuditManager, DiskBudget, NamedRecord, ReadAuditRequest, ReadStart, SearchRequest,
    TailRequest,
};
pub use authenticator::PresentedCredential;
pub use authorizer::{LeafCertificate, parse_leaf_certificate};
pub use call_origin::REQUEST_ID_HEADER;
pub use claviger_ledger::{LedgerEnv, LedgerTimings};
pub use config::{AuditRetention, NodeConfig, UnsealMethod};
pub use connection::ClientConnection;
pub use hsm::NodeHsm;
pub use key_cache::{
    DecryptOutput, EncryptOutput, ExportedKeyVersion, PublicKey, ReEncryptOutput, SignatureEncoding, VersionedSignature,
};
pub use metrics::Metrics;
pub use node::{Node, NodeStartFailed};
pub use node_exit::NodeExit;
pub use send_tracker::{SendGuard, SendKind, SendTracker};
pub use service::ValidityPeriod;
pub use service_error::ServiceError;
pub use session::Session;
pub use unsealer::{InitOutcome, InitRequest};
