//! An HTTP client for one mount of Vault or OpenBao. Running their CLI for each request would take 15 minutes for 1,000 keys.

use super::tls;
use crate::display::quote_unless_plain;
use crate::failure::Failure;
use crate::files;
use reqwest::header::{HeaderMap, HeaderValue};
use reqwest::{Method, StatusCode, Url, redirect};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;
use zeroize::Zeroizing;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Large enough for the export of 4,096 RSA keys.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
const TOKEN_BYTES_MAX: usize = 16 << 10;
const ERROR_CHARS_MAX: usize = 200;
/// Maximum number of redirects to follow. A standby Vault node redirects requests to the active node.
const REDIRECTS_MAX: usize = 3;
/// Maximum number of retries for a rate-limited request. The client waits for `RATE_LIMIT_PAUSE` before each retry.
const RATE_LIMIT_RETRIES_MAX: usize = 120;
const RATE_LIMIT_PAUSE: Duration = Duration::from_secs(1);

pub struct OldServer {
    http: reqwest::Client,
    address: Url,
    mount: String,
    namespace: Option<String>,
}

/// An error from the old server. Each path in a variant is the path of the failed request, relative to `/v1/`.
pub enum OldServerError {
    Forbidden(String),
    /// The mount has no such item.
    NotFound(String),
    /// There is no such mount, or it has no such path.
    NoRoute(String),
    Refused {
        path: String,
        reason: String,
    },
    Unavailable(Failure),
}

#[derive(Deserialize)]
struct Answer<T> {
    data: T,
}

#[derive(Deserialize)]
struct ErrorAnswer {
    errors: Vec<String>,
}

#[derive(Deserialize)]
struct KeyList {
    keys: BTreeSet<String>,
}

/// Reads the environment variable `BAO_<name>`, and falls back to `VAULT_<name>`.
pub(super) fn read_variable(name: &str) -> Option<String> {
    ["BAO", "VAULT"]
        .iter()
        .find_map(|prefix| std::env::var(format!("{prefix}_{name}")).ok().filter(|value| !value.is_empty()))
}

impl OldServer {
    pub fn from_environment(mount: &str) -> Result<OldServer, Failure> {
        if mount.split('/').any(|part| ["", ".", ".."].contains(&part)) {
            return Err(Failure::new("MOUNT must be a path such as transit or teams/shop"));
        }
        let address = read_address()?;
        let namespace = read_variable("NAMESPACE");

        let policy = redirect::Policy::custom(|attempt| match protects_keys(attempt.url()) {
            true if attempt.previous().len() <= REDIRECTS_MAX => attempt.follow(),
            true => attempt.error("it redirects too often"),
            false => attempt.error("it redirects to an address without TLS"),
        });
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls::build_config()?)
            .default_headers(build_headers(namespace.as_deref())?)
            .redirect(policy)
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT);
        if is_loopback(&address) {
            builder = builder.no_proxy();
        }

        let http = builder.build().map_err(|error| Failure::new(describe_with_causes(&error)))?;
        Ok(OldServer { http, address, mount: mount.into(), namespace })
    }

    pub fn address(&self) -> &str {
        self.address.as_str().trim_end_matches('/')
    }

    pub fn mount(&self) -> &str {
        &self.mount
    }

    pub fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    /// Returns the name of the CLI that the user probably has, for use in hints.
    pub fn program_name(&self) -> &'static str {
        if std::env::var_os("BAO_ADDR").is_some_and(|value| !value.is_empty()) { "bao" } else { "vault" }
    }

    /// Lists the keys of the mount. The list also contains the folders for Transit's internal keys. Folder names end with a slash.
    pub async fn list_keys(&self) -> Result<BTreeSet<String>, Failure> {
        let mut url = self.url_of(&["keys"]);
        url.set_query(Some("list=true"));

        let program = self.program_name();
        match self.call::<KeyList>(Method::GET, url, None).await {
            Ok(list) => Ok(list.keys),
            Err(OldServerError::Unavailable(failure)) => Err(failure),
            Err(OldServerError::NotFound(_)) => Ok(BTreeSet::new()),
            Err(OldServerError::NoRoute(_)) => Err(self.describe_empty_mount()),
            Err(refusal) => Err(Failure::new(refusal.to_string()).with_next_step(format!(
                "check the mount and the namespace, and your token with `{program} token lookup`"
            ))),
        }
    }

    pub fn describe_empty_mount(&self) -> Failure {
        Failure::new(format!("{} has no Transit keys at {}", self.address(), quote_unless_plain(&self.mount)))
            .with_next_step(format!("check the mount and the namespace: `{} secrets list`", self.program_name()))
    }

    /// Reads `path`, which is relative to the mount, and returns the `data` field of the response.
    pub async fn read<T: DeserializeOwned>(&self, path: &[&str]) -> Result<T, OldServerError> {
        self.call(Method::GET, self.url_of(path), None).await
    }

    /// Like [`OldServer::read`], but `path` is relative to `/v1/`.
    pub async fn read_outside_mount<T: DeserializeOwned>(&self, path: &str) -> Result<T, OldServerError> {
        self.call(Method::GET, self.url_below_root(path.split('/')), None).await
    }

    /// Like [`OldServer::read`], but sends a POST request with `body`.
    pub async fn post(&self, path: &[&str], body: &Value) -> Result<Value, OldServerError> {
        self.call(Method::POST, self.url_of(path), Some(body)).await
    }

    fn url_of(&self, path: &[&str]) -> Url {
        self.url_below_root(self.mount.split('/').chain(path.iter().copied()))
    }

    fn url_below_root<'a>(&self, path: impl Iterator<Item = &'a str>) -> Url {
        let mut url = self.address.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().push("v1").extend(path);
        }
        url
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        url: Url,
        body: Option<&Value>,
    ) -> Result<T, OldServerError> {
        let path = url.path().split_once("/v1/").map_or("", |(_, path)| path).to_owned();
        let (status, answer) = self.exchange(method, url, body).await.map_err(OldServerError::Unavailable)?;

        match status.as_u16() {
            // Do not report the JSON parser's error, because it could contain key material from the response.
            200 => match serde_json::from_slice::<Answer<T>>(&answer) {
                Ok(answer) => Ok(answer.data),
                Err(_) => Err(OldServerError::Refused {
                    path,
                    reason: "its response is not in the format of the Transit API".into(),
                }),
            },
            403 => Err(OldServerError::Forbidden(path)),
            404 if has_empty_errors(&answer) => Err(OldServerError::NotFound(path)),
            404 => Err(OldServerError::NoRoute(path)),
            429 | 502.. => {
                let message =
                    format!("{} does not serve requests: {}", self.address(), describe_refusal(status, &answer));
                let check = format!("check the old server with `{} status`", self.program_name());
                Err(OldServerError::Unavailable(Failure::new(message).with_next_step(check)))
            }
            _ => Err(OldServerError::Refused { path, reason: describe_refusal(status, &answer) }),
        }
    }

    async fn exchange(
        &self,
        method: Method,
        url: Url,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Zeroizing<Vec<u8>>), Failure> {
        let mut retries = 0;
        let mut response = loop {
            let mut request = self.http.request(method.clone(), url.clone());
            if let Some(body) = body {
                request = request.header("content-type", "application/json").body(body.to_string());
            }

            let response = request.send().await.map_err(|error| self.connection_failure(error))?;
            if response.status() != StatusCode::TOO_MANY_REQUESTS || retries == RATE_LIMIT_RETRIES_MAX {
                break response;
            }
            retries += 1;
            tokio::time::sleep(RATE_LIMIT_PAUSE).await;
        };

        let mut answer = Zeroizing::new(Vec::new());
        while let Some(chunk) = response.chunk().await.map_err(|error| self.connection_failure(error))? {
            if answer.len() + chunk.len() > RESPONSE_BYTES_MAX {
                return Err(Failure::new(format!("{} sent an answer of more than 32 MiB", self.address())));
            }
            answer.extend_from_slice(&chunk);
        }
        Ok((response.status(), answer))
    }

    fn connection_failure(&self, error: reqwest::Error) -> Failure {
        let cause = describe_with_causes(&error.without_url());
        let next = match cause.contains("certificate") {
            true => {
                "set VAULT_CACERT to the old server's CA, and VAULT_TLS_SERVER_NAME if its certificate has another name; \
                     VAULT_SKIP_VERIFY has no effect, because this connection carries secret keys"
            }
            false => "check VAULT_ADDR or BAO_ADDR, and that the old server runs",
        };
        Failure::new(format!("cannot talk to {}: {cause}", self.address())).with_next_step(next)
    }
}

impl fmt::Display for OldServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OldServerError::Forbidden(path) => write!(f, "your token for the old server is not valid for {path}"),
            OldServerError::NotFound(path) | OldServerError::NoRoute(path) => write!(f, "the old server has no {path}"),
            OldServerError::Refused { path, reason } => write!(f, "the old server failed on {path}: {reason}"),
            OldServerError::Unavailable(failure) => f.write_str(&failure.message),
        }
    }
}

fn read_address() -> Result<Url, Failure> {
    let text = read_variable("ADDR").ok_or_else(|| {
        Failure::new("the old server's address is not set")
            .with_next_step("export VAULT_ADDR or BAO_ADDR, as you would for the `vault` or `bao` command")
    })?;
    let is_http =
        |url: &Url| ["http", "https"].contains(&url.scheme()) && url.username().is_empty() && url.password().is_none();
    let address = Url::parse(text.trim()).ok().filter(is_http);
    let address = address.ok_or_else(|| Failure::new("VAULT_ADDR or BAO_ADDR must have the form https://HOST:PORT"))?;

    if !protects_keys(&address) {
        return Err(Failure::new(format!("{address} has no TLS, so the keys would cross the network in clear"))
            .with_next_step(
                "use its https address, or a tunnel from 127.0.0.1, such as `ssh -L` or `kubectl port-forward`",
            ));
    }
    Ok(address)
}

fn protects_keys(url: &Url) -> bool {
    url.scheme() == "https" || is_loopback(url)
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn build_headers(namespace: Option<&str>) -> Result<HeaderMap, Failure> {
    let to_value = |what: &str, text: &str| {
        HeaderValue::from_str(text.trim())
            .map_err(|_| Failure::new(format!("the old server's {what} must be one line of text")))
    };

    let mut token = to_value("token", &read_token()?)?;
    token.set_sensitive(true);

    let mut headers = HeaderMap::new();
    headers.insert("x-vault-token", token);
    // Vault's agent and proxy can require this header.
    headers.insert("x-vault-request", HeaderValue::from_static("true"));
    if let Some(namespace) = namespace {
        headers.insert("x-vault-namespace", to_value("namespace", namespace)?);
    }
    Ok(headers)
}

fn read_token() -> Result<Zeroizing<String>, Failure> {
    if let Some(token) = read_variable("TOKEN") {
        return Ok(Zeroizing::new(token));
    }

    match claviger_host::home::find_home_folder().map(|home| home.join(".vault-token")).filter(|file| file.exists()) {
        Some(file) => files::read_text(&file, TOKEN_BYTES_MAX),
        None => Err(Failure::new("there is no token for the old server").with_next_step(
            "run `vault login` or `bao login`; with a token helper, export VAULT_TOKEN=$(vault print token)",
        )),
    }
}

fn has_empty_errors(answer: &[u8]) -> bool {
    serde_json::from_slice::<ErrorAnswer>(answer).is_ok_and(|answer| answer.errors.is_empty())
}

/// Shows only the `errors` field, because any other text may come from a proxy or contain a key.
fn describe_refusal(status: StatusCode, answer: &[u8]) -> String {
    let errors =
        serde_json::from_slice::<ErrorAnswer>(answer).map(|answer| answer.errors.join("; ")).unwrap_or_default();
    let line = Vec::from_iter(errors.split_whitespace()).join(" ");
    let line: String = line.chars().filter(|letter| !letter.is_control()).take(ERROR_CHARS_MAX).collect();
    if line.is_empty() { format!("status {status}") } else { line }
}

fn describe_with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}
