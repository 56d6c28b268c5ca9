//! Runs the code blocks of a runbook, each as the person named after the block's language. If that name ends with `says
//! yes`, the block runs at a terminal, and the prompt is answered with yes. Enough custodians run a `threshold` block at once,
//! each at a terminal.

use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN, THRESHOLD};
use claviger_harness::custodian::with_credentials;
use claviger_harness::fixture::{TEST_KEY, ensure_key};
use claviger_harness::hsm::HsmToken;
use claviger_harness::node::{ListenAddresses, NodeProcess};
use claviger_harness::tool::{Tool, binary};
use claviger_proto::v1::{NodeStatus, SealState};
use std::net::SocketAddrV4;
use std::os::unix::fs::symlink;
use std::process::Command;
use std::thread::JoinHandle;

/// Longest that a block may take, as an argument of `timeout`. A block that hangs then fails and shows its output.
const BLOCK_SECONDS: &str = "150";

/// The first feature level at which a mandate can name several nodes.
const MULTI_NODE_MANDATE_LEVEL: u32 = 3;

/// A code block of a runbook, and the person who runs it.
pub struct CodeBlock {
    pub who: String,
    pub code: String,
}

/// Reads the code blocks of a runbook. Only `sh` blocks are run. The name `PAGE#Heading` selects one section.
fn read_code_blocks(name: &str) -> Vec<CodeBlock> {
    let page = name.split_once('#').map_or(name, |(page, _)| page);
    let path = format!("{}/../../deploy/runbooks/{page}.md", env!("CARGO_MANIFEST_DIR"));
    let whole = std::fs::read_to_string(&path).unwrap();
    let text = match name.split_once('#') {
        Some((_, heading)) => whole.split("\n## ").find(|section| section.starts_with(heading)).unwrap(),
        None => whole.as_str(),
    };

    let mut blocks = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line.contains("Open it: [restarted.md]") {
            blocks.push(CodeBlock { who: "another runbook".into(), code: "restarted".into() });
        } else if let Some(who) = line.strip_prefix("```sh ") {
            let code: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
            blocks.push(CodeBlock { who: who.into(), code: code.join("\n") });
        } else {
            assert_ne!(line, "```sh", "{name}: a block does not name the person who runs it");
        }
    }
    assert!(!blocks.is_empty(), "{name} has no code");
    blocks
}

/// The environment in which runbooks run: a cluster, shell variables, and a folder with the files that people have at
/// hand.
pub struct RunbookShell {
    pub cluster: ProcessCluster,
    variables: Vec<(&'static str, String)>,
    /// The other nodes that a new host's configuration names.
    pub peers: Vec<(u64, SocketAddrV4)>,
}

impl RunbookShell {
    pub async fn start_with_open_cluster(purpose: &str) -> RunbookShell {
        let cluster = ProcessCluster::start_open(3, purpose).await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        for custodian in &cluster.custodians {
            let here = |end: &str| cluster.folder.join(format!("{}.{end}", custodian.name));
            symlink(cluster.share_path(custodian), here("share")).unwrap();
            if !here("custodian").exists() {
                symlink(&custodian.private, here("custodian")).unwrap();
            }
        }
        RunbookShell { cluster, variables: Vec::new(), peers: Vec::new() }
    }

    pub fn with_variable(mut self, name: &'static str, value: impl ToString) -> RunbookShell {
        self.variables.retain(|(known, _)| *known != name);
        self.variables.push((name, value.to_string()));
        self
    }

    pub fn tool_for_person(&self, who: &str) -> Tool {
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
        let tool = with_credentials(&cluster.cli_as(&cluster.operator), credentials).with("PATH", path);
        self.variables.iter().fold(tool, |tool, (name, value)| tool.with(name, value))
    }

    /// Runs a runbook from start to end, including any runbook that it refers to.
    pub async fn follow_runbook(&mut self, name: &str) {
        let mut waiting_custodians = Vec::new();

        for block in read_code_blocks(name) {
            match &block.who[..] {
                "another runbook" => {
                    Box::pin(self.follow_runbook(&block.code)).await;
                    self.wait_until_all_open().await;
                }
                // This cluster has no plan. The scripts in `pages/cluster` run these blocks.
                "plan" => {}
                "authority" => self.run_block_then_reload_certificates(name, &block).await,
                "host" => self.start_new_node(&block.code).await,
                "threshold" => waiting_custodians = self.start_at_custodians_terminals(&block.code),
                "host survivor" => {
                    self.restart_survivor_after_its_exit(&block.code).await;
                    for custodian in waiting_custodians.drain(..) {
                        custodian.join().unwrap();
                    }
                }
                "host hsm" => self.set_up_hsms(&block.code).await,
                "host kept" => self.start_kept_survivor(&block.code).await,
                "host moved" => self.restart_last_node_at_new_addresses(&block.code).await,
                _ => self.run_block(name, &block),
            }
            if block.code.contains("operator recover") {
                self.set_mandate_variable(block.code.contains("--rehearsal"));
            }
            if block.code.contains("--without") {
                self.set_approval_request_variable();
            }
            if block.code.contains("operator refresh") {
                self.set_resharing_variable();
            }
        }
    }

    /// Each custodian has a `config.toml` that names their two files, and types yes.
    fn start_at_custodians_terminals(&self, code: &str) -> Vec<JoinHandle<()>> {
        let line = format!("timeout --foreground {BLOCK_SECONDS} bash -euc {}", shell_quote(code));
        let mut commands = Vec::new();

        for name in self.cluster.custodians[..THRESHOLD].iter().map(|custodian| &custodian.name) {
            let config = self.cluster.folder.join(format!("{name}.toml"));
            let files = format!("share_file = '{name}.share'\nprivate_file = '{name}.custodian'\n");
            std::fs::write(&config, files).unwrap();

            let tool = self.tool_for_person(&format!("custodian {name}"));
            let tool = tool.with("CLAVIGER_CONFIG", config.display().to_string());
            let line = line.clone();
            commands.push(std::thread::spawn(move || {
                let result = tool.run_at_terminal(&line, "yes\n").unwrap();
                assert_eq!(result.code, 0, "{}", result.text());
            }));
        }
        commands
    }

    /// Runs the block, and makes all nodes reload their certificates. Test nodes read the authority's own files, so
    /// nothing is copied.
    async fn run_block_then_reload_certificates(&self, name: &str, block: &CodeBlock) {
        self.run_block(name, block);
        for node in &self.cluster.nodes {
            node.reload_certificates().await.unwrap();
        }
    }

    /// Puts the original share files back, because a snapshot opens only with the shares from its own time.
    pub fn restore_old_share_files(&self) {
        for custodian in &self.cluster.custodians {
            let here = |end: &str| self.cluster.folder.join(format!("{}.{end}", custodian.name));
            std::fs::rename(here("share"), here("newer")).unwrap();
            symlink(self.cluster.share_path(custodian), here("share")).unwrap();
        }
    }

    /// Waits until all running nodes are open, including those that the ceremony's host did not reach at once.
    pub async fn wait_until_all_open(&self) {
        let running: Vec<u64> = self.cluster.nodes.iter().map(NodeProcess::id).collect();
        let open = |nodes: &[NodeStatus]| running.iter().all(|id| node_has_seal_state(nodes, *id, SealState::Open));
        self.cluster.wait_for_node_statuses("every node is open", open).await.unwrap();
    }

    /// The address of the node that is being recovered.
    pub fn survivor_address(&self) -> String {
        self.variables.iter().find(|(name, _)| *name == "SURVIVOR").unwrap().1.clone()
    }

    /// Sets `$MANDATE`, `$SURVIVOR` and `$STAY` to what the operator reads in the output of `operator recover`.
    pub fn set_mandate_variable(&mut self, rehearsal: bool) {
        let chosen = self.variables.iter().find(|(name, _)| *name == "SURVIVOR");
        let mut args = vec!["operator", "recover", "--output", "json"];
        args.extend(chosen.iter().flat_map(|(_, address)| ["--addr", address.as_str()]));
        args.extend(rehearsal.then_some("--rehearsal"));
        let shown = self.tool_for_person("administrator").run(&args).unwrap().json().unwrap();

        let digest = shown["mandate"]["digest"].as_str().unwrap().to_owned();
        let survivor = shown["address"].as_str().unwrap().to_owned();
        let stay = Vec::from_iter(shown["mandate"]["stay"].as_array().unwrap().iter().map(ToString::to_string));

        self.variables.retain(|(name, _)| !["MANDATE", "SURVIVOR", "STAY"].contains(name));
        self.variables.extend([("MANDATE", digest), ("SURVIVOR", survivor), ("STAY", stay.join(","))]);
    }

    /// Sets `$REQUEST` to the id of the call that waits for approval, which the administrator reads out to each
    /// custodian.
    pub fn set_approval_request_variable(&mut self) {
        let shown = self
            .tool_for_person("administrator")
            .must(&["approval", "list", "--output", "json"])
            .unwrap()
            .json()
            .unwrap();
        let number = shown["requests"][0]["request"].as_str().unwrap().to_owned();
        self.variables.retain(|(name, _)| *name != "REQUEST");
        self.variables.push(("REQUEST", number));
    }

    /// Sets `$RESHARING` to the digest of the new shares, which the administrator reads out to each custodian.
    pub fn set_resharing_variable(&mut self) {
        let shown = self.tool_for_person("administrator").run(&["operator", "resharing", "--output", "json"]);
        let digest = shown.unwrap().json().unwrap()["resharing"]["digest"].as_str().unwrap().to_owned();
        self.variables.push(("RESHARING", digest));
    }

    /// Four of five prove their new shares and destroy the old ones, too early: eve has lost both of hers.
    pub fn destroy_old_shares_too_early(&mut self) {
        let runs = |shell: &RunbookShell, who: &str, code: &str| {
            shell.run_block("too early", &CodeBlock { who: who.into(), code: code.into() });
        };
        runs(self, "administrator", "claviger operator refresh --out new-shares");
        self.set_resharing_variable();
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

    pub fn run_block(&self, name: &str, block: &CodeBlock) {
        let code = format!("cd {}\n{}", self.cluster.folder.path().display(), block.code);
        let args = ["--kill-after=5", BLOCK_SECONDS, "bash", "-euo", "pipefail", "-c"];
        let (succeeded, output) = match block.who.strip_suffix(" says yes") {
            Some(who) => {
                let line = format!("timeout --foreground {} {}", args.join(" "), shell_quote(&code));
                let result = self.tool_for_person(who).run_at_terminal(&line, "yes\n").unwrap();
                (result.code == 0, result.text())
            }
            None => {
                let mut command = Command::new("timeout");
                let out =
                    self.tool_for_person(&block.who).apply_env_to(command.args(args).arg(&code)).output().unwrap();
                let output = [out.stdout, out.stderr].concat();
                (out.status.success(), String::from_utf8_lossy(&output).into_owned())
            }
        };
        assert!(succeeded, "{name}, {}: {}\n{}\n{}", block.who, block.code, last_lines(&output), self.log_tails());
    }

    /// The last lines of every node's log.
    pub fn log_tails(&self) -> String {
        let log =
            |node: &NodeProcess| format!("node {}:\n{}\n", node.id(), last_lines(&node.read_log().unwrap_or_default()));
        self.cluster.nodes.iter().map(log).collect()
    }

    /// Starts a new node that has only its configuration and its join ticket.
    pub async fn start_new_node(&mut self, code: &str) {
        let id = self.variables.iter().find(|(name, _)| *name == "NEW").unwrap().1.parse().unwrap();
        let (tool, ticket) = (self.tool_for_person("host"), self.cluster.folder.join(format!("node{id}.ticket")));
        let node = self.cluster.add_stopped_node_with_peers(id, &self.peers).unwrap();
        let (address, there) = (node.client_address(), node.config_path().with_file_name(format!("node{id}.ticket")));
        if ticket.exists() {
            std::fs::copy(ticket, there).unwrap();
        }
        self.variables.push(("SURVIVOR", address.to_string()));
        self.cluster.start_node_by_command(id, code, &tool).await.unwrap();
    }

    /// Waits until the surviving node has exited by itself, and starts it again.
    pub async fn restart_survivor_after_its_exit(&mut self, code: &str) {
        let (tool, survivor) = (self.tool_for_person("host"), self.survivor_address());
        let node = self.cluster.nodes.iter_mut().find(|node| node.client_address().to_string() == survivor).unwrap();
        let (status, log) = node.wait_for_exit(SETTLED_WITHIN).unwrap();
        assert!(log.contains("the custodians have given their mandate"), "{log}");
        assert_eq!(status, 3, "an operator must restart it, not its supervisor");
        let id = node.id();
        self.cluster.start_node_by_command(id, code, &tool).await.unwrap();
    }

    /// Gives each node a token, runs `code` on its host, and restarts it. Custodians then open all nodes.
    pub async fn set_up_hsms(&mut self, code: &str) {
        let tool = self.tool_for_person("host");
        for node in &mut self.cluster.nodes {
            node.kill().unwrap();
            HsmToken::create_for_node(node, false).unwrap();
            let mut command = Command::new("bash");
            command.args(["-euo", "pipefail", "-c", code]).current_dir(node.config_path().parent().unwrap());
            let out = tool.apply_env_to(&mut command).envs(node.environment.iter().cloned()).output().unwrap();
            let output = format!("{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
            assert!(out.status.success() && !output.contains("# hsm: "), "{output}");
        }
        self.cluster.start_nodes().await.unwrap();
        self.cluster.open_with_shares().await.unwrap();
    }

    /// Of two conflicting survivors that have exited, starts the one that is kept.
    pub async fn start_kept_survivor(&mut self, code: &str) {
        let (tool, id) = (self.tool_for_person("host"), self.cluster.nodes[0].id());
        self.cluster.start_node_by_command(id, code, &tool).await.unwrap();
    }

    /// Restarts the last node at new addresses, which only its own configuration names.
    pub async fn restart_last_node_at_new_addresses(&mut self, code: &str) {
        let (tool, there) = (self.tool_for_person("host"), ListenAddresses::on_free_ports().unwrap());
        let node = self.cluster.nodes.last_mut().unwrap();
        node.stop_gracefully(SETTLED_WITHIN).unwrap();
        let id = node.id();
        node.settings
            .members
            .iter_mut()
            .filter(|(member, _)| *member == id)
            .for_each(|(_, peers)| *peers = there.peers);
        node.settings.listen = there;
        node.write_config().unwrap();
        self.cluster.start_node_by_command(id, code, &tool).await.unwrap();
    }

    /// Starts a node on an old copy of its disk, and asserts that it exits.
    pub async fn roll_back_disk_and_assert_exit(&mut self, id: u64) {
        let node = self.cluster.node_mut(id).unwrap();
        node.kill().unwrap();
        let data = node.settings.data.clone();
        let (copy, aside) = (data.with_extension("copy"), data.with_extension("aside"));
        assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
        self.cluster.start_stopped_node(id).await.unwrap();
        self.cluster.open_with_shares().await.unwrap();
        let node = self.cluster.nodes.iter_mut().find(|node| node.id() == id).unwrap();
        node.kill().unwrap();
        std::fs::rename(&data, &aside).unwrap();
        std::fs::rename(&copy, &data).unwrap();
        node.spawn(&self.cluster.folder).unwrap();
        let (status, log) = node.wait_for_exit(SETTLED_WITHIN).unwrap();
        assert!(status == 3 && log.contains("this disk went back in time"), "{status}: {log}");
    }

    /// Recovers node `id` alone, by the runbook `quorum-lost`. Also returns the other nodes.
    pub async fn recover_single_node(self, id: u64) -> (RunbookShell, Vec<NodeProcess>) {
        let mut shell = self;
        let (left, lost) = shell.cluster.nodes.drain(..).partition(|node| node.id() == id);
        shell.cluster.nodes = left;
        let survivor = shell.cluster.node(id).unwrap().client_address();
        shell = shell.with_variable("SURVIVOR", survivor);
        shell.follow_runbook("quorum-lost").await;
        (shell, lost)
    }

    /// Whether all members are open and have applied the same index, and the feature level allows a mandate for several
    /// nodes.
    pub async fn are_all_ready_for_multi_node_mandate(&self) -> bool {
        let status = self.cluster.status().await.unwrap();
        let furthest = status.nodes.iter().map(|node| node.applied_index).max();
        let follows = |node: &NodeStatus| node.state() == SealState::Open && Some(node.applied_index) == furthest;
        status.feature_level >= MULTI_NODE_MANDATE_LEVEL && status.nodes.iter().all(follows)
    }

    pub async fn node_statuses(&self) -> Vec<NodeStatus> {
        self.cluster.status().await.unwrap().nodes
    }
}

/// Quotes `text` as one shell word.
fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// The last lines of a text.
fn last_lines(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(40)..].join("\n")
}

/// The lineage in hexadecimal.
pub async fn lineage_hex(cluster: &ProcessCluster) -> String {
    hex::encode(cluster.status().await.unwrap().lineage)
}

pub fn node_has_seal_state(nodes: &[NodeStatus], id: u64, state: SealState) -> bool {
    nodes.iter().any(|node| node.node == id && node.state() == state)
}
