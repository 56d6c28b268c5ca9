//! Injects the planned faults at their scheduled times.

mod snapshots;

use crate::api::Errand;
use crate::dice::Dice;
use crate::disk::{Damage, DiskWeather, Extent};
use crate::invariants::Invariant;
use crate::network::Weather;
use crate::people::seal_region;
use crate::plan::{Fault, Kind};
use crate::scene::Scene;
use crate::test_cluster::Life;
use claviger_core::name::NodeId;
use claviger_core::policy::Operation;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// How long a slow disk or a starved process can still have effects after the fault ends, while work in flight
/// completes.
pub const FELT_MAX: Duration = Duration::from_secs(15);
/// How long a node may take to persist what it has learned about another node.
const STORED_WAIT: Duration = Duration::from_secs(10);
/// The timeout of an operator's call during a fault.
const SEAL_WAIT: Duration = Duration::from_secs(90);

/// Injects each planned fault at its time, except those numbered in `skipped_faults`.
pub async fn strike(scene: Arc<Scene>, without: BTreeSet<usize>) {
    let start = tokio::time::Instant::now();
    // Aborting this task drops the set, which aborts all active faults.
    let mut blows = JoinSet::new();
    for fault in scene.plan.faults.clone().into_iter().filter(|fault| !without.contains(&fault.number)) {
        tokio::time::sleep_until(start + fault.at).await;
        if scene.is_over() {
            return;
        }
        let blow =
            Blow { scene: scene.clone(), fault, dice: Dice::of(scene.plan.seed, &format!("fault {}", fault.number)) };
        blows.spawn(async move { blow.fall().await });
    }
    while blows.join_next().await.is_some() {}
}

/// The network's behaviour in this run while no fault is active.
pub fn usual_weather(scene: &Scene) -> Weather {
    let (plan, rare) = (&scene.plan, scene.plan.weather_once_in);
    Weather {
        lost_once_in: rare,
        late_once_in: rare / 2,
        late_us_max: 80_000,
        hop_us: 100..plan.hop_us_max.max(200),
        duplicated_once_in: rare,
    }
}

/// The disks' latency in this run while no fault is active.
pub fn usual_disk(scene: &Scene) -> DiskWeather {
    DiskWeather { latency_us: 30..scene.plan.disk_us_max.max(100), stall_once_in: 100, stall_us_max: 60_000 }
}

/// A fault that is being injected.
struct Blow {
    scene: Arc<Scene>,
    fault: Fault,
    dice: Dice,
}

impl Blow {
    async fn fall(self) {
        self.scene
            .trace
            .tell(0, &format!("fault {}: {} for {:?}", self.fault.number, self.fault.kind, self.fault.lasts));
        match self.fault.kind {
            Kind::IsolateLeader => self.isolate(vec![self.leader()]).await,
            Kind::Partition => self.isolate(self.minority()).await,
            Kind::OneWay => self.one_way().await,
            Kind::ConfigChain => self.chain().await,
            Kind::SlowLink => self.slow_link().await,
            Kind::Storm => self.storm().await,
            Kind::FarCut => self.isolate(self.scene.cluster.far()).await,
            Kind::SnapshotCuts => self.cut_snapshots().await,
            Kind::SnapshotBlows => self.blow_at_snapshots().await,
            Kind::CrashOne => self.outage(vec![self.someone()]).await,
            Kind::CrashMajority => self.outage(self.majority()).await,
            Kind::CrashAll => self.outage(self.scene.cluster.all()).await,
            Kind::Stop => self.stop().await,
            Kind::Starve => self.starve().await,
            Kind::RaftMuted => self.mute_raft().await,
            Kind::ClockJump => self.jump(),
            Kind::BadTimeSource => self.leap_and_return().await,
            Kind::SlowDisk => self.slow_disk().await,
            Kind::WriteFails => self.fail_write(),
            Kind::DiskFull => self.fill_disk().await,
            Kind::Damage => self.damage().await,
            Kind::Wipe => self.wipe().await,
            Kind::OldDisk => self.old_disk().await,
            Kind::Stray => self.stray(),
            Kind::SealOne => self.seal_one().await,
            Kind::SealAll => self.seal_all().await,
            Kind::Transfer => self.transfer().await,
        }
    }

    /// Counts the fault as injected.
    fn acts(&self) {
        self.scene.count(|tally| *tally.faults.entry(self.fault.kind).or_default() += 1);
    }

    fn someone(&self) -> NodeId {
        let sound = self.scene.cluster.sound();
        *self.dice.pick(&sound).expect("a majority is never lost")
    }

    fn leader(&self) -> NodeId {
        self.scene.cluster.leader().unwrap_or_else(|| self.someone())
    }

    /// Up to `count` distinct nodes, in random order.
    fn some(&self, count: usize) -> Vec<NodeId> {
        let mut all = self.scene.cluster.all();
        self.dice.shuffle(&mut all);
        all.truncate(count);
        all
    }

    fn minority(&self) -> Vec<NodeId> {
        self.some(self.dice.roll(1..self.scene.plan.may_lose() + 1) as usize)
    }

    fn majority(&self) -> Vec<NodeId> {
        let mut most = self.some(self.scene.cluster.counted().len() / 2 + 1);
        // In half of all cases, make sure that the leader is included.
        if self.dice.once_in(2) && !most.contains(&self.leader()) {
            most[0] = self.leader();
        }
        most
    }

    async fn lasts(&self) {
        tokio::time::sleep(self.fault.lasts).await;
    }

    /// Partitions `isolated` from all other nodes, in both directions.
    async fn isolate(&self, few: Vec<NodeId>) {
        let all = self.scene.cluster.all();
        let pairs: Vec<_> = few
            .iter()
            .flat_map(|a| all.iter().filter(|b| !few.contains(b)).flat_map(|b| [(*a, *b), (*b, *a)]))
            .collect();
        self.cut(pairs).await;
    }

    async fn one_way(&self) {
        let (one, deaf) = (self.someone(), self.dice.once_in(2));
        let others = self.scene.cluster.all().into_iter().filter(|n| *n != one);
        self.cut(others.map(|other| if deaf { (other, one) } else { (one, other) }).collect()).await;
    }

    async fn chain(&self) {
        let order = self.some(self.scene.cluster.counted().len());
        let apart = |a: usize, b: usize| a.abs_diff(b) > 1;
        let mut pairs = Vec::new();
        for a in 0..order.len() {
            pairs.extend((0..order.len()).filter(|b| apart(a, *b)).map(|b| (order[a], order[b])));
        }
        self.cut(pairs).await;
    }

    /// Cuts these directed links for the fault's duration. If two partitions overlap, the first to end heals both.
    async fn cut(&self, pairs: Vec<(NodeId, NodeId)>) {
        self.acts();
        pairs.iter().for_each(|(a, b)| self.scene.cluster.hub.cut(*a, *b));
        self.scene.trace.tell(0, &format!("links cut: {pairs:?}"));
        self.lasts().await;
        self.scene.cluster.hub.mend();
        self.scene.trace.tell(0, "partitions healed");
    }

    async fn slow_link(&self) {
        self.acts();
        let pair = self.some(2);
        self.scene.cluster.hub.slow(pair[0], pair[1], self.dice.spread(5_000, 2_000_000));
        self.lasts().await;
        self.scene.cluster.hub.mend_slow();
    }

    /// Drops all Raft frames of one node, usually the leader. A new leader is then elected, and Raft does not tell the
    /// old one.
    async fn mute_raft(&self) {
        self.acts();
        let node = if self.dice.once_in(4) { self.someone() } else { self.leader() };
        self.scene.trace.tell(node.0, "its Raft frames are dropped");
        self.scene.cluster.hub.mute(node);
        self.lasts().await;
        self.scene.cluster.hub.unmute(&[node]);
        self.scene.trace.tell(node.0, "its Raft frames are delivered again");
    }

    async fn storm(&self) {
        self.acts();
        let once_in = self.dice.roll(4..20);
        let storm = Weather {
            lost_once_in: once_in,
            late_once_in: once_in,
            late_us_max: self.dice.spread(10_000, 3_000_000),
            duplicated_once_in: once_in,
            ..usual_weather(&self.scene)
        };
        self.scene.cluster.hub.weather(storm);
        self.lasts().await;
        self.scene.cluster.hub.weather(usual_weather(&self.scene));
    }

    async fn outage(&self, nodes: Vec<NodeId>) {
        self.acts();
        for node in &nodes {
            self.scene.cluster.keep_off(*node, true);
            self.scene.cluster.crash(*node).await;
        }
        self.lasts().await;
        // A leader keeps the entries that a follower lacks. A new leader has purged them, and must send a snapshot.
        if nodes.len() == 1 && self.dice.once_in(2) {
            self.hands_over().await;
        }
        nodes.iter().for_each(|node| self.scene.cluster.keep_off(*node, false));
    }

    async fn stop(&self) {
        let Some(life) = self.scene.cluster.life(if self.dice.once_in(2) { self.leader() } else { self.someone() })
        else {
            return;
        };
        self.acts();
        self.scene.trace.tell(life.id.0, "paused");
        self.scene.invariants.audit.hinder(life.id);
        life.context.stop();
        self.lasts().await;
        life.context.go_on();
        self.relieve(life.id);
        self.scene.trace.tell(life.id.0, "resumed");
    }

    async fn starve(&self) {
        let Some(life) = self.scene.cluster.life(self.someone()) else { return };
        self.acts();
        self.scene.invariants.audit.hinder(life.id);
        life.context.starve(self.dice.spread(20, 2_000), self.dice.spread(2_000, 6_000_000));
        self.lasts().await;
        life.context.starve(0, 0);
        self.relieve(life.id);
    }

    fn jump(&self) {
        let Some(life) = self.scene.cluster.life(self.someone()) else { return };
        self.acts();
        let ms = self.dice.spread(1_000, 900_000) as i64;
        let ms = if self.dice.once_in(2) { -ms } else { ms };
        self.scene.trace.tell(life.id.0, &format!("its wall clock jumps by {ms} ms"));
        self.scene.invariants.lifecycle.clock_is_wrong(life.id);
        life.clock.jump_ms(ms);
    }

    async fn leap_and_return(&self) {
        self.acts();
        let clocks: Vec<_> = self.scene.cluster.lives().into_iter().map(|life| life.clock).collect();
        let ms = self.dice.roll(200_000..900_000) as i64;
        self.scene.trace.tell(0, &format!("all wall clocks jump by {ms} ms"));
        // This counts as one wrong clock, because nodes that see the jump must still keep the invariants about real
        // time.
        self.scene.invariants.lifecycle.clock_is_wrong(NodeId(0));
        clocks.iter().for_each(|clock| clock.jump_ms(ms));
        self.lasts().await;
        clocks.iter().for_each(|clock| clock.jump_ms(-ms));
    }

    async fn slow_disk(&self) {
        self.acts();
        let node = self.someone();
        let (disk, most) = (self.scene.cluster.disk(node), self.dice.spread(20_000, 6_000_000));
        self.scene.invariants.audit.hinder(node);
        disk.weather(DiskWeather { latency_us: most / 4..most, stall_once_in: 10, stall_us_max: most });
        self.lasts().await;
        disk.weather(usual_disk(&self.scene));
        self.relieve(node);
    }

    /// Tells the audit checker when the slowdown of a node stops having effects.
    fn relieve(&self, node: NodeId) {
        self.scene.invariants.audit.relieve(node, self.scene.trace.elapsed() + FELT_MAX);
    }

    fn fail_write(&self) {
        let node = self.someone();
        if self.scene.cluster.life(node).is_none() {
            return;
        }
        self.acts();
        self.scene.cluster.excuse(node);
        self.scene.cluster.disk(node).fail_next_write();
    }

    async fn fill_disk(&self) {
        let node = self.someone();
        if self.scene.cluster.life(node).is_none() {
            return;
        }
        self.acts();
        self.scene.cluster.excuse(node);
        self.scene.cluster.disk(node).fill();
        self.lasts().await;
        self.scene.cluster.disk(node).free();
    }

    /// True if one more voter may be lost permanently.
    fn may_lose(&self) -> bool {
        self.scene.cluster.lost_voters() < self.scene.plan.may_lose()
    }

    /// Corrupts the disk of a node that is down. The node must refuse to start, unless the corruption is in an audit
    /// file that it does not read at startup.
    async fn damage(&self) {
        if !self.may_lose() {
            return;
        }
        let node = self.someone();
        self.scene.cluster.keep_off(node, true);
        self.scene.cluster.crash(node).await;
        let kinds = [
            Damage::BitFlip,
            Damage::LostWrite,
            Damage::MisdirectedWrite,
            Damage::MarkFlip,
            Damage::MarkLost,
            Damage::AuditFlip,
        ];
        let kind = *self.dice.pick(&kinds).expect("six kinds");
        let what = self.scene.cluster.disk(node).damage(kind);
        self.scene.invariants.raft.forget(node);
        self.scene.cluster.keep_off(node, false);
        let Some(what) = what else { return };
        self.scene.invariants.audit.excuse(node);
        self.acts();
        self.scene.trace.tell(node.0, &format!("disk corrupted: {what}"));
        let starts = self.scene.cluster.starts_hurt(node, &what).await;
        if starts && kind == Damage::AuditFlip {
            // A node does not read older audit files at startup. Verifying the audit log must find the corruption.
            let (files, key) = (self.scene.cluster.disk(node).file_bytes(), self.scene.cluster.public(node));
            self.scene.invariants.audit.changed_book(node, &files, &key);
        } else {
            self.scene
                .board
                .expect(Invariant::Sound, !starts, || format!("node {node} starts on a corrupted disk: {what}"));
        }
    }

    /// Wipes a disk. It then counts as a different disk: the others must ignore the node, and it must never be
    /// unsealed.
    async fn wipe(&self) {
        if !self.may_lose() {
            return;
        }
        let node = self.someone();
        self.scene.cluster.keep_off(node, true);
        self.scene.cluster.crash(node).await;
        self.acts();
        self.scene.cluster.disk(node).wipe();
        self.scene.cluster.wiped(node);
        self.scene.invariants.raft.forget(node);
        self.scene.invariants.audit.excuse(node);
        self.scene.cluster.keep_off(node, false);
    }

    /// Restores an old image of a node's disk after the node has made progress. If only the tables are restored, the
    /// watermark file reveals the rollback. If the whole disk is, the other nodes do. The node must never vote or
    /// acknowledge again.
    async fn old_disk(&self) {
        if !self.may_lose() {
            return;
        }
        let (cluster, node) = (&self.scene.cluster, self.someone());
        self.switch_off(node).await;
        let copy = cluster.disk(node).copy();
        cluster.keep_off(node, false);
        self.lasts().await;
        if !self.goes_on(node).await || !self.may_lose() || !cluster.sound().contains(&node) {
            return;
        }
        self.acts();
        self.switch_off(node).await;
        let extent = if self.dice.once_in(2) { Extent::Tables } else { Extent::Whole };
        cluster.disk(node).put_back(&copy, extent);
        self.scene.invariants.audit.excuse(node);
        self.scene.invariants.raft.rolled_back(node);
        cluster.set_back(node);
        let what = format!("disk rolled back: {extent:?}");
        self.scene.trace.tell(node.0, &what);
        if extent == Extent::Tables {
            cluster.keep_off(node, false);
            let starts = cluster.starts_hurt(node, &what).await;
            let told = || format!("node {node} starts on tables that are older than its watermark");
            self.scene.board.expect(Invariant::Sound, !starts, told);
        } else {
            cluster.keep_off(node, false);
        }
    }

    /// Returns true if the node runs and all others know of its latest start. Before that, it waits for them to persist
    /// it.
    async fn goes_on(&self, node: NodeId) -> bool {
        let Some(life) = self.scene.cluster.life(node) else { return false };
        let starts = life.node.ledger().status().incarnation;
        let knows = |other: &Life| other.id == node || other.node.ledger().known_starts(node) >= starts;
        if !self.scene.cluster.sound().iter().all(|id| self.scene.cluster.life(*id).is_some_and(|other| knows(&other)))
        {
            return false;
        }
        tokio::time::sleep(STORED_WAIT).await;
        true
    }

    async fn switch_off(&self, node: NodeId) {
        self.scene.cluster.keep_off(node, true);
        self.scene.cluster.crash(node).await;
    }

    /// Flips a bit in a node's memory, so that its state diverges. A checkpoint must stop the node with that reason
    /// before anything else depends on the state, unless the node crashes before the flip reaches its disk.
    fn stray(&self) {
        if !self.may_lose() || !claviger_core::MUTANTS {
            return;
        }
        let Some(life) = self.scene.cluster.life(self.someone()) else { return };
        let Some(state) = life.node.ledger().status().state else { return };
        self.acts();
        self.scene.cluster.astray(life.id, state.index);
        #[cfg(feature = "mutants")]
        life.node.ledger().stray();
    }

    async fn seal_one(&self) {
        let node = self.someone();
        let (began, errand) = (self.scene.trace.moment(), self.errand(Operation::SealNode));
        let sealed =
            errand.run(node, |life, ctx| Box::pin(async move { life.node.unsealer().seal_node(ctx, ()).await }));
        if let Some(Ok(())) = sealed.await.answer {
            self.acts();
            self.scene.invariants.sealed.closed(&[node], began, self.scene.trace.moment());
            self.scene.trace.tell(node.0, "sealed by an operator");
            // Operators often also restart a node that they have sealed. It comes back before custodians unseal it.
            if self.dice.once_in(2) {
                self.scene.cluster.crash(node).await;
            }
        }
    }

    async fn seal_all(&self) {
        if seal_region(&self.scene, self.someone(), &self.dice).await {
            self.acts();
        }
    }

    async fn transfer(&self) {
        if self.hands_over().await {
            self.acts();
        }
    }

    /// Asks the leader to transfer its leadership. Returns true if that was acknowledged.
    async fn hands_over(&self) -> bool {
        let errand = self.errand(Operation::TransferLeader);
        let done = errand.run(self.leader(), |life, ctx| {
            Box::pin(async move { life.node.membership().transfer_leader(ctx, ()).await })
        });
        matches!(done.await.answer, Some(Ok(())))
    }

    fn errand(&self, operation: Operation) -> Errand<'_> {
        Errand {
            cluster: &self.scene.cluster,
            guest: &self.scene.root,
            operation,
            patience: SEAL_WAIT,
            dice: &self.dice,
        }
    }
}
