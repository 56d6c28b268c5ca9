//! Why the caller must change the request.

use super::{BrokenRule, ConfirmationRefused, ShareRefusalReason, ShareRefused};
use crate::algorithm::{Algorithm, Purpose};
use crate::codec::labeled_enum;
use crate::name::{BadName, NodeId, RequestId};
use crate::time::UnixMs;
use std::collections::BTreeSet;
use std::fmt;

/// Why the caller must change the request. Each message is a whole sentence that says what is wrong and what to do. It never
/// repeats input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InvalidRequest {
    AlreadyExists,
    /// Returned only to callers that are allowed to know whether the resource exists.
    NotFound,
    Disabled,
    /// The key version is below the key's minimum decryption version.
    BelowMinimum,
    /// The key has no such version, or the version cannot be chosen.
    BadVersion,
    /// The key or role is not at the revision that the caller expects.
    Stale,
    /// After the change, no administrator would be left to grant roles.
    LastAdministrator,
    /// After the change, too few custodians would be allowed to offer their shares. The minimum is the threshold plus one.
    TooFewCustodians,
    /// The caller tried to deny their own certificate, which would lock them out.
    OwnCertificate,
    /// The request id was used for another request.
    RequestReused,
    /// A limit of the cluster or the node is exceeded. The text is a whole sentence.
    TooMany(&'static str),
    /// A per-request limit is exceeded, so a retry cannot succeed. The text is a whole sentence.
    TooManyInRequest(&'static str),
    /// A size limit in bytes is exceeded. The text is a whole sentence.
    TooLong(&'static str),
    BadName(BadName),
    /// A request field holds an invalid name. The first value is the field's name.
    BadNameIn(&'static str, BadName),
    /// A field is unreadable, is missing, or contradicts another field. The text is a whole sentence.
    BadRequest(&'static str),
    /// The cluster never had the requested revision. The value is the cluster's newest revision.
    RevisionNeverReached(u64),
    /// Something else must be changed first. The text is a whole sentence.
    FailedPrecondition(&'static str),
    /// Another node prevents the change. The text gives the reason, and completes a sentence whose subject is that node.
    BlockedByNode(NodeId, &'static str),
    /// A node in recovery mode has no address for these members, so it cannot check whether they are still running.
    MissingPeerAddresses(BTreeSet<NodeId>),
    /// Too few voters can use a key that is in an HSM. The set lists the members that cannot use the key.
    HsmKeyNotShared(BTreeSet<NodeId>),
    /// The node number belonged to the cluster before, and cannot be used again.
    NodeIdReused(NodeId),
    /// The request has a field that this release does not know. The values are the name of the message and the number of the field.
    UnknownField(Box<str>, u32),
    /// Administrators must not use keys: the roles exclude each other.
    RolesExclude,
    /// The ciphertext is damaged, or was encrypted with a different context. The error never says which.
    Undecryptable,
    /// The ciphertext names this key, but the key does not have that version. It may have been lost when the cluster was recovered.
    VersionLost(u32),
    /// The ciphertext's header has the ID of another key.
    OtherKey {
        after_recovery: bool,
    },
    AlreadyInitialized,
    /// No ceremony with this id is running.
    NoCeremony,
    Share(ShareRefused),
    /// The call needs this many more approvals. Custodians find the call by its request id.
    Unapproved(usize, RequestId),
    /// Requesters cannot approve their own calls.
    OwnRequest,
    /// This many custodians have not verified their shares yet. Until they have, no key can be created, because it would depend on
    /// those shares.
    SharesUnproven(usize),
    /// After the change, too few nodes would have a usable HSM. This cluster needs both custodians and an HSM to open.
    LastHsm,
    /// A field of the request, and what is wrong with it. The second text completes a sentence that starts with the field's name.
    BadField(&'static str, &'static str),
    /// A request field is too long. The values are the field's name and its limit in bytes.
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
        /// An [`InvalidRequest::Share`] error for a share that was refused only because enough other shares had been accepted.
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
            InvalidRequest::Undecryptable | InvalidRequest::VersionLost(_) | InvalidRequest::OtherKey { .. } => {
                InvalidRequestKind::Undecryptable
            }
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
            InvalidRequest::AlreadyExists => "the name is taken; choose another one",
            InvalidRequest::NotFound => "the requested resource does not exist; check its name or id",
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
            InvalidRequest::FieldTooLong(field, most) => {
                return write!(f, "{field} is too long; the limit is {most} bytes");
            }
            InvalidRequest::WrongPurpose(algorithm, purpose) => {
                return write!(f, "a key with the algorithm {} cannot {}", algorithm.as_str(), purpose.as_str());
            }
            InvalidRequest::BelowMinimum => "the version is below the key's minimum decryption version; an \
                                             administrator can lower that with `claviger key update \
                                             --min-decrypt-version`",
            InvalidRequest::BadVersion => "the key has no such version, or that version cannot be chosen",
            InvalidRequest::Stale => "the key or role has changed since the expected revision; read it again",
            InvalidRequest::LastAdministrator => "this is the last administrator; add another one first",
            InvalidRequest::TooFewCustodians => {
                "after this change, losing one more share would leave the custodians unable to open the cluster; deal new shares \
                 without this person instead, which also removes their role"
            }
            InvalidRequest::OwnCertificate => "this is the certificate that you are using, so you would lock yourself \
                                               out; use another certificate for this call",
            InvalidRequest::RequestReused => "the request id was used for another request; choose a new one",
            InvalidRequest::RolesExclude => "an administrator cannot be a key user as well; use two separate identities",
            InvalidRequest::Undecryptable => "the ciphertext cannot be decrypted with this key and context",
            InvalidRequest::OtherKey { after_recovery: false } => {
                "another key made this ciphertext, or the ciphertext is damaged; check the key's name"
            }
            InvalidRequest::OtherKey { after_recovery: true } => {
                "another key made this ciphertext, or the ciphertext is damaged; if a key with this name was lost when the \
                 cluster was recovered, keep the ciphertext, and follow deploy/runbooks/lost-version.md"
            }
            InvalidRequest::VersionLost(number) => {
                return write!(
                    f,
                    "version {number} of this key was lost when the cluster was recovered, or the ciphertext is \
                     damaged; keep the ciphertext, and follow deploy/runbooks/lost-version.md"
                );
            }
            InvalidRequest::AlreadyInitialized => "the cluster is initialized already",
            InvalidRequest::NoCeremony => "no such ceremony is running; start one",
            InvalidRequest::BadName(bad) => return bad.fmt(f),
            InvalidRequest::BadNameIn(field, bad) => return write!(f, "{field}: {bad}"),
            InvalidRequest::RevisionNeverReached(_) => {
                "the cluster has never reached the requested revision; check that the revision comes from this \
                 cluster, and not from before a restore"
            }
            InvalidRequest::TooMany(sentence)
            | InvalidRequest::TooManyInRequest(sentence)
            | InvalidRequest::TooLong(sentence)
            | InvalidRequest::BadRequest(sentence)
            | InvalidRequest::FailedPrecondition(sentence) => sentence,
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
                    "node {node}, or its key, belonged to this cluster before; give the host a new number and new \
                     certificates"
                );
            }
            InvalidRequest::Share(reason) => return reason.fmt(f),
            InvalidRequest::KeyPolicy(rule) => return rule.fmt(f),
            InvalidRequest::LastHsm => {
                "custodians need an HSM to open the cluster, and losing the last one would lose all keys; keep at \
                 least two nodes that each have a slot and a working HSM"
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
                    "the call needs approval: {missing} more {custodians} must approve request {request}; then repeat the call"
                );
            }
        })
    }
}

impl std::error::Error for InvalidRequest {}

impl Algorithm {
    pub fn check_purpose(self, purpose: Purpose) -> Result<(), InvalidRequest> {
        if self.purposes().contains(&purpose) { Ok(()) } else { Err(InvalidRequest::WrongPurpose(self, purpose)) }
    }
}
