//! A node that reads without a read index: once a peer has confirmed one, the node replays that answer and never asks again.

use bytes::Bytes;
use claviger_env::disk::BoxFuture;
use claviger_env::network::{Frame, FrameKind, Network, PeerCallFailed, PeerResponse};
use claviger_proto::peer::v1::{BarrierReply, barrier_reply::Verdict};
use parking_lot::Mutex;
use prost::Message;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

struct ReplayingNetwork {
    inner: Arc<dyn Network>,
    /// By address and request.
    confirmations: Arc<Mutex<BTreeMap<(String, Bytes), PeerResponse>>>,
}

pub fn wrap_to_replay_read_index(inner: Arc<dyn Network>) -> Arc<dyn Network> {
    Arc::new(ReplayingNetwork { inner, confirmations: Arc::default() })
}

impl Network for ReplayingNetwork {
    fn call(
        &self,
        to: &str,
        frame: Frame,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerCallFailed>> {
        if frame.kind != FrameKind::ReadIndex {
            return self.inner.call(to, frame, deadline);
        }
        let (request, confirmations) = ((to.to_owned(), frame.body.clone()), self.confirmations.clone());
        if let Some(answer) = confirmations.lock().get(&request) {
            return Box::pin(std::future::ready(Ok(answer.clone())));
        }
        let call = self.inner.call(to, frame, deadline);
        Box::pin(async move {
            let answer = call.await?;
            let verdict = BarrierReply::decode(answer.body.clone()).map(|reply| reply.verdict());
            if matches!(verdict, Ok(Verdict::Confirmed | Verdict::Follows)) {
                confirmations.lock().insert(request, answer.clone());
            }
            Ok(answer)
        })
    }
}
