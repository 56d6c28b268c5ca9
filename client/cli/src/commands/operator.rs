//! `claviger operator`: initializes, opens, seals and watches the cluster.

use crate::clock;
use crate::commands::custody::custodian_files::CustodianFiles;
use crate::commands::custody::rollback_check::RollbackArgs;
use crate::commands::custody::{key_slots, offer_share, prove_share, recovery, reshare, transcripts};
use crate::commands::status::{self, GatheredStatus};
use crate::commands::{diagnose, members, snapshot};
use crate::display::{ceremony_json, ceremony_text, group_digits_in_fours, name_node};
use crate::failure::Failure;
use crate::feature_level::require_feature_level;
use crate::output::{CommandReport, Printer};
use crate::settings::CliSettings;
use clap::{Args, Subcommand};
use claviger_client::{Endpoint, Error};
use claviger_core::cluster::config_chain::spoken_fingerprint;
use claviger_core::feature_level::FeatureLevel;
use serde_json::json;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

mod init;
mod seal;

pub const EXAMPLES: &str = "\
Examples:
  claviger operator init --threshold 2 --custodian alice.custodian.pub \\
      --custodian bob.custodian.pub --custodian carol.custodian.pub \\
      --custodian dave.custodian.pub \\
      --administrator spiffe://example.org/claviger/operator/ada --out shares
  claviger operator status
  claviger operator seal --all";

const UNSEAL_EXAMPLES: &str = "\
Starts an unseal ceremony, or finds the running one, and shows whose shares are missing. With --share and \
--private-file, the command does the same as `claviger custodian offer --no-stay`.

Examples:
  claviger operator unseal
  claviger operator unseal --share alice.share --private-file alice.custodian";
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
  claviger operator transfer-leader
  claviger operator transfer-leader --to 2";

/// What an operator does.
#[derive(Subcommand)]
pub enum OperatorVerb {
    /// Initialize the cluster and write the share files.
    #[command(after_help = init::EXAMPLES)]
    Init(init::InitArgs),
    /// Start an unseal ceremony, or show the one that is running.
    #[command(after_help = UNSEAL_EXAMPLES)]
    Unseal(UnsealArgs),
    /// Seal one node or all nodes.
    #[command(after_help = seal::EXAMPLES)]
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
    TransferLeader {
        /// The voter that gets the lead.
        #[arg(long, value_name = "N")]
        to: Option<u64>,
    },
    /// List the nodes of the cluster, and show which ones vote.
    #[command(after_help = members::MEMBERS_EXAMPLES)]
    Members,
    /// Write a join ticket for a new node.
    #[command(after_help = members::JOIN_EXAMPLES)]
    Join(members::JoinArgs),
    /// Make a learner a voter.
    #[command(after_help = members::PROMOTE_EXAMPLES)]
    Promote(members::PromoteArgs),
    /// Make a voter a learner.
    #[command(after_help = members::DEMOTE_EXAMPLES)]
    Demote(members::DemoteArgs),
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
        OperatorVerb::Init(args) if args.abandon => init::abandon_init(settings).await,
        OperatorVerb::Init(args) => init::init_cluster_and_write_shares(&args, settings).await,
        OperatorVerb::Unseal(args) => begin_unseal_or_offer_share(&args, settings, out).await,
        OperatorVerb::Seal(args) if args.all => seal::seal_all(settings).await,
        OperatorVerb::Seal(_) => seal::seal_one_node(settings).await,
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
        OperatorVerb::TransferLeader { to } => transfer_leader(to, settings).await,
        OperatorVerb::Members => members::table::show_members(settings).await,
        OperatorVerb::Join(args) => members::create_join_ticket_file(&args, settings).await,
        OperatorVerb::Promote(args) => members::promote(&args, settings, out).await,
        OperatorVerb::Demote(args) => members::demote(&args, settings, out).await,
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

async fn begin_unseal_or_offer_share(
    args: &UnsealArgs,
    settings: &CliSettings,
    out: &Printer,
) -> Result<CommandReport, Failure> {
    if let Some(share) = &args.share
        && let Some(identity) = &args.identity
    {
        let files = CustodianFiles { share: share.clone(), private: identity.clone() };
        let options = offer_share::OfferOptions { trust: args.trust, ..Default::default() };
        return offer_share::offer_share(&files, options, settings, out).await;
    }

    let client = settings.new_client()?;
    if let Some(report) = status::report_if_all_open(&client).await {
        return Ok(report);
    }

    let found = offer_share::verify_ceremony(offer_share::begin_ceremony(&client).await?, None, clock::now())?;
    // The share list is used only to annotate the missing holders in the output, so continue without it if it cannot be read.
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

async fn rotate_root(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.client_for_slow_calls()?;
    let answer = client.rotate_root().await?;
    let json = json!({ "root": answer.root, "revision": answer.revision });
    let report = CommandReport::new(json, format!("root key {} has replaced the previous one", answer.root));
    Ok(crate::revocation::await_new_root_key(&client, report).await)
}

/// Only the leader can hand over the leadership: try each address until one accepts.
async fn transfer_leader(successor: Option<u64>, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let mut messages = Vec::new();
    let mut last = Failure::new("no node was asked");
    let client = settings.new_client()?;
    if successor.is_some() {
        require_feature_level(&client, FeatureLevel::WITNESSES, "--to").await?;
    }

    // Probe all nodes concurrently first. Otherwise each node that does not respond would cost its own timeout.
    let nodes = client.each();
    let probes = status::fetch_each_seal_status(&client).await;
    for ((endpoint, node), (_, reached)) in nodes.into_iter().zip(probes) {
        let outcome = match (reached, successor) {
            (Ok(_), Some(successor)) => node.transfer_leader_to(successor).await,
            (Ok(_), None) => node.transfer_leader().await,
            (Err(error), _) => Err(error),
        };
        match outcome {
            Ok(answer) => {
                return Ok(CommandReport::new(
                    json!({ "asked": endpoint.to_string(), "node": NonZeroU64::new(answer.node) }),
                    format!("{} hands the leadership over (reached at {endpoint})", name_node(answer.node)),
                ));
            }
            Err(error) if should_try_next_node(&error) => {
                // Any node that failed may be the leader, so report the errors of all these nodes, not only the last error.
                let one = with_endpoint(&endpoint, error.into());
                messages.push(one.message.clone());
                last = Failure { message: messages.join("; "), ..one };
            }
            Err(error) => return Err(with_endpoint(&endpoint, error.into())),
        }
    }

    Err(last
        .with_next_step("name all nodes in --addr, not a load balancer: only the leader can hand over the leadership"))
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
