//! Manages the members of the cluster: join tickets, joins, voting roles, status, and the feature level that all members support.
//! `unsealer` retires members, because retiring a member replaces the root key.

mod changes;
mod cluster_status;
mod feature_level;
mod join;

pub use changes::MemberListChange;
pub use cluster_status::ClusterView;

use crate::audit_manager::AuditManager;
use crate::service::{CallerLimit, Service};
use std::sync::Arc;

/// Shows and changes the member list, on one node.
pub struct Membership {
    pub(crate) service: Arc<Service>,
    audit: Arc<AuditManager>,
    /// Limits the number of concurrent cluster status calls.
    status_call_limit: CallerLimit,
}

impl Membership {
    pub(crate) fn new(service: Arc<Service>, audit: Arc<AuditManager>) -> Arc<Self> {
        Arc::new(Membership { service, audit, status_call_limit: CallerLimit::for_status_calls() })
    }
}
