//! Begins the new generation when a node with a complete mandate is opened.

use crate::seal::UnsealedKeys;
use crate::unsealer::Unsealer;
use claviger_core::custody::key_slot::RootKey;
use claviger_core::custody::mandate::SignedMandate;
use claviger_core::decide;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::txn::{TxnBatch, TxnOutcome};
use claviger_env::entropy;
use std::time::Duration;

/// Maximum wait until this node, the only voter, has applied the start of the generation.
const BEGIN_WAIT: Duration = Duration::from_secs(10);

impl Unsealer {
    /// Refuses if this node has a mandate, but the lost nodes are reachable again. At this point the recovery has not affected other
    /// nodes yet.
    pub(crate) async fn check_lost_nodes_not_back_if_recovering(&self) -> Result<(), Error> {
        let Some(SignedMandate { mandate, .. }) = self.service.ledger.pending_mandate() else { return Ok(()) };
        self.audit.check_log_against_ledger_head(&self.service.ledger.view())?;

        if mandate.is_rehearsal() {
            return self.check_real_cluster_unreachable(mandate.lineage).await;
        }
        self.check_no_recovery_blocker(&self.service.ledger.config_chain(), None, &mandate.stay).await
    }

    /// Refuses if this node would be unable to open after its generation has begun. This is checked in advance, because beginning a
    /// generation cannot be undone. Applies the whole log first.
    async fn check_openable_after_recovery(&self) -> Result<(), Error> {
        self.service.ledger.wait_for_read_index(BEGIN_WAIT).await.map_err(crate::service::to_unavailable_error)?;
        if !self.service.ledger.is_state_trusted() {
            return Err(UnavailableReason::Unproven.into());
        }
        self.audit.check_log_against_ledger_head(&self.service.ledger.view())
    }

    /// If this node has a mandate, begins the mandate's generation with the unlocked root key. No request is served before that. The new
    /// generation removes all members that the mandate does not name, so this function first checks once more that no other nodes are
    /// back.
    pub(crate) async fn begin_generation_if_mandate_pending(&self, root: &RootKey) -> Result<(), Error> {
        let Some(mandate) = self.service.ledger.pending_mandate() else { return Ok(()) };
        self.check_openable_after_recovery().await?;
        self.check_lost_nodes_not_back_if_recovering().await?;

        let signed = {
            let view = self.service.ledger.view();
            let chain = self.service.ledger.config_chain();
            let opened = UnsealedKeys::decrypt_for_temporary_use(root.copy(), &view)?;
            let txn_ctx = opened.txn_ctx(&view, self.service.env.clock.now());
            let mut drbg = entropy::new_drbg(&*self.service.env.entropy);
            let txn = decide::begin_generation_from_mandate(
                &txn_ctx,
                mandate,
                &self.service.config.identity,
                &chain,
                &opened.root,
                &mut drbg,
            )?;

            let generation = chain.newest_config().map_or(0, |signed_config| signed_config.config.generation);
            let signer = opened.keyring.public_txn_key().number;
            opened.keyring.sign_batch(TxnBatch {
                lineage: opened.lineage,
                generation,
                author: self.service.config.node,
                signer,
                txns: vec![txn],
            })
        };

        match self.service.ledger.propose_signed(signed, BEGIN_WAIT).await {
            Ok(TxnOutcome::Accepted(_)) if self.service.ledger.is_restore_rehearsal() => {
                tracing::info!("the restore was rehearsed; this does not affect the real cluster");
                Ok(())
            }
            Ok(TxnOutcome::Accepted(_)) => {
                let node = self.service.config.node.0;
                tracing::warn!(
                    node,
                    "a new generation has begun: all nodes that are not named in the mandate have left the cluster"
                );
                Ok(())
            }
            Ok(TxnOutcome::Refused(_)) => Err(UnavailableReason::Contended.into()),
            Err(_) => Err(UnavailableReason::NoQuorum.into()),
        }
    }
}
