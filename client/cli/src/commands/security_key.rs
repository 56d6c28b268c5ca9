//! `claviger security-key`: the FIDO2 keys with which administrators confirm dangerous calls.

use crate::display::format_timestamp;
use crate::failure::Failure;
use crate::files::{self, file_error};
use crate::output::{CommandReport, format_table, warn};
use crate::rights::GranteeRights;
use crate::rights::read::{OwnRights, list_grantees};
use crate::security_key_prompt::sign_with_ssh_keygen;
use crate::settings::CliSettings;
use crate::text_encoding;
use clap::{Args, Subcommand};
use claviger_client::{Client, Detail, Error, v1};
use claviger_core::error::ConfirmationRefused;
use claviger_core::name::Identity;
use claviger_core::security_key::SshPublicKey;
use serde_json::json;
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
When security keys are required, administrators must confirm dangerous operations with a FIDO2 key, by entering its \
PIN and touching it. To set up a key, run `ssh-keygen -t ed25519-sk -O verify-required -f ~/.ssh/claviger`.

Examples:
  claviger security-key add ~/.ssh/claviger.pub
  claviger security-key test
  claviger security-key require";
const LIST_EXAMPLES: &str = "Examples:\n  claviger security-key list";
const ADD_EXAMPLES: &str = "\
Register a spare key too. When security keys are required, you cannot add your own first key. Ask an administrator who \
already has a key to add it. Only a cluster administrator can add or remove the keys of a tenant administrator.

Examples:
  claviger security-key add ~/.ssh/claviger.pub
  claviger security-key add olga.pub --for spiffe://example.org/claviger/operator/olga";
const REMOVE_EXAMPLES: &str = "\
Examples:
  claviger security-key remove SHA256:8Fq0kUeZm7rT2vXwB1nC5dH9jL3pS6yA4gKoIuEtMbc";
const REPLACE_EXAMPLES: &str = "\
Use this command if you are an administrator and have lost all your security keys. A threshold of custodians must \
approve the request. After they approve it, run the same command again.

If you still have a spare key, use `add` and `remove` instead. Tenant administrators must ask a cluster administrator \
to add and remove their keys.

Examples:
  claviger security-key replace ~/.ssh/claviger.pub";
const TEST_EXAMPLES: &str = "\
Signs a test message, and checks that the cluster would accept this key from you. The command changes nothing. For a \
tenant administrator, it checks only that the key works.

Examples:
  claviger security-key test
  claviger security-key test --security-key ~/.ssh/claviger-spare";
const REQUIRE_EXAMPLES: &str = "\
You must confirm this command with your own security key. Operations that stop something (seal, disable, deny) never \
need a security key. Creating or rotating a key does not need one either. --off needs no security key, but a threshold \
of custodians must approve it.

Examples:
  claviger security-key require
  claviger security-key require --off";

/// Longest `.pub` file, in bytes.
const FILE_BYTES_MAX: usize = 16 << 10;
const MAKE_KEY_HINT: &str = "make a key with `ssh-keygen -t ed25519-sk -O verify-required -f ~/.ssh/claviger`";

/// What to do with security keys.
#[derive(Subcommand)]
pub enum SecurityKeyVerb {
    /// List the administrators' security keys, and show whether they are required.
    #[command(after_help = LIST_EXAMPLES)]
    List,
    /// Register a security key.
    #[command(after_help = ADD_EXAMPLES)]
    Add(NewSecurityKeyArgs),
    /// Remove a security key.
    #[command(after_help = REMOVE_EXAMPLES)]
    Remove {
        /// The key's fingerprint, as shown by `list`.
        #[arg(value_name = "FINGERPRINT")]
        fingerprint: String,
    },
    /// Replace lost security keys with a new one. Custodians must approve this.
    #[command(after_help = REPLACE_EXAMPLES)]
    Replace(NewSecurityKeyArgs),
    /// Check that your security key works.
    #[command(after_help = TEST_EXAMPLES)]
    Test,
    /// Require a security key for dangerous operations.
    #[command(after_help = REQUIRE_EXAMPLES)]
    Require {
        /// Stop requiring security keys. Custodians must approve this.
        #[arg(long)]
        off: bool,
    },
}

/// A key, and who holds it.
#[derive(Args)]
pub struct NewSecurityKeyArgs {
    /// The `.pub` file that ssh-keygen wrote.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The administrator who holds the key [default: you].
    #[arg(long = "for", value_name = "URI")]
    holder: Option<String>,
}

impl NewSecurityKeyArgs {
    fn read_holder_and_key(&self, client: &Client) -> Result<(String, SshPublicKey), Failure> {
        let holder = self.holder.as_deref().unwrap_or(client.identity());
        holder.parse::<Identity>().map_err(|bad| Failure::new(format!("the identity: {bad}")))?;
        Ok((holder.into(), read_public_key(&self.file)?))
    }
}

pub async fn run(verb: SecurityKeyVerb, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let registered = |holder: &str, key: &SshPublicKey, revision: u64, what: &str| {
        let fingerprint = key.fingerprint();
        let text = format!("{fingerprint} is {what} of {holder} now");
        CommandReport::new(json!({ "identity": holder, "fingerprint": fingerprint, "revision": revision }), text)
    };

    match verb {
        SecurityKeyVerb::List => list(&client).await,
        SecurityKeyVerb::Add(args) => {
            let (holder, key) = args.read_holder_and_key(&client)?;
            let ask = format!(
                "ask an administrator of the cluster to run `claviger security-key add FILE.pub --for {holder}`"
            );
            let revision = match client.add_security_key(&holder, &key.to_string()).await {
                Err(error) if error.detail() == Some(Detail::MissingRight) => {
                    return Err(Failure::from(error).with_next_step(ask));
                }
                answer => answer?.revision,
            };

            let report = registered(&holder, &key, revision, "a security key");
            // Suggest a test, because the public key does not show whether the device asks for a PIN.
            Ok(CommandReport {
                text: report.text + "\nits holder checks it with `claviger security-key test --security-key FILE`",
                ..report
            })
        }
        SecurityKeyVerb::Replace(args) => {
            let (holder, key) = args.read_holder_and_key(&client)?;
            let answer = client.replace_security_keys(&holder, &key.to_string()).await;
            if matches!(&answer, Err(Error::Refused { reason, .. }) if reason == "unapproved") {
                warn(&format!("custodians will ask for the fingerprint of the new key: {}", key.fingerprint()));
            }
            Ok(registered(&holder, &key, answer?.revision, "the only security key"))
        }
        SecurityKeyVerb::Remove { fingerprint } => remove(&client, &fingerprint).await,
        SecurityKeyVerb::Test => test_security_key(&client, settings).await,
        SecurityKeyVerb::Require { off } => set_required(&client, !off).await,
    }
}

fn read_public_key(path: &Path) -> Result<SshPublicKey, Failure> {
    let text = text_encoding::keep_only_ascii_chars(&files::read_file_up_to(path, FILE_BYTES_MAX)?);
    if text.contains("PRIVATE KEY") {
        return Err(file_error(path, "is a private key").with_next_step("name the file beside it that ends in .pub"));
    }
    if text.contains("BEGIN SSH2 PUBLIC KEY") {
        return Err(
            file_error(path, "is in the format of RFC 4716").with_next_step("give it as <(ssh-keygen -i -f FILE)")
        );
    }

    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (options, key) = split_authorized_keys_options(lines.next().unwrap_or_default());
    if lines.next().is_some() {
        return Err(file_error(path, "has several lines").with_next_step("name a file with one public key on one line"));
    }

    let key = key.parse().map_err(|_| match key.split_whitespace().next() {
        None => file_error(path, "holds no public key").with_next_step(MAKE_KEY_HINT),
        Some(kind) if kind.contains("-cert-") => file_error(path, "is an SSH certificate")
            .with_next_step("name the key's own .pub file, without -cert in its name"),
        Some(kind) if kind.starts_with("sk-") => {
            file_error(path, "is damaged or cut off").with_next_step("copy the .pub file again")
        }
        Some(_) => file_error(path, "is an ordinary SSH key, not a security key").with_next_step(MAKE_KEY_HINT),
    })?;

    if !options.is_empty() {
        warn("the options in front of the key are ignored: a security key always needs its PIN and a touch");
    }
    Ok(key)
}

/// Splits a line of `authorized_keys` or `allowed_signers` just before the key type. Options may contain quoted spaces.
fn split_authorized_keys_options(line: &str) -> (&str, &str) {
    let is_type = |word: &str| ["sk-ssh-", "sk-ecdsa-", "ssh-", "ecdsa-"].iter().any(|start| word.starts_with(start));
    let is_quoted = |before: &str| (before.matches('"').count() - before.matches("\\\"").count()) % 2 == 1;
    let words = std::iter::once(0).chain(line.match_indices([' ', '\t']).map(|(at, _)| at + 1));
    words.map(|at| line.split_at(at)).find(|(before, rest)| is_type(rest) && !is_quoted(before)).unwrap_or((line, ""))
}

/// The administrators, of the cluster or of a tenant, who have no security key.
pub fn administrators_without_key<'a>(roles: &'a [GranteeRights], keys: &[v1::SecurityKey]) -> Vec<&'a str> {
    let administrators =
        roles.iter().filter(|role| role.has_role(v1::RoleKind::Administrator) || role.is_tenant_administrator());
    administrators.map(|role| role.grantee.as_str()).filter(|who| keys.iter().all(|key| key.identity != *who)).collect()
}

async fn list(client: &Client) -> Result<CommandReport, Failure> {
    let answer = client.security_keys().await?;
    let (roles, _) = list_grantees(client, &OwnRights::fetch(client).await?, None).await?;
    let since = answer.required_time.map(|since| format_timestamp(Some(&since)));
    let without = administrators_without_key(&roles, &answer.keys);

    let key_json = |key: &v1::SecurityKey| {
        json!({
            "identity": key.identity, "fingerprint": key.fingerprint, "public_key": key.public_key, "added_by": key.added_by,
            "add_time": format_timestamp(key.add_time.as_ref()),
        })
    };
    let json = json!({
        "required": since.is_some(), "required_time": since, "keys": answer.keys.iter().map(key_json).collect::<Vec<_>>(),
        "administrators_without_key": without, "revision": answer.revision,
    });

    let row = |key: &v1::SecurityKey| {
        vec![
            key.identity.clone(),
            key.fingerprint.clone(),
            format_timestamp(key.add_time.as_ref()),
            key.added_by.clone(),
        ]
    };
    let none = without.iter().map(|who| vec![(*who).to_owned(), "none".to_owned()]);
    let rows: Vec<_> = answer.keys.iter().map(row).chain(none).collect();
    let policy = since.map_or("not required".to_owned(), |since| format!("required since {since}"));
    let rows = format_table(&["administrator", "security key", "added", "by"], &rows);
    Ok(CommandReport::new(json, format!("security keys are {policy}\n\n{rows}")))
}

async fn remove(client: &Client, fingerprint: &str) -> Result<CommandReport, Failure> {
    let fingerprint = &*format!("SHA256:{}", fingerprint.trim_start_matches("SHA256:"));
    let keys = client.security_keys().await?.keys;
    let key = keys.iter().find(|key| key.fingerprint == fingerprint).ok_or_else(|| {
        Failure::new("no security key has this fingerprint").with_next_step("`claviger security-key list` shows them")
    })?;

    let revision = client.remove_security_key(&key.identity, fingerprint).await?.revision;
    Ok(CommandReport::new(json!({ "revision": revision }), format!("{fingerprint} of {} is removed", key.identity)))
}

async fn test_security_key(client: &Client, settings: &CliSettings) -> Result<CommandReport, Failure> {
    // No real confirmation message begins with this text, so the test signature cannot confirm a real call.
    const MESSAGE: &str = "claviger/v1/security-key-test\n";

    // A tenant administrator is not allowed to list the registered keys, so read the public key from the local `.pub` file.
    let unlisted = match settings.security_key_path() {
        Some(path) if OwnRights::fetch(client).await?.reads_only_own_tenants() => {
            Some(read_public_key(Path::new(&format!("{}.pub", path.display())))?)
        }
        _ => None,
    };
    let registered = if unlisted.is_some() { Vec::new() } else { client.security_keys().await?.keys };
    let own = registered.iter().filter(|key| key.identity == client.identity());
    let fingerprint = unlisted.as_ref().map(SshPublicKey::fingerprint);
    let own: Vec<SshPublicKey> = own.filter_map(|key| key.public_key.parse().ok()).chain(unlisted).collect();

    let signature = sign_with_ssh_keygen(settings.security_key_path(), MESSAGE).map_err(Failure::new)?;
    SshPublicKey::verify_signed_by_any_with_touch_and_pin(own.iter(), MESSAGE.as_bytes(), &signature).map_err(
        |error| match error {
            ConfirmationRefused::UnknownKey => {
                Failure::new(error.message()).with_next_step("`claviger security-key add FILE.pub`")
            }
            ConfirmationRefused::Unreadable => {
                Failure::new("this key does not belong to a security key").with_next_step(MAKE_KEY_HINT)
            }
            _ => Failure::new(error.message()),
        },
    )?;

    let text = match &fingerprint {
        Some(fingerprint) => format!(
            "good: this key signs with PIN and touch. An administrator of the cluster can see whether {fingerprint} is registered for you"
        ),
        None => "good: this key is registered for you, and signs with PIN and touch".to_owned(),
    };
    Ok(CommandReport::new(json!({ "works": true, "registered": fingerprint.is_none().then_some(true) }), text))
}

async fn set_required(client: &Client, required: bool) -> Result<CommandReport, Failure> {
    let before = client.security_keys().await?;
    let is_unchanged = before.required_time.is_some() == required;
    let revision =
        if is_unchanged { before.revision } else { client.set_security_key_policy(required).await?.revision };

    let json = json!({ "required": required, "revision": revision });
    if !required {
        return Ok(CommandReport::new(json, "security keys are not required"));
    }

    // Show the registered keys for review. Until now, anyone with an administrator's certificate could have added a key.
    let keys = list(client).await?.text;
    let check = "Check each key with its holder. An administrator without a key cannot make dangerous calls.";
    Ok(CommandReport::new(json, format!("{keys}\n\n{check}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = include_str!("../../../../node/core/src/security_key/samples/ed25519.pub");

    fn read_key(content: &[u8]) -> Result<SshPublicKey, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        read_public_key(file.path()).map_err(|failure| failure.message)
    }

    #[test]
    fn reads_the_key_after_options_but_not_from_a_comment() {
        for front in ["", "verify-required ", "# Olga\n\n", "olga@example.org\t", r#"command="echo \" ssh-rsa x",pty "#]
        {
            for saved in text_encoding::as_saved_by_each_editor(&format!("{front}{KEY}")) {
                assert_eq!(read_key(&saved), Ok(KEY.parse().unwrap()), "{front}");
            }
        }
        assert!(read_key(format!("pty ssh-ed25519 AAAA {KEY}").as_bytes()).unwrap_err().contains("ordinary SSH key"));
        assert!(read_key(&KEY.as_bytes()[..60]).unwrap_err().contains("cut off"));
    }
}
