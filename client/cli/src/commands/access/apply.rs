//! Runs the steps of a plan. A step that fails or waits holds back only the steps that depend on it.

use super::step::{Change, Step};
use crate::commands::key::warn_to_back_up;
use crate::failure::Failure;
use crate::key_rules;
use crate::rights::to_proto_grants;
use claviger_client::{Client, Error, message, v1};
use claviger_core::error::InvalidRequestKind;

pub enum Outcome {
    Done,
    /// The step waits for custodians to approve it. Holds the number of the approval request.
    Waiting(String),
    /// The step was skipped, because an earlier step that it needs is not done.
    HeldBack,
    NeedsClusterAdministrator,
    Conflict,
    Failed(Failure),
    /// The cluster stopped answering before this step.
    NotTried,
}

/// Refuses a plan that revokes the caller's own rights. The caller could neither undo the revocation nor finish the plan.
pub fn refuse_to_revoke_own_rights(steps: &[Step], caller: &str) -> Result<(), Failure> {
    let is_own = |step: &&Step| matches!(&step.change, Change::Revoke(change) if change.grantee == caller);
    let Some(step) = steps.iter().find(is_own) else { return Ok(()) };

    Err(Failure::new(format!(
        "{}: nothing was changed, because the file takes away your own right: it would {}",
        step.location, step.description
    ))
    .with_next_step("keep the right in the file, or let a cluster administrator apply it"))
}

/// Runs the steps in order, and returns one outcome for each step.
pub async fn run_steps(
    steps: &[Step],
    is_cluster_administrator: bool,
    mut send: impl AsyncFnMut(&Step) -> Result<(), Error>,
) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    let mut unfinished: Vec<&Step> = Vec::new();
    let mut is_cluster_away = false;
    let mut lacks_security_key = false;

    for step in steps {
        let outcome = if is_cluster_away {
            Outcome::NotTried
        } else if matches!(step.change, Change::Conflict | Change::MovedSubject(_)) {
            Outcome::Conflict
        } else if step.change.needs_cluster_administrator() && !is_cluster_administrator {
            Outcome::NeedsClusterAdministrator
        } else if (lacks_security_key && matches!(step.change, Change::Revoke(_)))
            || unfinished.iter().any(|earlier| earlier.tenant == step.tenant && step.change.depends_on(&earlier.change))
        {
            Outcome::HeldBack
        } else {
            match send(step).await {
                Ok(()) => Outcome::Done,
                Err(error) => match error.approval_request() {
                    Some(number) => Outcome::Waiting(number),
                    None => Outcome::Failed(error.into()),
                },
            }
        };

        is_cluster_away |= matches!(&outcome, Outcome::Failed(failure) if failure.is_transient);
        // If a grant failed because the caller has no security key, hold back all later revocations. They need no security key, so they
        // would succeed. If the file moves a right to another identity, the old identity would lose it, but the new one would not get it.
        lacks_security_key |= matches!((&step.change, &outcome), (Change::Grant(_), Outcome::Failed(failure)) if needs_security_key(failure));
        if !matches!(outcome, Outcome::Done) {
            unfinished.push(step);
        }
        outcomes.push(outcome);
    }
    outcomes
}

fn needs_security_key(failure: &Failure) -> bool {
    &*failure.reason == InvalidRequestKind::Unconfirmed.as_str()
}

pub async fn send(client: &Client, step: &Step) -> Result<(), Error> {
    let tenant = step.tenant.clone();
    match &step.change {
        Change::SetRules(rules) => {
            client.update_key_policy(key_rules::to_request(Some(&tenant), rules)).await.map(drop)
        }
        Change::UpdateTenant(request) => client.update_tenant(request.clone()).await.map(drop),
        Change::SetObjectQuota(most) => {
            let parent = format!("tenants/{tenant}");
            let request = v1::SetObjectQuotaRequest { parent, objects_max: *most, ..Default::default() };
            client.set_object_quota(request).await.map(drop)
        }
        Change::CreateKey(request, v1::ProtectionLevel::Hsm) => {
            let protection_level = v1::ProtectionLevel::Hsm.into();
            let request = message!(v1::CreateKeyWithOptionsRequest { key: Some(request.clone()), protection_level });
            client.create_key_with_options(request).await.map(|created| warn_to_back_up(created.key.as_ref()))
        }
        Change::CreateKey(request, _) => client.create_key(request.clone()).await.map(drop),
        Change::PrepareKey(name) => client.prepare_key_version(name).await.map(drop),
        Change::UpdateKey(request) => client.update_key(request.clone()).await.map(drop),
        Change::AddSubject(request) => client.create_credential(request.clone()).await.map(drop),
        Change::Grant(change) => {
            let grantee = change.grantee.clone();
            let grants = to_proto_grants(&change.rights);
            let request = v1::AddGrantsRequest { tenant, grantee, grants, ..Default::default() };
            client.add_grants(request).await.map(drop)
        }
        Change::Revoke(change) => {
            let grantee = change.grantee.clone();
            let grants = to_proto_grants(&change.rights);
            let request = v1::RemoveGrantsRequest { tenant, grantee, grants, ..Default::default() };
            client.remove_grants(request).await.map(drop)
        }
        Change::Conflict | Change::MovedSubject(_) => Ok(()),
    }
}
