//! Serves readers that tail the audit log.

use super::{AuditManager, NamedRecord, SearchProgress, TailRequest};
use crate::audit::RECENT_RECORDS_MAX;
use crate::service::{Admission, ReadOptions, RequestContext};
use claviger_core::audit::AuditLogPosition;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::policy::action::{GetAuditHead, TailAudit};
use claviger_core::policy::{Caller, Cluster, Operation};
use claviger_env::watch;
use std::collections::VecDeque;

/// Records for a reader who follows the audit log, or searches it.
pub struct AuditTailState {
    /// The records that were already in the log when the request arrived.
    pub records: VecDeque<NamedRecord>,
    /// The number of the next record.
    pub next: u64,
    /// Yields the number of the newest record, if the reader follows the log.
    pub follow: Option<watch::Receiver<u64>>,
    /// The caller. It is authorized again for every new record.
    pub reader: Caller,
    /// How far a search has come.
    pub search_progress: Option<SearchProgress>,
    /// Counts towards the caller's limit of searches until this response is sent.
    pub(crate) _admission: Option<Admission>,
}

impl AuditManager {
    /// The newest records of this node's audit log, optionally with a subscription to new ones, or the results of a
    /// search.
    pub async fn tail_audit(&self, ctx: &RequestContext, req: TailRequest) -> Result<AuditTailState, Error> {
        let (last, follow) = match req {
            TailRequest::Last { last, follow } => (last, follow),
            TailRequest::Search(search) => return self.search_audit(ctx, *search).await,
        };

        let (_admission, read_view) = self.service.admit_long_call_with_local_fallback(ctx).await?;
        drop(self.service.authorize::<TailAudit>(ctx.caller()?, Cluster, &read_view)?);
        drop(read_view);

        let newest = self.service.audit_log.position().next;
        let first = newest.saturating_sub(last.min(RECENT_RECORDS_MAX) as u64);
        let records = self.service.audit_log.in_memory_records_from(first);
        let next = records.last().map_or(newest, |record| record.number + 1);
        let follow = follow.then(|| self.service.audit_log.subscribe_to_newest_record_number());

        let records = self.resolve_tags_and_attach_names(records).await?.into();
        Ok(AuditTailState {
            records,
            next,
            follow,
            reader: ctx.caller()?.clone(),
            search_progress: None,
            _admission: None,
        })
    }

    /// Returns the records from `next` on, if the caller may still read them. Fails with `Behind` if they are only on disk, not in
    /// memory.
    pub async fn authorize_and_read_records_from(&self, caller: &Caller, next: u64) -> Result<Vec<NamedRecord>, Error> {
        self.service.check_seal_state_permits_operation(Operation::TailAudit)?;
        let limit = self.service.await_freshness(ReadOptions::default(), self.service.default_read_timeouts()).await;
        let read_view =
            self.service.local_view_if_no_quorum(limit.map(|limit| self.service.current_read_view(limit)))?;
        let _permit = self.service.authorize::<TailAudit>(caller, Cluster, &read_view)?;

        let records = self.service.audit_log.in_memory_records_from(next);
        match records.first() {
            Some(first) if first.number > next => Err(UnavailableReason::Behind.into()),
            Some(_) | None => self.attach_cached_names(records),
        }
    }

    /// The position of this node's audit log.
    pub async fn get_audit_head(&self, ctx: &RequestContext, (): ()) -> Result<AuditLogPosition, Error> {
        drop(self.service.await_view_and_authorize_cluster_call::<GetAuditHead>(ctx).await?);
        Ok(self.service.audit_log.position())
    }
}
