//! Replaces the root key. Every open node receives the new one before the cluster config names it, so no node has to stop serving.

use super::Unsealer;
use super::handover::TransferReason;
use claviger_core::custody::key_slot::Root;
use claviger_core::decide::Next;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::NodeId;
use claviger_core::secret::Secret32;
use claviger_env::entropy;
use claviger_proto::peer::v1::PeerSeal;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// How long a node keeps sending the new root key to peers that missed a rotation and have sealed themselves.
pub(crate) const AWAY_MAX: Duration = Duration::from_secs(600);

impl Unsealer {
    /// Generates the next root key, and gives it to every open node except the `leaving` one.
    ///
    /// # Errors
    /// `Sealed`; `NotTaken` if an open node does not accept it.
    pub(crate) async fn next_root(&self, leaves: Option<NodeId>) -> Result<Next, Error> {
        let number = self.service.seal.opened()?.root.number().checked_add(1).ok_or(UnavailableReason::Contended)?;
        let next = Root::new(number, Secret32::of(entropy::fresh(&*self.service.env.entropy)));
        if !self.service.seal.expect(self.service.config.node, next.copy()) {
            return Err(UnavailableReason::Contended.into());
        }
        let share_age = self.seal_history.lock().by();
        let mut others = self.other_members();
        others.retain(|member| Some(member.node) != leaves);
        let given = join_all(others.iter().map(|member| async {
            let taken = self.give_patiently(member, share_age, TransferReason::Next(&next)).await;
            let goes_on = taken.unwrap_or(false) || !self.is_open_there(member.node).await;
            (!goes_on).then_some(member.node)
        }));
        if let Some(refuses) = given.await.into_iter().flatten().next() {
            return Err(UnavailableReason::NotTaken(refuses).into());
        }
        let holders = others.iter().map(|member| member.node).chain([self.service.config.node]).collect();
        Ok(Next { root: next, holders })
    }

    pub(super) async fn is_open_there(&self, node: NodeId) -> bool {
        self.service.node_status(node).await.said.is_some_and(|said| said.seal() == PeerSeal::Open)
    }

    /// Gives the new root key to nodes that were away and have sealed themselves. They accept it only if the same shares had opened them
    /// before.
    pub(crate) async fn pass_on(self: Arc<Self>) {
        let share_age = self.seal_history.lock().by();
        self.hand_over(TransferReason::Missed, share_age, AWAY_MAX).await;
    }
}

#[cfg(test)]
mod tests;
