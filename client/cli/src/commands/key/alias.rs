//! `claviger key alias`: manages aliases, which are additional key names for the AWS KMS API.

use super::PAGE_SIZE;
use crate::display::format_timestamp;
use crate::failure::Failure;
use crate::output::{CommandReport, format_table};
use crate::settings::CliSettings;
use clap::{Args, Subcommand};
use claviger_client::{Client, Error, message, v1};
use claviger_core::name::{AliasName, BadName, Segment};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub const EXAMPLES: &str = "\
Programs that use the AWS KMS API can call a key by alias/NAME. Commands that only read accept an alias too. \
Other APIs and commands need the key's own name. An alias gives no right, so grant rights on its key. An alias cannot have the name of a key.

Examples:
  claviger key alias create shop/orders orders-2026
  claviger key alias update shop/orders orders-2027
  claviger key alias list
  claviger key alias delete shop/orders";

/// What to do with aliases.
#[derive(Subcommand)]
pub enum AliasVerb {
    /// Give a key an alias.
    #[command(after_help = "Examples:\n  claviger key alias create shop/orders orders-2026")]
    Create(AliasTargetArgs),
    /// Point an alias to another key. Old ciphertexts still need the old key.
    #[command(after_help = "Examples:\n  claviger key alias update shop/orders orders-2027")]
    Update(AliasTargetArgs),
    /// Delete an alias, and keep its key.
    #[command(after_help = "Examples:\n  claviger key alias delete shop/orders")]
    Delete(AliasNameArgs),
    /// List the aliases of the keys that you may see in a tenant.
    #[command(after_help = "Examples:\n  claviger key alias list --tenant acme")]
    List,
}

/// One alias.
#[derive(Args)]
pub struct AliasNameArgs {
    /// The alias, such as shop/orders, alias/shop/orders or tenants/acme/aliases/shop/orders.
    #[arg(value_name = "NAME")]
    alias: String,
}

/// An alias and its key.
#[derive(Args)]
pub struct AliasTargetArgs {
    #[command(flatten)]
    name: AliasNameArgs,
    /// The key's name. The alias is in the same tenant.
    #[arg(value_name = "KEY")]
    key: String,
}

/// Parses an alias in the form `shop/orders`, `alias/shop/orders` or `tenants/acme/aliases/shop/orders`. The first two forms name no
/// tenant, so they use `tenant`.
pub fn parse_alias_name(text: &str, tenant: Segment) -> Result<AliasName, BadName> {
    if text.starts_with("tenants/") {
        return text.parse();
    }
    Ok(AliasName { tenant, alias: text.strip_prefix("alias/").unwrap_or(text).parse()? })
}

/// Maps the full name of each key in a tenant to the short names of the key's aliases.
#[derive(Default)]
pub struct TenantAliases(BTreeMap<String, Vec<String>>);

impl TenantAliases {
    pub async fn fetch(client: &Client, tenant: &str) -> Result<TenantAliases, Error> {
        let all = match list_all_aliases(client, tenant).await {
            // Nodes before 0.4.0 have no aliases.
            Err(Error::Refused { .. }) => Vec::new(),
            listed => listed?,
        };

        let mut by_key = BTreeMap::<String, Vec<String>>::new();
        for alias in all {
            by_key.entry(alias.key).or_default().extend(alias.name.splitn(4, '/').last().map(str::to_owned));
        }
        Ok(TenantAliases(by_key))
    }

    pub fn of_key(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// The full name of the key that has this short alias.
    pub fn find_key(&self, alias: &str) -> Option<&str> {
        self.0.iter().find(|(_, aliases)| aliases.iter().any(|one| one == alias)).map(|(key, _)| key.as_str())
    }
}

impl AliasNameArgs {
    /// Returns the full name of the alias. Uses `tenant` if the user gave only a short name.
    fn to_full_name(&self, tenant: Segment) -> Result<String, Failure> {
        let name = parse_alias_name(&self.alias, tenant).map_err(|bad| Failure::new(format!("the alias: {bad}")))?;
        Ok(name.to_string())
    }
}

impl AliasTargetArgs {
    fn to_full_names(&self, settings: &CliSettings) -> Result<(String, String), Failure> {
        let key = settings.to_full_key_name(&self.key)?;
        Ok((self.name.to_full_name(key.tenant.clone())?, key.to_string()))
    }
}

pub async fn run(verb: AliasVerb, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let takes_away = matches!(verb, AliasVerb::Update(_) | AliasVerb::Delete(_));

    let changed = match verb {
        AliasVerb::List => return list(&client, settings.default_tenant()?.as_str()).await,
        AliasVerb::Create(args) => {
            let (name, key) = args.to_full_names(settings)?;
            client.create_alias(&name, &key).await.map(|answer| (answer.alias, answer.revision, "points to"))
        }
        AliasVerb::Update(args) => {
            let (name, key) = args.to_full_names(settings)?;
            client.update_alias(&name, &key).await.map(|answer| (answer.alias, answer.revision, "now points to"))
        }
        AliasVerb::Delete(args) => {
            let deleted = client.delete_alias(&args.to_full_name(settings.default_tenant()?)?).await;
            deleted.map(|answer| (answer.alias, answer.revision, "is deleted. It pointed to"))
        }
    };
    let (alias, revision, outcome) = changed.map_err(Failure::from).map_err(|failure| match &*failure.reason {
        "not_found" | "already_exists" => {
            failure.with_next_step("see the names in `claviger key alias list` and `claviger key list`")
        }
        _ => failure,
    })?;

    let alias = alias.unwrap_or_default();
    let text = format!("{} {outcome} {}", alias.name, alias.key);
    let report = CommandReport::new(json!({ "alias": alias_json(&alias), "revision": revision }), text);
    Ok(if takes_away { crate::revocation::await_all_nodes(&client, report).await } else { report })
}

/// Returns all aliases of the tenant, sorted by name.
pub async fn list_all_aliases(client: &Client, tenant: &str) -> Result<Vec<v1::Alias>, Error> {
    let mut request = message!(v1::ListAliasesRequest { parent: format!("tenants/{tenant}"), page_size: PAGE_SIZE });
    let mut all = Vec::new();
    loop {
        let page = client.list_aliases(request.clone()).await?;
        all.extend(page.aliases);
        if page.next_page_token.is_empty() {
            all.sort_by(|a, b| a.name.cmp(&b.name));
            return Ok(all);
        }
        request.page_token = page.next_page_token;
    }
}

async fn list(client: &Client, tenant: &str) -> Result<CommandReport, Failure> {
    let all = list_all_aliases(client, tenant).await?;
    let row =
        |alias: &v1::Alias| vec![alias.name.clone(), alias.key.clone(), format_timestamp(alias.update_time.as_ref())];
    Ok(CommandReport::new(
        json!({ "aliases": all.iter().map(alias_json).collect::<Vec<_>>(), "revision": client.revision() }),
        format_table(&["alias", "key", "changed"], &all.iter().map(row).collect::<Vec<_>>()),
    ))
}

fn alias_json(alias: &v1::Alias) -> Value {
    let [create_time, update_time] = [alias.create_time, alias.update_time].map(|time| format_timestamp(time.as_ref()));
    json!({ "name": alias.name, "key": alias.key, "create_time": create_time, "update_time": update_time })
}
