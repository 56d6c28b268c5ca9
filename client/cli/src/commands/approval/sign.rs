//! `claviger approval sign`: a custodian reviews requests, and signs them.

use super::{ApprovalRequestList, ParsedApprovalRequest};
use crate::commands::custody::cluster_proof::VerifiedCluster;
use crate::commands::custody::custodian_files;
use crate::commands::custody::rollback_check::RollbackArgs;
use crate::display::{parse_spoken_id, pluralize, shell_quote};
use crate::failure::Failure;
use crate::output::{CommandReport, Printer, prompt_yes_or_no};
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::{Client, v1};
use claviger_core::name::{RequestId, Signature};
use claviger_core::policy::Operation;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
Read each request first. Then talk to the requester in person or by phone, not by email. Ask them to confirm the \
request and to read its number aloud. The number is a digest of the whole request, so a different request has a \
different number.

With --all or several numbers, the command asks about each request at a terminal. Otherwise it only shows the requests, \
unless you add --yes. --yes needs the numbers, so that you cannot sign a request that arrived after your review.

Examples:
  claviger approval sign --all --private-file alice.custodian
  claviger approval sign 6f1c2a0b9d8e4f7730a1b2c3d4e5f607 --private-file alice.custodian
  claviger approval sign 6f1c2a0b9d8e4f7730a1b2c3d4e5f607 --private-file alice.custodian --yes";

/// Which calls, and who approves them.
#[derive(Args)]
pub struct SignArgs {
    /// The request numbers that the original commands printed.
    #[arg(value_name = "REQUEST", value_parser = parse_spoken_id::<RequestId>, required_unless_present = "all")]
    id: Vec<RequestId>,
    /// Review every request that still needs approvals and lacks yours.
    #[arg(long, conflicts_with = "id")]
    all: bool,
    /// The custodian's private file, NAME.custodian [default: `private_file` in the configuration file].
    #[arg(long = "private-file", visible_alias = "identity", value_name = "FILE")]
    identity: Option<PathBuf>,
    /// Approve the named requests without asking.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    trust: RollbackArgs,
}

pub async fn run(args: &SignArgs, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    if args.all && args.yes {
        return Err(Failure::new("--all with --yes would sign requests that you have not seen")
            .with_next_step("leave out --yes, or name the requests by their numbers"));
    }

    let private_file = settings.private_file(args.identity.as_deref())?;
    let private = custodian_files::read_private_key_file(&private_file)?;
    let client = settings.new_client()?;
    let own = private.keys.identity.to_string();
    if client.identity() != own {
        return Err(Failure::new(format!(
            "the private file belongs to {own}, but your certificate names {}",
            client.identity()
        ))
        .with_next_step("use the certificate of the custodian who signs"));
    }

    let list = ApprovalRequestList::fetch(&client).await?;
    let requests = select_requests(&list, args, &own)?;
    check_cluster_proof(&list, &requests, &private_file, args.trust)?;

    // Format all requests first. This fails if this release cannot show a request completely, because custodians must sign only what
    // they can read.
    let mut texts = Vec::new();
    for request in &requests {
        texts.push(request.to_text()? + &request.fetch_credential_line(settings).await?);
    }

    let is_single = args.id.len() == 1;
    let mut results = Vec::new();
    let mut signed_count = 0;
    let mut only_shown = Vec::new();
    for (request, text) in requests.iter().zip(texts) {
        let asks = !is_single && !args.yes;
        let answer = if asks { prompt_yes_or_no(&format!("review this request:\n{text}\n\nSign it?")) } else { None };
        if answer.is_none() {
            out.print_progress(&format!("{text}\n"))?;
        }
        if !answer.unwrap_or(args.yes) {
            results.push(json!({ "request": request.to_json(), "signed": false }));
            if answer.is_none() {
                only_shown.push(request.pending.approval_id().to_string());
            }
            continue;
        }

        let after = submit(&client, request, private.sign(&request.pending.signed_bytes())).await?;
        let gap = if is_single { "" } else { "\n" };
        out.print_progress(&format!("signed: {}{}{gap}", after.state_text(), after.next_step_hint()))?;
        results.push(json!({ "request": after.to_json(), "signed": true }));
        signed_count += 1;
    }

    let text = summarize(args, &private_file, requests.len(), signed_count, &only_shown);
    let json: Value = if is_single { results.remove(0) } else { json!({ "requests": results }) };
    Ok(CommandReport::new(json, text))
}

fn select_requests<'a>(
    list: &'a ApprovalRequestList,
    args: &SignArgs,
    own: &str,
) -> Result<Vec<&'a ParsedApprovalRequest>, Failure> {
    if args.all {
        return Ok(list.calls.iter().rev().filter(|request| waits_for(request, own)).collect());
    }

    let find = |id: &RequestId| match list.calls.iter().find(|one| one.pending.approval_id() == *id) {
        None => Err(Failure::new(format!("nothing is signed: no pending request has that number: {id}"))
            .with_next_step("`claviger approval list` shows the pending requests")),
        Some(request) if request.required_approvals == 0 => Err(Failure::new(format!(
            "nothing is signed: call {id} does not wait any more: {}",
            request.state_text()
        ))
        .with_next_step(
            "if the call is still needed, ask its requester to run the command again and to read out the new number",
        )),
        Some(request) => Ok(request),
    };
    args.id.iter().map(find).collect()
}

fn waits_for(request: &ParsedApprovalRequest, custodian: &str) -> bool {
    let may_sign =
        request.pending.requester.to_string() != custodian || request.pending.operation == Operation::SetRole;
    let has_signed = request.approvals.iter().any(|approval| approval.custodian == custodian);
    may_sign && !has_signed && request.approvals.len() < request.required_approvals as usize
}

fn check_cluster_proof(
    list: &ApprovalRequestList,
    requests: &[&ParsedApprovalRequest],
    private_file: &Path,
    trust: RollbackArgs,
) -> Result<(), Failure> {
    let invalid_proof = || Failure::new("nothing is signed: the node sent no valid proof of its cluster's state");
    let cluster = VerifiedCluster::from_proof(list.cluster_proof()).ok_or_else(invalid_proof)?;
    let is_ours = requests.iter().all(|request| cluster.chain.lineage() == Some(request.pending.lineage));

    let state = cluster.proven_state().filter(|_| is_ours).ok_or_else(invalid_proof)?;
    state.check_rollback_and_save(private_file, trust, None)?;
    Ok(())
}

async fn submit(
    client: &Client,
    request: &ParsedApprovalRequest,
    signature: Signature,
) -> Result<ParsedApprovalRequest, Failure> {
    let approval = v1::ApproveRequestRequest {
        approved_id: request.pending.approval_id().0.to_vec().into(),
        signature: signature.0.to_vec().into(),
    };
    ParsedApprovalRequest::from_proto(client.approve_request(approval).await?.request.unwrap_or_default())
}

fn summarize(
    args: &SignArgs,
    private_file: &Path,
    request_count: usize,
    signed_count: usize,
    only_shown: &[String],
) -> String {
    match only_shown {
        [] if request_count == 0 => "no request waits for your approval".to_owned(),
        [] if args.id.len() == 1 => String::new(),
        [] => format!("you have signed {signed_count} of {}", pluralize(request_count, "request")),
        numbers if args.all => format!(
            "nothing is signed yet. If all of this is right, run:\nclaviger approval sign {} --private-file {} --yes",
            numbers.join(" "),
            shell_quote(&private_file.to_string_lossy())
        ),
        _ => "nothing is signed yet. If all of this is right, run the command again with --yes".to_owned(),
    }
}
