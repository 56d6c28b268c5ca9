//! Runs the code blocks of a runbook, each as the person named after the block's language. If that name ends with `says
//! yes`, the block runs at a terminal, and the prompt is answered with yes.

use claviger_harness::cluster::{Cluster, SETTLED_WITHIN};
use claviger_harness::hsm::Token;
use claviger_harness::node::{Addresses, Node};
use claviger_harness::people::as_caller;
use claviger_harness::stage::{WITNESS, create};
use claviger_harness::tool::{Tool, binary};
use claviger_proto::v1::{NodeStatus, SealState};
use std::net::SocketAddrV4;
use std::os::unix::fs::symlink;
use std::process::Command;

/// Longest that a block may take, as an argument of `timeout`. A block that hangs then fails and shows its output.
const BLOCK_SECONDS: &str = "150";

/// The first feature level at which a mandate can name several nodes.
const MANDATE_WITH_OTHERS: u32 = 3;

/// A code block of a runbook, and the person who runs it.
pub struct Block {
    pub who: String,
    pub code: String,
}

/// Reads the code blocks of a runbook. Only `sh` blocks are run.
fn blocks(name: &str) -> Vec<Block> {
    let path = format!("{}/../../deploy/runbooks/{name}.md", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).unwrap();
    let mut blocks = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line.contains("Open it: [restarted.md]") {
            blocks.push(Block { who: "another runbook".into(), code: "restarted".into() });
        } else if let Some(who) = line.strip_prefix("```sh ") {
            let code: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
            blocks.push(Block { who: who.into(), code: code.join("\n") });
        } else {
            assert_ne!(line, "```sh", "{name}: a block does not name the person who runs it");
        }
    }
    assert!(!blocks.is_empty(), "{name} has no code");
    blocks
}

/// The environment in which runbooks run: a cluster, shell variables, and a folder with the files that people have at
/// hand.
pub struct Desk {
    pub cluster: Cluster,
    variables: Vec<(&'static str, String)>,
    /// The other nodes that a new host's configuration names.
    pub peers: Vec<(u64, SocketAddrV4)>,
}

impl Desk {
    pub async fn open(purpose: &str) -> Desk {
        let cluster = Cluster::start_open(3, purpose).await.unwrap();
        create(&cluster, WITNESS).await.unwrap();
        for custodian in &cluster.custodians {
            let here = |end: &str| cluster.folder.join(format!("{}.{end}", custodian.name));
            symlink(cluster.share(custodian), here("share")).unwrap();
            if !here("custodian").exists() {
                symlink(&custodian.private, here("custodian")).unwrap();
            }
        }
        Desk { cluster, variables: Vec::new(), peers: Vec::new() }
    }

    pub fn with(mut self, name: &'static str, value: impl ToString) -> Desk {
        self.variables.retain(|(known, _)| *known != name);
        self.variables.push((name, value.to_string()));
        self
    }

    pub fn tool(&self, who: &str) -> Tool {
        let cluster = &self.cluster;
        let custodian = |name: &str| cluster.custodians.iter().find(|c| c.name == name).map(|c| &c.credentials);
        let credentials = match who.split_once(' ') {
            None if who == "administrator" => Some(&cluster.administrator),
            None if ["operator", "host", "authority"].contains(&who) => Some(&cluster.operator),
            None if who == "service" => Some(&cluster.service),
            None if who == "auditor" => Some(&cluster.auditor),
            Some(("custodian", "anybody")) => Some(&cluster.custodians[0].credentials),
            Some(("custodian", name)) => custodian(name),
            _ => None,
        };
        let credentials = credentials.unwrap_or_else(|| panic!("unknown person in a runbook: {who}"));
        let programs = binary("claviger").unwrap();
        let path = format!("{}:{}", programs.parent().unwrap().display(), std::env::var("PATH").unwrap());
        let tool = as_caller(&cluster.tool(&cluster.operator), credentials).with("PATH", path);
        self.variables.iter().fold(tool, |tool, (name, value)| tool.with(name, value))
    }

    /// Runs a runbook from start to end, including any runbook that it refers to.
    pub async fn follow(&mut self, name: &str) {
        for block in blocks(name) {
            match &block.who[..] {
                "another runbook" => {
                    Box::pin(self.follow(&block.code)).await;
                    self.all_are_open().await;
                }
                "authority" => self.changes_certificate_files(name, &block).await,
                "host" => self.start_host(&block.code).await,
                "host survivor" => self.start_again(&block.code).await,
                "host hsm" => self.gives_each_node_an_hsm(&block.code).await,
                "host kept" => self.start_kept(&block.code).await,
                "host moved" => self.start_moved(&block.code).await,
                _ => self.run(name, &block),
            }
            if block.code.contains("operator recover") {
                self.reads_out_the_mandate(block.code.contains("--rehearsal"));
            }
            if block.code.contains("--without") {
                self.reads_out_the_request();
            }
            if block.code.contains("operator refresh") {
                self.reads_out_the_new_shares();
            }
        }
    }

    /// Runs the block, and makes all nodes reload their certificates. Test nodes read the authority's own files, so
    /// nothing is copied.
    async fn changes_certificate_files(&self, name: &str, block: &Block) {
        self.run(name, block);
        for node in &self.cluster.nodes {
            node.reload().await.unwrap();
        }
    }

    /// Puts the original share files back, because a snapshot opens only with the shares from its own time.
    pub fn takes_up_the_old_shares(&self) {
        for custodian in &self.cluster.custodians {
            let here = |end: &str| self.cluster.folder.join(format!("{}.{end}", custodian.name));
            std::fs::rename(here("share"), here("newer")).unwrap();
            symlink(self.cluster.share(custodian), here("share")).unwrap();
        }
    }

    /// Waits until all running nodes are open, including those that the ceremony's host did not reach at once.
    pub async fn all_are_open(&self) {
        let running: Vec<u64> = self.cluster.nodes.iter().map(Node::id).collect();
        let open = |nodes: &[NodeStatus]| running.iter().all(|id| is(nodes, *id, SealState::Open));
        self.cluster.settled("every node is open", open).await.unwrap();
    }

    /// The address of the node that is being recovered.
    pub fn survivor(&self) -> String {
        self.variables.iter().find(|(name, _)| *name == "SURVIVOR").unwrap().1.clone()
    }

    /// Sets `$MANDATE` to the digest that the operator reads out to each custodian.
    pub fn reads_out_the_mandate(&mut self, rehearsal: bool) {
        let (survivor, stay) = (self.survivor(), self.variables.iter().find(|(name, _)| *name == "STAY"));
        let mut asked = vec!["operator", "recover", "--addr", &survivor, "--output", "json"];
        asked.extend(stay.iter().flat_map(|(_, nodes)| ["--with", nodes.as_str()]));
        asked.extend(rehearsal.then_some("--rehearsal"));
        let shown = self.tool("administrator").run(&asked).unwrap().json().unwrap();
        let digest = shown["mandate"]["digest"].as_str().unwrap().to_owned();
        self.variables.retain(|(name, _)| *name != "MANDATE");
        self.variables.push(("MANDATE", digest));
    }

    /// Sets `$REQUEST` to the id of the call that waits for approval, which the administrator reads out to each
    /// custodian.
    pub fn reads_out_the_request(&mut self) {
        let shown = self.tool("administrator").must(&["approval", "list", "--output", "json"]).unwrap().json().unwrap();
        let number = shown["requests"][0]["request"].as_str().unwrap().to_owned();
        self.variables.retain(|(name, _)| *name != "REQUEST");
        self.variables.push(("REQUEST", number));
    }

    /// Sets `$RESHARING` to the digest of the new shares, which the administrator reads out to each custodian.
    pub fn reads_out_the_new_shares(&mut self) {
        let shown = self.tool("administrator").run(&["operator", "resharing", "--output", "json"]);
        let digest = shown.unwrap().json().unwrap()["resharing"]["digest"].as_str().unwrap().to_owned();
        self.variables.push(("RESHARING", digest));
    }

    /// Four of five prove their new shares and destroy the old ones, too early: eve has lost both of hers.
    pub fn destroys_old_shares_too_early(&mut self) {
        let runs = |desk: &Desk, who: &str, code: &str| {
            desk.run("too early", &Block { who: who.into(), code: code.into() });
        };
        runs(self, "administrator", "claviger operator refresh --out new-shares");
        self.reads_out_the_new_shares();
        for name in ["ada", "ben", "cleo", "dan"] {
            let accepts = format!(
                "claviger custodian accept new-shares/{name}.share {name}.share --identity {name}.custodian --resharing $RESHARING |
                     grep 'KEEP your old share: only it opens the cluster until'
                 rm $(readlink --canonicalize {name}.share) {name}.share"
            );
            runs(self, &format!("custodian {name}"), &accepts);
        }
        runs(self, "custodian eve", "rm new-shares/eve.share $(readlink --canonicalize eve.share) eve.share");
    }

    pub fn run(&self, name: &str, block: &Block) {
        let code = format!("cd {}\n{}", self.cluster.folder.path().display(), block.code);
        let words = ["--kill-after=5", BLOCK_SECONDS, "bash", "-euo", "pipefail", "-c"];
        let (succeeded, said) = match block.who.strip_suffix(" says yes") {
            Some(who) => {
                let line = format!("timeout --foreground {} {}", words.join(" "), quoted(&code));
                let ran = self.tool(who).run_at_terminal(&line, "yes\n").unwrap();
                (ran.code == 0, ran.text())
            }
            None => {
                let mut command = Command::new("timeout");
                let out = self.tool(&block.who).surround(command.args(words).arg(&code)).output().unwrap();
                let said = [out.stdout, out.stderr].concat();
                (out.status.success(), String::from_utf8_lossy(&said).into_owned())
            }
        };
        assert!(succeeded, "{name}, {}: {}\n{}\n{}", block.who, block.code, end(&said), self.logs());
    }

    /// The last lines of every node's log.
    pub fn logs(&self) -> String {
        let log = |node: &Node| format!("node {}:\n{}\n", node.id(), end(&node.log().unwrap_or_default()));
        self.cluster.nodes.iter().map(log).collect()
    }

    /// Starts a new node that has only its configuration and its join ticket.
    pub async fn start_host(&mut self, code: &str) {
        let id = self.variables.iter().find(|(name, _)| *name == "NEW").unwrap().1.parse().unwrap();
        let (tool, ticket) = (self.tool("host"), self.cluster.folder.join(format!("node{id}.ticket")));
        let node = self.cluster.newcomer_with_peers(id, &self.peers).unwrap();
        let (address, there) = (node.address(), node.config().with_file_name(format!("node{id}.ticket")));
        if ticket.exists() {
            std::fs::copy(ticket, there).unwrap();
        }
        self.variables.push(("SURVIVOR", address.to_string()));
        self.cluster.start_by(id, code, &tool).await.unwrap();
    }

    /// Waits until the surviving node has exited by itself, and starts it again.
    pub async fn start_again(&mut self, code: &str) {
        let (tool, survivor) = (self.tool("host"), self.survivor());
        let node = self.cluster.nodes.iter_mut().find(|node| node.address().to_string() == survivor).unwrap();
        let (status, said) = node.wait_end(SETTLED_WITHIN).unwrap();
        assert!(said.contains("the custodians have given their mandate"), "{said}");
        assert_eq!(status, 3, "an operator must restart it, not its supervisor");
        let id = node.id();
        self.cluster.start_by(id, code, &tool).await.unwrap();
    }

    /// Gives each node a token, runs `code` on its host, and restarts it. Custodians then open all nodes.
    pub async fn gives_each_node_an_hsm(&mut self, code: &str) {
        let tool = self.tool("host");
        for node in &mut self.cluster.nodes {
            node.kill().unwrap();
            Token::give(node, false).unwrap();
            let mut command = Command::new("bash");
            command.args(["-euo", "pipefail", "-c", code]).current_dir(node.config().parent().unwrap());
            let out = tool.surround(&mut command).envs(node.environment.iter().cloned()).output().unwrap();
            let said = format!("{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
            assert!(out.status.success() && !said.contains("# hsm: "), "{said}");
        }
        self.cluster.start_nodes().await.unwrap();
        self.cluster.open().await.unwrap();
    }

    /// Of two conflicting survivors that have exited, starts the one that is kept.
    pub async fn start_kept(&mut self, code: &str) {
        let (tool, id) = (self.tool("host"), self.cluster.nodes[0].id());
        self.cluster.start_by(id, code, &tool).await.unwrap();
    }

    /// Restarts the last node at new addresses, which only its own configuration names.
    pub async fn start_moved(&mut self, code: &str) {
        let (tool, there) = (self.tool("host"), Addresses::free().unwrap());
        let node = self.cluster.nodes.last_mut().unwrap();
        node.stop(SETTLED_WITHIN).unwrap();
        let id = node.id();
        node.settings
            .members
            .iter_mut()
            .filter(|(member, _)| *member == id)
            .for_each(|(_, peers)| *peers = there.peers);
        node.settings.listen = there;
        node.write_config().unwrap();
        self.cluster.start_by(id, code, &tool).await.unwrap();
    }

    /// Starts a node on an old copy of its disk, and asserts that it exits.
    pub async fn puts_an_old_disk_back(&mut self, id: u64) {
        let node = self.cluster.node_mut(id).unwrap();
        node.kill().unwrap();
        let data = node.settings.data.clone();
        let (copy, aside) = (data.with_extension("copy"), data.with_extension("aside"));
        assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
        self.cluster.restart(id).await.unwrap();
        self.cluster.open().await.unwrap();
        let node = self.cluster.nodes.iter_mut().find(|node| node.id() == id).unwrap();
        node.kill().unwrap();
        std::fs::rename(&data, &aside).unwrap();
        std::fs::rename(&copy, &data).unwrap();
        node.start(&self.cluster.folder).unwrap();
        let (status, said) = node.wait_end(SETTLED_WITHIN).unwrap();
        assert!(status == 3 && said.contains("this disk went back in time"), "{status}: {said}");
    }

    /// Recovers node `id` alone, by the runbook `quorum-lost`. Also returns the other nodes.
    pub async fn goes_on_alone(self, id: u64) -> (Desk, Vec<Node>) {
        let mut desk = self;
        let (left, lost) = desk.cluster.nodes.drain(..).partition(|node| node.id() == id);
        desk.cluster.nodes = left;
        let survivor = desk.cluster.node(id).unwrap().address();
        desk = desk.with("SURVIVOR", survivor);
        desk.follow("quorum-lost").await;
        (desk, lost)
    }

    /// Whether all members are open and have applied the same index, and the feature level allows a mandate for several
    /// nodes.
    pub async fn is_followed(&self) -> bool {
        let status = self.cluster.status().await.unwrap();
        let furthest = status.nodes.iter().map(|node| node.applied_index).max();
        let follows = |node: &NodeStatus| node.state() == SealState::Open && Some(node.applied_index) == furthest;
        status.feature_level >= MANDATE_WITH_OTHERS && status.nodes.iter().all(follows)
    }

    pub async fn nodes(&self) -> Vec<NodeStatus> {
        self.cluster.status().await.unwrap().nodes
    }
}

/// Quotes `text` as one shell word.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// The last lines of a text.
fn end(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(40)..].join("\n")
}

/// The lineage in hexadecimal.
pub async fn lineage(cluster: &Cluster) -> String {
    hex::encode(cluster.status().await.unwrap().lineage)
}

pub fn is(nodes: &[NodeStatus], id: u64, state: SealState) -> bool {
    nodes.iter().any(|node| node.node == id && node.state() == state)
}
