//! Resharing workload. An operator has new shares dealt, to the same custodians or to others with a new threshold,
//! during the planned faults. Custodians prove their new shares and consent in random order. Some submit invalid
//! signatures, or never respond.

use crate::api::ApiCall;
use crate::ceremonies::check_below_threshold_fails;
use crate::invariants::Invariant;
use crate::oracle;
use crate::prng::Prng;
use crate::share_set::{DealtShareSet, share_set_id};
use crate::simulation::Simulation;
use claviger_core::custody::key_slot::SlotKek;
use claviger_core::custody::share::ShareContext;
use claviger_core::decide::{AgreeRequest, ReshareRequest};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{Digest, NodeId, Signature};
use claviger_core::policy::Operation;
use claviger_core::secret::Secret32;
use claviger_server::unsealer::{NewShares, ReshareProgress};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Most attempts of one submission, if the response is lost or the node is not ready.
const ATTEMPTS_MAX: u32 = 12;
/// The pause between two attempts.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// Reshares once or twice, in most runs.
pub async fn run_resharing_workload(sim: Arc<Simulation>) {
    let prng = sim.new_prng_for_purpose("new shares");
    for _ in 0..prng.in_range(0..3) {
        sim.sleep_unless_load_ends(Duration::from_millis(prng.in_range(10_000..200_000))).await;
        if sim.is_load_over() {
            return;
        }
        try_one_resharing(&sim, &prng).await;
    }
}

/// Runs one resharing. Returns true if the new shares have replaced the old ones.
pub async fn try_one_resharing(sim: &Arc<Simulation>, prng: &Prng) -> bool {
    let before = sim.stats().resharings;
    if let Some(ceremony) = ResharingCeremony::begin_and_deal_new_shares(sim, prng).await {
        ceremony.collect_proofs_and_consents().await;
    }
    sim.stats().resharings > before
}

/// Asks for new shares for the current custodians, or for a random subset of all custodians with a random threshold.
fn random_reshare_request(sim: &Simulation, prng: &Prng) -> ReshareRequest {
    if prng.is_true_once_in(2) {
        return ReshareRequest { threshold: 0, custodians: Vec::new(), allow_few_spares: true };
    }
    let mut holders: Vec<usize> = (0..sim.custodians.len()).collect();
    prng.shuffle(&mut holders);
    holders.truncate(prng.in_range(2..holders.len() as u64 + 1) as usize);
    let custodians = holders.iter().map(|n| sim.custodians[*n].keys.clone()).collect();
    ReshareRequest { threshold: prng.in_range(2..holders.len() as u64 + 1) as u8, custodians, allow_few_spares: true }
}

/// What a custodian submits during a resharing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ResharingStep {
    /// A new custodian proves that they have their new share.
    ProveNewShare,
    /// An old custodian consents to the replacement of the old shares.
    Consent,
}

/// A resharing whose new shares are dealt, but not yet in effect.
struct ResharingCeremony<'a> {
    sim: &'a Arc<Simulation>,
    prng: &'a Prng,
    resharing: Digest,
    /// The current share set. `new` is to replace it.
    old: Arc<DealtShareSet>,
    new: Arc<DealtShareSet>,
}

impl<'a> ResharingCeremony<'a> {
    async fn begin_and_deal_new_shares(sim: &'a Arc<Simulation>, prng: &'a Prng) -> Option<ResharingCeremony<'a>> {
        let node = *prng.pick(&sim.cluster.voters())?;
        let call = ApiCall::as_root(sim, Operation::BeginResharing, prng);
        let request = random_reshare_request(sim, prng);
        let begun = call.run_on_node(node, |process, ctx| {
            Box::pin(async move { process.node.unsealer().deal_pending_new_shares(ctx, request).await })
        });
        let Ok((dealt, _)) = begun.await.answer? else { return None };
        let signed = &dealt.underway.signed;
        let new =
            sim.add_share_set(DealtShareSet::from_share_files(&signed.resharing.next, &dealt.shares, &sim.custodians)?);
        sim.trace
            .log_and_keep_for_report(node.0, &format!("new shares dealt, {} of {}", new.threshold, new.holders.len()));
        let (resharing, old) = (signed.resharing.digest(), sim.share_set_by_id(&share_set_id(&signed.custodians)));
        let ceremony = ResharingCeremony { sim, prng, resharing, old, new };
        ceremony.check_new_shares_inert_and_track_them(&dealt).then_some(ceremony)
    }

    /// Checks that the new shares do not open the root key yet, and gives their secret to the oracle and the
    /// secret-leak checker. Returns false if they cannot be combined.
    fn check_new_shares_inert_and_track_them(&self, dealt: &NewShares) -> bool {
        let shares = &self.new.payloads;
        let (Some(secret), Some(oracle)) =
            (oracle::combine_shares(&shares[..self.new.threshold]), self.sim.oracle.get())
        else {
            return false;
        };
        self.sim.violations.report_unless(Invariant::Threshold, !self.secret_opens_root_key(dealt, &secret), || {
            "new shares open the root key before any custodian has consented".into()
        });
        let watched = shares.iter().map(|share| ("a new share".to_owned(), share[share.len() - 32..].to_vec()));
        let secrets = watched.chain([("the next unsealing secret".to_owned(), secret.to_vec())]);
        self.sim.invariants.secret_leak.watch_secrets_and_rescan_traffic(secrets);
        oracle.remember_secret_to_open_keyrings(self.new.id, secret);
        true
    }

    fn secret_opens_root_key(&self, new: &NewShares, secret: &[u8; 32]) -> bool {
        let resharing = new.underway.resharing();
        let Ok(context) = ShareContext::from_custodians(resharing.lineage, &resharing.next) else { return false };
        let secret = Secret32::copy_from(secret).expect("32 bytes");
        let slot_kek = SlotKek::from_unsealing_secret(&secret, &context, resharing.slot.number);
        let configs = self
            .sim
            .cluster
            .running_processes()
            .into_iter()
            .filter_map(|process| oracle::latest_config(&process.node.ledger().view()));
        let opens = |commitment| resharing.slot.unlock_root_key(&slot_kek, &resharing.lineage, &commitment).is_some();
        configs.map(|config| config.root_commitment).any(opens)
    }

    /// Submits proofs and consents in random order, until the new shares take effect or a custodian fails to submit.
    async fn collect_proofs_and_consents(&self) {
        let proofs = self.new.holders.iter().map(|holder| (ResharingStep::ProveNewShare, *holder));
        let mut steps: Vec<(ResharingStep, usize)> =
            proofs.chain(self.old.holders.iter().map(|holder| (ResharingStep::Consent, *holder))).collect();
        self.prng.shuffle(&mut steps);
        let mut submitted = BTreeSet::new();
        for step in steps {
            if self.prng.is_true_once_in(30) {
                return self.sim.trace.log_and_keep_for_report(0, "a custodian abandons the resharing");
            }
            if self.prng.is_true_once_in(6) {
                self.check_invalid_signature_refused(step).await;
            }
            submitted.insert(step);
            let is_pending = self.submit_step_and_tell_if_more_needed(step).await;
            if self.detect_completion_and_check_shares(&submitted) || !is_pending {
                return;
            }
        }
    }

    /// Submits one step, with retries. Returns true if it was accepted and the resharing needs more.
    async fn submit_step_and_tell_if_more_needed(&self, step: (ResharingStep, usize)) -> bool {
        for _ in 0..ATTEMPTS_MAX {
            match self.submit_to_random_voter(step.1, self.build_proof_or_consent_request(step, step.1)).await {
                Some(Ok(agreed)) => return !agreed.done,
                // The resharing has completed, or another has replaced it.
                Some(Err(Error::InvalidRequest(InvalidRequest::NoCeremony))) => return false,
                Some(Err(_)) | None => tokio::time::sleep(RETRY_DELAY).await,
            }
            if self.sim.is_load_over() {
                return false;
            }
        }
        false
    }

    /// Submits a corrupt signature, sometimes made with another custodian's share, and checks that it is refused.
    async fn check_invalid_signature_refused(&self, (step, holder): (ResharingStep, usize)) {
        let share_set = self.share_set_that_signs_step(step);
        let signer = if self.prng.is_true_once_in(2) { share_set.holder_of_next_share(holder) } else { holder };
        let mut request = self.build_proof_or_consent_request((step, holder), signer);
        for consent in [&mut request.proven, &mut request.consent].into_iter().flatten() {
            consent.index = share_set.share_of_custodian(holder).expect("only holders are asked").index();
            let mut bytes = consent.signature.0;
            bytes[self.prng.in_range(0..64) as usize] ^= 1 << self.prng.in_range(0..8);
            consent.signature = Signature(bytes);
        }
        if let Some(answer) = self.submit_to_random_voter(holder, request).await {
            let refused = answer.is_err();
            self.sim
                .violations
                .report_unless(Invariant::Threshold, refused, || "a resharing accepted an invalid signature".into());
        }
    }

    /// The share set that signs this step.
    fn share_set_that_signs_step(&self, step: ResharingStep) -> &DealtShareSet {
        if step == ResharingStep::ProveNewShare { &self.new } else { &self.old }
    }

    fn build_proof_or_consent_request(&self, (step, holder): (ResharingStep, usize), signer: usize) -> AgreeRequest {
        let share = self.share_set_that_signs_step(step).share_of_custodian(signer).expect("only holders are asked");
        let consent = Some(self.sim.custodians[holder].sign_consent(&self.resharing, &share));
        let [proven, consent] = if step == ResharingStep::ProveNewShare { [consent, None] } else { [None, consent] };
        AgreeRequest { resharing: self.resharing, proven, consent }
    }

    async fn submit_to_random_voter(
        &self,
        holder: usize,
        request: AgreeRequest,
    ) -> Option<Result<ReshareProgress, Error>> {
        let node: NodeId = *self.prng.pick(&self.sim.cluster.voters())?;
        let call = ApiCall {
            principal: &self.sim.custodians[holder].principal,
            ..ApiCall::as_root(self.sim, Operation::ConsentToResharing, self.prng)
        };
        let response = call.run_on_node(node, |process, ctx| {
            Box::pin(async move { process.node.unsealer().consent_to_resharing(ctx, request).await })
        });
        Some(response.await.answer?.map(|(agreed, _)| agreed))
    }

    /// Returns true if the new shares have taken effect on some node. If so, it checks that all new custodians have
    /// proven their shares, that enough old ones have consented, and that the old shares no longer work.
    fn detect_completion_and_check_shares(&self, submitted: &BTreeSet<(ResharingStep, usize)>) -> bool {
        let views = self.sim.cluster.running_processes().into_iter().map(|process| process.node.ledger().view());
        let completed_view = views
            .into_iter()
            .find(|view| oracle::latest_config(view).is_some_and(|config| config.custodians == self.new.id));
        let Some(view) = &completed_view else { return false };
        let count = |step| submitted.iter().filter(|(submitted_step, _)| *submitted_step == step).count();
        let (proven, agreed) = (count(ResharingStep::ProveNewShare), count(ResharingStep::Consent));
        let (holders, threshold) = (self.new.holders.len(), self.old.threshold);
        self.sim.violations.report_unless(Invariant::Threshold, proven == holders && agreed >= threshold, || {
            format!("new shares took effect too early: {proven} of {holders} proven, {agreed} of {threshold} consented")
        });
        check_below_threshold_fails(self.sim, &self.new, view);
        let old = oracle::combine_shares(&self.old.payloads[..threshold]);
        let opens = old.and_then(|secret| oracle::unlock_root_key(&secret, view, &self.sim.cluster.hsms())).is_some();
        self.sim
            .violations
            .report_unless(Invariant::Threshold, !opens, || "shares of an older epoch open the root key".into());
        self.sim.trace.log_and_keep_for_report(0, "new shares have replaced the old ones");
        self.sim.update_stats(|stats| stats.resharings += 1);
        true
    }
}
