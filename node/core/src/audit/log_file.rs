//! The audit log of one node: files of frames. Audit records are hash-chained across all files, with signed heads
//! between them.
//!
//! A frame is: kind u8, length u32, the length's complement u32, the body, and SHA-256("claviger/v1/book" 00, kind, hash of the
//! previous audit record, body). Signed heads do not change the hash that the next audit record is chained to. The complement lets
//! a reader detect a corrupted length, which could otherwise look like a frame that was truncated by a crash.

use super::{AUDIT_RECORD_BYTES_MAX, AuditRecord};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::{self, SigningKey};
use crate::name::{Digest, Lineage, NodeId, Signature, VerifyingKey};
use crate::time::UnixMs;

const FORMAT: u16 = 1;
const FRAME_DOMAIN: &[u8] = b"claviger/v1/book\0";
const HEAD_DOMAIN: &[u8] = b"claviger/v1/head\0";

/// Initial buffer for an audit record, in bytes: enough for a call about one key.
const RECORD_BYTES_INITIAL: usize = 384;
/// Longest body of a frame, in bytes.
pub(super) const BODY_BYTES_MAX: usize = AUDIT_RECORD_BYTES_MAX;
/// Kind, length and the length's complement, in bytes.
pub(super) const FRAME_HEADER_BYTES: usize = 9;
/// The hash after the body, in bytes.
pub(super) const FRAME_HASH_BYTES: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum AuditFrameKind {
    /// An [`AuditLogPosition`]. Every file begins with it.
    Start = 1,
    Record = 2,
    Head = 3,
}

impl AuditFrameKind {
    pub fn from_u8(byte: u8) -> Option<AuditFrameKind> {
        [AuditFrameKind::Start, AuditFrameKind::Record, AuditFrameKind::Head]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
    }
}

/// The end of an audit log: where the next record goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditLogPosition {
    pub node: NodeId,
    /// None until the node has joined a cluster.
    pub lineage: Option<Lineage>,
    pub next: u64,
    /// Hash of the last audit record; zeroes if there is none.
    pub hash: Digest,
}

impl AuditLogPosition {
    pub fn first(node: NodeId, lineage: Option<Lineage>) -> Self {
        AuditLogPosition { node, lineage, next: 1, hash: Digest([0; 32]) }
    }
}

impl Canonical for AuditLogPosition {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).u64(self.node.0).option(self.lineage.as_ref()).u64(self.next).raw(&self.hash.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("the start of an audit file has an unknown format"));
        }
        Ok(AuditLogPosition { node: NodeId::read(r)?, lineage: r.option()?, next: r.u64()?, hash: Digest::read(r)? })
    }
}

/// The state of a node's audit log at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditLogHead {
    pub node: NodeId,
    /// None until the node has joined a cluster.
    pub lineage: Option<Lineage>,
    /// Number of the last audit record; 0 if there is none.
    pub number: u64,
    /// Hash of the last audit record; zeroes if there is none.
    pub hash: Digest,
    /// The time of signing, by the node's clock.
    pub time: UnixMs,
}

impl AuditLogHead {
    pub fn signed_bytes(&self) -> Vec<u8> {
        let mut w = Writer::default();
        w.raw(HEAD_DOMAIN);
        self.write(&mut w);
        w.into_bytes()
    }
}

impl Canonical for AuditLogHead {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).u64(self.node.0).option(self.lineage.as_ref());
        w.u64(self.number).raw(&self.hash.0).u64(self.time.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("an audit head has an unknown format"));
        }
        Ok(AuditLogHead {
            node: NodeId::read(r)?,
            lineage: r.option()?,
            number: r.u64()?,
            hash: Digest::read(r)?,
            time: UnixMs(r.u64()?),
        })
    }
}

/// A head with the signature of the node's identity key. Stored as a frame of the audit log, and as a record in the
/// ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SignedHead {
    pub head: AuditLogHead,
    /// Ed25519 over [`AuditLogHead::signed_bytes`].
    pub signature: Signature,
}

impl SignedHead {
    pub fn is_signed_by(&self, key: &VerifyingKey) -> bool {
        crypto::verify(key, &self.head.signed_bytes(), &self.signature)
    }
}

impl Canonical for SignedHead {
    fn write(&self, w: &mut Writer) {
        self.head.write(w);
        self.signature.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(SignedHead { head: AuditLogHead::read(r)?, signature: Signature::read(r)? })
    }
}

/// Encodes frames for an audit log, and tracks the position in the log. The caller writes the encoded bytes to the file.
#[derive(Clone, Debug)]
pub struct AuditLogWriter {
    position: AuditLogPosition,
}

impl AuditLogWriter {
    /// Begins the first or the next file: appends its start frame to `out`.
    pub fn begin_file(position: AuditLogPosition, out: &mut Vec<u8>) -> Self {
        append_frame(AuditFrameKind::Start, &position.hash, &position.to_bytes(), out);
        AuditLogWriter { position }
    }

    /// Continues a file that was read to its end. If the last frame is incomplete, the caller must truncate the file first.
    pub fn resume(position: AuditLogPosition) -> Self {
        AuditLogWriter { position }
    }

    /// Sets the number of the audit record, and appends it to `out`.
    pub fn append(&mut self, record: &mut AuditRecord, out: &mut Vec<u8>) {
        record.number = self.position.next;
        let mut body = Writer::with_capacity(RECORD_BYTES_INITIAL);
        record.write(&mut body);
        self.position.hash = append_frame(AuditFrameKind::Record, &self.position.hash, body.as_slice(), out);
        self.position.next += 1;
    }

    /// Signs the current position, and appends the signed head to `out`.
    pub fn append_signed_head(&self, key: &SigningKey, time: UnixMs, out: &mut Vec<u8>) -> SignedHead {
        let AuditLogPosition { node, lineage, next, hash } = self.position;
        let head = AuditLogHead { node, lineage, number: next - 1, hash, time };
        let signed = SignedHead { signature: crypto::sign(key, &head.signed_bytes()), head };
        append_frame(AuditFrameKind::Head, &hash, &signed.to_bytes(), out);
        signed
    }

    /// Returns the current end of the audit log. The next file begins at this position.
    pub fn position(&self) -> &AuditLogPosition {
        &self.position
    }
}

fn append_frame(kind: AuditFrameKind, previous_hash: &Digest, body: &[u8], out: &mut Vec<u8>) -> Digest {
    assert!(body.len() <= BODY_BYTES_MAX, "an audit record or head is too long for a frame");
    let length = u32::try_from(body.len()).expect("a body is bounded");
    let hash = frame_hash(kind, previous_hash, body);

    out.push(kind as u8);
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(&(!length).to_be_bytes());
    out.extend_from_slice(body);
    out.extend_from_slice(&hash.0);
    hash
}

pub(super) fn frame_hash(kind: AuditFrameKind, previous_hash: &Digest, body: &[u8]) -> Digest {
    crypto::sha256(&[FRAME_DOMAIN, &[kind as u8], &previous_hash.0, body])
}
