//! Recovery from the loss of a quorum. At the end of some runs most nodes are lost. One survivor starts the next
//! generation under a mandate of the custodians, alone or with other survivors. Then a lost node returns, and must
//! learn that it was removed.
//!
//! In the split-brain scenario, custodians recover two nodes separately. When the two meet, both must stop.

use crate::api::{ApiCall, POLL_INTERVAL};
use crate::cluster::{LOST_WITH_QUORUM, LOST_WITHOUT_CONTACT, SimProcess};
use crate::invariants::Invariant;
use crate::prng::Prng;
use crate::share_set::{DealtShareSet, share_set_id};
use crate::simulation::Simulation;
use claviger_core::custody::mandate::{SignedMandate, SnapshotLogId};
use claviger_core::error::Error;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{NodeId, Signature};
use claviger_core::policy::Operation;
use claviger_server::unsealer::{RecoveryConsentRequest, RecoveryRequest, RecoveryStatus};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a survivor may take to start the next generation.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);
/// How long to wait for a partitioned node to fall behind.
const LAG_TIMEOUT: Duration = Duration::from_secs(60);
/// The most nodes that survive beside the one that recovers.
const OTHER_SURVIVORS_MAX: usize = 2;
/// How long a node may take to learn of the new generation, or of a rival one.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// In a third of all runs, loses the quorum and recovers from an up-to-date survivor. Returns true if it did.
pub async fn maybe_lose_quorum_and_recover(sim: &Arc<Simulation>) -> bool {
    let prng = sim.new_prng_for_purpose("heir");
    let cluster = &sim.cluster;
    let Some(survivor) = prng.pick(&cluster.voters_not_lost()).copied().filter(|_| prng.is_true_once_in(3)) else {
        return false;
    };
    let Some(old_generation) = cluster.generation_of_node(survivor) else { return false };
    let other_survivors = pick_other_survivors(sim, survivor);
    if let Some(last) = other_survivors.last() {
        isolate_node_until_it_lags(sim, survivor, *last).await;
    }
    sim.trace.log_and_keep_for_report(0, &format!("node {survivor} survives, together with {other_survivors:?}"));
    for id in cluster.node_ids().into_iter().filter(|id| *id != survivor && !other_survivors.contains(id)) {
        // A node that was down when the survivor joined knows only lost nodes, so it can never learn of the recovery. A
        // node that never joined has no cluster to be removed from.
        let knows = cluster.running_process(id).is_some_and(|process| {
            let ledger = process.node.ledger();
            ledger.lineage().is_some() && ledger.address_of_node(survivor).is_some()
        });
        cluster.crash_node(id).await;
        cluster.mark_permanently_lost(id, if knows { LOST_WITH_QUORUM } else { LOST_WITHOUT_CONTACT });
    }
    if !other_survivors.is_empty() {
        cluster.network.heal_partitions();
    }
    let (survivor, stay) = split_off_survivor_with_longest_log(sim, survivor, other_survivors);
    for shorter in &stay {
        let others = stay.iter().copied().chain([survivor]).filter(|id| id != shorter).collect();
        check_shorter_log_cannot_recover(sim, *shorter, survivor, others).await;
    }
    // The other survivors are learners from now on, and are never promoted again.
    cluster.set_voter(survivor, true);
    for node in &stay {
        cluster.set_voter(*node, false);
        cluster.mark_learner(*node);
    }
    recover_with_staying_members(sim, survivor, stay, old_generation, &prng).await;
    true
}

/// In half of all cases, picks further survivors: learners, and too few voters for a quorum. Picks none if the
/// cluster's feature level does not let them stay.
fn pick_other_survivors(sim: &Simulation, survivor: NodeId) -> Vec<NodeId> {
    let (prng, cluster) = (sim.new_prng_for_purpose("who is left"), &sim.cluster);
    let Some(process) = cluster.running_process(survivor).filter(|_| prng.is_true_once_in(2)) else {
        return Vec::new();
    };
    let view = process.node.ledger().view();
    let Some(member_list) =
        view.member_list().filter(|_| FeatureLevel::from_view(&view) >= FeatureLevel::MANDATE_WITH_OTHERS)
    else {
        return Vec::new();
    };
    let present = member_list.voters_and_learners();
    let is_candidate = |id: &NodeId| *id != survivor && present.contains(id) && cluster.running_process(*id).is_some();
    let mut others: Vec<NodeId> = cluster.members_not_lost().into_iter().filter(is_candidate).collect();
    prng.shuffle(&mut others);
    let voters = member_list.voters();
    // The survivor votes, too.
    let mut votes_left = (voters.len() / 2).saturating_sub(1);
    others.retain(|id| {
        let may_stay = !voters.contains(id) || votes_left > 0;
        votes_left -= usize::from(may_stay && voters.contains(id));
        may_stay
    });
    others.truncate(OTHER_SURVIVORS_MAX);
    others
}

/// Partitions `lagging` until its log is shorter than the survivor's.
async fn isolate_node_until_it_lags(sim: &Simulation, survivor: NodeId, lagging: NodeId) {
    let (cluster, since) = (&sim.cluster, sim.trace.elapsed());
    for id in cluster.node_ids() {
        cluster.network.cut_link(id, lagging);
        cluster.network.cut_link(lagging, id);
    }
    while last_log_id_of_node(sim, survivor) <= last_log_id_of_node(sim, lagging)
        && sim.trace.elapsed() - since < LAG_TIMEOUT
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Splits the survivors into the one with the longest log, which recovers, and the rest. A leader wins a tie, because
/// no other node may recover while it still leads.
pub fn split_off_survivor_with_longest_log(
    sim: &Simulation,
    survivor: NodeId,
    other_survivors: Vec<NodeId>,
) -> (NodeId, BTreeSet<NodeId>) {
    let mut all: BTreeSet<NodeId> = other_survivors.into_iter().chain([survivor]).collect();
    let leads = |id: NodeId| {
        sim.cluster.running_process(id).is_some_and(|process| process.node.ledger().status().leader == Some(id))
    };
    let rank = |id: &NodeId| (last_log_id_of_node(sim, *id), leads(*id), *id == survivor);
    let longest = all.iter().copied().max_by_key(rank).unwrap_or(survivor);
    all.remove(&longest);
    (longest, all)
}

fn last_log_id_of_node(sim: &Simulation, id: NodeId) -> Option<SnapshotLogId> {
    sim.cluster.running_process(id)?.node.ledger().log_end()
}

/// Checks that a node refuses to recover together with one that has a longer log, whose extra entries would be lost.
async fn check_shorter_log_cannot_recover(
    sim: &Arc<Simulation>,
    shorter: NodeId,
    longer: NodeId,
    stay: BTreeSet<NodeId>,
) {
    if last_log_id_of_node(sim, shorter) >= last_log_id_of_node(sim, longer) {
        return;
    }
    let prng = sim.new_prng_for_purpose("the shorter log");
    let call = ApiCall::as_root(sim, Operation::BeginRecovery, &prng);
    let request = RecoveryRequest { stay, ..RecoveryRequest::default() };
    let begun = call.run_on_node(shorter, |process, ctx| {
        Box::pin(async move { process.node.unsealer().begin_recovery(ctx, request).await })
    });
    let begun = matches!(begun.await.answer, Some(Ok(_)));
    // An entry from the lost leader may still have been in flight, and made the logs equal.
    let is_shorter = last_log_id_of_node(sim, shorter) < last_log_id_of_node(sim, longer);
    sim.violations.report_unless(Invariant::MemberList, !(begun && is_shorter), || {
        format!("node {shorter} starts a recovery with node {longer}, which has a longer log")
    });
}

/// Restarts a lost node on its old disk, and checks that it learns that it was removed.
pub async fn check_revived_node_learns_of_removal(sim: &Arc<Simulation>) {
    let (prng, cluster) = (sim.new_prng_for_purpose("revenant"), &sim.cluster);
    let Some(returning) = prng.pick(&cluster.restartable_lost_nodes()).copied() else { return };
    sim.trace.log_and_keep_for_report(returning.0, "returns after the recovery");
    cluster.allow_lost_node_to_restart(returning);
    let since = sim.trace.elapsed();
    while cluster.is_unaware_of_removal(returning) && sim.trace.elapsed() - since < DISCOVERY_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    sim.violations.report_unless(Invariant::MemberList, !cluster.is_unaware_of_removal(returning), || {
        format!("node {returning} does not learn that it was removed")
    });
}

/// In a third of all cases, recovers two partitioned nodes separately, and checks that both stop when the partition
/// heals. Returns true if it did.
pub async fn maybe_split_brain_and_check_both_stop(sim: &Arc<Simulation>) -> bool {
    let (prng, cluster) = (sim.new_prng_for_purpose("two heirs"), &sim.cluster);
    let mut alive = cluster.voters_not_lost();
    prng.shuffle(&mut alive);
    let (&[one, other, ..], true) = (&alive[..], prng.is_true_once_in(3)) else { return false };
    let Some(old_generation) = cluster
        .generation_of_node(one)
        .filter(|old_generation| cluster.generation_of_node(other) == Some(*old_generation))
    else {
        return false;
    };
    sim.trace.log_and_keep_for_report(0, &format!("nodes {one} and {other} are each recovered as the only survivor"));
    for id in cluster.node_ids().into_iter().filter(|id| ![one, other].contains(id)) {
        cluster.destroy_node(id).await;
    }
    cluster.network.cut_link(one, other);
    cluster.network.cut_link(other, one);
    tokio::join!(
        recover_as_only_survivor(sim, one, old_generation, &prng),
        recover_as_only_survivor(sim, other, old_generation, &prng)
    );
    cluster.allow_split_brain_exit([one, other]);
    cluster.network.heal_partitions();
    let (since, met) = (sim.trace.elapsed(), || cluster.is_marked_lost(one) && cluster.is_marked_lost(other));
    while !met() && sim.trace.elapsed() - since < DISCOVERY_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    sim.violations.report_unless(Invariant::MemberList, met(), || {
        format!("nodes {one} and {other} do not both stop after a split-brain recovery")
    });
    true
}

pub(crate) async fn recover_as_only_survivor(
    sim: &Arc<Simulation>,
    survivor: NodeId,
    old_generation: u64,
    prng: &Prng,
) {
    recover_with_staying_members(sim, survivor, BTreeSet::new(), old_generation, prng).await;
}

async fn recover_with_staying_members(
    sim: &Arc<Simulation>,
    survivor: NodeId,
    stay: BTreeSet<NodeId>,
    old_generation: u64,
    prng: &Prng,
) {
    let (cluster, since) = (&sim.cluster, sim.trace.elapsed());
    cluster.allow_recovery_exit(survivor);
    // The node restarts during the recovery, and has no generation while it is down.
    while cluster.generation_of_node(survivor).is_none_or(|now| now == old_generation)
        && sim.trace.elapsed() - since < RECOVERY_TIMEOUT
    {
        MandateCeremony::with_staying(sim, survivor, stay.clone(), prng).try_collect_mandate().await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let begun = cluster.generation_of_node(survivor) == Some(old_generation + 1);
    sim.violations.report_unless(Invariant::Liveness, begun, || {
        format!("node {survivor} does not start a new generation with {stay:?}")
    });
}

/// The operator and the custodians who give a survivor its mandate.
pub struct MandateCeremony<'a> {
    sim: &'a Arc<Simulation>,
    survivor: NodeId,
    /// The members that stay with the survivor.
    stay: BTreeSet<NodeId>,
    prng: &'a Prng,
}

impl<'a> MandateCeremony<'a> {
    /// A ceremony for `survivor` alone.
    pub fn new(sim: &'a Arc<Simulation>, survivor: NodeId, prng: &'a Prng) -> Self {
        MandateCeremony::with_staying(sim, survivor, BTreeSet::new(), prng)
    }

    /// A ceremony for `survivor` and the members that `stay`.
    pub fn with_staying(sim: &'a Arc<Simulation>, survivor: NodeId, stay: BTreeSet<NodeId>, prng: &'a Prng) -> Self {
        MandateCeremony { sim, survivor, stay, prng }
    }

    /// Makes one attempt to collect the mandate. It collects nothing if the node is down or already has one.
    pub async fn try_collect_mandate(&self) {
        let Some(process) = self.survivor_process() else { return };
        if let Some(mandate) = process.node.ledger().pending_mandate() {
            return self.check_mandate_has_enough_consents(&mandate);
        }
        drop(process);
        let call = ApiCall::as_root(self.sim, Operation::BeginRecovery, self.prng);
        let request = RecoveryRequest { stay: self.stay.clone(), ..RecoveryRequest::default() };
        let begun = call.run_on_node(self.survivor, |process, ctx| {
            Box::pin(async move { process.node.unsealer().begin_recovery(ctx, request).await })
        });
        let Some(Ok(mut recovery)) = begun.await.answer else { return };
        let share_set = self.current_share_set(&recovery);
        let mut order = share_set.holders.clone();
        self.prng.shuffle(&mut order);
        for holder in order {
            if self.prng.is_true_once_in(8) {
                return self.sim.cluster.crash_node(self.survivor).await;
            }
            if self.prng.is_true_once_in(4) {
                self.check_invalid_consent_refused(holder, &recovery).await;
            }
            match self.submit_consent(holder, self.build_consent(holder, &recovery)).await {
                Some(Ok(updated)) => recovery = updated,
                Some(Err(_)) => continue,
                None => return,
            }
            self.check_complete_exactly_at_threshold(&recovery);
            if recovery.is_complete {
                return;
            }
        }
    }

    fn survivor_process(&self) -> Option<SimProcess> {
        self.sim.cluster.running_process(self.survivor)
    }

    /// The share set that the node's config chain names.
    fn current_share_set(&self, recovery: &RecoveryStatus) -> Arc<DealtShareSet> {
        self.sim.share_set_by_id(&recovery.proof.configs.last().expect("an initialized cluster").config.custodians)
    }

    fn build_consent(&self, holder: usize, recovery: &RecoveryStatus) -> RecoveryConsentRequest {
        let share = self.current_share_set(recovery).share_of_custodian(holder).expect("only holders are asked");
        let mandate = recovery.gathering.mandate().digest();
        RecoveryConsentRequest { mandate, consent: self.sim.custodians[holder].sign_consent(&mandate, &share) }
    }

    async fn submit_consent(
        &self,
        holder: usize,
        request: RecoveryConsentRequest,
    ) -> Option<Result<RecoveryStatus, Error>> {
        let call = ApiCall {
            principal: &self.sim.custodians[holder].principal,
            ..ApiCall::as_root(self.sim, Operation::ConsentToRecovery, self.prng)
        };
        let response = call.run_on_node(self.survivor, |process, ctx| {
            Box::pin(async move { process.node.unsealer().consent_to_recovery(ctx, request).await })
        });
        response.await.answer
    }

    /// Submits a consent with a corrupt signature, or that of another custodian, and checks that it is refused.
    async fn check_invalid_consent_refused(&self, holder: usize, recovery: &RecoveryStatus) {
        let signer = if self.prng.is_true_once_in(2) {
            self.current_share_set(recovery).holder_of_next_share(holder)
        } else {
            holder
        };
        let mut request = self.build_consent(signer, recovery);
        if signer == holder {
            let mut bytes = request.consent.signature.0;
            bytes[self.prng.in_range(0..64) as usize] ^= 1 << self.prng.in_range(0..8);
            request.consent.signature = Signature(bytes);
        }
        if let Some(answer) = self.submit_consent(holder, request).await {
            self.sim
                .violations
                .report_unless(Invariant::Threshold, answer.is_err(), || "an invalid consent was accepted".into());
        }
    }

    /// Checks that the mandate which the node restarted with has enough consents. The response to the last consent
    /// rarely arrives, because the node exits on it.
    fn check_mandate_has_enough_consents(&self, mandate: &SignedMandate) {
        let (signed, threshold) =
            (mandate.consents.len(), self.sim.share_set_by_id(&share_set_id(&mandate.custodians)).threshold);
        self.sim.violations.report_unless(Invariant::Threshold, signed >= threshold, || {
            format!("node {} recovers with {signed} consents; {threshold} are needed", self.survivor)
        });
    }

    fn check_complete_exactly_at_threshold(&self, recovery: &RecoveryStatus) {
        let (signed, threshold) =
            (recovery.gathering.consent_tally().signed.len(), self.current_share_set(recovery).threshold);
        self.sim.violations.report_unless(Invariant::Threshold, recovery.is_complete == (signed >= threshold), || {
            format!("a mandate with {signed} consents has given={}; {threshold} are needed", recovery.is_complete)
        });
    }
}
