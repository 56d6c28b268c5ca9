//! `claviger issuer`: manages the issuers whose JWTs the cluster accepts, and their public keys.

use super::{describe_credential, fetch_all, hint_if_not_found, parse_identity, risks};
use crate::confirm::confirm_only_if_interactive;
use crate::display::{pluralize, quote_unless_plain};
use crate::failure::Failure;
use crate::key_set;
use crate::output::{CommandReport, format_table, warn};
use crate::period;
use crate::rights::read::OwnRights;
use crate::settings::CliSettings;
use clap::{Args, Subcommand};
use claviger_client::{Client, Error, v1};
use claviger_core::credential::JWT_AGE_MS_DEFAULT;
use claviger_core::policy::Operation;
use prost_types::Duration;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
An issuer is a service that signs JWTs, such as a Kubernetes cluster, a CI service, an OIDC provider or SPIRE. Nodes \
accept its JWTs only for subjects that you add with `claviger credential create --issuer`. Nodes never fetch an \
issuer's public keys, so you must upload them.

Examples:
  claviger issuer set prod --iss https://k8s.example.org --audience claviger --keys jwks.json
  claviger issuer list
  kubectl get --raw /openid/v1/jwks | claviger issuer refresh prod -";
const SET_EXAMPLES: &str = "\
Creates the issuer, or replaces all its settings. When you change an issuer, repeat all its options. To reset the \
omitted options to their defaults instead, add --replace.

You cannot change the subject claim while the issuer has subjects. If you change --iss, the existing subjects move to \
the new service. The command lists them, and asks for confirmation on a terminal.

--keys takes a JSON Web Key Set or a SPIFFE bundle. Without --keys, the issuer keeps its stored keys. --keys is \
required when you change --iss, and when you replace or remove the refresher. The command skips unusable keys and \
lists them.

Without --refresher, the keys are pinned, so JWTs fail after the issuer rotates its key. A refresher can replace the \
keys without approval. It can therefore act as any subject of this issuer. Protect its certificate well, and use a \
separate refresher for each issuer.

By default, custodians must approve the request. After they approve it, run the same command again.

Examples:
  claviger issuer set prod --iss https://k8s.example.org --audience claviger --keys jwks.json
  claviger issuer set github --iss https://token.actions.githubusercontent.com \\
      --audience claviger --subject-claim repository_id --max-age 1h \\
      --refresher spiffe://example.org/claviger/service/jwks-github";
const LIST_EXAMPLES: &str = "Examples:\n  claviger issuer list\n  claviger issuer list --output json";
const DELETE_EXAMPLES: &str = "\
First delete the credentials of the issuer's subjects. `claviger credential list` shows them.

Examples:
  claviger issuer delete prod";
const REFRESH_EXAMPLES: &str = "\
Run this command every minute, with the certificate of the issuer's refresher. It removes stored keys that are not in \
the file. If the keys have not changed, it writes nothing. It skips unusable keys and lists them. It fails if the file \
has no usable key.

Examples:
  claviger issuer refresh prod jwks.json
  kubectl get --raw /openid/v1/jwks | claviger issuer refresh prod -";

const LIST_HINT: &str = "`claviger issuer list` shows the issuers";
const SUBJECT_CLAIM_DEFAULT: &str = "sub";
const MAX_AGE_DEFAULT: Duration = Duration { seconds: (JWT_AGE_MS_DEFAULT / 1_000).cast_signed(), nanos: 0 };

/// What to do with issuers.
#[derive(Subcommand)]
pub enum IssuerVerb {
    /// Create an issuer, or replace its settings.
    #[command(after_help = SET_EXAMPLES)]
    Set(IssuerSetArgs),
    /// List the issuers and the IDs of their keys.
    #[command(after_help = LIST_EXAMPLES)]
    List,
    /// Delete an issuer that has no subjects.
    #[command(after_help = DELETE_EXAMPLES)]
    Delete {
        /// The issuer's name.
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Replace an issuer's public keys. Only its refresher can do this.
    #[command(after_help = REFRESH_EXAMPLES)]
    Refresh {
        /// The issuer's name.
        #[arg(value_name = "NAME")]
        name: String,
        /// A JSON Web Key Set or a SPIFFE bundle. Use `-` for standard input.
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

/// The settings of an issuer.
#[derive(Args)]
pub struct IssuerSetArgs {
    /// Your name for the issuer.
    #[arg(value_name = "NAME")]
    name: String,
    /// The exact value of the `iss` claim [default: accept any value or none, as JWT-SVIDs need].
    #[arg(long, value_name = "URI", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    iss: Option<String>,
    /// An accepted value of the `aud` claim. Can be used up to 8 times.
    #[arg(long = "audience", value_name = "TEXT", required = true)]
    audiences: Vec<String>,
    /// The file with the issuer's public keys. Use `-` for standard input.
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// The claim that identifies the subject [default: sub].
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    subject_claim: Option<String>,
    /// Refuse JWTs that are older than this, such as 30s, 10min, 2h or 7d [default: 25h].
    #[arg(long, value_name = "TIME", value_parser = parse_max_age)]
    max_age: Option<Duration>,
    /// The identity that may replace the keys. It can act as any subject of this issuer.
    #[arg(long, value_name = "URI")]
    refresher: Option<String>,
    /// Reset omitted options to their defaults.
    #[arg(long)]
    replace: bool,
    /// Do not ask for confirmation when --iss changes and the issuer has subjects.
    #[arg(long)]
    yes: bool,
}

/// Parses a maximum age, which must have a unit. In other options a bare number means days, but here users would expect seconds.
fn parse_max_age(text: &str) -> Result<Duration, String> {
    let period = match text.strip_suffix("min") {
        Some(minutes) => minutes.parse::<u32>().ok().map(|count| Duration { seconds: 60 * i64::from(count), nanos: 0 }),
        None => period::parse(text).ok().filter(|_| text.ends_with(char::is_alphabetic)),
    };
    period
        .filter(|period| period.seconds > 0)
        .ok_or_else(|| "write a time with its unit, such as 30s, 10min, 2h or 7d".into())
}

pub async fn run(verb: IssuerVerb, settings: &CliSettings) -> Result<CommandReport, Failure> {
    match verb {
        IssuerVerb::Set(args) => set(args, settings).await,
        IssuerVerb::List => {
            let v1::ListIssuersResponse { issuers, revision } = settings.new_client()?.list_issuers().await?;
            let json = json!({ "issuers": issuers.iter().map(issuer_json).collect::<Vec<_>>(), "revision": revision });
            Ok(CommandReport::new(json, format_table(&COLUMNS, &issuers.iter().map(issuer_row).collect::<Vec<_>>())))
        }
        IssuerVerb::Delete { name } => {
            let deleted = settings.new_client()?.delete_issuer(&name).await;
            let revision = deleted.map_err(|error| hint_if_not_found(error, LIST_HINT))?.revision;
            Ok(CommandReport::new(json!({ "revision": revision }), format!("the issuer {name} is deleted")))
        }
        IssuerVerb::Refresh { name, file } => refresh(&name, &file, settings).await,
    }
}

/// Returns all issuers, or None if the cluster does not support credentials. Below feature level 7, returns None without calling the
/// cluster, because the call would leave a refusal in the audit log.
pub async fn fetch_all_if_supported(client: &Client, caller: &OwnRights) -> Result<Option<Vec<v1::Issuer>>, Error> {
    if !caller.has_grant_calls() {
        return Ok(None);
    }
    match client.list_issuers().await {
        Ok(answer) => Ok(Some(answer.issuers)),
        // The request has no fields, so a refusal can only mean that the node's release is too old.
        Err(Error::Refused { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

async fn set(args: IssuerSetArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let IssuerSetArgs { name, iss, audiences, keys, subject_claim, max_age, refresher, replace, yes } = args;
    let refresher = refresher.map(|uri| parse_identity("--refresher", &uri)).transpose()?;
    let client = settings.new_client()?;

    let keys = match keys {
        Some(file) => key_set::read(&file).await?,
        None => String::new(),
    };
    let sent = v1::Issuer {
        name,
        iss: iss.unwrap_or_default(),
        audiences,
        subject_claim: subject_claim.unwrap_or_default(),
        max_age,
        refresher: refresher.map(|identity| identity.to_string()).unwrap_or_default(),
        key_ids: Vec::new(),
    };

    let listed = client.list_issuers().await;
    let all = listed.map_err(|error| Failure::from(error).reword_denial_for_operation(Operation::SetIssuer))?.issuers;
    for warning in risks::check_issuer(&sent, &all) {
        warn(&warning);
    }
    if let Some(stored) = all.iter().find(|one| one.name == sent.name) {
        if !replace {
            refuse_lost_settings(stored, &sent)?;
        }
        confirm_handover(&client, stored, &sent, yes).await?;
    }

    let request = v1::SetIssuerRequest { issuer: Some(sent.clone()), keys, request_id: Default::default() };
    let v1::SetIssuerResponse { skipped_keys, skipped, revision } = client.set_issuer(request).await?;
    if skipped_keys > 0 {
        warn(&describe_skipped_keys(skipped_keys, &skipped));
    }

    // Read the issuer back, because the request lacks the default values and the key ids that the stored issuer has.
    let stored = client.list_issuers().await.map_err(|error| {
        let failure = Failure::from(error);
        Failure { message: format!("the issuer is set, but cannot be shown: {}", failure.message), ..failure }
    })?;
    let issuer = stored.issuers.into_iter().find(|one| one.name == sent.name).unwrap_or(sent);

    let lines: Vec<String> =
        COLUMNS.iter().zip(issuer_row(&issuer)).map(|(name, cell)| format!("{name:<14} {cell}")).collect();
    let json = json!({
        "issuer": issuer_json(&issuer), "skipped_keys": skipped_keys, "skipped": skipped_json(&skipped), "revision": revision,
    });
    let report = CommandReport::new(json, format!("{}\n\n{}", lines.join("\n"), describe_refresher(&issuer)));
    Ok(crate::revocation::await_all_nodes(&client, report).await)
}

/// If the issuer's `iss` or refresher changes, lists the existing subjects that are affected. A new `iss` hands these subjects to a
/// different service, so in that case also asks for confirmation.
async fn confirm_handover(client: &Client, stored: &v1::Issuer, sent: &v1::Issuer, yes: bool) -> Result<(), Failure> {
    let has_new_refresher = !sent.refresher.is_empty() && sent.refresher != stored.refresher;
    if stored.iss == sent.iss && !has_new_refresher {
        return Ok(());
    }

    let (mut credentials, _) = fetch_all(client).await?;
    credentials.retain(|one| one.subject.as_ref().is_some_and(|subject| subject.issuer == stored.name));
    if credentials.is_empty() {
        return Ok(());
    }

    let credential_count = credentials.len() as u32;
    warn(&describe_handover(&v1::ReplacedIssuer { issuer: Some(stored.clone()), credentials, credential_count }, sent));
    if stored.iss == sent.iss || yes {
        return Ok(());
    }
    confirm_only_if_interactive(
        "If this is another service, create a separate issuer for it, with a different name.",
        "hand them over",
    )
}

/// Lists the existing credentials that the new issuer settings in `sent` will apply to, one per line. This text is shown to the
/// administrator and to the custodians.
pub fn describe_handover(replaced: &v1::ReplacedIssuer, sent: &v1::Issuer) -> String {
    let stored = replaced.issuer.clone().unwrap_or_default();
    let show = |iss: &str| if iss.is_empty() { "any".to_owned() } else { quote_unless_plain(iss) };

    let mut text =
        format!("the issuer {} exists, and has {}", stored.name, pluralize(replaced.credential_count, "subject"));
    if stored.iss != sent.iss {
        text += &format!(
            ". Its iss changes from {} to {}: JWTs of the new service with the same subjects get these identities, although \
             the same project number or name may belong to a stranger at the new service",
            show(&stored.iss),
            show(&sent.iss)
        );
    }
    if !sent.refresher.is_empty() && sent.refresher != stored.refresher {
        text += &format!(". Its new refresher {} can act as each subject", quote_unless_plain(&sent.refresher));
    }

    text.extend(replaced.credentials.iter().map(|one| format!("\n    {}", describe_credential(one))));
    match (replaced.credential_count as usize).saturating_sub(replaced.credentials.len()) {
        0 => text,
        more => format!(
            "{text}\n    and {more} more, which `claviger credential list` shows to administrators and auditors"
        ),
    }
}

/// Fails if `sent` omits a setting that has a non-default value in `stored`.
fn refuse_lost_settings(stored: &v1::Issuer, sent: &v1::Issuer) -> Result<(), Failure> {
    let mut lost = Vec::new();
    let mut check_text = |option: &str, old: &str, new: &str, default: &str| {
        if new.is_empty() && old != default {
            lost.push(format!("{option} {}", quote_unless_plain(old)));
        }
    };
    check_text("--iss", &stored.iss, &sent.iss, "");
    check_text("--subject-claim", &stored.subject_claim, &sent.subject_claim, SUBJECT_CLAIM_DEFAULT);
    check_text("--refresher", &stored.refresher, &sent.refresher, "");

    if let Some(old) = stored.max_age
        && sent.max_age.is_none()
        && old != MAX_AGE_DEFAULT
    {
        lost.push(format!("--max-age {}s", old.seconds));
    }

    if lost.is_empty() {
        return Ok(());
    }

    Err(Failure::new(format!("the issuer {} exists, and would lose these settings: {}", stored.name, lost.join(" ")))
        .with_next_step("give these options too; or add --replace to reset them"))
}

async fn refresh(name: &str, file: &Path, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let answer = client.set_issuer_keys(name, &key_set::read(file).await?).await.map_err(Failure::from);
    let answer = answer.map_err(|failure| match &*failure.reason {
        "denied" if !failure.is_certificate_refused() => failure.with_next_step(
            "check the issuer's name, and use the certificate of its refresher: `claviger issuer list` shows both; an administrator replaces keys \
             with `claviger issuer set`",
        ),
        _ => failure,
    })?;
    let v1::SetIssuerKeysResponse { changed, skipped_keys, skipped, key_ids, former_key_ids, revision } = answer;

    let mut text = format!("the keys of {name} {}", if changed { "are replaced" } else { "have not changed" });
    for (verb, ids, others) in [("added", &key_ids, &former_key_ids), ("removed", &former_key_ids, &key_ids)] {
        let ids: Vec<String> = ids.iter().filter(|id| !others.contains(id)).map(|id| quote_unless_plain(id)).collect();
        if !ids.is_empty() {
            text += &format!("; {verb} {}", ids.join(", "));
        }
    }
    if skipped_keys > 0 {
        text += &format!("; {}", describe_skipped_keys(skipped_keys, &skipped));
    }

    if !former_key_ids.is_empty() && former_key_ids.iter().all(|id| !key_ids.contains(id)) {
        text += &format!(
            "\nwarning: all former keys were removed. If these are the keys of another cluster or service, its JWTs now count as \
             JWTs of {name}"
        );
    }

    let json = json!({
        "changed": changed, "skipped_keys": skipped_keys, "skipped": skipped_json(&skipped), "key_ids": key_ids,
        "former_key_ids": former_key_ids, "revision": revision,
    });
    Ok(CommandReport::new(json, text))
}

/// Describes the keys of a key set that the node skipped. Nodes of release 0.3.0 send only `count`, and leave `skipped` empty.
fn describe_skipped_keys(count: u32, skipped: &[v1::SkippedKey]) -> String {
    let describe = |v1::SkippedKey { position, key_id, reason }: &v1::SkippedKey| match key_id.as_str() {
        "" => format!("\n    key {position} {reason}"),
        id => format!("\n    key {position} ({}) {reason}", quote_unless_plain(id)),
    };
    format!("skipped {} of the set{}", pluralize(count, "key"), skipped.iter().map(describe).collect::<String>())
}

fn skipped_json(skipped: &[v1::SkippedKey]) -> Value {
    skipped.iter().map(|one| json!({ "position": one.position, "key_id": one.key_id, "reason": one.reason })).collect()
}

fn describe_refresher(issuer: &v1::Issuer) -> String {
    match issuer.refresher.as_str() {
        "" => "The keys are pinned: when the issuer signs with a new key, its JWTs fail until you store the new key \
             with `claviger issuer set`."
            .into(),
        refresher => format!(
            "{} can replace the keys without approvals (`claviger issuer refresh`), and so act as every subject of this issuer.",
            quote_unless_plain(refresher)
        ),
    }
}

/// Explains the fields of the request to custodians.
pub fn explain_request(request: &v1::SetIssuerRequest) -> String {
    let keys = if request.keys.is_empty() {
        "Stored keys stay."
    } else {
        "Compare the keys with those that the issuer publishes: a requester could add a key of their own."
    };

    let mut issuer = request.issuer.clone().unwrap_or_default();
    issuer.max_age.get_or_insert(MAX_AGE_DEFAULT);
    if issuer.subject_claim.is_empty() {
        issuer.subject_claim = SUBJECT_CLAIM_DEFAULT.into();
    }

    let warnings: String =
        risks::check_issuer(&issuer, &[]).iter().flat_map(|one| [" Warning: ", one.as_str(), "."]).collect();
    let cells = COLUMNS.into_iter().zip(issuer_row(&issuer)).filter(|(name, _)| !["issuer", "keys"].contains(name));
    format!(
        "This replaces all settings of an issuer with this name, if there is one. It will have {}. The holder of one of the \
         issuer's private keys can act as each of its subjects, present and future. {keys} {}{warnings}",
        cells.map(|(name, cell)| format!("{name}: {cell}")).collect::<Vec<_>>().join("; "),
        describe_refresher(&issuer)
    )
}

/// Column names of [`issuer_row`].
pub const COLUMNS: [&str; 7] = ["issuer", "iss", "audiences", "subject claim", "max age", "refresher", "keys"];

pub fn issuer_row(issuer: &v1::Issuer) -> Vec<String> {
    let join = |all: &[String]| all.iter().map(|one| quote_unless_plain(one)).collect::<Vec<_>>().join(", ");
    vec![
        issuer.name.clone(),
        if issuer.iss.is_empty() { "any".into() } else { quote_unless_plain(&issuer.iss) },
        join(&issuer.audiences),
        quote_unless_plain(&issuer.subject_claim),
        issuer.max_age.map(period::to_text).unwrap_or_default(),
        if issuer.refresher.is_empty() { "none".into() } else { quote_unless_plain(&issuer.refresher) },
        if issuer.key_ids.is_empty() { "none yet".into() } else { join(&issuer.key_ids) },
    ]
}

fn issuer_json(issuer: &v1::Issuer) -> Value {
    let v1::Issuer { name, iss, audiences, subject_claim, max_age, refresher, key_ids } = issuer;
    json!({
        "name": name, "iss": iss, "audiences": audiences, "subject_claim": subject_claim,
        "max_age_seconds": period::to_seconds(*max_age), "refresher": refresher, "key_ids": key_ids,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settings_that_are_left_out_and_not_at_their_default_are_lost() {
        let (bare, hour) = (v1::Issuer::default(), Duration { seconds: 3_600, nanos: 0 });
        let plain = v1::Issuer { subject_claim: "sub".into(), max_age: Some(MAX_AGE_DEFAULT), ..bare.clone() };
        let strict = v1::Issuer { subject_claim: "repo".into(), max_age: Some(hour), ..bare.clone() };
        assert!(refuse_lost_settings(&plain, &bare).is_ok() && refuse_lost_settings(&strict, &plain).is_ok());
        let message = refuse_lost_settings(&strict, &bare).unwrap_err().message;
        assert!(message.ends_with(": --subject-claim repo --max-age 3600s"), "{message}");
        let shown = explain_request(&v1::SetIssuerRequest::default());
        assert!(
            shown.contains("iss: any;") && shown.contains("claim: sub; max age: 25 hours; refresher: none"),
            "{shown}"
        );
    }

    #[test]
    fn max_age_needs_a_unit() {
        assert_eq!(
            ["30s", "10min", "2h", "7d"].map(|typed| parse_max_age(typed).unwrap().seconds),
            [30, 600, 7_200, 604_800]
        );
        assert!(["300", "10m", "0s", "min", ""].iter().all(|typed| parse_max_age(typed).is_err()));
    }
}
