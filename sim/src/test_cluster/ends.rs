//! Checks nodes that exit or fail to start. Each must give a reason that an injected fault explains.

use super::dwelling::Dwelling;
use super::{Life, RETIRES, TestCluster};
use crate::invariants::Invariant;
use claviger_core::name::NodeId;
use claviger_env::runtime::Context;
use claviger_server::StartFailed;
use std::sync::Arc;

/// Part of a node's message when its stored state does not match its hash.
const HASH_DIFFERS: &str = "the state does not match its hash";
/// Part of a node's message when it detects a disk rollback.
const WENT_BACK: &str = "went back in time";
/// Part of a node's message when it meets another node that was recovered separately.
const TORN: &str = "two nodes have each begun";

impl TestCluster {
    /// Cleans up after a failed start, and checks that a fault explains the error.
    pub(super) fn not_started(&self, id: NodeId, context: &Context, why: &StartFailed) {
        self.hub.leave(&self.address(id));
        context.kill();
        // The process has exited. Clear the disk's errors, so that the next start can write again.
        self.disk(id).crash();
        self.trace.tell(id.0, &format!("fails to start: {why}"));
        let by_disk = why.to_string().contains("the disk failed");
        let (good, for_good) = self.dwellings.lock().get_mut(&id).map_or((false, false), |dwelling| {
            dwelling.nascent = None;
            let set_back = dwelling.set_back && why.to_string().contains(WENT_BACK);
            let astray = dwelling.astray.is_some() && why.to_string().contains(HASH_DIFFERS);
            (dwelling.hurt || astray || (dwelling.excused && by_disk), astray || set_back)
        });
        if for_good {
            self.lose(id, &why.to_string());
        }
        self.board
            .expect(Invariant::Sound, good, || format!("node {id} fails to start, and no fault explains it: {why}"));
    }

    /// Spawns a task that waits for the node to exit, as the daemon does, and then takes the process down.
    pub(super) fn watch(self: &Arc<Self>, life: Life) {
        let (cluster, (said, saying)) = (self.clone(), tokio::sync::oneshot::channel());
        let node = life.node.clone();
        // This runs in the node's context, so that a power cut drops its reference to the node.
        drop(life.context.spawn(async move { said.send(node.ended().await.why) }));
        let (id, context) = (life.id, Arc::downgrade(&life.context));
        tokio::spawn(async move {
            let Ok(why) = saying.await else { return };
            if context.upgrade().is_some_and(|context| !context.is_dead()) {
                cluster.ended(id, &why);
                cluster.crash(id).await;
            }
        });
    }

    fn ended(&self, id: NodeId, why: &str) {
        self.trace.tell(id.0, &format!("exits: {why}"));
        let is = |what: fn(&Dwelling) -> bool| self.dwellings.lock().get(&id).is_some_and(what);
        let removed = why.contains("was removed from its cluster");
        let leaves = removed && is(|d| d.lost.as_deref() == Some(RETIRES));
        if leaves || (why.contains("given their mandate") && is(|d| d.inherits)) {
            return;
        }
        if removed && is(|d| d.back) {
            self.change(id, |dwelling| dwelling.back = false);
            return self.lose(id, RETIRES);
        }
        if why.contains(TORN) && is(|d| d.torn) {
            return self.lose(id, why);
        }
        if why.contains(WENT_BACK) && is(|d| d.set_back) {
            return self.lose(id, why);
        }
        let by_disk = why.contains("the disk failed") || why.contains("Raft stopped") || why.contains("data folder");
        if why.contains("differs from the cluster's") || why.contains(HASH_DIFFERS) {
            self.board.expect(Invariant::States, is(|d| d.astray.is_some()), || format!("node {id} exited: {why}"));
            // After a restart it refuses to run, unless the flip had not reached its disk.
            return;
        }
        let good = by_disk && is(|d| d.excused);
        self.board.expect(Invariant::Sound, good, || format!("node {id} exited, and no fault explains it: {why}"));
    }
}
