//! Searches this node's audit log for `TailAudit`, page by page.

use super::repeats::{RepeatedRecord, split_off_repeats};
use super::{AuditManager, AuditTailState};
use crate::audit::query::RecordQuery;
use crate::audit::read::ReadFailed;
use crate::audit::{FoundRecords, LogStart, SearchCursor};
use crate::service::{Admission, ReadOptions, RequestContext};
use claviger_core::audit::RecordFilter;
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::name::NodeId;
use claviger_core::policy::Cluster;
use claviger_core::policy::action::TailAudit;
use claviger_env::runtime;
use std::num::NonZeroU64;
use std::sync::Arc;

pub enum TailRequest {
    /// The newest records.
    Last {
        /// At most this many.
        last: usize,
        /// Whether to continue with each new record.
        follow: bool,
    },
    /// Records of any age.
    Search(Box<SearchRequest>),
}

/// A search of the audit log by names, not by tags.
pub struct SearchRequest {
    /// The conditions that each record must match. The search fills in the tags from `subjects`.
    pub filter: RecordFilter,
    /// If this list is not empty, each record must be about one of these subjects.
    pub subjects: Vec<String>,
    /// Where the previous page of results ended.
    pub cursor: Option<SearchCursor>,
    /// If set, similar records may be merged within each period of this length.
    pub merge_period_ms: Option<NonZeroU64>,
    /// Allows larger pages, which list similar records as repeats.
    pub allows_repeats: bool,
}

/// How far a search has come.
pub struct SearchProgress {
    /// The node whose log is searched.
    pub node: NodeId,
    /// How many records were checked.
    pub records_scanned: u64,
    /// Where to continue, if there may be more.
    pub next: Option<SearchCursor>,
    /// The matching records that repeat an earlier record, and are therefore sent in a short form.
    pub repeats: Vec<RepeatedRecord>,
    /// Where the audit log begins. This is set only on the first and the last page.
    pub log_start: Option<LogStart>,
}

impl AuditManager {
    pub(super) async fn search_audit(&self, ctx: &RequestContext, req: SearchRequest) -> Result<AuditTailState, Error> {
        let search_admission = self.await_callers_search_admission(ctx).await?;
        let (_admission, read_view) = self.service.admit_long_call_with_read_view(ctx, ReadOptions::default()).await?;
        drop(self.service.authorize::<TailAudit>(ctx.caller()?, Cluster, &read_view)?);
        drop(read_view);

        if req.cursor.is_some_and(|cursor| !cursor.may_belong_to_node(self.service.config.node)) {
            return Err(InvalidRequest::BadRequest(
                "the page token comes from another node; send it to that node, or search again without it",
            )
            .into());
        }

        let tags = if req.subjects.is_empty() { None } else { Some(self.tags_of_texts(&req.subjects)?) };
        let filter = RecordFilter { tags, ..req.filter };
        let query = RecordQuery { filter: &filter, tenant: None, merge_period_ms: req.merge_period_ms };
        let found = self
            .service
            .audit_log
            .search(query, req.cursor, req.allows_repeats, &self.service.config.identity)
            .await
            .map_err(ReadFailed::Log)?;
        let FoundRecords { records, records_scanned, next } = found;

        // The last page also reports the start of the log, because files may be removed during a long search.
        let log_start = (req.cursor.is_none() || next.is_none()).then(|| self.find_log_start()).transpose()?;

        let (records, repeats) = if req.allows_repeats { split_off_repeats(records) } else { (records, Vec::new()) };
        let named_records =
            self.resolve_tags_and_attach_names(records.into_iter().map(Arc::new).collect()).await?.into();

        // The search may have taken long. The caller gets the names only if it may still read the log.
        ctx.bind_answer_to_read_view(&self.service.await_view_and_authorize_cluster_call::<TailAudit>(ctx).await?);

        let progress =
            Some(SearchProgress { node: self.service.config.node, records_scanned, next, repeats, log_start });
        Ok(AuditTailState {
            records: named_records,
            next: 0,
            follow: None,
            reader: ctx.caller()?.clone(),
            search_progress: progress,
            _admission: Some(search_admission),
        })
    }

    pub(super) fn find_log_start(&self) -> Result<LogStart, ReadFailed> {
        let service = &self.service;
        Ok(service.audit_log.find_log_start(service.env.clock.now(), &service.config.identity)?)
    }

    /// Waits until the caller is below its limit of concurrent searches. A search counts until its response is sent.
    pub(super) async fn await_callers_search_admission(&self, ctx: &RequestContext) -> Result<Admission, Error> {
        let entering = self.searches.await_admission(ctx.caller()?);
        Ok(runtime::timeout(self.service.config.request_wait, entering)
            .await
            .map_err(|_| UnavailableReason::Overloaded)??)
    }
}
