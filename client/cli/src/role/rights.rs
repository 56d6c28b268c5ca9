//! Single rights: `claviger role grant` and `role revoke`, and what `role set` takes away.

use super::{allowed, flag, grant, identity, kind};
use crate::display::{ROLE_HEAD, ROLES, role_json, role_row};
use crate::failure::Failure;
use crate::key::is_missing;
use crate::new_tenant;
use crate::output::{Report, table, warn};
use crate::settings::Settings;
use clap::Args;
use claviger_client::{Client, Error, v1};
use claviger_core::policy::Use;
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
pub struct Grant {
    /// The identity.
    #[arg(value_name = "URI")]
    identity: String,
    /// KEY=USES, as in `invoices=encrypt,decrypt`, or a role.
    #[arg(value_name = "RIGHT", required_unless_present = "objects")]
    rights: Vec<String>,
    /// Rights to the KMIP objects of a tenant: create, use, export, destroy; may be repeated.
    #[arg(long, value_name = "TENANT=RIGHTS", value_parser = super::object_rights)]
    objects: Vec<String>,
}

/// Rights to take.
#[derive(Args)]
pub struct Revoke {
    #[command(flatten)]
    these: Grant,
    /// Remove the custodian's role even from a person who holds a share.
    #[arg(long)]
    drop_custodian: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Right {
    /// The number of a `RoleKind`.
    Role(i32),
    Key(Use, String),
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
            Right::Key(usage, key) => write!(f, "{} with {key}", usage.word()),
        }
    }
}

pub async fn give(ask: &Grant, settings: &Settings) -> Result<Report, Failure> {
    let (who, given) = (identity(&ask.identity)?, asked(&[&ask.rights[..], &ask.objects].concat(), settings)?);
    let client = settings.client()?;
    let before = read(&client, &who).await?;
    let has = rights(&before);
    let report = write(&client, before, &has | &given, &has).await?;
    name_missing_keys(&client, &(&given - &has)).await;
    Ok(report)
}

pub async fn take(ask: &Revoke, settings: &Settings) -> Result<Report, Failure> {
    let (who, taken) =
        (identity(&ask.these.identity)?, asked(&[&ask.these.rights[..], &ask.these.objects].concat(), settings)?);
    let client = settings.client()?;
    let before = read(&client, &who).await?;
    let has = rights(&before);
    if let Some(right) = taken.difference(&has).next() {
        let has = if has.is_empty() { "no rights".to_owned() } else { listed(&has) };
        return Err(Failure::new(format!("{who} does not have this right: {right}; nothing was changed"))
            .next(format!("it has these rights: {has}")));
    }
    keeps_custodian(&client, &who, &taken, ask.drop_custodian).await?;
    write(&client, before, &has - &taken, &has).await
}

/// Replaces all rights of a caller.
pub async fn replace(client: &Client, role: v1::Role, drop_custodian: bool) -> Result<Report, Failure> {
    let (has, new) = (rights(&read(client, &role.identity).await?), rights(&role));
    keeps_custodian(client, &role.identity, &(&has - &new), drop_custodian).await?;
    let answer = client.set_role(role).await?;
    name_missing_keys(client, &(&new - &has)).await;
    changed(answer.role.as_ref(), answer.revision, &has, &new)
}

/// Warns about rights to keys and tenants that do not exist. That is allowed, since they can come later, but the name may be a typo.
async fn name_missing_keys(client: &Client, added: &Rights) {
    let names: BTreeSet<&String> = added.iter().filter_map(Right::key).collect();
    let mut tenants = BTreeSet::new();
    for name in names {
        if !name.ends_with('*') && is_missing(client, name).await {
            warn(&format!("there is no key {name} yet"));
        }
        if tenants.insert(name.split('/').nth(1)) {
            new_tenant::warn_if_empty(client, name).await;
        }
    }
}

/// Refuses to take the custodian's role from the holder of a share, unless `drop_custodian` is true.
async fn keeps_custodian(client: &Client, who: &str, taken: &Rights, drop_custodian: bool) -> Result<(), Failure> {
    if drop_custodian || !taken.contains(&Right::Role(v1::RoleKind::Custodian.into())) {
        return Ok(());
    }
    let shares = match client.shares().await {
        Ok(answer) => answer.shares,
        // This cluster is opened without custodians.
        Err(Error::Refused { .. }) => return Ok(()),
        Err(why) => return Err(why.into()),
    };
    let Some(share) = shares.iter().find(|share| share.holder == who) else { return Ok(()) };
    let why = format!("{who} holds share {}, and could not offer it without the custodian's role", share.index);
    Err(Failure::new(why).next("leave them that role (`role set` needs --kind custodian), or add --drop-custodian"))
}

/// A caller's present rights; an empty role if there are none.
async fn read(client: &Client, who: &str) -> Result<v1::Role, Failure> {
    match client.get_role(who).await {
        Ok(answer) => answer.role.ok_or_else(|| Failure::new("the answer holds no role")),
        Err(Error::Refused { reason, .. }) if reason == "not_found" => {
            Ok(v1::Role { identity: who.into(), ..Default::default() })
        }
        Err(why) => Err(why.into()),
    }
}

/// Replaces a caller's rights. Fails if they have changed since they were read.
async fn write(client: &Client, before: v1::Role, new: Rights, has: &Rights) -> Result<Report, Failure> {
    if new == *has {
        return changed(Some(&before), before.revision, has, &new);
    }
    let v1::Role { identity, revision, .. } = before;
    let written = if new.is_empty() {
        client.delete_role_if_unchanged(&identity, revision).await.map(|done| (None, done.revision))
    } else {
        client.set_role_if_unchanged(role(identity, &new), revision).await.map(|done| (done.role, done.revision))
    };
    match written {
        Ok((left, revision)) => changed(left.as_ref(), revision, has, &new),
        Err(Error::Refused { reason, .. }) if reason == "stale" => {
            Err(Failure::new("these rights were changed by another call at the same moment; this call changed nothing")
                .because("stale")
                .next("give the command again"))
        }
        Err(why) => Err(why.into()),
    }
}

fn changed(role: Option<&v1::Role>, revision: u64, has: &Rights, new: &Rights) -> Result<Report, Failure> {
    let (added, removed) = (new - has, has - new);
    let dropped = &added - &role.map(rights).unwrap_or_default();
    if !dropped.is_empty() {
        let why =
            format!("the role was saved without rights that the node's release does not know: {}", listed(&dropped));
        return Err(Failure::new(why).next("install this release on every node"));
    }
    for right in &added {
        match right {
            Right::Key(Use::ExportObjects, all) => warn(&format!(
                "`export` gives out {all} in clear: a copy cannot be disabled, revoked or destroyed from here"
            )),
            Right::Key(Use::DestroyObjects, all) => warn(&format!(
                "`destroy` ends any of {all} at once, without approvals; an administrator can restore it only during the wait of its tenant"
            )),
            Right::Key(Use::Manage, keys) => {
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
    let mut text = role.map_or("no rights are left".to_owned(), |role| table(&ROLE_HEAD, &[role_row(role)]));
    for (what, rights) in [("added", &added), ("removed", &removed)] {
        if !rights.is_empty() {
            text += &format!("\n{what}: {}", listed(rights));
        }
    }
    Ok(Report::new(json, text))
}

fn listed(rights: &Rights) -> String {
    rights.iter().map(Right::to_string).collect::<Vec<_>>().join(", ")
}

fn asked(words: &[String], settings: &Settings) -> Result<Rights, Failure> {
    let mut rights = Rights::new();
    for word in words {
        match word.contains('=') {
            true => rights.extend(uses(&grant(word, settings)?)),
            false => _ = rights.insert(Right::Role(kind(word).map_err(|_| unknown(word))?)),
        }
    }
    Ok(rights)
}

fn unknown(word: &str) -> Failure {
    Failure::new(format!("{word:?} is not a right")).next(
        "a right is KEY=encrypt,decrypt,sign,verify,manage with any of the five, or one of administrator, operator, custodian, auditor",
    )
}

fn uses(grant: &v1::KeyGrant) -> impl Iterator<Item = Right> {
    allowed(grant).map(|usage| Right::Key(usage, grant.key.clone()))
}

fn rights(role: &v1::Role) -> Rights {
    let kinds = role.kinds.iter().filter(|kind| **kind != i32::from(v1::RoleKind::KeyUser));
    kinds.map(|kind| Right::Role(*kind)).chain(role.keys.iter().flat_map(uses)).collect()
}

fn role(identity: String, rights: &Rights) -> v1::Role {
    let (mut kinds, mut keys) = (Vec::new(), BTreeMap::<&String, v1::KeyGrant>::new());
    for right in rights {
        match right {
            Right::Role(kind) => kinds.push(*kind),
            Right::Key(usage, key) => *flag(keys.entry(key).or_default(), *usage) = true,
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

    fn key(key: &str, encrypt: bool, decrypt: bool) -> v1::KeyGrant {
        v1::KeyGrant { key: key.into(), encrypt, decrypt, ..Default::default() }
    }

    #[test]
    fn a_role_is_its_rights_one_by_one() {
        let kinds = vec![v1::RoleKind::Auditor.into(), v1::RoleKind::KeyUser.into()];
        let before = v1::Role {
            identity: "a".into(),
            kinds,
            keys: vec![key("k", true, true), key("l", true, false)],
            revision: 0,
        };
        let has = rights(&before);
        assert_eq!(listed(&has), "auditor, encrypt with k, encrypt with l, decrypt with k");
        assert_eq!(role("a".into(), &has), before);
        let taken = Rights::from([Right::Key(Use::Encrypt, "k".into()), Right::Key(Use::Encrypt, "l".into())]);
        assert_eq!(role("a".into(), &(&has - &taken)).keys, [key("k", false, true)]);
        let auditor = role("a".into(), &Rights::from([Right::Role(v1::RoleKind::Auditor.into())]));
        assert_eq!(auditor.kinds, [i32::from(v1::RoleKind::Auditor)], "a role without key rights has no key user kind");
    }
}
