//! Reads an audit log in chunks, and verifies its hash chain and signed heads.

use super::AuditRecord;
use super::log_file::{
    AuditFrameKind, AuditLogPosition, BODY_BYTES_MAX, FRAME_HASH_BYTES, FRAME_HEADER_BYTES, SignedHead, frame_hash,
};
use crate::codec::{Canonical, Malformed};
use crate::name::{Digest, Lineage, VerifyingKey};
use std::fmt;

/// Smallest unit that a disk writes as a whole, in bytes.
const SECTOR_BYTES: usize = 512;

/// Where and why an audit log is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditLogError {
    /// Number of the audit record that was expected.
    pub record: u64,
    /// Offset in the file of the frame that is damaged, in bytes.
    pub offset: u64,
    pub kind: AuditLogErrorKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditLogErrorKind {
    /// The file does not begin with a start frame.
    NotAnAuditLog,
    /// There is no frame at this offset.
    NotAFrame,
    /// The frame does not match its hash, or does not follow the audit record before it.
    Changed,
    Unreadable(Malformed),
    /// A record is missing, or is there twice.
    Gap,
    /// The record belongs to another node or another cluster.
    Foreign,
    /// The head is not signed by this node's key.
    Forged,
    /// The signed head does not match the audit records.
    Contradicted,
    /// A file is cut off, but another file follows it.
    TornInside,
}

impl fmt::Display for AuditLogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the audit log is damaged at record {} (byte {} of its file): ", self.record, self.offset)?;
        f.write_str(match self.kind {
            AuditLogErrorKind::NotAnAuditLog => "the file is not an audit file",
            AuditLogErrorKind::NotAFrame => "there is no record there",
            AuditLogErrorKind::Changed => "the record was changed, or does not follow the previous record",
            AuditLogErrorKind::Unreadable(cause) => return write!(f, "the record cannot be decoded: {cause}"),
            AuditLogErrorKind::Gap => "a record is missing, or is there twice",
            AuditLogErrorKind::Foreign => "the record belongs to another node or cluster",
            AuditLogErrorKind::Forged => "the head is not signed by this node's key",
            AuditLogErrorKind::Contradicted => "the signed head does not match the records",
            AuditLogErrorKind::TornInside => "a file is cut off, but it is not the last file of the log",
        })
    }
}

impl std::error::Error for AuditLogError {}

/// The result of reading an audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditLogSummary {
    /// The end of the audit log. None if the input did not contain a complete start frame.
    pub position: Option<AuditLogPosition>,
    /// Number of the first audit record. Above 1 if older files were left out.
    pub first: u64,
    /// Number of audit records read.
    pub records: u64,
    /// The last signed head. Records after it are hash-chained, but not signed yet.
    pub head: Option<SignedHead>,
    /// Number of signed heads read.
    pub heads: u64,
    /// The position at the beginning of the first file.
    pub start_position: Option<AuditLogPosition>,
    /// Total size of the complete frames in the last file. If `torn` is set, truncate the file to this length before appending to it.
    pub whole_bytes: u64,
    /// True if the last file ends in the middle of a frame, or ends in zeroes. A crash can cause either.
    pub torn: bool,
    /// Hash of the record given to [`AuditLogReader::with_sought_record`], if it was read.
    pub sought_hash: Option<Digest>,
}

/// Reads the files of one audit log in order.
pub struct AuditLogReader {
    key: VerifyingKey,
    lineage: Option<Lineage>,
    position: Option<AuditLogPosition>,
    first: u64,
    records: u64,
    head: Option<SignedHead>,
    heads: u64,
    start_position: Option<AuditLogPosition>,
    sought_number: Option<u64>,
    sought_hash: Option<Digest>,
    file: FileState,
}

#[derive(Default)]
struct FileState {
    begun: bool,
    rest: Vec<u8>,
    whole_bytes: u64,
    zeroes: bool,
}

struct AuditFrame<'a> {
    kind: AuditFrameKind,
    body: &'a [u8],
    hash: Digest,
    bytes: usize,
}

impl AuditLogReader {
    /// The heads must be signed with `key`. If `lineage` is set, the audit log must belong to that cluster.
    pub fn new(key: VerifyingKey, lineage: Option<Lineage>) -> Self {
        AuditLogReader {
            key,
            lineage,
            position: None,
            first: 1,
            records: 0,
            head: None,
            heads: 0,
            start_position: None,
            sought_number: None,
            sought_hash: None,
            file: FileState::default(),
        }
    }

    /// Continues inside a file, from where another reader stopped ([`AuditLogReader::resume_point`]).
    pub fn resume(key: VerifyingKey, resume_point: (AuditLogPosition, u64)) -> Self {
        let (position, byte) = resume_point;
        let file = FileState { begun: true, whole_bytes: byte, ..FileState::default() };
        AuditLogReader { position: Some(position), first: position.next, file, ..AuditLogReader::new(key, None) }
    }

    /// Returns the position in the log and the total size of the complete frames in this file, or None before the first frame.
    pub fn resume_point(&self) -> Option<(AuditLogPosition, u64)> {
        self.position.filter(|_| self.file.begun).map(|position| (position, self.file.whole_bytes))
    }

    /// Makes the reader report the hash of the audit record with this number, in [`AuditLogSummary::sought_hash`].
    pub fn with_sought_record(self, number: u64) -> Self {
        AuditLogReader { sought_number: Some(number), ..self }
    }

    /// Reads the next bytes, and passes every whole audit record to `each`, in order.
    ///
    /// # Errors
    /// The audit log is damaged. Records that were passed to `each` before are intact.
    pub fn feed(&mut self, chunk: &[u8], each: &mut dyn FnMut(AuditRecord)) -> Result<(), AuditLogError> {
        let mut bytes = std::mem::take(&mut self.file.rest);
        bytes.extend_from_slice(chunk);

        let mut left = &bytes[..];
        loop {
            match self.read_next_frame(left, each) {
                Ok(0) => break,
                Ok(whole) => {
                    left = &left[whole..];
                    self.file.whole_bytes += whole as u64;
                }
                Err(_) if self.is_zero_filled_tail(left) => {
                    self.file.zeroes = true;
                    break;
                }
                Err(error) => return Err(error),
            }
        }

        self.file.rest = if self.file.zeroes { Vec::new() } else { left.to_vec() };
        Ok(())
    }

    /// Ends the current file and begins the next file.
    ///
    /// # Errors
    /// `TornInside` if the current file is incomplete.
    pub fn begin_next_file(&mut self) -> Result<(), AuditLogError> {
        if self.is_torn() || !self.file.begun {
            return Err(self.error_at_position(AuditLogErrorKind::TornInside));
        }
        self.file = FileState::default();
        Ok(())
    }

    pub fn finish(self) -> AuditLogSummary {
        AuditLogSummary {
            position: self.position,
            first: self.first,
            records: self.records,
            head: self.head,
            heads: self.heads,
            start_position: self.start_position,
            whole_bytes: self.file.whole_bytes,
            torn: self.is_torn(),
            sought_hash: self.sought_hash,
        }
    }

    fn is_torn(&self) -> bool {
        self.file.zeroes || !self.file.rest.is_empty()
    }

    fn error_at_position(&self, kind: AuditLogErrorKind) -> AuditLogError {
        AuditLogError { record: self.position.map_or(1, |position| position.next), offset: self.file.whole_bytes, kind }
    }

    /// Reads one frame and returns its length. Returns 0 if the frame is not complete yet.
    fn read_next_frame(&mut self, bytes: &[u8], each: &mut dyn FnMut(AuditRecord)) -> Result<usize, AuditLogError> {
        let Some(frame) = self.parse_frame(bytes)? else { return Ok(0) };
        self.process_frame(&frame, each)?;
        Ok(frame.bytes)
    }

    /// True if a sector boundary lies inside the damaged frame and all bytes after that boundary are zero. This happens when a crash
    /// leaves a file with its new length, but without all of its data.
    fn is_zero_filled_tail(&self, bytes: &[u8]) -> bool {
        let head = bytes.first_chunk().and_then(parse_frame_header);
        let frame = head.map_or(FRAME_HEADER_BYTES, |(_, length)| FRAME_HEADER_BYTES + length + FRAME_HASH_BYTES);
        let sector = SECTOR_BYTES - self.file.whole_bytes as usize % SECTOR_BYTES;
        let rest = bytes.get(sector..).unwrap_or_default();
        sector < frame && !rest.is_empty() && rest.iter().all(|byte| *byte == 0)
    }

    /// Splits the next frame into its fields, if the frame is complete. After a crash, the rest of the file may be zeroes.
    fn parse_frame<'b>(&mut self, bytes: &'b [u8]) -> Result<Option<AuditFrame<'b>>, AuditLogError> {
        if self.file.zeroes || bytes.starts_with(&[0; FRAME_HEADER_BYTES]) {
            self.file.zeroes = true;
            let zeroes = bytes.iter().all(|b| *b == 0);
            return if zeroes { Ok(None) } else { Err(self.error_at_position(AuditLogErrorKind::NotAFrame)) };
        }

        let Some((head, rest)) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>() else { return Ok(None) };
        let (kind, length) =
            parse_frame_header(head).ok_or_else(|| self.error_at_position(AuditLogErrorKind::NotAFrame))?;
        let Some((body, rest)) = rest.split_at_checked(length) else { return Ok(None) };
        let Some(hash) = rest.first_chunk::<FRAME_HASH_BYTES>() else { return Ok(None) };

        let bytes = FRAME_HEADER_BYTES + length + FRAME_HASH_BYTES;
        Ok(Some(AuditFrame { kind, body, hash: Digest(*hash), bytes }))
    }

    fn process_frame(
        &mut self,
        frame: &AuditFrame<'_>,
        each: &mut dyn FnMut(AuditRecord),
    ) -> Result<(), AuditLogError> {
        let done = match (frame.kind, self.position.filter(|_| self.file.begun)) {
            (AuditFrameKind::Start, None) => self.process_start_frame(frame),
            (AuditFrameKind::Record, Some(position)) => self.process_record_frame(frame, position, each),
            (AuditFrameKind::Head, Some(position)) => self.process_head_frame(frame, position),
            (AuditFrameKind::Start, Some(_)) => Err(AuditLogErrorKind::NotAFrame),
            (AuditFrameKind::Record | AuditFrameKind::Head, None) => Err(AuditLogErrorKind::NotAnAuditLog),
        };
        done.map_err(|kind| self.error_at_position(kind))
    }

    fn process_start_frame(&mut self, frame: &AuditFrame<'_>) -> Result<(), AuditLogErrorKind> {
        let start: AuditLogPosition = decode_body(frame.body)?;
        check_frame_hash(frame, &start.hash)?;

        match self.position {
            None => (self.first, self.start_position) = (start.next, Some(start)),
            Some(position) if (position.next, position.hash) != (start.next, start.hash) => {
                return Err(AuditLogErrorKind::Gap);
            }
            // A node joins a cluster once, and never moves to another.
            Some(position)
                if position.node != start.node || (position.lineage.is_some() && position.lineage != start.lineage) =>
            {
                return Err(AuditLogErrorKind::Foreign);
            }
            Some(_) => {}
        }

        if self.lineage.is_some() && start.lineage.is_some() && self.lineage != start.lineage {
            return Err(AuditLogErrorKind::Foreign);
        }
        let nothing_before = start.hash == Digest([0; 32]);
        if start.next == 0 || (start.next == 1) != nothing_before {
            return Err(AuditLogErrorKind::NotAnAuditLog);
        }

        self.position = Some(start);
        self.file.begun = true;
        Ok(())
    }

    fn process_record_frame(
        &mut self,
        frame: &AuditFrame<'_>,
        position: AuditLogPosition,
        each: &mut dyn FnMut(AuditRecord),
    ) -> Result<(), AuditLogErrorKind> {
        let record: AuditRecord = decode_body(frame.body)?;
        if record.number != position.next {
            return Err(AuditLogErrorKind::Gap);
        }
        check_frame_hash(frame, &position.hash)?;
        if record.node != position.node {
            return Err(AuditLogErrorKind::Foreign);
        }

        let next = position.next.checked_add(1).ok_or(AuditLogErrorKind::Gap)?;
        self.position = Some(AuditLogPosition { next, hash: frame.hash, ..position });
        self.records += 1;
        if self.sought_number == Some(record.number) {
            self.sought_hash = Some(frame.hash);
        }
        each(record);
        Ok(())
    }

    fn process_head_frame(
        &mut self,
        frame: &AuditFrame<'_>,
        position: AuditLogPosition,
    ) -> Result<(), AuditLogErrorKind> {
        let signed: SignedHead = decode_body(frame.body)?;
        check_frame_hash(frame, &position.hash)?;
        if !signed.is_signed_by(&self.key) {
            return Err(AuditLogErrorKind::Forged);
        }

        let head = &signed.head;
        if head.node != position.node || head.lineage != position.lineage {
            return Err(AuditLogErrorKind::Foreign);
        }
        if head.number != position.next - 1 || head.hash != position.hash {
            return Err(AuditLogErrorKind::Contradicted);
        }

        self.head = Some(signed);
        self.heads += 1;
        Ok(())
    }
}

/// Verifies an audit log that consists of one file, given in chunks of any size. An incomplete last frame is not an error: see
/// [`AuditLogSummary::torn`].
pub fn verify_audit_log<C: AsRef<[u8]>>(
    chunks: impl IntoIterator<Item = C>,
    key: &VerifyingKey,
    lineage: Option<Lineage>,
) -> Result<AuditLogSummary, AuditLogError> {
    let mut reader = AuditLogReader::new(*key, lineage);
    for chunk in chunks {
        reader.feed(chunk.as_ref(), &mut |_| {})?;
    }
    Ok(reader.finish())
}

fn parse_frame_header(head: &[u8; FRAME_HEADER_BYTES]) -> Option<(AuditFrameKind, usize)> {
    let [kind, l0, l1, l2, l3, c0, c1, c2, c3] = *head;
    let length = u32::from_be_bytes([l0, l1, l2, l3]);
    let complement = u32::from_be_bytes([c0, c1, c2, c3]);

    if complement != !length || length as usize > BODY_BYTES_MAX {
        return None;
    }
    Some((AuditFrameKind::from_u8(kind)?, length as usize))
}

fn decode_body<T: Canonical>(body: &[u8]) -> Result<T, AuditLogErrorKind> {
    T::from_bytes(body).map_err(AuditLogErrorKind::Unreadable)
}

fn check_frame_hash(frame: &AuditFrame<'_>, previous_hash: &Digest) -> Result<(), AuditLogErrorKind> {
    let hash = frame_hash(frame.kind, previous_hash, frame.body);
    if hash == frame.hash { Ok(()) } else { Err(AuditLogErrorKind::Changed) }
}
