//! The last phase of a run: the checks that need the whole history or the final state.

use super::{LIVENESS_POLL_INTERVAL, LIVENESS_TIMEOUT, SimRunner, try_propose_checkpoint};
use crate::hsm_keys::check_final_hsm_keys;
use crate::invariants::Invariant;
use crate::invariants::audit::read_intact_records;
use crate::monitor::{check_invariants_on_all_nodes, scan_disks_for_secrets};
use claviger_core::custody::duties::DUTIES;
use claviger_core::custody::transcript::TranscriptFile;
use claviger_core::decide::read_transcripts;
use claviger_core::keys::key::KeyRecord;
use claviger_core::name::NodeId;
use claviger_ledger::ClusterProof;
use std::collections::BTreeMap;

impl SimRunner {
    /// Checks the invariants that need the whole history or the final state.
    pub(super) async fn run_final_checks(&self) {
        let sim = &self.sim;
        self.check_changes_of_retired_nodes_logged().await;
        check_final_hsm_keys(sim).await;
        self.force_checkpoint_and_wait_applied().await;
        check_invariants_on_all_nodes(sim);
        scan_disks_for_secrets(sim);
        let history = sim.history();
        let mut last_final_keys = Vec::new();
        for process in sim.cluster.running_processes() {
            let view = process.node.ledger().view();
            let final_keys = self.read_and_check_key_records_of_node(process.id);
            // Nodes that are joining or have left were not waited for. They may lack a snapshot whose transfer was cut
            // until just now.
            if sim.cluster.is_voter(process.id) {
                sim.invariants.durability.check_final_state_lost_nothing(
                    process.id,
                    &history,
                    &final_keys,
                    view.applied_position().revision.0,
                );
            }
            sim.invariants
                .forgery
                .check_node_applied_no_forgery(process.id, &view, |id| process.node.ledger().txn_outcome(id));
            if let Some(ClusterProof { signed_genesis, configs, member_list, .. }) =
                process.node.ledger().cluster_proof()
            {
                let stored = TranscriptFile {
                    signed_genesis,
                    configs,
                    member_list,
                    transcripts: read_transcripts(&view),
                    duties: DUTIES.to_owned(),
                };
                sim.invariants.threshold.check_transcripts_fully_proven(
                    process.id,
                    &view.newest_config().expect("it is founded").config.lineage,
                    &stored,
                );
            }
            last_final_keys = final_keys.into_iter().collect();
        }
        let undetected = sim.cluster.nodes_with_undetected_rollback();
        sim.violations.report_unless(Invariant::NoNodeFailure, undetected.is_empty(), || {
            format!("nodes {undetected:?} did not detect the rollback of their disks")
        });
        for id in sim.cluster.voters_not_lost() {
            sim.invariants.audit.verify_whole_log_and_count_records(
                id,
                &sim.cluster.disk(id).file_contents(),
                &sim.cluster.public_key(id),
            );
        }
        sim.invariants.linearizable.check_history_of_each_key(&history);
        sim.invariants.at_most_once.check_no_request_applied_twice(&history, &last_final_keys);
        sim.invariants.revocation.check_no_use_after_revocation(&history, &sim.rights_changes());
        sim.invariants.threshold.check_ceremonies_opened_at_threshold();
        sim.violations.count_check(Invariant::NoNodeFailure);
    }

    /// Waits until the state has no intents of retired nodes, and checks that other nodes have logged them.
    async fn check_changes_of_retired_nodes_logged(&self) {
        let (sim, cluster, since) = (&self.sim, &self.sim.cluster, self.sim.trace.elapsed());
        let Some(oracle) = sim.oracle.get() else { return };
        let read_intents_of_retired_nodes = || {
            let views = cluster.voters_not_lost().into_iter().filter_map(|id| cluster.running_process(id));
            let view = views.map(|process| process.node.ledger().view()).max_by_key(|v| v.applied_position().index)?;
            let (members, mut intents) = (view.member_list()?.voters_and_learners(), oracle.decrypt_intents(&view));
            intents.retain(|intent| !members.contains(&intent.node));
            Some(intents).filter(|intents| !intents.is_empty())
        };
        while read_intents_of_retired_nodes().is_some() && sim.trace.elapsed() - since < LIVENESS_TIMEOUT {
            tokio::time::sleep(LIVENESS_POLL_INTERVAL).await;
        }
        let read_log = |id| read_intact_records(&cluster.disk(id).file_contents(), &cluster.public_key(id));
        let records: Vec<_> = cluster.node_ids().into_iter().flat_map(read_log).collect();
        sim.invariants.retired_intents.check_all_logged(&read_intents_of_retired_nodes().unwrap_or_default(), &records);
    }

    /// Forces a checkpoint, at which the nodes compare their states, and waits until all have applied it.
    async fn force_checkpoint_and_wait_applied(&self) {
        let cluster = &self.sim.cluster;
        let processes: Vec<_> =
            cluster.voters_not_lost().into_iter().filter_map(|id| cluster.running_process(id)).collect();
        let Some(process) = processes.first().cloned() else { return };
        let (since, mut succeeded) = (self.sim.trace.elapsed(), false);
        // A node that has installed a snapshot since the last checkpoint is not trusted to make one, so try each in
        // turn.
        for process in processes.iter().cycle() {
            succeeded = try_propose_checkpoint(process).await;
            if succeeded || self.sim.trace.elapsed() - since > LIVENESS_TIMEOUT {
                break;
            }
            tokio::time::sleep(LIVENESS_POLL_INTERVAL).await;
        }
        self.sim
            .violations
            .report_unless(Invariant::Liveness, succeeded, || "no node completes a checkpoint after faults end".into());
        self.wait_all_applied_index(process.node.ledger().view().applied_position().index).await;
    }

    fn read_and_check_key_records_of_node(&self, node: NodeId) -> BTreeMap<u64, KeyRecord> {
        let (Some(oracle), Some(process)) = (self.sim.oracle.get(), self.sim.cluster.running_process(node)) else {
            return BTreeMap::new();
        };
        let view = process.node.ledger().view();
        let found =
            self.sim.keys.iter().zip(0..).filter_map(|(name, n)| Some((n, oracle.decrypt_key_record(&view, name)?)));
        let final_keys: BTreeMap<u64, KeyRecord> = found.collect();
        final_keys
            .iter()
            .for_each(|(n, record)| self.sim.invariants.versions.check_key_record_versions_consistent(*n, record));
        final_keys
    }
}
