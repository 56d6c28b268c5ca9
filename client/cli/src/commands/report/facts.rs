//! Fetches everything that the report needs from the cluster. The lines of the report are pure functions of these
//! answers.

use super::activity::AuditActivity;
use super::evidence_line::{EvidenceLine, EvidenceStatus};
use crate::commands::approval::ApprovalRequestList;
use crate::commands::audit::logs::{LogQuery, MergedLogs, SearchGaps};
use crate::commands::audit::progress::ReadProgress;
use crate::commands::audit::unusual::{UsageHistory, history_start};
use crate::commands::credential;
use crate::commands::custody::transcripts;
use crate::commands::key::TenantKeys;
use crate::commands::object::TenantObjects;
use crate::display::{to_timestamp, to_unix_ms};
use crate::failure::Failure;
use crate::key_rules;
use crate::rights::GranteeRights;
use crate::rights::read::{OwnRights, fetch_denied_certificates, list_grantees};
use crate::tenant_typo::list_all_tenants;
use claviger_client::{Client, v1};
use claviger_core::custody::transcript::TranscriptFile;
use claviger_core::keys::rules::KeyRules;
use claviger_core::time::UnixMs;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Default)]
pub struct TenantInventory {
    pub name: String,
    pub keys: TenantKeys,
    pub objects: TenantObjects,
    /// The tenant's own rules, combined with the cluster's rules.
    pub rules: KeyRules,
    /// When each of the tenant's own rules was last changed, by rule name.
    pub rule_change_times: BTreeMap<String, prost_types::Timestamp>,
}

pub struct ClusterFacts {
    /// The start of the report's period.
    pub since: UnixMs,
    pub now: UnixMs,
    pub seal: v1::GetSealStatusResponse,
    /// The members, without retired ones.
    pub members: Vec<v1::NodeStatus>,
    pub roles: Vec<GranteeRights>,
    /// True if the cluster supports the calls for credentials, which need feature level 7.
    pub has_credential_calls: bool,
    pub credentials: Vec<v1::Credential>,
    /// The denied certificates. This list is left empty if the cluster has no credentials.
    pub denied: Vec<v1::DeniedCertificate>,
    pub issuers: Vec<v1::Issuer>,
    pub security_keys: v1::ListSecurityKeysResponse,
    pub approvals: ApprovalRequestList,
    pub slots: Vec<v1::Slot>,
    /// Empty in a cluster without custodians.
    pub shares: Vec<v1::Share>,
    pub transcripts: TranscriptFile,
    pub key_rules: KeyRules,
    /// Empty below feature level 9.
    pub key_policy: v1::KeyPolicy,
    pub tenants: Vec<TenantInventory>,
    /// The oldest record that each node keeps.
    pub oldest: Vec<v1::AuditPage>,
    pub activity: AuditActivity,
    /// The usage history, starting four weeks before the report's period.
    pub history: UsageHistory,
    pub gaps: SearchGaps,
}

impl ClusterFacts {
    pub async fn gather(
        client: &Client,
        since: UnixMs,
        now: UnixMs,
        progress: ReadProgress,
    ) -> Result<ClusterFacts, Failure> {
        // Fetch the rights first, so that a caller without the role is refused at once.
        let caller = OwnRights::fetch(client).await?;
        let (roles, _) = list_grantees(client, &caller, None).await?;
        let issuers = credential::issuer::fetch_all_if_supported(client, &caller).await?;
        let credentials = if issuers.is_some() { credential::fetch_all(client).await?.0 } else { Vec::new() };
        let denied = if credentials.is_empty() { Vec::new() } else { fetch_denied_certificates(client).await?.0 };

        let seal = client.seal_status().await?;
        let security_keys = client.security_keys().await?;
        let slots = client.slots().await?.slots;
        let shares = if seal.shares == 0 { Vec::new() } else { client.shares().await?.shares };
        let approvals = ApprovalRequestList::fetch(client).await?;
        let transcripts = transcripts::fetch_unverified(client).await?;

        let key_policy = client.backup_status().await?.and_then(|status| status.key_policy).unwrap_or_default();
        let key_rules = key_rules::from_proto(key_policy.rules.as_ref());

        let mut tenants = Vec::new();
        for tenant in list_all_tenants(client).await? {
            let mut keys = TenantKeys::fetch(client, &tenant).await?;
            // Fetch these keys individually, because the key list does not say which attached objects are exportable under wrap.
            for key in keys.keys.iter_mut().filter(|key| key.hsm_objects.iter().any(|object| object.attached)) {
                key.hsm_objects = client.get_key(&key.name).await?.key.unwrap_or_default().hsm_objects;
            }

            let objects = TenantObjects::fetch(client, &tenant).await?;
            let own = client.get_tenant(&format!("tenants/{tenant}")).await?.tenant.unwrap_or_default();
            let rules = key_rules.combine(key_rules::from_proto(own.key_rules.as_ref()));
            tenants.push(TenantInventory {
                name: tenant,
                keys,
                objects,
                rules,
                rule_change_times: own.rule_change_times,
            });
        }

        // Read the status after listing the keys and objects, because a node counts an unreadable record only when a listing skips it.
        let mut members = client.newest_cluster_status().await?.nodes;
        members.retain(|node| node.wanted() != v1::MemberRole::Retired);

        let whole = MergedLogs::open(client, LogQuery::default(), ReadProgress::hidden()).await?;
        let mut oldest = whole.first_record_of_each_node();
        oldest.sort_by_key(|record| record.node);
        let (activity, history, gaps) = read_audit_logs(client, since, now, progress).await?;

        Ok(ClusterFacts {
            since,
            now,
            seal,
            members,
            roles,
            has_credential_calls: issuers.is_some(),
            credentials,
            denied,
            issuers: issuers.unwrap_or_default(),
            security_keys,
            approvals,
            slots,
            shares,
            transcripts,
            key_rules,
            key_policy,
            tenants,
            oldest,
            activity,
            history,
            gaps,
        })
    }

    pub fn keys(&self) -> impl Iterator<Item = &v1::Key> {
        self.tenants.iter().flat_map(|tenant| &tenant.keys.keys)
    }

    /// Returns the time from which the audit logs are complete. This is the start of the report's period, or a later time if the cluster
    /// was created after that or a node has removed old records.
    pub fn start_of_log_coverage(&self) -> UnixMs {
        let cut = self.oldest.iter().filter(|record| record.number > 1).map(|record| to_unix_ms(record.time.as_ref()));
        let began = self.oldest.iter().map(|record| to_unix_ms(record.time.as_ref())).min();
        cut.chain(began).fold(self.since, UnixMs::max)
    }

    /// Adds notes about gaps in the audit logs to a line that is based on those logs. If a member's records are missing, the line's
    /// status is never `shown`.
    pub fn add_log_coverage_to_line(&self, mut line: EvidenceLine) -> EvidenceLine {
        if !self.gaps.missing.is_empty() {
            line.status = EvidenceStatus::Missing;
            line.finding += " This is incomplete: not every node's audit log could be read.";
        }
        line.finding.extend(self.gaps.notes(self.since).iter().map(|sentence| format!(" Note that {sentence}.")));
        EvidenceLine { since: line.since.or(Some(self.start_of_log_coverage())), ..line }
    }

    /// `claviger audit search` with these options, for the period of the report.
    pub fn audit_search_command_text(&self, options: &str) -> String {
        format!("claviger audit search {options} --since {} --until {}", self.since, self.now)
    }
}

async fn read_audit_logs(
    client: &Client,
    since: UnixMs,
    now: UnixMs,
    progress: ReadProgress,
) -> Result<(AuditActivity, UsageHistory, SearchGaps), Failure> {
    let mut activity = AuditActivity::default();
    let mut history = UsageHistory::default();
    let query = |since, until| {
        let since = Some(to_timestamp(since));
        let until = Some(to_timestamp(until));
        LogQuery::from(v1::AuditSearch { since, until, ..Default::default() }).merged_within(Duration::from_hours(1))
    };

    // Search before and after the start of the period separately. Otherwise one merged record could combine calls from both sides.
    let mut logs = MergedLogs::open(client, query(history_start(since), since), progress).await?;
    while let Some(record) = logs.next_record().await {
        history.add_merged_record(&record);
    }

    logs.start_next_search(query(since, now.plus_ms(1)));
    while let Some(record) = logs.next_record().await {
        history.add_merged_record(&record);
        activity.add_record(&record);
    }

    Ok((activity, history, logs.find_gaps().await))
}
