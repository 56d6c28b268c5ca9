//! The drills, with real nodes and the public command line. `make drill-custody` covers everything that custodians do
//! in the life of a cluster, and `make drill-region` the loss of a region.

mod disaster;
mod hsm;
mod region;
mod shares;

pub use region::run as run_region;

use claviger_harness::cluster::{CUSTODIANS, ProcessCluster, THRESHOLD};
use claviger_harness::custodian::TestCustodian;
use claviger_harness::error::{HarnessError, Result};
use claviger_harness::fixture::{TEST_KEY, decrypt_as};
use claviger_harness::hsm::HsmToken;
use claviger_harness::load::{LoadWorker, new_client_for_nodes, spawn_encrypt_worker};
use claviger_harness::narrator::{Narrator, print_line};
use claviger_harness::openpgp::GpgKeyring;
use claviger_harness::recovery;
use claviger_proto::v1::{NodeStatus, SealState};
use std::path::PathBuf;

/// Successful calls that every worker must make during a change.
const CALLS_DURING_CHANGE: u64 = 20;

/// State shared by the steps of a drill.
struct DrillState {
    /// The keyring of the custodian who uses OpenPGP. It is the first field, so that its agent stops before the folder
    /// is removed.
    openpgp: Option<GpgKeyring>,
    cluster: ProcessCluster,
    narrator: Narrator,
    tokens: Vec<HsmToken>,
    /// The holders of the current shares.
    holders: Vec<TestCustodian>,
    /// The folder of their share files.
    shares: PathBuf,
    /// How many of them open the cluster.
    threshold: usize,
    /// A ciphertext from the start of the drill.
    sealed: Vec<u8>,
}

/// Runs the whole drill for custodians. A failure names its step.
pub async fn run_custody_drill() -> Result<()> {
    let mut narrator = Narrator::default();
    print_line("A drill for custodians: three nodes on this machine, five people, then seven.");
    let mut drill =
        start_open_cluster_with_hsms(&mut narrator).await.inspect_err(|error| narrator.report_failure(error))?;
    let result = run_steps(&mut drill).await;
    if let Err(error) = &result {
        drill.narrator.report_failure(error);
    }
    result
}

async fn start_open_cluster_with_hsms(narrator: &mut Narrator) -> Result<DrillState> {
    narrator.begin_step("A cluster is initialized and opened");
    let mut cluster = ProcessCluster::prepare_without_starting(3, "drill")?;
    let tokens = cluster.nodes.iter_mut().map(|node| HsmToken::create_for_node(node, false)).collect::<Result<_>>()?;
    cluster.nodes.iter().try_for_each(HsmToken::generate_key)?;
    for node in &mut cluster.nodes {
        node.environment.push(("CLAVIGERD_UNSEAL_BY_PEERS".into(), "clone-risk".into()));
    }
    cluster.start_nodes().await?;
    cluster.cli_as(&cluster.administrator).must(&cluster.init_args())?;
    narrator
        .print_note(format_args!("{} hold a share each; {THRESHOLD} of them open the cluster", CUSTODIANS.join(", ")));
    cluster.open_with_shares().await?;
    cluster.grant_default_roles().await?;
    narrator.print_note("all three nodes are open");
    Ok(DrillState { tokens, ..DrillState::new(cluster, narrator) })
}

async fn run_steps(drill: &mut DrillState) -> Result<()> {
    shares::rehearse_shares_and_create_first_key(drill).await?;
    shares::rotate_root_key_with_approvals(drill).await?;
    shares::refresh_shares(drill).await?;
    shares::rekey_to_four_of_seven(drill).await?;
    hsm::open_unattended_after_power_cut(drill).await?;
    hsm::unplug_and_replug_token(drill).await?;
    hsm::require_both_slots_then_either(drill).await?;
    disaster::recover_single_survivor(drill).await?;
    disaster::recover_from_snapshot(drill).await?;
    disaster::verify_transcripts(drill)?;
    print_line(format_args!(
        "\nAll checks passed in {:.0} s. Nothing is left running.",
        drill.narrator.elapsed_seconds()
    ));
    Ok(())
}

impl DrillState {
    /// Takes over `narrator`, and a cluster whose custodians still have their first shares.
    fn new(cluster: ProcessCluster, narrator: &mut Narrator) -> DrillState {
        let (holders, shares) = (cluster.custodians.clone(), cluster.folder.join("shares"));
        let (narrator, tokens, threshold, sealed) = (std::mem::take(narrator), Vec::new(), THRESHOLD, Vec::new());
        DrillState { cluster, narrator, tokens, holders, shares, threshold, sealed, openpgp: None }
    }

    fn share_path(&self, who: &TestCustodian) -> PathBuf {
        self.shares.join(format!("{}.share", who.name))
    }

    /// Starts one encrypting worker per node. Each knows only its node, so failover cannot hide an error.
    fn start_encrypt_worker_per_node(&self, phase: &str) -> Result<Vec<LoadWorker>> {
        let nodes = self.cluster.nodes.iter().map(|node| node.id());
        let begin = |node: u64| {
            let caller = new_client_for_nodes(&self.cluster, &[node], &self.cluster.service)?;
            spawn_encrypt_worker(caller, TEST_KEY, &self.cluster.folder.join(format!("{phase}-{node}.jsonl")))
        };
        nodes.map(begin).collect()
    }

    /// Lets the workers run a little longer, stops them, and checks that no call failed.
    async fn stop_workers_and_check_no_failure(&self, callers: Vec<LoadWorker>) -> Result<()> {
        for caller in &callers {
            caller.wait_for_more_successes(CALLS_DURING_CHANGE).await?;
        }
        let (mut answered, mut failed) = (0, 0);
        for caller in callers {
            for attempt in claviger_harness::attempts::read_journal(&caller.stop_and_get_journal_path().await?)? {
                answered += usize::from(attempt.ok);
                failed += usize::from(!attempt.ok);
            }
        }
        self.narrator.check_eq_and_print(
            &failed,
            &0,
            format_args!("meanwhile {answered} encryptions at three nodes, and none failed"),
        )
    }

    /// A threshold of holders offer their shares to a node.
    fn offer_threshold_of_shares(&self, node: u64) -> Result<()> {
        let address = self.cluster.node(node)?.client_address();
        for who in &self.holders[..self.threshold] {
            let result = who.offer_share(address, &self.share_path(who))?;
            self.narrator.check_and_print(result.code == 0, format_args!("{} offers a share", who.name))?;
        }
        Ok(())
    }

    async fn wait_until_no_node_sealed(&self, what: &str) -> Result<()> {
        let open = |nodes: &[NodeStatus]| nodes.iter().all(|n| !n.reachable || n.state() != SealState::Sealed);
        self.cluster.wait_for_node_statuses("open", open).await?;
        self.narrator.check_and_print(true, what)
    }

    async fn check_all_nodes_decrypt(&self) -> Result<()> {
        for node in &self.cluster.nodes {
            let clear = decrypt_as(&self.cluster, node.id(), &self.cluster.service, TEST_KEY, &self.sealed).await?;
            if clear != b"before" {
                return Err(HarnessError::new(format!("node {} decrypts to something else", node.id())));
            }
        }
        self.narrator.check_and_print(true, "every node decrypts the ciphertext from the start of the drill")
    }

    /// Recovers `node` under the custodians' mandate. The node exits, is restarted, and is opened.
    async fn recover_node_under_mandate(&mut self, node: u64) -> Result<()> {
        let digest = recovery::request_mandate(&self.cluster, node, &[])?;
        self.narrator.print_note(format_args!("node {node} asks for a mandate: {}..", &digest[..16]));
        for who in &self.holders[..self.threshold] {
            recovery::sign_mandate(&self.cluster, node, who, &self.share_path(who), &digest)?;
            self.narrator.print_note(format_args!("{} signs it", who.name));
        }
        recovery::restart_after_mandate(&mut self.cluster, node).await?;
        self.narrator.check_and_print(true, "the node exited after the last signature, and was restarted")?;
        self.offer_threshold_of_shares(node)?;
        self.wait_until_no_node_sealed("the node is open").await
    }
}
