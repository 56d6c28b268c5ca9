//! `claviger role`: the rights of callers, and the certificates that are refused.

mod change;
mod plan;

use crate::rights::read::{OwnRights, RightsWithPatterns, fetch_denied_certificates, list_grantees_in_stored_order};
use crate::rights::{GranteeRights, RightSet};

use crate::commands::credential::{self, warn_if_unknown};
use crate::display::{format_key_hash, format_timestamp, format_timestamp_seconds, shell_quote};
use crate::failure::Failure;
use crate::files::file_error;
use crate::output::{CommandReport, format_table, warn};
use crate::revocation;
use crate::rights::parse::{
    QUOTE_HINT, object_rights_to_grant_text, parse_grantee, parse_key_grant, parse_rights, parse_role,
};
use crate::settings::CliSettings;
use crate::x509;
use clap::error::{ContextKind, ContextValue};
use clap::{Args, Subcommand};
use claviger_client::v1;
use claviger_core::credential::CredentialId;
use claviger_core::name::KeyHash;
use claviger_core::spiffe::{Grantee, SpiffeId};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
Examples:
  claviger role grant spiffe://example.org/claviger/service/app invoices=encrypt,decrypt
  claviger role grant 'spiffe://example.org/ns/shop/*' 'orders-*=decrypt' --tenant shop
  claviger role revoke spiffe://example.org/claviger/service/app invoices=encrypt
  claviger role list
  claviger role deny --file pki/app.crt";

const GRANT_EXAMPLES: &str = "\
Adds rights, and keeps the existing ones. A RIGHT is either KEY=USES or a role. The roles are administrator, operator, \
custodian and auditor.

KEY is a key name, a prefix such as 'orders-*', or '*' for all keys of the tenant. Always quote `*` in the shell. USES \
is a comma-separated list of encrypt, decrypt, sign, verify, reencrypt and manage.

`reencrypt` lets a program move a ciphertext to the newest key version without seeing the plaintext. `manage` lets a \
program create, change, rotate and disable the keys, and schedule their destruction. '*=administer' makes the identity \
an administrator of the tenant.

If no administrator is left, a custodian can grant the role administrator. The request waits until as many custodians \
approve it as shares open the cluster. The custodian who asks can be one of them.

Examples:
  claviger role grant spiffe://example.org/claviger/service/app invoices=decrypt
  claviger role grant 'spiffe://example.org/ns/shop/*' 'orders-*=encrypt,decrypt' --tenant shop
  claviger role grant spiffe://example.org/claviger/operator/tina '*=administer' --tenant shop
  claviger role grant spiffe://example.org/claviger/service/mysql --objects orders=create,export
  claviger role grant spiffe://example.org/claviger/operator/olga operator auditor";
const REVOKE_EXAMPLES: &str = "\
Removes the listed rights, and keeps all others. Write each RIGHT as it was granted. The command warns you if the \
identity still has the right through a prefix, '*' or a pattern.

Examples:
  claviger role revoke spiffe://example.org/claviger/service/app invoices=encrypt
  claviger role revoke spiffe://example.org/claviger/operator/olga auditor";
const SET_EXAMPLES: &str = "\
Replaces all rights of the identity, and shows the rights that it loses. If you pass --tenant or are a tenant \
administrator, the command replaces only the rights in that tenant. To add or remove individual rights, use \
`claviger role grant` and `claviger role revoke`. An administrator cannot use keys.

Examples:
  claviger role set spiffe://example.org/claviger/operator/olga --kind operator --kind auditor
  claviger role set spiffe://example.org/claviger/service/app \\
      --grant invoices=encrypt,decrypt --grant archive=decrypt
  claviger role set spiffe://example.org/claviger/service/batch \\
      --grant 'tenants/acme/keys/*=encrypt'";
const GET_EXAMPLES: &str = "\
For a workload, the command also shows the patterns that match it.

Examples:
  claviger role get spiffe://example.org/claviger/service/app
  claviger role get spiffe://example.org/ns/shop/sa/api";
const LIST_EXAMPLES: &str = "\
If you pass --tenant or are a tenant administrator, the command shows only the rights in that tenant.

Examples:
  claviger role list
  claviger role list --tenant shop --output json";
const DELETE_EXAMPLES: &str = "\
If you pass --tenant or are a tenant administrator, the command removes only the rights in that tenant.

Examples:
  claviger role delete spiffe://example.org/claviger/service/app";
const DENY_EXAMPLES: &str = "\
Pass the certificate file or its key hash. The key hash is the SHA-256 of the public key, and `claviger cert show` \
prints it. Nodes also refuse a renewed certificate that has the same key. Denying does not stop a pod for long, \
because pods get new keys often. Revoke the pod's rights instead.

You can also pass the ID of a credential. Nodes then refuse its tokens until you run `claviger role allow`.

Denying a certificate does not block the credentials of the same identity, or credentials that the certificate's \
holder created. To find both kinds, run `claviger credential list --output json`.

Examples:
  claviger role deny --file pki/app.crt
  claviger role deny 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
const ALLOW_EXAMPLES: &str = "\
Examples:
  claviger role allow --file pki/app.crt
  claviger role allow 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
const DENIED_EXAMPLES: &str = "\
The cluster stores only the key hash of a denied certificate, not the name of its holder. `claviger cert show FILE` \
prints a certificate's key hash. `claviger audit search --output json` shows the key hash of each caller. \
`claviger credential list --output json` shows the key hashes of credentials.

Examples:
  claviger role denied";

/// What to do with roles.
#[derive(Subcommand)]
pub enum RoleVerb {
    /// Add rights to an identity, a workload or a pattern.
    #[command(after_help = GRANT_EXAMPLES)]
    Grant(GrantArgs),
    /// Remove individual rights.
    #[command(after_help = REVOKE_EXAMPLES)]
    Revoke(RevokeArgs),
    /// Replace all roles and rights of an identity.
    #[command(after_help = SET_EXAMPLES)]
    Set(RoleSetArgs),
    /// Show what an identity may do.
    #[command(after_help = GET_EXAMPLES)]
    Get(IdentityArgs),
    /// List all identities with their roles.
    #[command(after_help = LIST_EXAMPLES)]
    List,
    /// Remove all roles and rights of an identity.
    #[command(after_help = DELETE_EXAMPLES)]
    Delete(IdentityArgs),
    /// Block a certificate or a credential.
    #[command(after_help = DENY_EXAMPLES)]
    Deny(KeyHashArgs),
    /// Unblock a denied certificate or credential.
    #[command(after_help = ALLOW_EXAMPLES)]
    Allow(KeyHashArgs),
    /// List the denied key hashes, with who denied them and when.
    #[command(after_help = DENIED_EXAMPLES)]
    Denied,
}

/// One identity.
#[derive(Args)]
pub struct IdentityArgs {
    /// A SPIFFE ID, or a pattern such as 'spiffe://example.org/ns/shop/*'.
    #[arg(value_name = "URI")]
    identity: String,
}

/// Rights to give.
#[derive(Args)]
pub struct GrantArgs {
    #[command(flatten)]
    grantee: IdentityArgs,
    /// KEY=USES, as in `invoices=encrypt,decrypt`, or a role.
    #[arg(value_name = "RIGHT", required_unless_present = "objects")]
    rights: Vec<String>,
    /// Rights to a tenant's KMIP objects: create, use, export or destroy. Can be repeated.
    #[arg(long, value_name = "TENANT=RIGHTS", value_parser = object_rights_to_grant_text)]
    objects: Vec<String>,
}

/// Rights to take.
#[derive(Args)]
pub struct RevokeArgs {
    #[command(flatten)]
    these: GrantArgs,
    /// Remove the custodian role even if the person holds a share.
    #[arg(long)]
    drop_custodian: bool,
}

/// The rights that replace all others.
#[derive(Args)]
pub struct RoleSetArgs {
    #[command(flatten)]
    grantee: IdentityArgs,
    /// A role: administrator, operator, custodian or auditor. Can be repeated.
    #[arg(long = "kind", value_name = "KIND", required_unless_present_any = ["grants", "objects"])]
    kinds: Vec<String>,
    /// Keys and their allowed uses, as for `role grant`. Can be used up to 256 times.
    #[arg(long = "grant", value_name = "KEY=USES")]
    grants: Vec<String>,
    /// Rights to a tenant's KMIP objects: create, use, export or destroy. Can be repeated.
    #[arg(long, value_name = "TENANT=RIGHTS", value_parser = object_rights_to_grant_text)]
    objects: Vec<String>,
    /// Remove the custodian role even if the person holds a share.
    #[arg(long)]
    drop_custodian: bool,
}

/// One certificate's key.
#[derive(Args)]
#[group(id = "which", required = true, multiple = false)]
pub struct KeyHashArgs {
    /// The key hash (64 hexadecimal digits), or the ID of a credential.
    #[arg(value_name = "KEY_HASH")]
    key_hash: Option<String>,
    /// The certificate file (PEM).
    #[arg(long = "file", value_name = "FILE")]
    file: Option<PathBuf>,
}

impl KeyHashArgs {
    fn credential_id(&self) -> Option<CredentialId> {
        self.key_hash.as_ref()?.parse().ok()
    }
}

impl GrantArgs {
    fn parse(&self, settings: &CliSettings) -> Result<(Grantee, RightSet), Failure> {
        let words = [&self.rights[..], &self.objects].concat();
        let grantee = parse_grantee(&self.grantee.identity)?;
        let rights = parse_rights(&words, settings)?;

        if let Some(role) = rights.iter().find(|right| right.tenant().is_none())
            && let Some(tenant) = settings.tenant_option()
        {
            return Err(Failure::new(format!(
                "the role {role} applies to the whole cluster, not to the tenant {tenant}"
            ))
            .with_next_step("leave out --tenant; or, for an administrator of this tenant, write '*=administer'"));
        }
        Ok((grantee, rights))
    }
}

impl RoleSetArgs {
    fn parse(&self, settings: &CliSettings) -> Result<(Grantee, RightSet), Failure> {
        let mut rights = self.kinds.iter().map(|word| parse_role(word)).collect::<Result<RightSet, _>>()?;
        for text in self.grants.iter().chain(&self.objects) {
            rights.extend(parse_key_grant(text, settings)?);
        }
        Ok((parse_grantee(&self.grantee.identity)?, rights))
    }
}

pub async fn run(verb: RoleVerb, settings: &CliSettings) -> Result<CommandReport, Failure> {
    match verb {
        RoleVerb::Set(args) => {
            let (grantee, rights) = args.parse(settings)?;
            change::replace_rights(&grantee, &rights, args.drop_custodian, settings).await
        }
        RoleVerb::Grant(args) => {
            let (grantee, rights) = args.parse(settings)?;
            change::grant_rights(&grantee, &rights, settings).await
        }
        RoleVerb::Revoke(args) => {
            let (grantee, rights) = args.these.parse(settings)?;
            change::revoke_rights(&grantee, &rights, args.drop_custodian, settings).await
        }
        RoleVerb::Get(args) => get(&parse_grantee(&args.identity)?, settings).await,
        RoleVerb::List => list(settings).await,
        RoleVerb::Delete(args) => change::delete_rights(&parse_grantee(&args.identity)?, settings).await,
        RoleVerb::Deny(args) => deny(&args, settings).await,
        RoleVerb::Allow(args) => allow(&args, settings).await,
        RoleVerb::Denied => list_denied(settings).await,
    }
}

async fn deny(args: &KeyHashArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let (hash, uris) = read_key_hash_and_uris(args, "deny")?;
    let client = settings.new_client()?;
    let answer = client.deny_certificate(hash.0).await?;

    if let Some(id) = args.credential_id() {
        warn_if_unknown(&client, &id).await;
    }
    if let Some(Ok(SpiffeId::Workload(workload))) = uris.first().map(|uri| uri.parse()) {
        warn(&format!(
            "a workload soon gets a certificate with a new key, and the new key is not denied. To stop the workload, revoke the rights \
             that `claviger role get {workload}` shows"
        ));
    }

    let text = format!("{} are refused", describe_denied(args, hash));
    let report = CommandReport::new(json!({ "revision": answer.revision }), text);
    Ok(revocation::await_all_nodes(&client, report).await)
}

async fn allow(args: &KeyHashArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let (hash, _) = read_key_hash_and_uris(args, "allow")?;
    let answer = settings.new_client()?.allow_certificate(hash.0).await?;

    let text = format!("{} are no longer refused", describe_denied(args, hash));
    Ok(CommandReport::new(json!({ "revision": answer.revision }), text))
}

/// Adds a hint about quoting if a usage error of `claviger role` is about an argument that names an existing file. This happens when the
/// shell expands an unquoted `*` to file names.
pub fn add_quote_hint(mut usage: clap::Error) -> clap::Error {
    let is_file =
        matches!(usage.get(ContextKind::InvalidArg), Some(ContextValue::String(word)) if Path::new(word).exists());
    if is_file && std::env::args_os().any(|word| word == "role") {
        usage.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![QUOTE_HINT.into()]));
    }
    usage
}

fn describe_denied(args: &KeyHashArgs, hash: KeyHash) -> String {
    args.credential_id().map_or_else(|| format!("certificates with the key {hash}"), |id| format!("the tokens of {id}"))
}

/// Returns the key hash that the arguments name. If they name a certificate file, also returns the certificate's URIs.
fn read_key_hash_and_uris(args: &KeyHashArgs, verb: &str) -> Result<(KeyHash, Vec<String>), Failure> {
    if let Some(id) = args.credential_id() {
        return Ok((id.key_hash(), Vec::new()));
    }

    match (&args.key_hash, &args.file) {
        (Some(text), _) if text.starts_with("claviger_") && !Path::new(text).is_file() => {
            Err(Failure::new("give the id of the credential, not a whole token")
                .with_next_step("the id is CLAV and 16 capitals or digits; in a token, it follows `claviger_`"))
        }
        (Some(text), _) => text.parse().map(|hash| (hash, Vec::new())).map_err(|_| {
            // Echo the argument only if it names a file: it may be a secret that was pasted.
            let file = if Path::new(text).is_file() { shell_quote(text) } else { "CERTIFICATE".into() };
            Failure::new("a key hash has 64 lowercase hexadecimal digits; the id of a credential is CLAV and 16 capitals or digits")
                .with_next_step(format!("to name a certificate by its file: `claviger role {verb} --file {file}`"))
        }),
        (None, Some(file)) => {
            let caller = x509::read_certificates(file)?.into_iter().find(|facts| !facts.authority);
            let authority = || {
                file_error(file, "holds only a CA certificate")
                    .with_next_step("name the caller's own certificate")
            };
            caller.map(|facts| (facts.key_hash, facts.uris)).ok_or_else(authority)
        }
        (None, None) => Err(Failure::new("give a key hash, or --file CERTIFICATE")),
    }
}

/// Returns text such as ` in the tenant shop`, with a leading space. Returns an empty string for the whole cluster.
fn describe_tenants(tenants: Option<&BTreeSet<String>>) -> String {
    let Some(tenants) = tenants else { return String::new() };
    let plural = if tenants.len() == 1 { "" } else { "s" };
    format!(" in the tenant{plural} {}", Vec::from_iter(tenants.iter().cloned()).join(", "))
}

fn no_rights_error(grantee: &Grantee, place: &str) -> Failure {
    Failure::new(format!("{grantee} has no rights{place}"))
        .with_reason("not_found")
        .with_next_step("`claviger role list` shows the identities that have rights")
}

/// Filters the rights by `--tenant` on the client, because nodes below feature level 7 cannot do that.
fn keep_tenant_of_option(grantee: &mut GranteeRights, settings: &CliSettings) {
    if let Some(tenant) = settings.tenant_option() {
        grantee.rights.retain(|right| right.tenant() == Some(tenant.as_str()));
    }
}

async fn get(grantee: &Grantee, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let caller = OwnRights::fetch(&client).await?;
    change::check_feature_level(&caller, grantee, &RightSet::new())?;

    let tenants = caller.tenants_to_read(settings)?;
    let mut found = RightsWithPatterns::fetch(&client, &caller, tenants.as_ref(), grantee).await?;
    keep_tenant_of_option(&mut found.own, settings);
    let rows: Vec<_> = found.iter().filter(|one| !one.rights.is_empty()).map(GranteeRights::to_row).collect();
    if rows.is_empty() {
        return Err(no_rights_error(grantee, &describe_tenants(tenants.as_ref())));
    }

    let patterns: Vec<_> = found.patterns.iter().map(GranteeRights::to_json).collect();
    let json = json!({ "role": found.own.to_json(), "patterns": patterns, "revision": client.revision() });
    Ok(CommandReport::new(json, format_table(&GranteeRights::COLUMNS, &rows)))
}

async fn list(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let caller = OwnRights::fetch(&client).await?;
    let (mut all, revision) =
        list_grantees_in_stored_order(&client, &caller, caller.tenants_to_read(settings)?.as_ref()).await?;
    for grantee in &mut all {
        keep_tenant_of_option(grantee, settings);
    }
    all.retain(|grantee| !grantee.rights.is_empty());

    let mut rows: Vec<_> = all.iter().map(GranteeRights::to_row).collect();
    rows.sort_unstable();
    let json = json!({ "roles": all.iter().map(GranteeRights::to_json).collect::<Vec<_>>(), "revision": revision });
    Ok(CommandReport::new(json, format_table(&GranteeRights::COLUMNS, &rows)))
}

pub fn denied_certificate_row(one: &v1::DeniedCertificate, credentials: Option<&[v1::Credential]>) -> [String; 4] {
    let what = credential::describe_key_hash(credentials, &one.key_hash);
    [format_key_hash(&one.key_hash), format_timestamp_seconds(one.deny_time.as_ref()), one.denied_by.clone(), what]
}

async fn list_denied(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let (all, revision) = fetch_denied_certificates(&client).await?;
    let credentials = if all.is_empty() { None } else { credential::fetch_all_if_permitted(&client).await };
    let credentials = credentials.as_deref();

    let hashes: Vec<String> = all.iter().map(|one| format_key_hash(&one.key_hash)).collect();
    let as_json = |one: &v1::DeniedCertificate| {
        json!({
            "key_hash": format_key_hash(&one.key_hash), "denied_by": one.denied_by, "deny_time": format_timestamp(one.deny_time.as_ref()),
            "credential": credential::find_by_key_hash(credentials, &one.key_hash).map(|found| &found.id),
        })
    };
    let certificates: Vec<_> = all.iter().map(as_json).collect();

    let rows: Vec<Vec<String>> = all.iter().map(|one| denied_certificate_row(one, credentials).to_vec()).collect();
    let json = json!({ "key_hashes": hashes, "certificates": certificates, "revision": revision });
    Ok(CommandReport::new(json, format_table(&["refused key", "since", "denied by", "stands for"], &rows)))
}
