//! The position in the audit log that a reader saves, and sends back later to resume reading.

use claviger_core::audit::AuditLogPosition;
use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::crypto::{self, SigningKey};
use claviger_core::name::{Digest, Lineage, Signature, VerifyingKey};

const FORMAT: u16 = 1;
const SIGNATURE_DOMAIN: &[u8] = b"claviger/v1/audit-cursor\0";

/// A place in the files of the audit log. Later places are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileOffset {
    pub file: u64,
    pub byte: u64,
}

/// The end of a frame in the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameEnd {
    pub offset: FileOffset,
    pub position: AuditLogPosition,
    /// The last bytes of the frame. They depend on all earlier records, so they reveal whether the log was replaced.
    pub frame_hash: Digest,
}

/// A position in the audit log of one node, signed by that node. The signature is needed because the node checks the cursor's hash
/// against the bytes at the offset. A tenant's administrator could otherwise forge cursors to test guesses about other tenants'
/// records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditCursor {
    after: FrameEnd,
    signature: Signature,
}

impl AuditCursor {
    pub(crate) fn sign(after: FrameEnd, lineage: Option<Lineage>, key: &SigningKey) -> AuditCursor {
        AuditCursor { after, signature: crypto::sign(key, &signed_bytes(&after, lineage)) }
    }

    /// Returns None unless the cursor was signed with `key` in this cluster.
    pub(crate) fn verify(&self, lineage: Option<Lineage>, key: &VerifyingKey) -> Option<FrameEnd> {
        crypto::verify(key, &signed_bytes(&self.after, lineage), &self.signature).then_some(self.after)
    }

    /// The number of the first record after this cursor.
    pub fn next_record_number(&self) -> u64 {
        self.after.position.next
    }
}

/// Returns the bytes that a cursor's signature covers. The lineage is added separately, because the log's first file was started before
/// the node belonged to a cluster.
fn signed_bytes(after: &FrameEnd, lineage: Option<Lineage>) -> Vec<u8> {
    let mut w = Writer::default();
    after.write(w.raw(SIGNATURE_DOMAIN).option(lineage.as_ref()));
    w.into_bytes()
}

impl Canonical for FrameEnd {
    fn write(&self, w: &mut Writer) {
        self.position.write(w.u64(self.offset.file).u64(self.offset.byte));
        self.frame_hash.write(w);
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let offset = FileOffset { file: r.u64()?, byte: r.u64()? };
        Ok(FrameEnd { offset, position: AuditLogPosition::read(r)?, frame_hash: Digest::read(r)? })
    }
}

impl Canonical for AuditCursor {
    fn write(&self, w: &mut Writer) {
        self.after.write(w.u16(FORMAT));
        self.signature.write(w);
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("an audit cursor has an unknown format"));
        }
        Ok(AuditCursor { after: FrameEnd::read(r)?, signature: Signature::read(r)? })
    }
}

#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz {
    use super::*;
    use claviger_core::name::NodeId;
    use claviger_core::secret::Secret32;

    const LINEAGE: Option<Lineage> = Some(Lineage([3; 32]));

    fn node_key() -> SigningKey {
        SigningKey::from_seed(Secret32::copy_from(&[7; 32]).expect("32 bytes"))
    }

    pub(crate) fn cursor_seed() -> Vec<u8> {
        let position = AuditLogPosition { node: NodeId(1), lineage: LINEAGE, next: 9, hash: Digest([4; 32]) };
        let after = FrameEnd { offset: FileOffset { file: 2, byte: 900 }, position, frame_hash: Digest([4; 32]) };
        AuditCursor::sign(after, LINEAGE, &node_key()).to_bytes()
    }

    /// Checks that a cursor has only one encoding, and that a node accepts only a cursor that it has signed.
    pub(crate) fn fuzz_cursor(bytes: &[u8]) {
        let Ok(cursor) = AuditCursor::from_bytes(bytes) else { return };
        assert_eq!(cursor.to_bytes(), bytes);
        assert_eq!(cursor.verify(LINEAGE, &node_key().public_key()).is_some(), bytes == cursor_seed());
        assert!(cursor.verify(None, &node_key().public_key()).is_none());
    }
}
