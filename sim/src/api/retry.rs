//! Repeats a change under one request id until it is acknowledged, so that no earlier attempt can take effect later.

use super::ApiCall;
use crate::approvals::approve_pending_calls;
use crate::cluster::SimProcess;
use crate::simulation::Simulation;
use claviger_core::decide::IdempotencyKey;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::RequestId;
use claviger_env::disk::BoxFuture;
use claviger_server::service::{OptionalIdempotencyKey, RequestContext};
use std::sync::Arc;
use std::time::Duration;

impl ApiCall<'_> {
    /// Calls random nodes that support teams. Custodians approve the call if it waits. `on_answer` sees the error of
    /// each answer, or that it has none. Returns `None` when the load has ended.
    pub async fn retry_until_acknowledged<T, F>(
        &self,
        sim: &Arc<Simulation>,
        handler: F,
        on_answer: impl Fn(Option<&Error>),
    ) -> Option<T>
    where
        T: Send + 'static,
        F: for<'v> FnOnce(SimProcess, &'v RequestContext, OptionalIdempotencyKey) -> BoxFuture<'v, Result<T, Error>>,
        F: Clone + Send + 'static,
    {
        let idempotency_key = Some(IdempotencyKey::new(RequestId(self.prng.bytes()), b"a repeated change"));
        while !sim.is_load_over() {
            if let Some(&node) = self.prng.pick(&self.cluster.nodes_that_support_teams()) {
                let (handler, key) = (handler.clone(), idempotency_key.clone());
                let answer = self.run_on_node(node, move |process, ctx| handler(process, ctx, key)).await.answer;
                match answer.inspect(|answer| on_answer(answer.as_ref().err())) {
                    Some(Ok(done)) => return Some(done),
                    Some(Err(Error::InvalidRequest(InvalidRequest::Unapproved(..)))) => {
                        approve_pending_calls(sim, self.prng, self.operation).await;
                    }
                    Some(Err(_)) | None => {}
                }
            }
            tokio::time::sleep(Duration::from_millis(self.prng.in_range(200..2_000))).await;
        }
        None
    }
}
