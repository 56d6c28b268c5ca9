//! Why a call failed, sorted by who must act next.

use crate::{channel::ConnectFailed, config::Endpoint, details};
use claviger_proto::v1;
use std::{collections::BTreeMap, fmt, path::PathBuf};
use tonic::{Code, Status};

/// Why a call failed. The variant says who must act next.
#[derive(Debug)]
pub enum Error {
    /// The caller must change the call. The same call will be refused again.
    Refused {
        /// The gRPC code: `NotFound`, `AlreadyExists`, `InvalidArgument`, `FailedPrecondition`, `Aborted`,
        /// `OutOfRange`, or `ResourceExhausted` if a limit of the cluster is reached.
        code: Code,
        /// The server's name for the cause, such as `disabled`; empty if it gave none.
        reason: String,
        /// The server's message, for people.
        message: String,
    },
    /// An administrator must act: this certificate is not accepted, or does not have this right.
    Denied {
        /// The server's message, for people.
        message: String,
    },
    /// No node can answer now. Try again later; a sealed cluster must be opened first. The client has tried every node
    /// for which the deadline left time.
    Unavailable {
        /// The cause that says most about the cluster.
        why: Why,
        /// The message that came with this cause, for people.
        message: String,
        /// The last attempts, with their outcomes.
        tried: Vec<Tried>,
    },
    /// An operator must act: a node failed in a way that no call should cause.
    Broken {
        /// The server's message, for people.
        message: String,
    },
    /// The caller's own configuration is wrong.
    Config(ConfigError),
}

/// Why no node could answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    /// A node is sealed, and no other could answer. Custodians must open it.
    Sealed,
    /// A node belongs to no cluster, and no other could answer.
    NotFounded,
    /// Too few nodes can reach each other.
    NoQuorum,
    /// The nodes are overloaded.
    Overloaded,
    /// The deadline has passed. It is unknown whether a change was made. A read, or a change with your own request id,
    /// can safely be repeated.
    Deadline,
    /// No node could be reached, or none could prove that it is one.
    Unreachable,
    /// The connection broke during a call that must not be repeated. It is unknown whether the call was carried out.
    Unknown,
    /// The node that was asked is the one to be removed: ask another node.
    Leaving,
    /// A node was unavailable, and gave no reason.
    Other,
}

/// One attempt of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tried {
    /// The node.
    pub endpoint: Endpoint,
    /// Its outcome, for people.
    pub outcome: String,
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
            ConfigError::NoAddress => f.write_str("no node is named"),
            ConfigError::TooManyAddresses => f.write_str("more than 64 nodes are named"),
            ConfigError::BadAddress => f.write_str("an address is not host:port"),
            ConfigError::Unreadable(path, why) => write!(f, "{}: {why}", path.display()),
            ConfigError::KeyTooOpen(path) => {
                write!(f, "{}: other users can read this private key; run: chmod 600 on it", path.display())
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

impl From<ConfigError> for Error {
    fn from(cause: ConfigError) -> Self {
        Error::Config(cause)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Refused { message, .. } => write!(f, "refused: {message}"),
            Error::Denied { message } => write!(f, "denied: {message}"),
            Error::Unavailable { why: Why::Other, message, .. } => write!(f, "unavailable: {message}"),
            Error::Unavailable { why: Why::Sealed, message, tried } => nodes_are(f, "sealed", message, tried),
            Error::Unavailable { why: Why::NotFounded, message, tried } => {
                nodes_are(f, "not initialized", message, tried)
            }
            Error::Unavailable { why, message, .. } => write!(f, "{why}: {message}"),
            Error::Broken { message } => write!(f, "a node failed: {message}"),
            Error::Config(cause) => cause.fmt(f),
        }
    }
}

/// Names the nodes that answered with `message`, and the last outcome of each other one. It says nothing about the cluster: a node
/// that was not asked or not reached may be open.
fn nodes_are(f: &mut fmt::Formatter<'_>, state: &str, message: &str, tried: &[Tried]) -> fmt::Result {
    let last: BTreeMap<String, &str> =
        tried.iter().map(|one| (one.endpoint.to_string(), one.outcome.as_str())).collect();
    let (these, others): (Vec<_>, Vec<_>) = last.into_iter().partition(|(_, outcome)| *outcome == message);
    let these: Vec<String> = these.into_iter().map(|(node, _)| node).collect();
    match &these[..] {
        [] => return write!(f, "unavailable: {message}"),
        [one] => write!(f, "the node at {one} is {state}")?,
        several => write!(f, "the nodes at {} are {state}", several.join(", "))?,
    }
    let others: Vec<String> = others.iter().map(|(node, outcome)| format!("{node} ({outcome})")).collect();
    if others.is_empty() { Ok(()) } else { write!(f, ", and no other could answer: {}", others.join(", ")) }
}

impl std::error::Error for Error {}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Why::Sealed => "a node is sealed",
            Why::NotFounded => "a node is not initialized",
            Why::NoQuorum => "the cluster has no quorum",
            Why::Overloaded => "a node is overloaded",
            Why::Deadline => "no answer came in time",
            Why::Unreachable => "no node can be reached",
            Why::Unknown => "the connection broke, and the call may or may not have been carried out",
            Why::Leaving => "the node that was asked cannot remove itself",
            Why::Other => "unavailable",
        })
    }
}

/// A node adds this metadata (`google.rpc.ErrorInfo.metadata`) when it refuses a call because it never had the
/// requested revision.
const BEHIND: &str = "revision";

/// Why one attempt failed, which decides the next step.
pub(crate) enum Attempt {
    /// The answer is final.
    Final(Error),
    /// This node never had a revision that the client has seen, or it refuses the client's certificate. Another node
    /// may answer. If none does, this is the error.
    Behind(Error),
    /// Another node may answer. `sent`: this node may have received the call. `broken`: the connection cannot be used
    /// any more.
    Elsewhere { why: Why, message: String, sent: bool, broken: bool },
}

impl Attempt {
    /// Classifies a status. One that tonic made itself has a source, which means that the connection broke; one from
    /// the server has none.
    pub(crate) fn of(status: &Status) -> Attempt {
        let broken = std::error::Error::source(status).is_some();
        let info = details::info(status);
        match Attempt::sorted(status.code(), info.reason, told(status.message()), broken) {
            Attempt::Final(error) if info.metadata.contains_key(BEHIND) => Attempt::Behind(error),
            attempt => attempt,
        }
    }

    /// Classifies the error of one item in a batch or a stream.
    pub(crate) fn of_item(item: &v1::ItemError) -> Attempt {
        Attempt::sorted(Code::from(item.code), item.reason.clone(), told(&item.message), false)
    }

    fn sorted(code: Code, reason: String, message: String, broken: bool) -> Attempt {
        let elsewhere = |why, message| Attempt::Elsewhere { why, message, sent: true, broken };
        match code {
            Code::Unavailable if !broken => elsewhere(why_of(&reason), message),
            Code::ResourceExhausted if reason.is_empty() || reason == "overloaded" => {
                elsewhere(Why::Overloaded, message)
            }
            Code::DeadlineExceeded => elsewhere(Why::Deadline, message),
            Code::PermissionDenied | Code::Unauthenticated => Attempt::Final(Error::Denied { message }),
            code @ (Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::FailedPrecondition
            | Code::Aborted
            | Code::ResourceExhausted
            | Code::OutOfRange) => Attempt::Final(Error::Refused { code, reason, message }),
            // A node of an older release does not know the call, and has done nothing. Another node may be newer.
            Code::Unimplemented if !broken && message.is_empty() => {
                let message = "the nodes that were asked do not know this call: upgrade them".into();
                Attempt::Behind(Error::Refused { code, reason, message })
            }
            _ if broken => elsewhere(Why::Unreachable, "the connection broke".into()),
            _ => Attempt::Final(Error::Broken { message }),
        }
    }

    /// There was no connection to send on.
    pub(crate) fn unconnected(failure: &ConnectFailed) -> Attempt {
        Attempt::Elsewhere { why: Why::Unreachable, message: failure.to_string(), sent: false, broken: false }
    }

    /// No answer came in time. The connection may hang together with its node, so it counts as broken.
    pub(crate) fn late() -> Attempt {
        let message = "the node did not answer in time".into();
        Attempt::Elsewhere { why: Why::Deadline, message, sent: true, broken: true }
    }

    pub(crate) fn broke_the_connection(&self) -> bool {
        matches!(self, Attempt::Elsewhere { broken: true, .. })
    }

    /// The error if no other node is asked.
    pub(crate) fn end(self) -> Error {
        match self {
            Attempt::Final(error) | Attempt::Behind(error) => error,
            Attempt::Elsewhere { broken: true, message, .. } => {
                Error::Unavailable { why: Why::Unreachable, message, tried: Vec::new() }
            }
            Attempt::Elsewhere { why, message, .. } => Error::Unavailable { why, message, tried: Vec::new() },
        }
    }
}

impl Error {
    /// The error of one item, as a call for this item alone would return it.
    pub(crate) fn of_item(item: &v1::ItemError) -> Error {
        Attempt::of_item(item).end()
    }
}

/// The server's message without the error class in front of it, which the variant shows already.
fn told(message: &str) -> String {
    let classes = ["refused: ", "denied: ", "not authenticated: ", "unavailable: ", "broken: "];
    classes.iter().find_map(|class| message.strip_prefix(class)).unwrap_or(message).to_owned()
}

fn why_of(reason: &str) -> Why {
    match reason {
        "sealed" => Why::Sealed,
        "not_founded" => Why::NotFounded,
        "no_quorum" => Why::NoQuorum,
        "overloaded" => Why::Overloaded,
        "deadline" => Why::Deadline,
        "unknown" => Why::Unknown,
        "leaving" => Why::Leaving,
        _ => Why::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_final_and_an_absence_is_not() {
        assert!(matches!(
            Attempt::of(&Status::not_found("x")),
            Attempt::Final(Error::Refused { code: Code::NotFound, .. })
        ));
        assert!(matches!(Attempt::of(&Status::permission_denied("x")), Attempt::Final(Error::Denied { .. })));
        assert!(matches!(Attempt::of(&Status::internal("x")), Attempt::Final(Error::Broken { .. })));
        let sealed = details::status_with_reason(Code::Unavailable, "unavailable: x", "sealed");
        assert!(matches!(Attempt::of(&sealed), Attempt::Elsewhere { why: Why::Sealed, broken: false, .. }));
        let behind = details::status_with(Code::InvalidArgument, "refused: x", "bad_request", &[("revision", "7")]);
        assert!(matches!(Attempt::of(&behind), Attempt::Behind(Error::Refused { code: Code::InvalidArgument, .. })));
        let many = details::status_with_reason(Code::ResourceExhausted, "refused: too many", "too_many");
        assert!(matches!(Attempt::of(&many), Attempt::Final(Error::Refused { message, .. }) if message == "too many"));
    }

    #[test]
    fn an_item_fails_as_its_call_would() {
        let item = |code: Code, reason: &str, message: &str| {
            let item = v1::ItemError { code: code as i32, reason: reason.into(), message: message.into() };
            Error::of_item(&item).to_string()
        };
        assert_eq!(
            item(Code::FailedPrecondition, "disabled", "refused: the key is disabled"),
            "refused: the key is disabled"
        );
        assert_eq!(item(Code::PermissionDenied, "denied", "denied: x"), "denied: x");
        assert_eq!(item(Code::Unavailable, "sealed", "unavailable: x"), "unavailable: x");
        assert_eq!(item(Code::Internal, "broken", "broken: x"), "a node failed: x");
    }
}
