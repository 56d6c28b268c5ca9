//! Errors, by who must act next: the caller changes the request, the caller retries, or an operator looks.

mod authentication;
mod key_rule;
mod share;

pub use authentication::{TokenRefused, Unauthenticated};
pub use key_rule::BrokenRule;
pub use share::{ShareRefusalReason, ShareRefused};

use crate::algorithm::{Algorithm, Purpose};
use crate::codec::labeled_enum;
use crate::name::{BadName, NodeId, RequestId, TxnId};
use crate::time::UnixMs;
use std::collections::BTreeSet;
use std::fmt;

/// The error type of the whole service. One table in the server maps it to a gRPC status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The caller has no certificate that the cluster accepts, with exactly one identity.
    Unauthenticated(Unauthenticated),
    /// The caller is known, but not allowed to do this. Gives no details, so that absent and forbidden things look the same.
    Denied,
    /// The caller must change the request.
    InvalidRequest(InvalidRequest),
    /// The caller may retry, here or at another node.
    Unavailable(UnavailableReason),
    /// An operator must investigate.
    Internal(InternalError),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Unauthenticated(reason) => write!(f, "not authenticated: {reason}"),
            Error::Denied => f.write_str("denied: your rights do not allow this, or your certificate is denied"),
            Error::InvalidRequest(reason) => write!(f, "refused: {reason}"),
            Error::Unavailable(reason) => write!(f, "unavailable: {reason}"),
            Error::Internal(cause) => write!(f, "broken: {cause}"),
        }
    }
}

impl std::error::Error for Error {}

impl From<InvalidRequest> for Error {
    fn from(reason: InvalidRequest) -> Self {
        Error::InvalidRequest(reason)
    }
}

impl From<UnavailableReason> for Error {
    fn from(reason: UnavailableReason) -> Self {
        Error::Unavailable(reason)
    }
}

impl From<InternalError> for Error {
    fn from(cause: InternalError) -> Self {
        Error::Internal(cause)
    }
}

impl From<BadName> for Error {
    fn from(bad: BadName) -> Self {
        Error::InvalidRequest(InvalidRequest::BadName(bad))
    }
}

impl From<Unauthenticated> for Error {
    fn from(reason: Unauthenticated) -> Self {
        Error::Unauthenticated(reason)
    }
}

impl From<ShareRefused> for Error {
    fn from(reason: ShareRefused) -> Self {
        Error::InvalidRequest(InvalidRequest::Share(reason))
    }
}

impl From<BrokenRule> for Error {
    fn from(rule: BrokenRule) -> Self {
        Error::InvalidRequest(InvalidRequest::KeyPolicy(rule))
    }
}

impl Algorithm {
    pub fn check_purpose(self, purpose: Purpose) -> Result<(), InvalidRequest> {
        if self.purposes().contains(&purpose) { Ok(()) } else { Err(InvalidRequest::WrongPurpose(self, purpose)) }
    }
}

/// Something that must not happen: a record does not open, or an invariant does not hold. Never contains input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InternalError(pub &'static str);

impl fmt::Display for InternalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for InternalError {}

/// Why the caller must change the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InvalidRequest {
    AlreadyExists,
    /// Returned only to callers that may know it.
    NotFound,
    Disabled,
    /// The version is below the lowest one that still decrypts.
    BelowMinimum,
    /// The key has no such version, or the version cannot be chosen.
    BadVersion,
    /// The key or role is not at the revision that the caller expects.
    Stale,
    /// No administrator who can grant roles would remain.
    LastAdministrator,
    /// Too few custodians who may offer their shares would remain: one more than open the cluster is needed.
    TooFewCustodians,
    /// Administrators would lock themselves out.
    OwnCertificate,
    /// The request id was used for another request.
    RequestReused,
    /// Over a limit of the cluster or of the node. Says what there would be too many of.
    TooMany(&'static str),
    /// Over a limit of one request, so that a retry cannot succeed. Says what there are too many of.
    TooManyInRequest(&'static str),
    /// Says what is too long.
    TooLong(&'static str),
    BadName(BadName),
    /// An invalid name in this field of the request.
    BadNameIn(&'static str, BadName),
    /// A field is unreadable, missing, or contradicts another. Says what was expected.
    BadRequest(&'static str),
    /// The cluster never had the requested revision. Holds its newest one.
    RevisionNeverReached(u64),
    /// Something else must be changed first; a whole sentence.
    FailedPrecondition(&'static str),
    /// Another node prevents the change. The text says why, with that node as its subject.
    BlockedByNode(NodeId, &'static str),
    /// A node in recovery mode has no address for these members, so it cannot ask whether they still run.
    MissingPeerAddresses(BTreeSet<NodeId>),
    /// Too few voters can use a key in an HSM. Holds the members that cannot.
    HsmKeyNotShared(BTreeSet<NodeId>),
    /// The node number belonged to the cluster before, and cannot be used again.
    NodeIdReused(NodeId),
    /// A request message, and the number of a field in it that this release does not know.
    UnknownField(Box<str>, u32),
    /// Administrators must not use keys: the roles exclude each other.
    RolesExclude,
    /// The ciphertext is damaged, or of another key or context. Never says which.
    Undecryptable,
    /// The ciphertext names this key, but a version that the cluster has not had since its recovery.
    VersionLost(u32),
    AlreadyInitialized,
    /// No ceremony with this id is running.
    NoCeremony,
    Share(ShareRefused),
    /// This many more custodians must approve the call. They find it by the request id.
    Unapproved(usize, RequestId),
    /// Requesters cannot approve their own calls.
    OwnRequest,
    /// This many custodians have not verified their shares yet, so no key may depend on the shares.
    SharesUnproven(usize),
    /// Custodians need an HSM to open the cluster, and too few nodes would have one that can.
    LastHsm,
    /// A field of the request, and what is wrong with it, as the rest of a sentence.
    BadField(&'static str, &'static str),
    /// A field of the request, and how many bytes it may have.
    FieldTooLong(&'static str, usize),
    WrongPurpose(Algorithm, Purpose),
    VersionDisabled,
    DestroyScheduled(UnixMs),
    Destroyed(UnixMs),
    Protected,
    BadSignature,
    /// The cluster's feature level is too low.
    NeedsUpgrade,
    /// The caller must sign the call with a security key, and send it again.
    Unconfirmed,
    BadConfirmation(ConfirmationRefused),
    KeyPolicy(BrokenRule),
}

/// Why a call that needs a security key is not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfirmationRefused {
    NoKey,
    Unreadable,
    UnknownKey,
    OtherTime,
    /// The signature is over another statement, or is forged.
    OtherCall,
    NoTouch,
    NoPin,
}

impl ConfirmationRefused {
    pub fn message(self) -> &'static str {
        match self {
            Self::NoKey => "this call needs a security key, and none is registered for you",
            Self::Unreadable => {
                "the signature is not one that a security key made with `ssh-keygen -Y sign -n claviger`"
            }
            Self::UnknownKey => "the security key that signed is not registered for you",
            Self::OtherTime => {
                "the time in the signature is more than five minutes from the node's: check both clocks, and try again"
            }
            Self::OtherCall => "the signature is not for this call, this caller and this cluster",
            Self::NoTouch => "the security key signed without a touch: make a key without `-O no-touch-required`",
            Self::NoPin => "the security key signed without its PIN: make a key with `-O verify-required`",
        }
    }
}

impl From<ConfirmationRefused> for Error {
    fn from(reason: ConfirmationRefused) -> Self {
        Error::InvalidRequest(InvalidRequest::BadConfirmation(reason))
    }
}

labeled_enum! {
    /// The kind of an [`InvalidRequest`], for the audit log and for error details.
    InvalidRequestKind {
        AlreadyExists = 1 "already_exists",
        NotFound = 2 "not_found",
        Disabled = 3 "disabled",
        BelowMinimum = 4 "below_minimum",
        BadVersion = 5 "bad_version",
        Stale = 6 "stale",
        LastAdministrator = 7 "last_administrator",
        OwnCertificate = 8 "own_certificate",
        RequestReused = 9 "request_reused",
        TooMany = 10 "too_many",
        TooLong = 11 "too_long",
        BadName = 12 "bad_name",
        BadRequest = 13 "bad_request",
        RolesExclude = 14 "roles_exclude",
        Undecryptable = 15 "undecryptable",
        AlreadyInitialized = 16 "already_founded",
        NoCeremony = 17 "no_ceremony",
        Share = 18 "share",
        TooFewCustodians = 19 "too_few_custodians",
        Unapproved = 20 "unapproved",
        OwnRequest = 21 "own_request",
        SharesUnproven = 22 "shares_unproven",
        LastHsm = 23 "last_hsm",
        /// [`InvalidRequest::Share`], because enough other shares had been accepted.
        ShareNotNeeded = 24 "share_not_needed",
        DestroyScheduled = 25 "destroy_scheduled",
        Destroyed = 26 "destroyed",
        Protected = 27 "protected",
        BadSignature = 28 "bad_signature",
        Unconfirmed = 29 "unconfirmed",
        BadConfirmation = 30 "bad_confirmation",
    }
}

impl InvalidRequest {
    pub fn kind(&self) -> InvalidRequestKind {
        match self {
            InvalidRequest::AlreadyExists => InvalidRequestKind::AlreadyExists,
            InvalidRequest::NotFound => InvalidRequestKind::NotFound,
            InvalidRequest::Disabled | InvalidRequest::VersionDisabled => InvalidRequestKind::Disabled,
            InvalidRequest::DestroyScheduled(_) => InvalidRequestKind::DestroyScheduled,
            InvalidRequest::Destroyed(_) => InvalidRequestKind::Destroyed,
            InvalidRequest::Protected => InvalidRequestKind::Protected,
            InvalidRequest::BadSignature => InvalidRequestKind::BadSignature,
            InvalidRequest::Unconfirmed => InvalidRequestKind::Unconfirmed,
            InvalidRequest::BadConfirmation(_) => InvalidRequestKind::BadConfirmation,
            InvalidRequest::BelowMinimum => InvalidRequestKind::BelowMinimum,
            InvalidRequest::BadVersion => InvalidRequestKind::BadVersion,
            InvalidRequest::Stale => InvalidRequestKind::Stale,
            InvalidRequest::LastAdministrator => InvalidRequestKind::LastAdministrator,
            InvalidRequest::TooFewCustodians => InvalidRequestKind::TooFewCustodians,
            InvalidRequest::OwnCertificate => InvalidRequestKind::OwnCertificate,
            InvalidRequest::RequestReused => InvalidRequestKind::RequestReused,
            InvalidRequest::TooMany(_) | InvalidRequest::TooManyInRequest(_) => InvalidRequestKind::TooMany,
            InvalidRequest::TooLong(_) | InvalidRequest::FieldTooLong(..) => InvalidRequestKind::TooLong,
            InvalidRequest::BadName(_) | InvalidRequest::BadNameIn(..) => InvalidRequestKind::BadName,
            InvalidRequest::BadRequest(_)
            | InvalidRequest::RevisionNeverReached(_)
            | InvalidRequest::FailedPrecondition(_)
            | InvalidRequest::BadField(..)
            | InvalidRequest::WrongPurpose(..)
            | InvalidRequest::NeedsUpgrade
            | InvalidRequest::BlockedByNode(..)
            | InvalidRequest::MissingPeerAddresses(_)
            | InvalidRequest::HsmKeyNotShared(_)
            | InvalidRequest::UnknownField(..)
            | InvalidRequest::KeyPolicy(_)
            | InvalidRequest::NodeIdReused(_) => InvalidRequestKind::BadRequest,
            InvalidRequest::RolesExclude => InvalidRequestKind::RolesExclude,
            InvalidRequest::Undecryptable | InvalidRequest::VersionLost(_) => InvalidRequestKind::Undecryptable,
            InvalidRequest::AlreadyInitialized => InvalidRequestKind::AlreadyInitialized,
            InvalidRequest::NoCeremony => InvalidRequestKind::NoCeremony,
            InvalidRequest::Share(reason) if reason.reason == ShareRefusalReason::Complete => {
                InvalidRequestKind::ShareNotNeeded
            }
            InvalidRequest::Share(_) => InvalidRequestKind::Share,
            InvalidRequest::Unapproved(..) => InvalidRequestKind::Unapproved,
            InvalidRequest::OwnRequest => InvalidRequestKind::OwnRequest,
            InvalidRequest::SharesUnproven(_) => InvalidRequestKind::SharesUnproven,
            InvalidRequest::LastHsm => InvalidRequestKind::LastHsm,
        }
    }
}

impl fmt::Display for InvalidRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            InvalidRequest::AlreadyExists => "the name is taken",
            InvalidRequest::NotFound => "it does not exist",
            InvalidRequest::Disabled => "the key is disabled",
            InvalidRequest::VersionDisabled => "this version of the key is disabled",
            InvalidRequest::DestroyScheduled(at) => {
                return write!(
                    f,
                    "this version of the key is scheduled for destruction, and can be restored until {at}"
                );
            }
            InvalidRequest::Destroyed(at) => return write!(f, "this version of the key was destroyed at {at}"),
            InvalidRequest::Protected => "the key is protected against destruction",
            InvalidRequest::BadSignature => "the signature is not valid for this data and this version of the key",
            InvalidRequest::Unconfirmed => "this call must be confirmed with your security key",
            InvalidRequest::BadConfirmation(reason) => reason.message(),
            InvalidRequest::NeedsUpgrade => {
                "this needs a higher feature level: finish the upgrade; `claviger operator status` says what the level waits for"
            }
            InvalidRequest::BadField(field, reason) => return write!(f, "{field} {reason}"),
            InvalidRequest::FieldTooLong(field, most) => return write!(f, "{field} is too long: {most} bytes at most"),
            InvalidRequest::WrongPurpose(algorithm, purpose) => {
                return write!(f, "a key with the algorithm {} cannot {}", algorithm.as_str(), purpose.as_str());
            }
            InvalidRequest::BelowMinimum => "the version is below the lowest one that still decrypts",
            InvalidRequest::BadVersion => "the key has no such version, or that version cannot be chosen",
            InvalidRequest::Stale => "it has changed since the expected revision; read it again",
            InvalidRequest::LastAdministrator => "this is the last administrator; make another one first",
            InvalidRequest::TooFewCustodians => {
                "if one more share were lost after this, the custodians could not open the cluster; deal new shares \
                 without this person instead, which removes the role, too"
            }
            InvalidRequest::OwnCertificate => "this is the certificate that you are using",
            InvalidRequest::RequestReused => "the request id was used for another request; choose a new one",
            InvalidRequest::RolesExclude => "an administrator cannot be a key user as well",
            InvalidRequest::Undecryptable => "the ciphertext cannot be decrypted with this key and context",
            InvalidRequest::VersionLost(number) => {
                return write!(
                    f,
                    "version {number} of this key was lost when the cluster was recovered, unless the ciphertext is damaged; \
                     keep the ciphertext, and follow deploy/runbooks/lost-version.md"
                );
            }
            InvalidRequest::AlreadyInitialized => "the cluster is initialized already",
            InvalidRequest::NoCeremony => "no such ceremony is running; start one",
            InvalidRequest::TooMany(what) | InvalidRequest::TooManyInRequest(what) => {
                return write!(f, "there are too many {what}");
            }
            InvalidRequest::TooLong(what) => return write!(f, "{what} is too long"),
            InvalidRequest::BadName(bad) => return bad.fmt(f),
            InvalidRequest::BadNameIn(field, bad) => return write!(f, "{field}: {bad}"),
            InvalidRequest::BadRequest(wanted) => return write!(f, "bad request; wanted {wanted}"),
            InvalidRequest::RevisionNeverReached(_) => {
                "bad request; wanted a revision that the cluster has reached: it never had this one"
            }
            InvalidRequest::FailedPrecondition(sentence) => sentence,
            InvalidRequest::BlockedByNode(node, reason) => return write!(f, "node {node} {reason}"),
            InvalidRequest::MissingPeerAddresses(nodes) => {
                let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
                return write!(
                    f,
                    "this node has no address for these members of the cluster, and cannot ask whether they still run: \
                     {0}; name them under [peers] in its configuration and start it again, or, if they are lost for \
                     good, add --unasked {0}",
                    nodes.join(",")
                );
            }
            InvalidRequest::HsmKeyNotShared(nodes) => {
                let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
                return write!(
                    f,
                    "this node and most voters must be able to use a key in an HSM, but these nodes cannot, or do not \
                     respond: {}; the nodes must share one token, and their logs say what is wrong",
                    nodes.join(", ")
                );
            }
            InvalidRequest::UnknownField(message, number) => {
                return write!(
                    f,
                    "this node does not know field {number} of {message}: leave the field out, or upgrade the nodes"
                );
            }
            InvalidRequest::NodeIdReused(node) => {
                return write!(
                    f,
                    "node {node}, or its key, belonged to this cluster before: take a host with a new number and new \
                     certificates"
                );
            }
            InvalidRequest::Share(reason) => return reason.fmt(f),
            InvalidRequest::KeyPolicy(rule) => return rule.fmt(f),
            InvalidRequest::LastHsm => {
                "custodians need an HSM to open the cluster: two of the remaining nodes must each have a slot that its \
                 own HSM unlocks now; with only one such HSM, its loss would lose all keys"
            }
            InvalidRequest::OwnRequest => "you cannot approve your own call",
            InvalidRequest::SharesUnproven(missing) => {
                let custodians = if *missing == 1 { "custodian has" } else { "custodians have" };
                return write!(f, "no key can be created yet: {missing} {custodians} not proven their share");
            }
            InvalidRequest::Unapproved(missing, request) => {
                let custodians = if *missing == 1 { "custodian" } else { "custodians" };
                return write!(
                    f,
                    "not done yet: {missing} more {custodians} must approve request {request}; then repeat the call"
                );
            }
        })
    }
}

impl std::error::Error for InvalidRequest {}

/// Why the caller may retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnavailableReason {
    Sealed,
    NotInitialized,
    /// No majority of nodes can be reached.
    NoQuorum,
    /// As `NoQuorum`, on a node whose certificate for peers has expired.
    PeerCertificateExpired,
    /// Only in health checks: callers refuse the node before they send a call.
    ServerCertificateExpired,
    /// The deadline passed; nothing was changed.
    Deadline,
    Overloaded,
    Stopping,
    /// The data that the call read kept changing before its transaction was decided.
    Contended,
    /// The node has not applied the requested revision yet.
    Behind,
    /// The audit log cannot be written.
    AuditLogFull,
    /// Another membership change was made meanwhile, or is still in progress.
    MembersChanging,
    /// The node received its state from another node, and too few nodes have confirmed that state yet. It cannot be unsealed.
    Unproven,
    /// The node would have to retire itself, and could not tell which nodes have learned of it.
    CannotRetireSelf,
    /// This node is unsealed and did not accept the next root key. Nothing was changed.
    RootKeyNotAccepted(NodeId),
    /// The node's HSM does not work.
    HsmUnavailable,
    /// The node has no HSM, or its HSM cannot use the key.
    HsmCannotSign,
    /// The node's HSM unlocks none of the slots.
    NoSlot,
    /// Custodians need an HSM to open the cluster, and the node has none that can.
    WithoutHsm,
    /// The node's audit log lacks records that the cluster knows, so the node cannot be unsealed.
    AuditLogLost,
    /// The transaction may or may not be applied. The caller must retry with the same request id.
    Unknown(TxnId),
}

labeled_enum! {
    /// The kind of an [`UnavailableReason`], for the audit log and for error details.
    UnavailableKind {
        Sealed = 1 "sealed",
        NotInitialized = 2 "not_founded",
        NoQuorum = 3 "no_quorum",
        Deadline = 4 "deadline",
        Overloaded = 5 "overloaded",
        Stopping = 6 "stopping",
        Contended = 7 "contended",
        Behind = 8 "behind",
        AuditLogFull = 9 "book_full",
        Unknown = 10 "unknown",
        Moving = 11 "members_moving",
        Unproven = 12 "unproven",
        Leaving = 13 "leaving",
        NotTaken = 14 "not_taken",
        HsmAway = 15 "hsm_away",
        NoSlot = 16 "no_slot",
        WithoutHsm = 17 "without_hsm",
        AuditLogLost = 18 "book_lost",
    }
}

impl UnavailableReason {
    /// Parses why a node cannot be unsealed, from the label of its kind, as another node reports it.
    pub fn from_unseal_failure_code(code: &str) -> Option<UnavailableReason> {
        let all = [
            UnavailableReason::Sealed,
            UnavailableReason::NotInitialized,
            UnavailableReason::Behind,
            UnavailableReason::NoQuorum,
            UnavailableReason::Stopping,
            UnavailableReason::Contended,
            UnavailableReason::AuditLogFull,
            UnavailableReason::AuditLogLost,
            UnavailableReason::Unproven,
            UnavailableReason::HsmUnavailable,
            UnavailableReason::WithoutHsm,
        ];
        all.into_iter().find(|reason| reason.kind().as_str() == code)
    }

    pub fn kind(self) -> UnavailableKind {
        match self {
            UnavailableReason::Sealed => UnavailableKind::Sealed,
            UnavailableReason::NotInitialized => UnavailableKind::NotInitialized,
            UnavailableReason::NoQuorum
            | UnavailableReason::PeerCertificateExpired
            | UnavailableReason::ServerCertificateExpired => UnavailableKind::NoQuorum,
            UnavailableReason::Deadline => UnavailableKind::Deadline,
            UnavailableReason::Overloaded => UnavailableKind::Overloaded,
            UnavailableReason::Stopping => UnavailableKind::Stopping,
            UnavailableReason::Contended => UnavailableKind::Contended,
            UnavailableReason::Behind => UnavailableKind::Behind,
            UnavailableReason::AuditLogFull => UnavailableKind::AuditLogFull,
            UnavailableReason::MembersChanging => UnavailableKind::Moving,
            UnavailableReason::Unproven => UnavailableKind::Unproven,
            UnavailableReason::CannotRetireSelf => UnavailableKind::Leaving,
            UnavailableReason::RootKeyNotAccepted(_) => UnavailableKind::NotTaken,
            UnavailableReason::HsmUnavailable | UnavailableReason::HsmCannotSign => UnavailableKind::HsmAway,
            UnavailableReason::NoSlot => UnavailableKind::NoSlot,
            UnavailableReason::WithoutHsm => UnavailableKind::WithoutHsm,
            UnavailableReason::AuditLogLost => UnavailableKind::AuditLogLost,
            UnavailableReason::Unknown(_) => UnavailableKind::Unknown,
        }
    }
}

impl fmt::Display for UnavailableReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            UnavailableReason::Sealed => "the node is sealed; custodians must open it",
            UnavailableReason::NotInitialized => "this node belongs to no cluster yet",
            UnavailableReason::NoQuorum => "no majority of nodes can be reached",
            UnavailableReason::PeerCertificateExpired => {
                "the node's certificate in [tls.peers] has expired, so the other nodes refuse it; renew it"
            }
            UnavailableReason::ServerCertificateExpired => {
                "the node's certificate in [tls.clients] has expired; renew it"
            }
            UnavailableReason::Deadline => "the deadline passed; nothing was changed",
            UnavailableReason::Overloaded => "the node is overloaded; try again",
            UnavailableReason::Stopping => "the node is stopping; ask another",
            UnavailableReason::Contended => "other calls keep changing the same data; try again",
            UnavailableReason::Behind => "the node has not reached that revision yet",
            UnavailableReason::AuditLogFull => {
                "the audit log cannot be written, because the node's disk is full or has failed; an operator must add \
                 space, or limit the log with [audit] keep_bytes (runbook disk-full)"
            }
            UnavailableReason::MembersChanging => {
                "another change of members is under way; try again when it is done, or remove the node that it waits \
                 for"
            }
            UnavailableReason::Unproven => {
                "the node received a snapshot, and too few nodes have confirmed yet that they have the same state, so \
                 it cannot be opened; start the other nodes, or open another node first"
            }
            UnavailableReason::CannotRetireSelf => "a node cannot retire itself; ask another node",
            UnavailableReason::HsmUnavailable => "the node's HSM does not work; the node's log says why",
            UnavailableReason::HsmCannotSign => {
                "this key is in an HSM, and this node cannot use it now; ask another node, and read this node's log"
            }
            UnavailableReason::NoSlot => {
                "the node's HSM unlocks none of the slots; give it its old key back, or let custodians open the node \
                 first and then run `claviger operator slot add` for it"
            }
            UnavailableReason::WithoutHsm => {
                "custodians need an HSM to open this cluster, and this node has none that can: offer the shares to \
                 another node"
            }
            UnavailableReason::AuditLogLost => {
                "the audit log lacks records that the cluster knows, so the node cannot be opened; put the log's \
                 files back, or replace the node"
            }
            UnavailableReason::RootKeyNotAccepted(node) => {
                return write!(
                    f,
                    "node {node} is open but did not accept the next root key; nothing was changed: try again, and \
                     disconnect that node from the others if it never accepts it"
                );
            }
            UnavailableReason::Unknown(id) => {
                return write!(
                    f,
                    "transaction {id} may or may not be carried out; repeat the call with the same request id"
                );
            }
        })
    }
}

impl std::error::Error for UnavailableReason {}
