//! The audit log of the node that is asked: `claviger.v1.Audit`.

use super::{GrpcApi, Reply, convert, status, stream};
use crate::audit::Tail;
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, audit_server::Audit};
use futures_util::StreamExt;
use futures_util::stream::iter;
use std::pin::Pin;
use tonic::{Request, Status, async_trait};

type Pages = Pin<Box<dyn futures_util::Stream<Item = Result<v1::TailAuditResponse, Status>> + Send>>;

#[async_trait]
impl Audit for GrpcApi {
    type TailAuditStream = Pages;

    async fn tail_audit(&self, request: Request<v1::TailAuditRequest>) -> Reply<Pages> {
        let (ctx, req) = self.admit(request, Operation::TailAudit);
        let answer = async { self.audit.tail_audit(ctx.known()?, convert::tail_audit(req)?).await }.await;
        let audit = self.audit.clone();
        let pages = |mut tail: Tail| -> Pages {
            let end = iter(tail.searched.take().map(|searched| Ok(convert::searched_out(searched))));
            let pages = stream::pages(audit, tail).map(|page| page.map(convert::page_out).map_err(status::of));
            Box::pin(pages.chain(end))
        };
        self.close(ctx, answer.map(pages)).await
    }

    async fn get_audit_head(&self, request: Request<v1::GetAuditHeadRequest>) -> Reply<v1::GetAuditHeadResponse> {
        let (ctx, req) = self.admit(request, Operation::GetAuditHead);
        let answer = async {
            let head = self.audit.get_audit_head(ctx.known()?, convert::get_audit_head(req)?).await;
            head.map(convert::get_audit_head_done)
        };
        let answer = answer.await;
        self.close(ctx, answer).await
    }
}
