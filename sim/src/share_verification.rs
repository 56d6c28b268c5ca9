//! Workload in which custodians prove that they still have their shares, during the planned faults. Some use the share
//! of another custodian.

use crate::api::ApiCall;
use crate::invariants::Invariant;
use crate::prng::Prng;
use crate::share_set::share_set_id;
use crate::simulation::Simulation;
use claviger_core::custody::consent::Consent;
use claviger_core::custody::share_verification;
use claviger_core::decide::ProveShareRequest;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::NodeId;
use claviger_core::policy::Operation;
use claviger_server::unsealer::ShareListing;
use std::sync::Arc;
use std::time::Duration;

/// Verifies a few shares, in most runs.
pub async fn run_share_verification_workload(sim: Arc<Simulation>) {
    let prng = sim.new_prng_for_purpose("rehearsals");
    for _ in 0..prng.in_range(0..5) {
        tokio::time::sleep(Duration::from_millis(prng.in_range(5_000..150_000))).await;
        if sim.is_load_over() {
            return;
        }
        let custodian = VerifyingCustodian {
            sim: &sim,
            prng: &prng,
            holder: prng.in_range(0..sim.custodians.len() as u64) as usize,
        };
        let Some(node) = prng.pick(&sim.cluster.voters()).copied() else { continue };
        custodian.submit_honest_or_false_share_proof(node).await;
    }
}

struct VerifyingCustodian<'a> {
    sim: &'a Arc<Simulation>,
    prng: &'a Prng,
    holder: usize,
}

impl VerifyingCustodian<'_> {
    async fn submit_honest_or_false_share_proof(&self, node: NodeId) {
        let listed = self.new_api_call_as_custodian(Operation::ListShares);
        let listed = listed.run_on_node(node, |process, ctx| {
            Box::pin(async move { process.node.unsealer().list_shares(ctx, ()).await })
        });
        let Some(Ok(listing)) = listed.await.answer else { return };
        let is_honest = !self.prng.is_true_once_in(3);
        let Some(request) = self.build_honest_or_false_share_proof(&listing, is_honest) else { return };
        let call = self.new_api_call_as_custodian(Operation::ProveShare);
        let call = call.run_on_node(node, |process, ctx| {
            Box::pin(async move { process.node.unsealer().record_share_possession_proof(ctx, request).await })
        });
        match (call.await.answer, is_honest) {
            (Some(answer), false) => {
                let refused = answer.is_err();
                self.sim.violations.report_unless(Invariant::Threshold, refused, || {
                    "a proof made with another custodian's share was accepted".into()
                });
            }
            (Some(Ok(_)), true) => self
                .sim
                .trace
                .log_and_keep_for_report(node.0, &format!("custodian {} verified their share", self.holder + 1)),
            (Some(Err(Error::InvalidRequest(InvalidRequest::Share(error)))), true) => {
                // A resharing may have replaced the shares since they were listed.
                self.sim.trace.log_and_keep_for_report(
                    node.0,
                    &format!("custodian {} failed share verification: {error}", self.holder + 1),
                );
            }
            (Some(Err(_)) | None, true) | (None, false) => {}
        }
    }

    fn new_api_call_as_custodian(&self, operation: Operation) -> ApiCall<'_> {
        let principal = &self.sim.custodians[self.holder].principal;
        ApiCall { principal, ..ApiCall::as_root(self.sim, operation, self.prng) }
    }

    /// A proof signed with the custodian's own share or, if not `is_honest`, with another's. `None` if the custodian
    /// holds no share.
    fn build_honest_or_false_share_proof(&self, listing: &ShareListing, is_honest: bool) -> Option<ProveShareRequest> {
        let (custodians, lineage) = (&listing.shares.custodians, self.sim.oracle.get()?.lineage);
        let share_set = self.sim.share_set_by_id(&share_set_id(custodians));
        let index = share_set.share_of_custodian(self.holder)?.index();
        let share = share_set.share_of_custodian(if is_honest {
            self.holder
        } else {
            share_set.holder_of_next_share(self.holder)
        })?;
        let digest = share_verification::digest_to_sign(&lineage, custodians, listing.time);
        let proof = Consent { index, ..self.sim.custodians[self.holder].sign_consent(&digest, &share) };
        Some(ProveShareRequest { time: listing.time, proof })
    }
}
