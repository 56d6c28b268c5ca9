//! Raises the cluster's feature level once all members support the next level.

use super::TxnContext;
use super::approvals::{POLICY_KEY, read_approval_policy};
use super::draft::build_background_txn;
use super::members::read_member_list;
use crate::codec::Canonical;
use crate::drbg::Drbg;
use crate::error::InternalError;
use crate::feature_level::FeatureLevel;
use crate::record::{RecordKey, Table};
use crate::txn::{Precondition, Put, Txn};

/// Raises the feature level to `to`. Every member in the member list of epoch `member_list_epoch` must support that level. Returns
/// None if the cluster already has the level. Also returns None if the member list has changed, because a new member may not
/// support the level.
///
/// When the cluster reaches the level that adds credentials, the approval policy is extended to cover them.
pub fn raise_feature_level(
    txn_ctx: &TxnContext<'_>,
    to: FeatureLevel,
    member_list_epoch: u64,
    drbg: &mut Drbg,
) -> Result<Option<Txn>, InternalError> {
    if FeatureLevel::from_view(txn_ctx.view) >= to || read_member_list(txn_ctx.view)?.epoch != member_list_epoch {
        return Ok(None);
    }

    let members = RecordKey::singleton(Table::MemberList);
    let mut preconditions = vec![Precondition::Exact(members, txn_ctx.view.version(&members))];
    let mut puts = vec![Put { key: FeatureLevel::record_key(), value: to.to_bytes() }];

    if FeatureLevel::from_view(txn_ctx.view) < FeatureLevel::CREDENTIALS && to >= FeatureLevel::CREDENTIALS {
        preconditions.push(Precondition::Exact(POLICY_KEY(), txn_ctx.view.version(&POLICY_KEY())));
        let policy = read_approval_policy(txn_ctx)?.map(|policy| policy.with_credential_operations());
        puts.extend(policy.map(|policy| Put { key: POLICY_KEY(), value: policy.to_bytes() }));
    }

    Ok(Some(build_background_txn(txn_ctx, preconditions, puts, Vec::new(), drbg)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::test_cluster::TestCluster;
    use crate::txn::Conflict;

    #[test]
    fn feature_level_rises_once_and_only_if_member_list_is_unchanged() {
        let mut cluster = TestCluster::new();
        let epoch = read_member_list(&cluster.records).unwrap().epoch;
        let raise = |cluster: &mut TestCluster, to, seen| {
            let mut drbg = cluster.fork_drbg();
            raise_feature_level(&cluster.txn_ctx(), to, seen, &mut drbg).unwrap()
        };
        assert_eq!(FeatureLevel::from_view(&cluster.records), FeatureLevel::FIRST);
        assert!(raise(&mut cluster, FeatureLevel(2), epoch + 1).is_none(), "those are other members");
        assert!(raise(&mut cluster, FeatureLevel::FIRST, epoch).is_none());
        let first = raise(&mut cluster, FeatureLevel(2), epoch);
        let late = raise(&mut cluster, FeatureLevel(2), epoch);
        cluster.apply(&first.unwrap()).unwrap();
        assert_eq!(FeatureLevel::from_view(&cluster.records), FeatureLevel(2));
        assert!(raise(&mut cluster, FeatureLevel(2), epoch).is_none());
        assert!(matches!(cluster.apply(&late.unwrap()), Err(Conflict::Record(..))));
    }
}
