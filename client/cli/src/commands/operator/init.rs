//! `claviger operator init`: initializes the cluster and writes the share files.

use super::with_endpoint;
use crate::commands::custody::custodian_files::{self, SparesArgs};
use crate::commands::custody::dealt_shares;
use crate::commands::status;
use crate::display::name_node;
use crate::failure::Failure;
use crate::output::{CommandReport, warn};
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::{Client, Error, v1};
use claviger_core::cluster::config_chain::spoken_fingerprint;
use claviger_core::codec::Canonical;
use claviger_core::name::{Identity, Lineage};
use serde_json::json;
use std::path::PathBuf;

pub(super) const EXAMPLES: &str = "\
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

/// Options of `operator init`.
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
    pub(super) abandon: bool,
}

/// Abandons an unfinished initialization: each node deletes the genesis that it has stored for the new cluster.
pub(super) async fn abandon_init(settings: &CliSettings) -> Result<CommandReport, Failure> {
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

pub(super) async fn init_cluster_and_write_shares(
    args: &InitArgs,
    settings: &CliSettings,
) -> Result<CommandReport, Failure> {
    let custodians = match args.threshold {
        Some(threshold) => {
            custodian_files::read_custodians_and_check_threshold(&args.custodians, threshold, args.spares)?
        }
        None => Vec::new(),
    };
    let administrators = parse_administrators(args)?;

    let client = settings.new_client()?;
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

    // Wait until all nodes are initialized, because custodians may offer their shares to any node as soon as this command ends.
    for endpoint in status::wait_for_nodes_to_initialize(&client).await {
        warn(&format!(
            "the node at {endpoint} has not joined the new cluster yet; check that [peers] names it, and read its log"
        ));
    }

    let mut files = String::new();
    if !written.is_empty() {
        let then = if args.unproven_shares { "" } else { UNPROVEN_SHARES_NOTE };
        files = format!(
            "\nshare files, one for each custodian to take away:{}{then}",
            dealt_shares::format_paths(&written)
        );
    }

    let json = json!({
        "lineage": lineage.to_string(), "administrators": ours, "shares": written, "revision": answer.revision,
    });
    let aloud = spoken_fingerprint(&lineage);
    let ours = ours.join(", ");
    Ok(CommandReport::new(
        json,
        format!("initialized\nlineage  {lineage}\n         read aloud {aloud}\nadministrators: {ours}{files}"),
    ))
}

/// Initializes the cluster. If the response is lost, only the node that initialized the cluster can send it again. That node is unknown,
/// so this function retries on each sealed node.
async fn initialize_with_retry(
    client: &Client,
    request: v1::InitializeRequest,
) -> Result<v1::InitializeResponse, Error> {
    let first = client.initialize(request.clone()).await;
    if !matches!(&first, Err(error) if is_already_initialized(error)) {
        return first;
    }

    for ((_, node), (_, result)) in client.each().into_iter().zip(status::fetch_each_seal_status(client).await) {
        // Skip uninitialized nodes: they would initialize a second cluster.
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

/// Builds the error for a caller who is not among the administrators. This catches a typo in the only administrator's name, which would
/// create a cluster in which no caller can ever get rights.
fn caller_not_administrator_error(caller: &str) -> Failure {
    Failure::new(format!("you are not among the administrators: your certificate names {caller}")).with_next_step(format!(
        "look for a typo, or add --administrator {caller}; if only others should be administrators, add --without-me"
    ))
}

/// Builds the error for a failed initialization call. The cluster may be initialized even so, if only the response was lost. So the error
/// says how to check.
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
