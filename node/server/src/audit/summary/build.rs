//! Computes the summary of a finished audit file, and verifies the file while it reads it.

use super::SummaryLimits;
use super::file::{Block, FileIdentity, HEADER_BYTES_MAX, Header, Sections, TimeSpan};
use super::index::{BLOCKS_MAX, IndexBuilder, TermTable};
use crate::audit::AuditLogFailed;
use crate::audit::merge::MergedRecords;
use crate::audit::scan::{damage_at, read_start_frame};
use claviger_core::audit::{AuditLogErrorKind, AuditLogReader, AuditRecord};
use claviger_core::codec::Writer;
use claviger_core::mutation;
use claviger_core::name::VerifyingKey;
use claviger_env::disk::{AppendFile, DiskFailed};
use std::num::NonZeroU64;

/// The period lengths that merged records may use. Each length is a multiple of the previous length. The lengths match the time steps
/// of the console's charts. The longest is one hour, because the search for unusual use needs that period.
const PERIODS_MS: [NonZeroU64; 5] = [minutes(1), minutes(5), minutes(15), minutes(30), minutes(60)];
/// A summary uses the shortest period length that divides its file into no more than this many periods. So in a chart of 60 bars, at
/// most eight files have a period that is longer than one bar.
const PERIODS_IN_FILE_MAX: u64 = 8;
/// Minimum size of a merged record in a summary.
const MERGED_RECORD_BYTES_MIN: u64 = 34;

const fn minutes(count: u64) -> NonZeroU64 {
    NonZeroU64::new(count * 60_000).expect("a period is not empty")
}

pub(super) fn summarize_file(
    number: u64,
    file: &dyn AppendFile,
    limits: SummaryLimits,
    key: VerifyingKey,
) -> Result<(Header, Sections), AuditLogFailed> {
    let audit_file = FileIdentity::read(number, file)?;
    let too_short = || DiskFailed { operation: "reading a file", cause: "the file is shorter than expected".into() };
    let start = read_start_frame(file, None, key)?.ok_or_else(too_short)?;
    let (start_position, start_byte) = start;
    let block_bytes = limits.block_bytes.max(audit_file.bytes.div_ceil(BLOCKS_MAX));
    let bytes_max = audit_file.bytes * limits.percent_of_file_max / 100;

    let mut reader = AuditLogReader::resume(key, start);
    let mut end = start;
    let mut index = IndexBuilder::default();
    let mut blocks = Vec::new();
    let mut file_times = TimeSpan::EMPTY;
    let mut merged = Some(MergedRecords::new(PERIODS_MS[0]));

    for byte in (start_byte..audit_file.bytes).step_by(block_bytes as usize) {
        let mut times = TimeSpan::EMPTY;
        let mut add_record = |record: AuditRecord| {
            times.include(record.time);
            file_times.include(record.time);
            index.add(&record, if mutation!(SummaryIndexWrong) { 0 } else { blocks.len() as u16 });
            if let Some(merged) = &mut merged {
                merged.add(record);
            }
        };
        reader.feed(&file.read_at(byte, block_bytes as usize)?, &mut add_record).map_err(AuditLogFailed::Broken)?;

        end = reader.resume_point().unwrap_or(end);
        let (position, end_byte) = end;
        blocks.push(Block { end_byte, end_of_chain: (position.next, position.hash), times });

        merged = merged.and_then(|merged| {
            let span_ms = file_times.latest.ms_since(file_times.earliest);
            let merged = lengthen_period_while(merged, |merged| span_ms / merged.period_ms() >= PERIODS_IN_FILE_MAX);
            shrink_to_fit(merged, |merged| merged.len() as u64 * MERGED_RECORD_BYTES_MIN <= bytes_max)
        });
    }

    let (end_position, end_byte) = end;
    if end_byte != audit_file.bytes {
        return Err(damage_at(end, AuditLogErrorKind::TornInside));
    }

    let mut block_table = Writer::default();
    block_table.list(&blocks);
    let mut sections =
        [index.encode(TermTable::Calls), index.encode(TermTable::Tags), block_table.into_bytes(), Vec::new()];

    let used_bytes = HEADER_BYTES_MAX + sections.iter().map(Vec::len).sum::<usize>();
    let fits = |merged: &MergedRecords| (used_bytes + merged.encode().len()) as u64 <= bytes_max;
    let mut period_ms = 0;
    if let Some(merged) = merged.and_then(|merged| shrink_to_fit(merged, fits)) {
        let [.., last_section] = &mut sections;
        *last_section = merged.encode();
        period_ms = merged.period_ms().get();
    }

    let header = Header {
        audit_file,
        first_record: start_position.next,
        end_position,
        block_count: blocks.len(),
        times: file_times,
        period_ms,
    };
    Ok((header, sections))
}

/// Returns None if the records do not fit even with the longest period. In that case few records are alike, so merging gains little.
fn shrink_to_fit(merged: MergedRecords, fits: impl Fn(&MergedRecords) -> bool) -> Option<MergedRecords> {
    Some(lengthen_period_while(merged, |merged| !fits(merged))).filter(fits)
}

fn lengthen_period_while(mut merged: MergedRecords, is_too_short: impl Fn(&MergedRecords) -> bool) -> MergedRecords {
    for period_ms in PERIODS_MS {
        if period_ms > merged.period_ms() && is_too_short(&merged) {
            merged.lengthen_period(period_ms);
        }
    }
    merged
}
