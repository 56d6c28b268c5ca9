//! The cluster's addresses, the caller's certificate and other settings. An option overrides the environment, which
//! overrides the configuration file, which overrides the defaults.

use crate::args::Global;
use crate::failure::Failure;
use crate::files;
use crate::output::Format;
use crate::security_key::sign;
use claviger_client::{Client, Config, ConfigError, Files};
use claviger_core::name::{KeyName, Segment};
use claviger_host::home;
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Longest configuration file, in bytes.
const CONFIG_BYTES_MAX: usize = 64 << 10;
/// Longest deadline of a call, in milliseconds.
const DEADLINE_MS_MAX: u64 = 600_000;
/// Default deadline of calls that wait for nodes which may not answer.
const PATIENT: Duration = Duration::from_secs(60);

const HOMELESS: &str = "there is no home folder: HOME is not set";

#[derive(Debug)]
pub struct Settings {
    pub output: Format,
    addr: Option<String>,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key_file: Option<PathBuf>,
    security_key: Option<PathBuf>,
    domain: Option<String>,
    deadline_ms: Option<u64>,
    tenant: Option<String>,
    /// The default key of `encrypt` and `decrypt`.
    pub key: Option<String>,
}

/// The configuration file.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    addr: Option<String>,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key_file: Option<PathBuf>,
    security_key: Option<PathBuf>,
    domain: Option<String>,
    tenant: Option<String>,
    key: Option<String>,
    output: Option<Format>,
    deadline_ms: Option<u64>,
}

impl Settings {
    /// Merges the options with the configuration file. clap has put the environment into the options already.
    pub fn gather(global: &Global) -> Result<Self, Failure> {
        let stored = match &global.config {
            Some(path) => stored(path)?,
            None => {
                usual_place().filter(|path| path.exists()).map(|path| stored(&path)).transpose()?.unwrap_or_default()
            }
        };
        let deadline_ms = global.deadline_ms.or(stored.deadline_ms);
        if deadline_ms.is_some_and(|ms| ms == 0 || ms > DEADLINE_MS_MAX) {
            return Err(Failure::new("a deadline is 1 to 600000 milliseconds"));
        }
        Ok(Settings {
            output: global.output.or(stored.output).unwrap_or_default(),
            addr: global.addr.clone().or(stored.addr),
            ca: from_home(&global.ca)?.or(stored.ca),
            cert: from_home(&global.cert)?.or(stored.cert),
            key_file: from_home(&global.key_file)?.or(stored.key_file),
            security_key: from_home(&global.security_key)?
                .or(stored.security_key)
                .or_else(|| home::located(Path::new(""), "~/.ssh/claviger")),
            domain: stored.domain,
            deadline_ms,
            tenant: stored.tenant,
            key: stored.key,
        })
    }

    pub fn certificate(&self) -> Result<PathBuf, Failure> {
        wanted(&self.cert, "--tls-cert", "CLAVIGER_CERT", "cert")
    }

    /// None only without a home folder.
    pub fn security_key(&self) -> Option<&Path> {
        self.security_key.as_deref()
    }

    /// True if an address is set.
    pub fn names_nodes(&self) -> bool {
        self.addr.as_ref().is_some_and(|addr| !addr.is_empty())
    }

    pub fn client(&self) -> Result<Client, Failure> {
        self.client_within(None)
    }

    /// A client for calls that wait a few seconds, for example until every node knows of a change. A node gets a third
    /// of the deadline to answer, and that must be longer than the wait.
    pub fn patient_client(&self) -> Result<Client, Failure> {
        self.client_within(Some(PATIENT))
    }

    fn client_within(&self, usual: Option<Duration>) -> Result<Client, Failure> {
        let addr = self.addr.as_deref().unwrap_or_default();
        let endpoints = addr.parse().map_err(|bad| match bad {
            ConfigError::BadAddress => {
                let next = Failure::from(bad).next.unwrap_or_default();
                Failure::new(format!("{addr:?} is not a list of addresses host:port")).because("config").next(next)
            }
            bad => bad.into(),
        })?;
        let files = Files {
            ca: wanted(&self.ca, "--tls-ca", "CLAVIGER_CA", "ca")?,
            cert: self.certificate()?,
            key: wanted(&self.key_file, "--tls-key", "CLAVIGER_KEY_FILE", "key_file")?,
        };
        crate::cert::warn_if_due(&files.cert);
        let mut config = Config::new(endpoints, files);
        config.domain = self.domain.clone();
        config.deadline = self.deadline_ms.map(Duration::from_millis).or(usual).unwrap_or(config.deadline);
        let security_key = self.security_key.clone();
        Ok(Client::new(&config)?.with_security_key(move |call| sign::confirm(security_key.as_deref(), call)))
    }

    /// The tenant of short key names.
    pub fn tenant(&self) -> Result<Segment, Failure> {
        let text = self.tenant.as_deref().unwrap_or("default");
        text.parse().map_err(|bad| Failure::new(format!("tenant: {bad}")))
    }

    /// The full name of the given key, or of the one in the configuration file.
    pub fn key_or_default(&self, given: Option<&str>) -> Result<String, Failure> {
        let given = given.or(self.key.as_deref()).ok_or_else(|| {
            Failure::new("no key is named")
                .next("give --key NAME, set CLAVIGER_KEY, or write `key` into the configuration file")
        })?;
        Ok(self.key_name(given)?.to_string())
    }

    /// A key's full name: `invoices` means `tenants/default/keys/invoices`.
    pub fn key_name(&self, given: &str) -> Result<KeyName, Failure> {
        let bad =
            |bad| Failure::new(format!("the key's name: {bad}")).next("as `invoices`, or `tenants/acme/keys/invoices`");
        if given.contains('/') {
            return given.parse().map_err(bad);
        }
        Ok(KeyName { tenant: self.tenant()?, key: given.parse().map_err(bad)? })
    }
}

fn wanted(path: &Option<PathBuf>, option: &str, variable: &str, key: &str) -> Result<PathBuf, Failure> {
    path.clone().ok_or_else(|| {
        Failure::new(format!("{option} is not given"))
            .because("config")
            .next(format!("give {option} FILE, set {variable}, or write `{key}` into the configuration file"))
    })
}

fn usual_place() -> Option<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    let folder = set("XDG_CONFIG_HOME").or_else(|| set("HOME").map(|home| home.join(".config")))?;
    Some(folder.join("claviger/config.toml"))
}

/// Replaces `~` in the path of an option or a variable. A shell does that, but not in a file of variables.
fn from_home(given: &Option<PathBuf>) -> Result<Option<PathBuf>, Failure> {
    let Some(path) = given else { return Ok(None) };
    // Paths that are not UTF-8 stay as they are.
    let Some(text) = path.to_str() else { return Ok(Some(path.clone())) };
    home::located(Path::new(""), text).map(Some).ok_or_else(|| files::at(path, HOMELESS))
}

fn stored(path: &Path) -> Result<Stored, Failure> {
    let text = files::text(path, CONFIG_BYTES_MAX)?;
    let mut stored: Stored = toml::from_str(&text).map_err(|e| located(path, &text, &e))?;
    let folder = path.parent().unwrap_or(Path::new(""));
    for file in [&mut stored.ca, &mut stored.cert, &mut stored.key_file, &mut stored.security_key].into_iter().flatten()
    {
        let homeless = || files::at(path, format!("{}: {HOMELESS}", file.display()));
        *file = home::located(folder, &file.to_string_lossy()).ok_or_else(homeless)?;
    }
    Ok(stored)
}

/// `file:line: error`, with the name of the key.
fn located(path: &Path, text: &str, error: &toml::de::Error) -> Failure {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let (line, key) = (before.matches('\n').count() + 1, error.span().and_then(|span| line_key(text, span.start)));
    let key = key.map(|key| format!("`{key}`: ")).unwrap_or_default();
    Failure::new(format!("{}:{line}: {key}{}", path.display(), error.message()))
}

/// The key on the line at this offset.
fn line_key(text: &str, offset: usize) -> Option<&str> {
    let start = text.get(..offset)?.rfind('\n').map_or(0, |at| at + 1);
    let key = text.get(start..)?.lines().next()?.split_once('=')?.0.trim();
    (!key.is_empty()).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_file(text: &str, global: impl FnOnce(&mut Global)) -> Result<Settings, Failure> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.toml");
        std::fs::write(&path, text).unwrap();
        let mut options = Global { config: Some(path), ..Global::default() };
        global(&mut options);
        Settings::gather(&options)
    }

    #[test]
    fn an_option_goes_before_the_file_and_the_file_before_nothing() {
        let text = "addr = \"a:1\"\nca = \"ca.crt\"\ncert = \"/abs/me.crt\"\noutput = \"json\"\ntenant = \"acme\"\n";
        let settings = with_file(text, |_| ()).unwrap();
        assert_eq!((settings.addr.as_deref(), settings.output), (Some("a:1"), Format::Json));
        assert!(settings.ca.unwrap().is_absolute(), "paths are relative to the file");
        assert_eq!(settings.cert.unwrap(), Path::new("/abs/me.crt"));
        let home = PathBuf::from(std::env::var_os("HOME").unwrap());
        assert_eq!(with_file("cert = \"~/me.crt\"", |_| ()).unwrap().cert.unwrap(), home.join("me.crt"));
        let over = |g: &mut Global| (g.addr, g.output) = (Some("b:2".into()), Some(Format::Table));
        let settings = with_file(text, over).unwrap();
        assert_eq!((settings.addr.as_deref(), settings.output), (Some("b:2"), Format::Table));
        assert_eq!(with_file("", |_| ()).unwrap().output, Format::Table);
    }

    #[test]
    fn a_short_key_name_is_of_the_tenant() {
        let settings = with_file("tenant = \"acme\"", |_| ()).unwrap();
        assert_eq!(settings.key_name("k").unwrap().to_string(), "tenants/acme/keys/k");
        assert_eq!(settings.key_name("tenants/b/keys/k").unwrap().to_string(), "tenants/b/keys/k");
        assert_eq!(with_file("", |_| ()).unwrap().key_name("k").unwrap().to_string(), "tenants/default/keys/k");
        assert!(settings.key_name("K").is_err() && settings.key_name("a/b").is_err());
    }

    #[test]
    fn refuses_a_mistake_by_file_line_and_key() {
        let told = |text: &str| with_file(text, |_| ()).unwrap_err().message;
        let unknown = told("addr = \"a:1\"\nkeyfile = \"x\"\n");
        assert!(unknown.contains("config.toml:2: ") && unknown.contains("`keyfile`"), "{unknown}");
        let kind = told("\n\ndeadline_ms = \"soon\"\n");
        assert!(kind.contains("config.toml:3: `deadline_ms`"), "{kind}");
        assert!(told("deadline_ms = 0").contains("deadline"));
        let missing = with_file("addr = \"a:1\"", |_| ()).unwrap().client().err().unwrap();
        assert!(missing.next.unwrap().contains("CLAVIGER_CA"));
        assert!(with_file("", |_| ()).unwrap().client().err().unwrap().next.unwrap().contains("CLAVIGER_ADDR"));
    }
}
