//! Which callers come first when a listener is short of connections or requests, or the disk is short of space.

use crate::service::Service;
use claviger_core::name::IdentityKind;
use claviger_core::policy::{AccessRule, AllowedCallers, Caller, Operation};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// A workload without grants, or a denied certificate. A sealed node cannot read grants, so it puts every workload in this class.
    NoRights,
    /// Callers with rights. Claviger's own identities are in this class even without rights, because an issuer's refresher needs no
    /// rights. This is safe, because a service mesh cannot issue certificates for those identities.
    Normal,
    /// Callers with a cluster role. They must be able to seal and open the node during a flood of requests.
    ClusterRole,
}

impl Service {
    /// Returns true if the call is served while the disk has only its reserve left. This authorizes nothing.
    pub(super) fn may_use_disk_reserve(&self, caller: &Caller, operation: Operation) -> bool {
        use AllowedCallers::{KeyUsers, ObjectUsers, ReEncrypters, Users};

        let Some(rule) = AccessRule::for_operation(operation) else { return false };
        let uses_key = matches!(rule.callers, Users(_) | ReEncrypters | KeyUsers | ObjectUsers(_));
        // Calls that need no right either ask for the status or carry a share, so anyone may use the reserve for them. `SetIssuerKeys` is
        // excluded, because its caller, an issuer's refresher, is a program that writes.
        let is_for_anyone = rule.needs_no_right() && operation != Operation::SetIssuerKeys;

        !uses_key && (is_for_anyone || self.priority_of(caller) == Priority::ClusterRole)
    }

    /// Uses this node's local records, so it needs no quorum. This authorizes nothing.
    pub fn priority_of(&self, caller: &Caller) -> Priority {
        let view = self.ledger.view();
        let opened = self.seal.unsealed_keys().ok();
        let rights = self.authorizer.rights_of(caller, &view, opened.as_deref());
        let Some(rights) = rights.ok().filter(|rights| rights.barred_reason().is_none()) else {
            return Priority::NoRights;
        };

        let kind = caller.id().as_identity().map(|identity| identity.kind);
        // Custodians consent to a restore before the node has a record of them.
        let may_consent = kind == Some(IdentityKind::Custodian) && view.newest_config().is_none();

        if rights.has_cluster_role() || may_consent {
            Priority::ClusterRole
        } else if kind.is_some() || rights.has_any_rights() {
            Priority::Normal
        } else {
            Priority::NoRights
        }
    }
}
