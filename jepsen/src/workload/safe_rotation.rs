//! The workload `safe-rotation`: rotates keys under the rule `rotate_after_backup`, and encrypts with them all the time.

use super::context::{WorkloadContext, classify_client_result, create_key_request, key_name};
use super::{PLAINTEXT, Workload};
use crate::history::{ClientKind, Operation};
use crate::nemesis::Nemesis;
use crate::nemesis::schedule::Schedule;
use claviger_client::{Client, message, v1};
use claviger_harness::{ErrorContext, HarnessError, Result};
use futures_util::future::{try_join, try_join_all};

pub const KEYS: [&str; 3] = ["safe-1", "safe-2", "safe-3"];
const ROTATION_PERIOD_MS: u64 = 2_000;
const ENCRYPTION_PERIOD_MS: u64 = 500;

/// Refuses a run in which the rule would disturb another workload, or promises nothing.
pub fn check_run_is_suitable(workloads: &[Workload], schedule: &Schedule) -> Result<()> {
    let rotating = [Workload::Register, Workload::Durable, Workload::Once, Workload::Irreversible];
    if workloads.iter().any(|workload| rotating.contains(workload)) {
        return Err(HarnessError::new(
            "safe-rotation makes all rotations wait; leave out register, durable, once and irreversible",
        ));
    }

    let has = |nemesis| schedule.nemeses.contains(&nemesis);
    let recovers_from_copy = has(Nemesis::RecoveryBackup) || (has(Nemesis::Recovery) && schedule.topology.regions == 2);
    if !recovers_from_copy || has(Nemesis::Upgrade) {
        return Err(HarnessError::new(
            "safe-rotation needs the nemesis recovery-backup, or recovery with two regions, and no upgrade",
        ));
    }
    Ok(())
}

pub(super) async fn set_up(administrator: &Client) -> Result<()> {
    for key in KEYS {
        administrator.create_key(create_key_request(key, 0)).await.context(format!("creating the key {key}"))?;
    }

    let request = message!(v1::UpdateKeyPolicyRequest { rotate_after_backup: Some(true) });
    administrator.update_key_policy(request).await.map(drop).context("turning on rotate_after_backup")
}

pub(super) async fn run(context: &WorkloadContext) -> Result<()> {
    let tasks = KEYS.map(|key| try_join(keep_rotating(context, key), keep_encrypting(context, key)));
    try_join_all(tasks).await.map(drop)
}

async fn keep_rotating(context: &WorkloadContext, key: &str) -> Result<()> {
    let keeper = context.library_client(&context.run.keeper, &context.all_addresses())?;
    let mut ticker = context.ticker(ROTATION_PERIOD_MS);
    while ticker.tick().await {
        // The nodes may finish a refused rotation later. The ciphertexts show which rotations have happened.
        keeper.rotate_key(&key_name(key)).await.ok();
    }
    Ok(())
}

async fn keep_encrypting(context: &WorkloadContext, key: &str) -> Result<()> {
    let service = context.library_client(&context.run.services[0], &context.all_addresses())?;
    let mut ticker = context.ticker(ENCRYPTION_PERIOD_MS);
    while ticker.tick().await {
        let call = context.begin_call(ClientKind::SafeRotation, Operation::Encrypt, key);
        let result = service.encrypt(&key_name(key), PLAINTEXT, &[]).await;
        context.finish_call(call, classify_client_result(result))?;
    }
    Ok(())
}
