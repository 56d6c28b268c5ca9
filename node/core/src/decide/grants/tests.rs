//! Tests of grants: patterns, tenant administrators, and what the calls on roles keep.

use super::*;
use crate::approval::ApprovalPolicy;
use crate::decide::names::GRANTED_NAMES_MAX;
use crate::decide::test_cluster::{ADMIN, TestCluster, USER, metadata_with_idempotency_key, test_caller};
use crate::decide::{
    ApprovalVerdict, AuditableName, CallerRoles, ChangeRequest, RoleDeletion, add_security_key, delete_role,
    empty_decision, enforce_approvals_and_confirmation, list_auditable_names, read_security_keys, set_role,
};
use crate::error::ConfirmationRefused;
use crate::feature_level::FeatureLevel;
use crate::keys::key::TenantPolicy;
use crate::policy::action::*;
use crate::policy::{Cluster, Operation, RoleSet};
use crate::record::RecordKey;
use crate::security_key::{SecurityKeys, samples};
use crate::txn::Txn;

const TINA: &str = "spiffe://example.org/claviger/operator/tina";
const BEN: &str = "spiffe://example.org/claviger/operator/ben";
const POD: &str = "spiffe://example.org/ns/shop/sa/api";
const PODS: &str = "spiffe://example.org/ns/shop/*";

/// Parses `shop/keys/a=encrypt,decrypt`.
fn parse_grant(text: &str) -> KeyGrant {
    let (resource, uses) = text.split_once('=').unwrap();
    let uses = GrantUse::ALL.iter().copied().filter(|usage| uses.split(',').any(|name| name == usage.as_str()));
    KeyGrant::parse(&format!("tenants/{resource}"), uses.collect()).unwrap()
}

fn key(name: &str) -> KeyName {
    format!("tenants/{name}").parse().unwrap()
}

fn change_of(grantee: &str, grant: &str) -> GrantChange {
    GrantChange { grantee: grantee.parse().unwrap(), grants: vec![parse_grant(grant)] }
}

impl TestCluster {
    /// Tina administers `shop`, and Ben `bank`.
    fn with_teams() -> TestCluster {
        let mut cluster = TestCluster::new();
        cluster.put_clear(FeatureLevel::record_key(), FeatureLevel::TEAMS.to_bytes());
        cluster.grant(ADMIN, TINA, "shop/keys/*=administer").unwrap();
        cluster.grant(ADMIN, BEN, "bank/keys/*=administer").unwrap();
        cluster
    }

    fn decide_grant(&mut self, by: &str, grantee: &str, grant: &str) -> Result<Decision<GrantRecord>, Error> {
        let change = change_of(grantee, grant);
        let mut drbg = self.fork_drbg();
        let permit = self.try_permit_for(by, change.grants[0].tenant.clone())?;
        add_grants(&self.txn_ctx(), permit, &change, TxnMetadata::default(), &mut drbg)
    }

    fn grant(&mut self, by: &str, grantee: &str, grant: &str) -> Result<(), Error> {
        let decision = self.decide_grant(by, grantee, grant)?;
        self.apply(&decision.txn).unwrap();
        Ok(())
    }

    fn revoke(&mut self, by: &str, grantee: &str, grant: &str) -> Result<(), Error> {
        let change = change_of(grantee, grant);
        let mut drbg = self.fork_drbg();
        let permit = self.try_permit_for(by, change.grants[0].tenant.clone())?;
        let decision = remove_grants(&self.txn_ctx(), permit, &change, TxnMetadata::default(), &mut drbg)?;
        self.apply(&decision.txn).unwrap();
        Ok(())
    }

    fn replace_role(&mut self, grantee: &str, kind: RoleKind, grants: &[&str]) -> Result<(), Error> {
        let kinds = RoleSet::from_kinds(&[kind]);
        let grants = grants.iter().map(|grant| parse_grant(grant)).collect();
        let role = CallerRoles { grantee: grantee.parse().unwrap(), kinds, grants };
        let mut drbg = self.fork_drbg();
        let decision = set_role(&self.txn_ctx(), self.admin_permit(Cluster), role, TxnMetadata::default(), &mut drbg)?;
        self.apply(&decision.txn).unwrap();
        Ok(())
    }

    fn remove_role(&mut self, grantee: &str, deletion: RoleDeletion) -> Result<(), Error> {
        let mut drbg = self.fork_drbg();
        let permit = self.admin_permit(Cluster);
        let grantee = grantee.parse().unwrap();
        let decision = delete_role(&self.txn_ctx(), permit, &grantee, deletion, TxnMetadata::default(), &mut drbg)?;
        self.apply(&decision.txn).unwrap();
        Ok(())
    }

    fn grants_of(&self, grantee: &str) -> Vec<KeyGrant> {
        read_grants_of(&self.txn_ctx(), &grantee.parse().unwrap()).unwrap()
    }

    fn may<A: Action>(&self, who: &str, on: A::On) -> bool {
        self.try_permit_for::<A>(who, on).is_ok()
    }

    /// Runs the checks of approvals and security keys on a transaction, or on an empty one.
    fn check_call(&mut self, by: &str, operation: Operation, txn: Option<Txn>) -> Result<ApprovalVerdict<()>, Error> {
        let mut drbg = self.fork_drbg();
        let idempotency_key = metadata_with_idempotency_key(1, "call").request;
        let empty = empty_decision(&self.txn_ctx(), &self.admin_permit::<GetCaller>(Cluster), &mut drbg);
        let request = ChangeRequest {
            requester: &by.parse().unwrap(),
            operation,
            idempotency_key: idempotency_key.as_ref(),
            confirmation: None,
            effect: None,
        };
        let decision =
            txn.map_or(empty, |txn| Decision { txn, outcome: (), changes_nothing: false, loosens_key_policy: false });
        enforce_approvals_and_confirmation(&self.txn_ctx(), &request, decision, &mut drbg)
    }

    fn grant_waits(&mut self, by: &str) -> Result<bool, Error> {
        let verdict = self.check_call(by, Operation::AddGrants, None)?;
        Ok(matches!(verdict, ApprovalVerdict::NeedsApproval(_, InvalidRequest::Unapproved(2, _))))
    }
}

fn is_failed_precondition(result: Result<(), Error>) -> bool {
    matches!(result, Err(Error::InvalidRequest(InvalidRequest::FailedPrecondition(_))))
}

#[test]
fn rights_of_patterns_add_up_and_end_with_their_grant() {
    let mut cluster = TestCluster::with_teams();
    let without_rights = cluster.read_caller_rights(&test_caller(POD));
    cluster.grant(TINA, PODS, "shop/keys/orders-*=encrypt").unwrap();
    assert!(!without_rights.is_current(&cluster.records), "the absent record of a pattern is watched too");
    cluster.grant(TINA, POD, "shop/keys/orders-eu=decrypt").unwrap();
    assert!(
        cluster.may::<Encrypt>(POD, key("shop/keys/orders-eu"))
            && cluster.may::<Decrypt>(POD, key("shop/keys/orders-eu"))
    );
    assert!(
        !cluster.may::<Decrypt>(POD, key("shop/keys/orders-us"))
            && !cluster.may::<Encrypt>(POD, key("shop/keys/users"))
    );
    assert!(!cluster.may::<Encrypt>("spiffe://example.org/ns/shop2/sa/api", key("shop/keys/orders-eu")));
    let with_rights = cluster.read_caller_rights(&test_caller(POD));
    cluster.revoke(TINA, PODS, "shop/keys/orders-*=encrypt").unwrap();
    assert!(!with_rights.is_current(&cluster.records) && !cluster.may::<Encrypt>(POD, key("shop/keys/orders-eu")));
}

#[test]
fn tenant_administrator_manages_own_tenant_only_and_uses_no_key() {
    let mut cluster = TestCluster::with_teams();
    for (tenant, own) in [("shop", true), ("bank", false)] {
        let name = key(&format!("{tenant}/keys/a"));
        let tenant = tenant.parse::<Segment>().unwrap();
        let allowed = [
            cluster.may::<CreateKey>(TINA, name.clone()),
            cluster.may::<GetKey>(TINA, name.clone()),
            cluster.may::<EnableKey>(TINA, name.clone()),
            cluster.may::<RestoreKeyVersion>(TINA, name.clone()),
            cluster.may::<ListKeys>(TINA, tenant.clone()),
            cluster.may::<GetTenant>(TINA, tenant.clone()),
            cluster.may::<ListObjects>(TINA, tenant.clone()),
            cluster.may::<AddGrants>(TINA, tenant.clone()),
            cluster.may::<RemoveGrants>(TINA, tenant.clone()),
            cluster.may::<ListGrants>(TINA, Some(tenant.clone())),
            cluster.may::<ReadAudit>(TINA, Some(tenant.clone())),
        ];
        assert_eq!(allowed, [own; 11], "{tenant}");
        let central = [
            cluster.may::<Decrypt>(TINA, name.clone()),
            cluster.may::<ImportKey>(TINA, name.clone()),
            cluster.may::<ExportKeyVersion>(TINA, name),
            cluster.may::<UpdateTenant>(TINA, tenant.clone()),
            cluster.may::<CreateObject>(TINA, tenant),
            cluster.may::<ListGrants>(TINA, None),
            cluster.may::<ReadAudit>(TINA, None),
            cluster.may::<SetRole>(TINA, Cluster),
        ];
        assert_eq!(central, [false; 8]);
    }
    assert!(is_failed_precondition(cluster.grant(TINA, TINA, "shop/keys/a=decrypt")));
    assert!(is_failed_precondition(cluster.replace_role(TINA, RoleKind::KeyUser, &["shop/objects/*=export"])));

    cluster.grant(BEN, TINA, "bank/keys/a=decrypt").unwrap();
    assert!(cluster.may::<Decrypt>(TINA, key("bank/keys/a")));
}

#[test]
fn only_cluster_administrators_give_and_take_administer() {
    let mut cluster = TestCluster::with_teams();
    assert_eq!(cluster.grant(TINA, BEN, "shop/keys/*=administer"), Err(Error::Denied));
    assert_eq!(cluster.revoke(TINA, TINA, "shop/keys/*=administer"), Err(Error::Denied));
    for workload in [POD, PODS] {
        assert_eq!(cluster.grant(ADMIN, workload, "shop/keys/*=administer"), Err(ROLE_FOR_WORKLOAD.into()));
        assert_eq!(cluster.replace_role(workload, RoleKind::Auditor, &[]), Err(ROLE_FOR_WORKLOAD.into()));
    }
    assert_eq!(cluster.grant(TINA, ADMIN, "shop/keys/a=encrypt"), Err(InvalidRequest::RolesExclude.into()));
}

#[test]
fn grants_of_another_tenant_than_the_permit_are_denied() {
    let mut cluster = TestCluster::with_teams();
    let change = change_of(POD, "bank/keys/*=decrypt");
    let mut drbg = cluster.fork_drbg();
    let shop = || "shop".parse().unwrap();
    let added = add_grants(
        &cluster.txn_ctx(),
        cluster.try_permit_for(TINA, shop()).unwrap(),
        &change,
        TxnMetadata::default(),
        &mut drbg,
    );
    let removed = remove_grants(
        &cluster.txn_ctx(),
        cluster.try_permit_for(TINA, shop()).unwrap(),
        &change,
        TxnMetadata::default(),
        &mut drbg,
    );
    assert_eq!((added.err(), removed.err()), (Some(Error::Denied), Some(Error::Denied)));
}

#[test]
fn two_teams_that_edit_one_grantee_conflict_and_see_only_their_own_grants() {
    let mut cluster = TestCluster::with_teams();
    let late = cluster.decide_grant(BEN, POD, "bank/keys/a=encrypt").unwrap();
    cluster.grant(TINA, POD, "shop/keys/a=encrypt").unwrap();
    assert!(cluster.apply(&late.txn).is_err());
    let again = cluster.decide_grant(BEN, POD, "bank/keys/a=encrypt").unwrap();
    cluster.apply(&again.txn).unwrap();
    assert_eq!((again.outcome.grants, cluster.grants_of(POD).len()), (vec![parse_grant("bank/keys/a=encrypt")], 2));
    let permit = cluster.try_permit_for(TINA, Some("shop".parse().unwrap())).unwrap();
    let mut seen = Vec::new();
    let mut after = None;
    for _ in 0..3 {
        let page = list_grants(&cluster.txn_ctx(), &permit, after, 1).unwrap();
        seen.extend(page.records.into_iter().flat_map(|record| record.grants));
        after = page.next;
    }
    seen.sort_by(|a, b| a.resource().cmp(&b.resource()));
    assert_eq!((seen, after), (["shop/keys/*=administer", "shop/keys/a=encrypt"].map(parse_grant).to_vec(), None));
}

#[test]
fn tenant_administrator_fills_a_quarter_of_a_grantee() {
    let mut cluster = TestCluster::with_teams();
    (0..GRANTS_OF_TENANT_MAX).for_each(|n| cluster.grant(TINA, POD, &format!("shop/keys/k{n}=encrypt")).unwrap());
    let refused = cluster.grant(TINA, POD, "shop/keys/more=encrypt");
    assert!(matches!(refused, Err(Error::InvalidRequest(InvalidRequest::TooMany(_)))));
    cluster.grant(ADMIN, POD, "shop/keys/more=encrypt").unwrap();
    cluster.grant(TINA, POD, "shop/keys/more=decrypt").unwrap();
    cluster.grant(BEN, POD, "bank/keys/more=encrypt").unwrap();
}

#[test]
fn team_cannot_give_rights_to_objects_to_the_clients_of_another() {
    for central in [POD, PODS] {
        let mut cluster = TestCluster::with_teams();
        assert!(is_failed_precondition(cluster.grant(BEN, PODS, "bank/objects/*=create")));
        cluster.grant(ADMIN, central, "shop/objects/*=create").unwrap();
        assert!(is_failed_precondition(cluster.grant(BEN, POD, "bank/objects/*=create")), "{central}");
        cluster.grant(BEN, "spiffe://example.org/ns/bank/sa/db", "bank/objects/*=create").unwrap();
        for grantee in [central, POD] {
            cluster.grant(TINA, grantee, "shop/objects/*=use").unwrap();
        }
        cluster.grant(ADMIN, POD, "bank/objects/*=create").unwrap();
    }
}

#[test]
fn revision_of_a_role_rises_when_its_last_grant_is_removed() {
    let mut cluster = TestCluster::with_teams();
    let kinds = RoleSet::from_kinds(&[RoleKind::Auditor, RoleKind::KeyUser]);
    let role = CallerRoles { grantee: USER.parse().unwrap(), kinds, grants: vec![parse_grant("shop/keys/a=decrypt")] };
    let mut drbg = cluster.fork_drbg();
    let permit = cluster.admin_permit(Cluster);
    let decision = set_role(&cluster.txn_ctx(), permit, role.clone(), TxnMetadata::default(), &mut drbg).unwrap();
    let before = cluster.apply(&decision.txn).unwrap();
    cluster.revoke(TINA, USER, "shop/keys/a=decrypt").unwrap();
    let (_, after) = crate::decide::read_roles_and_grants(&cluster.txn_ctx(), &role.grantee).unwrap().unwrap();
    assert!(after > before, "a SetRole that expects the old revision would give the right back");
}

#[test]
fn pods_cannot_take_all_places_for_calls_that_wait() {
    let mut cluster = TestCluster::with_teams();
    let policy = ApprovalPolicy::new(2, vec![Operation::UpdateKey]).unwrap();
    cluster.put_clear(RecordKey::singleton(Table::ApprovalPolicy), policy.to_bytes());
    let mut is_stored = |by: &str| match cluster.check_call(by, Operation::UpdateKey, None) {
        Ok(ApprovalVerdict::NeedsApproval(txn, _)) => cluster.apply(&txn).is_ok(),
        _ => false,
    };
    assert_eq!((0..300).take_while(|n| is_stored(&format!("{POD}{n}"))).count(), 192);
    assert!(is_stored(ADMIN));
}

#[test]
fn calls_on_roles_keep_the_rights_that_they_cannot_name() {
    let mut cluster = TestCluster::with_teams();
    cluster.grant(ADMIN, TINA, "bank/keys/a=reencrypt,encrypt").unwrap();
    cluster.replace_role(TINA, RoleKind::KeyUser, &["bank/keys/a=decrypt"]).unwrap();
    assert_eq!(cluster.grants_of(TINA), ["bank/keys/a=decrypt,reencrypt", "shop/keys/*=administer"].map(parse_grant));
    cluster.remove_role(TINA, RoleDeletion::RightsKnownToRoles).unwrap();
    assert_eq!(cluster.grants_of(TINA), ["bank/keys/a=reencrypt", "shop/keys/*=administer"].map(parse_grant));
    assert_eq!(cluster.remove_role(TINA, RoleDeletion::RightsKnownToRoles), Err(InvalidRequest::NotFound.into()));
    cluster.remove_role(TINA, RoleDeletion::Everything).unwrap();
    cluster.replace_role(BEN, RoleKind::Administrator, &[]).unwrap();
    assert_eq!((cluster.grants_of(TINA), cluster.grants_of(BEN)), (vec![], vec![]));
}

#[test]
fn new_grantees_and_prefixes_need_level_7_and_nothing_else_writes_its_table() {
    let mut cluster = TestCluster::new();
    cluster.put_clear(FeatureLevel::record_key(), FeatureLevel::SECURITY_KEYS.to_bytes());
    for (grantee, grant) in [(POD, "a/keys/b=encrypt"), (PODS, "a/keys/b=encrypt"), (USER, "a/keys/b*=encrypt")] {
        assert_eq!(
            cluster.replace_role(grantee, RoleKind::KeyUser, &[grant]),
            Err(InvalidRequest::NeedsUpgrade.into())
        );
    }
    cluster.remove_role(USER, RoleDeletion::Everything).unwrap();
    assert_eq!(cluster.count_live_records(Table::FormerName), 0);
}

#[test]
fn names_of_removed_grantees_and_prefixes_stay_known() {
    let mut cluster = TestCluster::with_teams();
    for _ in 0..2 {
        cluster.grant(TINA, PODS, "shop/keys/orders-*=encrypt").unwrap();
        cluster.revoke(TINA, PODS, "shop/keys/orders-*=encrypt").unwrap();
    }
    assert_eq!(cluster.count_live_records(Table::FormerName), 2);
    cluster.remove_role(BEN, RoleDeletion::Everything).unwrap();
    let names = list_auditable_names(&cluster.txn_ctx(), Some(RecordKey::singleton(Table::FormerName))).unwrap().names;
    let to_text = |name: &AuditableName| match name {
        AuditableName::Holder(grantee) => grantee.to_string(),
        AuditableName::Grant(grant) => subject::for_grant_scope(grant),
        _ => panic!("no other name was removed"),
    };
    let mut texts: Vec<String> = names.iter().map(to_text).collect();
    texts.sort();
    assert_eq!(texts, [BEN, PODS, "tenants/bank/keys/*", "tenants/shop/keys/orders-*"]);
}

#[test]
fn policy_on_set_role_holds_back_the_grants_of_cluster_administrators_only() {
    let mut cluster = TestCluster::with_teams();
    for (listed, waits) in [
        (vec![Operation::EnableKey], [false, false]),
        (vec![Operation::SetRole, Operation::DeleteRole], [true, false]),
        (vec![Operation::AddGrants], [true, true]),
    ] {
        let policy = ApprovalPolicy::new(2, listed).unwrap();
        cluster.put_clear(RecordKey::singleton(Table::ApprovalPolicy), policy.to_bytes());
        assert_eq!([ADMIN, TINA].map(|by| cluster.grant_waits(by).unwrap()), waits, "{policy:?}");
    }
}

#[test]
fn tenant_administrator_needs_a_security_key_and_loses_it_with_the_right() {
    let mut cluster = TestCluster::with_teams();
    let required = SecurityKeys { required: Some(cluster.now), keys: Vec::new() };
    cluster.put_clear(SecurityKeys::record_key(), required.to_bytes());
    assert_eq!(cluster.grant_waits(TINA), Err(ConfirmationRefused::NoKey.into()));

    let mut drbg = cluster.fork_drbg();
    let (public, _) = samples::keys_and_signatures().into_iter().next().unwrap();
    let holder = TINA.parse().unwrap();
    let added = add_security_key(
        &cluster.txn_ctx(),
        cluster.admin_permit(Cluster),
        &holder,
        &public,
        TxnMetadata::default(),
        &mut drbg,
    );
    cluster.apply(&added.unwrap().txn).unwrap();
    assert_eq!(cluster.grant_waits(TINA), Err(InvalidRequest::Unconfirmed.into()));

    let change = change_of(TINA, "shop/keys/*=administer");
    let permit = cluster.admin_permit("shop".parse().unwrap());
    let removal = remove_grants(&cluster.txn_ctx(), permit, &change, TxnMetadata::default(), &mut drbg).unwrap();
    let unconfirmed = cluster.check_call(ADMIN, Operation::RemoveGrants, Some(removal.txn)).err();
    assert_eq!(unconfirmed, Some(ConfirmationRefused::NoKey.into()));
    assert!(cluster.check_call(ADMIN, Operation::RemoveGrants, None).is_ok(), "other rights are taken without a key");

    cluster.grant(ADMIN, TINA, "bank/keys/*=administer").unwrap();
    for (tenant, keys_left) in [("shop", 1), ("bank", 0)] {
        cluster.revoke(ADMIN, TINA, &format!("{tenant}/keys/*=administer")).unwrap();
        assert_eq!(read_security_keys(&cluster.records).unwrap().keys.len(), keys_left);
    }
}

#[test]
fn refuses_new_names_of_a_team_above_the_limit_but_never_a_removal() {
    let mut cluster = TestCluster::with_teams();
    cluster.put_clear(FeatureLevel::record_key(), FeatureLevel::TENANT_COUNTS.to_bytes());
    let shop = "shop".parse().unwrap();
    let mut drbg = cluster.fork_drbg();
    let nearly_full = TenantPolicy { granted_names: GRANTED_NAMES_MAX - 3, ..Default::default() };
    let txn = {
        let txn_ctx = cluster.txn_ctx();
        let mut draft = TxnDraft::for_scheduled_change(&txn_ctx, Operation::UpdateTenant);
        draft.put_sealed(txn_ctx.keyring.tenant_policy_record_key(&shop), &nearly_full.to_bytes(), &mut drbg);
        draft.finish_into_decision(TxnMetadata::default(), &[], (), &mut drbg).txn
    };
    cluster.apply(&txn).unwrap();
    let is_refused =
        |result: Result<(), Error>| matches!(result, Err(Error::InvalidRequest(InvalidRequest::TooMany(_))));
    for _ in 0..2 {
        for grantee in [POD, PODS] {
            cluster.grant(TINA, grantee, "shop/keys/orders-*=encrypt").unwrap();
        }
        assert!(is_refused(cluster.grant(TINA, POD, "shop/keys/other=encrypt")));
        assert!(is_refused(cluster.grant(TINA, "spiffe://example.org/ns/shop/sa/new", "shop/keys/orders-*=encrypt")));
        for grantee in [POD, PODS] {
            cluster.revoke(TINA, grantee, "shop/keys/orders-*=encrypt").unwrap();
        }
        assert_eq!(cluster.count_live_records(Table::FormerName), 3);
    }
    cluster.grant(ADMIN, POD, "shop/keys/other=encrypt").unwrap();
    cluster.grant(BEN, POD, "bank/keys/other=encrypt").unwrap();
}
