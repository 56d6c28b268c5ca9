//! The call that a command exists to make. Some commands read first; a denial of that read would name the wrong right.

use crate::args::Verb;
use crate::{approval, custodian, key, object, operator, role, security_key, slots};
use claviger_core::policy::Operation;

/// None if the command needs no other right than its first call.
pub fn of(verb: &Verb) -> Option<Operation> {
    Some(match verb {
        Verb::Role(role::Verb::Grant(_) | role::Verb::Revoke(_) | role::Verb::Set(_)) => Operation::SetRole,
        Verb::Key(key::Verb::Import(_)) => Operation::ImportKey,
        Verb::Key(key::Verb::Destroy(_)) => Operation::DestroyKeyVersion,
        Verb::Sign(_) => Operation::Sign,
        Verb::Verify(_) => Operation::Verify,
        Verb::Decapsulate(_) => Operation::Decapsulate,
        Verb::Object(object::Verb::Export(_)) => Operation::ExportObject,
        Verb::Object(object::Verb::Revoke(_)) => Operation::RevokeObject,
        Verb::Object(object::Verb::Destroy(_)) => Operation::DestroyObject,
        Verb::Object(object::Verb::Restore(_)) => Operation::RestoreObject,
        Verb::Approval(approval::Verb::Sign(_)) => Operation::ApproveRequest,
        Verb::SecurityKey(security_key::Verb::Remove { .. }) => Operation::RemoveSecurityKey,
        Verb::SecurityKey(security_key::Verb::Require { .. }) => Operation::SetSecurityKeyPolicy,
        Verb::Operator(operator::Verb::Slot(slots::Verb::Remove(_))) => Operation::RemoveSlot,
        Verb::Operator(operator::Verb::Refresh(_) | operator::Verb::Rekey(_)) => Operation::BeginResharing,
        Verb::Custodian(custodian::Verb::Offer(_)) => Operation::OfferShare,
        Verb::Custodian(custodian::Verb::Rehearse(_)) => Operation::ProveShare,
        _ => return None,
    })
}
