//! Reads an audit log in chunks, and verifies its hash chain and signed heads.

use super::AuditRecord;
use super::log_file::{
    BODY_BYTES_MAX, FRAME_HASH_BYTES, FRAME_HEAD_BYTES, FrameKind, Position, SignedHead, frame_hash,
};
use crate::codec::Canonical;
use crate::name::{Digest, Lineage, VerifyingKey};
use std::fmt;

/// Smallest unit that a disk writes as a whole, in bytes.
const SECTOR_BYTES: usize = 512;

/// Where and why an audit log is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditLogBroken {
    /// Number of the audit record that was expected.
    pub page: u64,
    /// Offset in the file of the frame that is damaged, in bytes.
    pub byte: u64,
    pub why: AuditLogWhy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditLogWhy {
    /// The file does not begin with a start frame.
    NotAnAuditLog,
    /// There is no frame at this offset.
    NotAFrame,
    /// The frame does not match its hash, or does not follow the audit record before it.
    Changed,
    Unreadable,
    /// A record is missing, or is there twice.
    Gap,
    /// The record is of another node or another cluster.
    Foreign,
    /// The head is not signed by this node's key.
    Forged,
    /// The signed head does not match the audit records.
    Contradicted,
    /// A file is cut off, but another file follows it.
    TornInside,
}

impl fmt::Display for AuditLogBroken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the audit book is damaged at record {} (byte {} of its file): ", self.page, self.byte)?;
        f.write_str(match self.why {
            AuditLogWhy::NotAnAuditLog => "the file is not an audit file",
            AuditLogWhy::NotAFrame => "there is no record there",
            AuditLogWhy::Changed => "the record was changed, or does not follow the one before",
            AuditLogWhy::Unreadable => "the record cannot be read",
            AuditLogWhy::Gap => "a record is missing, or is there twice",
            AuditLogWhy::Foreign => "it is of another node or cluster",
            AuditLogWhy::Forged => "the head is not signed by this node's key",
            AuditLogWhy::Contradicted => "the signed head does not match the records",
            AuditLogWhy::TornInside => "a file is cut off, but another one follows",
        })
    }
}

impl std::error::Error for AuditLogBroken {}

/// The result of reading an audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditLogSummary {
    /// The end of the audit log. None if there was not even a whole start frame.
    pub position: Option<Position>,
    /// Number of the first audit record. Above 1 if older files were left out.
    pub first: u64,
    /// Number of audit records read.
    pub pages: u64,
    /// The last signed head. Records after it are hash-chained, but not signed yet.
    pub head: Option<SignedHead>,
    /// Number of signed heads read.
    pub heads: u64,
    /// The position at the beginning of the first file.
    pub begins: Option<Position>,
    /// Bytes of whole frames in the last file. Cut a torn file to this length before you append to it.
    pub whole_bytes: u64,
    /// True if the last file ends inside a frame or in zeroes, as a crash may leave it.
    pub torn: bool,
    /// Hash of the record given to [`AuditLogReader::seeking`], if it was read.
    pub found: Option<Digest>,
}

/// Reads the files of one audit log in order.
pub struct AuditLogReader {
    key: VerifyingKey,
    lineage: Option<Lineage>,
    at: Option<Position>,
    first: u64,
    pages: u64,
    head: Option<SignedHead>,
    heads: u64,
    begins: Option<Position>,
    sought: Option<u64>,
    found: Option<Digest>,
    file: File,
}

#[derive(Default)]
struct File {
    begun: bool,
    rest: Vec<u8>,
    whole_bytes: u64,
    zeroes: bool,
}

struct Frame<'a> {
    kind: FrameKind,
    body: &'a [u8],
    hash: Digest,
    bytes: usize,
}

impl AuditLogReader {
    /// `key` must have signed the heads. If there is a `lineage`, the audit log must be of that cluster.
    pub fn new(key: VerifyingKey, lineage: Option<Lineage>) -> Self {
        AuditLogReader {
            key,
            lineage,
            at: None,
            first: 1,
            pages: 0,
            head: None,
            heads: 0,
            begins: None,
            sought: None,
            found: None,
            file: File::default(),
        }
    }

    /// Continues inside a file, from where another reader stopped ([`AuditLogReader::place`]).
    pub fn resume(key: VerifyingKey, (at, byte): (Position, u64)) -> Self {
        let file = File { begun: true, whole_bytes: byte, ..File::default() };
        AuditLogReader { at: Some(at), first: at.next, file, ..AuditLogReader::new(key, None) }
    }

    /// The position in the log, and the bytes of whole frames in this file. None before the first frame.
    pub fn place(&self) -> Option<(Position, u64)> {
        self.at.filter(|_| self.file.begun).map(|at| (at, self.file.whole_bytes))
    }

    /// Makes the reader report the hash of the audit record with this number, in [`AuditLogSummary::sought_hash`].
    pub fn seeking(self, number: u64) -> Self {
        AuditLogReader { sought: Some(number), ..self }
    }

    /// Reads the next bytes, and passes every whole audit record to `each`, in order.
    ///
    /// # Errors
    /// The audit log is damaged. Records that were passed to `each` before are intact.
    pub fn feed(&mut self, chunk: &[u8], each: &mut dyn FnMut(AuditRecord)) -> Result<(), AuditLogBroken> {
        let mut bytes = std::mem::take(&mut self.file.rest);
        bytes.extend_from_slice(chunk);
        let mut left = &bytes[..];
        loop {
            match self.next(left, each) {
                Ok(0) => break,
                Ok(whole) => {
                    left = &left[whole..];
                    self.file.whole_bytes += whole as u64;
                }
                Err(_) if self.fades(left) => {
                    self.file.zeroes = true;
                    break;
                }
                Err(broken) => return Err(broken),
            }
        }
        self.file.rest = if self.file.zeroes { Vec::new() } else { left.to_vec() };
        Ok(())
    }

    /// Ends this file and begins the next.
    ///
    /// # Errors
    /// `TornInside`.
    pub fn next_file(&mut self) -> Result<(), AuditLogBroken> {
        if self.torn() || !self.file.begun {
            return Err(self.broken(AuditLogWhy::TornInside));
        }
        self.file = File::default();
        Ok(())
    }

    pub fn finish(self) -> AuditLogSummary {
        AuditLogSummary {
            position: self.at,
            first: self.first,
            pages: self.pages,
            head: self.head,
            heads: self.heads,
            begins: self.begins,
            whole_bytes: self.file.whole_bytes,
            torn: self.torn(),
            found: self.found,
        }
    }

    fn torn(&self) -> bool {
        self.file.zeroes || !self.file.rest.is_empty()
    }

    fn broken(&self, why: AuditLogWhy) -> AuditLogBroken {
        AuditLogBroken { page: self.at.map_or(1, |at| at.next), byte: self.file.whole_bytes, why }
    }

    /// Reads one frame, and returns its length. 0 if it is not complete yet.
    fn next(&mut self, bytes: &[u8], each: &mut dyn FnMut(AuditRecord)) -> Result<usize, AuditLogBroken> {
        let Some(frame) = self.frame(bytes)? else { return Ok(0) };
        self.follow(&frame, each)?;
        Ok(frame.bytes)
    }

    /// True if a damaged frame turns into zeroes at the beginning of a sector and only zeroes follow. A crash may leave a
    /// file with its new length, but without all of its data.
    fn fades(&self, bytes: &[u8]) -> bool {
        let head = bytes.first_chunk().and_then(frame_head);
        let frame = head.map_or(FRAME_HEAD_BYTES, |(_, length)| FRAME_HEAD_BYTES + length + FRAME_HASH_BYTES);
        let sector = SECTOR_BYTES - self.file.whole_bytes as usize % SECTOR_BYTES;
        let rest = bytes.get(sector..).unwrap_or_default();
        sector < frame && !rest.is_empty() && rest.iter().all(|byte| *byte == 0)
    }

    /// Splits the next frame into its fields, if it is complete. Zeroes up to the end of the file are what a crash may
    /// leave.
    fn frame<'b>(&mut self, bytes: &'b [u8]) -> Result<Option<Frame<'b>>, AuditLogBroken> {
        if self.file.zeroes || (bytes.len() >= FRAME_HEAD_BYTES && bytes[..FRAME_HEAD_BYTES] == [0; FRAME_HEAD_BYTES]) {
            self.file.zeroes = true;
            let zeroes = bytes.iter().all(|b| *b == 0);
            return if zeroes { Ok(None) } else { Err(self.broken(AuditLogWhy::NotAFrame)) };
        }
        let Some((head, rest)) = bytes.split_first_chunk::<FRAME_HEAD_BYTES>() else { return Ok(None) };
        let (kind, length) = frame_head(head).ok_or_else(|| self.broken(AuditLogWhy::NotAFrame))?;
        let Some((body, rest)) = rest.split_at_checked(length) else { return Ok(None) };
        let Some(hash) = rest.first_chunk::<FRAME_HASH_BYTES>() else { return Ok(None) };
        let bytes = FRAME_HEAD_BYTES + length + FRAME_HASH_BYTES;
        Ok(Some(Frame { kind, body, hash: Digest(*hash), bytes }))
    }

    fn follow(&mut self, frame: &Frame<'_>, each: &mut dyn FnMut(AuditRecord)) -> Result<(), AuditLogBroken> {
        let done = match (frame.kind, self.at.filter(|_| self.file.begun)) {
            (FrameKind::Start, None) => self.start(frame),
            (FrameKind::Page, Some(at)) => self.page(frame, at, each),
            (FrameKind::Head, Some(at)) => self.signed(frame, at),
            (FrameKind::Start, Some(_)) => Err(AuditLogWhy::NotAFrame),
            (FrameKind::Page | FrameKind::Head, None) => Err(AuditLogWhy::NotAnAuditLog),
        };
        done.map_err(|why| self.broken(why))
    }

    fn start(&mut self, frame: &Frame<'_>) -> Result<(), AuditLogWhy> {
        let start: Position = read(frame.body)?;
        check(frame, &start.hash)?;
        match self.at {
            None => (self.first, self.begins) = (start.next, Some(start)),
            Some(at) if (at.next, at.hash) != (start.next, start.hash) => return Err(AuditLogWhy::Gap),
            // A node joins a cluster once, and never moves to another.
            Some(at) if at.node != start.node || (at.lineage.is_some() && at.lineage != start.lineage) => {
                return Err(AuditLogWhy::Foreign);
            }
            Some(_) => {}
        }
        if self.lineage.is_some() && start.lineage.is_some() && self.lineage != start.lineage {
            return Err(AuditLogWhy::Foreign);
        }
        let nothing_before = start.hash == Digest([0; 32]);
        if start.next == 0 || (start.next == 1) != nothing_before {
            return Err(AuditLogWhy::NotAnAuditLog);
        }
        self.at = Some(start);
        self.file.begun = true;
        Ok(())
    }

    fn page(&mut self, frame: &Frame<'_>, at: Position, each: &mut dyn FnMut(AuditRecord)) -> Result<(), AuditLogWhy> {
        let page: AuditRecord = read(frame.body)?;
        if page.number != at.next {
            return Err(AuditLogWhy::Gap);
        }
        check(frame, &at.hash)?;
        if page.node != at.node {
            return Err(AuditLogWhy::Foreign);
        }
        let next = at.next.checked_add(1).ok_or(AuditLogWhy::Gap)?;
        self.at = Some(Position { next, hash: frame.hash, ..at });
        self.pages += 1;
        if self.sought == Some(page.number) {
            self.found = Some(frame.hash);
        }
        each(page);
        Ok(())
    }

    fn signed(&mut self, frame: &Frame<'_>, at: Position) -> Result<(), AuditLogWhy> {
        let signed: SignedHead = read(frame.body)?;
        check(frame, &at.hash)?;
        if !signed.verify(&self.key) {
            return Err(AuditLogWhy::Forged);
        }
        let head = &signed.head;
        if head.node != at.node || head.lineage != at.lineage {
            return Err(AuditLogWhy::Foreign);
        }
        if head.number != at.next - 1 || head.hash != at.hash {
            return Err(AuditLogWhy::Contradicted);
        }
        self.head = Some(signed);
        self.heads += 1;
        Ok(())
    }
}

/// Verifies an audit log that is one file, given in chunks of any size. A torn end is not an error, see
/// [`AuditLogSummary::torn`].
pub fn verify_audit_log<C: AsRef<[u8]>>(
    chunks: impl IntoIterator<Item = C>,
    key: &VerifyingKey,
    lineage: Option<Lineage>,
) -> Result<AuditLogSummary, AuditLogBroken> {
    let mut reader = AuditLogReader::new(*key, lineage);
    for chunk in chunks {
        reader.feed(chunk.as_ref(), &mut |_| {})?;
    }
    Ok(reader.finish())
}

fn frame_head(head: &[u8; FRAME_HEAD_BYTES]) -> Option<(FrameKind, usize)> {
    let [kind, l0, l1, l2, l3, c0, c1, c2, c3] = *head;
    let (length, complement) = (u32::from_be_bytes([l0, l1, l2, l3]), u32::from_be_bytes([c0, c1, c2, c3]));
    let good = complement == !length && length as usize <= BODY_BYTES_MAX;
    Some((FrameKind::from_u8(kind)?, length as usize)).filter(|_| good)
}

fn read<T: Canonical>(body: &[u8]) -> Result<T, AuditLogWhy> {
    T::from_bytes(body).map_err(|_| AuditLogWhy::Unreadable)
}

fn check(frame: &Frame<'_>, before: &Digest) -> Result<(), AuditLogWhy> {
    let hash = frame_hash(frame.kind, before, frame.body);
    if hash == frame.hash { Ok(()) } else { Err(AuditLogWhy::Changed) }
}
