//! The errors of a call, grouped by who must act next.

use crate::config::{ConfigError, Endpoint};
use crate::error_cause::{APPROVAL_REQUEST, Class, Detail, attach_metadata, classify};
use crate::error_details;
use claviger_proto::v1;
use std::{collections::BTreeMap, fmt};
use tonic::{Code, Status};

/// Why a call failed. The variant says who must act next, and [`Error::detail`] names the exact cause.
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
    /// An administrator must act: this certificate or token is not accepted, or does not have this right.
    Denied {
        /// The server's message, for people.
        message: String,
    },
    /// No node can answer now. Try again later. If the cluster is sealed, it must be opened first. The client has tried as many nodes as
    /// the deadline allowed.
    Unavailable {
        /// The most informative of the causes that the attempts reported.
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
    /// No node could be reached, or no server could prove that it is a node.
    Unreachable,
    /// The connection broke during a call that must not be repeated. It is unknown whether the call was carried out.
    Unknown,
    /// The node that was asked is the node being removed. Ask another node.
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
            Error::Unavailable { why: Why::Sealed, message, tried } => {
                write_which_nodes_are_in_state(f, "sealed", message, tried)
            }
            Error::Unavailable { why: Why::NotFounded, message, tried } => {
                write_which_nodes_are_in_state(f, "not initialized", message, tried)
            }
            Error::Unavailable { why, message, .. } => write!(f, "{why}: {message}"),
            Error::Broken { message } => write!(f, "a node failed: {message}"),
            Error::Config(cause) => cause.fmt(f),
        }
    }
}

/// Writes which nodes answered with `message`, and the last outcome of each other node. The text does not claim that the whole cluster is
/// in this state, because a node that was not asked or not reached may be open.
fn write_which_nodes_are_in_state(
    f: &mut fmt::Formatter<'_>,
    state: &str,
    message: &str,
    tried: &[Tried],
) -> fmt::Result {
    let last: BTreeMap<String, &str> =
        tried.iter().map(|one| (one.endpoint.to_string(), one.outcome.as_str())).collect();
    let (in_state, others): (Vec<_>, Vec<_>) = last.into_iter().partition(|(_, outcome)| *outcome == message);
    let in_state: Vec<String> = in_state.into_iter().map(|(node, _)| node).collect();

    match &in_state[..] {
        [] => return write!(f, "unavailable: {message}"),
        [one] => write!(f, "the node at {one} is {state}")?,
        several => write!(f, "the nodes at {} are {state}", several.join(", "))?,
    }

    let others: Vec<String> = others.iter().map(|(node, outcome)| format!("{node} ({outcome})")).collect();
    if others.is_empty() { Ok(()) } else { write!(f, ", and no other could answer: {}", others.join(", ")) }
}

impl std::error::Error for Error {}

impl Error {
    /// The exact cause. None if the error has none, or if this release does not know it.
    pub fn detail(&self) -> Option<Detail> {
        Detail::from_metadata(&self.metadata())
    }

    /// If the call is waiting for approval, returns the request number that the custodians must approve.
    pub fn approval_request(&self) -> Option<String> {
        self.metadata().remove(APPROVAL_REQUEST)
    }

    /// Returns machine-readable facts about the error. The possible entries are `detail`, `approval_request`, `caller`, `operation` and
    /// `key`. See `docs/errors.md`.
    pub fn metadata(&self) -> BTreeMap<String, String> {
        match self {
            Error::Refused { reason, message, .. } => classify(Class::Refused(reason), message),
            Error::Denied { message } => classify(Class::Denied, message),
            Error::Unavailable { message, .. } => classify(Class::Unavailable, message),
            Error::Broken { .. } | Error::Config(_) => BTreeMap::new(),
        }
    }
}

impl Tried {
    /// Why this attempt failed, as [`Error::detail`].
    pub fn detail(&self) -> Option<Detail> {
        Detail::from_metadata(&classify(Class::Unavailable, &self.outcome))
    }
}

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

/// Why there is no connection to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectFailed {
    /// The address does not answer.
    Unreachable(String),
    /// The handshake failed: the other side is not a node of this cluster, or it does not accept our certificate.
    Handshake(String),
    /// Connecting took too long.
    Late,
}

impl fmt::Display for ConnectFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConnectFailed::Unreachable(reason) => write!(f, "cannot be reached: {reason}"),
            ConnectFailed::Handshake(reason) => write!(f, "the TLS handshake failed: {reason}"),
            ConnectFailed::Late => f.write_str("timed out while connecting"),
        }
    }
}

impl std::error::Error for ConnectFailed {}

/// A node adds this metadata (`google.rpc.ErrorInfo.metadata`) when it refuses a call because it never had the
/// requested revision.
const REVISION_METADATA_KEY: &str = "revision";

/// Why one attempt failed, which decides the next step.
pub(crate) enum AttemptFailure {
    /// The answer is final.
    Final(Error),
    /// The client should try another node, and return this error only if no node answers. Either this node never had a revision that the
    /// client has seen, or it refuses the client's certificate.
    Fallback(Error),
    /// Another node may answer. `sent` is true if this node may have received the call. `broken` is true if the connection cannot be
    /// used any more.
    Retryable { why: Why, message: String, sent: bool, broken: bool },
}

impl AttemptFailure {
    /// Classifies a gRPC status. A status with a source error was created locally by tonic, because the connection broke. A status from
    /// the server has no source.
    pub(crate) fn from_status(status: &Status) -> AttemptFailure {
        let broken = std::error::Error::source(status).is_some();
        let info = error_details::decode_error_info(status);
        let class = match status.code() {
            Code::PermissionDenied | Code::Unauthenticated => Class::Denied,
            Code::Unavailable | Code::DeadlineExceeded => Class::Unavailable,
            _ => Class::Refused(&info.reason),
        };
        let message = attach_metadata(class, strip_error_class(status.message()), &info.metadata);

        match AttemptFailure::from_code_and_reason(status.code(), info.reason, message, broken) {
            AttemptFailure::Final(error) if info.metadata.contains_key(REVISION_METADATA_KEY) => {
                AttemptFailure::Fallback(error)
            }
            attempt => attempt,
        }
    }

    /// Classifies the error of one item in a batch or a stream.
    pub(crate) fn from_item_error(item: &v1::ItemError) -> AttemptFailure {
        AttemptFailure::from_code_and_reason(
            Code::from(item.code),
            item.reason.clone(),
            strip_error_class(&item.message),
            false,
        )
    }

    fn from_code_and_reason(code: Code, reason: String, message: String, broken: bool) -> AttemptFailure {
        let retryable = |why, message| AttemptFailure::Retryable { why, message, sent: true, broken };

        match code {
            // Do not retry: waiting does not repair an HSM, and each retry may cause another failed login to the HSM.
            Code::Unavailable if !broken && reason == "hsm_away" => {
                AttemptFailure::Fallback(Error::Unavailable { why: Why::Other, message, tried: Vec::new() })
            }
            Code::Unavailable if !broken => retryable(parse_unavailable_reason(&reason), message),
            Code::ResourceExhausted if reason.is_empty() || reason == "overloaded" => {
                retryable(Why::Overloaded, message)
            }
            Code::DeadlineExceeded => retryable(Why::Deadline, message),
            Code::PermissionDenied | Code::Unauthenticated => AttemptFailure::Final(Error::Denied { message }),
            code @ (Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::FailedPrecondition
            | Code::Aborted
            | Code::ResourceExhausted
            | Code::OutOfRange) => AttemptFailure::Final(Error::Refused { code, reason, message }),
            // A node of an older release does not know the call, and has done nothing. Another node may be newer.
            Code::Unimplemented if !broken && message.is_empty() => {
                let message = "the nodes that were asked do not know this call: upgrade them".into();
                AttemptFailure::Fallback(Error::Refused { code, reason, message })
            }
            _ if broken => retryable(Why::Unreachable, "the connection broke".into()),
            _ => AttemptFailure::Final(Error::Broken { message }),
        }
    }

    /// Classifies a failure to connect. The request was not sent.
    pub(crate) fn from_connect_failure(failure: &ConnectFailed) -> AttemptFailure {
        AttemptFailure::Retryable { why: Why::Unreachable, message: failure.to_string(), sent: false, broken: false }
    }

    /// Returns the failure for an attempt that timed out. The connection counts as broken, because it may hang if its node hangs.
    pub(crate) fn timed_out() -> AttemptFailure {
        let message = "the node did not answer in time".into();
        AttemptFailure::Retryable { why: Why::Deadline, message, sent: true, broken: true }
    }

    pub(crate) fn is_connection_broken(&self) -> bool {
        matches!(self, AttemptFailure::Retryable { broken: true, .. })
    }

    /// Returns the error to report if no other node is asked.
    pub(crate) fn into_error(self) -> Error {
        match self {
            AttemptFailure::Final(error) | AttemptFailure::Fallback(error) => error,
            AttemptFailure::Retryable { broken: true, message, .. } => {
                Error::Unavailable { why: Why::Unreachable, message, tried: Vec::new() }
            }
            AttemptFailure::Retryable { why, message, .. } => Error::Unavailable { why, message, tried: Vec::new() },
        }
    }
}

impl Error {
    /// The error of one item, as a call for this item alone would return it.
    pub(crate) fn from_item_error(item: &v1::ItemError) -> Error {
        AttemptFailure::from_item_error(item).into_error()
    }
}

/// The error for an answer that this release cannot read.
pub(crate) fn unreadable_response_error() -> Error {
    Error::Broken { message: "this release of the client cannot read the node's answer".into() }
}

/// Removes the error class from the start of the server's message, because the `Error` variant already shows the class.
fn strip_error_class(message: &str) -> String {
    let classes = ["refused: ", "denied: ", "not authenticated: ", "unavailable: ", "broken: "];
    classes.iter().find_map(|class| message.strip_prefix(class)).unwrap_or(message).to_owned()
}

fn parse_unavailable_reason(reason: &str) -> Why {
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
    fn refusals_are_final_and_unavailability_is_retried() {
        assert!(matches!(
            AttemptFailure::from_status(&Status::not_found("x")),
            AttemptFailure::Final(Error::Refused { code: Code::NotFound, .. })
        ));
        assert!(matches!(
            AttemptFailure::from_status(&Status::permission_denied("x")),
            AttemptFailure::Final(Error::Denied { .. })
        ));
        assert!(matches!(
            AttemptFailure::from_status(&Status::internal("x")),
            AttemptFailure::Final(Error::Broken { .. })
        ));
        let sealed = error_details::status_with_reason(Code::Unavailable, "unavailable: x", "sealed");
        assert!(matches!(
            AttemptFailure::from_status(&sealed),
            AttemptFailure::Retryable { why: Why::Sealed, broken: false, .. }
        ));
        let behind = error_details::status_with_metadata(
            Code::InvalidArgument,
            "refused: x",
            "bad_request",
            &[("revision", "7")],
        );
        assert!(matches!(
            AttemptFailure::from_status(&behind),
            AttemptFailure::Fallback(Error::Refused { code: Code::InvalidArgument, .. })
        ));
        let many = error_details::status_with_reason(Code::ResourceExhausted, "refused: too many", "too_many");
        assert!(
            matches!(AttemptFailure::from_status(&many), AttemptFailure::Final(Error::Refused { message, .. }) if message == "too many")
        );
    }

    #[test]
    fn item_error_maps_like_a_single_call_error() {
        let item = |code: Code, reason: &str, message: &str| {
            let item = v1::ItemError { code: code as i32, reason: reason.into(), message: message.into() };
            Error::from_item_error(&item).to_string()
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
