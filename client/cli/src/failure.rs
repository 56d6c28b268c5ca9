//! Errors of commands: what is wrong, what to do next, and the exit code.

use crate::clock;
use crate::file_modes;
use crate::output_format::OutputFormat;
use claviger_client::{ConfigError, Detail, Error, StreamError, Tried, Why};
use claviger_core::policy::{AccessRule, AllowedCallers, Operation, describe_required_right};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::ExitCode;

pub const EXIT_FAILED: u8 = 1;
/// The cluster is sealed or not initialized.
pub const EXIT_SEALED: u8 = 2;
/// Only status commands use this exit code. It means that no node can answer calls that use keys.
pub const EXIT_NOT_SERVING: u8 = 3;
/// Only for `audit unusual`: the command has found unusual use.
pub const EXIT_UNUSUAL: u8 = 4;
/// Only for `doctor`: something is unsafe.
pub const EXIT_UNSAFE: u8 = 4;
/// Only for `access diff`: the cluster differs from the files.
pub const EXIT_DIFFERENT: u8 = 4;

#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    pub message: String,
    /// For programs: a reason code from `docs/errors.md`.
    pub reason: Box<str>,
    /// For programs: the exact cause, as [`Error::metadata`].
    pub metadata: BTreeMap<String, String>,
    /// What to do about it.
    pub next: Option<String>,
    /// The exit code: usually 1, or 2 if the cluster is sealed.
    pub exit: u8,
    /// True if a later attempt can succeed: a node did not answer, or was not ready.
    pub is_transient: bool,
}

impl Failure {
    pub fn new(message: impl Into<String>) -> Self {
        Failure {
            message: message.into(),
            reason: "failed".into(),
            metadata: BTreeMap::new(),
            next: None,
            exit: EXIT_FAILED,
            is_transient: false,
        }
    }

    pub fn detail(&self) -> Option<Detail> {
        Detail::from_metadata(&self.metadata)
    }

    /// Returns the operation that was denied because the caller lacks a right or a role.
    pub fn denied_operation(&self) -> Option<Operation> {
        let name = self.metadata.get("operation")?;
        Operation::ALL.iter().copied().find(|operation| operation.as_str() == name)
    }

    /// Returns the kinds of callers that are allowed to make the denied call.
    fn allowed_callers(&self) -> Option<AllowedCallers> {
        Some(AccessRule::for_operation(self.denied_operation()?)?.callers)
    }

    /// True if the TLS handshake has refused the caller's certificate.
    pub fn is_certificate_refused(&self) -> bool {
        matches!(self.detail(), Some(Detail::CertificateExpired | Detail::CertificateRefused))
    }

    #[must_use]
    pub fn with_next_step(mut self, next: impl Into<String>) -> Self {
        self.next = Some(next.into());
        self
    }

    #[must_use]
    pub fn with_reason(self, reason: &str) -> Self {
        Failure { reason: reason.into(), ..self }
    }

    /// Rewrites a denial so that it names the command's main operation, `purpose`, and the right that it needs. Use this if a preparatory
    /// call was denied before the main call was made.
    #[must_use]
    pub fn reword_denial_for_operation(mut self, purpose: Operation) -> Self {
        let Some(caller) = self.metadata.get("caller") else { return self };
        let Some(denied) = self.metadata.get("operation") else { return self };
        if denied.starts_with(purpose.as_str()) {
            return self;
        }

        let prefix = self.message.split_once(caller.as_str()).map_or("denied: ", |(prefix, _)| prefix);
        let right = describe_required_right(purpose);
        self.message = format!("{prefix}{caller} may not call {}: that needs {right}", purpose.as_str());
        self.metadata.insert("operation".into(), purpose.as_str().into());
        self
    }

    /// Replaces advice that does not apply to a caller with a token. For example, nodes refuse all tokens of an identity that has a
    /// role.
    #[must_use]
    pub fn adapt_advice_to_token(self) -> Self {
        use AllowedCallers::*;

        let next = match (&*self.reason, self.allowed_callers()) {
            (
                _,
                Some(ClusterRolesAndKeyUsers(_) | KeyManagers | ManagersOfAllKeys | ObjectRevokers | ObjectReaders),
            ) => {
                "ask for the right (`claviger role grant`), but not for a role or `administer`, because a caller with either of those needs a certificate"
            }
            (
                _,
                Some(
                    ClusterRoles(_)
                    | ClusterRolesAndFounders(_)
                    | ClusterRolesAndTenantAdministrators(_)
                    | ClusterRolesAndRequesters(_),
                ),
            ) => {
                "use the certificate of another identity; nodes refuse all tokens of an identity that has a role or \
                 `administer`"
            }
            ("sealed" | "no_quorum", _) => "name all nodes in --addr; if none can answer, tell the cluster's operators",
            _ => return self,
        };
        self.with_next_step(next)
    }

    /// Prints the error to standard error, even if the format is JSON. Standard output must stay clean, because scripts treat it as the
    /// result, such as a ciphertext.
    pub fn print(&self, format: OutputFormat) -> ExitCode {
        let _ = writeln!(std::io::stderr().lock(), "{}", self.to_text(format)); // ignored: there is no other place to report it
        ExitCode::from(self.exit)
    }

    pub fn to_text(&self, format: OutputFormat) -> String {
        let Failure { message, next, .. } = self;
        match (format, next) {
            (OutputFormat::Json, _) => json!({ "error": self.to_json() }).to_string(),
            (OutputFormat::Table | OutputFormat::Csv, Some(next)) => format!("claviger: {message}\n  next: {next}"),
            (OutputFormat::Table | OutputFormat::Csv, None) => format!("claviger: {message}"),
        }
    }

    pub fn to_json(&self) -> Value {
        json!({
            "reason": self.reason,
            "detail": self.metadata.get("detail"),
            "metadata": self.metadata,
            "message": self.message,
            "next": self.next,
        })
    }

    fn sealed(message: String, next: &str) -> Self {
        Failure { exit: EXIT_SEALED, ..Failure::new(message).with_next_step(next) }
    }
}

impl From<std::io::Error> for Failure {
    fn from(cause: std::io::Error) -> Self {
        Failure::new(cause.to_string())
    }
}

impl From<ConfigError> for Failure {
    fn from(cause: ConfigError) -> Self {
        let next = match &cause {
            ConfigError::NoAddress | ConfigError::TooManyAddresses | ConfigError::BadAddress => {
                "name the nodes as --addr host:port,host:port, in CLAVIGER_ADDR, or as `addr` in the configuration file"
            }
            ConfigError::KeyTooOpen(path) => {
                let mut advice = file_modes::advise_on_exposed_file(path);
                if cfg!(target_os = "linux") {
                    advice += "; in Kubernetes, give its volume the defaultMode 0440";
                }
                return Failure::new(format!("{}: other users can read this private key", path.display()))
                    .with_reason("config")
                    .with_next_step(advice);
            }
            ConfigError::NoIdentity(_) => {
                "issue a new certificate with `claviger cert issue`; `claviger cert show` shows the contents of the current certificate"
            }
            ConfigError::Unreadable(..) | ConfigError::NotPem(..) | ConfigError::KeyMismatch(_) => {
                "check --tls-ca, --tls-cert and --tls-key, or CLAVIGER_CA, CLAVIGER_CERT and CLAVIGER_KEY_FILE"
            }
        };

        Failure::new(cause.to_string()).with_reason("config").with_next_step(next)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let message = error.to_string();
        let reason = reason_code(&error).to_owned();
        let metadata = error.metadata();
        let detail = Detail::from_metadata(&metadata);

        let failure = match error {
            // The call is only waiting for approvals, so do not present it as refused.
            Error::Refused { reason, message, .. } if reason == "unapproved" => {
                refusal_with_next_step(message, &reason, detail)
            }
            Error::Refused { reason, .. } => refusal_with_next_step(message, &reason, detail),
            Error::Denied { .. } => {
                denial_with_next_step(Failure { metadata: metadata.clone(), ..Failure::new(message) })
            }
            Error::Unavailable { why: Why::Sealed, message, .. } if detail == Some(Detail::Witness) => {
                Failure::sealed(message, "name the other nodes in --addr")
            }
            Error::Unavailable { why, tried, .. } => {
                Failure { is_transient: true, ..unavailable_failure(message, why, &tried) }
            }
            Error::Broken { .. } => Failure::new(message).with_next_step("an operator should read the node's log"),
            Error::Config(cause) => cause.into(),
        };
        Failure { metadata, ..failure.with_reason(&reason) }
    }
}

fn denial_with_next_step(denial: Failure) -> Failure {
    let is_for_founders =
        matches!(denial.allowed_callers(), Some(AllowedCallers::Founders | AllowedCallers::ClusterRolesAndFounders(_)));
    let may_lack_tenant = denial.metadata.get("key").is_some_and(|key| key.starts_with("tenants/default/"))
        || matches!(denial.denied_operation(), Some(Operation::ListKeys | Operation::ListObjects));

    let next = match denial.detail() {
        Some(Detail::NeedsCertificate) => {
            "use --tls-cert and --tls-key in place of the token, and set --addr to the nodes' ports for clients"
        }
        Some(Detail::TokenMissing) => WRONG_PORT_HINT,
        Some(Detail::CredentialDenied) => {
            "get another credential; if this one was denied by mistake, an administrator runs `claviger role allow KEY_HASH`"
        }
        Some(Detail::TokenInvalid) => {
            "check the token's file. An administrator can compare it with `claviger credential list` and `claviger issuer list`"
        }
        Some(Detail::TokenExpired | Detail::TokenRefused) => return denial,
        Some(Detail::CertificateExpired | Detail::CertificateRefused) => {
            "get a certificate from a CA that the nodes trust, or correct the clock that is wrong; `claviger cert \
             show FILE` shows the contents of the current certificate"
        }
        Some(Detail::CertificateDenied) => {
            "get a certificate with a new key; if this one was denied by mistake, an administrator runs `claviger \
             role allow KEY_HASH`"
        }
        Some(Detail::AdministratorExcluded) => {
            "use the certificate of a program that has this right: --tls-cert FILE --tls-key FILE"
        }
        _ if is_for_founders => {
            "use the certificate of an identity that is allowed to make this call: --tls-cert FILE --tls-key FILE"
        }
        _ if may_lack_tenant => {
            "ask for the right (`claviger role grant`), or use another certificate; `claviger whoami` shows your rights. The tenant is \
             `default`, unless --tenant or CLAVIGER_TENANT names another one"
        }
        _ => {
            "ask for the right (`claviger role grant`), or use another certificate; `claviger whoami` shows your rights"
        }
    };
    denial.with_next_step(next)
}

fn reason_code(error: &Error) -> &str {
    match error {
        Error::Refused { reason, .. } if reason.is_empty() => "failed",
        Error::Refused { reason, .. } => reason,
        Error::Denied { .. } => "denied",
        Error::Unavailable { why, .. } => match why {
            Why::Sealed => "sealed",
            Why::NotFounded => "not_founded",
            Why::NoQuorum => "no_quorum",
            Why::Overloaded => "overloaded",
            Why::Deadline => "deadline",
            Why::Unreachable => "unreachable",
            Why::Unknown => "unknown",
            Why::Leaving => "leaving",
            Why::Other => "unavailable",
        },
        Error::Broken { .. } => "broken",
        Error::Config(_) => "config",
    }
}

impl From<StreamError> for Failure {
    fn from(error: StreamError) -> Self {
        let message = error.to_string();
        match error {
            StreamError::NotBegun(error) => error.into(),
            StreamError::Midway { error, .. } => Failure { message, ..error.into() },
            StreamError::Read(_) | StreamError::Write(_) => Failure::new(message),
        }
    }
}

fn refusal_with_next_step(message: String, reason: &str, detail: Option<Detail>) -> Failure {
    let next = match reason {
        "not_found" if detail == Some(Detail::KeyNotFound) => "`claviger key list` shows the keys that you may use",
        "disabled" if detail == Some(Detail::VersionDisabled) => {
            "an administrator can enable it: `claviger key enable KEY --version N`, or --all for every version"
        }
        "destroy_scheduled" => {
            "to cancel the destruction, an administrator runs `claviger key restore KEY --version N --enable`, or for a deleted key `claviger key restore KEY --all --enable`"
        }
        "key_policy" => "`claviger key policy --tenant TENANT` shows the rules",
        "protected" => "remove the protection first: `claviger key update KEY --protected=false`",
        "bad_signature" => {
            "if the key was rotated since the signature was made, name the version that signed: --version N"
        }
        "disabled" => "an administrator can enable it: `claviger key enable`",
        "undecryptable" if matches!(detail, Some(Detail::VersionLost | Detail::KeyMaybeLost)) => {
            return Failure::new(message);
        }
        "undecryptable" => "check the key's name, the --context pairs and that the file is whole",
        "stale" => "read the key again, and repeat the command with its new revision",
        "unapproved" => {
            "read the number out to the custodians: each runs `claviger approval sign NUMBER --private-file FILE --yes`; then run this command again"
        }
        "unconfirmed" => {
            "name your key with --security-key FILE; if it is lost, see `claviger security-key replace --help`"
        }
        "bad_confirmation" if detail == Some(Detail::NoSecurityKey) => {
            "`claviger security-key add FILE.pub` registers a security key; if the cluster already requires security keys, another administrator of the cluster must run it for you, with --for URI"
        }
        "bad_confirmation" if detail == Some(Detail::UnknownSecurityKey) => {
            "sign with a registered key, such as your spare: --security-key FILE; if all are lost, see `claviger security-key replace --help`"
        }
        "shares_unproven" => {
            "`claviger operator shares` names the custodians whose shares are unproven; each of them runs `claviger custodian rehearse SHARE_FILE --private-file FILE` once; if a custodian cannot, deal new shares: `claviger operator rekey`"
        }
        "last_hsm" => {
            "`claviger operator slot add --addr HOST:PORT` adds a slot for a node's HSM; with `claviger operator slot \
             require either` custodians need no HSM"
        }
        "too_few_custodians" => {
            "`claviger operator rekey` deals new shares to the custodians that you name, and to no others; `claviger \
             role set URI --kind custodian` removes only the other roles of this person"
        }
        "share" => {
            "`claviger custodian verify SHARE_FILE --private-file FILE --online` checks whether this share opens the cluster now; \
             `claviger operator status` shows the ceremony"
        }
        _ => return Failure::new(message),
    };

    Failure::new(message).with_next_step(next)
}

/// Advice for a node that belongs to no cluster. It lists all choices, because only the operator knows which one is right. If the
/// operator chooses wrongly, this host can no longer be used for a restore.
const NO_CLUSTER_HINT: &str = "if the node had data before: check that its disk is mounted; for a new cluster: `claviger operator init`; to restore \
                          a snapshot: `claviger operator snapshot restore FILE`; to add the node to a cluster: start it with --join TICKET";
const UNREACHABLE_HINT: &str =
    "check --addr and that the nodes run; if they do, they may refuse your certificate: `claviger cert show FILE`";
const EXPIRED_NODE_HINT: &str = "a node's certificate has expired: renew it (deploy/runbooks/renew-certificates.md)";
const WRONG_PORT_HINT: &str = "correct the ports in --addr (CLAVIGER_ADDR): a certificate needs the port for clients, and a token needs the port in `[tokens] grpc`";
const OTHER_AUTHORITY_HINT: &str = "these nodes have certificates from another CA: --addr (CLAVIGER_ADDR) and --tls-ca \
                               (CLAVIGER_CA) must belong to the same cluster";

fn unavailable_failure(message: String, why: Why, tried: &[Tried]) -> Failure {
    match why {
        Why::Sealed => Failure::sealed(
            message,
            "other nodes may be open: `claviger operator status` shows all nodes, and --addr accepts several addresses; custodians open a sealed \
             node with `claviger custodian offer SHARE_FILE --private-file FILE`",
        ),
        Why::NotFounded => Failure::sealed(message, NO_CLUSTER_HINT),
        Why::Unreachable => Failure::new(message).with_next_step(advise_on_unreachable_nodes(tried)),
        Why::Leaving => Failure::new(message).with_next_step("name another node with --addr"),
        Why::Unknown => {
            Failure::new(message).with_next_step("before you repeat the command, check whether it took effect")
        }
        Why::NoQuorum => {
            Failure::new(message).with_next_step("`claviger operator status` shows which nodes are missing")
        }
        Why::Overloaded | Why::Deadline | Why::Other => {
            Failure::new(message).with_next_step("try again, or allow more time with --deadline-ms")
        }
    }
}

fn advise_on_unreachable_nodes(tried: &[Tried]) -> String {
    let has_met = |detail| tried.iter().any(|attempt| attempt.detail() == Some(detail));

    let mut advice = String::new();
    if has_met(Detail::NodeCertificateNotYetValid) {
        advice += &format!("correct this machine's clock if it is wrong: it says {}. Otherwise, ", clock::now());
    }
    advice += if has_met(Detail::NodeCertificateExpired) {
        EXPIRED_NODE_HINT
    } else if has_met(Detail::OtherCa) {
        OTHER_AUTHORITY_HINT
    } else if has_met(Detail::WrongPort) {
        WRONG_PORT_HINT
    } else {
        UNREACHABLE_HINT
    };

    if !tried.is_empty() {
        // An address can be tried several times: show each outcome once.
        let outcomes: BTreeSet<String> =
            tried.iter().map(|one| format!("{} ({})", one.endpoint, one.outcome)).collect();
        advice += &format!("; tried {}", Vec::from_iter(outcomes).join(", "));
    }
    advice
}
