//! Logs a change that takes effect after its call has ended with the outcome `unknown`.

use super::RequestContext;
use crate::audit::ResolvedIntent;
use crate::service::Service;
use crate::task::spawn_detached;
use claviger_core::audit::AuditRecord;
use claviger_core::name::TxnId;
use claviger_core::txn::{OUTCOME_RETENTION_TXNS, TxnOutcome};
use claviger_env::runtime;
use std::sync::{Arc, Weak};
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(1);

impl RequestContext {
    /// Waits in the background for the outcome of the transaction, and writes the `ok` audit record if the transaction is accepted.
    /// Without this task, the record would be written only at the node's next start, which may be months away.
    pub(super) fn follow_in_doubt_txn(&self, txn: TxnId) {
        let records = self.build_records_of_accepted_change();
        let last_chance = self.service.ledger.view().applied_position().txn_count + OUTCOME_RETENTION_TXNS;

        spawn_detached(log_txn_when_accepted(Arc::downgrade(&self.service), txn, records, last_chance));
    }
}

/// `last_chance` is the transaction count after which the ledger refuses `txn` as too old.
async fn log_txn_when_accepted(service: Weak<Service>, txn: TxnId, records: Vec<AuditRecord>, last_chance: u64) {
    loop {
        runtime::sleep(CHECK_EVERY).await;
        let Some(service) = service.upgrade() else { return };

        match service.ledger.txn_outcome(&txn) {
            Some(TxnOutcome::Accepted(revision)) => {
                let time = service.env.clock.now();
                let records = records.into_iter().map(|record| AuditRecord { time, revision, ..record });

                // If the write fails, the audit log keeps the records, and resolves the intent itself once it has written them.
                if service.audit_log.append_records(records).is_ok() {
                    service.audit_log.resolved_intents.lock().add(ResolvedIntent::ByTxn(txn));
                }
                return;
            }
            Some(TxnOutcome::Refused(_)) => return,
            None if service.ledger.view().applied_position().txn_count > last_chance => return,
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{TEST_TIMEOUT, TestCluster, run_with_paused_clock, unseal_with_shares};
    use claviger_core::audit::OutcomeCode;
    use claviger_core::error::{Error, UnavailableReason};
    use claviger_core::name::{KeyHash, NodeId};
    use claviger_core::policy::Operation;
    use futures_util::future::join;

    /// Makes a change at a follower, and cuts that node off after `delay`. Returns the transaction if its outcome is unknown.
    async fn lose_contact_during_change(cluster: &TestCluster, follower: u64, delay: Duration) -> Option<TxnId> {
        let node = cluster.node(follower);
        let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::DenyCertificate);
        let change = node.service().deny_certificate(&ctx, KeyHash([1; 32]), None);
        let cut_off = async {
            runtime::sleep(delay).await;
            cluster.set_cut_off_nodes(&[follower]);
        };

        let (answer, ()) = join(change, cut_off).await;
        match ctx.audit_answer(answer).await.into_inner() {
            Err(Error::Unavailable(UnavailableReason::Unknown(txn))) => Some(txn),
            _ => None,
        }
    }

    #[test]
    fn change_of_unknown_outcome_is_logged_once_when_its_node_learns_the_outcome() {
        let mut accepted = 0;
        for delay in (0..8).map(Duration::from_millis) {
            run_with_paused_clock(async {
                let cluster = TestCluster::start_initialized_and_sealed().await;
                unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
                cluster.wait_for_audit_heads().await;
                let follower = if cluster.node(1).ledger().status().leader == Some(NodeId(3)) { 2 } else { 3 };
                let Some(txn) = lose_contact_during_change(&cluster, follower, delay).await else { return };

                let node = cluster.node(follower);
                cluster.set_cut_off_nodes(&[]);
                node.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
                runtime::sleep(5 * CHECK_EVERY).await;

                let records = node.audit_records_from(0);
                let is_ok = |record: &&AuditRecord| record.txn == Some(txn) && record.outcome == OutcomeCode::Ok;
                let revisions: Vec<u64> = records.iter().filter(is_ok).map(|record| record.revision).collect();
                if let Some(TxnOutcome::Accepted(revision)) = node.ledger().txn_outcome(&txn) {
                    accepted += 1;
                    assert_eq!(revisions, [revision], "{delay:?}");
                } else {
                    assert!(revisions.is_empty(), "{delay:?}");
                }
            });
        }
        assert!(accepted > 0, "no cut came between the proposal and its answer");
    }
}
