//! How a ledger starts: what is read and checked first, and which tasks run from then on.

use super::{Ledger, LedgerParts};
use crate::background::BackgroundTasks;
use crate::connectivity::Connectivity;
use crate::corruption_checker::CorruptionChecker;
use crate::discovery::Discovery;
use crate::divergence::DivergenceCheck;
use crate::hand_over::HandOver;
use crate::install::SnapshotInstaller;
use crate::leader_exit::LeaderExitWatch;
use crate::leader_tracker::LeaderTracker;
use crate::machine::{LoadFailed, StateMachine, compute_lineage, read_supported_feature_level};
use crate::membership_reconciler::MembershipReconciler;
use crate::node_files::{FolderContents, NodeFiles};
use crate::old_keys::OldKeyRemover;
use crate::peer_handler::LedgerFrameHandler;
use crate::peers::{LocalMember, Peers};
use crate::propose::Proposer;
use crate::purge::{PurgeBounds, Purger};
use crate::raft::Raft;
use crate::raft::log::RaftLog;
use crate::raft::network::RaftClientFactory;
use crate::raft::shared_state::SharedState;
use crate::raft::snapshot_receiver::SnapshotReceiver;
use crate::raft::store::StateMachineStore;
use crate::read_index::ReadIndex;
use crate::recovery::MandateProgress;
use crate::rollback_check::{DiskFactsStore, NodeStart, RollbackCheck};
use crate::state_copy::StateCopy;
use crate::types::{FatalError, LedgerConfig, LedgerEnv, LedgerEventObserver, LedgerTimings, StartFailed};
use crate::watermark::{WatermarkWriter, check_disk_against_watermark};
use crate::write_behind::WriteBehindDisk;
use crate::{HaltHandle, recovery};
use claviger_core::custody::mandate::SignedMandate;
use claviger_core::name::DiskId;
use claviger_env::entropy::draw_fresh;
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
    pub async fn start(
        config: LedgerConfig,
        env: LedgerEnv,
        observer: Arc<dyn LedgerEventObserver>,
    ) -> Result<Ledger, StartFailed> {
        let halt = HaltHandle::new(observer.clone());
        let write_behind = Arc::new(WriteBehindDisk::new(env.disk));
        let env = LedgerEnv { disk: write_behind.clone(), ..env };

        // Check the feature level first: everything else may have formats that this release does not know.
        let state_copy = StateCopy::read_current_from_disk(&*env.disk).map_err(load_error_to_start_error)?;
        read_supported_feature_level(&state_copy.reader(env.disk.clone())).map_err(load_error_to_start_error)?;

        let DataFolder { files, log, mandate } = open_data_folder_and_log(&config, &env, &halt).await?;
        let lineage = files.pinned_genesis().as_ref().map(compute_lineage);
        let state_copy = StateCopy::read_current_from_disk(&*env.disk).map_err(load_error_to_start_error)?;
        let machine = StateMachine::load_and_verify(&state_copy.reader(env.disk.pin_view()), lineage)
            .map_err(load_error_to_start_error)?;
        let disk = write_behind.clone();
        let chunk_bytes = config.timings.snapshot_chunk_bytes;
        let store = StateMachineStore::open(disk, log.clone(), machine, observer, halt.clone(), chunk_bytes)
            .map_err(load_error_to_start_error)?;
        if log.last_purged() > store.last_applied() {
            return Err(StartFailed::Damaged("the state is older than the beginning of Raft's log".into()));
        }

        let shared_state = store.shared_state();
        let snapshot_receiver =
            SnapshotReceiver::open(env.disk.clone(), shared_state.clone()).await.map_err(StartFailed::Disk)?;

        let own = LocalMember { node: config.node, disk: files.disk_id(), supported_level: config.feature_level };
        let addresses = config.addresses.clone();
        let peers =
            Peers::new(own, env.network.clone(), addresses, files.pinned_genesis(), mandate, shared_state.clone());
        let peers = Arc::new(peers);
        if let Some(newer_chain) = files.load_chain()? {
            peers.set_chain_if_newer(newer_chain);
        }
        for announcement in files.load_announcements()? {
            peers.restore_persisted_announcement(announcement);
        }

        let raft_config = raft_config(&config)?;
        let memory = Arc::new(DiskFactsStore::load(env.disk.clone(), lineage).map_err(load_error_to_start_error)?);
        let network = RaftClientFactory {
            peers: peers.clone(),
            log: log.clone(),
            shared_state: shared_state.clone(),
            memory: memory.clone(),
            missed_heartbeats: Default::default(),
        };
        let raft = Raft::new(config.node.0, raft_config, network, log.clone(), store).await;
        let raft = raft.map_err(|fatal| StartFailed::Raft(fatal.to_string()))?;

        let start = NodeStart { number: files.start_count(), nonce: draw_fresh(&*env.entropy).into_bytes() };
        let passed = watch::channel(false).0;
        let rollback_check = RollbackCheck {
            peers: peers.clone(),
            raft: raft.clone(),
            log: log.clone(),
            memory,
            halt: halt.clone(),
            start,
            passed,
        };

        let parts = LedgerParts::new(
            config,
            env,
            write_behind,
            files,
            peers,
            raft,
            log,
            shared_state,
            snapshot_receiver,
            Arc::new(rollback_check),
            halt,
        );
        parts.spawn_tasks();
        Ok(Ledger(Arc::new(parts)))
    }
}

impl LedgerParts {
    #[allow(clippy::too_many_arguments, reason = "the one place where a ledger is put together")]
    pub(super) fn new(
        config: LedgerConfig,
        env: LedgerEnv,
        disk: Arc<WriteBehindDisk>,
        files: NodeFiles,
        peers: Arc<Peers>,
        raft: Raft,
        log: RaftLog,
        shared_state: Arc<SharedState>,
        snapshot_receiver: SnapshotReceiver,
        rollback_check: Arc<RollbackCheck>,
        halt: HaltHandle,
    ) -> LedgerParts {
        let timings = config.timings;
        let limit = Duration::from_millis(timings.election_max_ms);
        let read_index =
            ReadIndex::new(peers.clone(), raft.clone(), log.clone(), shared_state.clone(), env.clock.clone(), limit);
        let read_index = Arc::new(read_index);

        let proposer = Arc::new(Proposer::new(peers.clone(), raft.clone(), shared_state.clone()));
        let corruption_checker =
            CorruptionChecker { peers: peers.clone(), raft: raft.clone(), shared_state: shared_state.clone() };
        let corruption_checker = Arc::new(corruption_checker);

        let seen = (shared_state.view.read().applied_position().cluster_time, env.clock.boottime());
        let background_tasks = Arc::new(BackgroundTasks {
            proposer: proposer.clone(),
            raft: raft.clone(),
            shared_state: shared_state.clone(),
            corruption_checker: corruption_checker.clone(),
            env,
            timings,
            last_seen_time: Mutex::new(seen),
            last_checkpoint_index: Mutex::new(0),
            next_self_check_index: Mutex::new(0),
        });

        let files = Arc::new(files);
        let discovery = Arc::new(Discovery {
            peers: peers.clone(),
            shared_state: shared_state.clone(),
            log: log.clone(),
            raft: raft.clone(),
            leaders: LeaderTracker::new(),
            files: files.clone(),
            halt: halt.clone(),
            split_check_lock: tokio::sync::Mutex::default(),
            unknown_node_lock: tokio::sync::Mutex::default(),
            member_answers: Mutex::default(),
        });

        let handler = LedgerFrameHandler {
            peers: peers.clone(),
            raft: raft.clone(),
            installer: SnapshotInstaller::new(raft.clone(), log.clone()),
            read_index: read_index.clone(),
            corruption_checker,
            rollback_check: rollback_check.clone(),
            snapshot_receiver: snapshot_receiver.clone(),
            discovery: discovery.clone(),
            connectivity: Arc::new(Connectivity::new(
                peers.clone(),
                raft.clone(),
                read_index.clone(),
                proposer.clone(),
            )),
            leader_exit: Arc::new(LeaderExitWatch {
                peers: peers.clone(),
                raft: raft.clone(),
                log: log.clone(),
                rollback_check: rollback_check.clone(),
                exited: Mutex::default(),
            }),
            frames_while_uninitialized: AtomicU64::new(0),
        };
        let handler = Arc::new(handler);

        let installer = handler.installer.clone();
        let hand_over = Arc::new(HandOver { peers: peers.clone(), raft: raft.clone(), disk: disk.clone(), installer });

        LedgerParts {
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
            background_tasks,
            handler,
            hand_over,
            rollback_check,
            halt,
            disk_sync_time: Mutex::default(),
            genesis_lock: tokio::sync::Mutex::default(),
            tasks: Mutex::default(),
        }
    }

    fn spawn_tasks(&self) {
        let reconciler = Arc::new(MembershipReconciler {
            raft: self.raft.clone(),
            shared_state: self.shared_state.clone(),
            peers: self.peers.clone(),
        });

        let purger = Purger {
            raft: self.raft.clone(),
            log: self.log.clone(),
            shared_state: self.shared_state.clone(),
            snapshot_receiver: self.snapshot_receiver.clone(),
            bounds: PurgeBounds::from_timings(&self.config.timings),
        };
        let old_keys = OldKeyRemover {
            raft: self.raft.clone(),
            log: self.log.clone(),
            shared_state: self.shared_state.clone(),
            disk: self.disk.clone(),
            quiet_period: Duration::from_millis(self.config.timings.old_keys_quiet_ms),
        };
        let divergence_check = DivergenceCheck {
            discovery: self.discovery.clone(),
            corruption_checker: self.handler.corruption_checker.clone(),
        };

        *self.tasks.lock() = vec![
            runtime::spawn(self.disk.clone().flush_when_idle_forever(self.halt.clone())),
            runtime::spawn(self.handler.leader_exit.clone().campaign_after_each_exit()),
            runtime::spawn(self.shared_state.quorum_watch.clone().run_forever(self.raft.clone(), self.log.clone())),
            runtime::spawn(purger.purge_log_forever()),
            runtime::spawn(old_keys.run()),
            runtime::spawn(self.log.clone().write_watermarks_forever()),
            runtime::spawn(self.rollback_check.clone().query_members_and_check_own_disk()),
            runtime::spawn(self.rollback_check.clone().save_and_broadcast_facts_forever()),
            runtime::spawn(self.read_index.clone().run_rounds_forever()),
            runtime::spawn(self.proposer.clone().batch_and_offer_forever()),
            runtime::spawn(self.background_tasks.clone().propose_checkpoints_forever()),
            runtime::spawn(reconciler.reconcile_forever()),
            runtime::spawn(self.discovery.clone().sync_from_peers_forever()),
            runtime::spawn(self.handler.connectivity.clone().ping_and_transfer_lead_forever()),
            runtime::spawn(divergence_check.explain_signs_forever()),
            runtime::spawn(self.hand_over.clone().watch_own_disk_forever()),
            runtime::spawn(halt_when_raft_stops(self.raft.metrics(), self.log.clone(), self.halt.clone())),
        ];
    }
}

struct DataFolder {
    files: NodeFiles,
    log: RaftLog,
    /// The mandate that this disk has carried out, if any.
    mandate: Option<SignedMandate>,
}

/// Opens the data folder. Writes nothing to it until the durable watermark has been compared with the database tables.
async fn open_data_folder_and_log(
    config: &LedgerConfig,
    env: &LedgerEnv,
    halt: &HaltHandle,
) -> Result<DataFolder, StartFailed> {
    let disk = &env.disk;
    let mut contents = FolderContents::read_and_check_identity(config, &**disk)?;
    let watermarks = Arc::new(WatermarkWriter::open(disk.clone())?);
    let open = || RaftLog::open(disk.clone(), watermarks.clone(), halt.clone()).map_err(fatal_to_start_error);
    let mut log = open()?;

    check_disk_against_watermark(contents.identity(), watermarks.last_before_start(), log.durable_progress())?;

    let progress =
        recovery::carry_out_stored_mandate(disk, config.node, contents.pinned_lineage(), &log, env.clock.now()).await?;
    let mandate = match progress {
        MandateProgress::Absent => None,
        MandateProgress::CarriedOutBefore(mandate) => Some(mandate),
        MandateProgress::CarriedOutNow(mandate) => {
            tracing::warn!("this node is the only voter from now on, by the custodians' mandate");
            contents = FolderContents::read_and_check_identity(config, &**disk)?;
            log = open()?;
            Some(mandate)
        }
    };

    let new = DiskId(draw_fresh(&*env.entropy).into_bytes());
    let new = if config.is_witness { new.marked_as_witness() } else { new };
    let id = contents.identity().map_or(new, |identity| identity.disk);
    let abandoned = contents.is_genesis_abandoned();
    let blank = abandoned || contents.identity().is_none();
    watermarks.create_or_repair_file(id, blank).await.map_err(StartFailed::Disk)?;

    let files =
        NodeFiles::open_and_count_start(contents, config.node, id, disk.clone()).await.map_err(StartFailed::Disk)?;
    if abandoned {
        log = open()?;
    }
    watermarks.record_start(files.start_count(), log.durable_progress()).await.map_err(StartFailed::Disk)?;

    Ok(DataFolder { files, log, mandate })
}

/// Halts the node when Raft stops by itself.
async fn halt_when_raft_stops(
    mut metrics: impl WatchReceiver<crate::raft::Watch, openraft::RaftMetrics<crate::raft::Types>>,
    log: RaftLog,
    halt: HaltHandle,
) {
    let died = metrics.wait_until(|m| m.running_state.is_err()).await;
    // If the log was closed, Raft has stopped because the log refused an append.
    if log.is_closed_for_appends() {
        return halt.halt(FatalError::Abandoned);
    }

    let reason = match died.map(|m| m.running_state) {
        Ok(Err(fatal)) => fatal.to_string(),
        Ok(Ok(())) | Err(_) => "the Raft task has exited".into(),
    };
    halt.halt(FatalError::Raft(reason));
}

/// Returns openraft's election timeout range, in milliseconds. This range is lower than the configured range, because an openraft
/// follower waits for the leader's lease plus the timeout before it asks for votes. That sum must be within the configured range. The
/// lease equals the longest timeout. The shortest timeout is close to the longest, because a pre-vote must arrive within the shortest
/// timeout.
fn election_timeout_range(timings: &LedgerTimings) -> Range<u64> {
    let least = timings.election_min_ms;
    let most = timings.election_max_ms;
    let middle = (least + most) / 2;
    let spread = most.saturating_sub(least) / 6;

    let longest = (middle + spread) / 2;
    let shortest = (longest - spread).max(timings.heartbeat_ms + 1);
    shortest..longest.max(shortest + 1)
}

fn raft_config(config: &LedgerConfig) -> Result<Arc<Config>, StartFailed> {
    let election_timeout = election_timeout_range(&config.timings);
    let raft = Config {
        cluster_name: config.cluster.to_string(),
        heartbeat_interval: config.timings.heartbeat_ms,
        election_timeout_min: election_timeout.start,
        election_timeout_max: election_timeout.end,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(config.timings.snapshot_entries),
        // Disable openraft's own log purging: `purge.rs` decides how much of the log to keep.
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: config.timings.snapshot_entries,
        enable_pre_vote: Some(true),
        // The rollback check enables elections, once other nodes have reported what they know of this disk.
        enable_elect: false,
        // With this option on, a restarted leader would stand for election at once, before its rollback check has passed.
        enable_leader_restore: Some(false),
        ..Config::default()
    };

    raft.validate().map(Arc::new).map_err(|e| StartFailed::Config(e.to_string()))
}

pub(crate) fn load_error_to_start_error(failed: LoadFailed) -> StartFailed {
    match failed {
        LoadFailed::Disk(failed) => StartFailed::Disk(failed),
        LoadFailed::Damaged(what) => StartFailed::Damaged(what),
        LoadFailed::NewerRelease(found) => StartFailed::NewerRelease(found),
    }
}

fn fatal_to_start_error(fatal: FatalError) -> StartFailed {
    match fatal {
        FatalError::Disk(failed) => StartFailed::Disk(failed),
        FatalError::Damaged(what) => StartFailed::Damaged(what),
        FatalError::NewerRelease(found) => StartFailed::NewerRelease(found),
        other @ (FatalError::Diverged { .. }
        | FatalError::Outvoted { .. }
        | FatalError::TruncatedApplied { .. }
        | FatalError::RolledBack(_)
        | FatalError::Raft(_)
        | FatalError::Abandoned
        | FatalError::Retired
        | FatalError::MissedRecovery { .. }
        | FatalError::SplitBrain { .. }
        | FatalError::Forked { .. }
        | FatalError::Rehearsal
        | FatalError::Mandated) => StartFailed::Raft(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn election_starts_after_a_silence_within_the_configured_range() {
        let silence_range = |heartbeat_ms, election_min_ms, election_max_ms| {
            let after = election_timeout_range(&LedgerTimings {
                heartbeat_ms,
                election_min_ms,
                election_max_ms,
                ..LedgerTimings::default()
            });
            // The leader's lease plus the election timeout.
            (after.end + after.start, after.end + after.end)
        };
        assert_eq!(
            [silence_range(100, 300, 600), silence_range(100, 500, 800), silence_range(100, 900, 1_000)],
            [(450, 500), (650, 700), (950, 966)]
        );
        // The narrowest range that a configuration may set.
        assert_eq!([silence_range(10, 20, 25), silence_range(100, 200, 250)], [(23, 24), (224, 232)]);
    }
}
