//! `claviger credential`: access keys, and the subjects of JWT issuers, for programs without a certificate.

pub mod issuer;
pub mod risks;
mod token_output;

use crate::clock;
use crate::display::{format_key_hash, format_timestamp, format_timestamp_seconds, quote_unless_plain, to_unix_ms};
use crate::failure::Failure;
use crate::feature_level::require_feature_level;
use crate::output::{CommandReport, format_table, warn, write_all_to_stdout_or_fail};
use crate::output_format::OutputFormat;
use crate::pairs::parse_name_value_pair;
use crate::period;
use crate::rights::parse::warn_if_claviger_is_mistyped;
use crate::rights::read::{OwnRights, RightsWithPatterns, fetch_denied_certificates};
use crate::settings::CliSettings;
use crate::tenant_typo::warn_if_tenant_is_empty;
use clap::{Args, Subcommand};
use claviger_client::{Client, Error, NewCredential, SecretText, v1};
use claviger_core::credential::{CredentialId, LOGIN_LIFETIME_MS};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::spiffe::{Grantee, SpiffeId};
use prost_types::Duration;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use token_output::ReservedTokenFile;

pub const EXAMPLES: &str = "\
A credential lets a program authenticate as an identity without a certificate. The program gets the rights that \
`claviger role grant` gave to that identity. Credentials work only on the nodes' token ports, which are set under \
[tokens]. A credential does not work while its identity has a role or administers a tenant.

Examples:
  claviger credential create spiffe://example.org/claviger/service/app -o app.key
  claviger credential list
  claviger credential delete CLAVMFRGGZDFMZTWQ2LK";
const CREATE_EXAMPLES: &str = "\
Without --issuer, the command creates an access key. It writes the secret only once, to the file in -o or to standard \
output. The token has the form claviger_ID_SECRET. AppRole and AWS clients take ID and SECRET as two separate values.

--tenant matters only for the AWS API, which looks up short key names in that tenant. It does not grant or limit any \
rights.

With --issuer, the JWTs of one subject authenticate as the identity, and there is no secret. Values must match \
exactly. If a claim is a list, --claim matches any item in the list. A claim name that starts with / is a JSON pointer \
to a nested claim.

A subject can have several credentials with different claims, such as one for staging and one for production. If a JWT \
matches several credentials, the node picks the most specific one. That credential must require all the claims that \
the others require. If there is no such credential, the node refuses the JWT.

By default, custodians must approve the request. After they approve it, run the same command again.

Examples:
  claviger credential create spiffe://example.org/claviger/service/app -o app.key
  claviger credential create spiffe://example.org/claviger/service/app --expires 30 --output json
  claviger credential create spiffe://example.org/claviger/service/app --login-lifetime 32
  claviger credential create spiffe://example.org/claviger/service/app \\
      --issuer prod --subject system:serviceaccount:shop:app \\
      --claim /kubernetes.io/serviceaccount/uid=7d3f2c1e-5b8a-4e69-9c04-1a2b3c4d5e6f
  claviger credential create spiffe://example.org/claviger/service/release \\
      --issuer github --subject 123456789 \\
      --claim environment=release --claim ref=refs/heads/main";
const LIST_EXAMPLES: &str = "\
The list contains no secrets. The last use is a date in UTC. Expired and denied credentials are marked, and stay in \
the list until you delete them. With --tenant, the command shows only the credentials that were created with that \
--tenant.

Examples:
  claviger credential list
  claviger credential list --output json";
const DELETE_EXAMPLES: &str = "\
Every node immediately refuses the credential and its login tokens, and closes its open streams. Deleting needs no \
approval, and cannot be undone. To block a credential temporarily, use `claviger role deny ID`. To unblock it, run \
`claviger role allow ID`, which custodians must approve.

Examples:
  claviger credential delete CLAVMFRGGZDFMZTWQ2LK";

const PAGE_SIZE: u32 = 256;
const LIST_BEFORE_DELETE_MAX: std::time::Duration = std::time::Duration::from_secs(2);

/// What to do with credentials.
#[derive(Subcommand)]
pub enum CredentialVerb {
    /// Create an access key, or accept the JWTs of a subject.
    #[command(after_help = CREATE_EXAMPLES)]
    Create(CredentialCreateArgs),
    /// List all credentials, with their expiry and last use.
    #[command(after_help = LIST_EXAMPLES)]
    List,
    /// Delete a credential permanently.
    #[command(after_help = DELETE_EXAMPLES)]
    Delete {
        /// The credential's ID: CLAV followed by 16 letters or digits.
        #[arg(value_name = "ID")]
        id: String,
    },
}

/// The credential to create.
#[derive(Args)]
pub struct CredentialCreateArgs {
    /// The identity of the service or workload that the credential authenticates.
    #[arg(value_name = "URI")]
    identity: String,
    /// The credential's lifetime: a number of days, hours such as 36h, or `never`
    /// [default: 90 for an access key, never for a subject].
    #[arg(long, value_name = "DAYS", value_parser = parse_lifetime)]
    expires: Option<Lifetime>,
    /// How long a login with the access key lasts, for programs that log in only once: up to 32 days, or hours such as 12h
    /// [default: 1h].
    #[arg(long, value_name = "DAYS", value_parser = parse_login_lifetime, conflicts_with = "issuer")]
    login_lifetime: Option<std::time::Duration>,
    /// Write the access key to this new file (mode 0600) instead of printing it.
    #[arg(long, short, value_name = "FILE", conflicts_with = "issuer")]
    out: Option<PathBuf>,
    /// The issuer of the subject's JWTs, as shown by `claviger issuer list`.
    #[arg(long, value_name = "NAME", requires = "subject")]
    issuer: Option<String>,
    /// The value that the JWTs must have in their subject claim.
    #[arg(long, value_name = "TEXT", requires = "issuer")]
    subject: Option<String>,
    /// Another claim that the JWTs must have. NAME is a claim name, or a JSON pointer such as /a/b. Can be used up to 8
    /// times.
    #[arg(long = "claim", value_name = "NAME=VALUE", value_parser = parse_name_value_pair, requires = "issuer")]
    claims: Vec<(String, String)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Lifetime {
    Limited(Duration),
    Unlimited,
}

fn parse_lifetime(text: &str) -> Result<Lifetime, String> {
    if text == "never" {
        return Ok(Lifetime::Unlimited);
    }
    let period = period::parse(text).ok().filter(|period| period.seconds > 0);
    period
        .map(Lifetime::Limited)
        .ok_or_else(|| "write a number of days such as 90, hours such as 36h, or `never`".into())
}

fn parse_login_lifetime(text: &str) -> Result<std::time::Duration, String> {
    let lifetime_ms = period::to_ms(Some(period::parse(text)?));
    if !LOGIN_LIFETIME_MS.contains(&lifetime_ms) {
        return Err(
            "write up to 32 days, or hours such as 12h; a program that needs a longer login can use the access key as its token"
                .into(),
        );
    }
    Ok(std::time::Duration::from_millis(lifetime_ms))
}

/// Parses a SPIFFE ID. `what` is the name of the argument, for use in the error message.
fn parse_identity(what: &str, text: &str) -> Result<SpiffeId, Failure> {
    let identity = text.parse().map_err(|bad| Failure::new(format!("{what}: {bad}")))?;
    warn_if_claviger_is_mistyped(text);
    Ok(identity)
}

impl CredentialCreateArgs {
    fn to_request(&self, identity: &SpiffeId, settings: &CliSettings) -> Result<v1::CreateCredentialRequest, Failure> {
        let mut claims = BTreeMap::new();
        for (name, value) in &self.claims {
            if claims.insert(name.clone(), value.clone()).is_some() {
                return Err(Failure::new(format!("--claim names {name:?} twice, but a claim must have one value")));
            }
        }

        let subject = self.issuer.clone().zip(self.subject.clone());
        Ok(v1::CreateCredentialRequest {
            identity: identity.to_string(),
            tenant: settings.tenant_option().map(ToString::to_string).unwrap_or_default(),
            subject: subject.map(|(issuer, value)| v1::Subject { issuer, value, claims }),
            lifetime: if let Some(Lifetime::Limited(period)) = self.expires { Some(period) } else { None },
            never_expires: self.expires == Some(Lifetime::Unlimited),
            request_id: Default::default(),
        })
    }
}

pub async fn run(verb: CredentialVerb, settings: &CliSettings) -> Result<CommandReport, Failure> {
    match verb {
        CredentialVerb::Create(args) => create(&args, settings).await,
        CredentialVerb::List => list(settings).await,
        CredentialVerb::Delete { id } => delete(&id, settings).await,
    }
}

async fn create(args: &CredentialCreateArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let identity = parse_identity("the identity", &args.identity)?;
    let request = args.to_request(&identity, settings)?;
    let client = settings.new_client()?;
    let path = args.out.as_deref().filter(|path| *path != Path::new("-"));
    let file = path.map(ReservedTokenFile::reserve).transpose()?;

    if settings.tenant_option().is_none()
        && let Ok(Some(tenant)) = settings.configured_tenant()
    {
        warn(&format!(
            "CLAVIGER_TENANT and the configuration file do not set a credential's tenant: AWS clients will look for keys in \
             `default`. If they need {tenant}, create the credential with --tenant {tenant}"
        ));
    }

    // Warn before the call, so that the administrator sees the warnings before custodians are asked to approve.
    if let Some(subject) = &request.subject {
        let issuers = client.list_issuers().await.map(|answer| answer.issuers).unwrap_or_default();
        let issuer = issuers.iter().find(|issuer| issuer.name == subject.issuer);
        for warning in risks::check_subject(subject, issuer) {
            warn(&warning);
        }
    }

    let creator = match args.login_lifetime {
        Some(lifetime) => {
            // Check the feature level first, because an older node would ignore the header that carries the login lifetime.
            require_feature_level(&client, FeatureLevel::LOGIN_LIFETIMES, "--login-lifetime").await?;
            client.with_login_lifetime(lifetime)
        }
        None => client.clone(),
    };
    let new = creator.create_credential(request).await.map_err(explain_failed_creation)?;
    let report = deliver_secret(&new, file, settings.output).map_err(|failure| {
        let id = &new.credential.id;
        let delete = format!("its secret is lost: run `claviger credential delete {id}`, and create another");
        Failure { message: format!("{id} was created, but {}", failure.message), next: Some(delete), ..failure }
    })?;

    if new.credential.subject.is_some() {
        warn_if_jwts_may_be_refused(&client, &new.credential).await;
    }
    warn_if_identity_has_no_rights(&client, identity).await;
    if let Some(tenant) = settings.tenant_option() {
        warn_if_tenant_is_empty(&client, &format!("tenants/{tenant}")).await;
    }
    Ok(report)
}

fn explain_failed_creation(error: Error) -> Failure {
    let failure = Failure::from(error);
    match &*failure.reason {
        "deadline" | "unknown" | "no_quorum" => failure.with_next_step(
            "the credential may have been created: look at `claviger credential list`, and delete any access key whose secret you did not get",
        ),
        "already_exists" => failure.with_next_step(
            "`claviger credential list` shows this subject's credential. To change it, delete it first. A second credential \
             needs different values in --claim, and feature level 8",
        ),
        _ => failure,
    }
}

/// Outputs the new secret directly, instead of returning it in a report. The code that prints reports ignores a closed pipe, so the
/// secret could be lost unnoticed.
fn deliver_secret(
    new: &NewCredential,
    file: Option<ReservedTokenFile>,
    format: OutputFormat,
) -> Result<CommandReport, Failure> {
    let mut json = credential_json(&new.credential);
    json["secret"] = Value::Null;
    json["token"] = Value::Null;
    json["revision"] = json!(new.revision);

    let text = describe_new_credential(&new.credential);
    let Some(token) = new.token() else { return Ok(CommandReport::new(json, text)) };

    if let Some(file) = file {
        let path = file.write(&token)?.display().to_string();
        json["file"] = json!(path);
        return Ok(CommandReport::new(json, format!("{text}\nits token is in {path}; it cannot be shown again")));
    }

    if format == OutputFormat::Json {
        json["secret"] = json!(new.secret.as_ref().map(SecretText::expose));
        json["token"] = json!(token.expose());
        write_all_to_stdout_or_fail(format!("{json}\n").as_bytes())?;
    } else {
        warn(&format!("{text}; its token is shown only this once"));
        write_all_to_stdout_or_fail(format!("{}\n", token.expose()).as_bytes())?;
    }
    Ok(CommandReport::silent())
}

fn describe_new_credential(credential: &v1::Credential) -> String {
    let v1::Credential { id, identity, tenant, aws_account, subject, expire_time, .. } = credential;
    let what = match subject {
        Some(subject) => format!("{id} lets the JWTs of {} act as {identity}", describe_subject(subject)),
        None => format!("the access key {id} acts as {identity}"),
    };
    let until = expire_time.map_or("for ever".into(), |end| format!("until {}", format_timestamp_seconds(Some(&end))));
    let account =
        if tenant.is_empty() { String::new() } else { format!("; its AWS account is {aws_account} ({tenant})") };
    format!("{what} {until}{}{account}", describe_login_lifetime(credential))
}

/// Returns a phrase that gives the credential's login lifetime. Returns an empty string if the lifetime is the default.
fn describe_login_lifetime(credential: &v1::Credential) -> String {
    let describe = |lifetime| format!(", with logins of {}", period::to_text(lifetime));
    credential.login_lifetime.map(describe).unwrap_or_default()
}

/// Warns if the cluster may refuse JWTs that should match the new credential of a subject. This check is best effort.
async fn warn_if_jwts_may_be_refused(client: &Client, new: &v1::Credential) {
    if !new.has_nested_claims && new.subject.as_ref().is_some_and(|subject| !subject.claims.is_empty()) {
        warn("the cluster is below feature level 8, so this credential will never match a claim that is a list");
    }

    // A new credential can already be denied. The id is derived from the subject, so an earlier, deleted credential may have had the same
    // id. Deleting a credential does not remove its denial.
    if fetch_denied_certificates(client).await.is_ok_and(|(denied, _)| is_denied(new, &denied)) {
        let id = &new.id;
        warn(&format!(
            "{id} is still denied: a deleted credential of this subject had the same id. Its JWTs are refused until you run \
             `claviger role allow {id}`"
        ));
    }

    if let Ok((all, _)) = fetch_all(client).await {
        for warning in risks::check_overlaps(new, &all) {
            warn(&warning);
        }
    }
}

/// Warns if the identity has no rights. This check is best effort. Without it, a typo in the identity would be noticed only when a
/// program is denied access.
async fn warn_if_identity_has_no_rights(client: &Client, identity: SpiffeId) {
    let grantee = Grantee::One(identity);
    let Ok(caller) = OwnRights::fetch(client).await else { return };
    let Ok(found) = RightsWithPatterns::fetch(client, &caller, None, &grantee).await else { return };
    if found.iter().all(|one| one.rights.is_empty()) {
        warn(&format!(
            "{grantee} has no rights yet: `claviger role grant {grantee} KEY=encrypt,decrypt` grants rights"
        ));
    }
}

/// Warns if an identity that has lost its rights still has credentials. If the identity is granted rights later, these credentials
/// get the rights too. This check is best effort.
pub async fn warn_of_remaining_credentials(client: &Client, grantee: &Grantee) {
    let Ok((all, _)) = fetch_all(client).await else { return };

    let identity = grantee.to_string();
    let ids: Vec<&str> = all.iter().filter(|one| one.identity == identity).map(|one| one.id.as_str()).collect();
    if !ids.is_empty() {
        warn(&format!(
            "{identity} still has credentials, which will get any rights that the identity is granted later. \
             Delete each with `claviger credential delete ID`: {}",
            ids.join(", ")
        ));
    }
}

/// Warns if no credential has this id. This best-effort check runs after a credential is denied, because the cluster accepts the hash
/// of any id, even a mistyped one.
pub async fn warn_if_unknown(client: &Client, id: &CredentialId) {
    if fetch_all(client).await.is_ok_and(|(all, _)| all.iter().all(|one| one.id != id.to_string())) {
        warn(&format!("there is no credential {id}: compare the id with `claviger credential list`"));
    }
}

/// Returns all credentials, or None on any error. If the caller is not allowed to list credentials, returns None without trying, because
/// the call would leave a refusal in the audit log.
pub async fn fetch_all_if_permitted(client: &Client) -> Option<Vec<v1::Credential>> {
    OwnRights::fetch(client).await.ok().filter(|caller| caller.has_grant_calls() && caller.may_read_cluster())?;

    let (all, _) = fetch_all(client).await.ok()?;
    Some(all)
}

pub fn find_by_key_hash<'a>(all: Option<&'a [v1::Credential]>, key_hash: &[u8]) -> Option<&'a v1::Credential> {
    all?.iter().find(|one| one.key_hash == key_hash)
}

/// Says which credential a denied key hash belongs to. `all` comes from [`fetch_all_if_permitted`].
pub fn describe_key_hash(all: Option<&[v1::Credential]>, key_hash: &[u8]) -> String {
    match find_by_key_hash(all, key_hash) {
        Some(one) => format!("the credential {} of {}", one.id, one.identity),
        None if all.is_some() => "a certificate, or a deleted credential".into(),
        None => "a certificate or a credential".into(),
    }
}

/// Returns all credentials, sorted by identity and age, and the revision of the last page.
pub async fn fetch_all(client: &Client) -> Result<(Vec<v1::Credential>, u64), Error> {
    let mut all = Vec::<v1::Credential>::new();
    let mut page_token = bytes::Bytes::new();

    loop {
        let page = client.list_credentials(v1::ListCredentialsRequest { page_size: PAGE_SIZE, page_token }).await?;
        all.extend(page.credentials);
        if page.next_page_token.is_empty() {
            all.sort_by_cached_key(|one| (one.identity.clone(), to_unix_ms(one.create_time.as_ref())));
            return Ok((all, page.revision));
        }
        page_token = page.next_page_token;
    }
}

async fn list(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let (mut all, revision) = fetch_all(&client).await?;
    let (denied, _) = fetch_denied_certificates(&client).await?;
    all.retain(|one| settings.tenant_option().is_none_or(|tenant| tenant.to_string() == one.tenant));

    let as_json = |one: &v1::Credential| {
        let mut json = credential_json(one);
        json["denied"] = json!(is_denied(one, &denied));
        json
    };
    let json = json!({ "credentials": all.iter().map(as_json).collect::<Vec<_>>(), "revision": revision });
    let rows: Vec<_> = all.iter().map(|one| credential_row(one, &denied)).collect();
    Ok(CommandReport::new(json, format_table(&COLUMNS, &rows)))
}

/// Parses a credential id. The error never repeats the argument, because the user may have passed the whole secret token.
pub fn parse_id(typed: &str) -> Result<CredentialId, Failure> {
    typed.parse().map_err(|_| {
        Failure::new("the id of a credential is CLAV followed by 16 capital letters or digits")
            .with_next_step("`claviger credential list` shows the ids; in a token, the id follows `claviger_`")
    })
}

async fn delete(typed: &str, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let id = parse_id(typed)?;
    let client = settings.new_client()?;

    // The list is needed only for the warning below. Use a timeout, so that listing does not delay the deletion of a leaked
    // credential.
    let listed = tokio::time::timeout(LIST_BEFORE_DELETE_MAX, fetch_all(&client)).await;
    let (all, _) = listed.ok().and_then(Result::ok).unwrap_or_default();

    let deleted = client.delete_credential(&id.to_string()).await;
    let revision =
        deleted.map_err(|error| hint_if_not_found(error, "`claviger credential list` shows the ids"))?.revision;

    let deleted = all.iter().find(|one| one.id == id.to_string());
    for other in deleted.map(|one| risks::find_siblings(one, &all)).unwrap_or_default() {
        warn(&format!("the subject's JWTs still work if they match {}", describe_credential(other)));
    }

    let report = CommandReport::new(
        json!({ "key_hash": id.key_hash().to_string(), "revision": revision }),
        format!(
            "{id} is deleted: the cluster refuses its tokens now\nits key hash is {}; `claviger audit search --credential {id}` shows its calls",
            id.key_hash()
        ),
    );
    Ok(crate::revocation::await_all_nodes(&client, report).await)
}

fn hint_if_not_found(error: Error, next: &str) -> Failure {
    let failure = Failure::from(error);
    if &*failure.reason == "not_found" { failure.with_next_step(next) } else { failure }
}

/// Returns a text such as `prod: system:serviceaccount:shop:app, environment=release`.
pub fn describe_subject(subject: &v1::Subject) -> String {
    let claim =
        |(name, value): (&String, &String)| format!(", {}={}", quote_unless_plain(name), quote_unless_plain(value));
    let claims: String = subject.claims.iter().map(claim).collect();
    format!("{}: {}{claims}", subject.issuer, quote_unless_plain(&subject.value))
}

/// Returns a text such as `CLAV… (prod: 42, environment=release), which acts as spiffe://…`.
fn describe_credential(credential: &v1::Credential) -> String {
    let subject = credential.subject.as_ref().map(describe_subject).unwrap_or_default();
    format!("{} ({subject}), which acts as {}", credential.id, credential.identity)
}

pub fn has_expired(credential: &v1::Credential) -> bool {
    credential.expire_time.is_some_and(|end| to_unix_ms(Some(&end)) <= clock::now())
}

fn is_denied(credential: &v1::Credential, denied: &[v1::DeniedCertificate]) -> bool {
    denied.iter().any(|one| one.key_hash == credential.key_hash)
}

/// Returns the date on which the credential was last used, in UTC.
fn last_use_date(credential: &v1::Credential) -> Option<String> {
    Some(format_timestamp(Some(&credential.last_use_time?)).split_once('T')?.0.to_owned())
}

/// Column names of [`credential_row`].
pub const COLUMNS: [&str; 6] = ["credential", "identity", "expires", "last use", "tenant", "accepts"];

pub fn credential_row(credential: &v1::Credential, denied: &[v1::DeniedCertificate]) -> Vec<String> {
    let mut expires: String = credential.expire_time.map_or("never".into(), |end| format_timestamp_seconds(Some(&end)));
    if is_denied(credential, denied) {
        expires += " (denied)";
    }
    if has_expired(credential) {
        expires += " (expired)";
    }

    vec![
        credential.id.clone(),
        credential.identity.clone(),
        expires,
        last_use_date(credential).unwrap_or_else(|| "none stored".into()),
        credential.tenant.clone(),
        match &credential.subject {
            None => format!("its access key{}", describe_login_lifetime(credential)),
            Some(one) if one.claims.is_empty() || credential.has_nested_claims => {
                format!("JWTs of {}", describe_subject(one))
            }
            Some(one) => format!("JWTs of {} (no lists or nested claims)", describe_subject(one)),
        },
    ]
}

fn credential_json(credential: &v1::Credential) -> Value {
    let v1::Credential { id, identity, key_hash, tenant, aws_account, subject, expire_time, created_by, .. } =
        credential;
    let subject = subject.as_ref().map(|one| json!({ "issuer": one.issuer, "value": one.value, "claims": one.claims }));
    json!({
        "id": id, "identity": identity, "key_hash": format_key_hash(key_hash), "tenant": tenant, "aws_account": aws_account,
        "subject": subject, "expire_time": expire_time.map(|end| format_timestamp(Some(&end))), "created_by": created_by,
        "create_time": format_timestamp(credential.create_time.as_ref()), "last_use": last_use_date(credential),
        "has_nested_claims": credential.has_nested_claims, "login_lifetime_seconds": period::to_seconds(credential.login_lifetime),
    })
}

/// Explains the fields of the request to custodians.
pub fn explain_request(request: &v1::CreateCredentialRequest) -> String {
    let who = match &request.subject {
        None => "The requester gets a secret, and can pass it on. Its holder".to_owned(),
        Some(subject) => {
            let quoted = v1::Subject { issuer: quote_unless_plain(&subject.issuer), ..subject.clone() };
            format!("The holder of any JWT of {}", describe_subject(&quoted))
        }
    };

    let how_long = match request.lifetime {
        Some(period) => format!("for {}", period::to_text(period)),
        None if request.never_expires || request.subject.is_some() => "for ever".to_owned(),
        None => "for 90 days".to_owned(),
    };

    format!(
        "{who} can act as {} {how_long}, without a certificate, with all rights that this identity has or is granted later.",
        quote_unless_plain(&request.identity)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_word_never_makes_a_credential_that_does_not_expire() {
        assert!(parse_lifetime("never") == Ok(Lifetime::Unlimited));
        assert!(parse_lifetime("2") == Ok(Lifetime::Limited(Duration { seconds: 172_800, nanos: 0 })));
        assert!(["0", "0d", "", "6m", "-1", "2027-01-01"].iter().all(|typed| parse_lifetime(typed).is_err()));
    }

    #[test]
    fn subject_cannot_imitate_other_lines() {
        let claims = [("env".to_owned(), "a, b=c".to_owned())].into();
        let subject = v1::Subject { issuer: "ci".into(), value: "x\n\u{1b}[2J".into(), claims };
        assert_eq!(describe_subject(&subject), r#"ci: "x\n\u{1b}[2J", env="a, b=c""#);
    }
}
