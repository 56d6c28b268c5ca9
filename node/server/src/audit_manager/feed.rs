//! Serves `ReadAudit`, which reads this node's audit log from a cursor: either all records, or the records of one tenant.

use super::AuditManager;
use super::names::{KnownNames, NamedRecord};
use crate::audit::cursor::{AuditCursor, FrameEnd};
use crate::audit::query::RecordQuery;
use crate::audit::read::{LogEnd, LogPart, ReadFailed};
use crate::audit::{AuditLogFailed, LogStart, RECENT_RECORDS_MAX};
use crate::error_detail::{FOREIGN_CURSOR, LOST_CURSOR};
use crate::service::{Admission, ReadOptions, RequestContext};
use claviger_core::audit::{AuditRecord, RecordFilter};
use claviger_core::cluster::member_list::MemberRole;
use claviger_core::decide::subject;
use claviger_core::error::{Error, InternalError, UnavailableReason};
use claviger_core::name::{NodeId, Segment};
use claviger_core::policy::action::ReadAudit;
use claviger_core::policy::{Caller, Operation};
use claviger_env::runtime::{self, Instant};
use futures_util::future::select;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// If there are no new records, a reader that follows the log gets an empty batch at this interval. Each batch authorizes the reader
/// again.
const EMPTY_BATCH_EVERY: Duration = Duration::from_secs(10);
/// Minimum time between two name lookups for a reader that has caught up with the log. Each lookup may read the whole state.
const NAME_LOOKUP_EVERY: Duration = Duration::from_secs(60);
/// [`ReadStart::Last`] looks for matches among at least this many of the newest records.
const LAST_RECORDS_SCANNED: u64 = 100_000;

/// Which records a reader wants.
#[derive(Default)]
pub struct ReadAuditRequest {
    /// The conditions that each record must match. Its tags are computed from `subjects`.
    pub filter: RecordFilter,
    /// If this list is not empty, each record must be about one of these subjects.
    pub subjects: Vec<String>,
    /// The tenant whose records to read, or None to read the whole log.
    pub tenant: Option<Segment>,
    pub start: ReadStart,
    /// Whether to wait for new records at the end of the log.
    pub follow: bool,
    /// If set, similar records may be merged within each period of this length.
    pub merge_period_ms: Option<NonZeroU64>,
}

#[derive(Clone, Copy, Default)]
pub enum ReadStart {
    #[default]
    Oldest,
    After(AuditCursor),
    /// Starts with this many of the newest matching records, up to 1,000.
    Last(usize),
}

/// The matching records from one contiguous part of the audit log.
pub struct AuditBatch {
    pub node: NodeId,
    /// The numbers of the records that were removed between the previous cursor and `records`.
    pub gap: Option<RangeInclusive<u64>>,
    pub records: Vec<NamedRecord>,
    pub cursor: AuditCursor,
    /// How many records were read, matching or not.
    pub scanned: u64,
    /// True if the log had no more records that could match.
    pub at_end: bool,
    /// The nodes of the cluster, without retired ones and witnesses.
    pub members: Vec<NodeId>,
    pub retired_members: Vec<NodeId>,
    pub log_start: LogStart,
}

/// One reader of the audit log. Only its first request leaves an audit record.
pub struct AuditFeed {
    audit: Arc<AuditManager>,
    reader: Caller,
    req: ReadAuditRequest,
    after: FrameEnd,
    log_start: LogStart,
    /// Where reading stops. It advances if the reader follows the log.
    end: LogEnd,
    /// The newest audit key that the tags of the filter were computed with.
    filter_audit_key: Option<u32>,
    names: KnownNames,
    names_looked_up_at: Option<Instant>,
    has_caught_up: bool,
    _admission: Admission,
}

impl AuditManager {
    /// Authorizes a reader, and finds its first record.
    ///
    /// # Errors
    /// `BadRequest` for a cursor that is not of this log; `Overloaded` if the caller has too many followers.
    pub async fn read_audit(self: &Arc<Self>, ctx: &RequestContext, req: ReadAuditRequest) -> Result<AuditFeed, Error> {
        let service = &self.service;
        let reader = ctx.caller()?.clone();
        if let Some(tenant) = &req.tenant {
            ctx.set_audit_subject(subject::for_tenant_keys(tenant));
        }

        let read_view = ctx.await_read_view(ReadOptions::default()).await?;
        drop(service.authorize::<ReadAudit>(&reader, req.tenant.clone(), &read_view)?);
        ctx.set_answer_revision(read_view.revision());
        drop(read_view);

        if req.subjects.iter().any(|text| names_other_tenant(text, req.tenant.as_ref())) {
            return Err(Error::Denied);
        }

        let admission = if req.follow {
            self.followers.try_admit(&reader)?
        } else {
            self.await_callers_search_admission(ctx).await?
        };
        let end = service.audit_log.sync_for_reading().await.map_err(|_| UnavailableReason::AuditLogFull)?;

        Ok(AuditFeed {
            after: self.find_start(&req, end).await?,
            log_start: self.find_log_start()?,
            audit: self.clone(),
            reader,
            req,
            end,
            filter_audit_key: None,
            names: KnownNames::default(),
            names_looked_up_at: None,
            has_caught_up: false,
            _admission: admission,
        })
    }

    async fn find_start(&self, req: &ReadAuditRequest, end: LogEnd) -> Result<FrameEnd, Error> {
        let log = &self.service.audit_log;
        let key = &self.service.config.identity;

        Ok(match req.start {
            ReadStart::Oldest => log.find_start_by_time(req.filter.since, end, key).await?,
            ReadStart::Last(0) => log.find_start_by_count(0, end, key)?,
            ReadStart::Last(_) => log.find_start_by_count(LAST_RECORDS_SCANNED, end, key)?,
            ReadStart::After(cursor) => {
                let after = cursor.verify(self.service.ledger.lineage(), &key.public_key());
                let after = after.ok_or(FOREIGN_CURSOR)?;
                log.locate(after, end, key)?;
                after
            }
        })
    }
}

impl AuditFeed {
    /// Returns the next records. Returns None at the end of the log, unless the reader follows the log. After an error or a cancelled
    /// call, the feed must be dropped.
    pub async fn next_batch(&mut self) -> Result<Option<AuditBatch>, Error> {
        if self.has_caught_up && !self.req.follow {
            return Ok(None);
        }

        let send_at = runtime::now() + EMPTY_BATCH_EVERY;
        let mut scanned = 0;
        let mut records = Vec::new();
        let (gap, at_end) = loop {
            if self.has_caught_up {
                self.await_new_records(send_at).await?;
            }

            let first = self.after.position.next;
            let (part, at_end) = self.read_part().await?;
            scanned += part.after.position.next - part.gap.as_ref().map_or(first, |gap| gap.end() + 1);
            records.extend(part.records);

            if !self.has_caught_up
                && let ReadStart::Last(last) = self.req.start
            {
                records.drain(..records.len().saturating_sub(last.min(RECENT_RECORDS_MAX)));
                if at_end {
                    break (None, true);
                }
            } else if !self.has_caught_up || !records.is_empty() || part.gap.is_some() || runtime::now() >= send_at {
                break (part.gap, at_end);
            }
        };

        let records = self.attach_names(records).await?;
        self.has_caught_up |= at_end;
        // Authorize last, because reading may have taken a long time.
        self.authorize_again().await?;

        let service = &self.audit.service;
        let mut members = service.ledger.member_list().map_or_else(Vec::new, |list| list.members);
        // A witness never opens, so it uses no key, and cannot serve its log.
        members.retain(|member| !member.disk.is_witness());
        let retired = members.iter().filter(|member| member.role == MemberRole::Retired).map(|member| member.node);
        let members = members.iter().filter(|member| member.role != MemberRole::Retired).map(|member| member.node);
        Ok(Some(AuditBatch {
            node: service.config.node,
            gap,
            records,
            cursor: AuditCursor::sign(self.after, service.ledger.lineage(), &service.config.identity),
            scanned,
            at_end,
            members: members.collect(),
            retired_members: retired.collect(),
            log_start: self.log_start,
        }))
    }

    /// Waits until there are synced records that were not read yet, or until `deadline`.
    async fn await_new_records(&mut self, deadline: Instant) -> Result<(), Error> {
        let service = &self.audit.service;
        let mut synced = service.audit_log.synced.subscribe();
        let mut stopping = service.stopping.subscribe();
        let read = self.after.offset;
        let has_more = pin!(synced.wait_for(|end| end.filter(|end| end.offset > read)));
        let stops = pin!(stopping.wait_for(|stops| stops.then_some(())));
        drop(runtime::timeout_at(deadline, select(has_more, stops)).await);

        if *service.stopping.borrow() {
            return Err(UnavailableReason::Stopping.into());
        }

        self.end = service.audit_log.readable_end().unwrap_or(self.end);
        Ok(())
    }

    /// Reads the next part. Also returns whether that part is the last one for now.
    async fn read_part(&mut self) -> Result<(LogPart, bool), Error> {
        let service = &self.audit.service;
        let _turn = service.limits.long_calls.await_admission(&self.reader).await?;
        let (tenant, audit_key) = {
            let opened = service.seal.unsealed_keys()?;
            let tenant = self.req.tenant.as_ref().map(|tenant| opened.keyring.tenant_tag(tenant));
            (tenant, opened.keyring.audit_key_numbers().max())
        };

        // A new root key comes with a new audit key, and so with new tags.
        if !self.req.subjects.is_empty() && self.filter_audit_key != audit_key {
            self.req.filter.tags = Some(self.audit.tags_of_texts(&self.req.subjects)?);
            self.filter_audit_key = audit_key;
        }

        let query = RecordQuery { filter: &self.req.filter, tenant, merge_period_ms: self.req.merge_period_ms };
        let part = service.audit_log.read_part(self.after, self.end, &service.config.identity, query).await?;
        self.after = part.after;
        let is_last = self.after.offset == self.end.offset || (part.is_past_end && !self.req.follow);
        Ok((part, is_last))
    }

    async fn attach_names(&mut self, records: Vec<AuditRecord>) -> Result<Vec<NamedRecord>, Error> {
        let records: Vec<Arc<AuditRecord>> = records.into_iter().map(Arc::new).collect();

        // The names in new records are usually cached, so a reader that has caught up rarely needs a lookup. The names in a backlog of
        // older records are not cached.
        let is_recent = |at: Instant| runtime::now().since(at) < NAME_LOOKUP_EVERY;
        let may_look_up = !self.has_caught_up || !self.names_looked_up_at.is_some_and(is_recent);
        let unknown = self.names.add_cached_and_find_unknown(&self.audit.service, &records)?;
        if may_look_up && !unknown.is_empty() {
            let _turn = self.audit.service.limits.long_calls.await_admission(&self.reader).await?;
            self.names.look_up(&self.audit.service, unknown).await?;
            self.names_looked_up_at = Some(runtime::now());
        }

        let mut named = self.names.attach_to(records);
        if let Some(tenant) = &self.req.tenant {
            for record in &mut named {
                record.tenant = Some(tenant.clone());
            }
        }
        Ok(named)
    }

    async fn authorize_again(&self) -> Result<(), Error> {
        let service = &self.audit.service;
        service.check_seal_state_permits_operation(Operation::ReadAudit)?;
        let limit = service.await_freshness(ReadOptions::default(), service.default_read_timeouts()).await?;
        drop(service.authorize::<ReadAudit>(
            &self.reader,
            self.req.tenant.clone(),
            &service.current_read_view(limit),
        )?);
        if service.is_still_fresh(limit) { Ok(()) } else { Err(UnavailableReason::Overloaded.into()) }
    }
}

fn names_other_tenant(text: &str, tenant: Option<&Segment>) -> bool {
    tenant.is_some_and(|tenant| subject::tenant_named_in(text).is_some_and(|named| named != *tenant))
}

impl From<ReadFailed> for Error {
    fn from(failure: ReadFailed) -> Error {
        match failure {
            ReadFailed::NotInLog => LOST_CURSOR.into(),
            ReadFailed::Log(AuditLogFailed::Broken(why)) => {
                tracing::error!(%why, "the audit log cannot be read");
                InternalError(
                    "a file of the audit log is missing or damaged; run `claviger audit verify` on this node's files",
                )
                .into()
            }
            ReadFailed::Log(why) => {
                tracing::error!(%why, "the audit log cannot be read");
                InternalError("the audit log cannot be read back").into()
            }
        }
    }
}
