//! The layout of a summary file: a signed header and four sections. The header holds the hash of each section. A search reads and checks
//! only the sections that it needs.

use claviger_core::audit::AuditLogPosition;
use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::crypto::{self, SigningKey};
use claviger_core::name::{Digest, Signature, VerifyingKey};
use claviger_core::time::UnixMs;
use claviger_env::disk::{AppendFile, DiskFailed};
use std::sync::Arc;

/// Format version of a summary. A node rebuilds any summary that has a different version, so a future version needs no code to read
/// this version.
const FORMAT: u16 = 1;
const SIGNATURE_DOMAIN: &[u8] = b"claviger/v1/audit-summary\0";
/// Upper bound on the size of a header and its signature, in bytes.
pub(super) const HEADER_BYTES_MAX: usize = 512;
const FRAME_HASH_BYTES: usize = 32;

/// The sections, in the order in which the file stores them.
#[derive(Clone, Copy)]
pub(super) enum Section {
    CallTerms,
    TagTerms,
    Blocks,
    MergedRecords,
}

pub(super) type Sections = [Vec<u8>; 4];

/// The summary is missing, unreadable or changed, or it describes another file.
pub(super) struct Unusable;

impl From<Malformed> for Unusable {
    fn from(_: Malformed) -> Self {
        Unusable
    }
}

impl From<DiskFailed> for Unusable {
    fn from(_: DiskFailed) -> Self {
        Unusable
    }
}

/// Identifies the contents of an audit file. The hash of its last frame depends on every record before that frame.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct FileIdentity {
    number: u64,
    pub bytes: u64,
    last_frame_hash: Digest,
}

impl FileIdentity {
    pub fn read(number: u64, file: &dyn AppendFile) -> Result<FileIdentity, DiskFailed> {
        let bytes = file.len()?;
        let hash = file.read_at(bytes.saturating_sub(FRAME_HASH_BYTES as u64), FRAME_HASH_BYTES)?;
        Ok(FileIdentity { number, bytes, last_frame_hash: Digest(hash.try_into().unwrap_or_default()) })
    }
}

/// The earliest and the latest time of some records.
#[derive(Clone, Copy)]
pub(super) struct TimeSpan {
    pub earliest: UnixMs,
    pub latest: UnixMs,
}

impl TimeSpan {
    pub const EMPTY: TimeSpan = TimeSpan { earliest: UnixMs(u64::MAX), latest: UnixMs(0) };

    pub fn include(&mut self, time: UnixMs) {
        self.earliest = self.earliest.min(time);
        self.latest = self.latest.max(time);
    }

    fn write(&self, w: &mut Writer) {
        w.u64(self.earliest.0).u64(self.latest.0);
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(TimeSpan { earliest: UnixMs::read(r)?, latest: UnixMs::read(r)? })
    }
}

/// Consecutive frames of an audit file. A block begins where the block before it ends.
pub(super) struct Block {
    pub end_byte: u64,
    /// The state of the hash chain at the end of the block: the number of the next record, and the hash of the block's last record.
    pub end_of_chain: (u64, Digest),
    pub times: TimeSpan,
}

impl Canonical for Block {
    fn write(&self, w: &mut Writer) {
        let (next, hash) = &self.end_of_chain;
        w.u64(self.end_byte).u64(*next).raw(&hash.0);
        self.times.write(w);
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Block { end_byte: r.u64()?, end_of_chain: (r.u64()?, Digest::read(r)?), times: TimeSpan::read(r)? })
    }
}

pub(super) struct Header {
    pub audit_file: FileIdentity,
    pub first_record: u64,
    pub end_position: AuditLogPosition,
    pub block_count: usize,
    pub times: TimeSpan,
    /// The period of the merged records, or 0 if the summary has none.
    pub period_ms: u64,
}

impl Canonical for Header {
    fn write(&self, w: &mut Writer) {
        let FileIdentity { number, bytes, last_frame_hash } = self.audit_file;
        w.u16(FORMAT).u64(number).u64(bytes).raw(&last_frame_hash.0).u64(self.first_record);
        self.end_position.write(w);
        self.times.write(w.u32(self.block_count as u32).u64(self.period_ms));
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("an audit summary has an unknown format"));
        }
        Ok(Header {
            audit_file: FileIdentity { number: r.u64()?, bytes: r.u64()?, last_frame_hash: Digest::read(r)? },
            first_record: r.u64()?,
            end_position: AuditLogPosition::read(r)?,
            block_count: r.u32()? as usize,
            period_ms: r.u64()?,
            times: TimeSpan::read(r)?,
        })
    }
}

pub(super) fn encode_summary(header: &Header, sections: &Sections, key: &SigningKey) -> Vec<u8> {
    let mut signed = Writer::default();
    header.write(&mut signed);
    for section in sections {
        signed.u32(section.len() as u32).raw(&crypto::sha256(&[section]).0);
    }
    let signature = crypto::sign(key, &[SIGNATURE_DOMAIN, signed.as_slice()].concat());

    let mut w = Writer::default();
    signature.write(w.len_prefixed(signed.as_slice()));
    for section in sections {
        w.raw(section);
    }
    w.into_bytes()
}

/// Where a section is in the summary file, and its hash.
#[derive(Clone, Copy)]
struct SectionEntry {
    offset: u64,
    length: usize,
    hash: Digest,
}

/// A summary whose header the node has signed.
pub(super) struct SummaryFile {
    file: Arc<dyn AppendFile>,
    pub header: Header,
    sections: Vec<SectionEntry>,
    pub bytes_read: usize,
}

impl SummaryFile {
    pub fn open(file: Arc<dyn AppendFile>, audit_file: FileIdentity, key: &VerifyingKey) -> Result<Self, Unusable> {
        let beginning = file.read_at(0, HEADER_BYTES_MAX)?;
        let mut r = Reader::new(&beginning);
        let signed = r.len_prefixed(HEADER_BYTES_MAX)?;
        let signature = Signature::read(&mut r)?;
        if !crypto::verify(key, &[SIGNATURE_DOMAIN, signed].concat(), &signature) {
            return Err(Unusable);
        }

        let mut offset = (size_of::<u32>() + signed.len() + signature.0.len()) as u64;
        let mut r = Reader::new(signed);
        let header = Header::read(&mut r)?;
        let mut sections = Vec::new();
        while r.expect_end().is_err() {
            let length = r.u32()?;
            sections.push(SectionEntry { offset, length: length as usize, hash: Digest::read(&mut r)? });
            offset += u64::from(length);
        }

        if header.audit_file != audit_file || offset != file.len()? {
            return Err(Unusable);
        }
        Ok(SummaryFile { file, header, sections, bytes_read: 0 })
    }

    pub fn section_bytes(&self, section: Section) -> usize {
        self.sections.get(section as usize).map_or(0, |entry| entry.length)
    }

    pub fn read_section(&mut self, section: Section) -> Result<Vec<u8>, Unusable> {
        let SectionEntry { offset, length, hash } = *self.sections.get(section as usize).ok_or(Unusable)?;
        let bytes = self.file.read_at(offset, length)?;
        self.bytes_read += length;
        if crypto::sha256(&[&bytes]) == hash { Ok(bytes) } else { Err(Unusable) }
    }
}
