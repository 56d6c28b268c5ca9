//! `claviger object`: the raw keys and secrets of KMIP clients.

use crate::confirm::confirm;
use crate::display::time;
use crate::failure::Failure;
use crate::files::{self, Readers};
use crate::output::{Report, table};
use crate::settings::Settings;
use clap::{Args, Subcommand};
use claviger_client::{Client, v1};
use claviger_core::name::ObjectId;
use claviger_core::object::AES;
use serde_json::{Value, json};
use std::path::PathBuf;

pub const EXAMPLES: &str = "\
Objects are the raw keys and secrets of KMIP clients. Administrators and auditors can list them. The other commands need \
rights to the objects of the tenant: see `claviger role grant --help`.

Examples:
  claviger object list --tenant ceph
  claviger object create bucket-key --tenant ceph
  claviger object get bucket-key --tenant ceph
  claviger object export bucket-key --tenant ceph --out bucket-key.bin
  claviger object revoke bucket-key --tenant ceph
  claviger object destroy bucket-key --tenant ceph";

/// What to do with objects.
#[derive(Subcommand)]
pub enum Verb {
    /// List the objects of a tenant, oldest first.
    #[command(after_help = EXAMPLES)]
    List(Tenant),
    /// Show an object, without its material.
    #[command(after_help = EXAMPLES)]
    Get(Named),
    /// Generate an active AES-256 key, for a client that cannot do so itself.
    #[command(after_help = EXAMPLES)]
    Create(Named),
    /// Write the material of an object to a file, in clear.
    #[command(after_help = EXAMPLES)]
    Export(Export),
    /// Stop an object from encrypting, for good. It still decrypts, and can be exported.
    #[command(after_help = EXAMPLES)]
    Revoke(Final),
    /// Delete the material of an object that is not active, at once.
    #[command(after_help = EXAMPLES)]
    Destroy(Final),
}

#[derive(Args)]
pub struct Tenant {
    /// The tenant [default: that of the configuration file, else `default`].
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
}

#[derive(Args)]
pub struct Named {
    /// A name of the object, or its id.
    #[arg(value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    tenant: Tenant,
}

#[derive(Args)]
pub struct Export {
    #[command(flatten)]
    object: Named,
    /// The new file (mode 0600).
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Replace the file if it exists.
    #[arg(long)]
    force: bool,
}

#[derive(Args)]
pub struct Final {
    #[command(flatten)]
    object: Named,
    /// Do not ask.
    #[arg(long)]
    yes: bool,
}

impl Tenant {
    fn parent(&self, settings: &Settings) -> Result<String, Failure> {
        crate::tenant::full_name(self.tenant.as_deref(), settings)
    }
}

impl Named {
    /// An id is never taken for a name: a client could give one object the id of another as its name.
    async fn path(&self, client: &Client, settings: &Settings) -> Result<String, Failure> {
        let (parent, named) = (self.tenant.parent(settings)?, self.name.clone());
        if named.parse::<claviger_core::object::ObjectPath>().is_ok() {
            return Ok(named);
        }
        if named.parse::<ObjectId>().is_ok() {
            return Ok(format!("{parent}/objects/{named}"));
        }
        let missing = Failure::new(format!("there is no object {named:?} in {parent}"))
            .next("`claviger object list` shows them; --tenant names another tenant");
        let mut found = client.list_objects(v1::ListObjectsRequest { parent, named, ..Default::default() }).await?;
        Ok(found.objects.pop().ok_or(missing)?.name)
    }
}

impl Final {
    async fn confirmed(
        &self,
        client: &Client,
        settings: &Settings,
        warning: &str,
        action: &str,
    ) -> Result<String, Failure> {
        let path = self.object.path(client, settings).await?;
        if !self.yes {
            confirm(warning, &format!("{action} {path}"))?;
        }
        Ok(path)
    }
}

pub async fn run(verb: Verb, settings: &Settings) -> Result<Report, Failure> {
    let client = settings.client()?;
    let object = match verb {
        Verb::List(tenant) => return list(&client, tenant.parent(settings)?).await,
        Verb::Get(ask) => {
            client.get_object(v1::GetObjectRequest { name: ask.path(&client, settings).await? }).await?.object
        }
        Verb::Create(ask) => {
            let (kind, state) = (v1::ObjectKind::SymmetricKey.into(), v1::ObjectState::Active.into());
            let object = Some(v1::Object {
                kind,
                state,
                algorithm: AES,
                length_bits: 256,
                usage_mask: 4 | 8,
                names: vec![ask.name],
                ..Default::default()
            });
            client
                .create_object(v1::CreateObjectRequest {
                    parent: ask.tenant.parent(settings)?,
                    object,
                    ..Default::default()
                })
                .await?
                .object
        }
        Verb::Export(ask) => {
            files::refuse_existing(&[&ask.out], ask.force)?;
            let exported = client
                .export_object(v1::ExportObjectRequest { name: ask.object.path(&client, settings).await? })
                .await?;
            files::replace(&ask.out, &exported.material, Readers::Owner)?;
            exported.object
        }
        Verb::Revoke(ask) => {
            let name = ask.confirmed(&client, settings, "A revoked object can never encrypt again.", "revoke").await?;
            client.revoke_object(v1::RevokeObjectRequest { name, ..Default::default() }).await?.object
        }
        Verb::Destroy(ask) => {
            let warning = "All data that this object has encrypted becomes unreadable. There is no waiting period.";
            let name = ask.confirmed(&client, settings, warning, "destroy").await?;
            client.destroy_object(v1::DestroyObjectRequest { name, ..Default::default() }).await?.object
        }
    };
    let object = object.ok_or_else(|| Failure::new("the answer holds no object"))?;
    Ok(Report::new(json!({ "object": as_json(&object) }), table(&HEAD, &[row(&object)])))
}

async fn list(client: &Client, parent: String) -> Result<Report, Failure> {
    let (mut request, mut objects) =
        (v1::ListObjectsRequest { parent, page_size: 256, ..Default::default() }, Vec::new());
    loop {
        let page = client.list_objects(request.clone()).await?;
        objects.extend(page.objects);
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    objects.sort_by_key(|object| object.create_time.map(|at| (at.seconds, at.nanos)));
    let text = match objects.is_empty() {
        true => format!("there are no objects in {}", request.parent),
        false => table(&HEAD, &objects.iter().map(row).collect::<Vec<_>>()),
    };
    Ok(Report::new(json!({ "objects": objects.iter().map(as_json).collect::<Vec<_>>() }), text))
}

const HEAD: [&str; 5] = ["id", "kind", "state", "created", "names"];

fn words(object: &v1::Object) -> [String; 3] {
    let (kind, state) = (object.kind().as_str_name(), object.state().as_str_name());
    let id = object.name.rsplit('/').next().unwrap_or_default();
    [id, kind.trim_start_matches("OBJECT_KIND_"), state.trim_start_matches("OBJECT_STATE_")].map(str::to_lowercase)
}

/// Names are any text of a client, so their control characters are escaped.
fn row(object: &v1::Object) -> Vec<String> {
    let names: Vec<String> = object.names.iter().map(|name| format!("{name:?}")).collect();
    words(object).into_iter().chain([time(object.create_time.as_ref()), names.join(" ")]).collect()
}

fn as_json(object: &v1::Object) -> Value {
    let [id, kind, state] = words(object);
    let attributes: Vec<Value> =
        object.attributes.iter().map(|one| json!({ "name": one.name, "value": hex::encode(&one.value) })).collect();
    json!({
        "name": object.name, "id": id, "kind": kind, "state": state, "algorithm": object.algorithm,
        "length_bits": object.length_bits, "usage_mask": object.usage_mask, "names": object.names, "attributes": attributes,
        "create_time": time(object.create_time.as_ref()), "update_time": time(object.update_time.as_ref()),
    })
}
