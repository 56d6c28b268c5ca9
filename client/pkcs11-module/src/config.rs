//! Finds and reads the settings file.

use crate::error::{Error, Result};
use claviger_client::{Config, Endpoints, Files, TokenConfig};
use claviger_host::home;
use cryptoki_sys::CKR_FUNCTION_FAILED;
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

const SYSTEM_FILE: &str = "/etc/claviger-pkcs11/config.toml";
const FILE_BYTES_MAX: u64 = 64 << 10;
const DEADLINE_MS_MAX: u64 = 600_000;
/// The largest allowed `allow_stale_ms`. Nodes would silently reduce a larger value to this limit.
const STALE_MS_MAX: u32 = 2_000;

/// Whether the program trusts the user who has set its environment. A setuid or setgid program does not.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Environment {
    Trusted,
    Untrusted,
}

#[derive(Clone)]
pub struct Settings {
    pub connection: Connection,
    /// How old a node's data may be when it signs, in milliseconds. 0 for linearizable.
    pub allow_stale_ms: u32,
    pub tenant: String,
    /// The only keys to list, in this order. If this is None, all keys are listed.
    pub keys: Option<Vec<String>>,
    pub certificates: Option<PathBuf>,
    pub log: Option<PathBuf>,
}

#[derive(Clone)]
pub enum Connection {
    Certificate(Config),
    Token(TokenConfig),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SettingsFile {
    /// The node addresses, as one string or as a list of strings.
    addr: toml::Value,
    ca: String,
    cert: Option<String>,
    key_file: Option<String>,
    token_file: Option<String>,
    domain: Option<String>,
    deadline_ms: Option<u64>,
    #[serde(default)]
    allow_stale_ms: u32,
    tenant: Option<String>,
    keys: Option<Vec<String>>,
    certificates: Option<String>,
    log: Option<String>,
}

/// Returns None if there is no settings file. Reads no credentials, because p11-kit loads the module into programs that never sign.
pub fn load_settings(environment: Environment) -> Result<Option<Settings>> {
    let Some(path) = find_file(environment) else { return Ok(None) };
    // Make the path absolute now, because a daemon may change its working directory later.
    let path = std::path::absolute(&path).unwrap_or(path);

    let bytes = read_regular_file(&path, FILE_BYTES_MAX).map_err(|why| file_error(&path, why))?;
    let settings = String::from_utf8(bytes)
        .map_err(|_| "the file is not UTF-8 text; save it as UTF-8".to_owned())
        .and_then(|text| parse_settings(&text, path.parent().unwrap_or(&path), environment));
    settings.map(Some).map_err(|why| file_error(&path, why))
}

fn file_error(path: &Path, why: String) -> Error {
    Error::new(CKR_FUNCTION_FAILED, format!("{}: {why}", path.display()))
}

fn find_file(environment: Environment) -> Option<PathBuf> {
    let variable = |name: &str| {
        env::var_os(name).filter(|value| environment == Environment::Trusted && !value.is_empty()).map(PathBuf::from)
    };

    let users_folder = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    let defaults = users_folder.map(|folder| folder.join("claviger/pkcs11.toml")).into_iter();
    variable("CLAVIGER_PKCS11_CONFIG").or_else(|| defaults.chain([SYSTEM_FILE.into()]).find(|path| path.exists()))
}

/// Refuses pipes and devices, which could block the program.
pub fn read_regular_file(path: &Path, bytes_max: u64) -> std::result::Result<Vec<u8>, String> {
    match fs::metadata(path).map_err(|cause| cause.to_string())? {
        metadata if !metadata.is_file() => Err("this is not a regular file".into()),
        metadata if metadata.len() > bytes_max => Err(format!("the file is larger than {} KiB", bytes_max >> 10)),
        _ => fs::read(path).map_err(|cause| cause.to_string()),
    }
}

pub fn parse_settings(text: &str, folder: &Path, environment: Environment) -> std::result::Result<Settings, String> {
    let file: SettingsFile = toml::from_str(text).map_err(|error| describe_toml_error(text, &error))?;
    let resolve = |given: String| match environment {
        // Refuse a secret that was given in place of a path. Otherwise later error messages would print the secret as a path.
        _ if is_secret(&given) => Err(
            "a setting holds a key, certificate or token itself; put it into a file, and set the file's path instead"
                .into(),
        ),
        Environment::Trusted => home::resolve_against_home_or_base(folder, &given)
            .ok_or_else(|| format!("{given}: HOME is not set; write the full path")),
        Environment::Untrusted => Ok(folder.join(given)),
    };

    let addr = file.addr.as_str().map_or_else(|| file.addr.to_string(), str::to_owned);
    let endpoints: Endpoints = addr.parse().map_err(|cause| format!("`addr`: {cause}"))?;
    let deadline = match file.deadline_ms {
        Some(ms @ 1..=DEADLINE_MS_MAX) => Some(Duration::from_millis(ms)),
        Some(_) => return Err(format!("`deadline_ms` must be between 1 and {DEADLINE_MS_MAX}")),
        None => None,
    };
    if file.allow_stale_ms > STALE_MS_MAX {
        return Err(format!("`allow_stale_ms` must be between 0 and {STALE_MS_MAX}"));
    }

    let connection = match (file.cert, file.key_file, file.token_file) {
        (Some(cert), Some(key), None) => {
            let files = Files { ca: resolve(file.ca)?, cert: resolve(cert)?, key: resolve(key)? };
            let mut config = Config::new(endpoints, files);
            config.domain = file.domain;
            config.deadline = deadline.unwrap_or(config.deadline);
            Connection::Certificate(config)
        }
        (None, None, Some(token_file)) => {
            let mut config = TokenConfig::new(endpoints, resolve(file.ca)?, resolve(token_file)?);
            config.domain = file.domain;
            config.deadline = deadline.unwrap_or(config.deadline);
            Connection::Token(config)
        }
        _ => return Err("set either both `cert` and `key_file`, or only `token_file`".into()),
    };

    let tenant = file.tenant.as_deref().map_or("default", |name| name.strip_prefix("tenants/").unwrap_or(name));
    if !is_name(tenant) {
        return Err(format!("`tenant`: {tenant:?} is not the name of a tenant"));
    }

    Ok(Settings {
        connection,
        allow_stale_ms: file.allow_stale_ms,
        keys: file.keys.map(|names| parse_key_names(&names, tenant)).transpose()?,
        tenant: tenant.into(),
        certificates: file.certificates.map(resolve).transpose()?,
        log: file.log.map(resolve).transpose()?,
    })
}

fn is_secret(text: &str) -> bool {
    ["claviger_CLAV", "eyJ"].iter().any(|start| text.trim_start().starts_with(start)) || text.contains("-----BEGIN")
}

/// Expands the key names to full names, and removes duplicates.
fn parse_key_names(names: &[String], tenant: &str) -> std::result::Result<Vec<String>, String> {
    let prefix = format!("tenants/{tenant}/keys/");

    let mut full_names = Vec::new();
    for name in names {
        let short = name.strip_prefix(&prefix).unwrap_or(name);
        if !is_name(short) {
            return Err(format!(
                "`keys`: {name:?} is not a key name in tenant {tenant}; leave out versions and patterns"
            ));
        }

        let full = format!("{prefix}{short}");
        if !full_names.contains(&full) {
            full_names.push(full);
        }
    }

    if full_names.is_empty() { Err("`keys` is empty; remove it to use all keys".into()) } else { Ok(full_names) }
}

/// A rough check that catches common mistakes in a name early. The nodes apply the exact naming rules.
fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// Describes a TOML error. The `toml` crate's own message quotes the faulty line. This function omits that line, because the user may
/// have given a key file or a token file as the settings file by mistake.
fn describe_toml_error(text: &str, error: &toml::de::Error) -> String {
    let before = error.span().and_then(|span| text.get(..span.start));
    match before.filter(|_| !error.message().starts_with("missing field")) {
        Some(before) => format!("line {}: {}", before.matches('\n').count() + 1, error.message()),
        None => error.message().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pasted_secret_is_refused_and_not_quoted() {
        for secret in ["claviger_CLAVSECRET", "eyJSECRET.a.b", "-----BEGIN PRIVATE KEY-----SECRET"] {
            let text = format!("addr = 'a:1'\nca = 'ca'\ntoken_file = '{secret}'");
            let why = parse_settings(&text, Path::new("/"), Environment::Trusted).err().unwrap();
            assert!(why.contains("put it into a file") && !why.contains("SECRET"), "{why}");
        }
    }

    #[test]
    fn a_setuid_program_takes_no_path_from_its_environment() {
        let text = "addr = 'a:1'\nca = 'ca'\ntoken_file = 'token'\nlog = '~/log'";
        let log = |environment| parse_settings(text, Path::new("/etc/x"), environment).unwrap().log.unwrap();
        assert_eq!(log(Environment::Trusted), Path::new(&env::var("HOME").unwrap()).join("log"));
        assert_eq!(log(Environment::Untrusted), Path::new("/etc/x/~/log"));
    }
}
