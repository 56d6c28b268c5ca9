//! Reads grantees and rights from the command line.

use crate::display::ROLES;
use crate::failure::Failure;
use crate::output::warn;
use crate::rights::{Right, RightSet};
use crate::settings::CliSettings;
use claviger_client::v1;
use claviger_core::policy::{GrantUse, KeyGrant};
use claviger_core::spiffe::Grantee;
use std::path::Path;

pub const QUOTE_HINT: &str = "if the shell has replaced a `*` with file names, put it in quotes: '*=encrypt'";
const USES_HINT: &str = "write KEY=USES, with any of encrypt, decrypt, reencrypt, sign, verify and manage, as in \
                         invoices=encrypt,decrypt; or '*=administer'";

/// If the first path segment of an ID is within this edit distance of `claviger`, it is probably a typo.
const TYPO_EDITS_MAX: usize = 2;

pub fn parse_grantee(text: &str) -> Result<Grantee, Failure> {
    let grantee = text.parse().map_err(|bad| hint_if_file(text, Failure::new(format!("the identity: {bad}"))))?;
    warn_if_claviger_is_mistyped(text);
    Ok(grantee)
}

/// Warns if a valid SPIFFE ID seems to have a typo in `/claviger/`. Nodes accept such an ID, but treat it as a workload.
pub fn warn_if_claviger_is_mistyped(uri: &str) {
    let first = uri.split('/').nth(3).unwrap_or_default();
    if (1..=TYPO_EDITS_MAX).contains(&strsim::osa_distance(first, "claviger")) {
        warn(&format!("{uri} names a workload, because its path begins with /{first}/; did you mean /claviger/?"));
    }
}

/// Reads the words of `role grant`: each is a role, or KEY=USES.
pub fn parse_rights(words: &[String], settings: &CliSettings) -> Result<RightSet, Failure> {
    let mut rights = RightSet::new();
    for word in words {
        if word.contains('=') {
            rights.extend(parse_key_grant(word, settings)?);
        } else {
            rights.insert(parse_role(word).map_err(|_| unknown_right_error(word))?);
        }
    }
    Ok(rights)
}

pub fn parse_role(word: &str) -> Result<Right, Failure> {
    let found = ROLES.iter().find(|(kind, known)| *known == word && *kind != v1::RoleKind::KeyUser);
    let unknown = || {
        Failure::new("--kind must be administrator, operator, custodian or auditor")
            .with_next_step("to create a key user, use --grant")
    };
    found.map(|(kind, _)| Right::Role(*kind)).ok_or_else(unknown)
}

/// Converts `acme=create,export` to the form that roles use: `tenants/acme/objects/*=create,export`.
pub fn object_rights_to_grant_text(text: &str) -> Result<String, &'static str> {
    let is_known = |word| GrantUse::from_label(word).is_some_and(GrantUse::is_for_objects);
    let parts = text.split_once('=').filter(|(_, rights)| rights.split(',').all(is_known));
    let (tenant, rights) =
        parts.ok_or("write TENANT=RIGHTS, where RIGHTS is one or more of create,use,export,destroy")?;
    Ok(format!("tenants/{}/objects/*={rights}", tenant.strip_prefix("tenants/").unwrap_or(tenant)))
}

/// Reads `KEY=encrypt,decrypt`. A KEY without a slash belongs to the tenant of the settings.
pub fn parse_key_grant(text: &str, settings: &CliSettings) -> Result<RightSet, Failure> {
    let bad = || {
        hint_if_file(text, Failure::new(format!("{text:?} is not a valid grant for a key")).with_next_step(USES_HINT))
    };
    let (key, words) = text.rsplit_once('=').ok_or_else(bad)?;

    let mut uses = Vec::new();
    for word in words.split(',') {
        uses.push(GrantUse::from_label(word).filter(|usage| !uses.contains(usage)).ok_or_else(bad)?);
    }
    if uses.iter().any(|usage| usage.is_for_objects()) && !key.ends_with("/objects/*") {
        return Err(bad().with_next_step("for the objects of KMIP clients, write --objects TENANT=RIGHTS"));
    }

    let resource =
        if key.contains('/') { key.to_owned() } else { format!("tenants/{}/keys/{key}", settings.default_tenant()?) };
    if uses.contains(&GrantUse::Administer) && !resource.ends_with("/keys/*") {
        return Err(Failure::new(format!("{text:?}: `administer` is a right to a whole tenant"))
            .with_next_step("write --tenant TENANT '*=administer'"));
    }
    KeyGrant::parse(&resource, uses.iter().copied().collect()).map_err(|invalid| {
        Failure::new(format!("{text:?}: {invalid}"))
            .with_next_step("name keys as invoices, 'orders-*', '*' or tenants/acme/keys/invoices")
    })?;

    Ok(uses.into_iter().map(|usage| Right::Key(usage, resource.clone())).collect())
}

fn unknown_right_error(word: &str) -> Failure {
    let next = format!("{USES_HINT}; or one of the roles administrator, operator, custodian, auditor");
    hint_if_file(word, Failure::new(format!("{word:?} is not a right")).with_next_step(next))
}

fn hint_if_file(word: &str, failure: Failure) -> Failure {
    if Path::new(word).exists() { failure.with_next_step(format!("{word:?} is a file: {QUOTE_HINT}")) } else { failure }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::global_args::GlobalArgs;
    use crate::rights::format_rights;

    #[test]
    fn key_grant_is_parsed_strictly() {
        let settings =
            CliSettings::load(&GlobalArgs { config: Some("/dev/null".into()), ..GlobalArgs::default() }).unwrap();
        let read = |text: &str| parse_key_grant(text, &settings).map(|rights| format_rights(&rights));
        for (text, wanted) in [
            ("k=decrypt,encrypt", "encrypt with tenants/default/keys/k, decrypt with tenants/default/keys/k"),
            ("*=administer", "administer with tenants/default/keys/*"),
            ("orders-*=reencrypt", "reencrypt with tenants/default/keys/orders-*"),
            ("tenants/a/keys/*=encrypt", "encrypt with tenants/a/keys/*"),
        ] {
            assert_eq!(read(text).unwrap(), wanted);
        }
        for bad in [
            "k",
            "k=",
            "k=read",
            "k=encrypt,encrypt",
            "=encrypt",
            "_k=encrypt",
            "tenants/A/keys/*=encrypt",
            "a/*=encrypt",
            "a*b=encrypt",
            "**=encrypt",
            "k=administer",
            "orders-*=administer",
            "k=export",
            "tenants/a/objects/*=reencrypt",
        ] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
