//! `claviger role`: the rights of callers, and the certificates that are refused.

mod rights;

use crate::display::{
    ROLE_COLUMNS, ROLES, format_key_hash, format_timestamp, format_timestamp_seconds, role_json, role_row, shell_quote,
};
use crate::failure::Failure;
use crate::files::file_error;
use crate::output::{CommandReport, format_table};
use crate::settings::CliSettings;
use crate::x509;
use clap::{Args, Subcommand};
use claviger_client::{Client, v1};
use claviger_core::name::{Identity, KeyHash};
use claviger_core::policy::GrantUse;
use serde_json::json;
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
Examples:
  claviger role grant spiffe://example.org/claviger/service/app invoices=encrypt,decrypt
  claviger role revoke spiffe://example.org/claviger/service/app invoices=encrypt
  claviger role list
  claviger role deny --file pki/app.crt";

const SET_EXAMPLES: &str = "\
Replaces all rights of the identity, and shows the rights that it loses. To add or remove single rights, use \
`claviger role grant` and `claviger role revoke`. --grant lets the identity use a key; KEY may be `*` for all keys \
of the tenant. An administrator cannot use keys.

Examples:
  claviger role set spiffe://example.org/claviger/operator/olga --kind operator --kind auditor
  claviger role set spiffe://example.org/claviger/service/app \\
      --grant invoices=encrypt,decrypt --grant archive=decrypt
  claviger role set spiffe://example.org/claviger/service/batch \\
      --grant tenants/acme/keys/*=encrypt";
const GET_EXAMPLES: &str = "Examples:\n  claviger role get spiffe://example.org/claviger/service/app";
const LIST_EXAMPLES: &str = "Examples:\n  claviger role list\n  claviger role list --output json";
const DELETE_EXAMPLES: &str = "Examples:\n  claviger role delete spiffe://example.org/claviger/service/app";
const DENY_EXAMPLES: &str = "\
Name a certificate by the SHA-256 of its public key, which `claviger cert show` prints. A renewed certificate with \
the same key is refused, too.

Examples:
  claviger role deny --file pki/app.crt
  claviger role deny 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
const ALLOW_EXAMPLES: &str = "\
Examples:
  claviger role allow --file pki/app.crt
  claviger role allow 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
const DENIED_EXAMPLES: &str = "\
The cluster knows only a certificate's key hash, not its holder. `claviger cert show FILE` prints the hash of a certificate, and \
`claviger audit search --output json` that of each call.

Examples:
  claviger role denied";

/// Roles per page of a list.
const PAGE_SIZE: u32 = 256;

/// What to do with roles.
#[derive(Subcommand)]
pub enum RoleVerb {
    /// Add rights to an identity.
    #[command(after_help = rights::GRANT_EXAMPLES)]
    Grant(rights::GrantArgs),
    /// Remove single rights from an identity.
    #[command(after_help = rights::REVOKE_EXAMPLES)]
    Revoke(rights::RevokeArgs),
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
    /// Refuse a certificate.
    #[command(after_help = DENY_EXAMPLES)]
    Deny(KeyHashArgs),
    /// Accept a refused certificate again.
    #[command(after_help = ALLOW_EXAMPLES)]
    Allow(KeyHashArgs),
    /// List the refused certificates: their key hashes, who denied them, and when.
    #[command(after_help = DENIED_EXAMPLES)]
    Denied,
}

/// One identity.
#[derive(Args)]
pub struct IdentityArgs {
    /// The identity.
    #[arg(value_name = "URI")]
    identity: String,
}

/// Rights to give.
#[derive(Args)]
pub struct RoleSetArgs {
    /// The identity.
    #[arg(value_name = "URI")]
    identity: String,
    /// A role: administrator, operator, custodian or auditor; may be repeated.
    #[arg(long = "kind", value_name = "KIND", required_unless_present_any = ["grants", "objects"])]
    kinds: Vec<String>,
    /// A key and what may be done with it: encrypt, decrypt, sign, verify, manage; may be repeated, 256 at most.
    #[arg(long = "grant", value_name = "KEY=USES")]
    grants: Vec<String>,
    /// Rights to the KMIP objects of a tenant: create, use, export, destroy; may be repeated.
    #[arg(long, value_name = "TENANT=RIGHTS", value_parser = object_rights_to_grant_text)]
    objects: Vec<String>,
    /// Remove the custodian's role even from a person who holds a share.
    #[arg(long)]
    drop_custodian: bool,
}

/// One certificate's key.
#[derive(Args)]
#[group(id = "which", required = true, multiple = false)]
pub struct KeyHashArgs {
    /// The key hash, 64 hexadecimal digits.
    #[arg(value_name = "KEY_HASH")]
    key_hash: Option<String>,
    /// The certificate, in PEM.
    #[arg(long = "file", value_name = "FILE")]
    file: Option<PathBuf>,
}

pub async fn run(verb: RoleVerb, settings: &CliSettings) -> Result<CommandReport, Failure> {
    match verb {
        RoleVerb::Set(args) => {
            let role = role_from_args(&args, settings)?;
            rights::replace_rights(&settings.new_client()?, role, args.drop_custodian).await
        }
        RoleVerb::Grant(args) => rights::grant_rights(&args, settings).await,
        RoleVerb::Revoke(args) => rights::revoke_rights(&args, settings).await,
        RoleVerb::Get(args) => {
            let answer = settings.new_client()?.get_role(&parse_identity(&args.identity)?).await?;
            role_report(answer.role, answer.revision)
        }
        RoleVerb::List => list(settings).await,
        RoleVerb::Delete(args) => {
            let answer = settings.new_client()?.delete_role(&parse_identity(&args.identity)?).await?;
            Ok(CommandReport::new(
                json!({ "revision": answer.revision }),
                format!("{} has no rights now", args.identity),
            ))
        }
        RoleVerb::Deny(args) => {
            let hash = key_hash_from_args(&args, "deny")?;
            let answer = settings.new_client()?.deny_certificate(hash.0).await?;
            Ok(CommandReport::new(
                json!({ "revision": answer.revision }),
                format!("certificates with the key {hash} are refused"),
            ))
        }
        RoleVerb::Allow(args) => {
            let hash = key_hash_from_args(&args, "allow")?;
            let answer = settings.new_client()?.allow_certificate(hash.0).await?;
            Ok(CommandReport::new(
                json!({ "revision": answer.revision }),
                format!("certificates with the key {hash} are no longer refused"),
            ))
        }
        RoleVerb::Denied => list_denied(settings).await,
    }
}

pub fn parse_identity(text: &str) -> Result<String, Failure> {
    let parsed: Identity = text.parse().map_err(|bad| Failure::new(format!("the identity: {bad}")))?;
    Ok(parsed.to_string())
}

fn role_from_args(args: &RoleSetArgs, settings: &CliSettings) -> Result<v1::Role, Failure> {
    let mut kinds = args.kinds.iter().map(|word| parse_role_kind(word)).collect::<Result<Vec<i32>, _>>()?;
    let keys = args
        .grants
        .iter()
        .chain(&args.objects)
        .map(|text| parse_key_grant(text, settings))
        .collect::<Result<Vec<_>, _>>()?;
    if !keys.is_empty() {
        kinds.push(v1::RoleKind::KeyUser.into());
    }
    kinds.sort_unstable();
    kinds.dedup();
    Ok(v1::Role { identity: parse_identity(&args.identity)?, kinds, keys, revision: 0 })
}

fn parse_role_kind(word: &str) -> Result<i32, Failure> {
    let found = ROLES.iter().find(|(kind, known)| *known == word && *kind != v1::RoleKind::KeyUser);
    let unknown = || {
        Failure::new("--kind is administrator, operator, custodian or auditor")
            .with_next_step("a key user is made with --grant")
    };
    found.map(|(kind, _)| (*kind).into()).ok_or_else(unknown)
}

/// Writes `acme=create,export` as roles show it: `tenants/acme/objects/*=create,export`.
fn object_rights_to_grant_text(text: &str) -> Result<String, &'static str> {
    let is_known = |word| GrantUse::from_label(word).is_some_and(GrantUse::is_for_objects);
    let parts = text.split_once('=').filter(|(_, rights)| rights.split(',').all(is_known));
    let (tenant, rights) = parts.ok_or("write TENANT=create,use,export,destroy with any of the four")?;
    Ok(format!("tenants/{}/objects/*={rights}", tenant.strip_prefix("tenants/").unwrap_or(tenant)))
}

/// Reads `KEY=encrypt,decrypt`.
fn parse_key_grant(text: &str, settings: &CliSettings) -> Result<v1::KeyGrant, Failure> {
    let bad = || {
        Failure::new(format!("{text:?} gives no right to a key"))
            .with_next_step("write KEY=encrypt, KEY=decrypt or KEY=encrypt,decrypt; for signatures KEY=sign,verify")
    };
    let (key, uses) = text.rsplit_once('=').ok_or_else(bad)?;
    let mut grant = v1::KeyGrant { key: resolve_key_pattern(key, settings)?, ..Default::default() };
    for word in uses.split(',') {
        let right = grant_flag_for_use_mut(&mut grant, GrantUse::from_label(word).ok_or_else(bad)?);
        if std::mem::replace(right, true) {
            return Err(bad());
        }
    }
    if allowed_uses(&grant).any(GrantUse::is_for_objects) && !key.ends_with("/objects/*") {
        return Err(bad().with_next_step("for the objects of KMIP clients, write --objects TENANT=RIGHTS"));
    }
    Ok(grant)
}

fn grant_flag_for_use_mut(grant: &mut v1::KeyGrant, usage: GrantUse) -> &mut bool {
    match usage {
        GrantUse::Encrypt => &mut grant.encrypt,
        GrantUse::Decrypt => &mut grant.decrypt,
        GrantUse::Sign => &mut grant.sign,
        GrantUse::Verify => &mut grant.verify,
        GrantUse::Manage => &mut grant.manage,
        GrantUse::CreateObjects => &mut grant.create_objects,
        GrantUse::UseObjects => &mut grant.use_objects,
        GrantUse::ExportObjects => &mut grant.export_objects,
        GrantUse::DestroyObjects => &mut grant.destroy_objects,
        GrantUse::Reencrypt | GrantUse::Administer => Box::leak(Box::new(false)),
    }
}

pub fn allowed_uses(grant: &v1::KeyGrant) -> impl Iterator<Item = GrantUse> {
    let mut grant = grant.clone();
    GrantUse::ALL.iter().copied().filter(move |usage| *grant_flag_for_use_mut(&mut grant, *usage))
}

/// A key's full name, or for `*` all keys of the tenant.
fn resolve_key_pattern(key: &str, settings: &CliSettings) -> Result<String, Failure> {
    if key == "*" {
        return Ok(format!("tenants/{}/keys/*", settings.default_tenant()?));
    }
    if key.ends_with("/objects/*") {
        return Ok(key.to_owned());
    }
    match key.strip_suffix("/keys/*") {
        Some(tenant) => Ok(format!(
            "{}/keys/*",
            settings.to_full_key_name(&format!("{tenant}/keys/x"))?.to_string().trim_end_matches("/keys/x")
        )),
        None => Ok(settings.to_full_key_name(key)?.to_string()),
    }
}

fn key_hash_from_args(args: &KeyHashArgs, verb: &str) -> Result<KeyHash, Failure> {
    match (&args.key_hash, &args.file) {
        (Some(text), _) => text.parse().map_err(|_| {
            // Echo the argument only if it names a file: it may be a secret that was pasted.
            let file = if Path::new(text).is_file() { shell_quote(text) } else { "CERTIFICATE".into() };
            Failure::new("a key hash has 64 lowercase hexadecimal digits")
                .with_next_step(format!("to name a certificate by its file: `claviger role {verb} --file {file}`"))
        }),
        (None, Some(file)) => {
            let caller = x509::read_certificates(file)?.into_iter().find(|facts| !facts.authority);
            let authority = || {
                file_error(file, "holds only an authority's certificate")
                    .with_next_step("name the caller's own certificate")
            };
            Ok(caller.ok_or_else(authority)?.key_hash)
        }
        (None, None) => Err(Failure::new("give a key hash, or --file CERTIFICATE")),
    }
}

fn role_report(role: Option<v1::Role>, revision: u64) -> Result<CommandReport, Failure> {
    let role = role.ok_or_else(|| Failure::new("the answer holds no role"))?;
    Ok(CommandReport::new(
        json!({ "role": role_json(&role), "revision": revision }),
        format_table(&ROLE_COLUMNS, &[role_row(&role)]),
    ))
}

/// All roles, and the revision of the last page.
pub async fn list_all_roles(client: &Client) -> Result<(Vec<v1::Role>, u64), Failure> {
    let mut request = v1::ListRolesRequest { page_size: PAGE_SIZE, page_token: Default::default() };
    let mut roles = Vec::new();
    loop {
        let page = client.list_roles(request.clone()).await?;
        roles.extend(page.roles);
        if page.next_page_token.is_empty() {
            return Ok((roles, page.revision));
        }
        request.page_token = page.next_page_token;
    }
}

async fn list(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let (roles, revision) = list_all_roles(&settings.new_client()?).await?;
    let mut rows: Vec<Vec<String>> = roles.iter().map(role_row).collect();
    rows.sort_unstable();
    let json = json!({ "roles": roles.iter().map(role_json).collect::<Vec<_>>(), "revision": revision });
    Ok(CommandReport::new(json, format_table(&ROLE_COLUMNS, &rows)))
}

/// The denied certificates, oldest first, and the revision.
pub async fn fetch_denied_certificates(client: &Client) -> Result<(Vec<v1::DeniedCertificate>, u64), Failure> {
    let v1::ListDeniedCertificatesResponse { key_hashes, revision, mut certificates } =
        client.denied_certificates().await?;
    // Nodes of 0.2.0 send only the hashes.
    if certificates.is_empty() {
        certificates
            .extend(key_hashes.into_iter().map(|key_hash| v1::DeniedCertificate { key_hash, ..Default::default() }));
    }
    certificates.sort_by_key(|one| one.deny_time.map(|at| (at.seconds, at.nanos)));
    Ok((certificates, revision))
}

pub fn denied_certificate_row(one: &v1::DeniedCertificate) -> [String; 3] {
    [format_key_hash(&one.key_hash), format_timestamp_seconds(one.deny_time.as_ref()), one.denied_by.clone()]
}

async fn list_denied(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let (all, revision) = fetch_denied_certificates(&settings.new_client()?).await?;
    let hashes: Vec<String> = all.iter().map(|one| format_key_hash(&one.key_hash)).collect();
    let as_json = |one: &v1::DeniedCertificate| json!({ "key_hash": format_key_hash(&one.key_hash), "denied_by": one.denied_by, "deny_time": format_timestamp(one.deny_time.as_ref()) });
    let certificates: Vec<_> = all.iter().map(as_json).collect();
    let rows: Vec<Vec<String>> = all.iter().map(|one| denied_certificate_row(one).to_vec()).collect();
    let json = json!({ "key_hashes": hashes, "certificates": certificates, "revision": revision });
    Ok(CommandReport::new(json, format_table(&["refused key", "since", "denied by"], &rows)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::GlobalArgs;

    #[test]
    fn key_grant_is_parsed_strictly() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("c"), "").unwrap();
        let global = GlobalArgs { config: Some(folder.path().join("c")), ..GlobalArgs::default() };
        let settings = CliSettings::load(&global).unwrap();
        let read = |text: &str| parse_key_grant(text, &settings).map(|g| (g.key, g.encrypt, g.decrypt));
        assert_eq!(read("k=encrypt,decrypt").unwrap(), ("tenants/default/keys/k".into(), true, true));
        assert_eq!(read("*=decrypt").unwrap(), ("tenants/default/keys/*".into(), false, true));
        assert_eq!(read("tenants/a/keys/*=encrypt").unwrap(), ("tenants/a/keys/*".into(), true, false));
        for bad in [
            "k",
            "k=",
            "k=read",
            "k=encrypt,encrypt",
            "=encrypt",
            "K=encrypt",
            "tenants/A/keys/*=encrypt",
            "a/*=encrypt",
        ] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
