//! The plan of a run: what its seed decides up front. That is the cluster's size and configuration, the load, and the
//! schedule of faults. Each seed disables a random subset of the fault kinds, and draws parameters from wide ranges
//! (Groce and others, "Swarm testing", 2012).

use crate::prng::Prng;
use claviger_server::LedgerTimings;
use std::fmt;
use std::time::Duration;

/// A kind of fault that a plan can schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// The leader is partitioned from all other nodes.
    IsolateLeader,
    /// A random minority is partitioned from all other nodes.
    IsolateMinority,
    /// One node can only send, or only receive.
    OneWayPartition,
    /// The nodes form a chain, in which each reaches only its neighbours.
    ChainPartition,
    /// All Raft frames from and to one node are dropped. Other frames pass.
    RaftBlocked,
    /// One link is slow in one direction.
    SlowLink,
    /// All frames of the leader share one link of 4 Mbit/s.
    NarrowLink,
    /// Some voters are as far from the others as the heartbeat interval allows.
    DistantVoters,
    /// Many frames are lost, delayed and duplicated.
    LossyNetwork,
    /// The remote region is partitioned from all other nodes.
    IsolateRegion,
    /// Links are cut during snapshot transfers.
    SnapshotCuts,
    /// The sender or receiver of a snapshot crashes during the transfer, or a bit of the staged snapshot flips.
    SnapshotCrashes,
    /// One node loses power.
    CrashOne,
    /// A majority loses power at once.
    CrashMajority,
    /// All nodes lose power at once.
    CrashAll,
    /// A process is paused, and later resumed.
    PauseProcess,
    /// A process is short of processor time: its tasks are delayed between their steps.
    StarveProcess,
    /// One wall clock jumps forward or back.
    ClockJump,
    /// The disk of one node is slow.
    SlowDisk,
    /// The disk of one node, usually the leader, completes no write or sync for a while.
    DiskHangs,
    /// The next compactions of some nodes fail.
    CompactionFails,
    /// One write of one node fails.
    WriteFails,
    /// The disk of one node is full for a while.
    DiskFull,
    /// The disk of one node is corrupted while the node is down.
    CorruptDisk,
    /// The disk of one node is wiped.
    WipeDisk,
    /// The disk of one node, or only its tables, is rolled back to an earlier image.
    RollBackDisk,
    /// A bit flips in the memory of one node.
    CorruptMemory,
    /// An operator seals one node.
    SealOne,
    /// An operator seals all nodes.
    SealAll,
    /// An operator transfers the leadership.
    TransferLeader,
    /// All wall clocks jump forward, and later back.
    BadTimeSource,
    /// Some HSMs answer no call on a signing key for a while.
    HsmHangs,
    /// Some HSMs sign with another key for a while.
    HsmSignsWrongly,
    /// Some HSMs get no copies of new signing keys for a while.
    HsmLacksCopies,
    /// An operator deletes a signing key from the HSMs, and later restores it.
    HsmKeyDeleted,
    /// A node proposes a version in the HSM, and does not learn whether it was committed.
    HsmKeyInDoubt,
}

impl FaultKind {
    /// The kinds that a schedule begins with. Plans are drawn in this order, so reordering changes the run of every seed.
    pub const ALL: [FaultKind; 29] = [
        FaultKind::IsolateLeader,
        FaultKind::IsolateMinority,
        FaultKind::OneWayPartition,
        FaultKind::ChainPartition,
        FaultKind::RaftBlocked,
        FaultKind::SlowLink,
        FaultKind::LossyNetwork,
        FaultKind::IsolateRegion,
        FaultKind::SnapshotCuts,
        FaultKind::SnapshotCrashes,
        FaultKind::CrashOne,
        FaultKind::CrashMajority,
        FaultKind::CrashAll,
        FaultKind::PauseProcess,
        FaultKind::StarveProcess,
        FaultKind::ClockJump,
        FaultKind::SlowDisk,
        FaultKind::DiskHangs,
        FaultKind::CompactionFails,
        FaultKind::WriteFails,
        FaultKind::DiskFull,
        FaultKind::CorruptDisk,
        FaultKind::WipeDisk,
        FaultKind::RollBackDisk,
        FaultKind::CorruptMemory,
        FaultKind::SealOne,
        FaultKind::SealAll,
        FaultKind::TransferLeader,
        FaultKind::BadTimeSource,
    ];

    /// The kinds that only runs with signing keys in the HSMs have.
    pub const FOR_HSM_KEYS: [FaultKind; 5] = [
        FaultKind::HsmHangs,
        FaultKind::HsmSignsWrongly,
        FaultKind::HsmLacksCopies,
        FaultKind::HsmKeyDeleted,
        FaultKind::HsmKeyInDoubt,
    ];

    /// True if the fault loses a node permanently. At most a minority may be lost.
    pub fn loses_node_permanently(self) -> bool {
        matches!(
            self,
            FaultKind::CorruptDisk | FaultKind::WipeDisk | FaultKind::RollBackDisk | FaultKind::CorruptMemory
        )
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

/// One scheduled fault.
#[derive(Clone, Copy, Debug)]
pub struct ScheduledFault {
    /// Its number in the plan. The number stays the same when other faults are skipped.
    pub number: usize,
    /// When it starts, measured from the start of the load.
    pub at: Duration,
    /// How long it lasts. Some kinds ignore this.
    pub duration: Duration,
    /// Its kind.
    pub kind: FaultKind,
}

/// How operators, custodians and the attacker behave.
#[derive(Clone, Copy, Debug)]
pub struct ActorOptions {
    /// One custodian in this many first submits an invalid, old or duplicate share. 0 means never.
    pub bad_share_once_in: u64,
    /// One custodian in this many walks away from a ceremony. 0 means never.
    pub walk_away_once_in: u64,
    /// Whether two operators begin ceremonies at different nodes at once.
    pub two_operators: bool,
    /// Whether an attacker has stolen a node's certificate.
    pub attacker: bool,
    /// The longest that an operator takes to notice a sealed node, in milliseconds.
    pub reaction_ms_max: u64,
}

/// Everything that a seed decides.
#[derive(Clone, Debug)]
pub struct RunPlan {
    /// The seed.
    pub seed: u64,
    /// The number of initial nodes: 3 to 5. At least this many are voters at any time.
    pub nodes: u64,
    /// Whether every node has an HSM that can unseal it.
    pub hsms: bool,
    /// Whether the HSMs also hold signing keys.
    pub hsm_keys: bool,
    /// Whether unsealing may be set to require both custodians and an HSM.
    pub may_require_both: bool,
    /// Whether open nodes unseal their peers.
    pub unseal_by_peers: bool,
    /// The number of nodes that join later. Each replaces a voter, unless the cluster grows.
    pub newcomers: u64,
    /// The number of nodes in a remote region. They join as learners, and have the highest ids.
    pub remote_nodes: u64,
    /// The extra latency to the remote region, in microseconds.
    pub remote_latency_us: u64,
    /// Whether newcomers may become additional voters. Voters may then be removed later without a replacement.
    pub grows: bool,
    /// After one crash in this many, the node restarts at a new address. 0 means never.
    pub address_change_once_in: u64,
    /// The number of shares.
    pub custodians: u8,
    /// The number of shares needed to unseal.
    pub threshold: u8,
    /// The number of client groups. The clients of a group share their keys.
    pub groups: u64,
    /// At most four.
    pub clients_per_group: u64,
    /// Two to four.
    pub keys_per_group: u64,
    /// Longest pause between two calls of a client, in milliseconds.
    pub pause_ms: u64,
    /// The longest timeout of a client's call, in milliseconds.
    pub client_timeout_ms_max: u64,
    /// One response in this many is lost on its way to the client. 0 means never.
    pub answer_lost_once_in: u64,
    /// Raft's timings, and the intervals of checkpoints and ticks.
    pub timings: LedgerTimings,
    /// Longest that one step of a request waits for the cluster.
    pub request_wait: Duration,
    /// Whether audit records are synced before the response is sent.
    pub strict_audit: bool,
    /// The baseline rate of network faults: one frame in this many is lost. Delays and duplicates derive from it. 0
    /// means never.
    pub network_fault_once_in: u64,
    /// The highest baseline one-way latency, in microseconds.
    pub network_latency_us_max: u64,
    /// The highest baseline latency of a disk write, in microseconds.
    pub disk_latency_us_max: u64,
    /// Extra latency of every write and sync, in microseconds, even after faults end. 0 for most seeds.
    pub disk_extra_latency_us: u64,
    /// The bandwidth of each link, even after faults end. 0, as for most seeds, means unlimited.
    pub link_bytes_per_ms: u64,
    /// The highest clock drift, in parts per million.
    pub drift_ppm_max: u64,
    /// Whether the initial nodes start at the first feature level, and upgrade when they restart.
    pub upgrade: bool,
    /// Whether two teams administer tenants of their own, and the audit logs are collected.
    pub teams: bool,
    /// Whether a program calls with tokens, while its credentials are created and deleted.
    pub tokens: bool,
    /// Whether aliases are created, moved and used.
    pub aliases: bool,
    /// Whether even short audit files get a summary, and the audit logs are searched.
    pub audit_summaries: bool,
    /// Whether single links are cut after the final checks, to see who leads then.
    pub leadership_checks: bool,
    /// Whether a run without another disaster ends with rotations under the rule `rotate_after_backup`, and a recovery.
    pub safe_rotation: bool,
    /// Whether a witness and more learners join after the final checks, and the learners are cut off. This replaces the disasters.
    pub region_checks: bool,
    /// The nodes' `[protocols] allow_stale_ms`. If it is above 0, half of the clients' uses of keys come through another protocol.
    pub allow_stale_ms: u32,
    /// How operators, custodians and the attacker behave.
    pub actors: ActorOptions,
    /// How long load and faults last.
    pub length: Duration,
    /// The faults, in order of time.
    pub faults: Vec<ScheduledFault>,
}

/// The default duration of load and faults. With initialization and the liveness phase, a run lasts over ten minutes.
pub const DEFAULT_LENGTH: Duration = Duration::from_secs(600);

impl RunPlan {
    /// Draws the plan for `seed`.
    pub fn from_seed(seed: u64) -> RunPlan {
        let prng = Prng::new(seed, "plan");
        let nodes = *prng.pick(&[3, 3, 3, 4, 5, 5]).expect("not empty");
        let custodians = prng.in_range(2..6) as u8;
        let threshold = prng.in_range(2..u64::from(custodians) + 1) as u8;
        let mut plan = RunPlan {
            seed,
            nodes,
            custodians,
            threshold,
            groups: prng.in_range(1..3),
            clients_per_group: prng.in_range(2..5),
            keys_per_group: prng.in_range(2..5),
            pause_ms: prng.log_uniform(600, 2_000),
            client_timeout_ms_max: prng.log_uniform(2_000, 60_000),
            answer_lost_once_in: *prng.pick(&[0, 20, 100]).expect("not empty"),
            timings: with_random_retention_and_chunk_size(
                maybe_use_default_timeouts(draw_random_ledger_timings(&prng), &Prng::new(seed, "default timeouts")),
                &Prng::new(seed, "snapshots"),
            ),
            request_wait: Duration::from_millis(prng.log_uniform(2_000, 30_000)),
            strict_audit: prng.is_true_once_in(3),
            network_fault_once_in: *prng.pick(&[0, 0, 200, 50]).expect("not empty"),
            network_latency_us_max: prng.log_uniform(1_000, 40_000),
            disk_latency_us_max: prng.log_uniform(500, 40_000),
            disk_extra_latency_us: 0,
            link_bytes_per_ms: 0,
            drift_ppm_max: *prng.pick(&[0, 200, 20_000]).expect("not empty"),
            upgrade: Prng::new(seed, "upgrade").is_true_once_in(3),
            teams: Prng::new(seed, "tenants").is_true_once_in(3),
            aliases: Prng::new(seed, "aliases").is_true_once_in(4),
            audit_summaries: Prng::new(seed, "audit summaries").is_true_once_in(3),
            leadership_checks: Prng::new(seed, "leadership").is_true_once_in(2),
            safe_rotation: false,
            region_checks: false,
            allow_stale_ms: *Prng::new(seed, "stale reads")
                .pick(&[0, 0, 0, 0, 0, 0, 0, 0, 700, 2_000])
                .expect("not empty"),
            tokens: Prng::new(seed, "tokens").is_true_once_in(3),
            actors: draw_actor_options(&prng),
            length: DEFAULT_LENGTH,
            faults: Vec::new(),
            hsms: Prng::new(seed, "HSMs").is_true_once_in(3),
            hsm_keys: false,
            may_require_both: false,
            unseal_by_peers: Prng::new(seed, "opened by peers").is_true_once_in(3),
            newcomers: Prng::new(seed, "newcomers").in_range(0..4).saturating_sub(1),
            remote_nodes: 0,
            remote_latency_us: 0,
            grows: Prng::new(seed, "growth").is_true_once_in(2),
            address_change_once_in: *Prng::new(seed, "moves").pick(&[0, 0, 1, 4]).expect("not empty"),
        };
        // A newcomer's HSM has no slot, and the newcomer could be the only survivor.
        plan.may_require_both =
            plan.hsms && plan.newcomers == 0 && Prng::new(seed, "custodians and HSMs").is_true_once_in(2);
        // The HSM of a node that restores a backup has no slot either.
        plan.safe_rotation = !plan.may_require_both;
        plan.region_checks = !plan.may_require_both && Prng::new(seed, "region checks").is_true_once_in(5);
        plan.maybe_add_slow_disks_and_links(&Prng::new(seed, "slow disks"), &Prng::new(seed, "thin links"));
        let region = Prng::new(seed, "far nodes");
        plan.maybe_add_remote_region(&region);
        plan.faults = plan.draw_random_fault_schedule(&Prng::new(seed, "faults"));
        let (crashes, blocked) = (Prng::new(seed, "snapshot blows"), Prng::new(seed, "raft muted"));
        plan.schedule_extra_faults_of_kind(
            FaultKind::SnapshotCrashes,
            if crashes.is_true_once_in(2) { crashes.in_range(1..5) } else { 0 },
            60_000,
            &crashes,
        );
        plan.schedule_extra_faults_of_kind(FaultKind::RaftBlocked, blocked.in_range(0..4), 20_000, &blocked);
        let clocks = Prng::new(seed, "time source");
        plan.schedule_extra_faults_of_kind(
            FaultKind::BadTimeSource,
            u64::from(clocks.is_true_once_in(3)),
            90_000,
            &clocks,
        );
        plan.schedule_extra_faults_of_kind(
            FaultKind::IsolateRegion,
            if plan.remote_nodes > 0 { region.in_range(0..4) } else { 0 },
            120_000,
            &region,
        );
        for (kind, purpose) in [
            (FaultKind::DiskHangs, "disk hangs"),
            (FaultKind::CompactionFails, "compactions"),
            (FaultKind::NarrowLink, "narrow link"),
            (FaultKind::DistantVoters, "distant voters"),
        ] {
            let prng = Prng::new(seed, purpose);
            let count = if prng.is_true_once_in(3) { prng.in_range(1..4) } else { 0 };
            plan.schedule_extra_faults_of_kind(kind, count, 40_000, &prng);
        }
        plan.maybe_add_hsm_keys(&Prng::new(seed, "faults of HSM keys"));
        plan
    }

    /// Gives half of the clusters with HSMs signing keys in them, and the faults that hit these keys.
    fn maybe_add_hsm_keys(&mut self, prng: &Prng) {
        self.hsm_keys = self.hsms && prng.is_true_once_in(2);
        if !self.hsm_keys {
            return;
        }
        for kind in FaultKind::FOR_HSM_KEYS {
            // `HsmKeyInDoubt` misses if the caller hangs up, or if the transaction is refused.
            let count = if kind == FaultKind::HsmKeyInDoubt { 4..8 } else { 0..3 };
            self.schedule_extra_faults_of_kind(kind, prng.in_range(count), 40_000, prng);
        }
    }

    /// Leaves out the signing keys in the HSMs, and their faults.
    pub fn remove_hsm_keys(&mut self) {
        self.hsm_keys = false;
        self.faults.retain(|fault| !FaultKind::FOR_HSM_KEYS.contains(&fault.kind));
    }

    /// Gives a third of all clusters slow disks, and a third low bandwidth. Unlike faults, these last for the whole
    /// run.
    fn maybe_add_slow_disks_and_links(&mut self, disks: &Prng, links: &Prng) {
        if disks.is_true_once_in(3) {
            self.disk_extra_latency_us = disks.log_uniform(2_000, self.timings.heartbeat_ms * 400);
        }
        if links.is_true_once_in(3) {
            self.link_bytes_per_ms = links.log_uniform(1_000, 50_000);
        }
    }

    /// Gives a third of all clusters a remote region.
    fn maybe_add_remote_region(&mut self, prng: &Prng) {
        // The HSMs of remote nodes have no slots.
        if prng.is_true_once_in(3) && !self.may_require_both {
            (self.remote_nodes, self.remote_latency_us) = (prng.in_range(1..4), prng.log_uniform(20_000, 150_000));
            // Each snapshot chunk takes a round trip.
            self.timings.snapshot_chunk_bytes = self.timings.snapshot_chunk_bytes.max(4_000);
        }
    }

    /// The highest node id in the plan.
    pub fn highest_node_id(&self) -> u64 {
        self.nodes + self.newcomers + self.remote_nodes
    }

    /// The same cluster without any random faults. `hsms` says whether every node has an HSM.
    pub fn without_faults(self, hsms: bool) -> RunPlan {
        let actors = ActorOptions {
            bad_share_once_in: 0,
            walk_away_once_in: 0,
            two_operators: false,
            attacker: false,
            reaction_ms_max: 500,
        };
        RunPlan {
            hsms,
            hsm_keys: false,
            may_require_both: false,
            unseal_by_peers: false,
            newcomers: 0,
            remote_nodes: 0,
            address_change_once_in: 0,
            pause_ms: 200,
            answer_lost_once_in: 0,
            network_fault_once_in: 0,
            upgrade: false,
            teams: false,
            tokens: false,
            aliases: false,
            audit_summaries: false,
            leadership_checks: false,
            region_checks: false,
            allow_stale_ms: 0,
            disk_extra_latency_us: 0,
            link_bytes_per_ms: 0,
            actors,
            faults: Vec::new(),
            ..self
        }
    }

    fn draw_random_fault_schedule(&self, prng: &Prng) -> Vec<ScheduledFault> {
        let is_drawn_separately = |kind: &FaultKind| {
            matches!(
                kind,
                FaultKind::SnapshotCrashes
                    | FaultKind::DiskHangs
                    | FaultKind::CompactionFails
                    | FaultKind::RaftBlocked
                    | FaultKind::IsolateRegion
                    | FaultKind::BadTimeSource
            )
        };
        let drawn = FaultKind::ALL.into_iter().filter(|kind| !is_drawn_separately(kind));
        let mut enabled: Vec<FaultKind> = drawn.filter(|_| prng.in_range(0..5) < 3).collect();
        // Permanent faults are enabled less often, because each leaves fewer nodes for other faults.
        enabled.retain(|kind| !kind.loses_node_permanently() || prng.is_true_once_in(3));
        if enabled.is_empty() {
            enabled.push(FaultKind::CrashOne);
        }
        let gap_ms = prng.log_uniform(6_000, 40_000);
        let (mut at, mut faults) = (5_000, Vec::new());
        let last = self.length.as_millis() as u64 - 10_000;
        while at < last {
            let kind = *prng.pick(&enabled).expect("at least one");
            // The cluster must have dealt with a lost disk before the faults end.
            let kind = if kind.loses_node_permanently() && at + 60_000 > last { FaultKind::CrashOne } else { kind };
            let duration = Duration::from_millis(prng.log_uniform(200, 70_000));
            faults.push(ScheduledFault { number: faults.len(), at: Duration::from_millis(at), duration, kind });
            at += prng.in_range(gap_ms / 2..gap_ms * 2);
        }
        faults
    }

    /// Adds `count` faults of one kind. They use their own generator, so the seed's other faults do not change.
    fn schedule_extra_faults_of_kind(&mut self, kind: FaultKind, count: u64, longest_ms: u64, prng: &Prng) {
        let last = self.length.as_millis() as u64 - 60_000;
        for _ in 0..count {
            let (at, duration) = (prng.in_range(5_000..last), prng.log_uniform(2_000, longest_ms));
            let (at, duration) = (Duration::from_millis(at), Duration::from_millis(duration));
            self.faults.push(ScheduledFault { number: self.faults.len(), at, duration, kind });
        }
        self.faults.sort_by_key(|fault| fault.at);
    }

    /// How many voters may be lost permanently.
    pub fn tolerated_voter_losses(&self) -> u64 {
        (self.nodes - 1) / 2
    }
}

fn draw_random_ledger_timings(prng: &Prng) -> LedgerTimings {
    let heartbeat_ms = prng.log_uniform(80, 400);
    let election_min_ms = heartbeat_ms * prng.in_range(3..6);
    // Half of all clusters purge their log so early that a node that was down needs a snapshot.
    let (snapshots, kept) = if prng.is_true_once_in(2) { (40, 8) } else { (1_000, 200) };
    LedgerTimings {
        heartbeat_ms,
        election_min_ms,
        election_max_ms: election_min_ms * 2,
        snapshot_entries: prng.log_uniform(8, snapshots),
        log_entries_kept: prng.log_uniform(1, kept),
        checkpoint_entries: prng.log_uniform(10, 300),
        tick_ms: prng.log_uniform(2_000, 60_000),
        ..LedgerTimings::default()
    }
}

fn maybe_use_default_timeouts(timings: LedgerTimings, prng: &Prng) -> LedgerTimings {
    let LedgerTimings { heartbeat_ms, election_min_ms, election_max_ms, .. } = LedgerTimings::default();
    if prng.is_true_once_in(4) {
        LedgerTimings { heartbeat_ms, election_min_ms, election_max_ms, ..timings }
    } else {
        timings
    }
}

/// Draws how much log is kept for lagging followers, in entries and in bytes, and the size of snapshot chunks.
fn with_random_retention_and_chunk_size(timings: LedgerTimings, prng: &Prng) -> LedgerTimings {
    let bytes = if prng.is_true_once_in(2) { prng.log_uniform(4 << 10, 4 << 20) } else { 64 << 20 };
    LedgerTimings {
        log_bytes_kept: bytes,
        log_entries_max: timings.log_entries_kept + prng.log_uniform(1, 2_000),
        log_bytes_max: bytes * prng.in_range(1..8),
        snapshot_chunk_bytes: prng.log_uniform(300, 60_000) as usize,
        ..timings
    }
}

fn draw_actor_options(prng: &Prng) -> ActorOptions {
    ActorOptions {
        bad_share_once_in: *prng.pick(&[0, 3, 8]).expect("not empty"),
        walk_away_once_in: *prng.pick(&[0, 4, 12]).expect("not empty"),
        two_operators: prng.is_true_once_in(2),
        attacker: prng.in_range(0..4) > 0,
        reaction_ms_max: prng.log_uniform(500, 12_000),
    }
}
