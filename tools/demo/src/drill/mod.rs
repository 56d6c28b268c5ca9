//! The drills, with real nodes and the public command line. `make drill-custody` covers everything that custodians do
//! in the life of a cluster, and `make drill-region` the loss of a region.

mod hsm;
mod loss;
mod region;
mod shares;

pub use region::run as run_region;

use claviger_harness::cluster::{CUSTODIANS, Cluster, THRESHOLD};
use claviger_harness::error::{HarnessError, Result};
use claviger_harness::hsm::Token;
use claviger_harness::load::{Worker, client_of, keep_encrypting};
use claviger_harness::openpgp::Keys;
use claviger_harness::people::Custodian;
use claviger_harness::recovery;
use claviger_harness::stage::{WITNESS, decrypt_as};
use claviger_harness::tale::{Tale, say};
use claviger_proto::v1::{NodeStatus, SealState};
use std::path::PathBuf;

/// Successful calls that every worker must make during a change.
const MEANWHILE: u64 = 20;

/// State shared by the steps of a drill.
struct Drill {
    /// The keyring of the custodian who uses OpenPGP. It is the first field, so that its agent stops before the folder
    /// is removed.
    openpgp: Option<Keys>,
    cluster: Cluster,
    tale: Tale,
    tokens: Vec<Token>,
    /// The holders of the current shares.
    holders: Vec<Custodian>,
    /// The folder of their share files.
    shares: PathBuf,
    /// How many of them open the cluster.
    threshold: usize,
    /// A ciphertext from the start of the drill.
    sealed: Vec<u8>,
}

/// Runs the whole drill for custodians. A failure names its step.
pub async fn run() -> Result<()> {
    let mut tale = Tale::default();
    say("A drill for custodians: three nodes on this machine, five people, then seven.");
    let mut drill = begin(&mut tale).await.inspect_err(|trouble| tale.failed(trouble))?;
    let told = story(&mut drill).await;
    if let Err(trouble) = &told {
        drill.tale.failed(trouble);
    }
    told
}

async fn begin(tale: &mut Tale) -> Result<Drill> {
    tale.step("A cluster is initialized and opened");
    let mut cluster = Cluster::prepare(3, "drill")?;
    let tokens = cluster.nodes.iter_mut().map(|node| Token::give(node, false)).collect::<Result<_>>()?;
    cluster.nodes.iter().try_for_each(Token::make_key)?;
    for node in &mut cluster.nodes {
        node.environment.push(("CLAVIGERD_UNSEAL_BY_PEERS".into(), "clone-risk".into()));
    }
    cluster.start_nodes().await?;
    cluster.tool(&cluster.administrator).must(&cluster.init_words())?;
    tale.tell(format_args!("{} hold a share each; {THRESHOLD} of them open the cluster", CUSTODIANS.join(", ")));
    cluster.open().await?;
    cluster.give_roles().await?;
    tale.tell("all three nodes are open");
    Ok(Drill { tokens, ..Drill::of(cluster, tale) })
}

async fn story(drill: &mut Drill) -> Result<()> {
    shares::rehearse(drill).await?;
    shares::rotate_the_root_key(drill).await?;
    shares::refresh(drill).await?;
    shares::rekey(drill).await?;
    hsm::come_up_alone(drill).await?;
    hsm::lose_a_token(drill).await?;
    hsm::need_both(drill).await?;
    loss::go_on_alone(drill).await?;
    loss::begin_from_a_file(drill).await?;
    loss::read_the_transcripts(drill)?;
    say(format_args!("\nAll checks passed in {:.0} s. Nothing is left running.", drill.tale.seconds()));
    Ok(())
}

impl Drill {
    /// Takes over `narrator`, and a cluster whose custodians still have their first shares.
    fn of(cluster: Cluster, tale: &mut Tale) -> Drill {
        let (holders, shares) = (cluster.custodians.clone(), cluster.folder.join("shares"));
        let (tale, tokens, threshold, sealed) = (std::mem::take(tale), Vec::new(), THRESHOLD, Vec::new());
        Drill { cluster, tale, tokens, holders, shares, threshold, sealed, openpgp: None }
    }

    fn share(&self, who: &Custodian) -> PathBuf {
        self.shares.join(format!("{}.share", who.name))
    }

    /// Starts one encrypting worker per node. Each knows only its node, so failover cannot hide an error.
    fn callers(&self, while_what: &str) -> Result<Vec<Worker>> {
        let nodes = self.cluster.nodes.iter().map(|node| node.id());
        let begin = |node: u64| {
            let caller = client_of(&self.cluster, &[node], &self.cluster.service)?;
            keep_encrypting(caller, WITNESS, &self.cluster.folder.join(format!("{while_what}-{node}.jsonl")))
        };
        nodes.map(begin).collect()
    }

    /// Lets the workers run a little longer, stops them, and checks that no call failed.
    async fn nobody_noticed(&self, callers: Vec<Worker>) -> Result<()> {
        for caller in &callers {
            caller.more(MEANWHILE).await?;
        }
        let (mut answered, mut failed) = (0, 0);
        for caller in callers {
            for attempt in claviger_harness::attempts::read(&caller.stop().await?)? {
                answered += usize::from(attempt.ok);
                failed += usize::from(!attempt.ok);
            }
        }
        self.tale.same(&failed, &0, format_args!("meanwhile {answered} encryptions at three nodes, and none failed"))
    }

    /// A threshold of holders offer their shares to a node.
    fn bring_shares(&self, node: u64) -> Result<()> {
        let address = self.cluster.node(node)?.address();
        for who in &self.holders[..self.threshold] {
            let came = who.offer(address, &self.share(who))?;
            self.tale.check(came.code == 0, format_args!("{} offers a share", who.name))?;
        }
        Ok(())
    }

    async fn all_are_open(&self, what: &str) -> Result<()> {
        let open = |nodes: &[NodeStatus]| nodes.iter().all(|n| !n.reachable || n.state() != SealState::Sealed);
        self.cluster.settled("open", open).await?;
        self.tale.check(true, what)
    }

    async fn every_node_decrypts(&self) -> Result<()> {
        for node in &self.cluster.nodes {
            let clear = decrypt_as(&self.cluster, node.id(), &self.cluster.service, WITNESS, &self.sealed).await?;
            if clear != b"before" {
                return Err(HarnessError::new(format!("node {} decrypts to something else", node.id())));
            }
        }
        self.tale.check(true, "every node decrypts the ciphertext from the start of the drill")
    }

    /// Recovers `node`, together with the nodes `with`, under the custodians' mandate. The node exits, is restarted,
    /// and is opened.
    async fn recover(&mut self, node: u64, with: &[u64]) -> Result<()> {
        let digest = recovery::request(&self.cluster, node, with)?;
        self.tale.tell(format_args!("node {node} asks for a mandate: {}..", &digest[..16]));
        for who in &self.holders[..self.threshold] {
            recovery::sign(&self.cluster, node, who, &self.share(who), &digest)?;
            self.tale.tell(format_args!("{} signs it", who.name));
        }
        recovery::start_again(&mut self.cluster, node).await?;
        self.tale.check(true, "the node exited after the last signature, and was restarted")?;
        self.bring_shares(node)?;
        self.all_are_open("the node is open").await
    }
}
