//! Replaces the root key. Every open node receives the new one before the cluster config names it, so no node has to stop serving.

use super::Unsealer;
use super::handover::TransferReason;
use crate::seal::MISSED_ROOT_RETRY_WINDOW;
use claviger_core::custody::key_slot::RootKey;
use claviger_core::decide::NextRootKey;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::NodeId;
use claviger_core::secret::Secret32;
use claviger_env::entropy;
use claviger_proto::peer::v1::PeerSeal;
use futures_util::future::join_all;
use std::sync::Arc;

impl Unsealer {
    /// Generates the next root key, and gives it to every open node except the `leaving` one.
    ///
    /// # Errors
    /// Fails with `Sealed` if this node is sealed, with `NotTaken` if an open node does not accept the key, and with `NoQuorum` unless
    /// most voters answer.
    pub(crate) async fn generate_and_distribute_next_root(
        &self,
        leaving: Option<NodeId>,
    ) -> Result<NextRootKey, Error> {
        let number =
            self.service.seal.unsealed_keys()?.root.number().checked_add(1).ok_or(UnavailableReason::Contended)?;
        let next = RootKey::new(number, Secret32::from_fresh(entropy::draw_fresh(&*self.service.env.entropy)));
        if !self.service.seal.add_next_root_candidate(self.service.config.node, next.copy()) {
            return Err(UnavailableReason::Contended.into());
        }

        let share_age = self.seal_history.lock().opening_share_age();
        let mut others = self.other_active_members();
        others.retain(|member| Some(member.node) != leaving);
        // `None` for a node that does not answer.
        let remains_open_without_key = join_all(others.iter().map(|member| async {
            match self.send_root_with_retries(member, share_age, TransferReason::NextRoot(&next)).await {
                Ok(true) => (member.node, Some(false)),
                Ok(false) | Err(_) => (member.node, self.query_whether_peer_is_open(member.node).await),
            }
        }))
        .await;
        if let Some((refuses, _)) = remains_open_without_key.iter().find(|(_, is_open)| *is_open == Some(true)) {
            return Err(UnavailableReason::RootKeyNotAccepted(*refuses).into());
        }

        // Most voters must answer. Otherwise this node may be cut off, and could still commit the change when the partition heals. Most
        // voters would then lack the new key, and seal themselves. If this node failed at that moment, only custodians could open the
        // cluster.
        let voters = self.service.ledger.member_list().map(|members| members.voters()).unwrap_or_default();
        let silent =
            remains_open_without_key.iter().filter(|(node, is_open)| is_open.is_none() && voters.contains(node));
        if silent.count() * 2 >= voters.len().max(1) {
            return Err(UnavailableReason::NoQuorum.into());
        }

        others.retain(|member| !member.disk.is_witness());
        let holders = others.iter().map(|member| member.node).chain([self.service.config.node]).collect();
        Ok(NextRootKey { root: next, holders })
    }

    pub(super) async fn is_peer_open(&self, node: NodeId) -> bool {
        self.query_whether_peer_is_open(node).await == Some(true)
    }

    async fn query_whether_peer_is_open(&self, node: NodeId) -> Option<bool> {
        self.service.query_node_status(node).await.report.map(|status| status.seal() == PeerSeal::Open)
    }

    /// Gives the new root key to nodes that were away and have sealed themselves. They accept it only if the same shares had opened them
    /// before.
    pub(crate) async fn send_root_to_nodes_that_missed_it(self: Arc<Self>) {
        let share_age = self.seal_history.lock().opening_share_age();
        self.send_root_to_all_members(TransferReason::MissedRoot, share_age, MISSED_ROOT_RETRY_WINDOW).await;
    }
}

#[cfg(test)]
mod tests;
