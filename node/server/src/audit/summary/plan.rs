//! Uses a summary to decide which frames of an audit file a query must read.

use super::file::{Block, Header, Section, SummaryFile, TimeSpan, Unusable};
use super::index::{TermTable, conditions_of, find_blocks};
use crate::audit::merge::decode_merged_records;
use crate::audit::query::{RecordQuery, ResultPage};
use crate::audit::scan::{FrameRange, ResumePoint};
use claviger_core::audit::{AuditLogPosition, AuditRecord, RecordFilter};
use claviger_core::codec::Reader;

/// Returns the frames after `from` that can match. If the summary's merged records answer the query, adds those records to the page and
/// returns no frames. Adds nothing to the page on failure.
pub(super) fn find_ranges(
    summary: &mut SummaryFile,
    from: ResumePoint,
    page: &mut ResultPage<'_>,
) -> Result<Vec<FrameRange>, Unusable> {
    let query = page.query;
    let times = summary.header.times;
    if !overlaps(query.filter, times) {
        return Ok(Vec::new());
    }

    let Header { audit_file, end_position, block_count, period_ms, first_record, .. } = summary.header;
    let conditions = conditions_of(&query);
    let is_within_times = contains(query.filter, times);

    let mut wanted = vec![true; block_count];
    for (table, terms) in &conditions {
        let section = if *table == TermTable::Calls { Section::CallTerms } else { Section::TagTerms };
        let found = find_blocks(&summary.read_section(section)?, terms, block_count)?;
        for (wanted, found) in wanted.iter_mut().zip(found) {
            *wanted &= found;
        }
        if !wanted.contains(&true) {
            return Ok(Vec::new());
        }
    }

    let wanted_count = wanted.iter().filter(|is_wanted| **is_wanted).count();
    let wanted_bytes = audit_file.bytes * wanted_count as u64 / block_count.max(1) as u64;

    // Merged records can be used only if the query covers the whole file. They summarize all of the file, and each keeps only the time
    // of its last record.
    let (from_position, _) = from;
    let may_use_merged = period_ms > 0 && is_within_times && from_position.next == first_record;
    if may_use_merged && wanted_bytes > summary.section_bytes(Section::MergedRecords) as u64 {
        let can_answer = fits_periods(&query, &summary.header);
        // With several conditions, the merged records can prove that nothing matches. The block index often cannot: a busy key and a
        // busy caller appear in every block, even if that caller never uses that key.
        if can_answer || conditions.len() > 1 {
            let matches = read_merged_matches(summary, &query)?;
            if matches.is_empty() || (can_answer && page.try_add_all(matches)) {
                return Ok(Vec::new());
            }
        }
    }

    if wanted_count == block_count && is_within_times {
        return Ok(vec![FrameRange { from, end_byte: audit_file.bytes, end_position: Some(end_position) }]);
    }

    let blocks: Vec<Block> = Reader::new(&summary.read_section(Section::Blocks)?).list(block_count)?;
    let wanted =
        blocks.iter().zip(wanted).map(|(block, wanted)| (block, wanted && overlaps(query.filter, block.times)));
    Ok(join_blocks(wanted, from, end_position))
}

fn read_merged_matches(summary: &mut SummaryFile, query: &RecordQuery<'_>) -> Result<Vec<AuditRecord>, Unusable> {
    let records = decode_merged_records(&summary.read_section(Section::MergedRecords)?)?;
    Ok(records.into_iter().filter_map(|record| query.select(record)).collect())
}

/// Returns true if each merged record of the summary lies within one period of the query.
fn fits_periods(query: &RecordQuery<'_>, Header { period_ms, times, .. }: &Header) -> bool {
    query.merge_period_ms.is_some_and(|wanted_ms| {
        wanted_ms.get().is_multiple_of(*period_ms) || times.earliest.0 / wanted_ms == times.latest.0 / wanted_ms
    })
}

/// Joins neighbouring blocks that are wanted, and leaves out everything before `from`.
fn join_blocks<'a>(
    blocks: impl Iterator<Item = (&'a Block, bool)>,
    from: ResumePoint,
    end_of_file: AuditLogPosition,
) -> Vec<FrameRange> {
    let (_, from_byte) = from;
    let mut ranges: Vec<FrameRange> = Vec::new();
    let mut start = from;

    for (block, is_wanted) in blocks.filter(|(block, _)| block.end_byte > from_byte) {
        let (next, hash) = block.end_of_chain;
        let end = AuditLogPosition { next, hash, ..end_of_file };
        if is_wanted {
            let (_, start_byte) = start;
            let joined = ranges.pop_if(|range| range.end_byte == start_byte);
            let from = joined.map_or(start, |range| range.from);
            ranges.push(FrameRange { from, end_byte: block.end_byte, end_position: Some(end) });
        }
        start = (end, block.end_byte);
    }
    ranges
}

fn overlaps(filter: &RecordFilter, times: TimeSpan) -> bool {
    filter.since.is_none_or(|since| times.latest >= since) && filter.until.is_none_or(|until| times.earliest < until)
}

fn contains(filter: &RecordFilter, times: TimeSpan) -> bool {
    filter.since.is_none_or(|since| times.earliest >= since) && filter.until.is_none_or(|until| times.latest < until)
}
