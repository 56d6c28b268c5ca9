//! Describes the rules of the authorization matrix in words, to tell a denied caller what is missing.

use super::matrix::{AccessRule, AllowedCallers};
use super::operation::Operation;
use super::role::RoleKind;

const FOUNDER: &str = "an identity that `[founders]` names in the node's configuration";

/// Describes the right or role that a call needs. The result is meant to follow the words "that needs" in a message.
pub fn describe_required_right(operation: Operation) -> String {
    let Some(rule) = AccessRule::for_operation(operation) else { return "a rule that this release lacks".to_owned() };

    match (operation, rule.callers) {
        (_, AllowedCallers::ReEncrypters) => {
            "the right `decrypt` to the old key and `encrypt` to the new one, or `reencrypt` if key and context stay the same"
                .to_owned()
        }
        (Operation::AddGrants | Operation::RemoveGrants, _) => {
            "the role `administrator`; the right `administer` to the tenant is enough for all rights except `administer`"
                .to_owned()
        }
        // Every caller may sign for new shares. The administrator role is needed only to finish the resharing while some proofs are
        // missing.
        (Operation::ConsentToResharing, _) => describe_roles(&[RoleKind::Administrator]),
        // Do not mention custodians here, because they may use this call only to appoint an administrator.
        (Operation::SetRole, _) => describe_roles(&[RoleKind::Administrator]),
        (Operation::SetIssuerKeys, _) => "the certificate of that issuer's refresher".to_owned(),
        (_, AllowedCallers::Anyone | AllowedCallers::AnyCertificateOrToken) => "a certificate that is not denied".to_owned(),
        (_, AllowedCallers::AnyToken) => "a token, sent to a port that accepts tokens".to_owned(),
        (_, AllowedCallers::Founders) => FOUNDER.to_owned(),
        (_, AllowedCallers::ClusterRoles(kinds)) => describe_roles(kinds),
        (_, AllowedCallers::ClusterRolesAndFounders(kinds)) => {
            format!("{}; on a node without a cluster, {FOUNDER}", describe_roles(kinds))
        }
        (_, AllowedCallers::ClusterRolesAndTenantAdministrators(kinds)) => {
            format!("{}, or the right `administer` to the tenant", describe_roles(kinds))
        }
        (_, AllowedCallers::ClusterRolesAndRequesters(kinds)) => {
            format!("{}; for one's own calls, the right `administer` to a tenant", describe_roles(kinds))
        }
        (Operation::ListKeys | Operation::ListAliases, AllowedCallers::ClusterRolesAndKeyUsers(kinds)) => {
            format!("any right to a key of the tenant, or {}", describe_roles(kinds))
        }
        (_, AllowedCallers::ClusterRolesAndKeyUsers(kinds)) => {
            format!("any right to the key, or {}", describe_roles(kinds))
        }
        (_, AllowedCallers::Users(usage)) => format!("the right `{}` to the key", usage.as_str()),
        (_, AllowedCallers::KeyUsers) => "a right to at least one key".to_owned(),
        (_, AllowedCallers::KeyManagers) => {
            format!("the right `manage` to the key, or {}", describe_roles(&[RoleKind::Administrator]))
        }
        (_, AllowedCallers::ManagersOfAllKeys) => {
            "the right `manage` to all keys of the tenant, or the role `administrator`; a program that may decrypt or sign with the \
             alias's new key needs that right to all keys too"
                .to_owned()
        }
        (_, AllowedCallers::ObjectUsers(usage)) => format!("the right `{}` to the tenant's objects", usage.as_str()),
        (_, AllowedCallers::ObjectRevokers) => {
            format!("the right `destroy` to the tenant's objects, or {}", describe_roles(&[RoleKind::Administrator]))
        }
        (_, AllowedCallers::ObjectReaders) => {
            format!(
                "any right to the tenant's objects, or {}",
                describe_roles(&[RoleKind::Administrator, RoleKind::Auditor])
            )
        }
    }
}

fn describe_roles(kinds: &[RoleKind]) -> String {
    let words: Vec<String> = kinds.iter().map(|kind| format!("`{}`", kind.as_str())).collect();
    match words.split_last() {
        Some((last, others)) if !others.is_empty() => format!("the role {} or {last}", others.join(", ")),
        _ => format!("the role {}", words.concat()),
    }
}
