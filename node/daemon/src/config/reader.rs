//! Reads settings by name from the parsed file, remembers their line numbers for error messages, and rejects unknown settings.

use super::error::{ConfigFileError, ConfigFileErrors, closest_match};
use claviger_host::home;
use claviger_host::size::parse_size;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ops::{Range, RangeInclusive},
    path::{Path, PathBuf},
    str::FromStr,
};
use toml::de::{DeTable, DeValue};

const EXPECTED_NAME: &str = "a name that matches [a-z0-9][a-z0-9._-]{0,62}";
const EXPECTED_LIST_VARIABLE: &str = r#"a list such as one,two or ["one", "two"]"#;

/// Prefix of all our environment variables.
pub(super) const ENV_PREFIX: &str = "CLAVIGERD_";
/// The section whose keys are trust domains. These keys contain dots.
pub(super) const SECTION_OF_DOMAINS: &str = "tls.workloads";
const FILE_BYTES_MAX: usize = 1 << 20;

/// A value before it is checked.
#[derive(Clone, Debug)]
enum RawValue {
    Text(String),
    Number(u64),
    Flag(bool),
    List(Vec<String>),
    /// The text of an environment variable. It is parsed later, according to the type of the setting.
    Variable(String),
    /// A value of a TOML type that no setting accepts.
    Other,
}

/// One setting in the file.
struct FileSetting {
    line: usize,
    raw: RawValue,
}

pub(super) struct ConfigReader<'a> {
    file: &'a Path,
    settings: BTreeMap<(String, String), FileSetting>,
    /// Line of each section's header.
    sections: BTreeMap<String, usize>,
    variables: BTreeMap<String, String>,
    known_keys: BTreeSet<(&'static str, String)>,
    /// Sections whose keys the operator chooses, such as `[peers]`.
    free_form_sections: BTreeSet<&'static str>,
    errors: Vec<ConfigFileError>,
}

impl<'a> ConfigReader<'a> {
    pub(super) fn new(
        file: &'a Path,
        text: &str,
        variables: BTreeMap<String, String>,
    ) -> Result<Self, ConfigFileErrors> {
        let mut reader = ConfigReader {
            file,
            settings: BTreeMap::new(),
            sections: BTreeMap::new(),
            variables: without_empty_or_kubernetes_variables(variables),
            known_keys: BTreeSet::new(),
            free_form_sections: BTreeSet::new(),
            errors: Vec::new(),
        };

        if text.len() > FILE_BYTES_MAX {
            return Err(ConfigFileErrors(vec![ConfigFileError::for_file(file, "longer than 1 MiB".into())]));
        }
        match DeTable::parse(text) {
            Ok(table) => reader.collect_settings_from_table(text, "", table.get_ref()),
            Err(e) => return Err(ConfigFileErrors(vec![reader.syntax_error(text, &e)])),
        }
        Ok(reader)
    }

    fn syntax_error(&self, text: &str, e: &toml::de::Error) -> ConfigFileError {
        let location = e
            .span()
            .map_or_else(|| self.file.display().to_string(), |s| self.format_location(line_number_of_span(text, &s)));
        ConfigFileError { location, key: String::new(), message: format!("not TOML: {}", e.message()) }
    }

    fn collect_settings_from_table(&mut self, text: &str, section: &str, table: &DeTable<'_>) {
        for (key, value) in table {
            let name = key.get_ref().to_string();
            let line = line_number_of_span(text, &key.span());

            match value.get_ref() {
                // TOML reads an unquoted `example.org = "…"` as the key `org` in a table `example`.
                DeValue::Table(inner) if section == SECTION_OF_DOMAINS => {
                    self.collect_dotted_keys(text, section, &name, inner);
                }
                DeValue::Table(inner) => {
                    let path = if section.is_empty() { name } else { format!("{section}.{name}") };
                    self.sections.entry(path.clone()).or_insert(line);
                    self.collect_settings_from_table(text, &path, inner);
                }
                leaf => self.add_setting(section, name, line, leaf),
            }
        }
    }

    fn collect_dotted_keys(&mut self, text: &str, section: &str, start: &str, table: &DeTable<'_>) {
        for (key, value) in table {
            let name = format!("{start}.{}", key.get_ref());
            let line = line_number_of_span(text, &key.span());
            match value.get_ref() {
                DeValue::Table(inner) => self.collect_dotted_keys(text, section, &name, inner),
                leaf => self.add_setting(section, name, line, leaf),
            }
        }
    }

    fn add_setting(&mut self, section: &str, name: String, line: usize, value: &DeValue<'_>) {
        let setting = FileSetting { line, raw: toml_to_raw_value(value) };
        if self.settings.insert((section.to_owned(), name.clone()), setting).is_some() {
            self.add_error(self.format_location(line), section, &name, "is set twice");
        }
    }

    pub(super) fn read_number(
        &mut self,
        section: &'static str,
        key: &'static str,
        default: Option<u64>,
        range: RangeInclusive<u64>,
    ) -> Option<u64> {
        let expected = format!("a whole number from {} to {}", range.start(), range.end());
        self.read_setting(section, key, default, &expected, |raw| match raw {
            RawValue::Number(n) => Some(*n).filter(|n| range.contains(n)),
            RawValue::Variable(text) => text.parse().ok().filter(|n| range.contains(n)),
            RawValue::Text(_) | RawValue::Flag(_) | RawValue::List(_) | RawValue::Other => None,
        })
    }

    /// Reads a size in bytes, written with or without a unit.
    pub(super) fn read_size(&mut self, section: &'static str, key: &'static str, default: u64) -> Option<u64> {
        let expected = r#"a whole number of bytes, or a size such as "7GiB" or "500MB""#;
        self.read_setting(section, key, Some(default), expected, |raw| match raw {
            RawValue::Number(bytes) => Some(*bytes),
            RawValue::Text(text) | RawValue::Variable(text) => parse_size(text),
            RawValue::Flag(_) | RawValue::List(_) | RawValue::Other => None,
        })
    }

    pub(super) fn read_bool(&mut self, section: &'static str, key: &'static str, default: bool) -> Option<bool> {
        self.read_setting(section, key, Some(default), "true or false", |raw| match raw {
            RawValue::Flag(x) => Some(*x),
            RawValue::Variable(text) => text.parse().ok(),
            RawValue::Text(_) | RawValue::Number(_) | RawValue::List(_) | RawValue::Other => None,
        })
    }

    pub(super) fn read_address(
        &mut self,
        section: &'static str,
        key: &'static str,
        default: &str,
    ) -> Option<SocketAddr> {
        let default = default.parse().ok();
        self.read_setting(section, key, default, "an IP address and a port, such as \"10.0.0.1:7001\"", |raw| {
            raw_as_str(raw)?.parse().ok()
        })
    }

    pub(super) fn read_optional_address(
        &mut self,
        section: &'static str,
        key: &'static str,
    ) -> Option<Option<SocketAddr>> {
        self.read_setting(section, key, Some(None), "an IP address and a port, such as \"0.0.0.0:5696\"", |raw| {
            raw_as_str(raw)?.parse().ok().map(Some)
        })
    }

    /// Reads a path. A relative path is resolved against the folder of the configuration file.
    pub(super) fn read_path(&mut self, section: &'static str, key: &'static str) -> Option<PathBuf> {
        let file = self.file;
        self.read_setting(section, key, None, "a path", |raw| resolve_path_in_file(file, raw_as_str(raw)?))
    }

    /// Resolves a path in a free-form section in the same way as [`ConfigReader::read_path`].
    pub(super) fn resolve_path(&self, text: &str) -> Option<PathBuf> {
        resolve_path_in_file(self.file, text)
    }

    /// Reads a non-empty string.
    pub(super) fn read_string(&mut self, section: &'static str, key: &'static str) -> Option<String> {
        self.read_setting(section, key, None, "a text", |raw| {
            raw_as_str(raw).filter(|t| !t.is_empty()).map(str::to_owned)
        })
    }

    /// Returns true if an optional section has any setting. `keys` lists the settings that the section allows.
    pub(super) fn declare_keys_and_check_if_any_set(&mut self, section: &'static str, keys: &[&'static str]) -> bool {
        self.known_keys.extend(keys.iter().map(|key| (section, (*key).to_owned())));
        let prefix = env_variable_name(section, "");
        self.settings.keys().any(|(s, _)| s == section) || self.variables.keys().any(|name| name.starts_with(&prefix))
    }

    pub(super) fn is_set(&self, section: &str, key: &str) -> bool {
        self.find_setting(section, key).is_some()
    }

    /// Reads a name and parses it as a `T`.
    pub(super) fn read_name<T: FromStr>(&mut self, section: &'static str, key: &'static str) -> Option<T> {
        self.read_setting(section, key, None, EXPECTED_NAME, |raw| raw_as_str(raw)?.parse().ok())
    }

    /// Like `read_name`, for an optional setting.
    pub(super) fn read_optional_name<T: FromStr>(
        &mut self,
        section: &'static str,
        key: &'static str,
    ) -> Option<Option<T>> {
        self.read_setting(section, key, Some(None), EXPECTED_NAME, |raw| raw_as_str(raw)?.parse().ok().map(Some))
    }

    pub(super) fn read_choice(
        &mut self,
        section: &'static str,
        key: &'static str,
        default: Option<&'static str>,
        choices: &'static [&'static str],
    ) -> Option<&'static str> {
        let expected = format!("one of {}", choices.join(", "));
        self.read_setting(section, key, default, &expected, |raw| {
            choices.iter().find(|w| raw_as_str(raw) == Some(**w)).copied()
        })
    }

    /// Reads a list of strings. [`parse_list_variable`] describes how to write a list in an environment variable.
    pub(super) fn read_string_list(
        &mut self,
        section: &'static str,
        key: &'static str,
        default: Option<Vec<String>>,
    ) -> Option<Vec<String>> {
        self.read_described_string_list(section, key, default, "a list of strings")
    }

    /// Reads a list of strings. If the value is invalid, the error says "must be", followed by `expected`.
    pub(super) fn read_described_string_list(
        &mut self,
        section: &'static str,
        key: &'static str,
        default: Option<Vec<String>>,
        expected: &str,
    ) -> Option<Vec<String>> {
        let is_from_environment = self.variables.contains_key(&env_variable_name(section, key));
        let expected = if is_from_environment { EXPECTED_LIST_VARIABLE } else { expected };

        self.read_setting(section, key, default, expected, |raw| match raw {
            RawValue::List(items) => Some(items.clone()),
            RawValue::Variable(text) => parse_list_variable(text),
            RawValue::Text(_) | RawValue::Number(_) | RawValue::Flag(_) | RawValue::Other => None,
        })
    }

    /// Reads all settings of a section in which the operator chooses the keys.
    pub(super) fn read_free_form_section(&mut self, section: &'static str) -> Vec<(String, String)> {
        self.free_form_sections.insert(section);

        let prefix = env_variable_name(section, "");
        let mut keys: BTreeSet<String> =
            self.settings.keys().filter(|(s, _)| s == section).map(|(_, key)| key.clone()).collect();
        keys.extend(self.variables.keys().filter_map(|v| v.strip_prefix(&prefix)).map(str::to_ascii_lowercase));

        let take = |key: String| {
            let value = self.read_free_form_value(section, &key)?;
            Some((key, value))
        };
        keys.into_iter().filter_map(take).collect()
    }

    fn read_free_form_value(&mut self, section: &'static str, key: &str) -> Option<String> {
        self.known_keys.insert((section, key.to_owned()));
        let (location, raw) = self.find_setting(section, key)?;
        let found = raw_as_str(&raw).map(str::to_owned);
        if found.is_none() {
            self.add_error(location, section, key, "must be a string");
        }
        found
    }

    /// Rejects a setting that would have no effect, given the other settings.
    pub(super) fn require_absent(&mut self, section: &'static str, key: &'static str, message: &str) {
        self.known_keys.insert((section, key.to_owned()));
        if let Some((location, _)) = self.find_setting(section, key) {
            self.add_error(location, section, key, message);
        }
    }

    /// Rejects a well-formed setting because its value is not allowed.
    pub(super) fn reject_value(&mut self, section: &'static str, key: &'static str, message: &str) {
        self.reject_free_form_value(section, key, message);
    }

    /// Like `reject_value`, in a section whose keys the operator chooses.
    pub(super) fn reject_free_form_value(&mut self, section: &'static str, key: &str, message: &str) {
        let location = match self.find_setting(section, key) {
            Some((location, _)) => location,
            None => self.file.display().to_string(),
        };
        self.add_error(location, section, key, message);
    }

    pub(super) fn reject_section(&mut self, section: &'static str, message: &str) {
        let location = self.section_location(section);
        self.errors.push(ConfigFileError { location, key: section.to_owned(), message: message.to_owned() });
    }

    /// Refuses unknown settings. Returns `value` if there was no error at all.
    pub(super) fn reject_unknown_and_finish<T>(mut self, value: Option<T>) -> Result<T, ConfigFileErrors> {
        self.report_unknown_settings();
        self.report_unknown_variables();
        match value {
            Some(value) if self.errors.is_empty() => Ok(value),
            Some(_) | None => Err(ConfigFileErrors(self.errors)),
        }
    }

    fn report_unknown_settings(&mut self) {
        let known: Vec<String> = self.known_keys.iter().map(|(s, k)| format!("{s}.{k}")).collect();
        let named: BTreeSet<String> = self.known_keys.iter().map(|(s, _)| (*s).to_owned()).collect();

        for ((section, key), leaf) in &self.settings {
            let full = if section.is_empty() { key.clone() } else { format!("{section}.{key}") };
            if self.free_form_sections.contains(section.as_str()) || known.contains(&full) {
                continue;
            }
            let guess = closest_match(&full, known.iter().map(String::as_str));
            self.errors.push(ConfigFileError {
                location: self.format_location(leaf.line),
                key: full.clone(),
                message: unknown_name_message("key", guess),
            });
        }

        for (section, line) in &self.sections {
            let is_known_or_parent = named.iter().any(|n| n == section || n.starts_with(&format!("{section}.")));
            let is_empty = !self.settings.keys().any(|(s, _)| s == section);
            if !is_known_or_parent && is_empty && !self.free_form_sections.contains(section.as_str()) {
                let guess = closest_match(section, named.iter().map(String::as_str));
                let message = unknown_name_message("section", guess);
                self.errors.push(ConfigFileError {
                    location: self.format_location(*line),
                    key: section.clone(),
                    message,
                });
            }
        }
    }

    fn report_unknown_variables(&mut self) {
        let known: Vec<String> = self.known_keys.iter().map(|(s, k)| env_variable_name(s, k)).collect();
        for name in self.variables.keys().filter(|v| !known.contains(v)) {
            let guess = closest_match(name, known.iter().map(String::as_str));
            let location = format!("environment variable {name}");
            self.errors.push(ConfigFileError {
                location,
                key: String::new(),
                message: unknown_name_message("setting", guess),
            });
        }
    }

    fn read_setting<T>(
        &mut self,
        section: &'static str,
        key: &'static str,
        default: Option<T>,
        expected: &str,
        read: impl FnOnce(&RawValue) -> Option<T>,
    ) -> Option<T> {
        self.known_keys.insert((section, key.to_owned()));
        let Some((location, raw)) = self.find_setting(section, key) else {
            if default.is_none() {
                let location = self.section_location(section);
                self.add_error(location, section, key, &format!("is missing; it must be {expected}"));
            }
            return default;
        };

        let value = read(&raw);
        if value.is_none() {
            self.add_error(location, section, key, &format!("must be {expected}"));
        }
        value
    }

    /// Returns where a setting is defined, and its value. An environment variable takes precedence over the file.
    fn find_setting(&self, section: &str, key: &str) -> Option<(String, RawValue)> {
        let name = env_variable_name(section, key);
        if let Some(value) = self.variables.get(&name) {
            return Some((format!("environment variable {name}"), RawValue::Variable(value.clone())));
        }
        let leaf = self.settings.get(&(section.to_owned(), key.to_owned()))?;
        Some((self.format_location(leaf.line), leaf.raw.clone()))
    }

    fn add_error(&mut self, location: String, section: &str, key: &str, message: &str) {
        self.errors.push(ConfigFileError { location, key: format!("{section}.{key}"), message: message.to_owned() });
    }

    /// Returns the file name and the line of the section's header. Returns only the file name if the header is missing.
    fn section_location(&self, section: &str) -> String {
        match self.sections.get(section) {
            Some(line) => self.format_location(*line),
            None => self.file.display().to_string(),
        }
    }

    fn format_location(&self, line: usize) -> String {
        format!("{}:{line}", self.file.display())
    }
}

/// Keeps only the variables that an operator has set. Drops empty variables, and those that Kubernetes generates for each Service
/// (NAME_SERVICE_HOST, NAME_SERVICE_PORT, NAME_PORT and more), because a Service may be named `clavigerd`.
fn without_empty_or_kubernetes_variables(mut variables: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let services: Vec<_> =
        variables.keys().filter_map(|v| v.strip_suffix("_SERVICE_HOST")).map(str::to_owned).collect();
    let injected = |variable: &str| {
        let mut rests = services.iter().filter_map(|service| variable.strip_prefix(service.as_str()));
        rests.any(|rest| rest == "_PORT" || rest.starts_with("_PORT_") || rest.starts_with("_SERVICE_"))
    };
    variables.retain(|name, value| !value.is_empty() && !injected(name));
    variables
}

fn resolve_path_in_file(file: &Path, text: &str) -> Option<PathBuf> {
    let folder = file.parent().unwrap_or(Path::new(""));
    if text.is_empty() { None } else { home::resolve_against_home_or_base(folder, text) }
}

fn unknown_name_message(what: &str, guess: Option<&str>) -> String {
    match guess {
        Some(guess) => format!("no such {what}; did you mean {guess}?"),
        None => format!("no such {what}"),
    }
}

/// `CLAVIGERD_<SECTION>_<KEY>`
fn env_variable_name(section: &str, key: &str) -> String {
    format!("{ENV_PREFIX}{}_{}", section.replace('.', "_"), key).to_ascii_uppercase()
}

fn raw_as_str(raw: &RawValue) -> Option<&str> {
    match raw {
        RawValue::Text(text) | RawValue::Variable(text) => Some(text),
        RawValue::Number(_) | RawValue::Flag(_) | RawValue::List(_) | RawValue::Other => None,
    }
}

/// Parses a comma-separated list (`one,two`) or a TOML list. Returns None for a mix of the two forms, because brackets or quotes
/// would end up inside an item.
fn parse_list_variable(text: &str) -> Option<Vec<String>> {
    let text = text.trim();
    if !text.starts_with(['[', '{', '(', '"', '\'']) {
        return Some(text.split(',').map(|item| item.trim().to_owned()).collect());
    }

    let value = DeValue::parse(text).ok()?;
    if let RawValue::List(items) = toml_to_raw_value(value.get_ref()) { Some(items) } else { None }
}

fn toml_to_raw_value(value: &DeValue<'_>) -> RawValue {
    match value {
        DeValue::String(text) => RawValue::Text(text.to_string()),
        DeValue::Boolean(flag) => RawValue::Flag(*flag),
        DeValue::Integer(n) => u64::from_str_radix(n.as_str(), n.radix()).map_or(RawValue::Other, RawValue::Number),
        DeValue::Array(items) => {
            let texts = items.iter().map(|i| i.get_ref().as_str().map(str::to_owned)).collect::<Option<Vec<_>>>();
            texts.map_or(RawValue::Other, RawValue::List)
        }
        _ => RawValue::Other,
    }
}

/// The line on which a span begins, counted from 1.
fn line_number_of_span(text: &str, span: &Range<usize>) -> usize {
    let before = text.as_bytes().get(..span.start).unwrap_or(text.as_bytes());
    1 + before.iter().filter(|b| **b == b'\n').count()
}
