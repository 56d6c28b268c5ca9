//! Logs the last changes of retired nodes. Their intents are still in the ledger, and their own audit logs may be lost.
//!
//! A member appends the records to its own log. The intents are removed from the ledger only with that member's next signed head. If the
//! member fails between these two steps, no record is lost, but a second member may log the same records again.

use super::AuditManager;
use super::heads::StoredIntent;
use crate::audit::ResolvedIntent;
use claviger_core::audit::{AuditRecord, OutcomeCode};
use claviger_core::cluster::member_list::{MemberList, MemberRole};
use claviger_core::decide::subject;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::mutation;
use claviger_core::name::{Digest, NodeId};
use claviger_env::runtime;
use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

/// How often a node checks whether members were retired.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Members take turns to log the intents, because any one member may be sealed or down. A turn is long enough to store a signed head.
const TURN: Duration = Duration::from_secs(10);

/// Searches the ledger once after each retirement, and once after a start. Once is enough: a retirement replaces the transaction key, so
/// no later transaction of that node is accepted.
pub(super) async fn adopt_intents_of_retired_nodes_loop(audit: Weak<AuditManager>) {
    let mut handled = BTreeSet::new();
    let mut adopted = BTreeSet::new();
    let mut waited = Duration::ZERO;

    loop {
        runtime::sleep(CHECK_EVERY).await;
        let Some(audit) = audit.upgrade() else { return };
        let service = &audit.service;
        let Some(member_list) = service.ledger.member_list() else { continue };

        let retired = member_list.members.iter().filter(|member| member.role == MemberRole::Retired);
        let retired: BTreeSet<NodeId> = retired.map(|member| member.node).collect();
        if retired == handled || !service.seal.is_open() || service.ledger.is_restore_rehearsal() {
            waited = Duration::ZERO;
            continue;
        }

        waited += CHECK_EVERY;
        if wait_for_turn(&member_list, service.config.node).is_none_or(|wait| waited < wait) {
            continue;
        }

        match audit.adopt_intents(&retired, &mut adopted).await {
            Ok(()) => {
                handled = retired;
                waited = Duration::ZERO;
            }
            Err(why) => {
                tracing::debug!(%why, "cannot log the audit records of retired nodes yet");
                // Wait for this node's turn again. Otherwise all members would log these records at the same time when the cluster regains
                // its majority.
                waited = Duration::ZERO;
            }
        }
    }
}

/// Returns how long `node` waits for its turn. Members are ordered with voters first, then by number. Returns None if `node` is not a
/// member.
fn wait_for_turn(member_list: &MemberList, node: NodeId) -> Option<Duration> {
    let voters = member_list.voters();
    let mut members: Vec<NodeId> = member_list.voters_and_learners().into_iter().collect();
    members.sort_by_key(|member| !voters.contains(member));
    Some(TURN * members.iter().position(|member| *member == node)? as u32)
}

impl AuditManager {
    /// `adopted` holds the intents that this process has already logged. They stay in the ledger until this node stores its next head.
    async fn adopt_intents(&self, retired: &BTreeSet<NodeId>, adopted: &mut BTreeSet<Digest>) -> Result<(), Error> {
        let service = &self.service;
        let log = &self.service.audit_log;

        // Catch up with the leader first, because another member may have just removed the intents.
        service
            .ledger
            .wait_for_read_index(service.config.leader_wait)
            .await
            .map_err(|_| UnavailableReason::NoQuorum)?;

        let intents =
            self.read_intents_in_ledger(|node| retired.contains(&node) && !mutation!(RetiredIntentsIgnored)).await?;
        let logged_before_start = log.intents_found_accepted_at_startup();

        for node in retired {
            let is_unlogged = |intent: &&StoredIntent| {
                let hash = intent.record.intent_hash();
                !adopted.contains(&hash) && !logged_before_start.contains(&hash)
            };
            let left = intents.iter().filter(|intent| intent.record.node == *node);
            let unlogged: Vec<&StoredIntent> = left.clone().filter(is_unlogged).collect();

            if !unlogged.is_empty() {
                self.log_changes_of_retired_node(*node, &unlogged)?;
                adopted.extend(unlogged.iter().map(|intent| intent.record.intent_hash()));
            }
            for intent in left {
                log.resolved_intents.lock().add(ResolvedIntent::ByRecordKey(intent.record_key));
            }
        }
        Ok(())
    }

    /// The records keep the times of their changes, which may be weeks old, but searches and retention date a file by its first record.
    /// So a record with the current time is written before them, in the same append. That record also names the retired node.
    fn log_changes_of_retired_node(&self, retired: NodeId, intents: &[&StoredIntent]) -> Result<(), Error> {
        let service = &self.service;
        let own = self.service.config.node;

        // Do not try to append while the audit log is unwritable. It would keep the records of each failed attempt, and later write
        // them all as duplicates.
        if service.audit_log.is_unwritable() {
            return Err(UnavailableReason::AuditLogFull.into());
        }

        let opened = service.seal.unsealed_keys()?;
        let (node_tag, _) = opened.tags.tags_of_text(&opened.keyring, &subject::for_node(retired));
        let heading = AuditRecord {
            resource: Some(node_tag),
            count: intents.len() as u64,
            ..AuditRecord::new(own, service.env.clock.now(), OutcomeCode::Ok)
        };
        let records = [heading].into_iter().chain(intents.iter().map(|intent| intent.to_closing_record(own)));
        service.audit_log.append_records(records).map_err(|_| UnavailableReason::AuditLogFull)?;

        tracing::info!(
            node = retired.0,
            changes = intents.len(),
            "the last changes of a retired node are now in this audit log"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{TEST_TIMEOUT, TestCluster, run_with_paused_clock, unseal_with_shares};
    use claviger_core::name::KeyHash;
    use claviger_core::policy::Operation;

    /// Node 3 makes a change and is lost before it logs the outcome. Returns the revision of the change.
    async fn lose_node_3_after_a_change(cluster: &TestCluster) -> u64 {
        unseal_with_shares(cluster, &cluster.node(1)).await.unwrap();
        cluster.wait_for_audit_heads().await;
        let node = cluster.node(3);
        let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::DenyCertificate);
        let revision = node.service().deny_certificate(&ctx, KeyHash([1; 32]), None).await.unwrap();
        cluster.kill_node(3);
        cluster.node(1).ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        revision.0
    }

    /// Each record of that change in the logs of nodes 1 and 2, with the record before it.
    fn find_records_of_change(cluster: &TestCluster) -> Vec<(AuditRecord, AuditRecord)> {
        let records = [1, 2].map(|n| cluster.node(n).audit_records_from(0)).concat();
        let pairs = records.windows(2).filter(|pair| pair[1].operation == Some(Operation::DenyCertificate));
        pairs.map(|pair| (pair[0].clone(), pair[1].clone())).collect()
    }

    #[test]
    fn one_member_logs_the_last_change_of_a_retired_node() {
        run_with_paused_clock(async {
            let cluster = TestCluster::start_initialized_and_sealed().await;
            let revision = lose_node_3_after_a_change(&cluster).await;
            runtime::sleep(3 * TURN).await;
            assert_eq!(find_records_of_change(&cluster), [], "node 3 may still come back");
            cluster.demote_and_retire_node(3).await;
            runtime::sleep(3 * TURN).await;

            let [(heading, record)] = &find_records_of_change(&cluster)[..] else { panic!("not logged once") };
            assert_eq!((record.node, record.outcome, record.revision), (NodeId(1), OutcomeCode::Ok, revision));
            assert_eq!(record.caller, Some(cluster.admin.identity.clone().into()));
            assert_eq!((heading.operation, heading.count), (None, 1));
            assert!(heading.time.ms_since(record.time) >= 3 * TURN.as_millis() as u64);
            assert!(cluster.node(2).audit.read_intents_in_ledger(|node| node == NodeId(3)).await.unwrap().is_empty());
        });
    }

    #[test]
    fn next_member_logs_it_if_the_first_is_sealed() {
        run_with_paused_clock(async {
            let cluster = TestCluster::start_initialized_and_sealed().await;
            lose_node_3_after_a_change(&cluster).await;
            cluster.demote_and_retire_node(3).await;
            cluster.seal_node_manually(1).await;
            runtime::sleep(3 * TURN).await;
            let [(_, record)] = &find_records_of_change(&cluster)[..] else { panic!("not logged once") };
            assert_eq!(record.node, NodeId(2));
        });
    }
}
