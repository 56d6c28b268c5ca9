//! Configuration of a client: the addresses of the nodes, the files for mutual TLS or of a token, and the time limits.

use std::{fmt, path::PathBuf, str::FromStr, time::Duration};

/// Default of [`Config::deadline`], in milliseconds.
pub const CALL_MS: u64 = 10_000;
/// Default of [`Config::connect`], in milliseconds.
pub const CONNECT_MS: u64 = 2_000;
/// Maximum number of addresses in one configuration.
pub const ENDPOINTS_MAX: usize = 64;

/// One node's address for callers: `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    authority: String,
}

impl Endpoint {
    /// The address as `host:port`, with an IPv6 address in brackets.
    pub fn authority(&self) -> &str {
        &self.authority
    }
}

impl FromStr for Endpoint {
    type Err = ConfigError;
    fn from_str(s: &str) -> Result<Self, ConfigError> {
        let authority = s.strip_prefix("https://").unwrap_or(s);
        let (host, port) = authority.rsplit_once(':').ok_or(ConfigError::BadAddress)?;

        if is_valid_host(host) && is_valid_port(port) {
            Ok(Endpoint { authority: authority.into() })
        } else {
            Err(ConfigError::BadAddress)
        }
    }
}

/// A DNS name, an IPv4 address, or an IPv6 address in brackets.
fn is_valid_host(host: &str) -> bool {
    match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_')),
    }
}

fn is_valid_port(port: &str) -> bool {
    port.bytes().all(|b| b.is_ascii_digit()) && port.parse::<u16>().is_ok_and(|number| number != 0)
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.authority)
    }
}

/// The addresses of the nodes: at least one, and each only once. Written as `host:port,host:port`. Far nodes follow
/// after a semicolon, and are asked only while no near one answers: `near1:7001,near2:7001;far1:7001,far2:7001`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoints {
    all: Vec<Endpoint>,
    /// How many addresses at the start of the list belong to near nodes.
    near: usize,
}

impl Endpoints {
    /// All addresses in the given order, near ones first.
    pub fn as_slice(&self) -> &[Endpoint] {
        &self.all
    }

    /// The near nodes. While one of them answers, no far node is asked.
    pub fn near(&self) -> &[Endpoint] {
        &self.all[..self.near]
    }

    /// Adds far nodes, which are asked only while no near one answers.
    ///
    /// # Errors
    /// There are too many addresses.
    pub fn with_far(self, far: impl IntoIterator<Item = Endpoint>) -> Result<Self, ConfigError> {
        let near = self.near;
        let all: Endpoints = self.all.into_iter().chain(far).collect::<Vec<_>>().try_into()?;
        Ok(Endpoints { near, ..all })
    }
}

/// Turns `["a:1", "b:2"]` into `a:1, b:2`. An IPv6 address is not mistaken for a list: it also begins with a bracket, but it ends with a
/// port number.
fn strip_list_syntax(text: &str) -> String {
    match text.trim().strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(items) => items.replace(['"', '\''], " "),
        None => text.to_owned(),
    }
}

fn parse_endpoint_list(s: &str) -> Result<Vec<Endpoint>, ConfigError> {
    s.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::parse).collect()
}

impl FromStr for Endpoints {
    type Err = ConfigError;
    fn from_str(s: &str) -> Result<Self, ConfigError> {
        let s = &strip_list_syntax(s);
        match s.split_once(';') {
            Some((near, far)) => Endpoints::try_from(parse_endpoint_list(near)?)?.with_far(parse_endpoint_list(far)?),
            None => parse_endpoint_list(s)?.try_into(),
        }
    }
}

impl TryFrom<Vec<Endpoint>> for Endpoints {
    type Error = ConfigError;
    fn try_from(list: Vec<Endpoint>) -> Result<Self, ConfigError> {
        let mut unique: Vec<Endpoint> = Vec::with_capacity(list.len());
        for endpoint in list {
            if !unique.contains(&endpoint) {
                unique.push(endpoint);
            }
        }

        match unique.len() {
            0 => Err(ConfigError::NoAddress),
            near @ 1..=ENDPOINTS_MAX => Ok(Endpoints { all: unique, near }),
            _ => Err(ConfigError::TooManyAddresses),
        }
    }
}

/// The three files of mutual TLS, all PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// Certificates of the CA that issues the nodes' certificates. This is usually not the CA that issues the workload's own
    /// certificate.
    pub ca: PathBuf,
    /// The caller's certificate, followed by its intermediates.
    pub cert: PathBuf,
    /// The private key of the caller's certificate (PKCS #8, PKCS #1 or SEC 1). It may be in the same file as the certificate. The file
    /// is refused if other users can read it. It may be group-readable if root owns it, or if it is a systemd credential.
    pub key: PathBuf,
}

/// The configuration of a [`Client`](crate::Client).
#[derive(Clone, Debug)]
pub struct Config {
    /// The nodes.
    pub endpoints: Endpoints,
    /// The files of mutual TLS.
    pub files: Files,
    /// Time limit for one logical call, including its retries.
    pub deadline: Duration,
    /// Time limit for connecting, including the handshake.
    pub connect: Duration,
    /// The trust domain that nodes must belong to. `None` accepts every domain for which the CA issues certificates.
    pub domain: Option<String>,
}

impl Config {
    /// Returns a configuration with a deadline of 10 seconds and a connect timeout of 2 seconds. It accepts any trust domain.
    pub fn new(endpoints: Endpoints, files: Files) -> Self {
        let deadline = Duration::from_millis(CALL_MS);
        let connect = Duration::from_millis(CONNECT_MS);
        Config { endpoints, files, deadline, connect, domain: None }
    }
}

/// The configuration of a client that has a token instead of a certificate: see [`Client::with_token`](crate::Client::with_token).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TokenConfig {
    /// The addresses of the nodes' token ports (the setting `[tokens] grpc`).
    pub endpoints: Endpoints,
    /// The CA certificates that verify the token ports, in PEM. A token port must present either a node's certificate, or a certificate
    /// that has no URI and is valid for the host name in the port's address.
    pub ca: PathBuf,
    /// The file that holds an access key, a login token or a JWT. As with [`Files::key`], a file with an access key is refused if other
    /// users can read it.
    pub token_file: PathBuf,
    /// See [`Config::deadline`].
    pub deadline: Duration,
    /// See [`Config::connect`].
    pub connect: Duration,
    /// See [`Config::domain`]. If this is set, a token port must present a node's certificate.
    pub domain: Option<String>,
}

impl TokenConfig {
    /// Returns a configuration with the same defaults as [`Config::new`].
    pub fn new(endpoints: Endpoints, ca: impl Into<PathBuf>, token_file: impl Into<PathBuf>) -> Self {
        let deadline = Duration::from_millis(CALL_MS);
        let connect = Duration::from_millis(CONNECT_MS);
        TokenConfig { endpoints, ca: ca.into(), token_file: token_file.into(), deadline, connect, domain: None }
    }
}

/// What is wrong with the caller's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigError {
    /// There is no address.
    NoAddress,
    /// There are more than 64 addresses.
    TooManyAddresses,
    /// An address is not `host:port`.
    BadAddress,
    /// A file cannot be read: its path, and the reason.
    Unreadable(PathBuf, String),
    /// Other users can read this private key.
    KeyTooOpen(PathBuf),
    /// A file does not contain what it should: its path, and what was expected.
    NotPem(PathBuf, &'static str),
    /// The key does not belong to the certificate, or TLS 1.3 does not support its kind.
    KeyMismatch(PathBuf),
    /// The caller's certificate has no URI, or more than one.
    NoIdentity(PathBuf),
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigError::NoAddress => f.write_str("no node address is set"),
            ConfigError::TooManyAddresses => f.write_str("more than 64 node addresses are set"),
            ConfigError::BadAddress => f.write_str("an address is not host:port"),
            ConfigError::Unreadable(path, why) => write!(f, "{}: {why}", path.display()),
            ConfigError::KeyTooOpen(path) => {
                let next = claviger_host::os::MAKE_PRIVATE;
                write!(f, "{}: other users can read this private key; {next}", path.display())
            }
            ConfigError::NotPem(path, wanted) => write!(f, "{}: holds no {wanted} in PEM", path.display()),
            ConfigError::KeyMismatch(path) => write!(f, "{}: is not the key of the certificate", path.display()),
            ConfigError::NoIdentity(path) => {
                write!(f, "{}: must name its owner in exactly one URI", path.display())
            }
        }
    }
}

impl std::error::Error for ConfigError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_list_keeps_order_and_drops_duplicates() {
        let list: Endpoints = "a:1, https://b.example:2,a:1,[::1]:3,".parse().unwrap();
        let addresses: Vec<String> = list.as_slice().iter().map(Endpoint::to_string).collect();
        assert_eq!(addresses, ["a:1", "b.example:2", "[::1]:3"]);
    }

    #[test]
    fn far_addresses_follow_a_semicolon() {
        let to_strings = |list: &[Endpoint]| list.iter().map(Endpoint::to_string).collect::<Vec<_>>();
        let list: Endpoints = "a:1,b:2; c:3, a:1,d:4".parse().unwrap();
        assert_eq!(to_strings(list.near()), ["a:1", "b:2"]);
        assert_eq!(to_strings(list.as_slice()), ["a:1", "b:2", "c:3", "d:4"], "each once");
        let all_near: Endpoints = "a:1,b:2".parse().unwrap();
        assert_eq!(all_near.near(), all_near.as_slice());
    }

    #[test]
    fn reads_a_list_in_brackets() {
        let listed: Endpoints = r#"["[::1]:3", 'a:1']"#.parse().unwrap();
        assert_eq!(listed, "[::1]:3,a:1".parse().unwrap());
    }

    #[test]
    fn refuses_malformed_addresses() {
        for bad in [
            "",
            "a",
            "a:",
            ":1",
            "a:0",
            "a:65536",
            "http://a:1",
            "a b:1",
            "a:1/x",
            "[::g]:1",
            "::1:7",
            "a:+1",
            "u@a:1",
            ";a:1",
            ",",
            "a:1;b:1;c:1",
        ] {
            assert!(bad.parse::<Endpoints>().is_err(), "{bad:?}");
        }
    }
}
