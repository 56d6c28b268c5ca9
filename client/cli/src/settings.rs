//! The cluster's addresses, the caller's certificate or token, and other settings. An option overrides the environment, which
//! overrides the configuration file, which overrides the defaults.

use crate::failure::Failure;
use crate::files;
use crate::global_args::GlobalArgs;
use crate::output_format::OutputFormat;
use crate::security_key_prompt;
use claviger_client::{Client, Config, ConfigError, Files, TokenConfig};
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
const SLOW_CALL_DEADLINE: Duration = Duration::from_secs(60);

const NO_HOME_MESSAGE: &str = "there is no home directory: HOME, or USERPROFILE on Windows, is not set";

#[derive(Debug)]
pub struct CliSettings {
    pub output: OutputFormat,
    addr: Option<String>,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key_file: Option<PathBuf>,
    token_file: Option<PathBuf>,
    security_key: Option<PathBuf>,
    share_file: Option<PathBuf>,
    private_file: Option<PathBuf>,
    domain: Option<String>,
    deadline_ms: Option<u64>,
    /// The tenant from the option, the environment variable or the configuration file. It is not validated until it is used.
    tenant: Option<String>,
    tenant_option: Option<Segment>,
    /// The default key of `encrypt` and `decrypt`.
    pub key: Option<String>,
}

/// The configuration file.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct CliConfigFile {
    /// The node addresses, as one string or as a list of strings.
    addr: Option<toml::Value>,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key_file: Option<PathBuf>,
    token_file: Option<PathBuf>,
    security_key: Option<PathBuf>,
    share_file: Option<PathBuf>,
    private_file: Option<PathBuf>,
    domain: Option<String>,
    tenant: Option<String>,
    key: Option<String>,
    output: Option<OutputFormat>,
    deadline_ms: Option<u64>,
}

impl CliSettings {
    /// Merges the options with the configuration file. clap has put the environment into the options already.
    pub fn load(global: &GlobalArgs) -> Result<Self, Failure> {
        let stored = match &global.config {
            Some(path) => read_config_file(path)?,
            None => match default_config_path() {
                Some(path) if path.exists() => read_config_file(&path)?,
                _ => CliConfigFile::default(),
            },
        };

        let deadline_ms = global.deadline_ms.or(stored.deadline_ms);
        if deadline_ms.is_some_and(|ms| ms == 0 || ms > DEADLINE_MS_MAX) {
            return Err(Failure::new("a deadline must be 1 to 600000 milliseconds"));
        }

        let typed_tenant = global.tenant.as_deref().filter(|_| global.is_tenant_typed);
        let stored_addr = stored.addr.map(|addr| addr.as_str().map_or_else(|| addr.to_string(), str::to_owned));
        Ok(CliSettings {
            output: global.output.or(stored.output).unwrap_or_default(),
            addr: global.addr.clone().or(stored_addr),
            ca: expand_home(&global.ca)?.or(stored.ca),
            cert: expand_home(&global.cert)?.or(stored.cert),
            key_file: expand_home(&global.key_file)?.or(stored.key_file),
            token_file: expand_home(&global.token_file)?.or(stored.token_file),
            security_key: expand_home(&global.security_key)?
                .or(stored.security_key)
                .or_else(|| home::resolve_against_home_or_base(Path::new(""), "~/.ssh/claviger")),
            share_file: stored.share_file,
            private_file: stored.private_file,
            domain: stored.domain,
            deadline_ms,
            tenant: global.tenant.clone().or(stored.tenant),
            tenant_option: typed_tenant.map(|text| parse_tenant("--tenant", text)).transpose()?,
            key: stored.key,
        })
    }

    pub fn certificate_path(&self) -> Result<PathBuf, Failure> {
        require_path(&self.cert, "--tls-cert", "CLAVIGER_CERT", "cert")
    }

    /// Returns None for a caller with a certificate. Fails if both a token and a certificate are set, because the identity would be
    /// ambiguous.
    pub fn token_path(&self) -> Result<Option<&Path>, Failure> {
        if self.token_file.is_some() && (self.cert.is_some() || self.key_file.is_some()) {
            return Err(Failure::new("both a certificate and a token are configured").with_reason("config").with_next_step(
                format!("remove one: --token-file, CLAVIGER_TOKEN_FILE or `token_file`; or --tls-cert and --tls-key, CLAVIGER_CERT and \
                 CLAVIGER_KEY_FILE, or `cert` and `key_file`. --config {} ignores the configuration file", claviger_host::os::NULL_DEVICE),
            ));
        }
        Ok(self.token_file.as_deref())
    }

    /// Returns the path of the security key's file. Returns None only if the user has no home folder.
    pub fn security_key_path(&self) -> Option<&Path> {
        self.security_key.as_deref()
    }

    /// A custodian's share file: the given one, or else the one in the configuration file.
    pub fn share_file(&self, given: Option<&Path>) -> Result<PathBuf, Failure> {
        choose_custodian_file(given, self.share_file.as_deref(), "SHARE_FILE", "share_file")
    }

    pub fn private_file(&self, given: Option<&Path>) -> Result<PathBuf, Failure> {
        choose_custodian_file(given, self.private_file.as_deref(), "--private-file FILE", "private_file")
    }

    /// Returns the addresses as the user wrote them.
    pub fn addresses(&self) -> &str {
        self.addr.as_deref().unwrap_or_default()
    }

    /// True if an address is set.
    pub fn has_addresses(&self) -> bool {
        !self.addresses().is_empty()
    }

    pub fn new_client(&self) -> Result<Client, Failure> {
        self.client_with_default_deadline(None)
    }

    /// Returns a client for calls that take a few seconds, for example to wait until every node knows of a change. Each node gets only
    /// a third of the deadline to answer, so the deadline must be more than three times as long as the wait.
    pub fn client_for_slow_calls(&self) -> Result<Client, Failure> {
        self.client_with_default_deadline(Some(SLOW_CALL_DEADLINE))
    }

    fn client_with_default_deadline(&self, default_deadline: Option<Duration>) -> Result<Client, Failure> {
        let addr = self.addresses();
        let endpoints = addr.parse().map_err(|bad| match bad {
            ConfigError::BadAddress => {
                let next = Failure::from(bad).next.unwrap_or_default();
                Failure::new(format!("{addr:?} is not a list of addresses host:port"))
                    .with_reason("config")
                    .with_next_step(next)
            }
            bad => bad.into(),
        })?;
        let ca = require_path(&self.ca, "--tls-ca", "CLAVIGER_CA", "ca")?;
        let deadline = self.deadline_ms.map(Duration::from_millis).or(default_deadline);

        if let Some(token_file) = self.token_path()? {
            let mut config = TokenConfig::new(endpoints, ca, token_file);
            config.domain = self.domain.clone();
            config.deadline = deadline.unwrap_or(config.deadline);
            let next = "check --token-file and --tls-ca, or CLAVIGER_TOKEN_FILE and CLAVIGER_CA";
            return Client::with_token(&config).map_err(|error| Failure::from(error).with_next_step(next));
        }

        let files = Files {
            ca,
            cert: self.certificate_path()?,
            key: require_path(&self.key_file, "--tls-key", "CLAVIGER_KEY_FILE", "key_file")?,
        };
        crate::x509::warn_if_expiring(&files.cert);

        let mut config = Config::new(endpoints, files);
        config.domain = self.domain.clone();
        config.deadline = deadline.unwrap_or(config.deadline);
        let security_key = self.security_key.clone();
        Ok(Client::new(&config)?
            .with_security_key(move |call| security_key_prompt::show_and_sign_call(security_key.as_deref(), call)))
    }

    /// The tenant that `--tenant` names on the command line.
    pub fn tenant_option(&self) -> Option<&Segment> {
        self.tenant_option.as_ref()
    }

    /// Returns the tenant that is set by `--tenant`, by `CLAVIGER_TENANT` or in the configuration file.
    pub fn configured_tenant(&self) -> Result<Option<Segment>, Failure> {
        let source = "the tenant in CLAVIGER_TENANT or in the configuration file";
        self.tenant.as_deref().map(|text| parse_tenant(source, text)).transpose()
    }

    /// Returns the tenant that is assumed for a short key name, such as `invoices`.
    pub fn default_tenant(&self) -> Result<Segment, Failure> {
        self.configured_tenant()?.map_or_else(|| parse_tenant("the tenant", "default"), Ok)
    }

    /// The full name of the given key, or of the one in the configuration file.
    pub fn full_key_name_or_default(&self, given: Option<&str>) -> Result<String, Failure> {
        let given = given.or(self.key.as_deref()).ok_or_else(|| {
            Failure::new("the command needs a key name")
                .with_next_step("give --key NAME, set CLAVIGER_KEY, or write `key` into the configuration file")
        })?;
        Ok(self.to_full_key_name(given)?.to_string())
    }

    /// A key's full name: `invoices` means `tenants/default/keys/invoices`.
    pub fn to_full_key_name(&self, given: &str) -> Result<KeyName, Failure> {
        let bad = |bad| {
            Failure::new(format!("the key's name: {bad}"))
                .with_next_step("use a name such as `invoices` or `tenants/acme/keys/invoices`")
        };

        if given.contains('/') {
            return given.parse().map_err(bad);
        }
        Ok(KeyName { tenant: self.default_tenant()?, key: given.parse().map_err(bad)? })
    }
}

/// Parses `acme` or `tenants/acme`. The error uses `source` to say where the text came from.
pub fn parse_tenant(source: &str, text: &str) -> Result<Segment, Failure> {
    text.strip_prefix("tenants/").unwrap_or(text).parse().map_err(|bad| Failure::new(format!("{source}: {bad}")))
}

fn require_path(path: &Option<PathBuf>, option: &str, variable: &str, key: &str) -> Result<PathBuf, Failure> {
    path.clone().ok_or_else(|| {
        Failure::new(format!("{option} is not given"))
            .with_reason("config")
            .with_next_step(format!("give {option} FILE, set {variable}, or write `{key}` into the configuration file"))
    })
}

/// Chooses between the given file and the configured file. If the configured path does not exist, a file of the same name in the current
/// directory is used. This helps because `claviger plan` can only guess where custodians keep their files.
fn choose_custodian_file(
    given: Option<&Path>,
    stored: Option<&Path>,
    argument: &str,
    key: &str,
) -> Result<PathBuf, Failure> {
    let nearby =
        stored.filter(|path| !path.exists()).and_then(Path::file_name).map(Path::new).filter(|path| path.exists());

    given.or(nearby).or(stored).map(Path::to_owned).ok_or_else(|| {
        Failure::new(format!("{argument} is not given"))
            .with_reason("usage")
            .with_next_step(format!("give {argument}, or write `{key}` into the configuration file"))
    })
}

fn default_config_path() -> Option<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    let folder = set("XDG_CONFIG_HOME").or_else(|| home::find_home_folder().map(|home| home.join(".config")))?;
    Some(folder.join("claviger/config.toml"))
}

/// Expands `~` in a path from an option or a variable. A shell normally does that, but not for values in an environment file.
fn expand_home(given: &Option<PathBuf>) -> Result<Option<PathBuf>, Failure> {
    let Some(path) = given else { return Ok(None) };
    // Paths that are not UTF-8 stay as they are.
    let Some(text) = path.to_str() else { return Ok(Some(path.clone())) };
    home::resolve_against_home_or_base(Path::new(""), text)
        .map(Some)
        .ok_or_else(|| files::file_error(path, NO_HOME_MESSAGE))
}

fn read_config_file(path: &Path) -> Result<CliConfigFile, Failure> {
    let text = files::read_text(path, CONFIG_BYTES_MAX)?;
    let mut stored: CliConfigFile = toml::from_str(&text).map_err(|e| toml_error_with_location(path, &text, &e))?;

    let folder = path.parent().unwrap_or(Path::new(""));
    let CliConfigFile { ca, cert, key_file, token_file, security_key, share_file, private_file, .. } = &mut stored;
    for file in [ca, cert, key_file, token_file, security_key, share_file, private_file].into_iter().flatten() {
        let homeless = || files::file_error(path, format!("{}: {NO_HOME_MESSAGE}", file.display()));
        *file = home::resolve_against_home_or_base(folder, &file.to_string_lossy()).ok_or_else(homeless)?;
    }
    Ok(stored)
}

/// Formats a TOML error as `file:line: error`, and includes the name of the TOML key.
pub fn toml_error_with_location(path: &Path, text: &str, error: &toml::de::Error) -> Failure {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let line = before.matches('\n').count() + 1;
    let key = error.span().and_then(|span| toml_key_at_offset(text, span.start));

    // Do not name a key for a missing field. That error points at the start of the table, so the key on that line is unrelated.
    let key = key
        .filter(|_| !error.message().starts_with("missing field"))
        .map(|key| format!("`{key}`: "))
        .unwrap_or_default();
    Failure::new(format!("{}:{line}: {key}{}", path.display(), error.message()))
}

/// Returns the TOML key on the line that contains this offset.
fn toml_key_at_offset(text: &str, offset: usize) -> Option<&str> {
    let start = text.get(..offset)?.rfind('\n').map_or(0, |at| at + 1);
    let key = text.get(start..)?.lines().next()?.split_once('=')?.0.trim();
    (!key.is_empty()).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings_with_file(text: &str, global: impl FnOnce(&mut GlobalArgs)) -> Result<CliSettings, Failure> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.toml");
        std::fs::write(&path, text).unwrap();
        let mut options = GlobalArgs { config: Some(path), ..GlobalArgs::default() };
        global(&mut options);
        CliSettings::load(&options)
    }

    #[test]
    fn options_override_the_config_file_which_overrides_defaults() {
        let text = "addr = \"a:1\"\nca = \"ca.crt\"\ncert = \"/abs/me.crt\"\noutput = \"json\"\ntenant = \"acme\"\n";
        let settings = settings_with_file(text, |_| ()).unwrap();
        assert_eq!((settings.addr.as_deref(), settings.output), (Some("a:1"), OutputFormat::Json));
        assert!(settings.ca.unwrap().is_absolute(), "paths are relative to the file");
        assert_eq!(settings.cert.unwrap(), Path::new("/abs/me.crt"));
        let home = PathBuf::from(std::env::var_os("HOME").unwrap());
        assert_eq!(settings_with_file("cert = \"~/me.crt\"", |_| ()).unwrap().cert.unwrap(), home.join("me.crt"));
        let over = |g: &mut GlobalArgs| (g.addr, g.output) = (Some("b:2".into()), Some(OutputFormat::Table));
        let settings = settings_with_file(text, over).unwrap();
        assert_eq!((settings.addr.as_deref(), settings.output), (Some("b:2"), OutputFormat::Table));
        assert_eq!(settings_with_file("", |_| ()).unwrap().output, OutputFormat::Table);
    }

    #[test]
    fn short_key_name_belongs_to_the_configured_tenant() {
        let settings = settings_with_file("tenant = \"acme\"", |_| ()).unwrap();
        assert_eq!(settings.to_full_key_name("k").unwrap().to_string(), "tenants/acme/keys/k");
        assert_eq!(settings.to_full_key_name("tenants/b/keys/k").unwrap().to_string(), "tenants/b/keys/k");
        assert_eq!(
            settings_with_file("", |_| ()).unwrap().to_full_key_name("k").unwrap().to_string(),
            "tenants/default/keys/k"
        );
        assert!(settings.to_full_key_name("k k").is_err() && settings.to_full_key_name("a/b").is_err());
    }

    #[test]
    fn refuses_an_invalid_config_file_and_names_line_and_key() {
        let error_message = |text: &str| settings_with_file(text, |_| ()).unwrap_err().message;
        let unknown = error_message("addr = \"a:1\"\nkeyfile = \"x\"\n");
        assert!(unknown.contains("config.toml:2: ") && unknown.contains("`keyfile`"), "{unknown}");
        let kind = error_message("\n\ndeadline_ms = \"soon\"\n");
        assert!(kind.contains("config.toml:3: `deadline_ms`"), "{kind}");
        assert!(error_message("deadline_ms = 0").contains("deadline"));
        let missing = settings_with_file("addr = \"a:1\"", |_| ()).unwrap().new_client().err().unwrap();
        assert!(missing.next.unwrap().contains("CLAVIGER_CA"));
        assert!(
            settings_with_file("", |_| ()).unwrap().new_client().err().unwrap().next.unwrap().contains("CLAVIGER_ADDR")
        );
    }
}
