//! Serves readers that tail the audit log.

use super::{AuditManager, NamedRecord, Searched, TailRequest};
use crate::audit::RECORDS_KEPT;
use crate::service::{Admitted, ReadOptions, RequestContext};
use claviger_core::audit::Position;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::policy::action::{GetAuditHead, TailAudit};
use claviger_core::policy::{Caller, Cluster, Operation};
use claviger_env::watch;
use std::collections::VecDeque;

/// Records for a reader who follows the audit log, or searches it.
pub struct Tail {
    /// Records that exist already.
    pub pages: VecDeque<NamedRecord>,
    /// The number of the next record.
    pub next: u64,
    /// Yields the number of the newest record, if the reader follows the log.
    pub follow: Option<watch::Receiver<u64>>,
    /// The caller. It is authorized again for every new record.
    pub reader: Caller,
    /// How far a search has come.
    pub searched: Option<Searched>,
    /// Counts towards the caller's limit of searches until this response is sent.
    pub(crate) _place: Option<Admitted>,
}

impl AuditManager {
    /// The newest records of this node's audit log, optionally with a subscription to new ones, or the results of a
    /// search.
    pub async fn tail_audit(&self, ctx: &RequestContext, req: TailRequest) -> Result<Tail, Error> {
        let (last, follow) = match req {
            TailRequest::Last { last, follow } => (last, follow),
            TailRequest::Search(search) => return self.search_audit(ctx, *search).await,
        };
        let (_admitted, reading) = self.service.long_call_alone(ctx).await?;
        drop(self.service.permit::<TailAudit>(ctx.caller()?, Cluster, &reading)?);
        drop(reading);
        let newest = self.service.audit_log.position().next;
        let pages = self.service.audit_log.last(newest.saturating_sub(last.min(RECORDS_KEPT) as u64));
        let next = pages.last().map_or(newest, |page| page.number + 1);
        let follow = follow.then(|| self.service.audit_log.follow());
        let pages = self.with_names(pages).await?.into();
        Ok(Tail { pages, next, follow, reader: ctx.caller()?.clone(), searched: None, _place: None })
    }

    /// The records from `next` on, if the caller may still read them. `Behind` if they are no longer in memory: the file has them.
    pub async fn audit_records_from(&self, caller: &Caller, next: u64) -> Result<Vec<NamedRecord>, Error> {
        self.service.answered(Operation::TailAudit)?;
        let limit = self.service.freshness(ReadOptions::default(), self.service.patience()).await;
        let reading = self.service.or_alone(limit.map(|limit| self.service.read_now(limit)))?;
        let _leave = self.service.permit::<TailAudit>(caller, Cluster, &reading)?;
        let pages = self.service.audit_log.last(next);
        match pages.first() {
            Some(first) if first.number > next => Err(UnavailableReason::Behind.into()),
            Some(_) | None => self.with_late_names(pages),
        }
    }

    /// The position of this node's audit log.
    pub async fn get_audit_head(&self, ctx: &RequestContext, (): ()) -> Result<Position, Error> {
        drop(self.service.admitted::<GetAuditHead>(ctx).await?);
        Ok(self.service.audit_log.position())
    }
}
