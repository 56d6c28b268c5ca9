//! Calls between nodes: one request frame, one answer frame. Each side knows the other's certificate.

use crate::disk::BoxFuture;
use bytes::Bytes;
use claviger_core::name::{NodeId, VerifyingKey};
use std::{fmt, sync::Arc, time::Duration};

/// Longest frame between nodes, in bytes.
pub const FRAME_BYTES_MAX: usize = 4 << 20;
/// Longest time that a call between nodes may take, in milliseconds.
pub const PEER_CALL_MS_MAX: u64 = 60_000;

/// The content of a peer's certificate, after the handshake has verified it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerCertificate {
    pub key: VerifyingKey,
    /// The node number in the certificate's URI (`.../claviger/node/{number}`). Do not trust the number until you have checked it
    /// against the member list.
    pub claimed_id: NodeId,
}

/// The type of a message between nodes. Each has one request format and one answer format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum FrameKind {
    /// Raft's own messages. Handled by the ledger.
    Raft = 1,
    /// A proposal forwarded to the leader. Handled by the ledger.
    Propose = 2,
    /// A request for the leader's read index. Handled by the ledger.
    ReadIndex = 3,
    /// Initialization of the cluster: enrolment, genesis, countersignature.
    Init = 4,
    /// A message of a ceremony, such as a relayed share or the ceremony's progress.
    Ceremony = 5,
    /// Transfers the root key, encrypted for a verified peer.
    Root = 6,
    /// The status of a peer, for an operator.
    Status = 7,
    /// Compares the nodes' state hashes at a log entry before a checkpoint. Handled by the ledger.
    Compare = 8,
    /// Exchanges the cluster configs, the member list and the addresses with a peer. The ledger handles these frames, and answers any
    /// caller that has a node certificate.
    Discovery = 9,
    /// A join ticket, from a node that is not a member yet.
    Join = 10,
    /// A message of the rollback check, sent by a starting node or by the leader. Handled by the ledger.
    RollbackCheck = 11,
    /// Asks which members a node is connected to. Handled by the ledger.
    Connectivity = 12,
}

impl FrameKind {
    pub const ALL: [FrameKind; 12] = {
        use FrameKind::*;
        [Raft, Propose, ReadIndex, Init, Ceremony, Root, Status, Compare, Discovery, Join, RollbackCheck, Connectivity]
    };

    pub fn from_number(number: u32) -> Option<FrameKind> {
        FrameKind::ALL.into_iter().find(|kind| *kind as u32 == number)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub kind: FrameKind,
    /// At most [`FRAME_BYTES_MAX`].
    pub body: Bytes,
}

/// Why a call failed. Unless the error is `Refused`, the peer may still have processed the call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerCallFailed {
    /// There is no connection, or it broke.
    Unreachable,
    TimedOut,
    /// The peer refused the call: it belongs to another cluster, its member list lacks this node, or it cannot read the frame.
    Refused(String),
}

impl fmt::Display for PeerCallFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerCallFailed::Unreachable => f.write_str("the peer cannot be reached"),
            PeerCallFailed::TimedOut => f.write_str("the peer did not answer in time"),
            PeerCallFailed::Refused(why) => write!(f, "the peer refused: {why}"),
        }
    }
}

impl std::error::Error for PeerCallFailed {}

#[derive(Clone, Debug)]
pub struct PeerResponse {
    /// The peer that answered.
    pub from: PeerCertificate,
    pub body: Bytes,
}

pub trait Network: Send + Sync + 'static {
    /// Sends `frame` to the address `to`, and waits up to `deadline` for the answer. The address comes from the configuration or from
    /// a handshake.
    fn call(
        &self,
        to: &str,
        frame: Frame,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerCallFailed>>;

    /// Completes when the connection to `to` has closed or cannot be opened. A connectionless network need not implement this.
    fn disconnected(&self, _to: &str) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }

    /// Returns why the connection to `to` last failed, or None if a call has been answered since then.
    fn dial_failure(&self, _to: &str) -> Option<DialFailure> {
        None
    }

    /// Finds out what kind of server listens at `to`, without trusting that server. Waits up to `deadline`.
    fn probe(&self, _to: &str, _deadline: Duration) -> BoxFuture<'static, PortState> {
        Box::pin(std::future::ready(PortState::Silent))
    }
}

/// Why there is no connection to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialFailure {
    /// The name cannot be resolved. This includes a DNS server that does not answer.
    UnknownName,
    Silent,
    NoListener,
    NoTls,
    UntrustedCertificate,
    OwnCertificateRefused,
}

impl DialFailure {
    /// Returns a description for operators. The text is meant to be printed after the peer's name or number.
    pub fn describe(self) -> &'static str {
        match self {
            DialFailure::UnknownName => "its name does not resolve; check the address and DNS",
            DialFailure::Silent => "its host does not respond; check the host, the route and the firewall",
            DialFailure::NoListener => "its host refuses the connection; check that the node runs, and its port",
            DialFailure::NoTls => "its port accepts the connection, but no node answers; check the port and any proxy",
            DialFailure::UntrustedCertificate => {
                "its certificate is expired or not trusted; check [tls.peers] on both nodes"
            }
            DialFailure::OwnCertificateRefused => {
                "it refuses the calling node's certificate; check [tls.peers] on both nodes"
            }
        }
    }
}

/// What a probe found at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortState {
    /// The name has no address, or DNS does not answer.
    UnknownName,
    /// There is no route, or packets vanish.
    Silent,
    /// The host refuses the connection.
    NoListener,
    /// The connection is accepted, but no TLS follows.
    NoTls,
    /// A server speaks TLS on this port, although it may refuse the handshake.
    Tls,
}

/// Handles frames from other nodes.
pub trait PeerListener: Send + Sync + 'static {
    /// Answers one frame. An error is sent as [`PeerCallFailed::Refused`].
    fn handle(&self, from: PeerCertificate, frame: Frame) -> BoxFuture<'static, Result<Bytes, String>>;
}

pub type SharedListener = Arc<dyn PeerListener>;
