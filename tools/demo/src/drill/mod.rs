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
pub async fn run_custody() -> Result<()> {
    let mut narrator = Narrator::default();
    print_line("A drill for custodians: three nodes on this machine, five people, then seven.");
    let mut drill = set_up_cluster(&mut narrator).await.inspect_err(|error| narrator.report_failure(error))?;
    let result = run_steps(&mut drill).await;
    if let Err(error) = &result {
        drill.narrator.report_failure(error);
    }
    result
}

async fn set_up_cluster(narrator: &mut Narrator) -> Result<DrillState> {
    narrator.begin_step("A cluster is initialized and opened");
    let mut cluster = ProcessCluster::prepare(3, "drill")?;
    let tokens = cluster.nodes.iter_mut().map(|node| HsmToken::install(node, false)).collect::<Result<_>>()?;
    cluster.nodes.iter().try_for_each(HsmToken::generate_key)?;
    for node in &mut cluster.nodes {
        node.environment.push(("CLAVIGERD_UNSEAL_BY_PEERS".into(), "clone-risk".into()));
    }
    cluster.start_nodes().await?;
    cluster.tool(&cluster.administrator).must(&cluster.init_args())?;
    narrator.note(format_args!("{} hold a share each; {THRESHOLD} of them open the cluster", CUSTODIANS.join(", ")));
    cluster.open().await?;
    cluster.grant_default_roles().await?;
    narrator.note("all three nodes are open");
    Ok(DrillState { tokens, ..DrillState::new(cluster, narrator) })
}

async fn run_steps(drill: &mut DrillState) -> Result<()> {
    shares::verify_shares(drill).await?;
    shares::rotate_root_key(drill).await?;
    shares::refresh_shares(drill).await?;
    shares::rekey_to_four_of_seven(drill).await?;
    hsm::open_unattended_after_power_cut(drill).await?;
    hsm::unplug_and_replug_token(drill).await?;
    hsm::require_custodians_and_hsm(drill).await?;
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
    fn start_workers(&self, phase: &str) -> Result<Vec<LoadWorker>> {
        let nodes = self.cluster.nodes.iter().map(|node| node.id());
        let begin = |node: u64| {
            let caller = new_client_for_nodes(&self.cluster, &[node], &self.cluster.service)?;
            spawn_encrypt_worker(caller, TEST_KEY, &self.cluster.folder.join(format!("{phase}-{node}.jsonl")))
        };
        nodes.map(begin).collect()
    }

    /// Lets the workers run a little longer, stops them, and checks that no call failed.
    async fn check_no_call_failed(&self, callers: Vec<LoadWorker>) -> Result<()> {
        for caller in &callers {
            caller.wait_for_successes(CALLS_DURING_CHANGE).await?;
        }
        let (mut answered, mut failed) = (0, 0);
        for caller in callers {
            for attempt in claviger_harness::attempts::read_journal(&caller.stop().await?)? {
                answered += usize::from(attempt.ok);
                failed += usize::from(!attempt.ok);
            }
        }
        self.narrator.check_eq(
            &failed,
            &0,
            format_args!("meanwhile {answered} encryptions at three nodes, and none failed"),
        )
    }

    /// A threshold of holders offer their shares to a node.
    fn offer_shares(&self, node: u64) -> Result<()> {
        let address = self.cluster.node(node)?.address();
        for who in &self.holders[..self.threshold] {
            let result = who.offer_share(address, &self.share_path(who))?;
            self.narrator.check(result.code == 0, format_args!("{} offers a share", who.name))?;
        }
        Ok(())
    }

    async fn check_all_open(&self, what: &str) -> Result<()> {
        let open = |nodes: &[NodeStatus]| nodes.iter().all(|n| !n.reachable || n.state() != SealState::Sealed);
        self.cluster.wait_for_nodes("open", open).await?;
        self.narrator.check(true, what)
    }

    async fn check_all_nodes_decrypt(&self) -> Result<()> {
        for node in &self.cluster.nodes {
            let clear = decrypt_as(&self.cluster, node.id(), &self.cluster.service, TEST_KEY, &self.sealed).await?;
            if clear != b"before" {
                return Err(HarnessError::new(format!("node {} decrypts to something else", node.id())));
            }
        }
        self.narrator.check(true, "every node decrypts the ciphertext from the start of the drill")
    }

    /// Recovers `node`, together with the nodes `with`, under the custodians' mandate. The node exits, is restarted,
    /// and is opened.
    async fn recover(&mut self, node: u64, with: &[u64]) -> Result<()> {
        let digest = recovery::request_mandate(&self.cluster, node, with)?;
        self.narrator.note(format_args!("node {node} asks for a mandate: {}..", &digest[..16]));
        for who in &self.holders[..self.threshold] {
            recovery::sign_mandate(&self.cluster, node, who, &self.share_path(who), &digest)?;
            self.narrator.note(format_args!("{} signs it", who.name));
        }
        recovery::restart_after_mandate(&mut self.cluster, node).await?;
        self.narrator.check(true, "the node exited after the last signature, and was restarted")?;
        self.offer_shares(node)?;
        self.check_all_open("the node is open").await
    }
}
