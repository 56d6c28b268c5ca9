//! Why a node cannot answer now, so that the caller may retry.

use crate::codec::labeled_enum;
use crate::name::{NodeId, TxnId};
use std::fmt;

/// Why the caller may retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnavailableReason {
    Sealed,
    NotInitialized,
    /// No majority of nodes can be reached.
    NoQuorum,
    /// The node is serving without a leader, and refused the call based on its local records. Newer records might allow the call.
    CutOff,
    /// The node is serving without a leader, and has not applied the requested revision.
    CutOffAndBehind,
    /// Like `Sealed`, but the node is a witness, which is never unsealed.
    Witness,
    /// Like `NoQuorum`, but the node's peer certificate has expired.
    PeerCertificateExpired,
    /// The node's server certificate has expired. Only health checks return this reason, because other callers reject the certificate
    /// before they send a call.
    ServerCertificateExpired,
    /// The node has restarted, and at least one other voter has not reached it yet. Only health checks return this reason.
    NotReachedByPeers,
    /// Like `NoQuorum`, but the operation needs one particular node, which cannot be reached. The text is the cause.
    NodeUnreachable(NodeId, &'static str),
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
    /// The node cannot be unsealed yet. It received its state from another node, and too few nodes have confirmed that state.
    Unproven,
    /// The node would have to retire itself. Once retired, it could not find out which other nodes know of the retirement.
    CannotRetireSelf,
    /// The named node is unsealed, but did not accept the next root key. Nothing was changed.
    RootKeyNotAccepted(NodeId),
    /// The node's HSM does not work.
    HsmUnavailable,
    /// The node has no HSM, or its HSM cannot use the key.
    HsmCannotSign,
    /// The node's HSM unlocks none of the slots.
    NoSlot,
    /// Opening the cluster needs custodians and an HSM, and this node has no usable HSM.
    WithoutHsm,
    /// The node cannot be unsealed, because records are missing from its audit log. The cluster knows that the node wrote those records.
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
    /// Parses the reason that another node reports for failing to unseal. `code` is the label of the reason's kind.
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
            UnavailableReason::Sealed | UnavailableReason::Witness => UnavailableKind::Sealed,
            UnavailableReason::NotInitialized => UnavailableKind::NotInitialized,
            UnavailableReason::NoQuorum
            | UnavailableReason::CutOff
            | UnavailableReason::NotReachedByPeers
            | UnavailableReason::NodeUnreachable(..)
            | UnavailableReason::PeerCertificateExpired
            | UnavailableReason::ServerCertificateExpired => UnavailableKind::NoQuorum,
            UnavailableReason::Deadline => UnavailableKind::Deadline,
            UnavailableReason::Overloaded => UnavailableKind::Overloaded,
            UnavailableReason::Stopping => UnavailableKind::Stopping,
            UnavailableReason::Contended => UnavailableKind::Contended,
            UnavailableReason::Behind | UnavailableReason::CutOffAndBehind => UnavailableKind::Behind,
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
            UnavailableReason::CutOff => {
                "this node is cut off from the leader, and its local records do not allow the call; those records may be stale, so ask \
                 another node"
            }
            UnavailableReason::CutOffAndBehind => "this node is cut off from the leader, and has not reached the requested revision",
            UnavailableReason::Witness => "this node is a witness, which never opens; ask another node",
            UnavailableReason::PeerCertificateExpired => {
                "the node's certificate in [tls.peers] has expired, so the other nodes refuse it; renew it"
            }
            UnavailableReason::ServerCertificateExpired => {
                "the node's certificate in [tls.clients] has expired; renew it"
            }
            UnavailableReason::NotReachedByPeers => "the node has restarted, and not all voters have reached it yet",
            UnavailableReason::NodeUnreachable(node, cause) => {
                return write!(f, "node {node} cannot be reached: {cause}");
            }
            UnavailableReason::Deadline => "the deadline passed; nothing was changed",
            UnavailableReason::Overloaded => "the node is overloaded; try again",
            UnavailableReason::Stopping => "the node is stopping; ask another node",
            UnavailableReason::Contended => "other calls keep changing the same data; try again",
            UnavailableReason::Behind => "the node has not reached that revision yet",
            UnavailableReason::AuditLogFull => {
                "the audit log cannot be written, because the node's disk is full or has failed; an operator must add \
                 space, or limit the log with [audit] keep_bytes (runbook disk-full)"
            }
            UnavailableReason::MembersChanging => {
                "another membership change is in progress; try again when it is done, or remove the node that the change is waiting \
                 for"
            }
            UnavailableReason::Unproven => {
                "the node cannot be opened until more nodes confirm the snapshot that it received; start the other \
                 nodes, or open another node first"
            }
            UnavailableReason::CannotRetireSelf => "a node cannot retire itself; ask another node",
            UnavailableReason::HsmUnavailable => "the node's HSM does not work; the node's log says why",
            UnavailableReason::HsmCannotSign => {
                "this key is in an HSM, and this node cannot use it now; ask another node, and read this node's log"
            }
            UnavailableReason::NoSlot => {
                "the node's HSM unlocks none of the slots; restore the HSM's previous key, or let custodians open the node \
                 first and then run `claviger operator slot add` for it"
            }
            UnavailableReason::WithoutHsm => {
                "custodians need an HSM to open this cluster, and this node has none that can: offer the shares to \
                 another node"
            }
            UnavailableReason::AuditLogLost => {
                "the audit log lacks records that this node signed earlier, so the node cannot be opened; put the \
                 log's files back, or replace the node"
            }
            UnavailableReason::RootKeyNotAccepted(node) => {
                return write!(
                    f,
                    "node {node} is open but did not accept the next root key; nothing was changed: try again, and \
                     disconnect that node from the others if it never accepts the key"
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
