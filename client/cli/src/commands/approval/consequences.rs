//! Tells custodians about consequences of a call that its fields do not show.

use crate::commands::credential;
use crate::key_rules;
use claviger_client::v1;
use claviger_core::policy::Operation;
use prost::Message;

/// Returns a note for custodians about the consequences of a call that are not obvious from the call's fields.
pub fn consequences_note(operation: Operation, body: &[u8]) -> String {
    let note = match operation {
        Operation::CreateCredential => {
            return format!("\n({})", credential::explain_request(&Message::decode(body).unwrap_or_default()));
        }
        Operation::SetIssuer => {
            return format!("\n({})", credential::issuer::explain_request(&Message::decode(body).unwrap_or_default()));
        }
        Operation::UpdateKeyPolicy => {
            return format!("\n({})", key_rules::explain_request(&Message::decode(body).unwrap_or_default()));
        }
        Operation::SetRole if gives_administrator_role(body) => {
            "\n(An administrator can disable every key, and can let any program use any key. Check who has a certificate with this identity.)"
        }
        Operation::AllowCertificate => {
            "\n(key_hash may stand for a certificate or for a credential. `claviger role denied` names a credential to administrators and auditors.)"
        }
        Operation::ImportKey => {
            "\n(The requester may know this key, and so read or forge what it protects. wrapped_key is only a fingerprint.)"
        }
        Operation::AttachKey => {
            "\n(Programs with rights on this name can then use this object of the HSM. The cluster cannot know who made \
             the object, or whether a copy exists elsewhere.)"
        }
        Operation::AddGrants => {
            "\n(A `*` stands for all workloads or keys whose names begin with that prefix, including future ones. With RIGHT_ADMINISTER the grantee can \
             let any program use the tenant's keys.)"
        }
        Operation::ExportKeyVersion => {
            "\n(Anyone with the private key that matches public_key gets this key version permanently. Disabling or destroying the version here does not affect their copy.)"
        }
        Operation::AddSlot => {
            "\n(From then on this node opens without custodians: through its HSM, or through a program that its configuration names. \
             Ask the node's operator which of the two it uses, and who else can use that key.)"
        }
        Operation::RequireSlots => {
            "\n(BOTH: from then on the cluster opens only with custodians and an HSM together. If the last HSM with a slot is lost, everything is lost, \
             however many shares there are. EITHER: custodians open it without an HSM, and each HSM with a slot opens its node without custodians.)"
        }
        Operation::ReplaceSecurityKeys => {
            "\n(An attacker who has stolen the certificate would ask for exactly this. Approve it only if this administrator has read out the fingerprint to you.)"
        }
        Operation::SetSecurityKeyPolicy => {
            "\n(From then on a certificate alone is enough for every dangerous call. An attacker with a stolen certificate would ask for exactly this.)"
        }
        Operation::ConsentToResharing => {
            "\n(From then on only the new shares with this digest open the cluster, although the holders named here \
             have not proven theirs. Approve it only if the old shares are gone and you still have your new one.)"
        }
        _ => "",
    };

    note.to_owned()
}

fn gives_administrator_role(body: &[u8]) -> bool {
    let role = v1::SetRoleRequest::decode(body).unwrap_or_default().role.unwrap_or_default();
    role.kinds().any(|kind| kind == v1::RoleKind::Administrator)
}
