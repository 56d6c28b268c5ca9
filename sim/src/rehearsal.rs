//! Workload in which custodians prove that they still have their shares, during the planned faults. Some use the share
//! of another custodian.

use crate::api::Errand;
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::scene::Scene;
use crate::sharing::name_of;
use claviger_core::custody::consent::Consent;
use claviger_core::custody::share_verification;
use claviger_core::decide::ProveShareRequest;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::NodeId;
use claviger_core::policy::Operation;
use claviger_server::unsealer::Shown;
use std::sync::Arc;
use std::time::Duration;

/// Verifies a few shares, in most runs.
pub async fn show_shares(scene: Arc<Scene>) {
    let dice = scene.dice("rehearsals");
    for _ in 0..dice.roll(0..5) {
        tokio::time::sleep(Duration::from_millis(dice.roll(5_000..150_000))).await;
        if scene.is_over() {
            return;
        }
        let custodian =
            Custodian { scene: &scene, dice: &dice, holder: dice.roll(0..scene.custodians.len() as u64) as usize };
        let Some(node) = dice.pick(&scene.cluster.counted()).copied() else { continue };
        custodian.shows(node).await;
    }
}

struct Custodian<'a> {
    scene: &'a Arc<Scene>,
    dice: &'a Dice,
    holder: usize,
}

impl Custodian<'_> {
    async fn shows(&self, node: NodeId) {
        let listed = self.errand(Operation::ListShares);
        let listed =
            listed.run(node, |life, ctx| Box::pin(async move { life.node.unsealer().list_shares(ctx, ()).await }));
        let Some(Ok(shown)) = listed.await.answer else { return };
        let true_one = !self.dice.once_in(3);
        let Some(req) = self.ask(&shown, true_one) else { return };
        let proves = self.errand(Operation::ProveShare);
        let proves =
            proves.run(node, |life, ctx| Box::pin(async move { life.node.unsealer().prove_share(ctx, req).await }));
        match (proves.await.answer, true_one) {
            (Some(answer), false) => {
                let refused = answer.is_err();
                self.scene.board.expect(Invariant::Threshold, refused, || {
                    "a proof made with another custodian's share was accepted".into()
                });
            }
            (Some(Ok(_)), true) => {
                self.scene.trace.tell(node.0, &format!("custodian {} verified their share", self.holder + 1))
            }
            (Some(Err(Error::InvalidRequest(InvalidRequest::Share(why)))), true) => {
                // A resharing may have replaced the shares since they were listed.
                self.scene
                    .trace
                    .tell(node.0, &format!("custodian {} failed share verification: {why}", self.holder + 1));
            }
            (Some(Err(_)) | None, true) | (None, false) => {}
        }
    }

    fn errand(&self, operation: Operation) -> Errand<'_> {
        let guest = &self.scene.custodians[self.holder].guest;
        Errand { guest, ..Errand::of_root(self.scene, operation, self.dice) }
    }

    /// A proof signed with the custodian's own share or, if not `is_honest`, with another's. `None` if the custodian
    /// holds no share.
    fn ask(&self, shown: &Shown, true_one: bool) -> Option<ProveShareRequest> {
        let (custodians, lineage) = (&shown.shares.custodians, self.scene.eye.get()?.lineage);
        let sharing = self.scene.sharing(&name_of(custodians));
        let index = sharing.share(self.holder)?.index();
        let share = sharing.share(if true_one { self.holder } else { sharing.neighbour(self.holder) })?;
        let matter = share_verification::matter(&lineage, custodians, shown.time);
        let proof = Consent { index, ..self.scene.custodians[self.holder].agree(&matter, &share) };
        Some(ProveShareRequest { time: shown.time, proof })
    }
}
