//! The workload `cut-off`: encrypts through Transit at every node, with the keys that the nemesis `cut-off` keeps or revokes.

use super::Workload;
use super::context::{WorkloadContext, create_key_request, key_name};
use super::revocation::encrypt_within;
use crate::history::{Call, ClientKind, Operation};
use crate::nemesis::Nemesis;
use crate::run_folder::LabNode;
use claviger_client::{Client, message, v1};
use claviger_harness::{ErrorContext, HarnessError, Result};
use futures_util::future::try_join_all;
use std::time::Duration;

pub const KEPT_KEY: &str = "kept";
pub const DISABLED_BEFORE_CUT: &str = "disabled-before-cut";
pub const DISABLED_DURING_CUT: &str = "disabled-during-cut";
pub const FORBIDDEN_DURING_CUT: &str = "forbidden-during-cut";
const KEYS: [&str; 4] = [KEPT_KEY, DISABLED_BEFORE_CUT, DISABLED_DURING_CUT, FORBIDDEN_DURING_CUT];

const CALL_PERIOD_MS: u64 = 300;
/// A call waits for a few seconds while its node finds out that it is cut off.
const DEADLINE: Duration = Duration::from_secs(10);

/// The other workloads' checkers do not know the rule `serve_cut_off`, and would report the old answers that it allows.
pub fn check_run_is_suitable(workloads: &[Workload], nemeses: &[Nemesis]) -> Result<()> {
    let is_named = workloads.contains(&Workload::CutOff) || nemeses.contains(&Nemesis::CutOff);
    if is_named && (workloads != [Workload::CutOff] || nemeses != [Nemesis::CutOff]) {
        return Err(HarnessError::new(
            "the workload cut-off and the nemesis cut-off run only together; name no others",
        ));
    }
    Ok(())
}

pub(super) async fn set_up(administrator: &Client, grantee: &str) -> Result<()> {
    for key in KEYS {
        administrator.create_key(create_key_request(key, 0)).await.context(format!("creating the key {key}"))?;
    }

    let grants =
        KEYS.map(|key| message!(v1::Grant { resource: key_name(key), rights: vec![v1::Right::Encrypt.into()] }));
    let request =
        message!(v1::AddGrantsRequest { tenant: "default".into(), grantee: grantee.into(), grants: grants.into() });
    administrator.add_grants(request).await.map(drop).context("granting the keys")
}

pub(super) async fn run(context: &WorkloadContext) -> Result<()> {
    let tasks = context.run.nodes.iter().flat_map(|node| KEYS.map(|key| keep_encrypting(context, node, key)));
    try_join_all(tasks).await.map(drop)
}

async fn keep_encrypting(context: &WorkloadContext, node: &LabNode, key: &str) -> Result<()> {
    let mut ticker = context.ticker(CALL_PERIOD_MS);
    let mut connection = None;

    while ticker.tick().await {
        let call = context.begin_call(ClientKind::CutOff, Operation::Encrypt, key);
        let result = encrypt_within(DEADLINE, context, node, &mut connection, key).await;
        context.finish_call(Call { node: Some(node.id), allow_stale_ms: node.allow_stale_ms(), ..call }, result)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workload_and_nemesis_run_only_with_each_other() {
        assert!(check_run_is_suitable(&[Workload::CutOff], &[Nemesis::CutOff]).is_ok());
        assert!(check_run_is_suitable(&[Workload::Truth], &[Nemesis::Seal]).is_ok());

        assert!(check_run_is_suitable(&[Workload::CutOff], &[]).is_err());
        assert!(check_run_is_suitable(&[Workload::Truth, Workload::CutOff], &[Nemesis::CutOff]).is_err());
        assert!(check_run_is_suitable(&[Workload::Truth], &[Nemesis::CutOff]).is_err());
    }
}
