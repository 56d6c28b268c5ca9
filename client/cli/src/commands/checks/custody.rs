//! Checks of the custodians' shares, and of what custodians must approve.

use super::finding::Severity::{Critical, Note, Warning};
use super::finding::{CheckFinding, CheckResult, FindingSubject, Severity};
use crate::commands::approval::ApprovalRequestList;
use crate::commands::status::GatheredStatus;
use crate::display::{format_relative, format_time_left, pluralize, shell_quote, short_identity, to_unix_ms};
use crate::failure::Failure;
use claviger_client::{Client, v1};
use claviger_core::decide::SPARES_MIN;
use claviger_core::policy::Operation;
use claviger_core::time::{DAY_MS, UnixMs};

pub const WITHOUT_CUSTODIANS: &str = "This cluster has no custodians: a key file beside its data opens it.";
const PROOF_AGE_MS_MAX: u64 = 365 * DAY_MS;

/// Returns true if the holder is allowed to offer the share, and has proven possession of the share within the last year.
pub fn is_share_proven(share: &v1::Share, now: UnixMs) -> bool {
    !share.barred && share.proven_time.is_some_and(|time| now.ms_since(to_unix_ms(Some(&time))) <= PROOF_AGE_MS_MAX)
}

pub fn is_in_policy(policy: &v1::ApprovalPolicy, operation: Operation) -> bool {
    policy.operations.iter().any(|name| name == operation.as_str())
}

fn has_custodians(status: &GatheredStatus) -> bool {
    status.seal_statuses().any(|node| node.shares > 0)
}

pub async fn check_shares(client: &Client, status: &GatheredStatus, now: UnixMs) -> Result<CheckResult, Failure> {
    if !has_custodians(status) {
        let message = format!("{WITHOUT_CUSTODIANS} Use it only for tests, and set up another cluster for real keys.");
        return Ok(CheckResult::new(vec![Critical.finding(message, "claviger plan --help")], ""));
    }
    let v1::ListSharesResponse { shares, threshold, .. } = client.shares().await?;
    let all_clear = format!("All {} shares were proven within a year, and {threshold} are needed.", shares.len());
    Ok(CheckResult::new(find_share_risks(&shares, threshold as usize, now), all_clear))
}

pub(super) fn find_share_risks(shares: &[v1::Share], threshold: usize, now: UnixMs) -> Vec<CheckFinding> {
    let name = |share: &v1::Share| shell_quote(share.holder.rsplit('/').next().unwrap_or_default());
    let mut holders: Vec<String> = shares.iter().filter(|share| !share.barred).map(name).collect();
    let usable = holders.len();
    holders.extend((1..=(threshold + SPARES_MIN).saturating_sub(usable)).map(|number| format!("NEW{number}")));
    let custodians: String = holders.iter().map(|name| format!(" --custodian {name}.custodian.pub")).collect();
    let rekey = format!("claviger operator rekey --threshold {threshold}{custodians} --out new-shares");

    let counts = format!("{threshold} shares are needed, and {usable} can be used");
    let mut findings = match usable.saturating_sub(threshold) {
        0 => vec![
            Critical.finding(format!("There is no spare share: {counts}. Losing a share can lose all keys."), &rekey),
        ],
        1 => vec![Note.finding(format!("There is only one spare share: {counts}."), &rekey)],
        _ => Vec::new(),
    };

    let unproven: Vec<_> = shares.iter().filter(|share| !is_share_proven(share, now)).collect();
    let severity = Severity::critical_when(shares.len() - unproven.len() <= threshold);
    for share in unproven {
        let name = name(share);
        let rehearse = format!("claviger custodian rehearse {name}.share --private-file {name}.custodian  # as {name}");
        findings.push(match share.proven_time.map(|time| format_relative(to_unix_ms(Some(&time)), now)) {
            _ if share.barred => {
                Warning.finding(format!("{name} has lost the custodian role, but still holds a share."), &rekey)
            }
            Some(ago) => severity.finding(format!("The share of {name} was last proven {ago}."), rehearse),
            None => severity.finding(format!("The share of {name} was never proven, and may not work."), rehearse),
        });
    }
    findings
}

pub async fn check_approvals(client: &Client, status: &GatheredStatus, now: UnixMs) -> Result<CheckResult, Failure> {
    if !has_custodians(status) {
        return Ok(CheckResult::new(Vec::new(), "There are no custodians who could approve requests."));
    }
    let list = ApprovalRequestList::fetch(client).await?;
    let policy = list.policy();
    let mut findings = Vec::new();
    for (severity, operations, power) in [
        (Warning, &[Operation::DestroyKeyVersion][..], "destroy keys"),
        (Warning, &[Operation::CreateJoinTicket, Operation::AddSlot], "give the root key to a new node or HSM"),
        (Note, &[Operation::SetRole, Operation::DeleteRole], "grant rights"),
    ] {
        let missing = operations.iter().filter(|operation| !is_in_policy(&policy, **operation));
        let options: String = missing.map(|operation| format!(" --add {}", operation.as_str())).collect();
        if !options.is_empty() {
            let message = format!("One administrator can {power} without approval.");
            findings.push(severity.finding(message, format!("claviger approval policy{options}")));
        }
    }

    for call in list.calls.iter().filter(|call| call.required_approvals > 0) {
        let pending = &call.pending;
        let number = call.pending.approval_id().to_string();
        let state = match (call.required_approvals as usize).saturating_sub(call.approvals.len()) {
            0 => "approved, and must now be repeated".to_owned(),
            missing => format!("needs {}", pluralize(missing, "more approval")),
        };
        let requester = pending.requester.to_string();
        let left = format_time_left(pending.expires, now);
        let message = format!("{} by {}: {state}, {left}.", pending.operation.as_str(), short_identity(&requester));
        let finding = Note.finding(message, format!("claviger approval show {number}"));
        findings.push(finding.due_at(pending.expires).about(FindingSubject::ApprovalRequest(number)));
    }
    Ok(CheckResult::new(findings, "Custodians must approve dangerous calls. No request is waiting."))
}
