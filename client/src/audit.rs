//! A node's audit log: `claviger.v1.Audit`.

use crate::audit_matches::AuditMatches;
use crate::call::Client;
use crate::error::{AttemptFailure, Error};
use crate::token_file::remove_deadline;
use claviger_proto::rpc::{self, Rpc};
use claviger_proto::v1::{self, audit_client::AuditClient};
use std::time::Duration;
use tonic::{Response, Streaming, transport::Channel};

/// Allows the node to merge similar records within a period. The value is the period in seconds.
const MERGE_HEADER: &str = "claviger-merge-seconds";
/// This header allows the node to shorten an audit record that repeats an earlier record.
const REPEATS_HEADER: &str = "claviger-repeats";

/// A stream of audit records. Dropping it ends the call.
pub struct AuditTail(Streaming<v1::TailAuditResponse>);

/// A stream of audit records in batches, each with a cursor. Dropping it ends the call.
pub struct AuditFeed(Streaming<v1::ReadAuditResponse>);

impl AuditFeed {
    /// Returns the next batch, which may have no records. Returns `None` at the end of the log, unless the call set `follow`. After an
    /// error, call [`Client::read_audit`] again at the same node, with the last cursor.
    pub async fn next(&mut self) -> Result<Option<v1::ReadAuditResponse>, Error> {
        self.0.message().await.map_err(|status| AttemptFailure::from_status(&status).into_error())
    }
}

impl AuditTail {
    /// Returns the next record. Returns `None` at the end of the log, unless the call set `follow`. A broken stream is not resumed,
    /// because records could be missing or repeated.
    pub async fn next(&mut self) -> Result<Option<v1::AuditPage>, Error> {
        loop {
            let message = self.0.message().await.map_err(|status| AttemptFailure::from_status(&status).into_error())?;
            match message {
                Some(v1::TailAuditResponse { page: Some(page), .. }) => return Ok(Some(page)),
                Some(v1::TailAuditResponse { page: None, .. }) => {} // a message that this release does not know
                None => return Ok(None),
            }
        }
    }
}

/// Each node has an audit log of its own. To read the log of a certain node, see [`Client::each`].
impl Client {
    /// Streams the last records (up to 1,000). With `follow`, it also streams each new record.
    ///
    /// The deadline applies only to opening the stream, which can then stay open for any time.
    pub async fn tail_audit(&self, last: u32, follow: bool) -> Result<AuditTail, Error> {
        let request = v1::TailAuditRequest { last, follow, search: None };
        let send = |channel: Channel, request: tonic::Request<v1::TailAuditRequest>| async move {
            Ok(AuditClient::new(channel).tail_audit(remove_deadline(request)).await?.map(AuditTail))
        };
        self.call_with_failover(rpc::TailAudit::RETRY, request, send).await
    }

    /// Returns the next matching records (1,000 or a few more), and the progress of the search. Call again with the returned
    /// `next_page_token` until the token is empty. The second value is `None` if the node's release cannot search.
    pub async fn search_audit(
        &self,
        search: v1::AuditSearch,
    ) -> Result<(Vec<v1::AuditPage>, Option<v1::AuditSearched>), Error> {
        let (matches, searched) = self.search_audit_page(search, None, false).await?;
        Ok((matches.collect(), searched))
    }

    /// Like [`Client::search_audit`], but faster if many records match. It returns about 10,000 records per call.
    ///
    /// A program that only counts calls should pass a `period` of whole seconds, which makes the search of a long log much faster still.
    /// The node may then merge similar records within each period (periods are counted from 1970). A merged record has the sum of the
    /// counts, and the number and time of the last original record. It has no revision, key versions, request id or context. Records of
    /// changes to access rights are never merged.
    pub async fn search_audit_in_bulk(
        &self,
        search: v1::AuditSearch,
        period: Option<Duration>,
    ) -> Result<(AuditMatches, Option<v1::AuditSearched>), Error> {
        self.search_audit_page(search, period, true).await
    }

    async fn search_audit_page(
        &self,
        search: v1::AuditSearch,
        period: Option<Duration>,
        allows_repeats: bool,
    ) -> Result<(AuditMatches, Option<v1::AuditSearched>), Error> {
        let request = v1::TailAuditRequest { search: Some(search), ..Default::default() };
        let send = |channel: Channel, mut request: tonic::Request<v1::TailAuditRequest>| async move {
            if allows_repeats {
                request.metadata_mut().insert(REPEATS_HEADER, 1_u32.into());
            }
            let mut answers = AuditClient::new(channel).tail_audit(allow_merging(request, period)).await?.into_inner();

            let mut page = SearchPage::default();
            while let Some(answer) = answers.message().await? {
                page.full.extend(answer.page);
                page.repeats.extend(answer.repeats);
                page.searched = answer.searched.or(page.searched);
            }
            Ok(Response::new(page))
        };

        let SearchPage { full, repeats, searched } =
            self.call_with_failover(rpc::TailAudit::RETRY, request, send).await?;
        Ok((AuditMatches::with_repeats(full, repeats)?, searched))
    }

    /// Streams the records from a cursor on, optionally only for one tenant. A cursor is valid only at the node that issued it. Needs
    /// feature level 7.
    ///
    /// The deadline applies only to opening the stream, which can then stay open for any time.
    pub async fn read_audit(&self, request: v1::ReadAuditRequest) -> Result<AuditFeed, Error> {
        self.read_audit_merged(request, None).await
    }

    /// Like [`Client::read_audit`], but lets the node merge similar records within each `period`, as
    /// [`Client::search_audit_in_bulk`] describes. The request must not set `follow` or `last`.
    pub async fn read_audit_merged(
        &self,
        request: v1::ReadAuditRequest,
        period: Option<Duration>,
    ) -> Result<AuditFeed, Error> {
        let send = |channel: Channel, request: tonic::Request<v1::ReadAuditRequest>| async move {
            let request = allow_merging(remove_deadline(request), period);
            Ok(AuditClient::new(channel).read_audit(request).await?.map(AuditFeed))
        };
        self.call_with_failover(rpc::ReadAudit::RETRY, request, send).await
    }

    /// Number of records in the log, and the hash at its head.
    pub async fn audit_head(&self) -> Result<v1::GetAuditHeadResponse, Error> {
        self.call(rpc::GetAuditHead, v1::GetAuditHeadRequest {}).await
    }
}

/// The answers to one call of a search.
#[derive(Default)]
struct SearchPage {
    full: Vec<v1::AuditPage>,
    repeats: Vec<v1::AuditRepeats>,
    searched: Option<v1::AuditSearched>,
}

fn allow_merging<T>(mut request: tonic::Request<T>, period: Option<Duration>) -> tonic::Request<T> {
    if let Some(period) = period {
        request.metadata_mut().insert(MERGE_HEADER, period.as_secs().into());
    }
    request
}
