//! Calls that wait for custodians: an administrator who asks to allow what was denied, again and again, and custodians who
//! approve it, some of them in another's name. Nothing comes about before enough have approved.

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

/// Custodians who have to approve.
const APPROVALS: u8 = 2;
/// How often a call is made before its caller gives up.
const TRIES_MAX: usize = 40;

/// A few calls in most runs.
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

/// Has whoever allows a certificate again wait. Whether that was acknowledged before the end.
async fn has_calls_wait(scene: &Arc<Scene>, dice: &Dice) -> bool {
    while !scene.is_over() {
        tokio::time::sleep(Duration::from_millis(dice.roll(1_000..20_000))).await;
        let policy = ApprovalPolicy::new(APPROVALS, vec![Operation::AllowCertificate]).expect("a call that can wait");
        let sets = Errand::of_root(scene, Operation::SetApprovalPolicy, dice);
        let sets = sets.run(node(scene, dice), |life, ctx| {
            Box::pin(async move { life.node.service().set_approval_policy(ctx, (policy, None)).await })
        });
        if let Some(Ok(_)) = sets.await.answer {
            scene.trace.tell(0, "calls wait for approvals");
            return true;
        }
    }
    false
}

fn node(scene: &Scene, dice: &Dice) -> NodeId {
    *dice.pick(&scene.cluster.all()).expect("a cluster has nodes")
}

/// Every custodian approves what waits of that kind, as far as they come.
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

/// Calls of that kind that wait or were carried out, as a node lists them; none where it does not.
async fn filed(scene: &Arc<Scene>, dice: &Dice, lists: Errand<'_>, operation: Operation) -> Vec<ApprovalRecord> {
    let listed = lists.run(node(scene, dice), |life, ctx| {
        Box::pin(async move { life.node.service().list_approvals(ctx, None).await })
    });
    let Some(Ok(listed)) = listed.await.answer else { return Vec::new() };
    let all = listed.petitions.petitions.into_iter().map(|(one, _)| one);
    all.filter(|one| one.petition.operation == operation).collect()
}

/// Looks whether calls of that kind, which always wait, were carried out with as many approvals as open the cluster.
pub async fn was_approved(scene: &Arc<Scene>, dice: &Dice, operation: Operation) {
    let lists = Errand::of_root(scene, Operation::ListApprovals, dice);
    let found = filed(scene, dice, lists, operation).await;
    let wanted = scene.quorum_at_least();
    for one in found.iter().filter(|one| one.done.is_some()) {
        let by = one.approvals.len();
        scene.board.expect(Invariant::Approved, by >= wanted, || {
            format!("{} was carried out that {by} have approved, and {wanted} must", operation.word())
        });
    }
}

/// One call.
struct Call<'a> {
    scene: &'a Arc<Scene>,
    dice: &'a Dice,
    key: KeyHash,
    asked: IdempotencyKey,
}

impl Call<'_> {
    /// Denies a certificate, which never waits. Whether that was acknowledged before the end.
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

    /// Makes it until it is done, while custodians look at it now and then.
    async fn is_made(&self) {
        let mut approved = BTreeSet::new();
        for _ in 0..TRIES_MAX {
            if self.scene.is_over() {
                return;
            }
            // Asked for once more, and not a repetition of what was asked.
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
                    .expect(Invariant::Approved, good, || format!("a call was carried out that {by} have approved"));
            }
            if let Some(Ok(_)) = visited.answer {
                self.scene.count(|tally| tally.approved += 1);
                return self.scene.trace.tell(0, "a call was carried out that custodians have approved");
            }
            tokio::time::sleep(Duration::from_millis(self.dice.roll(200..8_000))).await;
            if self.dice.once_in(2) {
                self.is_looked_at(&mut approved).await;
            }
        }
    }

    /// By one custodian, who approves it; in one of four cases under the name of another.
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
            // From now on it may count, also when its answer is lost.
            approved.insert(holder);
        }
        let req = ApproveRequestRequest { id: petition.number(), signature };
        let approves = errand(Operation::ApproveRequest);
        let approves = approves.run(node(self.scene, self.dice), |life, ctx| {
            Box::pin(async move { life.node.service().approve_request(ctx, req).await })
        });
        let served = approves.await.served;
        if !true_one && served {
            self.scene.board.broke(Invariant::Approved, "somebody has approved a call in another's name".into());
        }
    }

    /// The call as a custodian sees it.
    async fn found(&self, errand: &Errand<'_>) -> Option<PendingApproval> {
        let listed = errand.run(node(self.scene, self.dice), |life, ctx| {
            Box::pin(async move { life.node.service().list_approvals(ctx, None).await })
        });
        let listed = listed.await.answer?.ok()?.petitions.petitions;
        listed.into_iter().map(|(one, _)| one.petition).find(|petition| petition.body == *self.asked.body)
    }
}
