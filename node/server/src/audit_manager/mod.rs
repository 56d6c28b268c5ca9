//! Everything about the audit log that needs the cluster: signed heads, retention, and its readers.

mod background;
mod budget;
mod feed;
mod heads;
mod names;
mod repeats;
mod retention;
mod retired_nodes;
mod search;
mod tail;

pub use budget::DiskBudget;
pub use feed::{AuditBatch, AuditFeed, ReadAuditRequest, ReadStart};
pub use names::NamedRecord;
pub use repeats::RepeatedRecord;
pub use search::{SearchProgress, SearchRequest, TailRequest};
pub use tail::AuditTailState;

use crate::config::AuditRetention;
use crate::service::{CallerLimit, Service};
use parking_lot::Mutex;
use std::sync::Arc;

/// Maintains the audit log of one node. [`Service`] only appends to it.
pub struct AuditManager {
    pub(crate) service: Arc<Service>,
    /// Limits each caller's searches. A search counts until its response is sent.
    searches: CallerLimit,
    /// Limits the readers that follow the log with `ReadAudit`.
    followers: CallerLimit,
    retention: Mutex<AuditRetention>,
    removal: Mutex<retention::RemovalState>,
    usage: Mutex<budget::LogUsage>,
}

impl AuditManager {
    pub(crate) fn new(service: Arc<Service>) -> Arc<Self> {
        Arc::new(AuditManager {
            retention: Mutex::new(service.config.audit_retention),
            removal: Mutex::default(),
            usage: Mutex::default(),
            service,
            searches: CallerLimit::for_searches(),
            followers: CallerLimit::for_followers(),
        })
    }
}
