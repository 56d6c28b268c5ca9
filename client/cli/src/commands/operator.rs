//! `claviger operator`: initializes, opens, seals and watches the cluster.

use crate::clock;
use crate::commands::audit::logs::format_nodes;
use crate::commands::custody::custodian_files::{self, SparesArgs};
use crate::commands::custody::rollback_check::RollbackArgs;
use crate::commands::custody::{dealt_shares, key_slots, offer_share, prove_share, recovery, reshare, transcripts};
use crate::commands::status::{self, GatheredStatus};
use crate::commands::{diagnose, members, snapshot};
use crate::display::{ceremony_json, ceremony_text, group_digits_in_fours, name_node};
use crate::failure::{EXIT_FAILED, EXIT_SEALED, Failure};
use crate::output::{CommandReport, Printer, warn};
use crate::settings::CliSettings;
use clap::{Args, Subcommand};
use claviger_client::{Client, Endpoint, Error, Why, v1};
use claviger_core::cluster::config_chain::spoken_fingerprint;
use claviger_core::codec::Canonical;
use claviger_core::name::{Identity, Lineage};
use futures_util::future::join_all;
use serde_json::json;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

pub const EXAMPLES: &str = "\
Examples:
  claviger operator init --threshold 2 --custodian alice.custodian.pub \\
      --custodian bob.custodian.pub --custodian carol.custodian.pub \\
      --custodian dave.custodian.pub \\
      --administrator spiffe://example.org/claviger/operator/ada --out shares
  claviger operator status
  claviger operator seal --all";

const INIT_EXAMPLES: &str = "\
Run this command once, against any node, while all nodes are running. It prints the cluster's lineage, which \
identifies the cluster permanently. Write the lineage down.

The command writes one share file for each custodian. Only that custodian can decrypt the file, and no other copy \
exists. Give each custodian their file.

You cannot create keys until all custodians have proven that they have their shares. This check finds a broken share \
before you depend on it. Opening the cluster proves the shares that were used. The remaining custodians then run \
`claviger custodian rehearse`. --unproven-shares turns this check off permanently.

Examples:
  claviger operator init --threshold 2 --custodian alice.custodian.pub \\
      --custodian bob.custodian.pub --custodian carol.custodian.pub \\
      --custodian dave.custodian.pub \\
      --administrator spiffe://example.org/claviger/operator/ada --out shares
  claviger operator init --static-slot \\
      --administrator spiffe://example.org/claviger/operator/ada   # test systems only
  claviger operator init --abandon    # clears an initialization that did not finish";
const UNSEAL_EXAMPLES: &str = "\
Starts an unseal ceremony, or finds the running one, and shows whose shares are missing. With --share and \
--private-file, the command does the same as `claviger custodian offer`.

Examples:
  claviger operator unseal
  claviger operator unseal --share alice.share --private-file alice.custodian";
const SEAL_EXAMPLES: &str = "\
Wipes the keys from memory. With --all, the command seals every node. Otherwise it seals only the node that answers \
at --addr, and names the nodes that are still open. \
The command does not interrupt a sealed node that is being opened. To prevent that node \
from opening, stop its process.

Examples:
  claviger operator seal --all
  claviger operator seal --addr 10.0.0.1:7001";
const ROTATE_ROOT_EXAMPLES: &str = "\
Replaces the root key. Custodians do not need to act, because their shares also unlock the new root key. Open nodes \
keep serving. Your keys and ciphertexts do not change.

The cluster re-encrypts all stored records in the background. When it has finished, the metric claviger_barrier_terms \
is 1, and the old root key cannot decrypt new snapshots. A few minutes later, each node removes the old keys from its \
disk and logs that it did.

The old root key still decrypts older copies of the data. If an attacker may have both the old root key and such a \
copy, rotate your keys too.

Examples:
  claviger operator rotate-root";
const ROTATE_BARRIER_EXAMPLES: &str = "\
Replaces the barrier key, which encrypts all stored records. This starts a new barrier term. The cluster re-encrypts \
older records gradually in the background, and then deletes the previous barrier key. The cluster also replaces the \
barrier key automatically: every 90 days, with each new root key, and when a node is removed.

The root key does not change. If an attacker may have the root key, run `claviger operator rotate-root`, which \
replaces both keys.

Examples:
  claviger operator rotate-barrier";
const STATUS_EXAMPLES: &str = "\
Asks every node in --addr whether it can serve requests, and which other nodes it cannot reach.

The command exits 0 if the cluster can serve requests. It exits 1 if it reaches no node. It exits 2 if a node in \
--addr is sealed, or if the cluster is not initialized. It exits 3 if the nodes in --addr are open, but no node can \
serve requests.

Examples:
  claviger operator status
  claviger operator status --wait 60    # wait up to 60 s for all nodes
  claviger operator status --ready      # a health check for one node
  claviger operator status --watch
  claviger operator status --output json";
const TRANSFER_EXAMPLES: &str = "\
Makes the most up-to-date follower the leader. Run this command before you shut down the leader's host.

Examples:
  claviger operator transfer-leader";

/// What an operator does.
#[derive(Subcommand)]
pub enum OperatorVerb {
    /// Initialize the cluster and write the share files.
    #[command(after_help = INIT_EXAMPLES)]
    Init(InitArgs),
    /// Start an unseal ceremony, or show the one that is running.
    #[command(after_help = UNSEAL_EXAMPLES)]
    Unseal(UnsealArgs),
    /// Seal one node or all nodes.
    #[command(after_help = SEAL_EXAMPLES)]
    Seal(SealArgs),
    /// Replace the root key.
    #[command(after_help = ROTATE_ROOT_EXAMPLES)]
    RotateRoot,
    /// Replace the key that encrypts all stored records.
    #[command(after_help = ROTATE_BARRIER_EXAMPLES)]
    RotateBarrier,
    /// Add, list and remove the HSMs that open nodes.
    #[command(after_help = key_slots::EXAMPLES, subcommand)]
    Slot(key_slots::SlotVerb),
    /// Show, save and verify the signed transcripts of ceremonies.
    #[command(after_help = transcripts::EXAMPLES, subcommand)]
    Transcript(transcripts::TranscriptVerb),
    /// Show who holds the shares, and when each share was last proven.
    #[command(after_help = prove_share::SHARES_EXAMPLES)]
    Shares,
    /// Issue a new share to every current custodian.
    #[command(after_help = reshare::REFRESH_EXAMPLES)]
    Refresh(reshare::RefreshArgs),
    /// Issue new shares to change the custodians or the threshold.
    #[command(after_help = reshare::REKEY_EXAMPLES)]
    Rekey(reshare::RekeyArgs),
    /// Show which custodians have proven their new shares.
    #[command(after_help = reshare::RESHARING_EXAMPLES)]
    Resharing(reshare::ResharingArgs),
    /// Show the state of the nodes and the cluster.
    #[command(after_help = STATUS_EXAMPLES)]
    Status(StatusArgs),
    /// Check how well the nodes on this host are protected from other programs.
    #[command(after_help = diagnose::EXAMPLES)]
    Diagnose,
    /// Make another node the leader.
    #[command(after_help = TRANSFER_EXAMPLES)]
    TransferLeader,
    /// List the nodes of the cluster, and show which ones vote.
    #[command(after_help = members::MEMBERS_EXAMPLES)]
    Members,
    /// Write a join ticket for a new node.
    #[command(after_help = members::JOIN_EXAMPLES)]
    Join(members::JoinArgs),
    /// Make a learner a voter.
    #[command(after_help = members::PROMOTE_EXAMPLES)]
    Promote(members::PromoteArgs),
    /// Remove a node permanently.
    #[command(after_help = members::REMOVE_EXAMPLES)]
    Remove(members::RemoveNodeArgs),
    /// Replace a node with a new one.
    #[command(after_help = members::REPLACE_EXAMPLES)]
    Replace(members::ReplaceNodeArgs),
    /// Continue the cluster from one node after most voters are lost.
    #[command(after_help = recovery::EXAMPLES)]
    Recover(recovery::RecoverArgs),
    /// Save, check and restore snapshots.
    #[command(after_help = snapshot::EXAMPLES, subcommand)]
    Snapshot(snapshot::SnapshotVerb),
}

/// A founding.
#[derive(Args)]
pub struct InitArgs {
    /// The number of shares needed to open the cluster, from 2 to the number of custodians.
    #[arg(long, value_name = "N", required_unless_present_any = ["static_slot", "abandon"])]
    threshold: Option<u32>,
    /// A custodian's public file. Repeat this option for each custodian.
    #[arg(long = "custodian", value_name = "FILE", required_unless_present_any = ["static_slot", "abandon"])]
    custodians: Vec<PathBuf>,
    #[command(flatten)]
    spares: SparesArgs,
    /// The identity of an administrator. Can be repeated.
    #[arg(long = "administrator", value_name = "URI", required_unless_present = "abandon")]
    administrators: Vec<String>,
    /// Initialize even though you are not one of the administrators. If their identities are mistyped, the cluster will
    /// never have an administrator.
    #[arg(long)]
    without_me: bool,
    /// The directory for the share files. It is created if needed.
    #[arg(long, value_name = "DIR", required_unless_present_any = ["static_slot", "abandon"])]
    out: Option<PathBuf>,
    /// Allow keys to be created before every custodian has proven their share.
    #[arg(long)]
    unproven_shares: bool,
    /// Let a single administrator add nodes and HSMs, and allow denied certificates again. By default, a threshold of
    /// custodians must approve these operations. You can change this later with `claviger approval policy`.
    #[arg(long)]
    no_approvals: bool,
    /// Open the cluster with the nodes' static key file instead of custodians. Use this only for test systems.
    #[arg(long, conflicts_with_all = ["threshold", "custodians", "out"])]
    static_slot: bool,
    /// Clear an initialization that did not finish. This fails if the cluster is already initialized.
    #[arg(long, conflicts_with_all = ["threshold", "custodians", "administrators", "out", "static_slot"])]
    abandon: bool,
}

/// A ceremony, with or without a share.
#[derive(Args)]
pub struct UnsealArgs {
    /// Also offer the share in this file.
    #[arg(long, value_name = "FILE", requires = "identity")]
    share: Option<PathBuf>,
    /// The custodian's private file, which decrypts the share file.
    #[arg(long = "private-file", visible_alias = "identity", value_name = "FILE", requires = "share")]
    identity: Option<PathBuf>,
    #[command(flatten)]
    trust: RollbackArgs,
}

/// What to seal.
#[derive(Args)]
pub struct SealArgs {
    /// Seal every node of the cluster.
    #[arg(long)]
    all: bool,
}

/// How to show the status.
#[derive(Args)]
pub struct StatusArgs {
    /// Keep running and show each change, until interrupted.
    #[arg(long)]
    watch: bool,
    /// Check only the nodes in --addr, and exit 1 if any of them cannot serve requests. This check writes no audit
    /// record.
    #[arg(long, conflicts_with_all = ["watch", "wait"])]
    ready: bool,
    /// Wait up to N seconds until no member is sealed and every reachable node in --addr can serve requests.
    #[arg(long, value_name = "N", conflicts_with = "watch", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    wait: Option<u64>,
}

pub async fn run(verb: OperatorVerb, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    match verb {
        OperatorVerb::Init(args) if args.abandon => abandon_init(settings).await,
        OperatorVerb::Init(args) => init_cluster_and_write_shares(&args, settings).await,
        OperatorVerb::Unseal(args) => begin_unseal_or_offer_share(&args, settings, out).await,
        OperatorVerb::Seal(args) if args.all => seal_all(settings).await,
        OperatorVerb::Seal(_) => seal_one_node(settings).await,
        OperatorVerb::RotateRoot => rotate_root(settings).await,
        OperatorVerb::RotateBarrier => rotate_barrier(settings).await,
        OperatorVerb::Slot(verb) => key_slots::run(verb, settings).await,
        OperatorVerb::Refresh(args) => reshare::deal_new_shares_to_same_holders(&args, settings).await,
        OperatorVerb::Rekey(args) => reshare::deal_shares_to_named_custodians(&args, settings).await,
        OperatorVerb::Transcript(verb) => transcripts::run(verb, settings).await,
        OperatorVerb::Shares => prove_share::show_shares(settings).await,
        OperatorVerb::Resharing(args) => reshare::show_or_force_finish_resharing(&args, settings).await,
        OperatorVerb::Status(args) if args.watch => {
            status::print_status_on_each_change(&settings.new_client()?, out).await
        }
        OperatorVerb::Status(args) if args.ready => status::check_ready(&settings.new_client()?).await,
        OperatorVerb::Status(StatusArgs { wait: Some(seconds), .. }) => {
            status::wait_until_serving(&settings.new_client()?, Duration::from_secs(seconds)).await
        }
        OperatorVerb::Status(_) => GatheredStatus::gather(&settings.new_client()?).await?.to_report_with_exit_code(),
        OperatorVerb::Diagnose => diagnose::check_process_hardening(),
        OperatorVerb::TransferLeader => transfer_leader(settings).await,
        OperatorVerb::Members => members::show_members(settings).await,
        OperatorVerb::Join(args) => members::create_join_ticket_file(&args, settings).await,
        OperatorVerb::Promote(args) => members::promote(&args, settings, out).await,
        OperatorVerb::Remove(args) => members::confirm_and_retire_node(&args, settings, out).await,
        OperatorVerb::Replace(args) => members::replace_node(&args, settings, out).await,
        OperatorVerb::Recover(args) => recovery::begin_recovery(&args, settings).await,
        OperatorVerb::Snapshot(verb) => snapshot::run(verb, settings).await,
    }
}

async fn rotate_barrier(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let answer = settings.new_client()?.rotate_barrier().await?;
    let json = json!({ "term": answer.term, "revision": answer.revision });
    Ok(CommandReport::new(
        json,
        format!(
            "barrier term {} encrypts records from now on; older records are encrypted again in the background",
            answer.term
        ),
    ))
}

/// Clears the genesis of an unfinished initialization on every node that has one.
async fn abandon_init(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let mut cleared = Vec::new();
    let mut nodes = Vec::new();

    for (endpoint, node) in client.each() {
        let answer = node.abandon_initialize().await.map_err(|e| with_endpoint(&endpoint, e.into()))?;
        nodes.push(name_node(answer.node));
        cleared.push(endpoint.to_string());
    }

    let text = format!("cleared on {} (reached at {})", nodes.join(", "), cleared.join(", "));
    Ok(CommandReport::new(json!({ "cleared": cleared }), text))
}

async fn init_cluster_and_write_shares(args: &InitArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let custodians = match args.threshold {
        Some(threshold) => {
            custodian_files::read_custodians_and_check_threshold(&args.custodians, threshold, args.spares)?
        }
        None => Vec::new(),
    };
    let (administrators, client) = (parse_administrators(args)?, settings.new_client()?);
    if !args.without_me && !administrators.iter().any(|name| name == client.identity()) {
        return Err(caller_not_administrator_error(client.identity()));
    }
    let ours = administrators.clone();
    let holders: Vec<&Identity> = custodians.iter().map(|keys| &keys.identity).collect();
    if let Some(folder) = &args.out {
        dealt_shares::prepare_output_folder(folder, &holders)?;
    }
    let request = v1::InitializeRequest {
        threshold: args.threshold.unwrap_or_default(),
        custodians: custodians.iter().map(custodian_files::keys_to_proto).collect(),
        administrators,
        shares_may_be_unproven: args.unproven_shares,
        few_spares: args.spares.few_spares,
        approvals: args.no_approvals.then(|| v1::ApprovalPolicy { approvals: 1, operations: Vec::new() }),
    };
    let answer = initialize_with_retry(&client, request).await.map_err(init_failure)?;
    let lineage = Lineage::from_bytes(&answer.lineage)
        .map_err(|_| Failure::new("the cluster is initialized, but the node did not send its lineage"))?;
    let written = match &args.out {
        Some(folder) => dealt_shares::write_share_files(folder, &answer.shares, &holders, &answer.lineage)?,
        None => Vec::new(),
    };

    // Custodians may offer their shares to any node as soon as this command ends.
    for endpoint in status::wait_for_nodes_to_initialize(&client).await {
        warn(&format!(
            "the node at {endpoint} has not joined the new cluster yet; check that [peers] names it, and read its log"
        ));
    }

    let then = if args.unproven_shares { "" } else { UNPROVEN_SHARES_NOTE };
    let files = match written.is_empty() {
        true => String::new(),
        false => {
            format!("\nshare files, one for each custodian to take away:{}{then}", dealt_shares::format_paths(&written))
        }
    };
    let json = json!({
        "lineage": lineage.to_string(), "administrators": ours, "shares": written, "revision": answer.revision,
    });
    let (aloud, ours) = (spoken_fingerprint(&lineage), ours.join(", "));
    Ok(CommandReport::new(
        json,
        format!("initialized\nlineage  {lineage}\n         read aloud {aloud}\nadministrators: {ours}{files}"),
    ))
}

/// Initializes the cluster. If the answer was lost, the node that initialized the cluster gives it again; no other node can.
async fn initialize_with_retry(
    client: &Client,
    request: v1::InitializeRequest,
) -> Result<v1::InitializeResponse, Error> {
    let first = client.initialize(request.clone()).await;
    if !matches!(&first, Err(error) if is_already_initialized(error)) {
        return first;
    }
    for ((_, node), (_, result)) in client.each().into_iter().zip(status::fetch_each_seal_status(client).await) {
        // Skip nodes without a cluster: they would initialize another one.
        let waits = result.is_ok_and(|status| status.state() == v1::SealState::Sealed);
        if waits && let Ok(answer) = node.initialize(request.clone()).await {
            return Ok(answer);
        }
    }
    first
}

fn is_already_initialized(error: &Error) -> bool {
    matches!(error, Error::Refused { reason, .. } if reason == "already_founded")
}

const UNPROVEN_SHARES_NOTE: &str = "\nNo key can be created before each custodian has proven their share: by offering it, or with \
                        `claviger custodian rehearse`";

fn parse_administrators(args: &InitArgs) -> Result<Vec<String>, Failure> {
    let bad = |bad| Failure::new(format!("--administrator: {bad}"));
    args.administrators.iter().map(|text| text.parse::<Identity>().map(|i| i.to_string()).map_err(bad)).collect()
}

/// A typo in the only administrator's name would make a cluster in which no caller ever has rights.
fn caller_not_administrator_error(caller: &str) -> Failure {
    Failure::new(format!("you are not among the administrators: your certificate names {caller}")).with_next_step(format!(
        "look for a typo, or add --administrator {caller}; if only others should be administrators, add --without-me"
    ))
}

/// The initialization may have happened although its answer was lost, so the error says how to find out.
fn init_failure(error: Error) -> Failure {
    if is_already_initialized(&error) {
        return Failure::from(error).with_next_step(
            "nothing was changed, and the cluster still has its keys: if it is sealed, custodians open it (`claviger \
             custodian offer`); `claviger operator status` shows its state",
        );
    }
    let failure = Failure::from(error);
    let next = failure.next.clone().unwrap_or_default();
    let advice = "if an initialization did not finish, `claviger operator init --abandon` clears it; `claviger \
                  operator status` shows the state of the nodes";
    failure.with_next_step(if next.is_empty() { advice.to_owned() } else { format!("{next}; {advice}") })
}

async fn begin_unseal_or_offer_share(
    args: &UnsealArgs,
    settings: &CliSettings,
    out: &Printer,
) -> Result<CommandReport, Failure> {
    if let (Some(share), Some(identity)) = (&args.share, &args.identity) {
        return offer_share::offer_share((share, identity), (None, false), args.trust, settings, out).await;
    }
    let client = settings.new_client()?;
    if let Some(report) = status::report_if_all_open(&client).await {
        return Ok(report);
    }
    let found = offer_share::verify_ceremony(client.begin_unseal().await?, None, clock::now())?;
    // If the list cannot be read, the ceremony goes on, and no missing holder is marked.
    let shares = client.shares().await.map(|response| response.shares).unwrap_or_default();
    let missing = prove_share::missing_holders_text(&found.ceremony.missing, &shares);
    let json = json!({
        "ceremony": ceremony_json(&found.ceremony), "lineage": found.key.lineage.to_string(),
        "missing": found.ceremony.missing,
    });
    let wanted =
        format!("still needed: the shares of any {} of{missing}", offer_share::missing_share_count(&found.ceremony));
    let how = "each of them: claviger custodian offer SHARE_FILE --private-file FILE";
    Ok(CommandReport::new(
        json,
        format!(
            "lineage  {}\n         read aloud {}\n{}\n         read aloud {}\n{wanted}\n{how}",
            found.key.lineage,
            spoken_fingerprint(&found.key.lineage),
            ceremony_text(&found.ceremony),
            group_digits_in_fours(&hex::encode(&found.ceremony.id))
        ),
    ))
}

async fn seal_all(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let sealed = |failure: Failure| {
        match failure.exit {
        EXIT_SEALED if failure.message.contains("not initialized") => failure,
        EXIT_SEALED => failure.with_next_step(
            "every node that answered is sealed already; name all nodes in --addr, and see whether others are open: `claviger operator status`",
        ),
        _ => failure,
    }
    };
    let client = settings.new_client()?;
    let answer = match client.seal_all().await {
        Err(Error::Unavailable { why: Why::NoQuorum | Why::Sealed | Why::NotFounded, .. })
            if is_any_node_open(&client).await =>
        {
            return Ok(seal_each_node_without_majority(&client).await);
        }
        answer => answer.map_err(|error| sealed(error.into()))?,
    };
    let left = status::wait_for_nodes_to_seal(&client).await;
    let json =
        json!({ "seal_epoch": answer.seal_epoch, "revision": answer.revision, "not_sealed": left.as_ref().ok() });
    let exit = if left.as_ref().is_ok_and(|left| left.is_empty()) { 0 } else { EXIT_FAILED };
    let text = match left {
        Ok(left) if left.is_empty() => "every node is sealed".to_owned(),
        Ok(left) => {
            let one = |node: &u64| {
                format!(
                    "node {node} has not confirmed that it is sealed, and may still hold the keys: stop its process"
                )
            };
            left.iter().map(one).collect::<Vec<_>>().join("\n")
        }
        Err(error) => {
            format!("every node was told to seal itself, but it is unknown whether all have: {}", error.message)
        }
    };
    Ok(CommandReport { exit, ..CommandReport::new(json, format!("seal epoch {}\n{text}", answer.seal_epoch)) })
}

async fn is_any_node_open(client: &Client) -> bool {
    GatheredStatus::gather_seal_statuses(client).await.is_ok_and(|status| !status.open_nodes().is_empty())
}

/// Without a majority the cluster cannot be sealed as a whole, but each node that answers can.
async fn seal_each_node_without_majority(client: &Client) -> CommandReport {
    let mut text = "No majority of the nodes can be reached, so each node was sealed by itself.\n".to_owned();
    let mut sealed = Vec::new();
    let mut sealed_nodes = Vec::new();
    let mut left = Vec::new();

    // Call all nodes concurrently: one that hangs must not delay the others.
    let all = client.each().into_iter().map(|(endpoint, node)| async move { (endpoint, node.seal_node().await) });
    for (endpoint, answer) in join_all(all).await {
        let number = match answer {
            Ok(answer) => answer.node,
            Err(Error::Unavailable { why: Why::Sealed, .. }) => 0,
            Err(error) => {
                left.push((endpoint.to_string(), error.to_string()));
                continue;
            }
        };
        text += &format!("{} is sealed (reached at {endpoint})\n", name_node(number));
        sealed.push(endpoint.to_string());
        sealed_nodes.extend(NonZeroU64::new(number));
    }

    let addresses: Vec<&String> = left.iter().map(|(endpoint, _)| endpoint).collect();
    let json = json!({
        "seal_epoch": null, "not_sealed": null, "sealed_addresses": sealed, "sealed_nodes": sealed_nodes, "other_addresses": addresses,
    });
    for (node, error) in &left {
        text += &format!("{node} may still hold the keys: stop its process ({error})\n");
    }
    text += "All other nodes may still be open: name each node's own address in --addr. Seal the cluster again when most nodes answer.";
    CommandReport { exit: EXIT_FAILED, ..CommandReport::new(json, text) }
}

async fn rotate_root(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let answer = settings.client_for_slow_calls()?.rotate_root().await?;
    let json = json!({ "root": answer.root, "revision": answer.revision });
    Ok(CommandReport::new(json, format!("root key {} has replaced the previous one", answer.root)))
}

async fn seal_one_node(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let nodes = settings.new_client()?.each();
    let [(endpoint, node)] = &nodes[..] else {
        return Err(Failure::new("this command needs the address of one node")
            .with_next_step("name one with --addr HOST:PORT, or all with --all"));
    };
    let sealed = node.seal_node().await?.node;

    // The address may be a load balancer's, where other nodes go on serving.
    let status = node.cluster_status().await.ok();
    let mut text = format!("{} is sealed (reached at {endpoint})", name_node(sealed));
    let mut json = json!({ "sealed": endpoint.to_string(), "node": NonZeroU64::new(sealed), "open_nodes": null, "unreachable_nodes": null });

    let Some(status) = status else {
        return Ok(CommandReport::new(json, text + "\nother nodes may still be open: see `claviger operator status`"));
    };
    let others =
        || status.nodes.iter().filter(|other| other.node != sealed && other.wanted() != v1::MemberRole::Retired);
    let open: Vec<u64> = others()
        .filter(|other| other.reachable && other.state() == v1::SealState::Open)
        .map(|other| other.node)
        .collect();
    let unreachable: Vec<u64> = others().filter(|other| !other.reachable).map(|other| other.node).collect();

    if !open.is_empty() {
        let verb = if open.len() == 1 { "is" } else { "are" };
        text += &format!(
            "\n{} {verb} still open; `claviger operator seal --all` seals every node",
            format_nodes(open.iter())
        );
    }
    if !unreachable.is_empty() {
        text += &format!("\n{} did not answer, and may still be open", format_nodes(unreachable.iter()));
    }

    json["open_nodes"] = json!(open);
    json["unreachable_nodes"] = json!(unreachable);
    Ok(CommandReport::new(json, text))
}

/// Only the leader can hand over the leadership: try each address until one accepts.
async fn transfer_leader(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let (mut messages, mut last) = (Vec::new(), Failure::new("no node was asked"));
    let client = settings.new_client()?;
    // All at once first: one after another, each silent node would cost its own timeout.
    for ((endpoint, node), (_, reached)) in client.each().into_iter().zip(status::fetch_each_seal_status(&client).await)
    {
        let outcome = match reached {
            Ok(_) => node.transfer_leader().await,
            Err(error) => Err(error),
        };
        match outcome {
            Ok(answer) => {
                return Ok(CommandReport::new(
                    json!({ "asked": endpoint.to_string(), "node": NonZeroU64::new(answer.node) }),
                    format!("{} hands the leadership over (reached at {endpoint})", name_node(answer.node)),
                ));
            }
            Err(error) if should_try_next_node(&error) => {
                // One of these nodes may be the leader, so report the errors of all.
                let one = with_endpoint(&endpoint, error.into());
                messages.push(one.message.clone());
                last = Failure { message: messages.join("; "), ..one };
            }
            Err(error) => return Err(with_endpoint(&endpoint, error.into())),
        }
    }
    Err(last.with_next_step(
        "name all nodes in --addr, not a load balancer: only the leader can hand over, and not while it is sealed",
    ))
}

fn should_try_next_node(error: &Error) -> bool {
    match error {
        Error::Refused { .. } | Error::Unavailable { .. } => true,
        Error::Denied { .. } | Error::Broken { .. } | Error::Config(_) => false,
    }
}

fn with_endpoint(endpoint: &Endpoint, failure: Failure) -> Failure {
    Failure { message: format!("{endpoint}: {}", failure.message), ..failure }
}
