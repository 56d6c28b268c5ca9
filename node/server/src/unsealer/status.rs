//! The seal status of a node.

use super::Unsealer;
use crate::audit::DiskUsage;
use crate::service::{AutoUnsealState, RequestContext, ValidityPeriod};
use claviger_core::cluster::member_list::ShareHolder;
use claviger_core::custody::ceremony::CeremonyProgress;
use claviger_core::decide;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::Segment;
use claviger_core::policy::action::{GetCeremony, GetSealStatus, ListRoles, ListSlots};
use claviger_core::policy::{Cluster, NodeSealState};
use claviger_ledger::LedgerStatus;
use std::collections::BTreeMap;

/// The seal status, as far as the asked node knows it.
pub struct SealStatus {
    /// Raft status and node id.
    pub raft_status: LedgerStatus,
    pub seal: NodeSealState,
    /// Why the node cannot answer calls that use keys.
    pub health: Result<(), UnavailableReason>,
    /// The generation in the newest cluster config, or 0 before the cluster is initialized.
    pub generation: u64,
    /// Incremented by each seal-all.
    pub seal_epoch: u64,
    /// Threshold and number of the shares.
    pub shares: Option<(u8, u8)>,
    /// The epoch of the present shares.
    pub share_epoch: u32,
    /// The public details of the caller's own share.
    pub callers_share: Option<ShareHolder>,
    pub cluster: Segment,
    pub region: Segment,
    /// "custodians" or "static".
    pub slot_kind: &'static str,
    /// The ceremony that this node hosts.
    pub ceremony: Option<CeremonyProgress>,
    /// Result of the HSM's last probe; none without an HSM.
    pub hsm_up: Option<bool>,
    /// Whether the node could open itself.
    pub auto_unseal: Option<AutoUnsealState>,
    /// Why the node does not open on its own.
    pub sealed_reason: String,
    /// True if the node only rehearses a restore.
    pub rehearsal: bool,
    pub is_witness: bool,
    pub is_sealed_by_operator: bool,
    pub required_hsm_probe_time: Option<std::time::Duration>,
    /// The node's certificates and CAs, each with the name of its setting.
    pub certificates: Vec<(&'static str, ValidityPeriod)>,
    /// Empty for a caller who is not allowed to list identities.
    pub caller_certificates: BTreeMap<String, ValidityPeriod>,
    /// None for a caller without a cluster role.
    pub disk_usage: Option<DiskUsage>,
    pub has_recovery: bool,
    /// None on a sealed node, and for a caller without a cluster role.
    pub has_resharing: Option<bool>,
    pub version: &'static str,
    pub commit: &'static str,
}

impl Unsealer {
    /// Needs no quorum.
    pub async fn get_seal_status(&self, ctx: &RequestContext, (): ()) -> Result<SealStatus, Error> {
        let has_recovery = self.recovery.lock().is_some();
        let view = self.service.ledger.view();
        let opened = self.service.seal.unsealed_keys().ok();
        let caller = ctx.caller()?;
        let _permit = self.service.authorizer.authorize::<GetSealStatus>(caller, Cluster, &view, opened.as_deref())?;

        // Not every caller may see the ceremony: its list of present and missing custodians would tell an attacker whom to target next.
        let may_see_ceremony =
            self.service.authorizer.authorize::<GetCeremony>(caller, Cluster, &view, opened.as_deref()).is_ok();
        let has_role =
            self.service.authorizer.authorize::<ListSlots>(caller, Cluster, &view, opened.as_deref()).is_ok();

        let resharing = opened.as_ref().filter(|_| has_role).and_then(|keys| {
            decide::pending_or_agreed_resharing(&keys.txn_ctx(&view, self.service.env.clock.now())).ok()
        });
        let disk_usage = self.service.disk_usage.lock().filter(|_| has_role);
        let certificates = self.service.certificate_status.lock().own.clone();
        let caller_certificates =
            match self.service.authorizer.authorize::<ListRoles>(caller, Cluster, &view, opened.as_deref()) {
                Ok(_) => self.service.certificate_status.lock().caller_certificates.clone(),
                Err(_) => BTreeMap::new(),
            };

        let custodians = self.service.read_custodians_record(&view);
        let config = view.newest_config().map(|signed_config| &signed_config.config);
        Ok(SealStatus {
            raft_status: self.service.ledger.status(),
            seal: self.service.seal.node_seal_state(&view),
            health: self.service.check_health_with_current_data(),
            generation: config.map_or(0, |h| h.generation),
            seal_epoch: config.map_or(0, |h| h.seal_epoch),
            shares: custodians.as_ref().map(|c| (c.threshold, c.holders.len().try_into().unwrap_or(u8::MAX))),
            share_epoch: custodians.as_ref().map_or(0, |c| c.epoch),
            callers_share: custodians.and_then(|c| c.holders.into_iter().find(|h| *caller.id() == h.keys.identity)),
            cluster: self.service.config.cluster.clone(),
            region: self.service.config.region.clone(),
            slot_kind: self.service.config.unseal.as_str(),
            ceremony: self.hosted_ceremony_progress().filter(|_| may_see_ceremony),
            hsm_up: self.auto_unseal.last_hsm_probe_succeeded(),
            auto_unseal: self.service.auto_unseal_status().state,
            sealed_reason: if opened.is_some() { String::new() } else { self.auto_unseal.blocked_reason() },
            rehearsal: self.service.ledger.is_restore_rehearsal(),
            is_witness: self.service.is_witness(),
            required_hsm_probe_time: self.required_hsm_probe_time(),
            is_sealed_by_operator: opened.is_none() && self.auto_unseal.requires_custodians(),
            certificates,
            caller_certificates,
            disk_usage,
            has_recovery,
            has_resharing: resharing.map(|pending| pending.is_some()),
            version: self.service.config.version,
            commit: self.service.config.commit,
        })
    }
}
