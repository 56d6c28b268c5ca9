//! The rules of the matrix in words, for denied callers.

use super::matrix::{Rule, Who};
use super::operation::Operation;
use super::role::RoleKind;

const FOUNDER: &str = "an identity that `[founders]` names in the node's configuration";

/// The right or role that a call needs. Completes "that needs".
pub fn requirement(operation: Operation) -> String {
    let Some(rule) = Rule::of(operation) else { return "a rule that this release lacks".to_owned() };
    match (operation, rule.who) {
        (Operation::ReEncrypt, _) => "the right `decrypt` to the old key and `encrypt` to the new one".to_owned(),
        // Every caller may sign for new shares; it is denied only if it finishes without some proofs.
        (Operation::ConsentToResharing, _) => roles(&[RoleKind::Administrator]),
        (_, Who::Anyone) => "a certificate that is not denied".to_owned(),
        (_, Who::Founders) => FOUNDER.to_owned(),
        (_, Who::ClusterRoles(kinds)) => roles(kinds),
        (_, Who::ClusterRolesAndFounders(kinds)) => format!("{}; on a node without a cluster, {FOUNDER}", roles(kinds)),
        (Operation::ListKeys, Who::ClusterRolesAndKeyUsers(kinds)) => {
            format!("any right to a key of the tenant, or {}", roles(kinds))
        }
        (_, Who::ClusterRolesAndKeyUsers(kinds)) => format!("any right to the key, or {}", roles(kinds)),
        (_, Who::Users(usage)) => format!("the right `{}` to the key", usage.word()),
        (_, Who::KeyUsers) => "a right to at least one key".to_owned(),
        (_, Who::KeyManagers) => format!("the right `manage` to the key, or {}", roles(&[RoleKind::Administrator])),
        (_, Who::ObjectUsers(usage)) => format!("the right `{}` to the tenant's objects", usage.word()),
        (_, Who::ObjectReaders) => {
            format!("any right to the tenant's objects, or {}", roles(&[RoleKind::Administrator, RoleKind::Auditor]))
        }
    }
}

fn roles(kinds: &[RoleKind]) -> String {
    let words: Vec<String> = kinds.iter().map(|kind| format!("`{}`", kind.word())).collect();
    match words.split_last() {
        Some((last, others)) if !others.is_empty() => format!("the role {} or {last}", others.join(", ")),
        _ => format!("the role {}", words.concat()),
    }
}
