//! `claviger object`: the raw keys and secrets of KMIP clients.

use crate::commands::key::describe_unreadable;
use crate::confirm::confirm_or_require_yes_flag;
use crate::display::{format_timestamp, to_unix_ms};
use crate::failure::Failure;
use crate::files::{self, ReadableBy};
use crate::output::{CommandReport, format_table, warn};
use crate::settings::CliSettings;
use clap::{Args, Subcommand};
use claviger_client::{Client, v1};
use claviger_core::name::ObjectId;
use claviger_core::object::AES;
use claviger_core::time::UnixMs;
use serde_json::{Value, json};
use std::path::PathBuf;

pub const EXAMPLES: &str = "\
Objects are the raw keys and secrets of KMIP clients. Auditors can list objects. Cluster administrators and the \
tenant's administrators can list, revoke and restore them. The other commands need rights to the tenant's objects (see \
`claviger role grant --help`).

Examples:
  claviger object list --tenant ceph
  claviger object create bucket-key --tenant ceph
  claviger object get bucket-key --tenant ceph
  claviger object export bucket-key --tenant ceph --out bucket-key.bin
  claviger object revoke bucket-key --tenant ceph --compromised
  claviger object destroy bucket-key --tenant ceph
  claviger object list --destroyed --tenant ceph
  claviger object restore bucket-key --tenant ceph";

/// The bits Encrypt and Decrypt of KMIP's Cryptographic Usage Mask.
const USAGE_ENCRYPT_DECRYPT: u32 = 0x4 | 0x8;

/// What to do with objects.
#[derive(Subcommand)]
pub enum ObjectVerb {
    /// List the objects of a tenant, oldest first.
    #[command(after_help = EXAMPLES)]
    List(ObjectListArgs),
    /// Show an object, without its key material.
    #[command(after_help = EXAMPLES)]
    Get(ObjectNameArgs),
    /// Generate an active AES-256 key, for a client that cannot create its own.
    #[command(after_help = EXAMPLES)]
    Create(ObjectNameArgs),
    /// Write an object's key material to a file, unencrypted.
    #[command(after_help = EXAMPLES)]
    Export(ObjectExportArgs),
    /// Permanently stop nodes from encrypting with an object. Clients can still fetch it and encrypt locally.
    #[command(after_help = EXAMPLES)]
    Revoke(ObjectRevokeArgs),
    /// Destroy an object that is not active. Its key material is deleted after the tenant's waiting period.
    #[command(after_help = EXAMPLES)]
    Destroy(ConfirmedObjectArgs),
    /// Restore a destroyed object before its key material is deleted.
    #[command(after_help = EXAMPLES)]
    Restore(ObjectNameArgs),
}

#[derive(Args)]
pub struct ObjectListArgs {
    /// List the destroyed objects that can still be restored.
    #[arg(long)]
    destroyed: bool,
}

#[derive(Args)]
pub struct ObjectNameArgs {
    /// The object's name or ID.
    #[arg(value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
}

#[derive(Args)]
pub struct ObjectExportArgs {
    #[command(flatten)]
    object: ObjectNameArgs,
    /// The new file (mode 0600).
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Replace the file if it exists.
    #[arg(long)]
    force: bool,
}

#[derive(Args)]
pub struct ConfirmedObjectArgs {
    #[command(flatten)]
    object: ObjectNameArgs,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

#[derive(Args)]
pub struct ObjectRevokeArgs {
    #[command(flatten)]
    confirmed: ConfirmedObjectArgs,
    /// Mark the object as compromised, because its key material has leaked.
    #[arg(long)]
    compromised: bool,
}

fn full_tenant_name(settings: &CliSettings) -> Result<String, Failure> {
    Ok(format!("tenants/{}", settings.default_tenant()?))
}

impl ObjectNameArgs {
    /// Resolves the argument to the object's path. An ID is never looked up as a name, because a client could use one object's ID as the
    /// name of another object.
    async fn resolve_path(&self, client: &Client, settings: &CliSettings) -> Result<String, Failure> {
        let parent = full_tenant_name(settings)?;
        let named = self.name.clone();
        if named.parse::<claviger_core::object::ObjectPath>().is_ok() {
            return Ok(named);
        }
        if named.parse::<ObjectId>().is_ok() {
            return Ok(format!("{parent}/objects/{named}"));
        }

        let missing = Failure::new(format!("there is no object {named:?} in {parent}"))
            .with_reason("not_found")
            .with_next_step("`claviger object list` shows them; --tenant names another tenant");
        let mut found = client.list_objects(v1::ListObjectsRequest { parent, named, ..Default::default() }).await?;
        Ok(found.objects.pop().ok_or(missing)?.name)
    }
}

impl ConfirmedObjectArgs {
    async fn resolve_and_confirm(
        &self,
        client: &Client,
        settings: &CliSettings,
        warning: &str,
        action: &str,
    ) -> Result<String, Failure> {
        let path = self.object.resolve_path(client, settings).await?;
        if !self.yes {
            confirm_or_require_yes_flag(warning, &format!("{action} {path}"))?;
        }
        Ok(path)
    }
}

pub async fn run(verb: ObjectVerb, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let takes_away = matches!(verb, ObjectVerb::Revoke(_) | ObjectVerb::Destroy(_));

    let object = match verb {
        ObjectVerb::List(args) if args.destroyed => {
            return destroyed_objects_report(&client, full_tenant_name(settings)?).await;
        }
        ObjectVerb::List(_) => return list(&client, settings.default_tenant()?.as_str()).await,
        ObjectVerb::Restore(args) => restore(&client, &args, settings).await?,
        ObjectVerb::Get(args) => {
            let name = args.resolve_path(&client, settings).await?;
            client.get_object(v1::GetObjectRequest { name }).await?.object
        }
        ObjectVerb::Create(args) => create(&client, args.name, settings).await?,
        ObjectVerb::Export(args) => {
            files::refuse_existing(&[&args.out], args.force)?;
            let name = args.object.resolve_path(&client, settings).await?;
            let exported = client.export_object(v1::ExportObjectRequest { name }).await?;
            files::write_atomically(&args.out, &exported.material, ReadableBy::Owner)?;
            exported.object
        }
        ObjectVerb::Revoke(args) => {
            let warning = "Nodes will never encrypt with this object again. Clients that fetch it, as Ceph does, keep using it \
                until it is destroyed, or until they lose the right `export`.";
            let name = args.confirmed.resolve_and_confirm(&client, settings, warning, "revoke").await?;
            let request = v1::RevokeObjectRequest { name, compromised: args.compromised, ..Default::default() };
            client.revoke_object(request).await?.object
        }
        ObjectVerb::Destroy(args) => {
            let warning = "All data that this object has encrypted becomes unreadable at once. An administrator can restore it \
                 during its tenant's waiting period, but only at feature level 7.";
            let name = args.resolve_and_confirm(&client, settings, warning, "destroy").await?;
            client.destroy_object(v1::DestroyObjectRequest { name, ..Default::default() }).await?.object
        }
    };

    let object = object.ok_or_else(|| Failure::new("the node's response contains no object"))?;
    let text = format_table(&OBJECT_COLUMNS, &[object_row(&object)]);
    let report = CommandReport::new(json!({ "object": object_json(&object) }), text);
    Ok(if takes_away { crate::revocation::await_all_nodes(&client, report).await } else { report })
}

async fn create(client: &Client, name: String, settings: &CliSettings) -> Result<Option<v1::Object>, Failure> {
    let object = v1::Object {
        kind: v1::ObjectKind::SymmetricKey.into(),
        state: v1::ObjectState::Active.into(),
        algorithm: AES,
        length_bits: 256,
        usage_mask: USAGE_ENCRYPT_DECRYPT,
        names: vec![name],
        ..Default::default()
    };

    let request =
        v1::CreateObjectRequest { parent: full_tenant_name(settings)?, object: Some(object), ..Default::default() };
    Ok(client.create_object(request).await?.object)
}

#[derive(Default)]
pub struct TenantObjects {
    /// Oldest first.
    pub objects: Vec<v1::Object>,
    /// The number of objects that are missing from the list, because the node cannot decrypt their records.
    pub unreadable: u64,
}

impl TenantObjects {
    pub async fn fetch(client: &Client, tenant: &str) -> Result<TenantObjects, Failure> {
        let mut all = TenantObjects::default();
        let mut request =
            v1::ListObjectsRequest { parent: format!("tenants/{tenant}"), page_size: 256, ..Default::default() };
        loop {
            let page = client.list_objects(request.clone()).await?;
            all.objects.extend(page.objects);
            all.unreadable += u64::from(page.unreadable_objects);
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }

        all.objects.sort_by_key(|object| to_unix_ms(object.create_time.as_ref()));
        Ok(all)
    }
}

async fn list(client: &Client, tenant: &str) -> Result<CommandReport, Failure> {
    let TenantObjects { objects, unreadable } = TenantObjects::fetch(client, tenant).await?;
    if let Some(warning) = describe_unreadable(tenant, unreadable, "object") {
        warn(&format!("{warning}; see the node's log"));
    }

    let text = if objects.is_empty() && unreadable == 0 {
        format!("there are no objects in tenants/{tenant}")
    } else {
        format_table(&OBJECT_COLUMNS, &objects.iter().map(object_row).collect::<Vec<_>>())
    };
    let objects: Vec<Value> = objects.iter().map(object_json).collect();
    Ok(CommandReport::new(json!({ "objects": objects, "unreadable_objects": unreadable }), text))
}

/// Returns the destroyed objects that can still be restored, sorted by their time of deletion, earliest first.
pub async fn fetch_restorable_objects(client: &Client, parent: &str) -> Result<Vec<(v1::Object, UnixMs)>, Failure> {
    let mut request = v1::ListRestorableObjectsRequest { parent: parent.into(), ..Default::default() };
    let mut all = Vec::new();

    loop {
        let page = client.list_restorable_objects(request.clone()).await?;
        all.extend(
            page.objects.into_iter().map(|one| (one.object.unwrap_or_default(), to_unix_ms(one.delete_time.as_ref()))),
        );
        if page.next_page_token.is_empty() {
            all.sort_by_key(|(_, delete_time)| *delete_time);
            return Ok(all);
        }
        request.page_token = page.next_page_token;
    }
}

async fn destroyed_objects_report(client: &Client, parent: String) -> Result<CommandReport, Failure> {
    let mut rows = Vec::new();
    let mut objects = Vec::new();

    for (object, until) in fetch_restorable_objects(client, &parent).await? {
        let until = until.to_string();
        objects.push(json!({ "object": object_json(&object), "delete_time": until }));
        rows.push([object_row(&object), vec![until]].concat());
    }

    let text = if rows.is_empty() {
        format!("no destroyed object of {parent} can be restored")
    } else {
        format_table(&["id", "kind", "was", "created", "names", "restorable until"], &rows)
    };
    Ok(CommandReport::new(json!({ "destroyed": objects }), text))
}

async fn restore(
    client: &Client,
    args: &ObjectNameArgs,
    settings: &CliSettings,
) -> Result<Option<v1::Object>, Failure> {
    let is_id = args.name.parse::<ObjectId>().is_ok() || args.name.parse::<claviger_core::object::ObjectPath>().is_ok();
    let path = if is_id { Some(args.resolve_path(client, settings).await?) } else { None };
    let parent = match &path {
        Some(path) => path.split("/objects/").next().unwrap_or_default().to_owned(),
        None => full_tenant_name(settings)?,
    };

    let mut found = fetch_restorable_objects(client, &parent).await?;
    found.retain(|(object, _)| match &path {
        Some(path) => object.name == *path,
        None => object.names.contains(&args.name),
    });
    let [(before, _)] = &found[..] else {
        let how_many = if found.is_empty() { "no destroyed object" } else { "more than one destroyed object" };
        return Err(Failure::new(format!("there is {how_many} {:?} in {parent} that can be restored", args.name))
            .with_next_step(
                "`claviger object list --destroyed` shows them with their ids; --tenant names another tenant",
            ));
    };

    let request = v1::RestoreObjectRequest { name: before.name.clone(), ..Default::default() };
    let restored = client.restore_object(request).await?.object;
    if let Some(object) = &restored {
        for name in before.names.iter().filter(|name| !object.names.contains(name)) {
            warn(&format!("another object has the name {name:?} now, so clients find this one only by its id"));
        }
    }
    Ok(restored)
}

const OBJECT_COLUMNS: [&str; 5] = ["id", "kind", "state", "created", "names"];

pub fn id_kind_and_state(object: &v1::Object) -> [String; 3] {
    let kind = object.kind().as_str_name();
    let state = object.state().as_str_name();
    let id = object.name.rsplit('/').next().unwrap_or_default();
    [id, kind.trim_start_matches("OBJECT_KIND_"), state.trim_start_matches("OBJECT_STATE_")].map(str::to_lowercase)
}

/// Escapes control characters, because a client can use any text as a name.
pub fn quote_names(object: &v1::Object) -> String {
    object.names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(" ")
}

fn object_row(object: &v1::Object) -> Vec<String> {
    id_kind_and_state(object)
        .into_iter()
        .chain([format_timestamp(object.create_time.as_ref()), quote_names(object)])
        .collect()
}

fn object_json(object: &v1::Object) -> Value {
    let [id, kind, state] = id_kind_and_state(object);
    let attributes: Vec<Value> =
        object.attributes.iter().map(|one| json!({ "name": one.name, "value": hex::encode(&one.value) })).collect();
    json!({
        "name": object.name, "id": id, "kind": kind, "state": state, "algorithm": object.algorithm,
        "length_bits": object.length_bits, "usage_mask": object.usage_mask, "names": object.names, "attributes": attributes,
        "create_time": format_timestamp(object.create_time.as_ref()), "update_time": format_timestamp(object.update_time.as_ref()),
    })
}
