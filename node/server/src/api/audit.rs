//! Access to the audit log of the node that receives the call: `claviger.v1.Audit`.

use super::{GrpcResult, convert::*, status, stream};
use crate::audit_manager::{AuditFeed, AuditTailState};
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, audit_server::Audit};
use futures_util::StreamExt;
use futures_util::stream::iter;
use std::pin::Pin;
use tonic::{Request, Status};

type AuditRecordStream = Pin<Box<dyn futures_util::Stream<Item = Result<v1::TailAuditResponse, Status>> + Send>>;
type AuditBatchStream = Pin<Box<dyn futures_util::Stream<Item = Result<v1::ReadAuditResponse, Status>> + Send>>;

implement_service! {
    Audit {
        GetAuditHead get_audit_head: parse_empty => audit.get_audit_head => get_audit_head_response;
    }

    type TailAuditStream = AuditRecordStream;
    type ReadAuditStream = AuditBatchStream;

    async fn tail_audit(&self, request: Request<v1::TailAuditRequest>) -> GrpcResult<AuditRecordStream> {
        let headers = parse_audit_headers(request.metadata());
        let (ctx, req) = self.begin_request(request, Operation::TailAudit);
        let parse = || parse_tail_audit(req, headers?);
        let answer = async { self.audit.tail_audit(ctx.authenticated()?, parse()?).await }.await;
        let audit = self.audit.clone();
        let to_stream = |mut tail: AuditTailState| -> AuditRecordStream {
            let end = iter(tail.search_progress.take().into_iter().flat_map(audit_search_end_responses).map(Ok));
            let records = stream::stream_audit_tail_records(audit, tail)
                .map(|record| record.map(audit_record_response).map_err(status::from_error));
            Box::pin(records.chain(end))
        };
        self.audit_and_respond(ctx, answer.map(to_stream)).await
    }

    async fn read_audit(&self, request: Request<v1::ReadAuditRequest>) -> GrpcResult<AuditBatchStream> {
        let headers = parse_audit_headers(request.metadata());
        let (ctx, req) = self.begin_request(request, Operation::ReadAudit);
        let parse = || parse_read_audit(req, headers?);
        let answer = async { self.audit.read_audit(ctx.authenticated()?, parse()?).await }.await;
        let to_stream = |feed: AuditFeed| -> AuditBatchStream {
            let batches = stream::audit_batches(feed);
            Box::pin(batches.map(|batch| batch.map(read_audit_response).map_err(status::from_error)))
        };
        self.audit_and_respond(ctx, answer.map(to_stream)).await
    }
}
