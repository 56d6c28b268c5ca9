//! Finds the key that `--key` means. Nodes record a call under the key's own name, even if the caller used an alias.

use super::logs::LogQuery;
use super::scan::scan;
use crate::commands::key::{is_key_missing, list_all_aliases};
use crate::display::format_timestamp;
use crate::failure::Failure;
use crate::settings::CliSettings;
use claviger_client::{Client, Error, v1};
use claviger_core::name::{AliasName, KeyName, Segment};
use claviger_core::object::ObjectPath;
use std::collections::BTreeMap;
use std::time::Duration;

const LISTED_KEYS_MAX: u32 = 256;

/// Returns the full name of a key, an object or an alias. A name that is valid for both a key and an alias is expanded as a key name.
pub fn to_full_name(typed: &str, settings: &CliSettings) -> Result<String, Failure> {
    if typed.parse::<ObjectPath>().is_ok() || typed.parse::<AliasName>().is_ok() {
        return Ok(typed.to_owned());
    }

    let name = typed.strip_prefix("alias/").unwrap_or(typed);
    match (settings.to_full_key_name(name), name.parse()) {
        (Err(_), Ok(alias)) if !name.starts_with("tenants/") => {
            Ok(AliasName { tenant: settings.default_tenant()?, alias }.to_string())
        }
        (key, _) => Ok(key?.to_string()),
    }
}

/// What is known about the name that the user gave with `--key`.
#[derive(Default)]
pub struct KeyLookup {
    /// The full name that the user gave. Empty without `--key`.
    name: String,
    /// `name`, parsed as the name of an alias. An alias with this name does not necessarily exist.
    alias: Option<AliasName>,
    /// The key that the alias points to now.
    target: Option<String>,
    /// True if the search has found a successful call on `name`. Such a call proves that the key or object existed.
    has_successful_call: bool,
}

impl KeyLookup {
    /// If `search` names an alias, changes `search` to name the key that the alias points to.
    pub async fn follow_alias(
        client: &Client,
        typed: Option<&str>,
        search: &mut v1::AuditSearch,
    ) -> Result<KeyLookup, Failure> {
        let name = search.key.clone();
        let alias: Option<AliasName> = match name.parse::<KeyName>() {
            Ok(key) => key.key.as_str().parse().ok().map(|alias| AliasName { tenant: key.tenant, alias }),
            Err(_) => name.parse().ok(),
        };
        let target = match &alias {
            Some(alias) => fetch_target(client, alias).await?,
            None => None,
        };

        let is_literal = typed == Some(&name) && may_match_the_name_itself(search);
        if let Some(target) = target.as_ref().filter(|_| !is_literal) {
            search.key.clone_from(target);
        }
        Ok(KeyLookup { name, alias, target, has_successful_call: false })
    }

    pub fn note_record(&mut self, record: &v1::AuditPage) {
        self.has_successful_call |= record.outcome == "ok" && record.resource_name == self.name;
    }

    /// Returns notes for the user. For an alias, the notes name its current and former keys. For an unknown name, they say that the
    /// name does not exist. Call this after the search, because the lookup itself may add an audit record about the key.
    pub async fn explain(
        &self,
        client: &Client,
        search: &v1::AuditSearch,
        tenant: Option<&Segment>,
        time_limit: Duration,
    ) -> Vec<String> {
        let name = &self.name;
        let mut notes = vec![match (&self.alias, &self.target) {
            (Some(alias), Some(key)) if *key == search.key => {
                format!("{} is an alias of {key}, so these are the records of that key", alias.alias)
            }
            (Some(alias), Some(key)) => {
                format!("{} is an alias of {key}; to see its use, search with --key {key}", alias.alias)
            }
            _ if self.is_missing(client).await => {
                format!("there is no key {name} now, and no such alias or object; check the name and the tenant")
            }
            _ => return Vec::new(),
        }];

        if let Some(alias) = &self.alias {
            // Search without `until`, because the alias may have been moved after the searched period.
            let changes = v1::AuditSearch { key: alias.to_string(), since: search.since, ..Default::default() };
            let query = LogQuery { search: changes, tenant: tenant.cloned(), merge_period: None };
            notes.extend(self.describe_former_keys(client, query, time_limit).await);
        }
        notes
    }

    async fn is_missing(&self, client: &Client) -> bool {
        if self.name.parse::<AliasName>().is_ok() {
            return true;
        }
        if self.name.is_empty() || self.has_successful_call {
            return false;
        }
        if self.name.parse::<ObjectPath>().is_ok() {
            let answer = client.get_object(v1::GetObjectRequest { name: self.name.clone() }).await;
            return matches!(answer, Err(Error::Refused { reason, .. }) if reason == "not_found");
        }

        // Try `ListKeys` before `GetKey`, because a `GetKey` call leaves an audit record that the next search for this name would
        // find.
        let parent = self.name.rsplit_once("/keys/").map_or("", |(parent, _)| parent).to_owned();
        match client.list_keys(v1::ListKeysRequest { parent, page_size: LISTED_KEYS_MAX, ..Default::default() }).await {
            Ok(page) if page.keys.iter().any(|key| key.name == self.name) => false,
            Ok(page) if page.next_page_token.is_empty() && page.unreadable_keys == 0 => true,
            Ok(_) | Err(_) => is_key_missing(client, &self.name).await,
        }
    }

    async fn describe_former_keys(&self, client: &Client, changes: LogQuery, time_limit: Duration) -> Vec<String> {
        let mut last_change_by_key = BTreeMap::new();
        let scanned = scan(client, changes, time_limit, |record| {
            // `destination_name` is `from KEY` or `to KEY`. If an alias was removed because its key was destroyed, the log has only
            // the `to KEY` record.
            if let Some((direction, key)) = record.destination_name.split_once(' ')
                && record.outcome == "ok"
                && self.target.as_deref() != Some(key)
            {
                let word = if direction == "from" { "until" } else { "from" };
                last_change_by_key.insert(key.to_owned(), format!("{word} {}", format_timestamp(record.time.as_ref())));
            }
        })
        .await;

        let describe = |(key, when)| {
            format!(
                "the alias pointed to {key} {when}; the calls to that key are not in this answer, so search with --key {key} too"
            )
        };
        let mut notes: Vec<String> = last_change_by_key.into_iter().map(describe).collect();
        if self.target.is_some() && !matches!(scanned, Ok(Some(gaps)) if gaps.missing.is_empty()) {
            notes.push("the alias may have pointed to other keys, because not all of its changes could be read".into());
        }
        notes
    }
}

/// Returns true if the search may find records under the alias's own name, instead of its key's name. There are two kinds of such
/// records: changes to the alias, which use its full name, and refusals by APIs that took the alias for a key name.
fn may_match_the_name_itself(search: &v1::AuditSearch) -> bool {
    match search.key.parse::<AliasName>() {
        Ok(_) => search.operations.is_empty() || search.operations.iter().any(|call| call.ends_with("Alias")),
        Err(_) => search.refused,
    }
}

async fn fetch_target(client: &Client, alias: &AliasName) -> Result<Option<String>, Error> {
    let name = alias.to_string();
    match list_all_aliases(client, alias.tenant.as_str()).await {
        Ok(all) => Ok(all.into_iter().find(|listed| listed.name == name).map(|listed| listed.key)),
        // Treat both errors as "no such alias". Older clusters refuse the call, because they have no aliases. A caller who is denied
        // here will also be denied the search, which gives a better error message.
        Err(Error::Refused { .. } | Error::Denied { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}
