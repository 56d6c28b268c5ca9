//! An administrator who revokes and restores the rights of the clients.

use crate::api::ApiCall;
use crate::invariants::revocation::RightsChange;
use crate::prng::Prng;
use crate::simulation::Simulation;
use claviger_core::decide::CallerRoles;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::policy::{KeyGrant, KeySelector, Operation, RoleKind, RoleSet, UseSet};
use claviger_server::service::{DeleteRoleRequest, SetRoleRequest};
use std::sync::Arc;
use std::time::Duration;

/// Repeatedly revokes the rights of a random client, and restores them.
pub async fn run_revocation_workload(sim: Arc<Simulation>) {
    let prng = sim.new_prng_for_purpose("rights");
    while !sim.is_load_over() {
        tokio::time::sleep(Duration::from_millis(prng.in_range(10_000..60_000))).await;
        let client = prng.in_range(0..sim.clients.len() as u64);
        try_grant_or_revoke_rights(&sim, client, false, &prng).await;
        tokio::time::sleep(Duration::from_millis(prng.in_range(500..15_000))).await;
        while !try_grant_or_revoke_rights(&sim, client, true, &prng).await {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Makes one attempt to grant or revoke a client's rights. Returns true if it was acknowledged.
async fn try_grant_or_revoke_rights(sim: &Arc<Simulation>, client: u64, granted: bool, prng: &Prng) -> bool {
    let invoked = sim.trace.next_unique_timestamp();
    let identity = sim.clients[client as usize].identity().clone();
    let operation = if granted { Operation::SetRole } else { Operation::DeleteRole };
    let timeout = Duration::from_secs(90);
    let call = ApiCall { cluster: &sim.cluster, principal: &sim.root, operation, timeout, prng };
    let node = *prng.pick(&sim.cluster.node_ids()).expect("a cluster has nodes");
    let result = call.run_on_node(node, move |process, ctx| {
        Box::pin(async move {
            let service = process.node.service();
            if !granted {
                let request = DeleteRoleRequest { grantee: identity.into(), expected: None, idempotency_key: None };
                return service.delete_role(ctx, request).await;
            }
            let grant = KeyGrant {
                tenant: "acme".parse()?,
                keys: KeySelector::All,
                uses: UseSet::from_encrypt_decrypt(true, true),
            };
            let role = CallerRoles {
                grantee: identity.into(),
                kinds: RoleSet::from_kinds(&[RoleKind::KeyUser]),
                grants: vec![grant],
            };
            service
                .set_role(ctx, SetRoleRequest { role, expected: None, idempotency_key: None })
                .await
                .map(|(_, version)| version)
        })
    });
    let result = result.await;
    let had_no_effect =
        matches!(result.answer, Some(Err(Error::Unavailable(UnavailableReason::Sealed | UnavailableReason::NoQuorum))))
            || result.received.is_none();
    let done = matches!(result.answer, Some(Ok(_)));
    if !had_no_effect {
        let stopped_waiting = sim.trace.next_unique_timestamp();
        let completed = done.then_some(stopped_waiting);
        sim.trace.log_and_keep_for_report(
            100 + client,
            &format!("set rights to granted={granted}: {}", if done { "done" } else { "unknown" }),
        );
        for key in sim.key_numbers_of_client(client) {
            sim.record_rights_change(RightsChange {
                client,
                key,
                granted,
                began: invoked,
                ended: completed,
                left: stopped_waiting,
            });
        }
    }
    done
}
