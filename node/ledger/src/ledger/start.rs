//! How a ledger starts: what is read and checked first, and which tasks run from then on.

use super::{Ledger, Parts};
use crate::background::Keeper;
use crate::connectivity::Connectivity;
use crate::corruption_checker::CorruptionChecker;
use crate::discovery::Discovery;
use crate::install::Installer;
use crate::leaders::Leaders;
use crate::machine::{LoadFailed, Machine, lineage_of, readable_level};
use crate::membership_reconciler::MembershipReconciler;
use crate::node_files::{Found, NodeFiles};
use crate::old_keys::OldKeys;
use crate::peer_handler::PeerHandler;
use crate::peers::Peers;
use crate::propose::Proposer;
use crate::purge::{Bounds, Purger};
use crate::raft::Raft;
use crate::raft::log::Log;
use crate::raft::network::Links;
use crate::raft::snapshot_receiver::SnapshotReceiver;
use crate::raft::store::{SharedState, Store};
use crate::read_index::ReadIndex;
use crate::rollback_check::{Memory, RollbackCheck};
use crate::state_copy::StateCopy;
use crate::types::{Env, Fatal, LedgerConfig, Observer, StartFailed, Timings};
use crate::watermark::{WatermarkWriter, compare};
use crate::{Halt, recovery};
use claviger_core::custody::recovery_grant::SignedRecoveryGrant;
use claviger_core::name::DiskId;
use claviger_env::entropy::fresh;
use claviger_env::runtime;
use claviger_env::watch;
use openraft::{Config, SnapshotPolicy};
use openraft_rt::WatchReceiver;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

impl Ledger {
    /// Reads the disk, verifies it, and starts Raft. `observer` may be called before this returns.
    pub async fn start(config: LedgerConfig, env: Env, observer: Arc<dyn Observer>) -> Result<Ledger, StartFailed> {
        let halt = Halt::new(observer.clone());
        // Check the feature level first: everything else may have formats that this release does not know.
        let bank = StateCopy::current(&*env.disk).map_err(not_loaded)?;
        readable_level(&bank.of(env.disk.clone())).map_err(not_loaded)?;
        let (files, log, mandate) = open_disk(&config, &env, &halt).await?;
        let lineage = files.genesis().as_ref().map(lineage_of);
        let bank = StateCopy::current(&*env.disk).map_err(not_loaded)?;
        let machine = Machine::load(&bank.of(env.disk.clone()), lineage).map_err(not_loaded)?;
        let (disk, chunk_bytes) = (env.disk.clone(), config.timings.snapshot_chunk_bytes);
        let store = Store::open(disk, log.clone(), machine, observer, halt.clone(), chunk_bytes).map_err(not_loaded)?;
        if log.purged() > store.last() {
            return Err(StartFailed::Damaged("the state is older than the beginning of Raft's log"));
        }
        let shared_state = store.shared_state();
        let snapshot_receiver =
            SnapshotReceiver::open(env.disk.clone(), shared_state.clone()).await.map_err(StartFailed::Disk)?;
        let (node, disk, addresses) = (config.node, files.disk_id(), config.addresses.clone());
        let own = (node, disk, config.feature_level);
        let peers = Peers::new(own, env.network.clone(), addresses, files.genesis(), mandate, shared_state.clone());
        let peers = Arc::new(peers);
        if let Some(ahead) = files.chain()? {
            peers.run_ahead(ahead);
        }
        files.announced()?.into_iter().for_each(|said| peers.remember_address(said));
        let raft_config = raft_config(&config)?;
        let memory = Arc::new(Memory::load(env.disk.clone(), lineage).map_err(not_loaded)?);
        let links = Links {
            peers: peers.clone(),
            log: log.clone(),
            shared_state: shared_state.clone(),
            memory: memory.clone(),
        };
        let raft = Raft::new(node.0, raft_config, links, log.clone(), store).await;
        let raft = raft.map_err(|fatal| StartFailed::Raft(fatal.to_string()))?;
        let start = (files.incarnation(), fresh(&*env.entropy).spend());
        let answered = watch::channel(false).0;
        let rollback_check = RollbackCheck {
            peers: peers.clone(),
            raft: raft.clone(),
            log: log.clone(),
            memory,
            halt: halt.clone(),
            start,
            answered,
        };
        let parts = Parts::new(
            config,
            env,
            files,
            peers,
            raft,
            log,
            shared_state,
            snapshot_receiver,
            Arc::new(rollback_check),
            halt,
        );
        parts.begin();
        Ok(Ledger(Arc::new(parts)))
    }
}

impl Parts {
    #[allow(clippy::too_many_arguments, reason = "the one place where a ledger is put together")]
    pub(super) fn new(
        config: LedgerConfig,
        env: Env,
        files: NodeFiles,
        peers: Arc<Peers>,
        raft: Raft,
        log: Log,
        shared_state: Arc<SharedState>,
        snapshot_receiver: SnapshotReceiver,
        rollback_check: Arc<RollbackCheck>,
        halt: Halt,
    ) -> Parts {
        let timings = config.timings;
        let limit = Duration::from_millis(timings.election_max_ms);
        let standing = (peers.clone(), raft.clone(), log.clone(), shared_state.clone());
        let read_index = Arc::new(ReadIndex::new(standing, env.clock.clone(), limit));
        let proposer = Arc::new(Proposer::new(peers.clone(), raft.clone(), shared_state.clone()));
        let corruption_checker =
            CorruptionChecker { peers: peers.clone(), raft: raft.clone(), shared_state: shared_state.clone() };
        let corruption_checker = Arc::new(corruption_checker);
        let disk = env.disk.clone();
        let seen = (shared_state.view.read().revision().cluster_time, env.clock.awake_and_asleep());
        let keeper = Arc::new(Keeper {
            proposer: proposer.clone(),
            raft: raft.clone(),
            shared_state: shared_state.clone(),
            corruption_checker: corruption_checker.clone(),
            env,
            timings,
            seen: Mutex::new(seen),
            checked: Mutex::new(0),
            looked: Mutex::new(0),
        });
        let files = Arc::new(files);
        let discovery = Arc::new(Discovery {
            peers: peers.clone(),
            shared_state: shared_state.clone(),
            log: log.clone(),
            raft: raft.clone(),
            leaders: Leaders::new(),
            files: files.clone(),
            halt: halt.clone(),
            looking_back: tokio::sync::Mutex::default(),
            asking_back: tokio::sync::Mutex::default(),
            member_answers: Mutex::default(),
        });
        let (ear_peers, ear_raft, ear_barrier) = (peers.clone(), raft.clone(), read_index.clone());
        let handler = PeerHandler {
            peers: ear_peers,
            raft: ear_raft,
            installer: Installer::new(raft.clone(), log.clone()),
            read_index: ear_barrier,
            corruption_checker,
            rollback_check: rollback_check.clone(),
            snapshot_receiver: snapshot_receiver.clone(),
            discovery: discovery.clone(),
            connectivity: Arc::new(Connectivity::new(peers.clone(), raft.clone())),
            unfounded: AtomicU64::new(0),
        };
        let (disk, handler, pinning, tasks) =
            (disk, Arc::new(handler), tokio::sync::Mutex::default(), Mutex::default());
        Parts {
            config,
            disk,
            files,
            peers,
            raft,
            log,
            shared_state,
            snapshot_receiver,
            discovery,
            proposer,
            read_index,
            keeper,
            handler,
            rollback_check,
            halt,
            pinning,
            tasks,
        }
    }

    fn begin(&self) {
        let (read_index, proposer, keeper) = (self.read_index.clone(), self.proposer.clone(), self.keeper.clone());
        let (metrics, log, halt) = (self.raft.metrics(), self.log.clone(), self.halt.clone());
        let (raft, shared_state, peers) = (self.raft.clone(), self.shared_state.clone(), self.peers.clone());
        let reconciler = Arc::new(MembershipReconciler { raft, shared_state, peers });
        let purger = Purger {
            raft: self.raft.clone(),
            log: self.log.clone(),
            shared_state: self.shared_state.clone(),
            snapshot_receiver: self.snapshot_receiver.clone(),
            bounds: Bounds::of(&self.config.timings),
        };
        let old_keys = OldKeys {
            raft: self.raft.clone(),
            log: self.log.clone(),
            shared_state: self.shared_state.clone(),
            disk: self.disk.clone(),
            quiet: Duration::from_millis(self.config.timings.old_keys_quiet_ms),
        };
        *self.tasks.lock() = vec![
            runtime::spawn(purger.run()),
            runtime::spawn(old_keys.run()),
            runtime::spawn(self.log.clone().keep_marked()),
            runtime::spawn(self.rollback_check.clone().ask()),
            runtime::spawn(self.rollback_check.clone().remember()),
            runtime::spawn(read_index.run()),
            runtime::spawn(proposer.run()),
            runtime::spawn(keeper.run()),
            runtime::spawn(reconciler.run()),
            runtime::spawn(self.discovery.clone().run()),
            runtime::spawn(self.handler.connectivity.clone().run()),
            runtime::spawn(guard(metrics, log, halt)),
        ];
    }
}

/// Opens the data folder. Nothing is written to it before the durable watermark was compared with the tables.
async fn open_disk(
    config: &LedgerConfig,
    env: &Env,
    halt: &Halt,
) -> Result<(NodeFiles, Log, Option<SignedRecoveryGrant>), StartFailed> {
    let disk = &env.disk;
    let mut found = Found::read(config, &**disk)?;
    let watermarks = Arc::new(WatermarkWriter::open(disk.clone())?);
    let open = || Log::open(disk.clone(), watermarks.clone(), halt.clone()).map_err(not_opened);
    let mut log = open()?;
    compare(found.disk(), watermarks.found(), log.reach())?;
    let (mandate, now) = recovery::carry_out(disk, config.node, found.pinned(), &log, env.clock.now()).await?;
    if now {
        tracing::warn!("this node is the only voter from now on, by the custodians' mandate");
        (found, log) = (Found::read(config, &**disk)?, open()?);
    }
    let new = DiskId(fresh(&*env.entropy).spend());
    let (id, abandoned) = (found.disk().map_or(new, |(id, _)| id), found.abandoned());
    watermarks.prepare(id, abandoned || found.disk().is_none()).await.map_err(StartFailed::Disk)?;
    let files = NodeFiles::take(found, config.node, id, disk.clone()).await.map_err(StartFailed::Disk)?;
    if abandoned {
        log = open()?;
    }
    watermarks.begin(files.incarnation(), log.reach()).await.map_err(StartFailed::Disk)?;
    Ok((files, log, mandate))
}

/// Halts the node when Raft stops by itself.
async fn guard(
    mut metrics: impl WatchReceiver<crate::raft::Watch, openraft::RaftMetrics<crate::raft::Types>>,
    log: Log,
    halt: Halt,
) {
    let died = metrics.wait_until(|m| m.running_state.is_err()).await;
    // A closed log refuses appends, which stops Raft.
    if log.closed() {
        return halt.halt(Fatal::Abandoned);
    }
    let why = match died.map(|m| m.running_state) {
        Ok(Err(fatal)) => fatal.to_string(),
        Ok(Ok(())) | Err(_) => "its task is gone".into(),
    };
    halt.halt(Fatal::Raft(why));
}

/// openraft's election timeout, in milliseconds, with which a follower asks for votes after a silence within the configured
/// range. openraft adds the leader's lease, which is as long as the longest timeout. A candidate waits for votes only as long as
/// the shortest timeout, and a voter syncs its disk twice before it answers: so the shortest is close to the longest.
fn stands_after(timings: &Timings) -> Range<u64> {
    let (least, most) = (timings.election_min_ms, timings.election_max_ms);
    let (middle, spread) = ((least + most) / 2, most.saturating_sub(least) / 6);
    let longest = (middle + spread) / 2;
    let shortest = (longest - spread).max(timings.heartbeat_ms + 1);
    shortest..longest.max(shortest + 1)
}

fn raft_config(config: &LedgerConfig) -> Result<Arc<Config>, StartFailed> {
    let Timings { heartbeat_ms, election_max_ms, .. } = config.timings;
    let stands_after = stands_after(&config.timings);
    let raft = Config {
        cluster_name: config.cluster.to_string(),
        heartbeat_interval: heartbeat_ms,
        election_timeout_min: stands_after.start,
        election_timeout_max: stands_after.end,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(config.timings.snapshot_entries),
        // `purge.rs` decides how much is kept.
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: config.timings.snapshot_entries,
        enable_pre_vote: Some(true),
        // The rollback check enables elections, once other nodes have reported what they know of this disk.
        enable_elect: false,
        // Read index rounds rely on this: after a restart, a leader no longer knows which commits it has told others.
        enable_leader_restore: Some(false),
        quorum_loss_probe_interval: Some(2 * election_max_ms),
        ..Config::default()
    };
    raft.validate().map(Arc::new).map_err(|e| StartFailed::Config(e.to_string()))
}

pub(crate) fn not_loaded(failed: LoadFailed) -> StartFailed {
    match failed {
        LoadFailed::Disk(failed) => StartFailed::Disk(failed),
        LoadFailed::Damaged(what) => StartFailed::Damaged(what),
        LoadFailed::NewerRelease(found) => StartFailed::NewerRelease(found),
    }
}

fn not_opened(fatal: Fatal) -> StartFailed {
    match fatal {
        Fatal::Disk(failed) => StartFailed::Disk(failed),
        Fatal::Damaged(what) => StartFailed::Damaged(what),
        Fatal::NewerRelease(found) => StartFailed::NewerRelease(found),
        other @ (Fatal::Diverged { .. }
        | Fatal::Outvoted { .. }
        | Fatal::TruncatedApplied { .. }
        | Fatal::RolledBack(_)
        | Fatal::Raft(_)
        | Fatal::Abandoned
        | Fatal::Retired
        | Fatal::Torn { .. }
        | Fatal::Forked { .. }
        | Fatal::Rehearsal
        | Fatal::Mandated) => StartFailed::Raft(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_stands_after_a_silence_within_what_is_wanted() {
        let of = |heartbeat_ms, election_min_ms, election_max_ms| {
            let after = stands_after(&Timings { heartbeat_ms, election_min_ms, election_max_ms, ..Timings::default() });
            // The leader's lease plus the election timeout.
            (after.end + after.start, after.end + after.end)
        };
        assert_eq!([of(100, 300, 600), of(100, 500, 800), of(100, 900, 1_000)], [(450, 500), (650, 700), (950, 966)]);
        // The narrowest range that a configuration may set.
        assert_eq!([of(10, 20, 25), of(100, 200, 250)], [(23, 24), (224, 232)]);
    }
}
