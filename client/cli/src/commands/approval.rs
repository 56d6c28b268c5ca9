//! `claviger approval`: calls that wait until custodians approve them.

mod consequences;
mod sign;

use crate::request_text::{fingerprint_lines, format_request_body};

use crate::commands::credential;
use crate::commands::custody::cluster_proof::VerifiedCluster;
use crate::display::{format_expiry, format_timestamp, parse_spoken_id, pluralize};
use crate::failure::Failure;
use crate::output::{CommandReport, Printer, format_table};
use crate::rights::read::OwnRights;
use crate::settings::CliSettings;
use clap::{Args, Subcommand};
use claviger_client::{Client, v1};
use claviger_core::approval::{Approval, ApprovalPolicy, PendingApproval};
use claviger_core::codec::Canonical;
use claviger_core::name::{KeyHash, RequestId, Signature};
use claviger_core::policy::Operation;
use claviger_core::time::UnixMs;
use consequences::consequences_note;
use prost::Message;
use serde_json::json;
use std::cmp::Reverse;

pub const EXAMPLES: &str = "\
Some operations need the approval of several custodians. `claviger approval policy` lists them. When you run such a \
command, it prints a request number. Read the number aloud to the custodians. After they approve the request, run the \
same command again. The request expires after one day. You cannot approve your own request, unless you \
appoint an administrator as a custodian.

Examples:
  claviger operator join 4 --ticket node4.ticket
  claviger approval show 6f1c2a0b9d8e4f7730a1b2c3d4e5f607
  claviger approval sign 6f1c2a0b9d8e4f7730a1b2c3d4e5f607 --private-file alice.custodian --yes
  claviger operator join 4 --ticket node4.ticket";
const LIST_EXAMPLES: &str = "\
Lists the pending requests, and the requests that were carried out in the last 90 days. To verify the signatures of a \
request, run `claviger approval show`. Tenant administrators see only their own requests.

Examples:
  claviger approval list
  claviger approval list --output json";
const SHOW_EXAMPLES: &str = "Examples:\n  claviger approval show 6f1c2a0b9d8e4f7730a1b2c3d4e5f607";
const WITHDRAW_EXAMPLES: &str = "\
Any administrator or custodian can withdraw a pending request. Tenant administrators can withdraw only their own \
requests. The approvals of the request are removed too.

Examples:
  claviger approval withdraw 6f1c2a0b9d8e4f7730a1b2c3d4e5f607";
const POLICY_EXAMPLES: &str = "\
Without options, the command shows the policy. --add adds an operation to it. The other options replace the whole \
policy. One administrator can add operations or raise the number of approvals. Custodians must approve a change that \
removes operations or lowers the number.

The policy can list these operations: {can_wait}.

SetRole and DeleteRole must be listed together. If they are listed, AddGrants also needs approval when a cluster \
administrator calls it. To require approval from tenant administrators too, list AddGrants itself. Adding \
CreateJoinTicket to the policy revokes all existing join tickets.

CreateCredential and SetIssuer would let an administrator use keys. So the command keeps them in the policy, and adds \
them if the policy was empty. To leave them out, use --without or --none. They always need approval if SetRole does.

Operations that stop something never need approval: sealing, denying, disabling and RemoveGrants. New shares and \
recoveries always need the custodians' signatures.

You cannot approve your own request, so make sure that there are enough other custodians. A command with several steps \
needs a separate approval for each step that the policy lists. If you list RetireMember, list SetMemberRole too. \
Otherwise a node stops voting before its removal is approved.

Examples:
  claviger approval policy
  claviger approval policy --add DestroyKeyVersion
  claviger approval policy --approvals 2 --operation CreateJoinTicket --operation AddSlot \\
      --operation AllowCertificate --operation SetRole --operation DeleteRole
  claviger approval policy --approvals 2 --operation CreateJoinTicket --without CreateCredential
  claviger approval policy --none";

/// Operations that stay in the approval policy even if `--operation` omits them. Only `--without` or `--none` removes them. Feature level 7
/// adds them to the policy, and older scripts do not list them, so such a script would otherwise remove them by accident.
const KEPT_OPERATIONS: [Operation; 2] = [Operation::CreateCredential, Operation::SetIssuer];

/// Longest description of a call in the list, in characters.
const SUMMARY_CHARS_MAX: usize = 70;

fn policy_examples() -> String {
    let words: Vec<&str> = Operation::all_approvable().map(|operation| operation.as_str()).collect();
    POLICY_EXAMPLES.replace("{can_wait}", &words.join(", "))
}

/// What is done with calls that wait.
#[derive(Subcommand)]
pub enum ApprovalVerb {
    /// List the requests that are waiting for approval.
    #[command(after_help = LIST_EXAMPLES)]
    List,
    /// Show a request in full, and verify its signatures.
    #[command(after_help = SHOW_EXAMPLES)]
    Show(RequestIdArgs),
    /// Review and approve requests as a custodian.
    #[command(after_help = sign::EXAMPLES)]
    Sign(sign::SignArgs),
    /// Withdraw a pending request and its approvals.
    #[command(after_help = WITHDRAW_EXAMPLES)]
    Withdraw(RequestIdArgs),
    /// Show or set which operations need approval, and from how many custodians.
    #[command(after_help = policy_examples())]
    Policy(PolicyArgs),
}

/// One call.
#[derive(Args)]
pub struct RequestIdArgs {
    /// The request number that the original command printed.
    #[arg(value_name = "REQUEST", value_parser = parse_spoken_id::<RequestId>)]
    id: RequestId,
}

/// Which calls wait.
#[derive(Args)]
pub struct PolicyArgs {
    /// How many custodians must approve each request.
    #[arg(long, value_name = "N", requires = "operations")]
    approvals: Option<u32>,
    /// An operation that needs approval, such as SetRole. Can be repeated.
    #[arg(long = "operation", value_name = "OPERATION", value_parser = parse_operation, requires = "approvals")]
    operations: Vec<Operation>,
    /// Leave CreateCredential or SetIssuer out of the policy. Can be repeated.
    #[arg(long, value_name = "OPERATION", value_parser = parse_kept_operation, requires = "approvals")]
    without: Vec<Operation>,
    /// Remove all operations from the policy.
    #[arg(long, conflicts_with_all = ["approvals", "operations", "without"])]
    none: bool,
    /// Add this operation, and keep the rest of the policy. An empty policy gets the number of approvals that a new
    /// cluster has. Can be repeated.
    #[arg(long, value_name = "OPERATION", value_parser = parse_operation, conflicts_with_all = ["approvals", "operations", "without", "none"])]
    add: Vec<Operation>,
}

impl PolicyArgs {
    pub fn is_change(&self) -> bool {
        self.none || self.approvals.is_some() || !self.add.is_empty()
    }
}

fn parse_operation(word: &str) -> Result<Operation, String> {
    let known = Operation::all_approvable().find(|operation| operation.as_str().eq_ignore_ascii_case(word));
    known.ok_or_else(|| {
        format!("one of {}", Operation::all_approvable().map(|one| one.as_str()).collect::<Vec<_>>().join(", "))
    })
}

fn parse_kept_operation(word: &str) -> Result<Operation, String> {
    let kept = parse_operation(word).ok().filter(|operation| KEPT_OPERATIONS.contains(operation));
    kept.ok_or_else(|| {
        "only CreateCredential or SetIssuer is allowed here; to remove any other operation, leave it out of --operation"
            .into()
    })
}

pub async fn run(verb: ApprovalVerb, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    match verb {
        ApprovalVerb::List => list(settings).await,
        ApprovalVerb::Show(call) => show(&call.id, settings).await,
        ApprovalVerb::Sign(args) => sign::run(&args, settings, out).await,
        ApprovalVerb::Withdraw(call) => {
            let revision = settings.new_client()?.withdraw_request(call.id.0).await?.revision;
            Ok(CommandReport::new(json!({ "revision": revision }), format!("request {} is withdrawn", call.id)))
        }
        ApprovalVerb::Policy(args) if !args.is_change() => {
            let policy = ApprovalRequestList::fetch(&settings.new_client()?).await?.policy();
            Ok(CommandReport::new(json!({ "policy": policy_json(&policy) }), policy_text(&policy)))
        }
        ApprovalVerb::Policy(args) if !args.add.is_empty() => add_to_policy(&args.add, &settings.new_client()?).await,
        ApprovalVerb::Policy(args) => set_policy(&args, settings).await,
    }
}

async fn show(id: &RequestId, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let (request, response) = find_request(id, settings).await?;
    let verified = verified_approvers(&request.pending, &request.approvals, &response);

    let mut json = request.to_json();
    json["verified"] = json!(verified);

    let signatures = if !verified.is_empty() {
        format!("good: {}", verified.join(", "))
    } else if request.approvals.is_empty() {
        "none".to_owned()
    } else if response.proof.is_none() {
        "not verified: that needs the role administrator, auditor or custodian".to_owned()
    } else {
        "cannot be verified: the custodians have changed since the call".to_owned()
    };

    let text = request.to_text()? + &request.fetch_credential_line(settings).await?;
    Ok(CommandReport::new(json, format!("{text}\nsignatures   {signatures}")))
}

/// A call that needs the custodians' approval. The call is either still waiting or already executed.
pub struct ParsedApprovalRequest {
    pub pending: PendingApproval,
    pub approvals: Vec<v1::Approval>,
    pub done_time: Option<prost_types::Timestamp>,
    /// How many approvals the call needs; 0 if it no longer waits.
    pub required_approvals: u32,
    replaced_issuer: Option<v1::ReplacedIssuer>,
}

impl ParsedApprovalRequest {
    fn from_proto(message: v1::ApprovalRequest) -> Result<ParsedApprovalRequest, Failure> {
        let pending = PendingApproval::from_bytes(&message.petition)
            .map_err(|_| Failure::new("this release of claviger cannot read a call that the node sent"))?;

        Ok(ParsedApprovalRequest {
            pending,
            approvals: message.approvals,
            done_time: message.done_time,
            required_approvals: message.wanted,
            replaced_issuer: message.replaced_issuer,
        })
    }

    fn state_text(&self) -> String {
        match (&self.done_time, self.required_approvals) {
            (Some(done), _) => format!("carried out {}", format_timestamp(Some(done))),
            (None, 0) => {
                "void: it has expired, the custodians have changed, or such calls need no approval now".to_owned()
            }
            (None, wanted) => format!("{} of {}", self.approvals.len(), pluralize(wanted, "approval")),
        }
    }

    fn to_json(&self) -> serde_json::Value {
        let PendingApproval { lineage, generation, requester, operation, body, expires, .. } = &self.pending;
        let approval = |one: &v1::Approval| {
            json!({
                "custodian": one.custodian,
                "signature": hex::encode(&one.signature),
                "time": format_timestamp(one.time.as_ref()),
            })
        };

        json!({
            "request": self.pending.approval_id().to_string(), "operation": operation.as_str(), "requester": requester.to_string(),
            "lineage": lineage.to_string(), "generation": generation,
            "expire_time": expires.to_string(), "body": hex::encode(body),
            "signed": hex::encode(self.pending.signed_bytes()),
            "approvals": self.approvals.iter().map(approval).collect::<Vec<_>>(),
            "wanted": self.required_approvals, "done_time": self.done_time.as_ref().map(|done| format_timestamp(Some(done))),
            "replaced_issuer": self.describe_replaced_issuer(),
        })
    }

    /// For a pending `SetIssuer` call that replaces an issuer, describes the existing subjects of that issuer.
    fn describe_replaced_issuer(&self) -> Option<String> {
        let sent = v1::SetIssuerRequest::decode(&self.pending.body[..]).ok()?.issuer?;
        Some(credential::issuer::describe_handover(self.replaced_issuer.as_ref()?, &sent))
    }

    /// Returns the first field of the request that is set, such as `node: 4` or a grantee. The list shows this summary so that
    /// readers can tell calls of the same kind apart.
    fn first_field_summary(&self) -> String {
        let all = format_request_body(self.pending.operation, &self.pending.body).unwrap_or_default();
        all.lines()
            .map(str::trim)
            .find(|line| !line.ends_with(':') && !line.starts_with("tenant:"))
            .unwrap_or_default()
            .chars()
            .take(SUMMARY_CHARS_MAX)
            .collect()
    }

    /// Returns a hint that the requester must run the command again. The hint is empty until the call has all approvals.
    pub fn next_step_hint(&self) -> String {
        let enough = self.done_time.is_none()
            && self.required_approvals > 0
            && self.approvals.len() >= self.required_approvals as usize;
        if !enough {
            return String::new();
        }

        format!("\nThe call has all approvals. Tell {} to run the command again.", self.pending.requester)
    }

    /// For an `AllowCertificate` call, returns a line that says which credential the request's key hash belongs to. The line is empty if
    /// the caller is not allowed to list credentials.
    async fn fetch_credential_line(&self, settings: &CliSettings) -> Result<String, Failure> {
        if self.pending.operation != Operation::AllowCertificate {
            return Ok(String::new());
        }

        let hash = v1::AllowCertificateRequest::decode(&self.pending.body[..]).unwrap_or_default().key_hash;
        let all = credential::fetch_all_if_permitted(&settings.new_client()?).await;
        Ok(all
            .map(|all| format!("\nallows       {}", credential::describe_key_hash(Some(&all), &hash)))
            .unwrap_or_default())
    }

    /// Shows the whole call, so that custodians know what they sign.
    pub fn to_text(&self) -> Result<String, Failure> {
        let PendingApproval { lineage, requester, operation, body, expires, .. } = &self.pending;

        let approved: Vec<&str> = self.approvals.iter().map(|one| one.custodian.as_str()).collect();
        let approved = if approved.is_empty() { "no custodian yet".to_owned() } else { approved.join(", ") };

        let mut details = format_request_body(*operation, body)?;
        details += &fingerprint_lines(*operation, body);
        details += &consequences_note(*operation, body);
        if let Some(subjects) = self.describe_replaced_issuer() {
            details += &format!("\nsubjects     {subjects}");
        }

        Ok(format!(
            "request      {}\nasked by     {requester}\ncall         {}\n{details}\nuntil        {}\nlineage      {lineage}\n\
             state        {}\napproved by  {approved}",
            self.pending.approval_id(),
            operation.as_str(),
            format_expiry(*expires),
            self.state_text(),
        ))
    }
}

/// All waiting and executed calls, together with the approval policy and the proof of the cluster's state.
pub struct ApprovalRequestList {
    /// The calls that are waiting come first. The other calls follow, newest first.
    pub calls: Vec<ParsedApprovalRequest>,
    last_page: v1::ListApprovalsResponse,
}

impl ApprovalRequestList {
    pub async fn fetch(client: &Client) -> Result<ApprovalRequestList, Failure> {
        let mut calls = Vec::new();
        let mut token = bytes::Bytes::new();

        loop {
            let mut page = client.approvals(token).await?;
            for one in std::mem::take(&mut page.requests) {
                calls.push(ParsedApprovalRequest::from_proto(one)?);
            }

            if page.next_page_token.is_empty() {
                calls.sort_by_key(|one| (one.required_approvals == 0, Reverse(one.pending.expires)));
                return Ok(ApprovalRequestList { calls, last_page: page });
            }
            token = page.next_page_token;
        }
    }

    pub fn policy(&self) -> v1::ApprovalPolicy {
        self.last_page.policy.clone().unwrap_or_default()
    }

    pub fn cluster_proof(&self) -> Option<&v1::ClusterProof> {
        self.last_page.proof.as_ref()
    }

    /// Returns the custodians whose signatures on this call are valid.
    pub fn verified_approvers(&self, call: &ParsedApprovalRequest) -> Vec<String> {
        verified_approvers(&call.pending, &call.approvals, &self.last_page)
    }
}

/// The commands that always need approval, regardless of the approval policy.
const ALWAYS_REQUIRED_TEXT: &str = "`key export`, `operator slot require`, `operator resharing --without`, `security-key replace`, \
                      `security-key require --off`, loosening the key policy, and removing one of the last slots, always need approvals";

pub fn policy_text(policy: &v1::ApprovalPolicy) -> String {
    if policy.operations.is_empty() {
        return format!("the policy lists no calls; {ALWAYS_REQUIRED_TEXT}");
    }

    let operations = policy.operations.join(", ");
    let approvals = pluralize(policy.approvals, "approval");
    format!("each call of {operations} needs {approvals}; {ALWAYS_REQUIRED_TEXT}")
}

fn policy_json(policy: &v1::ApprovalPolicy) -> serde_json::Value {
    json!({ "approvals": policy.approvals, "operations": policy.operations })
}

async fn list(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let approvals = ApprovalRequestList::fetch(&settings.new_client()?).await?;
    let policy = approvals.policy();
    let all = approvals.calls;
    let what = policy_text(&policy);

    let row = |one: &ParsedApprovalRequest| {
        let PendingApproval { requester, operation, expires, .. } = &one.pending;
        let number = one.pending.approval_id().to_string();
        vec![
            number,
            operation.as_str().into(),
            one.first_field_summary(),
            one.state_text(),
            requester.to_string(),
            expires.to_string(),
        ]
    };
    let rows = all.iter().map(row).collect::<Vec<_>>();
    let text = if rows.is_empty() {
        format!("no call waits for approvals\n\npolicy: {what}")
    } else {
        format!("{what}\n\n{}", format_table(&["request", "call", "about", "state", "asked by", "until"], &rows))
    };

    let json = json!({
        "policy": policy_json(&policy),
        "requests": all.iter().map(ParsedApprovalRequest::to_json).collect::<Vec<_>>(),
    });
    Ok(CommandReport::new(json, text))
}

async fn find_request(
    id: &RequestId,
    settings: &CliSettings,
) -> Result<(ParsedApprovalRequest, v1::ListApprovalsResponse), Failure> {
    let ApprovalRequestList { calls: all, last_page: response } =
        ApprovalRequestList::fetch(&settings.new_client()?).await?;

    let found = all.into_iter().find(|one| one.pending.approval_id() == *id);
    let none = || {
        Failure::new("no pending request has that number")
            .with_next_step("`claviger approval list` shows the pending requests")
    };
    Ok((found.ok_or_else(none)?, response))
}

/// Returns the custodians whose signatures on this call are valid. The custodians may have been replaced since the call, so this uses
/// the keys that the config chain lists for the time of the call.
fn verified_approvers(
    pending: &PendingApproval,
    approvals: &[v1::Approval],
    response: &v1::ListApprovalsResponse,
) -> Vec<String> {
    let cluster = VerifiedCluster::from_proof(response.proof.as_ref());
    let custodians =
        cluster.and_then(|cluster| cluster.custodians_with_digest(pending.custodians, &response.custodians));
    let holders = custodians.map_or_else(Vec::new, |all| all.holders);

    // Accept the requester's own signature as an approval only for `SetRole`. Nodes store the requester's signature only when custodians
    // appoint an administrator.
    let verify = if pending.operation == Operation::SetRole { Approval::is_signed_by } else { Approval::is_valid_for };
    let good = |one: &&v1::Approval| {
        let Ok(custodian) = one.custodian.parse() else { return false };
        let Ok(signature) = one.signature[..].try_into() else { return false };

        // The time and the certificate can be placeholders, because the signature does not cover them.
        let approval = Approval { custodian, signature: Signature(signature), time: UnixMs(0), key: KeyHash([0; 32]) };
        holders.iter().any(|holder| verify(&approval, pending, &holder.keys))
    };

    approvals.iter().filter(good).map(|one| one.custodian.clone()).collect()
}

async fn set_policy(args: &PolicyArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let waits_anyway =
        |operation: &&Operation| args.operations.iter().any(|one| one == *operation || *one == Operation::SetRole);
    if let Some(operation) = args.without.iter().find(waits_anyway) {
        return Err(Failure::new(format!(
            "{0} would still need approval, because --operation names {0} or SetRole",
            operation.as_str()
        )));
    }

    let client = settings.new_client()?;
    let mut operations: Vec<String> = args.operations.iter().map(|operation| operation.as_str().to_owned()).collect();
    if !args.none {
        let before = client.approvals(Default::default()).await?.policy.unwrap_or_default().operations;
        let adds_both = before.is_empty() && OwnRights::fetch(&client).await?.has_grant_calls();
        let unnamed =
            KEPT_OPERATIONS.iter().filter(|one| !args.operations.contains(one) && !args.without.contains(one));
        operations.extend(unnamed.map(|one| one.as_str().to_owned()).filter(|name| adds_both || before.contains(name)));
    }

    // The API requires a number of approvals even if the policy lists no operations.
    store_policy(v1::ApprovalPolicy { approvals: args.approvals.unwrap_or(1), operations }, &client).await
}

async fn add_to_policy(added: &[Operation], client: &Client) -> Result<CommandReport, Failure> {
    let mut policy = client.approvals(Default::default()).await?.policy.unwrap_or_default();
    if policy.operations.is_empty() {
        let seal = client.seal_status().await?;
        let threshold = seal.threshold.try_into().unwrap_or(u8::MAX);
        let default = ApprovalPolicy::default_for_new_cluster(threshold, seal.shares as usize)
            .ok_or_else(|| Failure::new("this cluster has no custodians who could approve requests"))?;
        policy.approvals = default.required_approvals().into();
    }

    for name in added.iter().map(|operation| operation.as_str().to_owned()) {
        if !policy.operations.contains(&name) {
            policy.operations.push(name);
        }
    }

    store_policy(policy, client).await
}

async fn store_policy(policy: v1::ApprovalPolicy, client: &Client) -> Result<CommandReport, Failure> {
    let revision = client.set_approval_policy(policy.clone()).await?.revision;
    let text = format!("from now on {}", policy_text(&policy));
    Ok(CommandReport::new(json!({ "policy": policy_json(&policy), "revision": revision }), text))
}
