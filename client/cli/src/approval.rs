//! `claviger approval`: calls that wait until custodians approve them.

use crate::custody;
use crate::display::{counted, heard, time, until};
use crate::failure::Failure;
use crate::known_clusters::Trust;
use crate::output::{Out, Report, table};
use crate::proof::VerifiedCluster;
use crate::settings::Settings;
use clap::{Args, Subcommand};
use claviger_client::{Client, v1};
use claviger_core::approval::{Approval, CAN_WAIT, PendingApproval};
use claviger_core::codec::Canonical;
use claviger_core::name::{KeyHash, RequestId, Signature};
use claviger_core::policy::Operation;
use claviger_core::security_key::SshPublicKey;
use claviger_core::time::UnixMs;
use claviger_proto::DESCRIPTOR_SET;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, MapKey, Value};
use serde_json::json;
use std::cmp::Reverse;
use std::path::PathBuf;

pub const EXAMPLES: &str = "\
Some calls need the approval of several custodians: `claviger approval policy` lists them. Such a call prints its \
number. Read the number out to the custodians. When they have approved the call, within a day, give the same command \
again. You cannot approve your own call.

Examples:
  claviger operator join 4 --ticket node4.ticket
  claviger approval show 6f1c2a0b9d8e4f7730a1b2c3d4e5f607
  claviger approval sign 6f1c2a0b9d8e4f7730a1b2c3d4e5f607 --identity alice.custodian --yes
  claviger operator join 4 --ticket node4.ticket";
const LIST_EXAMPLES: &str = "\
Lists the calls that wait for approvals, and those that were carried out in the last 90 days. `claviger approval \
show` verifies the signatures.

Examples:
  claviger approval list
  claviger approval list --output json";
const SHOW_EXAMPLES: &str = "Examples:\n  claviger approval show 6f1c2a0b9d8e4f7730a1b2c3d4e5f607";
const SIGN_EXAMPLES: &str = "\
Without --yes it only shows the whole call. Read it. Then ask the person who made it, by voice and not by mail, \
whether they did, and for the number. The number is a digest of the whole call, so no other call has the same one.

Examples:
  claviger approval sign 6f1c2a0b9d8e4f7730a1b2c3d4e5f607 --identity alice.custodian
  claviger approval sign 6f1c2a0b9d8e4f7730a1b2c3d4e5f607 --identity alice.custodian --yes";
const WITHDRAW_EXAMPLES: &str = "\
Any administrator or custodian can withdraw a call that waits. Its approvals are removed, too.

Examples:
  claviger approval withdraw 6f1c2a0b9d8e4f7730a1b2c3d4e5f607";
const POLICY_EXAMPLES: &str = "\
Without options it shows the policy. Options replace the whole policy. An administrator alone can add calls and \
raise the number of approvals. To remove calls or lower the number needs approvals itself. These calls can wait: \
{can_wait}. SetRole and DeleteRole only together. Calls that stop something (sealing, denying, disabling) never \
wait. New shares and recoveries always need the custodians' signatures. When you add CreateJoinTicket, join tickets \
that were written before are revoked.

You cannot approve a call that was made with your own name, so leave enough other custodians. A command with several \
steps waits once for each listed step. With RetireMember, list SetMemberRole, too: else a node stops voting before \
its removal is approved.

Examples:
  claviger approval policy
  claviger approval policy --approvals 2 --operation CreateJoinTicket --operation AddSlot \\
      --operation AllowCertificate --operation SetRole --operation DeleteRole
  claviger approval policy --none";

/// Longest description of a call in the list, in characters.
const ABOUT_CHARS_MAX: usize = 70;

fn policy_examples() -> String {
    let words: Vec<&str> = CAN_WAIT.iter().map(|operation| operation.word()).collect();
    POLICY_EXAMPLES.replace("{can_wait}", &words.join(", "))
}

/// What is done with calls that wait.
#[derive(Subcommand)]
pub enum Verb {
    /// List the calls that wait for approvals.
    #[command(after_help = LIST_EXAMPLES)]
    List,
    /// Show one call in full, and verify its signatures.
    #[command(after_help = SHOW_EXAMPLES)]
    Show(Named),
    /// Approve a call, as a custodian.
    #[command(after_help = SIGN_EXAMPLES)]
    Sign(Sign),
    /// Withdraw a call that waits, and its approvals.
    #[command(after_help = WITHDRAW_EXAMPLES)]
    Withdraw(Named),
    /// Show or set which calls need approvals, and how many.
    #[command(after_help = policy_examples())]
    Policy(Policy),
}

/// One call.
#[derive(Args)]
pub struct Named {
    /// The call's number, as the refused command printed it.
    #[arg(value_name = "REQUEST", value_parser = heard::<RequestId>)]
    id: RequestId,
}

/// One call, and who approves it.
#[derive(Args)]
pub struct Sign {
    #[command(flatten)]
    call: Named,
    /// The custodian's private file, NAME.custodian.
    #[arg(long, value_name = "FILE")]
    identity: PathBuf,
    /// Approve the call. Without this option it is only shown.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    trust: Trust,
}

/// Which calls wait.
#[derive(Args)]
pub struct Policy {
    /// How many custodians must approve each call.
    #[arg(long, value_name = "N", requires = "operations")]
    approvals: Option<u32>,
    /// A call that needs approvals, such as SetRole; may be repeated.
    #[arg(long = "operation", value_name = "OPERATION", value_parser = operation, requires = "approvals")]
    operations: Vec<Operation>,
    /// No call needs approvals any more.
    #[arg(long, conflicts_with_all = ["approvals", "operations"])]
    none: bool,
}

fn operation(word: &str) -> Result<Operation, String> {
    let known = CAN_WAIT.iter().copied().find(|operation| operation.word().eq_ignore_ascii_case(word));
    known.ok_or_else(|| format!("one of {}", CAN_WAIT.iter().map(|one| one.word()).collect::<Vec<_>>().join(", ")))
}

pub async fn run(verb: Verb, settings: &Settings, out: &Out) -> Result<Report, Failure> {
    match verb {
        Verb::List => list(settings).await,
        Verb::Show(call) => {
            let (shown, said) = find(&call.id, settings).await?;
            let (good, mut json) = (verified(&shown.petition, &shown.approvals, &said), shown.json());
            json["verified"] = json!(good);
            let named = match (good.is_empty(), shown.approvals.is_empty()) {
                (false, _) => format!("good: {}", good.join(", ")),
                (true, true) => "none".to_owned(),
                (true, false) => "cannot be verified: the custodians have changed since".to_owned(),
            };
            Ok(Report::new(json, format!("{}\nsignatures   {named}", shown.text()?)))
        }
        Verb::Sign(ask) => sign(&ask, settings, out).await,
        Verb::Withdraw(call) => {
            let revision = settings.client()?.withdraw_request(call.id.0).await?.revision;
            Ok(Report::new(json!({ "revision": revision }), format!("request {} is withdrawn", call.id)))
        }
        Verb::Policy(Policy { none: false, approvals: None, .. }) => {
            let policy = Approvals::read(&settings.client()?).await?.policy();
            Ok(Report::new(json!({ "policy": policy_json(&policy) }), policy_text(&policy)))
        }
        Verb::Policy(ask) => set_policy(&ask, settings).await,
    }
}

/// A call that waits for approvals, or was carried out.
pub struct Shown {
    pub petition: PendingApproval,
    pub approvals: Vec<v1::Approval>,
    pub done: Option<prost_types::Timestamp>,
    /// How many approvals the call needs; 0 if it no longer waits.
    pub wanted: u32,
}

impl Shown {
    fn read(said: v1::ApprovalRequest) -> Result<Shown, Failure> {
        let petition = PendingApproval::from_bytes(&said.petition)
            .map_err(|_| Failure::new("this release of claviger cannot read a call that the node sent"))?;
        Ok(Shown { petition, approvals: said.approvals, done: said.done_time, wanted: said.wanted })
    }

    fn state(&self) -> String {
        match (&self.done, self.wanted) {
            (Some(done), _) => format!("carried out {}", time(Some(done))),
            (None, 0) => {
                "void: it has expired, the custodians have changed, or such calls need no approval now".to_owned()
            }
            (None, wanted) => format!("{} of {}", self.approvals.len(), counted(wanted, "approval")),
        }
    }

    fn json(&self) -> serde_json::Value {
        let PendingApproval { lineage, generation, requester, operation, body, expires, .. } = &self.petition;
        let approval = |one: &v1::Approval| json!({ "custodian": one.custodian, "signature": hex::encode(&one.signature), "time": time(one.time.as_ref()) });
        json!({
            "request": self.petition.number().to_string(), "operation": operation.word(), "requester": requester.to_string(),
            "lineage": lineage.to_string(), "generation": generation,
            "expire_time": expires.to_string(), "body": hex::encode(body),
            "signed": hex::encode(self.petition.signed_bytes()),
            "approvals": self.approvals.iter().map(approval).collect::<Vec<_>>(),
            "wanted": self.wanted, "done_time": self.done.as_ref().map(|done| time(Some(done))),
        })
    }

    /// The first field that is set, such as `node: 4`. It distinguishes calls of the same kind in the list.
    fn about(&self) -> String {
        let all = whole(self.petition.operation, &self.petition.body).unwrap_or_default();
        all.lines()
            .map(str::trim)
            .find(|line| !line.ends_with(':'))
            .unwrap_or_default()
            .chars()
            .take(ABOUT_CHARS_MAX)
            .collect()
    }

    /// Empty until the call has all approvals.
    pub fn next(&self) -> String {
        let enough = self.done.is_none() && self.wanted > 0 && self.approvals.len() >= self.wanted as usize;
        let next =
            || format!("\nThe call has all approvals. Tell {} to give the command again.", self.petition.requester);
        enough.then(next).unwrap_or_default()
    }

    /// Shows the whole call, so that custodians know what they sign.
    pub fn text(&self) -> Result<String, Failure> {
        let PendingApproval { lineage, requester, operation, body, expires, .. } = &self.petition;
        let approved: Vec<&str> = self.approvals.iter().map(|one| one.custodian.as_str()).collect();
        let approved = if approved.is_empty() { "no custodian yet".to_owned() } else { approved.join(", ") };
        Ok(format!(
            "request      {}\nasked by     {requester}\ncall         {}\n{}\nuntil        {}\nlineage      {lineage}\n\
             state        {}\napproved by  {approved}",
            self.petition.number(),
            operation.word(),
            whole(*operation, body)? + &fingerprint(*operation, body) + about(*operation),
            until(*expires),
            self.state(),
        ))
    }
}

/// The call's message, field by field. Fails if this release does not know all of its fields.
pub fn whole(operation: Operation, body: &[u8]) -> Result<String, Failure> {
    let unreadable = || {
        Failure::new("this release of claviger does not know every field of the call, so it cannot show all of it")
            .next("install the nodes' release of claviger on this machine")
    };
    let pool = DescriptorPool::decode(DESCRIPTOR_SET).map_err(|_| unreadable())?;
    let (service, method) = operation.rpc().split_once('/').ok_or_else(unreadable)?;
    let service = pool.get_service_by_name(service).ok_or_else(unreadable)?;
    let ask = service.methods().find(|one| one.name() == method).ok_or_else(unreadable)?.input();
    let message = DynamicMessage::decode(ask, body).map_err(|_| unreadable())?;
    let mut lines = Vec::new();
    fields(&message, "    ", &mut lines).ok_or_else(unreadable)?;
    Ok(lines.join("\n"))
}

/// Adds a line for each field that is set. None if this release does not know one of them.
fn fields(message: &DynamicMessage, margin: &str, lines: &mut Vec<String>) -> Option<()> {
    if message.unknown_fields().next().is_some() {
        return None;
    }
    for (field, value) in message.fields() {
        if let Value::Map(entries) = value {
            let of = field.kind().as_message()?.map_entry_value_field();
            let row = |(key, value): (&MapKey, &Value)| {
                Some(format!("{margin}{}[{:?}]: {}", field.name(), key.as_str()?, scalar(&of, value)?))
            };
            let mut rows = entries.iter().map(row).collect::<Option<Vec<_>>>()?;
            rows.sort();
            lines.extend(rows);
            continue;
        }
        let all = match value {
            Value::List(all) => &all[..],
            one => std::slice::from_ref(one),
        };
        for one in all {
            match one {
                Value::Message(inner) => {
                    lines.push(format!("{margin}{}:", field.name()));
                    fields(inner, &format!("{margin}  "), lines)?;
                }
                one => lines.push(format!("{margin}{}: {}", field.name(), scalar(&field, one)?)),
            }
        }
    }
    Some(())
}

/// Bytes in hexadecimal. Text in quotes, so that a line break in it cannot imitate another field.
fn scalar(field: &FieldDescriptor, value: &Value) -> Option<String> {
    Some(match value {
        Value::Bool(yes) => yes.to_string(),
        Value::I32(n) => n.to_string(),
        Value::I64(n) => n.to_string(),
        Value::U32(n) => n.to_string(),
        Value::U64(n) => n.to_string(),
        Value::String(text) => format!("{text:?}"),
        Value::Bytes(bytes) => hex::encode(bytes),
        Value::EnumNumber(n) => field.kind().as_enum()?.get_value(*n)?.name().to_owned(),
        // No call that needs approvals has fields of these types.
        Value::F32(_) | Value::F64(_) | Value::Message(_) | Value::List(_) | Value::Map(_) => return None,
    })
}

/// All calls that wait or were carried out, with the approval policy and the proof of the cluster's state.
pub struct Approvals {
    /// Waiting calls first, then the newest.
    pub calls: Vec<Shown>,
    last_page: v1::ListApprovalsResponse,
}

impl Approvals {
    pub async fn read(client: &Client) -> Result<Approvals, Failure> {
        let (mut calls, mut token) = (Vec::new(), bytes::Bytes::new());
        loop {
            let mut page = client.approvals(token).await?;
            for one in std::mem::take(&mut page.requests) {
                calls.push(Shown::read(one)?);
            }
            if page.next_page_token.is_empty() {
                calls.sort_by_key(|one| (one.wanted == 0, Reverse(one.petition.expires)));
                return Ok(Approvals { calls, last_page: page });
            }
            token = page.next_page_token;
        }
    }

    pub fn policy(&self) -> v1::ApprovalPolicy {
        self.last_page.policy.clone().unwrap_or_default()
    }

    pub fn proof(&self) -> Option<&v1::ClusterProof> {
        self.last_page.proof.as_ref()
    }

    /// The custodians whose signatures on this call are valid.
    pub fn verified(&self, call: &Shown) -> Vec<String> {
        verified(&call.petition, &call.approvals, &self.last_page)
    }
}

/// These calls need approvals whatever the policy says.
const ALWAYS: &str = "`key export`, `operator slot require`, `operator resharing --without`, `security-key replace`, \
                      `security-key require --off`, and removing one of the last slots, always need approvals";

/// A line with the fingerprint of the security key that the call registers, if it does.
pub fn fingerprint(operation: Operation, body: &[u8]) -> String {
    let line = match operation {
        Operation::AddSecurityKey => v1::AddSecurityKeyRequest::decode(body).ok().map(|ask| ask.public_key),
        Operation::ReplaceSecurityKeys => v1::ReplaceSecurityKeysRequest::decode(body).ok().map(|ask| ask.public_key),
        _ => None,
    };
    let key = line.and_then(|line| line.parse::<SshPublicKey>().ok());
    key.map(|key| format!("\n    fingerprint: {}", key.fingerprint())).unwrap_or_default()
}

/// Consequences of a call that its fields do not show.
fn about(operation: Operation) -> &'static str {
    match operation {
        Operation::ImportKey => {
            "\n(The requester may know this key, and so read or forge what it protects. wrapped_key is only a fingerprint.)"
        }
        Operation::ExportKeyVersion => {
            "\n(The holder of the private key to public_key gets this version for ever: disabling or destroying it here does not take it back.)"
        }
        Operation::RequireSlots => {
            "\n(BOTH: from then on the cluster opens only with custodians and an HSM together. If the last HSM with a slot is lost, everything is lost, \
             however many shares there are. EITHER: custodians open it without an HSM, and each HSM with a slot opens its node without custodians.)"
        }
        Operation::ReplaceSecurityKeys => {
            "\n(A thief of the certificate would ask for exactly this. Approve it only if this administrator has read out the fingerprint to you.)"
        }
        Operation::SetSecurityKeyPolicy => {
            "\n(From then on a certificate alone is enough for every dangerous call. A thief of one would ask for exactly this.)"
        }
        Operation::ConsentToResharing => {
            "\n(From then on only the new shares with this digest open the cluster, although the holders named here \
             have not proven theirs. Approve it only if the old shares are gone and you still have your new one.)"
        }
        _ => "",
    }
}

pub fn policy_text(policy: &v1::ApprovalPolicy) -> String {
    match policy.operations.is_empty() {
        true => format!("the policy lists no calls; {ALWAYS}"),
        false => format!(
            "each call of {} needs {}; {ALWAYS}",
            policy.operations.join(", "),
            counted(policy.approvals, "approval")
        ),
    }
}

fn policy_json(policy: &v1::ApprovalPolicy) -> serde_json::Value {
    json!({ "approvals": policy.approvals, "operations": policy.operations })
}

async fn list(settings: &Settings) -> Result<Report, Failure> {
    let approvals = Approvals::read(&settings.client()?).await?;
    let (policy, all) = (approvals.policy(), approvals.calls);
    let what = policy_text(&policy);
    let row = |one: &Shown| {
        let PendingApproval { requester, operation, expires, .. } = &one.petition;
        let number = one.petition.number().to_string();
        vec![number, operation.word().into(), one.about(), one.state(), requester.to_string(), expires.to_string()]
    };
    let rows = all.iter().map(row).collect::<Vec<_>>();
    let text = match rows.is_empty() {
        true => format!("no call waits for approvals\n\npolicy: {what}"),
        false => format!("{what}\n\n{}", table(&["request", "call", "about", "state", "asked by", "until"], &rows)),
    };
    let json = json!({
        "policy": policy_json(&policy),
        "requests": all.iter().map(Shown::json).collect::<Vec<_>>(),
    });
    Ok(Report::new(json, text))
}

async fn find(id: &RequestId, settings: &Settings) -> Result<(Shown, v1::ListApprovalsResponse), Failure> {
    let Approvals { calls: all, last_page: said } = Approvals::read(&settings.client()?).await?;
    let found = all.into_iter().find(|one| one.petition.number() == *id);
    let none =
        || Failure::new("no call waits under that number").next("`claviger approval list` shows the calls that wait");
    Ok((found.ok_or_else(none)?, said))
}

/// Custodians whose signatures on this call are valid. The keys are those of the custodians that the config chain named
/// when the call was made: they may have been replaced since.
fn verified(petition: &PendingApproval, approvals: &[v1::Approval], said: &v1::ListApprovalsResponse) -> Vec<String> {
    let proven = VerifiedCluster::read(said.proof.as_ref());
    let custodians = proven.and_then(|proven| proven.custodians(petition.custodians, &said.custodians));
    let holders = custodians.map_or_else(Vec::new, |all| all.holders);
    let good = |one: &&v1::Approval| {
        let read = one.custodian.parse().ok().zip(one.signature[..].try_into().ok());
        read.is_some_and(|(custodian, signature)| {
            // The signature does not cover the time and the certificate.
            let (time, key) = (UnixMs(0), KeyHash([0; 32]));
            let approval = Approval { custodian, signature: Signature(signature), time, key };
            holders.iter().any(|holder| approval.counts(petition, &holder.keys))
        })
    };
    approvals.iter().filter(good).map(|one| one.custodian.clone()).collect()
}

async fn sign(ask: &Sign, settings: &Settings, out: &Out) -> Result<Report, Failure> {
    let private = custody::read_private(&ask.identity)?;
    let (own, told) = (&private.keys.identity, settings.client()?.identity().to_owned());
    if told != own.to_string() {
        return Err(Failure::new(format!("the private file belongs to {own}, but your certificate names {told}"))
            .next("use the certificate of the custodian who signs"));
    }
    let (shown, said) = find(&ask.call.id, settings).await?;
    let strange = || Failure::new("nothing is signed: the node sent no valid proof of its cluster's state");
    let proven = VerifiedCluster::read(said.proof.as_ref()).ok_or_else(strange)?;
    let ours = proven.chain.lineage() == Some(shown.petition.lineage);
    let stand = proven.stand().filter(|_| ours).ok_or_else(strange)?;
    stand.compare(&ask.identity, ask.trust, None)?;
    if shown.wanted == 0 {
        return Err(Failure::new(format!("nothing is signed: this call does not wait any more: {}", shown.state()))
            .next(
                "if the call is still needed, the person who made it must give the command again, and read out the new \
                 number",
            ));
    }
    // Fails if this release cannot show the whole call: custodians sign only what they can read.
    let text = shown.text()?;
    if !ask.yes {
        let how = "nothing is signed yet. If all of this is right, give the command again with --yes";
        return Ok(Report::new(json!({ "request": shown.json(), "signed": false }), format!("{text}\n\n{how}")));
    }
    out.progress(&text)?;
    let signature = private.sign(&shown.petition.signed_bytes()).0.to_vec().into();
    let approved = v1::ApproveRequestRequest { approved_id: ask.call.id.0.to_vec().into(), signature };
    let after = Shown::read(settings.client()?.approve_request(approved).await?.request.unwrap_or_default())?;
    let json = json!({ "request": after.json(), "signed": true });
    Ok(Report::new(json, format!("\nsigned: {}{}", after.state(), after.next())))
}

async fn set_policy(ask: &Policy, settings: &Settings) -> Result<Report, Failure> {
    let operations: Vec<String> = ask.operations.iter().map(|operation| operation.word().to_owned()).collect();
    // The API requires a number even if the policy lists no calls.
    let policy = v1::ApprovalPolicy { approvals: ask.approvals.unwrap_or(1), operations };
    let revision = settings.client()?.set_approval_policy(policy.clone()).await?.revision;
    let text = format!("from now on {}", policy_text(&policy));
    Ok(Report::new(json!({ "policy": policy_json(&policy), "revision": revision }), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_shown_whole_or_not_at_all() {
        let role = v1::Role { identity: "spiffe://a/claviger/operator/b".into(), kinds: vec![2], ..Default::default() };
        let mut body = v1::SetRoleRequest { role: Some(role), ..Default::default() }.encode_to_vec();
        let text = whole(Operation::SetRole, &body).unwrap();
        assert!(text.contains("spiffe://a/claviger/operator/b") && text.contains("ROLE_KIND_OPERATOR"), "{text}");
        body.extend([0xf8, 0x01, 1]);
        assert!(whole(Operation::SetRole, &body).unwrap_err().message.contains("does not know"));
        assert!(whole(Operation::SetRole, &[1]).is_err());
    }

    #[test]
    fn bytes_are_shown_as_everywhere_else_and_labels_one_by_one() {
        let allow = v1::AllowCertificateRequest { key_hash: vec![0x6b; 32].into(), ..Default::default() };
        assert_eq!(
            whole(Operation::AllowCertificate, &allow.encode_to_vec()).unwrap(),
            format!("    key_hash: {}", "6b".repeat(32))
        );
        let labels = [("b", "2"), ("a", "1\n    c")].map(|(name, value)| (name.into(), value.into()));
        let labels = Some(v1::Labels { labels: labels.into() });
        let update = v1::UpdateKeyRequest { name: "k".into(), labels, ..Default::default() };
        let text = whole(Operation::UpdateKey, &update.encode_to_vec()).unwrap();
        assert!(text.ends_with("labels[\"a\"]: \"1\\n    c\"\n      labels[\"b\"]: \"2\""), "{text}");
    }

    #[test]
    fn every_call_that_can_wait_can_be_shown() {
        for operation in CAN_WAIT {
            assert!(whole(*operation, &[]).is_ok(), "{operation:?}");
        }
    }
}
