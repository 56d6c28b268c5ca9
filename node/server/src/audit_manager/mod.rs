//! Everything about the audit log that needs the cluster: signed heads, retention, and its readers.

mod background;
mod feed;
mod heads;
mod names;
mod repeats;
mod retention;
mod retired_nodes;
mod search;
mod tail;

pub use feed::{AuditBatch, AuditFeed, ReadAuditRequest, ReadStart};
pub use names::NamedRecord;
pub use repeats::RepeatedRecord;
pub use search::{SearchProgress, SearchRequest, TailRequest};
pub use tail::AuditTailState;

use crate::service::{CallerLimit, Service};
use std::sync::Arc;

/// Maintains the audit log of one node. [`Service`] only appends to it.
pub struct AuditManager {
    pub(crate) service: Arc<Service>,
    /// Limits each caller's searches. A search counts until its response is sent.
    searches: CallerLimit,
    /// Limits the readers that follow the log with `ReadAudit`.
    followers: CallerLimit,
}

impl AuditManager {
    pub(crate) fn new(service: Arc<Service>) -> Arc<Self> {
        Arc::new(AuditManager {
            service,
            searches: CallerLimit::for_searches(),
            followers: CallerLimit::for_followers(),
        })
    }
}
