//! During a migration, a tenant can share its keys with the old Vault server. This module keeps the tenant's data readable there.
//!
//! The old server never learns of a key or a version that is created here. It could later create its own key or version under the
//! same name, and then neither server could read the other's data.

use super::TxnContext;
use super::draft::TxnDraft;
use super::tenants::read_tenant_policy;
use crate::algorithm::Algorithm;
use crate::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use crate::keys::key::{KeyRecord, TransitMove};
use crate::name::Segment;

const NO_NEW_KEY: InvalidRequest = InvalidRequest::FailedPrecondition(
    "the key does not exist, and this tenant is shared with the old server, which could not read a key created here; create the key \
     there with exportable=true and repeat `claviger key import-transit MOUNT --yes`, or, once no program uses the old server, run \
     `claviger key policy --tenant TENANT --shared-with-old-server=false`",
);
const NO_NEW_VERSION: InvalidRequest = InvalidRequest::FailedPrecondition(
    "this key cannot rotate, because its tenant is shared with the old server, which could not read a version created here; rotate the \
     key there and repeat `claviger key import-transit MOUNT --yes`, or, once no program uses the old server, run `claviger key policy \
     --tenant TENANT --shared-with-old-server=false`",
);

/// Checks that the tenant's migration state allows a new key. `assumed` is the migration state that the Transit API assumed when it
/// chose the algorithm. It is None for the other APIs.
///
/// The caller's transaction must have a precondition on the tenant's policy.
pub(super) fn check_may_create_key(
    txn_ctx: &TxnContext<'_>,
    tenant: &Segment,
    algorithm: Algorithm,
    assumed: Option<TransitMove>,
) -> Result<(), Error> {
    let Some(assumed) = assumed else { return Ok(()) };

    let has_vault_format = assumed != TransitMove::None;
    match read_tenant_policy(txn_ctx, tenant)?.transit_move {
        TransitMove::Shared => Err(NO_NEW_KEY.into()),
        TransitMove::Finished if has_vault_format => Ok(()),
        TransitMove::None if !algorithm.is_transit() => Ok(()),
        // The node chose the algorithm from stale records. The client's retry will see newer records.
        TransitMove::Finished | TransitMove::None => Err(UnavailableReason::Contended.into()),
    }
}

/// True if Vault may also hold this key. That includes signing keys that were generated here, because rolling back the migration
/// copies them to Vault.
fn may_exist_in_vault(key: &KeyRecord) -> bool {
    key.algorithm.exists_in_vault() && !key.is_in_hsm()
}

/// True if the old server may also serve this key.
pub(super) fn is_shared_key(txn_ctx: &TxnContext<'_>, key: &KeyRecord) -> Result<bool, InternalError> {
    Ok(may_exist_in_vault(key) && read_tenant_policy(txn_ctx, &key.name.tenant)?.transit_move == TransitMove::Shared)
}

/// Refuses to rotate a key that is shared with the old server. Also adds a precondition, so that the transaction fails if the tenant
/// becomes shared in the meantime.
pub(super) fn check_may_rotate(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    key: &KeyRecord,
) -> Result<(), Error> {
    if may_exist_in_vault(key) {
        draft.require_unchanged(&txn_ctx.keyring.tenant_policy_record_key(&key.name.tenant));
    }
    if is_shared_key(txn_ctx, key)? { Err(NO_NEW_VERSION.into()) } else { Ok(()) }
}
