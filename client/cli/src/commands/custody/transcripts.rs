//! `claviger operator transcript`: saves and verifies the record of what custodians have done. Their signatures prove each action.

use crate::failure::{EXIT_FAILED, Failure};
use crate::files::{self, OutputFileArgs, ReadableBy, TempFile};
use crate::output::{CommandReport, format_table, warn};
use crate::settings::CliSettings;
use clap::{Args, Subcommand};
use claviger_client::Client;
use claviger_core::cluster::config_chain::compute_lineage;
use claviger_core::cluster::lineage::LineageArg;
use claviger_core::codec::Canonical;
use claviger_core::custody::transcript::{CustodianAction, ProvenAction, TranscriptFile, VerifiedTranscripts};
use claviger_core::name::Identity;
use serde_json::{Value, json};
use std::io::Write;
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
Examples:
  claviger operator transcript show
  claviger operator transcript save --out 2026.transcripts
  claviger operator transcript verify 2026.transcripts";
const SHOW_EXAMPLES: &str = "\
Shows who opened the cluster in the last 64 ceremonies, and who agreed to each resharing and each recovery. The \
command verifies all signatures. Each custodian signs with both their share and their personal key. The node that \
hosted the ceremony signs too. Only the node's signature confirms who started the ceremony.

Examples:
  claviger operator transcript show
  claviger operator transcript show --output json";
const SAVE_EXAMPLES: &str = "\
The file contains no secrets. The cluster keeps only the last 64 unseal ceremonies, so save and archive the \
transcripts regularly.

Examples:
  claviger operator transcript save --out 2026.transcripts";
const VERIFY_EXAMPLES: &str = "\
This command needs no node. Pass --lineage to check that the transcripts come from your cluster. Without it, \
transcripts from any cluster pass. `init` printed the lineage, and every share file shows it.

Examples:
  claviger operator transcript verify 2026.transcripts
  claviger operator transcript verify 2026.transcripts \\
      --lineage 8d2c5f0a6e8c4b1f9b3a7d6e5c4f3a2b1c0d9e8f7a6b5c4d3e2f1a0b9c8d7e6f";

/// The maximum size of a transcript file, in bytes.
const FILE_BYTES_MAX: usize = 64 << 20;

/// What is done with transcripts.
#[derive(Subcommand)]
pub enum TranscriptVerb {
    /// Show who took part in the ceremonies.
    #[command(after_help = SHOW_EXAMPLES)]
    Show,
    /// Save the transcripts to a file, with all signatures.
    #[command(after_help = SAVE_EXAMPLES)]
    Save(OutputFileArgs),
    /// Verify a saved file offline, and show its contents.
    #[command(after_help = VERIFY_EXAMPLES)]
    Verify(TranscriptVerifyArgs),
}

/// Which.
#[derive(Args)]
pub struct TranscriptVerifyArgs {
    /// The file to read.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Require that the file belongs to the cluster with this lineage: all 64 hexadecimal digits, or the 25-digit short
    /// form.
    #[arg(long, value_name = "LINEAGE")]
    lineage: Option<LineageArg>,
}

pub async fn run(verb: TranscriptVerb, settings: &CliSettings) -> Result<CommandReport, Failure> {
    match verb {
        TranscriptVerb::Show => verify_and_report(&fetch_unverified(&settings.new_client()?).await?, None),
        TranscriptVerb::Save(args) => save(&args, settings).await,
        TranscriptVerb::Verify(args) => verify_file(&args),
    }
}

async fn save(args: &OutputFileArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    args.refuse_existing_unless_forced()?;
    let transcripts = fetch_unverified(&settings.new_client()?).await?;

    // Save the transcripts even if they are invalid, because they are evidence.
    let (mut file, temp_file) = TempFile::create(&args.out, ReadableBy::Owner)?;
    file.write_all(&transcripts.to_bytes()).map_err(|e| files::file_error(&args.out, e))?;
    temp_file.persist(&file)?;

    let mut report = verify_and_report(&transcripts, None).map_err(|failure| {
        files::file_error(&args.out, format!("was written, but failed verification: {}", failure.message))
    })?;
    report.text += &format!("saved in {}\n", args.out.display());
    Ok(report)
}

fn verify_file(args: &TranscriptVerifyArgs) -> Result<CommandReport, Failure> {
    let transcripts = read_unverified_file(&args.file)?;
    let mut report = verify_and_report(&transcripts, args.lineage.as_ref())
        .map_err(|failure| files::file_error(&args.file, failure.message))?;

    if report.exit == 0 {
        let caveat = match args.lineage {
            Some(_) => "",
            None => "; this does not show that the transcripts come from your cluster: add --lineage to check that",
        };
        report.text += &format!("good: every signature in it holds{caveat}\n");
    }
    Ok(report)
}

/// Reads a file of transcripts, without verifying them.
pub fn read_unverified_file(file: &Path) -> Result<TranscriptFile, Failure> {
    let read = TranscriptFile::from_bytes(&files::read_file_up_to(file, FILE_BYTES_MAX)?);
    read.map_err(|_| files::file_error(file, "is not a file of transcripts, or is incomplete"))
}

/// Fetches the cluster's transcripts, without verifying them.
pub async fn fetch_unverified(client: &Client) -> Result<TranscriptFile, Failure> {
    let bytes = client.transcripts().await?.transcripts;
    TranscriptFile::from_bytes(&bytes)
        .map_err(|_| Failure::new("the node's answer holds no transcripts that this release can read"))
}

/// Verifies the transcripts, and lists what custodians have done.
fn verify_and_report(transcripts: &TranscriptFile, wanted: Option<&LineageArg>) -> Result<CommandReport, Failure> {
    let genesis = &transcripts.signed_genesis.genesis;
    let lineage = compute_lineage(genesis);
    if wanted.is_some_and(|wanted| !wanted.matches(&lineage)) {
        return Err(Failure::new("it belongs to another cluster"));
    }

    let VerifiedTranscripts { actions, unproven } =
        transcripts.verify_and_list_custodian_actions(&lineage).map_err(|error| Failure::new(error.to_string()))?;
    if !unproven.is_empty() {
        let named: Vec<String> = unproven.iter().map(ToString::to_string).collect();
        warn(&format!(
            "a ceremony is left out if its signatures are not valid. Left out: ceremony {}",
            named.join(", and ceremony ")
        ));
    }

    let unsworn = transcripts.custodians_without_signed_duties();
    if !unsworn.is_empty() {
        warn(&format!("these custodians have not signed the duties that the file shows: {}", join_names(&unsworn)));
    }

    let custodians: Vec<&Identity> = genesis.custodians.iter().map(|keys| &keys.identity).collect();
    let mut rows = vec![vec![
        genesis.initialized_at.to_string(),
        "initialized, with shares for".to_owned(),
        join_names(custodians),
    ]];
    rows.extend(
        actions.iter().map(|done| vec![done.time.to_string(), describe_action(&done.action), join_names(&done.by)]),
    );

    let is_verified = unproven.is_empty() && unsworn.is_empty();
    let json = json!({
        "verified": is_verified, "unproven": unproven.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "cluster": genesis.cluster.to_string(), "region": genesis.region.to_string(),
        "lineage": lineage.to_string(), "founded_time": genesis.initialized_at.to_string(),
        "deeds": actions.iter().map(action_json).collect::<Vec<_>>(), "duties": transcripts.duties,
    });

    let text = format!(
        "cluster {}, founded in region {}\nlineage {lineage}\n\n{}\nThe custodians' duties:\n  \"{}\"\n",
        genesis.cluster,
        genesis.region,
        format_table(&["time", "what", "who"], &rows),
        transcripts.duties
    );
    let exit = if is_verified { 0 } else { EXIT_FAILED };
    Ok(CommandReport { exit, ..CommandReport::new(json, text) })
}

/// Describes an action of custodians. The caller appends the custodians' names to the returned phrase.
pub fn describe_action(action: &CustodianAction) -> String {
    match action {
        CustodianAction::Opened { host, opener, .. } => {
            format!("opened at node {host} (begun by {}), with shares of", opener.name)
        }
        CustodianAction::AcceptedDuties(epoch) => format!("duties for the shares of epoch {epoch}, accepted by"),
        CustodianAction::Reshared { epoch, opener } => {
            format!("new shares dealt, epoch {epoch} (begun by {}), agreed to by", opener.name)
        }
        CustodianAction::Recovered { node, stay, generation, opener } => {
            let beside: String = stay.iter().map(|node| format!(", {node}")).collect();
            let left =
                if stay.is_empty() { format!("node {node} alone") } else { format!("only nodes {node}{beside}") };
            format!("{left}, generation {generation} (begun by {}), agreed to by", opener.name)
        }
    }
}

pub fn join_names<'a>(people: impl IntoIterator<Item = &'a Identity>) -> String {
    people.into_iter().map(|one| one.name.to_string()).collect::<Vec<_>>().join(", ")
}

fn action_json(done: &ProvenAction) -> Value {
    let time = done.time.to_string();
    let by = done.by.iter().map(Identity::to_string).collect::<Vec<_>>();

    match &done.action {
        CustodianAction::Opened { ceremony, host, opener } => json!({
            "deed": "opened", "ceremony": ceremony.to_string(), "time": time, "host": host.0, "opener": opener.to_string(), "by": by,
        }),
        CustodianAction::AcceptedDuties(epoch) => {
            json!({ "deed": "took_office", "time": time, "share_epoch": epoch, "by": by })
        }
        CustodianAction::Reshared { epoch, opener } => json!({
            "deed": "reshared", "time": time, "share_epoch": epoch, "opener": opener.to_string(), "by": by,
        }),
        CustodianAction::Recovered { node, stay, generation, opener } => json!({
            "deed": "left_alone", "time": time, "node": node.0, "stay": stay.iter().map(|node| node.0).collect::<Vec<_>>(),
            "generation": generation, "opener": opener.to_string(), "by": by,
        }),
    }
}
