//! Workload for calls that need the custodians' approval. An administrator repeatedly asks to allow a denied
//! certificate. Custodians approve the call, some with the signature of another. The call must not execute before
//! enough have approved.

use crate::api::Errand;
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::scene::Scene;
use claviger_core::approval::{ApprovalPolicy, ApprovalRecord, PendingApproval};
use claviger_core::crypto::sign;
use claviger_core::decide::{ApproveRequestRequest, IdempotencyKey};
use claviger_core::name::{KeyHash, NodeId, RequestId};
use claviger_core::policy::Operation;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How many custodians must approve.
const APPROVALS: u8 = 2;
/// How often the caller tries before it gives up.
const TRIES_MAX: usize = 40;

/// Makes a few calls that need approval, in most runs.
pub async fn wait_for_leave(scene: Arc<Scene>) {
    let dice = scene.dice("approvals");
    let wanted = dice.roll(0..5);
    if wanted == 0 || !has_calls_wait(&scene, &dice).await {
        return;
    }
    for _ in 0..wanted {
        tokio::time::sleep(Duration::from_millis(dice.roll(1_000..60_000))).await;
        let call = Call {
            scene: &scene,
            dice: &dice,
            key: KeyHash(dice.bytes()),
            asked: IdempotencyKey::new(RequestId(dice.bytes()), &dice.bytes::<32>()),
        };
        if call.has_something_denied().await {
            call.is_made().await;
        }
    }
}

/// Makes `AllowCertificate` require approvals. Returns true if that was acknowledged before the load ended.
async fn has_calls_wait(scene: &Arc<Scene>, dice: &Dice) -> bool {
    while !scene.is_over() {
        tokio::time::sleep(Duration::from_millis(dice.roll(1_000..20_000))).await;
        let policy = ApprovalPolicy::new(APPROVALS, vec![Operation::AllowCertificate])
            .expect("the operation supports approvals");
        let sets = Errand::of_root(scene, Operation::SetApprovalPolicy, dice);
        let sets = sets.run(node(scene, dice), |life, ctx| {
            Box::pin(async move { life.node.service().set_approval_policy(ctx, (policy, None)).await })
        });
        if let Some(Ok(_)) = sets.await.answer {
            scene.trace.tell(0, "approval policy set");
            return true;
        }
    }
    false
}

fn node(scene: &Scene, dice: &Dice) -> NodeId {
    *dice.pick(&scene.cluster.all()).expect("a cluster has nodes")
}

/// Has every custodian try to approve all pending calls of `operation`.
pub async fn all_approve(scene: &Arc<Scene>, dice: &Dice, operation: Operation) {
    for custodian in &scene.custodians {
        let errand = |does| Errand { guest: &custodian.guest, ..Errand::of_root(scene, does, dice) };
        let found = filed(scene, dice, errand(Operation::ListApprovals), operation).await;
        for one in found.into_iter().filter(|one| one.done.is_none()) {
            let signature = sign(&custodian.signing, &one.petition.signed_bytes());
            let req = ApproveRequestRequest { id: one.petition.number(), signature };
            let approves = errand(Operation::ApproveRequest);
            let approves = approves.run(node(scene, dice), |life, ctx| {
                Box::pin(async move { life.node.service().approve_request(ctx, req).await })
            });
            drop(approves.await);
        }
    }
}

/// The pending and executed calls of `operation`, as a random node lists them. Empty if the listing fails.
async fn filed(scene: &Arc<Scene>, dice: &Dice, lists: Errand<'_>, operation: Operation) -> Vec<ApprovalRecord> {
    let listed = lists.run(node(scene, dice), |life, ctx| {
        Box::pin(async move { life.node.service().list_approvals(ctx, None).await })
    });
    let Some(Ok(listed)) = listed.await.answer else { return Vec::new() };
    let all = listed.petitions.petitions.into_iter().map(|(one, _)| one);
    all.filter(|one| one.petition.operation == operation).collect()
}

/// Checks that each executed call of `operation`, which always needs approval, was approved by a quorum of custodians.
pub async fn was_approved(scene: &Arc<Scene>, dice: &Dice, operation: Operation) {
    let lists = Errand::of_root(scene, Operation::ListApprovals, dice);
    let found = filed(scene, dice, lists, operation).await;
    let wanted = scene.quorum_at_least();
    for one in found.iter().filter(|one| one.done.is_some()) {
        let by = one.approvals.len();
        scene.board.expect(Invariant::Approved, by >= wanted, || {
            format!("{} was executed with {by} approvals, but needs {wanted}", operation.word())
        });
    }
}

/// One `AllowCertificate` call that needs approval.
struct Call<'a> {
    scene: &'a Arc<Scene>,
    dice: &'a Dice,
    key: KeyHash,
    asked: IdempotencyKey,
}

impl Call<'_> {
    /// Denies the certificate, which needs no approval. Returns true if that was acknowledged before the load ended.
    async fn has_something_denied(&self) -> bool {
        while !self.scene.is_over() {
            let key = self.key;
            let denies = Errand::of_root(self.scene, Operation::DenyCertificate, self.dice);
            let denies = denies.run(node(self.scene, self.dice), move |life, ctx| {
                Box::pin(async move { life.node.service().deny_certificate(ctx, (key, None)).await })
            });
            if let Some(Ok(_)) = denies.await.answer {
                return true;
            }
            tokio::time::sleep(Duration::from_millis(self.dice.roll(200..8_000))).await;
        }
        false
    }

    /// Repeats the call until it executes. Between attempts, a custodian may approve it.
    async fn is_made(&self) {
        let mut approved = BTreeSet::new();
        for _ in 0..TRIES_MAX {
            if self.scene.is_over() {
                return;
            }
            // A fresh request id makes this a new request, not a retry.
            let (key, asked) = (self.key, IdempotencyKey { id: RequestId(self.dice.bytes()), ..self.asked.clone() });
            let allows = Errand::of_root(self.scene, Operation::AllowCertificate, self.dice);
            let allows = allows.run(node(self.scene, self.dice), move |life, ctx| {
                Box::pin(async move { life.node.service().allow_certificate(ctx, (key, Some(asked))).await })
            });
            let visited = allows.await;
            if visited.served || visited.answer.is_some() {
                let wanted = usize::from(APPROVALS).min(self.scene.quorum_at_least());
                let good = !visited.served || approved.len() >= wanted;
                let by = approved.len();
                self.scene
                    .board
                    .expect(Invariant::Approved, good, || format!("a call was executed with only {by} approvals"));
            }
            if let Some(Ok(_)) = visited.answer {
                self.scene.count(|tally| tally.approved += 1);
                return self.scene.trace.tell(0, "an approved call was executed");
            }
            tokio::time::sleep(Duration::from_millis(self.dice.roll(200..8_000))).await;
            if self.dice.once_in(2) {
                self.is_looked_at(&mut approved).await;
            }
        }
    }

    /// A random custodian approves the call. One time in four, the approval carries the signature of another custodian.
    async fn is_looked_at(&self, approved: &mut BTreeSet<usize>) {
        let custodians = &self.scene.custodians;
        let holder = self.dice.roll(0..custodians.len() as u64) as usize;
        let true_one = !self.dice.once_in(4);
        let guest = &custodians[holder].guest;
        let errand = |operation| Errand { guest, ..Errand::of_root(self.scene, operation, self.dice) };
        let Some(petition) = self.found(&errand(Operation::ListApprovals)).await else { return };
        let signer = if true_one { holder } else { (holder + 1) % custodians.len() };
        let signature = sign(&custodians[signer].signing, &petition.signed_bytes());
        if true_one {
            // From here on the approval may count, even if the response is lost.
            approved.insert(holder);
        }
        let req = ApproveRequestRequest { id: petition.number(), signature };
        let approves = errand(Operation::ApproveRequest);
        let approves = approves.run(node(self.scene, self.dice), |life, ctx| {
            Box::pin(async move { life.node.service().approve_request(ctx, req).await })
        });
        let served = approves.await.served;
        if !true_one && served {
            self.scene.board.broke(Invariant::Approved, "an approval signed by another custodian was accepted".into());
        }
    }

    /// Finds this call in the list of approvals.
    async fn found(&self, errand: &Errand<'_>) -> Option<PendingApproval> {
        let listed = errand.run(node(self.scene, self.dice), |life, ctx| {
            Box::pin(async move { life.node.service().list_approvals(ctx, None).await })
        });
        let listed = listed.await.answer?.ok()?.petitions.petitions;
        listed.into_iter().map(|(one, _)| one.petition).find(|petition| petition.body == *self.asked.body)
    }
}
