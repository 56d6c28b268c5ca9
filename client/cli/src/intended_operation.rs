//! Finds the main operation of a command, for use in error messages. Some commands read something first. If that read is denied, the
//! node's error names the right for the read instead of the right that the command needs.

use crate::args::Verb;
use crate::commands::custody::{custodian, key_slots};
use crate::commands::{approval, key, object, operator, security_key};
use claviger_core::policy::Operation;

/// Returns the command's main operation. Returns None if the command's first call already needs the same right as the whole command.
pub fn for_verb(verb: &Verb) -> Option<Operation> {
    Some(match verb {
        Verb::Key(key::KeyVerb::Import(_) | key::KeyVerb::ImportTransit(_)) => Operation::ImportKey,
        Verb::Key(key::KeyVerb::Attach(_)) => Operation::AttachKey,
        Verb::Key(key::KeyVerb::ConfirmBackup(_)) => Operation::ConfirmHsmBackup,
        Verb::Key(key::KeyVerb::Destroy(_)) => Operation::DestroyKeyVersion,
        Verb::Key(key::KeyVerb::Restore(_)) => Operation::RestoreKeyVersion,
        Verb::Key(key::KeyVerb::Enable(_)) => Operation::EnableKey,
        Verb::Key(key::KeyVerb::Disable(_)) => Operation::DisableKey,
        Verb::Sign(_) => Operation::Sign,
        Verb::Verify(_) => Operation::Verify,
        Verb::Decapsulate(_) => Operation::Decapsulate,
        Verb::Object(object::ObjectVerb::Export(_)) => Operation::ExportObject,
        Verb::Object(object::ObjectVerb::Revoke(_)) => Operation::RevokeObject,
        Verb::Object(object::ObjectVerb::Destroy(_)) => Operation::DestroyObject,
        Verb::Object(object::ObjectVerb::Restore(_)) => Operation::RestoreObject,
        Verb::Approval(approval::ApprovalVerb::Sign(_)) => Operation::ApproveRequest,
        Verb::Approval(approval::ApprovalVerb::Policy(args)) if args.is_change() => Operation::SetApprovalPolicy,
        Verb::SecurityKey(security_key::SecurityKeyVerb::Remove { .. }) => Operation::RemoveSecurityKey,
        Verb::SecurityKey(security_key::SecurityKeyVerb::Require { .. }) => Operation::SetSecurityKeyPolicy,
        Verb::Operator(operator::OperatorVerb::Slot(key_slots::SlotVerb::Remove(_))) => Operation::RemoveSlot,
        Verb::Operator(operator::OperatorVerb::Refresh(_) | operator::OperatorVerb::Rekey(_)) => {
            Operation::BeginResharing
        }
        Verb::Custodian(custodian::CustodianVerb::Offer(_)) => Operation::OfferShare,
        Verb::Custodian(custodian::CustodianVerb::Rehearse(_)) => Operation::ProveShare,
        _ => return None,
    })
}
