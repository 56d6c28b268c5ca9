//! The plan of a run: what its seed decides up front. That is the cluster's size and configuration, the load, and the
//! schedule of faults. Each seed disables a random subset of the fault kinds, and draws parameters from wide ranges
//! (Groce and others, "Swarm testing", 2012).

use crate::dice::Dice;
use claviger_server::Timings;
use std::fmt;
use std::time::Duration;

/// A kind of fault that a plan can schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The leader is partitioned from all other nodes.
    IsolateLeader,
    /// A random minority is partitioned from all other nodes.
    Partition,
    /// One node can only send, or only receive.
    OneWay,
    /// The nodes form a chain, in which each reaches only its neighbours.
    ConfigChain,
    /// All Raft frames from and to one node are dropped. Other frames pass.
    RaftMuted,
    /// One link is slow in one direction.
    SlowLink,
    /// Many frames are lost, delayed and duplicated.
    Storm,
    /// The remote region is partitioned from all other nodes.
    FarCut,
    /// Links are cut during snapshot transfers.
    SnapshotCuts,
    /// The sender or receiver of a snapshot crashes during the transfer, or a bit of the staged snapshot flips.
    SnapshotBlows,
    /// One node loses power.
    CrashOne,
    /// A majority loses power at once.
    CrashMajority,
    /// All nodes lose power at once.
    CrashAll,
    /// A process is paused, and later resumed.
    Stop,
    /// A process is short of processor time: its tasks are delayed between their steps.
    Starve,
    /// One wall clock jumps forward or back.
    ClockJump,
    /// The disk of one node is slow.
    SlowDisk,
    /// One write of one node fails.
    WriteFails,
    /// The disk of one node is full for a while.
    DiskFull,
    /// The disk of one node is corrupted while the node is down.
    Damage,
    /// The disk of one node is wiped.
    Wipe,
    /// The disk of one node, or only its tables, is rolled back to an earlier image.
    OldDisk,
    /// A bit flips in the memory of one node.
    Stray,
    /// An operator seals one node.
    SealOne,
    /// An operator seals all nodes.
    SealAll,
    /// An operator transfers the leadership.
    Transfer,
    /// All wall clocks jump forward, and later back.
    BadTimeSource,
}

impl Kind {
    /// All kinds. Plans are drawn in this order, so reordering changes the run of every seed.
    pub const ALL: [Kind; 27] = [
        Kind::IsolateLeader,
        Kind::Partition,
        Kind::OneWay,
        Kind::ConfigChain,
        Kind::RaftMuted,
        Kind::SlowLink,
        Kind::Storm,
        Kind::FarCut,
        Kind::SnapshotCuts,
        Kind::SnapshotBlows,
        Kind::CrashOne,
        Kind::CrashMajority,
        Kind::CrashAll,
        Kind::Stop,
        Kind::Starve,
        Kind::ClockJump,
        Kind::SlowDisk,
        Kind::WriteFails,
        Kind::DiskFull,
        Kind::Damage,
        Kind::Wipe,
        Kind::OldDisk,
        Kind::Stray,
        Kind::SealOne,
        Kind::SealAll,
        Kind::Transfer,
        Kind::BadTimeSource,
    ];

    /// True if the fault loses a node permanently. At most a minority may be lost.
    pub fn is_final(self) -> bool {
        matches!(self, Kind::Damage | Kind::Wipe | Kind::OldDisk | Kind::Stray)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

/// One scheduled fault.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    /// Its number in the plan. The number stays the same when other faults are skipped.
    pub number: usize,
    /// When it starts, measured from the start of the load.
    pub at: Duration,
    /// How long it lasts. Some kinds ignore this.
    pub lasts: Duration,
    /// Its kind.
    pub kind: Kind,
}

/// How operators, custodians and the attacker behave.
#[derive(Clone, Copy, Debug)]
pub struct Manners {
    /// One custodian in this many first submits an invalid, old or duplicate share. 0 means never.
    pub bad_share_once_in: u64,
    /// One custodian in this many walks away from a ceremony. 0 means never.
    pub leaves_once_in: u64,
    /// Whether two operators begin ceremonies at different nodes at once.
    pub two_operators: bool,
    /// Whether an attacker has stolen a node's certificate.
    pub stranger: bool,
    /// The longest that an operator takes to notice a sealed node, in milliseconds.
    pub attention_ms: u64,
}

/// Everything that a seed decides.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed.
    pub seed: u64,
    /// The number of initial nodes: 3 to 5. At least this many are voters at any time.
    pub nodes: u64,
    /// Whether every node has an HSM that can unseal it.
    pub hsms: bool,
    /// Whether unsealing may be set to require both custodians and an HSM.
    pub both: bool,
    /// Whether open nodes unseal their peers.
    pub by_peers: bool,
    /// The number of nodes that join later. Each replaces a voter, unless the cluster grows.
    pub newcomers: u64,
    /// The number of nodes in a remote region. They join as learners, and have the highest ids.
    pub far: u64,
    /// The extra latency to the remote region, in microseconds.
    pub far_us: u64,
    /// Whether newcomers may become additional voters. Voters may then be removed later without a replacement.
    pub grows: bool,
    /// After one crash in this many, the node restarts at a new address. 0 means never.
    pub moves_once_in: u64,
    /// The number of shares.
    pub custodians: u8,
    /// The number of shares needed to unseal.
    pub threshold: u8,
    /// The number of client groups. The clients of a group share their keys.
    pub groups: u64,
    /// At most four.
    pub group: u64,
    /// Two to four.
    pub keys: u64,
    /// Longest pause between two calls of a client, in milliseconds.
    pub pause_ms: u64,
    /// The longest timeout of a client's call, in milliseconds.
    pub patience_ms: u64,
    /// One response in this many is lost on its way to the client. 0 means never.
    pub answer_lost_once_in: u64,
    /// Raft's timings, and the intervals of checkpoints and ticks.
    pub timings: Timings,
    /// Longest that one step of a request waits for the cluster.
    pub request_wait: Duration,
    /// Whether audit records are synced before the response is sent.
    pub strict_audit: bool,
    /// The baseline rate of network faults: one frame in this many is lost. Delays and duplicates derive from it. 0
    /// means never.
    pub weather_once_in: u64,
    /// The highest baseline one-way latency, in microseconds.
    pub hop_us_max: u64,
    /// The highest baseline latency of a disk write, in microseconds.
    pub disk_us_max: u64,
    /// Extra latency of every write and sync, in microseconds, even after faults end. 0 for most seeds.
    pub sync_us: u64,
    /// The bandwidth of each link, even after faults end. 0, as for most seeds, means unlimited.
    pub link_bytes_per_ms: u64,
    /// The highest clock drift, in parts per million.
    pub drift_ppm_max: u64,
    /// Whether the initial nodes start at the first feature level, and upgrade when they restart.
    pub upgrade: bool,
    /// How operators, custodians and the attacker behave.
    pub manners: Manners,
    /// How long load and faults last.
    pub length: Duration,
    /// The faults, in order of time.
    pub faults: Vec<Fault>,
}

/// The default duration of load and faults. With initialization and the liveness phase, a run lasts over ten minutes.
pub const LENGTH: Duration = Duration::from_secs(600);

impl Plan {
    /// Draws the plan for `seed`.
    pub fn of(seed: u64) -> Plan {
        let dice = Dice::of(seed, "plan");
        let nodes = *dice.pick(&[3, 3, 3, 4, 5, 5]).expect("not empty");
        let custodians = dice.roll(2..6) as u8;
        let threshold = dice.roll(2..u64::from(custodians) + 1) as u8;
        let mut plan = Plan {
            seed,
            nodes,
            custodians,
            threshold,
            groups: dice.roll(1..3),
            group: dice.roll(2..5),
            keys: dice.roll(2..5),
            pause_ms: dice.spread(600, 2_000),
            patience_ms: dice.spread(2_000, 60_000),
            answer_lost_once_in: *dice.pick(&[0, 20, 100]).expect("not empty"),
            timings: kept(timings(&dice), &Dice::of(seed, "snapshots")),
            request_wait: Duration::from_millis(dice.spread(2_000, 30_000)),
            strict_audit: dice.once_in(3),
            weather_once_in: *dice.pick(&[0, 0, 200, 50]).expect("not empty"),
            hop_us_max: dice.spread(1_000, 40_000),
            disk_us_max: dice.spread(500, 40_000),
            sync_us: 0,
            link_bytes_per_ms: 0,
            drift_ppm_max: *dice.pick(&[0, 200, 20_000]).expect("not empty"),
            upgrade: Dice::of(seed, "upgrade").once_in(3),
            manners: manners(&dice),
            length: LENGTH,
            faults: Vec::new(),
            hsms: Dice::of(seed, "HSMs").once_in(3),
            both: false,
            by_peers: Dice::of(seed, "opened by peers").once_in(3),
            newcomers: Dice::of(seed, "newcomers").roll(0..4).saturating_sub(1),
            far: 0,
            far_us: 0,
            grows: Dice::of(seed, "growth").once_in(2),
            moves_once_in: *Dice::of(seed, "moves").pick(&[0, 0, 1, 4]).expect("not empty"),
        };
        // A newcomer's HSM has no slot, and the newcomer could be the only survivor.
        plan.both = plan.hsms && plan.newcomers == 0 && Dice::of(seed, "custodians and HSMs").once_in(2);
        plan.draw_hosts(&Dice::of(seed, "slow disks"), &Dice::of(seed, "thin links"));
        let region = Dice::of(seed, "far nodes");
        plan.draw_far(&region);
        plan.faults = plan.draw_faults(&Dice::of(seed, "faults"));
        let (blows, muted) = (Dice::of(seed, "snapshot blows"), Dice::of(seed, "raft muted"));
        plan.draw_late(Kind::SnapshotBlows, if blows.once_in(2) { blows.roll(1..5) } else { 0 }, 60_000, &blows);
        plan.draw_late(Kind::RaftMuted, muted.roll(0..4), 20_000, &muted);
        let clocks = Dice::of(seed, "time source");
        plan.draw_late(Kind::BadTimeSource, u64::from(clocks.once_in(3)), 90_000, &clocks);
        plan.draw_late(Kind::FarCut, if plan.far > 0 { region.roll(0..4) } else { 0 }, 120_000, &region);
        plan
    }

    /// Gives a third of all clusters slow disks, and a third low bandwidth. Unlike faults, these last for the whole
    /// run.
    fn draw_hosts(&mut self, disks: &Dice, links: &Dice) {
        if disks.once_in(3) {
            self.sync_us = disks.spread(2_000, self.timings.heartbeat_ms * 400);
        }
        if links.once_in(3) {
            self.link_bytes_per_ms = links.spread(1_000, 50_000);
        }
    }

    /// Gives a third of all clusters a remote region.
    fn draw_far(&mut self, dice: &Dice) {
        // The HSMs of remote nodes have no slots.
        if dice.once_in(3) && !self.both {
            (self.far, self.far_us) = (dice.roll(1..4), dice.spread(20_000, 150_000));
            // Each snapshot chunk takes a round trip.
            self.timings.snapshot_chunk_bytes = self.timings.snapshot_chunk_bytes.max(4_000);
        }
    }

    /// The highest node id in the plan.
    pub fn last_node(&self) -> u64 {
        self.nodes + self.newcomers + self.far
    }

    /// The same cluster without any random faults. `hsms` says whether every node has an HSM.
    pub fn in_fair_weather(self, hsms: bool) -> Plan {
        let manners = Manners {
            bad_share_once_in: 0,
            leaves_once_in: 0,
            two_operators: false,
            stranger: false,
            attention_ms: 500,
        };
        Plan {
            hsms,
            both: false,
            by_peers: false,
            newcomers: 0,
            far: 0,
            moves_once_in: 0,
            pause_ms: 200,
            answer_lost_once_in: 0,
            weather_once_in: 0,
            upgrade: false,
            sync_us: 0,
            link_bytes_per_ms: 0,
            manners,
            faults: Vec::new(),
            ..self
        }
    }

    fn draw_faults(&self, dice: &Dice) -> Vec<Fault> {
        let late =
            |kind: &Kind| matches!(kind, Kind::SnapshotBlows | Kind::RaftMuted | Kind::FarCut | Kind::BadTimeSource);
        let drawn = Kind::ALL.into_iter().filter(|kind| !late(kind));
        let mut on: Vec<Kind> = drawn.filter(|_| dice.roll(0..5) < 3).collect();
        // Permanent faults are enabled less often, because each leaves fewer nodes for other faults.
        on.retain(|kind| !kind.is_final() || dice.once_in(3));
        if on.is_empty() {
            on.push(Kind::CrashOne);
        }
        let gap_ms = dice.spread(6_000, 40_000);
        let (mut at, mut faults) = (5_000, Vec::new());
        let last = self.length.as_millis() as u64 - 10_000;
        while at < last {
            let kind = *dice.pick(&on).expect("at least one");
            // The cluster must have dealt with a lost disk before the faults end.
            let kind = if kind.is_final() && at + 60_000 > last { Kind::CrashOne } else { kind };
            let lasts = Duration::from_millis(dice.spread(200, 70_000));
            faults.push(Fault { number: faults.len(), at: Duration::from_millis(at), lasts, kind });
            at += dice.roll(gap_ms / 2..gap_ms * 2);
        }
        faults
    }

    /// Adds `count` faults of one kind. They use their own generator, so the seed's other faults do not change.
    fn draw_late(&mut self, kind: Kind, count: u64, longest_ms: u64, dice: &Dice) {
        let last = self.length.as_millis() as u64 - 60_000;
        for _ in 0..count {
            let (at, lasts) = (dice.roll(5_000..last), dice.spread(2_000, longest_ms));
            let (at, lasts) = (Duration::from_millis(at), Duration::from_millis(lasts));
            self.faults.push(Fault { number: self.faults.len(), at, lasts, kind });
        }
        self.faults.sort_by_key(|fault| fault.at);
    }

    /// How many voters may be lost permanently.
    pub fn may_lose(&self) -> u64 {
        (self.nodes - 1) / 2
    }
}

fn timings(dice: &Dice) -> Timings {
    let heartbeat_ms = dice.spread(80, 400);
    let election_min_ms = heartbeat_ms * dice.roll(3..6);
    // Half of all clusters purge their log so early that a node that was down needs a snapshot.
    let (snapshots, kept) = if dice.once_in(2) { (40, 8) } else { (1_000, 200) };
    Timings {
        heartbeat_ms,
        election_min_ms,
        election_max_ms: election_min_ms * 2,
        snapshot_entries: dice.spread(8, snapshots),
        log_entries_kept: dice.spread(1, kept),
        checkpoint_entries: dice.spread(10, 300),
        tick_ms: dice.spread(2_000, 60_000),
        ..Timings::default()
    }
}

/// Draws how much log is kept for lagging followers, in entries and in bytes, and the size of snapshot chunks.
fn kept(timings: Timings, dice: &Dice) -> Timings {
    let bytes = if dice.once_in(2) { dice.spread(4 << 10, 4 << 20) } else { 64 << 20 };
    Timings {
        log_bytes_kept: bytes,
        log_entries_max: timings.log_entries_kept + dice.spread(1, 2_000),
        log_bytes_max: bytes * dice.roll(1..8),
        snapshot_chunk_bytes: dice.spread(300, 60_000) as usize,
        ..timings
    }
}

fn manners(dice: &Dice) -> Manners {
    Manners {
        bad_share_once_in: *dice.pick(&[0, 3, 8]).expect("not empty"),
        leaves_once_in: *dice.pick(&[0, 4, 12]).expect("not empty"),
        two_operators: dice.once_in(2),
        stranger: dice.roll(0..4) > 0,
        attention_ms: dice.spread(500, 12_000),
    }
}
