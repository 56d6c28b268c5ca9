//! Recovery from the loss of a quorum. At the end of some runs most nodes are lost. One survivor starts the next
//! generation under a mandate of the custodians, alone or with other survivors. Then a lost node returns, and must
//! learn that it was removed.
//!
//! In the split-brain scenario, custodians recover two nodes separately. When the two meet, both must stop.

use crate::api::{Errand, LOOK};
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::scene::Scene;
use crate::sharing::{Sharing, name_of};
use crate::test_cluster::{ASTRAY, Life, WITH_OTHERS};
use claviger_core::custody::recovery_grant::SignedRecoveryGrant;
use claviger_core::error::Error;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{NodeId, Signature};
use claviger_core::policy::Operation;
use claviger_core::snapshot::LogPlace;
use claviger_server::unsealer::{Recovery, RecoveryConsentRequest, RecoveryRequest};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a survivor may take to start the next generation.
const BEGINS_WITHIN: Duration = Duration::from_secs(600);
/// How long to wait for a partitioned node to fall behind.
const MISSES_WITHIN: Duration = Duration::from_secs(60);
/// The most nodes that survive beside the one that recovers.
const STAY_MAX: usize = 2;
/// How long a node may take to learn of the new generation, or of a rival one.
const HEARD_WITHIN: Duration = Duration::from_secs(120);

/// In a third of all runs, loses the quorum and recovers from an up-to-date survivor. Returns true if it did.
pub async fn one_goes_on_alone(scene: &Arc<Scene>) -> bool {
    let dice = scene.dice("heir");
    let cluster = &scene.cluster;
    let Some(survivor) = dice.pick(&cluster.sound()).copied().filter(|_| dice.once_in(3)) else { return false };
    let Some(before) = cluster.generation(survivor) else { return false };
    let left = who_is_left(scene, survivor);
    if let Some(last) = left.last() {
        misses_something(scene, survivor, *last).await;
    }
    scene.trace.tell(0, &format!("node {survivor} survives, together with {left:?}"));
    for id in cluster.all().into_iter().filter(|id| *id != survivor && !left.contains(id)) {
        // A node that was down when the survivor joined knows only lost nodes, so it can never learn of the recovery. A
        // node that never joined has no cluster to be removed from.
        let knows = cluster.life(id).is_some_and(|life| {
            let ledger = life.node.ledger();
            ledger.lineage().is_some() && ledger.address(survivor).is_some()
        });
        cluster.crash(id).await;
        cluster.lose(id, if knows { WITH_OTHERS } else { ASTRAY });
    }
    if !left.is_empty() {
        cluster.hub.mend();
    }
    let (survivor, stay) = longest_first(scene, survivor, left);
    for shorter in &stay {
        let others = stay.iter().copied().chain([survivor]).filter(|id| id != shorter).collect();
        refuses_one_with_more(scene, *shorter, survivor, others).await;
    }
    // The other survivors are learners from now on, and are never promoted again.
    cluster.seat(survivor, true);
    for node in &stay {
        cluster.seat(*node, false);
        cluster.follows(*node);
    }
    begins(scene, survivor, stay, before, &dice).await;
    true
}

/// In half of all cases, picks further survivors: learners, and too few voters for a quorum. Picks none if the
/// cluster's feature level does not let them stay.
fn who_is_left(scene: &Scene, survivor: NodeId) -> Vec<NodeId> {
    let (dice, cluster) = (scene.dice("who is left"), &scene.cluster);
    let Some(life) = cluster.life(survivor).filter(|_| dice.once_in(2)) else { return Vec::new() };
    let view = life.node.ledger().view();
    let Some(roster) = view.roster().filter(|_| FeatureLevel::of(&view) >= FeatureLevel::MANDATE_WITH_OTHERS) else {
        return Vec::new();
    };
    let present = roster.present();
    let there = |id: &NodeId| *id != survivor && present.contains(id) && cluster.life(*id).is_some();
    let mut others: Vec<NodeId> = cluster.followers().into_iter().filter(there).collect();
    dice.shuffle(&mut others);
    let voters = roster.voters();
    // The survivor votes, too.
    let mut votes_left = (voters.len() / 2).saturating_sub(1);
    others.retain(|id| {
        let may = !voters.contains(id) || votes_left > 0;
        votes_left -= usize::from(may && voters.contains(id));
        may
    });
    others.truncate(STAY_MAX);
    others
}

/// Partitions `lagging` until its log is shorter than the survivor's.
async fn misses_something(scene: &Scene, survivor: NodeId, last: NodeId) {
    let (cluster, since) = (&scene.cluster, scene.trace.elapsed());
    for id in cluster.all() {
        cluster.hub.cut(id, last);
        cluster.hub.cut(last, id);
    }
    while log_end(scene, survivor) <= log_end(scene, last) && scene.trace.elapsed() - since < MISSES_WITHIN {
        tokio::time::sleep(LOOK).await;
    }
}

/// Splits the survivors into the one with the longest log, which recovers, and the rest. A leader wins a tie, because
/// no other node may recover while it still leads.
fn longest_first(scene: &Scene, survivor: NodeId, left: Vec<NodeId>) -> (NodeId, BTreeSet<NodeId>) {
    let mut all: BTreeSet<NodeId> = left.into_iter().chain([survivor]).collect();
    let leads = |id: NodeId| scene.cluster.life(id).is_some_and(|life| life.node.ledger().status().leader == Some(id));
    let rank = |id: &NodeId| (log_end(scene, *id), leads(*id), *id == survivor);
    let longest = all.iter().copied().max_by_key(rank).unwrap_or(survivor);
    all.remove(&longest);
    (longest, all)
}

fn log_end(scene: &Scene, id: NodeId) -> Option<LogPlace> {
    scene.cluster.life(id)?.node.ledger().log_end()
}

/// Checks that a node refuses to recover together with one that has a longer log, whose extra entries would be lost.
async fn refuses_one_with_more(scene: &Arc<Scene>, shorter: NodeId, longer: NodeId, stay: BTreeSet<NodeId>) {
    if log_end(scene, shorter) >= log_end(scene, longer) {
        return;
    }
    let dice = scene.dice("the shorter log");
    let errand = Errand::of_root(scene, Operation::BeginRecovery, &dice);
    let req = RecoveryRequest { stay, ..RecoveryRequest::default() };
    let begun =
        errand.run(shorter, |life, ctx| Box::pin(async move { life.node.unsealer().begin_recovery(ctx, req).await }));
    let begun = matches!(begun.await.answer, Some(Ok(_)));
    // An entry from the lost leader may still have been in flight, and made the logs equal.
    let is_shorter = log_end(scene, shorter) < log_end(scene, longer);
    scene.board.expect(Invariant::MemberList, !(begun && is_shorter), || {
        format!("node {shorter} starts a recovery with node {longer}, which has a longer log")
    });
}

/// Restarts a lost node on its old disk, and checks that it learns that it was removed.
pub async fn another_comes_back(scene: &Arc<Scene>) {
    let (dice, cluster) = (scene.dice("revenant"), &scene.cluster);
    let Some(back) = dice.pick(&cluster.may_come_back()).copied() else { return };
    scene.trace.tell(back.0, "returns after the recovery");
    cluster.comes_back(back);
    let since = scene.trace.elapsed();
    while cluster.is_back(back) && scene.trace.elapsed() - since < HEARD_WITHIN {
        tokio::time::sleep(LOOK).await;
    }
    scene.board.expect(Invariant::MemberList, !cluster.is_back(back), || {
        format!("node {back} does not learn that it was removed")
    });
}

/// In a third of all cases, recovers two partitioned nodes separately, and checks that both stop when the partition
/// heals.
pub async fn two_go_on_alone(scene: &Arc<Scene>) {
    let (dice, cluster) = (scene.dice("two heirs"), &scene.cluster);
    let mut alive = cluster.sound();
    dice.shuffle(&mut alive);
    let (&[one, other, ..], true) = (&alive[..], dice.once_in(3)) else { return };
    let Some(before) = cluster.generation(one).filter(|before| cluster.generation(other) == Some(*before)) else {
        return;
    };
    scene.trace.tell(0, &format!("nodes {one} and {other} are each recovered as the only survivor"));
    for id in cluster.all().into_iter().filter(|id| ![one, other].contains(id)) {
        cluster.is_gone(id).await;
    }
    cluster.hub.cut(one, other);
    cluster.hub.cut(other, one);
    tokio::join!(begins_alone(scene, one, before, &dice), begins_alone(scene, other, before, &dice));
    cluster.meet([one, other]);
    cluster.hub.mend();
    let (since, met) = (scene.trace.elapsed(), || cluster.has_met(one) && cluster.has_met(other));
    while !met() && scene.trace.elapsed() - since < HEARD_WITHIN {
        tokio::time::sleep(LOOK).await;
    }
    scene.board.expect(Invariant::MemberList, met(), || {
        format!("nodes {one} and {other} do not both stop after a split-brain recovery")
    });
}

async fn begins_alone(scene: &Arc<Scene>, survivor: NodeId, before: u64, dice: &Dice) {
    begins(scene, survivor, BTreeSet::new(), before, dice).await;
}

async fn begins(scene: &Arc<Scene>, survivor: NodeId, stay: BTreeSet<NodeId>, before: u64, dice: &Dice) {
    let (cluster, since) = (&scene.cluster, scene.trace.elapsed());
    cluster.inherits(survivor);
    // The node restarts during the recovery, and has no generation while it is down.
    while cluster.generation(survivor).is_none_or(|now| now == before) && scene.trace.elapsed() - since < BEGINS_WITHIN
    {
        Asking { stay: stay.clone(), ..Asking::of(scene, survivor, dice) }.goes_on().await;
        tokio::time::sleep(LOOK).await;
    }
    let begun = cluster.generation(survivor) == Some(before + 1);
    scene.board.expect(Invariant::Liveness, begun, || {
        format!("node {survivor} does not start a new generation with {stay:?}")
    });
}

/// The operator and the custodians who give a survivor its mandate.
pub struct Asking<'a> {
    scene: &'a Arc<Scene>,
    survivor: NodeId,
    /// The members that stay with the survivor.
    stay: BTreeSet<NodeId>,
    dice: &'a Dice,
}

impl<'a> Asking<'a> {
    /// A ceremony for `survivor` alone.
    pub fn of(scene: &'a Arc<Scene>, survivor: NodeId, dice: &'a Dice) -> Self {
        Asking { scene, survivor, stay: BTreeSet::new(), dice }
    }

    /// Makes one attempt to collect the mandate. It collects nothing if the node is down or already has one.
    pub async fn goes_on(&self) {
        let Some(life) = self.life() else { return };
        if let Some(mandate) = life.node.ledger().recovery_grant() {
            return self.is_of_enough(&mandate);
        }
        drop(life);
        let errand = Errand::of_root(self.scene, Operation::BeginRecovery, self.dice);
        let req = RecoveryRequest { stay: self.stay.clone(), ..RecoveryRequest::default() };
        let begun = errand.run(self.survivor, |life, ctx| {
            Box::pin(async move { life.node.unsealer().begin_recovery(ctx, req).await })
        });
        let Some(Ok(mut recovery)) = begun.await.answer else { return };
        let sharing = self.sharing(&recovery);
        let mut order = sharing.holders.clone();
        self.dice.shuffle(&mut order);
        for holder in order {
            if self.dice.once_in(8) {
                return self.scene.cluster.crash(self.survivor).await;
            }
            if self.dice.once_in(4) {
                self.lies(holder, &recovery).await;
            }
            match self.consents(holder, self.ask(holder, &recovery)).await {
                Some(Ok(further)) => recovery = further,
                Some(Err(_)) => continue,
                None => return,
            }
            self.is_enough(&recovery);
            if recovery.given {
                return;
            }
        }
    }

    fn life(&self) -> Option<Life> {
        self.scene.cluster.life(self.survivor)
    }

    /// The share set that the node's config chain names.
    fn sharing(&self, recovery: &Recovery) -> Arc<Sharing> {
        self.scene.sharing(&recovery.proof.links.last().expect("an initialized cluster").header.custodians)
    }

    fn ask(&self, holder: usize, recovery: &Recovery) -> RecoveryConsentRequest {
        let share = self.sharing(recovery).share(holder).expect("only holders are asked");
        let mandate = recovery.gathering.mandate().digest();
        RecoveryConsentRequest { mandate, consent: self.scene.custodians[holder].agree(&mandate, &share) }
    }

    async fn consents(&self, holder: usize, req: RecoveryConsentRequest) -> Option<Result<Recovery, Error>> {
        let errand = Errand {
            guest: &self.scene.custodians[holder].guest,
            ..Errand::of_root(self.scene, Operation::ConsentToRecovery, self.dice)
        };
        let given = errand.run(self.survivor, |life, ctx| {
            Box::pin(async move { life.node.unsealer().consent_to_recovery(ctx, req).await })
        });
        given.await.answer
    }

    /// Submits a consent with a corrupt signature, or that of another custodian, and checks that it is refused.
    async fn lies(&self, holder: usize, recovery: &Recovery) {
        let signer = if self.dice.once_in(2) { self.sharing(recovery).neighbour(holder) } else { holder };
        let mut req = self.ask(signer, recovery);
        if signer == holder {
            let mut bytes = req.consent.signature.0;
            bytes[self.dice.roll(0..64) as usize] ^= 1 << self.dice.roll(0..8);
            req.consent.signature = Signature(bytes);
        }
        if let Some(answer) = self.consents(holder, req).await {
            self.scene.board.expect(Invariant::Threshold, answer.is_err(), || "an invalid consent was accepted".into());
        }
    }

    /// Checks that the mandate which the node restarted with has enough consents. The response to the last consent
    /// rarely arrives, because the node exits on it.
    fn is_of_enough(&self, mandate: &SignedRecoveryGrant) {
        let (signed, threshold) = (mandate.consents.len(), self.scene.sharing(&name_of(&mandate.custodians)).threshold);
        self.scene.board.expect(Invariant::Threshold, signed >= threshold, || {
            format!("node {} recovers with {signed} consents; {threshold} are needed", self.survivor)
        });
    }

    fn is_enough(&self, recovery: &Recovery) {
        let (signed, threshold) = (recovery.gathering.signed().signed.len(), self.sharing(recovery).threshold);
        self.scene.board.expect(Invariant::Threshold, recovery.given == (signed >= threshold), || {
            format!("a mandate with {signed} consents has given={}; {threshold} are needed", recovery.given)
        });
    }
}
