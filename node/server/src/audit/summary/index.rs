//! The index of a summary: which blocks of an audit file mention each key, caller, tenant and operation, and which have refusals.

use crate::audit::query::RecordQuery;
use claviger_core::audit::{AuditRecord, ResourceTag};
use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::crypto::sha256;
use claviger_core::policy::Operation;
use claviger_core::record::TenantTag;
use claviger_core::spiffe::SpiffeId;
use std::collections::BTreeMap;

/// Block numbers have 15 bits.
pub(super) const BLOCKS_MAX: u64 = 1 << 15;
/// Marks an entry as the last block of a run. The previous entry is the first block of the run.
const RUN_END: u16 = 1 << 15;

/// A short hash of a search term, such as a key or a caller. A collision is harmless: it only makes a search read more blocks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Term(u32);

impl Term {
    const REFUSED: Term = Term(0);

    fn of_operation(operation: Operation) -> Term {
        Term(u32::from(operation as u16) + 1)
    }

    fn of_caller(caller: &SpiffeId) -> Term {
        Term::of_hash(&sha256(&[&caller.to_bytes()]).0)
    }

    fn of_tenant(tenant: &TenantTag) -> Term {
        Term::of_hash(&tenant.0)
    }

    fn of_tag(tag: &ResourceTag) -> Term {
        Term::of_hash(&tag.tag)
    }

    fn of_hash(hash: &[u8]) -> Term {
        Term(u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]))
    }
}

/// Tags have their own table, because there can be very many tags, and most searches do not need them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TermTable {
    Calls,
    Tags,
}

/// Converts the conditions of a query, except its time range, to lists of terms. A matching record mentions at least one term from each
/// list.
pub(super) fn conditions_of(query: &RecordQuery<'_>) -> Vec<(TermTable, Vec<Term>)> {
    let filter = query.filter;
    let operations = Vec::from_iter(filter.operations.iter().copied().map(Term::of_operation));
    let conditions = [
        filter.refused.then(|| (TermTable::Calls, vec![Term::REFUSED])),
        (!operations.is_empty()).then_some((TermTable::Calls, operations)),
        filter.caller.as_ref().map(|caller| (TermTable::Calls, vec![Term::of_caller(caller)])),
        query.tenant.as_ref().map(|tenant| (TermTable::Calls, vec![Term::of_tenant(tenant)])),
        filter.tags.as_ref().map(|tags| (TermTable::Tags, tags.iter().map(Term::of_tag).collect())),
    ];
    conditions.into_iter().flatten().collect()
}

/// Returns, for each of the `block_count` blocks, whether the block mentions one of the terms.
pub(super) fn find_blocks(table: &[u8], terms: &[Term], block_count: usize) -> Result<Vec<bool>, Malformed> {
    let mut r = Reader::new(table);
    let mut found = vec![false; block_count];

    while r.expect_end().is_err() {
        let term = Term(r.u32()?);
        let entry_count = usize::from(r.u16()?);
        let entries = r.raw(size_of::<u16>() * entry_count)?;
        if !terms.contains(&term) {
            continue;
        }

        let mut previous = 0;
        for entry in entries.as_chunks().0.iter().copied().map(u16::from_be_bytes) {
            let last = usize::from(entry & !RUN_END);
            let first = if entry & RUN_END == 0 { last } else { previous };
            found.get_mut(first..=last).ok_or(Malformed::Oversize)?.fill(true);
            previous = last;
        }
    }
    Ok(found)
}

#[derive(Default)]
pub(super) struct IndexBuilder {
    calls: TableBuilder,
    tags: TableBuilder,
    /// A cache that avoids hashing the caller again for each record.
    caller_terms: BTreeMap<SpiffeId, Term>,
}

impl IndexBuilder {
    /// Adds the terms of a record to the index. Calls must come in ascending order of `block`.
    pub fn add(&mut self, record: &AuditRecord, block: u16) {
        let caller = record.caller.as_ref().map(|caller| match self.caller_terms.get(caller) {
            Some(term) => *term,
            None => *self.caller_terms.entry(caller.clone()).or_insert(Term::of_caller(caller)),
        });
        let refused = record.outcome.is_refusal().then_some(Term::REFUSED);
        let tenants = record.details.tenants.iter().flatten().map(Term::of_tenant);

        for term in [caller, refused, record.operation.map(Term::of_operation)].into_iter().flatten().chain(tenants) {
            self.calls.add(term, block);
        }
        for tag in record.resource.iter().chain(&record.destination) {
            self.tags.add(Term::of_tag(tag), block);
        }
    }

    pub fn encode(&self, table: TermTable) -> Vec<u8> {
        let TableBuilder(terms) = match table {
            TermTable::Calls => &self.calls,
            TermTable::Tags => &self.tags,
        };

        let mut w = Writer::default();
        for (term, entries) in terms {
            w.u32(term.0).u16(entries.len() as u16);
            for entry in entries {
                w.u16(*entry);
            }
        }
        w.into_bytes()
    }
}

/// The entries of each term: single blocks, and runs of blocks.
#[derive(Default)]
struct TableBuilder(BTreeMap<Term, Vec<u16>>);

impl TableBuilder {
    fn add(&mut self, term: Term, block: u16) {
        let entries = self.0.entry(term).or_default();
        match entries.last_mut() {
            Some(last) if *last & !RUN_END == block => {}
            Some(last) if *last & RUN_END != 0 && (*last & !RUN_END) + 1 == block => *last = block | RUN_END,
            Some(last) if *last & RUN_END == 0 && *last + 1 == block => entries.push(block | RUN_END),
            Some(_) | None => entries.push(block),
        }
    }
}
