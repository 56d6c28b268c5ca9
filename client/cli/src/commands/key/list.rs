//! The keys of a tenant with their aliases, for `key list`, the report and the console.

use super::PAGE_SIZE;
use super::alias::TenantAliases;
use crate::display::{KEY_COLUMNS, key_json, key_row, pluralize};
use crate::failure::Failure;
use crate::output::{CommandReport, format_table, warn};
use crate::settings::CliSettings;
use claviger_client::{Client, v1};
use serde_json::json;

/// The keys that the caller may see.
#[derive(Default)]
pub struct TenantKeys {
    /// Sorted by name.
    pub keys: Vec<v1::Key>,
    pub aliases: TenantAliases,
    /// The number of keys that are missing from the list, because the node cannot decrypt their records.
    pub unreadable: u64,
    /// The revision of the last page.
    revision: u64,
}

impl TenantKeys {
    pub async fn fetch(client: &Client, tenant: &str) -> Result<TenantKeys, Failure> {
        let all = TenantKeys::fetch_without_aliases(client, tenant).await?;
        Ok(TenantKeys { aliases: TenantAliases::fetch(client, tenant).await?, ..all })
    }

    pub async fn fetch_without_aliases(client: &Client, tenant: &str) -> Result<TenantKeys, Failure> {
        let mut all = TenantKeys::default();
        let mut request =
            v1::ListKeysRequest { parent: format!("tenants/{tenant}"), page_size: PAGE_SIZE, ..Default::default() };
        loop {
            let page = client.list_keys(request.clone()).await?;
            all.keys.extend(page.keys);
            all.unreadable += u64::from(page.unreadable_keys);
            all.revision = page.revision;
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }

        all.keys.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }
}

/// Returns a clause that says that `count` keys or objects are missing from a list. Returns None if the list is complete.
pub fn describe_unreadable(tenant: &str, count: u64, noun: &str) -> Option<String> {
    let records = pluralize(count, &format!("{noun} record"));
    (count > 0).then(|| format!("the list of tenant {tenant} is incomplete, because the node cannot decrypt {records}"))
}

pub async fn run(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let tenant = settings.default_tenant()?;
    let all = TenantKeys::fetch(&settings.new_client()?, tenant.as_str()).await?;
    if let Some(warning) = describe_unreadable(tenant.as_str(), all.unreadable, "key") {
        warn(&format!("{warning}; see the node's log"));
    } else if all.keys.is_empty() && tenant.as_str() != "default" {
        warn(&format!("the tenant {tenant} has no keys that you may see; `claviger tenant list` shows the tenants"));
    }

    let has_aliases = all.keys.iter().any(|key| !all.aliases.of_key(&key.name).is_empty());
    let columns = Vec::from_iter(KEY_COLUMNS.into_iter().chain(has_aliases.then_some("aliases")));
    let mut rows = Vec::new();
    let mut keys = Vec::new();
    for key in &all.keys {
        let aliases = all.aliases.of_key(&key.name);
        let mut row = key_row(key);
        row.extend(has_aliases.then(|| aliases.join(" ")));
        rows.push(row);

        let mut json = key_json(key);
        json["aliases"] = json!(aliases);
        keys.push(json);
    }

    let json = json!({ "keys": keys, "unreadable_keys": all.unreadable, "revision": all.revision });
    Ok(CommandReport::new(json, format_table(&columns, &rows)))
}
