//! Explains a command that has failed because it named a key by an alias.
//!
//! Only read-only commands resolve an alias. A program with the `manage` right can point an alias at another key. That program must
//! not be able to choose which key an administrator disables or grants rights to.

use crate::args::{Cli, Verb};
use crate::commands::key::{KeyVerb, TenantAliases, parse_alias_name};
use crate::display::shell_quote;
use crate::failure::Failure;
use crate::rights::read::OwnRights;
use crate::settings::CliSettings;
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use claviger_core::name::AliasName;
use claviger_host::variables;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time limit for looking up aliases. It is short because the command has already failed, and the lookup only adds a hint.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(3);

pub struct ResolvedCommand {
    /// Maps each alias, as the user wrote it, to the full name of its key.
    keys: BTreeMap<String, String>,
    /// The command line, with each alias replaced by the full name of its key.
    words: Vec<String>,
}

impl ResolvedCommand {
    /// Looks for an alias in this process's command line that explains the failure. Returns None if there is no such alias.
    pub async fn find(failure: &Failure, settings: &CliSettings) -> Option<ResolvedCommand> {
        let mut words: Vec<String> = std::env::args_os().map(|word| word.into_string().ok()).collect::<Option<_>>()?;
        let is_refused = matches!(&*failure.reason, "not_found" | "denied");
        let mut texts = list_key_arguments(&words, settings)?;
        texts.retain(|text| is_refused || settings.to_full_key_name(text).is_err());

        let keys = tokio::time::timeout(LOOKUP_TIME_MAX, resolve_aliases(texts, settings)).await.ok()??;
        for (alias, key) in &keys {
            replace_key_argument(&mut words, alias, key, settings);
        }
        Some(ResolvedCommand { keys, words })
    }

    pub fn describe_aliases(&self) -> String {
        let each = self.keys.iter().map(|(alias, key)| format!("{alias} is an alias of the key {key}"));
        each.collect::<Vec<_>>().join(", and ")
    }

    /// Returns the command to run instead, if that command is read-only.
    pub fn to_reading_verb(&self) -> Option<Verb> {
        let verb = Cli::from_arg_matches(&parse(&self.words)?).ok()?.verb;
        matches!(verb, Verb::Key(KeyVerb::Get(_) | KeyVerb::Public(_))).then_some(verb)
    }

    pub fn explain(&self, failure: Failure) -> Failure {
        let arguments: Vec<String> = self.words.iter().skip(1).map(|word| shell_quote(word)).collect();
        let message = format!("{}; this command needs the key's own name", self.describe_aliases());
        Failure { message, ..failure }.with_next_step(format!("run `claviger {}`", arguments.join(" ")))
    }
}

/// Returns None if none of `texts` is an alias that the caller may see.
async fn resolve_aliases(texts: Vec<String>, settings: &CliSettings) -> Option<BTreeMap<String, String>> {
    let names = Vec::from_iter(texts.into_iter().filter_map(|text| Some((to_alias_name(&text, settings)?, text))));
    if names.is_empty() {
        return None;
    }

    let client = settings.new_client().ok()?;
    let rights = OwnRights::fetch(&client).await.ok()?;

    let mut keys = BTreeMap::new();
    for (name, text) in names.into_iter().filter(|(name, _)| rights.may_list_aliases(name.tenant.as_str())) {
        let aliases = TenantAliases::fetch(&client, name.tenant.as_str()).await.ok()?;
        keys.extend(aliases.find_key(name.alias.as_str()).map(|key| (text, key.to_owned())));
    }
    (!keys.is_empty()).then_some(keys)
}

/// Keys and aliases share one namespace, so tenants/acme/keys/payroll can mean an alias too.
fn to_alias_name(text: &str, settings: &CliSettings) -> Option<AliasName> {
    match settings.to_full_key_name(text) {
        Ok(name) => parse_alias_name(name.key.as_str(), name.tenant).ok(),
        Err(_) => parse_alias_name(text, settings.default_tenant().ok()?).ok(),
    }
}

fn parse(words: &[String]) -> Option<ArgMatches> {
    variables::ignore_empty(Cli::command()).try_get_matches_from(words).ok()
}

/// Returns the arguments that `--help` shows as KEY, including the key names inside rights.
fn list_key_arguments(words: &[String], settings: &CliSettings) -> Option<Vec<String>> {
    let mut command = &Cli::command();
    let mut matches = &parse(words)?;
    // In `custodian` commands, KEY means an OpenPGP key instead of a key in the cluster.
    if matches.subcommand_name()? == "custodian" {
        return None;
    }
    while let Some((name, inner)) = matches.subcommand() {
        command = command.find_subcommand(name)?;
        matches = inner;
    }

    let mut texts = Vec::new();
    for argument in command.get_arguments() {
        let id = argument.get_id().as_str();
        let values = matches.get_raw(id).into_iter().flatten().filter_map(|value| value.to_str());
        match argument.get_value_names().and_then(|names| names.first()).map(|name| name.as_str()) {
            Some("KEY") if argument.get_env().is_some() && !matches.contains_id(id) => {
                texts.extend(settings.key.clone())
            }
            Some("KEY") => texts.extend(values.map(str::to_owned)),
            Some("RIGHT" | "KEY=USES") => {
                texts.extend(values.filter_map(|right| Some(right.split_once('=')?.0.to_owned())))
            }
            Some(_) | None => {}
        }
    }
    Some(texts)
}

/// Replaces the alias with the key's name in `words`. A word is replaced only if the parser reads it as a key argument, because a tenant
/// or a file can have the same name as the alias.
fn replace_key_argument(words: &mut Vec<String>, alias: &str, key: &str, settings: &CliSettings) {
    let count = |words: &[String], name: &str| {
        list_key_arguments(words, settings).unwrap_or_default().iter().filter(|text| *text == name).count()
    };

    for position in 1..words.len() {
        let mut replaced = words.clone();
        replaced[position] = words[position].replacen(alias, key, 1);
        if replaced != *words && count(&replaced, key) > count(words, key) {
            *words = replaced;
        }
    }

    // The alias came from CLAVIGER_KEY or from the configuration file.
    if count(words, alias) > 0 {
        words.extend(["--key".to_owned(), key.to_owned()]);
    }
}
