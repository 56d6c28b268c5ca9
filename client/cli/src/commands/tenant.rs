//! `claviger tenant`: defaults for the keys of a tenant, and its quota.

use crate::failure::Failure;
use crate::output::{CommandReport, format_table};
use crate::period;
use crate::rights::read::{OwnRights, list_grantees};
use crate::rights::tenants_of;
use crate::settings::{CliSettings, parse_tenant};
use crate::tenant_typo::list_all_tenants;
use clap::{ArgGroup, Args, Subcommand};
use claviger_client::{Client, v1};
use prost_types::Duration;
use serde_json::json;
use std::collections::BTreeSet;

pub const EXAMPLES: &str = "\
You do not need to create a tenant. `set` changes only the settings that you pass. To remove a setting, set it to 0. \
These settings are defaults. To enforce rules, see `claviger key policy`.

Examples:
  claviger tenant set acme --rotate-every 90 --destroy-after 30 --keys 1000
  claviger tenant get acme
  claviger tenant list";

/// What to do with a tenant.
#[derive(Subcommand)]
pub enum TenantVerb {
    /// List the tenants that have keys or appear in grants. Tenant administrators see only their own tenants.
    #[command(after_help = EXAMPLES)]
    List,
    /// Show a tenant's policy.
    #[command(after_help = EXAMPLES)]
    Get(TenantNameArgs),
    /// Change a tenant's policy.
    #[command(after_help = EXAMPLES)]
    Set(TenantSetArgs),
}

/// One tenant.
#[derive(Args)]
pub struct TenantNameArgs {
    /// The tenant [default: the value of --tenant].
    #[arg(value_name = "TENANT")]
    name: Option<String>,
}

/// What to change.
#[derive(Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub struct TenantSetArgs {
    #[command(flatten)]
    named: TenantNameArgs,
    /// The default rotation interval for new AES keys.
    #[arg(long, group = "change", value_name = "DAYS", value_parser = period::parse_or_never)]
    rotate_every: Option<Duration>,
    /// The minimum waiting period before a key version is destroyed. Destroyed objects can also be restored for this
    /// long.
    #[arg(long, group = "change", value_name = "DAYS", value_parser = period::parse)]
    destroy_after: Option<Duration>,
    /// The maximum number of keys.
    #[arg(long, group = "change", value_name = "N")]
    keys: Option<u32>,
    /// The maximum number of KMIP objects.
    #[arg(long, group = "change", value_name = "N")]
    objects: Option<u32>,
}

impl TenantNameArgs {
    /// Returns `tenants/{tenant}` for the given tenant. Defaults to the tenant in the settings.
    fn full_name(&self, settings: &CliSettings) -> Result<String, Failure> {
        let given = self.name.as_deref().map(|name| parse_tenant("the tenant", name)).transpose()?;
        let tenant = given.map_or_else(|| settings.default_tenant(), Ok)?;
        match settings.tenant_option() {
            Some(other) if *other != tenant => {
                Err(Failure::new(format!("two tenants are named: {tenant} and {other}")))
            }
            _ => Ok(format!("tenants/{tenant}")),
        }
    }
}

/// Returns the short names of the tenants that have keys or appear in grants. For a tenant administrator, returns only the tenants
/// that the caller administers.
async fn list_visible_tenants(client: &Client) -> Result<BTreeSet<String>, Failure> {
    let caller = OwnRights::fetch(client).await?;
    if caller.reads_only_own_tenants() {
        return Ok(caller.administered_tenants());
    }

    let mut names = BTreeSet::from_iter(list_all_tenants(client).await?);
    let (grantees, _) = list_grantees(client, &caller, None).await?;
    names.extend(grantees.iter().flat_map(|grantee| tenants_of(&grantee.rights)));
    Ok(names)
}

pub async fn run(verb: TenantVerb, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let (tenant, revision) = match verb {
        TenantVerb::List => {
            let names = Vec::from_iter(list_visible_tenants(&client).await?);
            let full: Vec<String> = names.iter().map(|name| format!("tenants/{name}")).collect();
            return Ok(CommandReport::new(json!({ "names": full }), names.join("\n")));
        }
        TenantVerb::Get(args) => {
            client.get_tenant(&args.full_name(settings)?).await.map(|got| (got.tenant, got.revision))?
        }
        TenantVerb::Set(args) => update_policy(&client, args.named.full_name(settings)?, &args).await?,
    };

    let tenant = tenant.unwrap_or_default();
    let transit_move = tenant.transit_move();
    let v1::Tenant {
        name,
        rotation_period,
        destroy_scheduled_duration: wait,
        keys_max,
        keys,
        objects_max,
        objects,
        ..
    } = tenant;
    crate::tenant_typo::warn_if_tenant_is_empty(&client, &name).await;

    let has_quota = keys_max > 0;
    let json = json!({
        "name": name, "rotation_period_seconds": period::to_seconds(rotation_period), "destroy_scheduled_seconds": period::to_seconds(wait),
        "keys_max": has_quota.then_some(keys_max), "keys": has_quota.then_some(keys),
        "objects_max": (objects_max > 0).then_some(objects_max), "objects": (objects_max > 0).then_some(objects),
        "transit_move": crate::key_rules::transit_move_name(transit_move),
    });

    let row = [
        Some(name),
        rotation_period.map(period::to_text),
        wait.map(period::to_text),
        has_quota.then(|| format!("{keys} of {}", crate::display::pluralize(keys_max, "key"))),
        (objects_max > 0).then(|| format!("{objects} of {objects_max}")),
    ];
    let row = row.map(|cell| cell.unwrap_or_else(|| "not set".into())).to_vec();
    let mut text = format_table(&["tenant", "rotate every", "destroy after", "quota", "objects"], &[row]);
    if let Some(state) = crate::key_rules::describe_transit_move(transit_move) {
        text += &format!("\n\nshared_with_old_server is {state}");
    }

    Ok(CommandReport::new(json!({ "tenant": json, "revision": revision }), text))
}

/// Updates the tenant's settings. The object quota needs a separate call from the other settings.
async fn update_policy(
    client: &Client,
    name: String,
    args: &TenantSetArgs,
) -> Result<(Option<v1::Tenant>, u64), Failure> {
    let mut updated = None;
    let mut revision = 0;
    if args.rotate_every.is_some() || args.destroy_after.is_some() || args.keys.is_some() {
        let request = v1::UpdateTenantRequest {
            name: name.clone(),
            rotation_period: args.rotate_every,
            destroy_scheduled_duration: args.destroy_after,
            keys_max: args.keys,
            ..Default::default()
        };
        let set = client.update_tenant(request).await?;
        updated = set.tenant;
        revision = set.revision;
    }

    let Some(objects_max) = args.objects else { return Ok((updated, revision)) };
    let request = v1::SetObjectQuotaRequest { parent: name, objects_max, ..Default::default() };
    let set = client.set_object_quota(request).await;
    if set.is_err() && updated.is_some() {
        crate::output::warn("the other settings were changed, but not --objects");
    }
    Ok(set.map(|set| (set.tenant, set.revision))?)
}
