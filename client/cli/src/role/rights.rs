//! Single rights: `claviger role grant` and `role revoke`, and what `role set` takes away.

use super::{allowed_uses, grant_flag_for_use_mut, parse_identity, parse_key_grant, parse_role_kind};
use crate::display::{ROLE_COLUMNS, ROLES, role_json, role_row};
use crate::failure::Failure;
use crate::key::is_key_missing;
use crate::output::{CommandReport, format_table, warn};
use crate::settings::CliSettings;
use crate::tenant_typo;
use clap::Args;
use claviger_client::{Client, Error, v1};
use claviger_core::policy::GrantUse;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub const GRANT_EXAMPLES: &str = "\
Adds rights, and keeps those that the identity has. A RIGHT is KEY=encrypt,decrypt,sign,verify,manage with any of the five, or a \
role: administrator, operator, custodian or auditor. KEY may be `*` for all keys of the tenant. `manage` lets a program \
create, change, rotate and disable the keys, and schedule their destruction.

Examples:
  claviger role grant spiffe://example.org/claviger/service/app invoices=decrypt
  claviger role grant spiffe://example.org/claviger/service/mysql --objects orders=create,export
  claviger role grant spiffe://example.org/claviger/operator/olga operator auditor";
pub const REVOKE_EXAMPLES: &str = "\
Removes these rights, and keeps all others. A RIGHT is written as for `claviger role grant`.

Examples:
  claviger role revoke spiffe://example.org/claviger/service/app invoices=encrypt
  claviger role revoke spiffe://example.org/claviger/operator/olga auditor";

/// Rights to give.
#[derive(Args)]
pub struct GrantArgs {
    /// The identity.
    #[arg(value_name = "URI")]
    identity: String,
    /// KEY=USES, as in `invoices=encrypt,decrypt`, or a role.
    #[arg(value_name = "RIGHT", required_unless_present = "objects")]
    rights: Vec<String>,
    /// Rights to the KMIP objects of a tenant: create, use, export, destroy; may be repeated.
    #[arg(long, value_name = "TENANT=RIGHTS", value_parser = super::object_rights_to_grant_text)]
    objects: Vec<String>,
}

/// Rights to take.
#[derive(Args)]
pub struct RevokeArgs {
    #[command(flatten)]
    these: GrantArgs,
    /// Remove the custodian's role even from a person who holds a share.
    #[arg(long)]
    drop_custodian: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Right {
    /// The number of a `RoleKind`.
    Role(i32),
    Key(GrantUse, String),
}

impl Right {
    fn key(&self) -> Option<&String> {
        match self {
            Right::Key(_, key) => Some(key),
            Right::Role(_) => None,
        }
    }
}

type Rights = BTreeSet<Right>;

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Right::Role(kind) => {
                f.write_str(ROLES.iter().find(|(known, _)| *known as i32 == *kind).map_or("unknown", |(_, word)| word))
            }
            Right::Key(usage, key) => write!(f, "{} with {key}", usage.as_str()),
        }
    }
}

pub async fn grant_rights(args: &GrantArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let (who, given) =
        (parse_identity(&args.identity)?, parse_rights(&[&args.rights[..], &args.objects].concat(), settings)?);
    let client = settings.new_client()?;
    let before = fetch_role_or_empty(&client, &who).await?;
    let has = rights_of_role(&before);
    let report = write_rights_if_unchanged(&client, before, &has | &given, &has).await?;
    warn_about_missing_keys(&client, &(&given - &has)).await;
    Ok(report)
}

pub async fn revoke_rights(args: &RevokeArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let (who, taken) = (
        parse_identity(&args.these.identity)?,
        parse_rights(&[&args.these.rights[..], &args.these.objects].concat(), settings)?,
    );
    let client = settings.new_client()?;
    let before = fetch_role_or_empty(&client, &who).await?;
    let has = rights_of_role(&before);
    if let Some(right) = taken.difference(&has).next() {
        let has = if has.is_empty() { "no rights".to_owned() } else { format_rights(&has) };
        return Err(Failure::new(format!("{who} does not have this right: {right}; nothing was changed"))
            .with_next_step(format!("it has these rights: {has}")));
    }
    check_share_holder_stays_custodian(&client, &who, &taken, args.drop_custodian).await?;
    write_rights_if_unchanged(&client, before, &has - &taken, &has).await
}

/// Replaces all rights of a caller.
pub async fn replace_rights(client: &Client, role: v1::Role, drop_custodian: bool) -> Result<CommandReport, Failure> {
    let (has, new) = (rights_of_role(&fetch_role_or_empty(client, &role.identity).await?), rights_of_role(&role));
    check_share_holder_stays_custodian(client, &role.identity, &(&has - &new), drop_custodian).await?;
    let answer = client.set_role(role).await?;
    warn_about_missing_keys(client, &(&new - &has)).await;
    check_and_report_rights_change(answer.role.as_ref(), answer.revision, &has, &new)
}

/// Warns about rights to keys and tenants that do not exist. That is allowed, since they can come later, but the name may be a typo.
async fn warn_about_missing_keys(client: &Client, added: &Rights) {
    let names: BTreeSet<&String> = added.iter().filter_map(Right::key).collect();
    let mut tenants = BTreeSet::new();
    for name in names {
        if !name.ends_with('*') && is_key_missing(client, name).await {
            warn(&format!("there is no key {name} yet"));
        }
        if tenants.insert(name.split('/').nth(1)) {
            tenant_typo::warn_if_tenant_is_empty(client, name).await;
        }
    }
}

/// Refuses to take the custodian's role from the holder of a share, unless `drop_custodian` is true.
async fn check_share_holder_stays_custodian(
    client: &Client,
    who: &str,
    taken: &Rights,
    drop_custodian: bool,
) -> Result<(), Failure> {
    if drop_custodian || !taken.contains(&Right::Role(v1::RoleKind::Custodian.into())) {
        return Ok(());
    }
    let shares = match client.shares().await {
        Ok(answer) => answer.shares,
        // This cluster is opened without custodians.
        Err(Error::Refused { .. }) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    let Some(share) = shares.iter().find(|share| share.holder == who) else { return Ok(()) };
    let message = format!("{who} holds share {}, and could not offer it without the custodian's role", share.index);
    Err(Failure::new(message)
        .with_next_step("leave them that role (`role set` needs --kind custodian), or add --drop-custodian"))
}

/// A caller's present rights; an empty role if there are none.
async fn fetch_role_or_empty(client: &Client, who: &str) -> Result<v1::Role, Failure> {
    match client.get_role(who).await {
        Ok(answer) => answer.role.ok_or_else(|| Failure::new("the answer holds no role")),
        Err(Error::Refused { reason, .. }) if reason == "not_found" => {
            Ok(v1::Role { identity: who.into(), ..Default::default() })
        }
        Err(error) => Err(error.into()),
    }
}

/// Replaces a caller's rights. Fails if they have changed since they were read.
async fn write_rights_if_unchanged(
    client: &Client,
    before: v1::Role,
    new: Rights,
    has: &Rights,
) -> Result<CommandReport, Failure> {
    if new == *has {
        return check_and_report_rights_change(Some(&before), before.revision, has, &new);
    }
    let v1::Role { identity, revision, .. } = before;
    let written = if new.is_empty() {
        client.delete_role_if_unchanged(&identity, revision).await.map(|done| (None, done.revision))
    } else {
        client
            .set_role_if_unchanged(role_from_rights(identity, &new), revision)
            .await
            .map(|done| (done.role, done.revision))
    };
    match written {
        Ok((left, revision)) => check_and_report_rights_change(left.as_ref(), revision, has, &new),
        Err(Error::Refused { reason, .. }) if reason == "stale" => {
            Err(Failure::new("these rights were changed by another call at the same moment; this call changed nothing")
                .with_reason("stale")
                .with_next_step("give the command again"))
        }
        Err(error) => Err(error.into()),
    }
}

fn check_and_report_rights_change(
    role: Option<&v1::Role>,
    revision: u64,
    has: &Rights,
    new: &Rights,
) -> Result<CommandReport, Failure> {
    let (added, removed) = (new - has, has - new);
    let dropped = &added - &role.map(rights_of_role).unwrap_or_default();
    if !dropped.is_empty() {
        let message = format!(
            "the role was saved without rights that the node's release does not know: {}",
            format_rights(&dropped)
        );
        return Err(Failure::new(message).with_next_step("install this release on every node"));
    }
    for right in &added {
        match right {
            Right::Key(GrantUse::ExportObjects, all) => warn(&format!(
                "`export` gives out {all} in clear: a copy cannot be disabled, revoked or destroyed from here"
            )),
            Right::Key(GrantUse::DestroyObjects, all) => warn(&format!(
                "`destroy` ends any of {all} at once, without approvals; an administrator can restore it only during the wait of its tenant"
            )),
            Right::Key(GrantUse::Manage, keys) => {
                warn(&format!("`manage` can lift the protection of {keys}, and schedule a destruction"))
            }
            Right::Key(..) | Right::Role(_) => {}
        }
    }
    let tenants = |rights: &Rights| {
        BTreeSet::from_iter(rights.iter().filter_map(Right::key).filter(|all| all.ends_with("/objects/*"))).len()
    };
    if tenants(new) > tenants(has).max(1) {
        warn("with objects in several tenants, a KMIP client is refused unless it sends one of them as its user name");
    }
    let words = |rights: &Rights| rights.iter().map(Right::to_string).collect::<Vec<_>>();
    let json = json!({
        "role": role.map(role_json), "revision": revision, "added": words(&added), "removed": words(&removed),
    });
    let mut text = role.map_or("no rights are left".to_owned(), |role| format_table(&ROLE_COLUMNS, &[role_row(role)]));
    for (what, rights) in [("added", &added), ("removed", &removed)] {
        if !rights.is_empty() {
            text += &format!("\n{what}: {}", format_rights(rights));
        }
    }
    Ok(CommandReport::new(json, text))
}

fn format_rights(rights: &Rights) -> String {
    rights.iter().map(Right::to_string).collect::<Vec<_>>().join(", ")
}

fn parse_rights(words: &[String], settings: &CliSettings) -> Result<Rights, Failure> {
    let mut rights = Rights::new();
    for word in words {
        match word.contains('=') {
            true => rights.extend(rights_of_grant(&parse_key_grant(word, settings)?)),
            false => _ = rights.insert(Right::Role(parse_role_kind(word).map_err(|_| unknown_right_error(word))?)),
        }
    }
    Ok(rights)
}

fn unknown_right_error(word: &str) -> Failure {
    Failure::new(format!("{word:?} is not a right")).with_next_step(
        "a right is KEY=encrypt,decrypt,sign,verify,manage with any of the five, or one of administrator, operator, custodian, auditor",
    )
}

fn rights_of_grant(grant: &v1::KeyGrant) -> impl Iterator<Item = Right> {
    allowed_uses(grant).map(|usage| Right::Key(usage, grant.key.clone()))
}

fn rights_of_role(role: &v1::Role) -> Rights {
    let kinds = role.kinds.iter().filter(|kind| **kind != i32::from(v1::RoleKind::KeyUser));
    kinds.map(|kind| Right::Role(*kind)).chain(role.keys.iter().flat_map(rights_of_grant)).collect()
}

fn role_from_rights(identity: String, rights: &Rights) -> v1::Role {
    let (mut kinds, mut keys) = (Vec::new(), BTreeMap::<&String, v1::KeyGrant>::new());
    for right in rights {
        match right {
            Right::Role(kind) => kinds.push(*kind),
            Right::Key(usage, key) => *grant_flag_for_use_mut(keys.entry(key).or_default(), *usage) = true,
        }
    }
    if !keys.is_empty() {
        kinds.push(v1::RoleKind::KeyUser.into());
    }
    let keys = keys.into_iter().map(|(key, grant)| v1::KeyGrant { key: key.clone(), ..grant }).collect();
    v1::Role { identity, kinds, keys, revision: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key_grant(key: &str, encrypt: bool, decrypt: bool) -> v1::KeyGrant {
        v1::KeyGrant { key: key.into(), encrypt, decrypt, ..Default::default() }
    }

    #[test]
    fn role_converts_to_single_rights_and_back() {
        let kinds = vec![v1::RoleKind::Auditor.into(), v1::RoleKind::KeyUser.into()];
        let before = v1::Role {
            identity: "a".into(),
            kinds,
            keys: vec![key_grant("k", true, true), key_grant("l", true, false)],
            revision: 0,
        };
        let has = rights_of_role(&before);
        assert_eq!(format_rights(&has), "auditor, encrypt with k, encrypt with l, decrypt with k");
        assert_eq!(role_from_rights("a".into(), &has), before);
        let taken =
            Rights::from([Right::Key(GrantUse::Encrypt, "k".into()), Right::Key(GrantUse::Encrypt, "l".into())]);
        assert_eq!(role_from_rights("a".into(), &(&has - &taken)).keys, [key_grant("k", false, true)]);
        let auditor = role_from_rights("a".into(), &Rights::from([Right::Role(v1::RoleKind::Auditor.into())]));
        assert_eq!(auditor.kinds, [i32::from(v1::RoleKind::Auditor)], "a role without key rights has no key user kind");
    }
}
