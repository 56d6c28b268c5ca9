//! Lets the next log entry tell a follower of a commit. When writes follow each other closely, that saves half of Raft's messages.

use super::Types;
use claviger_core::name::NodeId;
use claviger_env::runtime::{self, Instant};
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Longest wait for the next entry.
const DELAY_MAX: Duration = Duration::from_millis(2);
/// A follower gets commits at once for this long after it has forwarded a change or asked for a read index.
const WAITING_PERIOD: Duration = Duration::from_millis(30);

type Request = AppendEntriesRequest<Types>;

/// For each follower, until when its callers may be waiting for commits.
#[derive(Clone, Default)]
pub(crate) struct CommitDelay(Arc<Mutex<BTreeMap<NodeId, Instant>>>);

impl CommitDelay {
    pub fn record_waiting_follower(&self, follower: NodeId) {
        self.0.lock().insert(follower, runtime::now() + WAITING_PERIOD);
    }

    fn is_waiting(&self, follower: NodeId) -> bool {
        self.0.lock().get(&follower).is_some_and(|until| runtime::now() < *until)
    }

    /// Leaves out a request without entries if another request follows soon. That one begins at the same entry, and has the same commit
    /// or a later one. openraft matches answers by log id, so it misses none.
    pub fn merge_commits(
        &self,
        follower: NodeId,
        requests: impl Stream<Item = Request> + Send + Unpin + 'static,
    ) -> BoxStream<'static, Request> {
        let merged = stream::unfold((self.clone(), requests.fuse()), move |(delay, mut requests)| async move {
            let mut request = requests.next().await?;

            if request.entries.is_empty()
                && !delay.is_waiting(follower)
                && let Ok(Some(next)) = runtime::timeout(DELAY_MAX, requests.next()).await
            {
                request = next;
            }

            Some((request, (delay, requests)))
        });
        merged.boxed()
    }
}
