//! Turns what a request has collected into its audit records.

use super::{PendingResponse, RequestContext, RequestState};
use crate::service::Service;
use crate::service::auditing::items::AuditItemGroup;
use crate::service::auditing::record::AuditRecordFields;
use claviger_core::audit::{AuditRecord, OutcomeCode};
use claviger_core::name::Revision;
use claviger_core::policy::Operation;
use parking_lot::MutexGuard;

impl RequestContext {
    /// The audit record that is stored with the transaction, before the outcome is known.
    pub fn build_intent_audit_record(&self) -> AuditRecord {
        let state = self.state.lock();
        let fields = self.audit_fields(&state, OutcomeCode::Pending);
        let record =
            self.service.build_audit_record(&AuditRecordFields { revision: Revision::ZERO, proposed: None, ..fields });

        // The audit details are final only after the transaction is decided. So the intent record takes only the tenant from the details.
        let is_final = state.keys.names.destination.is_some() || self.operation == Operation::SetIssuerKeys;
        AuditRecord { destination: record.destination.filter(|_| is_final), ..record }
    }

    /// Builds all audit records of the request, and counts them in the metrics. The records of the items come before the request's own
    /// record. If any record cannot be written, no answer is sent.
    ///
    /// A chunk stream that ended well has one record, which counts its chunks. One that failed has a record for the chunks that were sent,
    /// and one for the failure.
    ///
    /// A denied call has one record, however many items or rights it named: anyone with a certificate can make such calls.
    pub(super) fn build_audit_records(&self, outcome: OutcomeCode) -> Vec<AuditRecord> {
        let state = self.state.lock();
        let broke_off = outcome != OutcomeCode::Ok && state.chunks_sent > 0;
        let own = if broke_off { 1 } else { state.chunks_sent.max(1) };
        let is_denied = outcome == OutcomeCode::Denied;

        let mut records = if is_denied { Vec::new() } else { self.build_item_records(&state, outcome) };
        // Reserve exactly one record. A first push would allocate room for four, and the allocator has to wipe all memory that is freed.
        records.reserve_exact(1);
        if broke_off {
            let sent_chunks = AuditRecordFields { proposed: None, ..self.audit_fields(&state, OutcomeCode::Ok) };
            records.push(AuditRecord { count: state.chunks_sent, ..self.service.build_audit_record(&sent_chunks) });
        }
        records.push(AuditRecord { count: own, ..self.build_main_audit_record(&state, outcome) });

        for record in &records {
            self.service.metrics.count_responses(
                record.operation.unwrap_or(self.operation),
                record.outcome,
                record.count,
            );
        }

        // A node that is sealed or has no quorum refuses a change before it checks the caller's rights. So any caller can cause such a
        // refusal, and it gets no detail records.
        let was_not_tried = matches!(outcome, OutcomeCode::Unavailable(_)) && state.proposed.is_none();
        if state.details.len() > 1 && !is_denied && !was_not_tried {
            records.splice(0..0, self.build_detail_records(&state, outcome));
        }

        records
    }

    /// Builds the audit records to write if the request's change is accepted. The metrics do not count these records.
    pub(super) fn build_records_of_accepted_change(&self) -> Vec<AuditRecord> {
        let state = self.state.lock();
        let mut records = self.build_detail_records(&state, OutcomeCode::Ok);
        records.push(self.build_main_audit_record(&state, OutcomeCode::Ok));
        records
    }

    /// Builds one record for each detail except the last. The last detail is in the request's own record.
    fn build_detail_records(&self, state: &RequestState, outcome: OutcomeCode) -> Vec<AuditRecord> {
        let fields =
            |detail| AuditRecordFields { detail: Some(detail), proposed: None, ..self.audit_fields(state, outcome) };
        let others = state.details.split_last().map_or(&[][..], |(_, others)| others);
        others.iter().map(|detail| self.service.build_audit_record(&fields(detail))).collect()
    }

    fn audit_fields<'a>(&'a self, state: &'a RequestState, outcome: OutcomeCode) -> AuditRecordFields<'a> {
        AuditRecordFields {
            operation: Some(self.operation),
            origin: Some(&self.origin),
            keys: &state.keys,
            subject: state.subject.as_ref(),
            detail: state.details.last(),
            outcome,
            revision: state.revision,
            change_id: state.change_id,
            proposed: state.proposed,
            is_cut_off: state.is_cut_off,
        }
    }

    fn build_main_audit_record(&self, state: &RequestState, outcome: OutcomeCode) -> AuditRecord {
        // The first key of a denied batch represents the whole batch, so that the key's tenant sees the attempt.
        let keys = state.items.first_with_key().filter(|_| outcome == OutcomeCode::Denied).unwrap_or(&state.keys);
        let mut record =
            self.service.build_audit_record(&AuditRecordFields { keys, ..self.audit_fields(state, outcome) });

        if record.resource.is_none() && state.proposed_tags.0.is_some() {
            (record.resource, record.details.tenants[0]) = state.proposed_tags;
        }
        record
    }

    fn build_item_records(&self, state: &RequestState, call_outcome: OutcomeCode) -> Vec<AuditRecord> {
        let to_record = |group: AuditItemGroup| {
            let operation = Some(group.operation);
            let call = self.audit_fields(state, group.outcome);
            let fields = AuditRecordFields { operation, keys: &group.keys, proposed: None, ..call };
            AuditRecord { count: group.count, ..self.service.build_audit_record(&fields) }
        };
        state.items.group_equal_items(call_outcome).into_iter().map(to_record).collect()
    }
}

/// Builds the audit records for items of one stream, and counts them in the metrics. Equal items share a record. Comparing each item with
/// all earlier records is cheap enough: there are at most 64, and a comparison costs far less than a record.
pub(super) fn build_merged_records<T>(service: &Service, items: &[PendingResponse<T>]) -> Vec<AuditRecord> {
    let mut records: Vec<AuditRecord> = Vec::new();
    // The first item of each record.
    let mut firsts: Vec<(Operation, OutcomeCode, MutexGuard<'_, RequestState>)> = Vec::new();

    for PendingResponse { ctx, answer } in items {
        let outcome = OutcomeCode::from_result(answer);
        let state = ctx.state.lock();
        let equal = firsts.iter().position(|(first_operation, first_outcome, first)| {
            (*first_operation, *first_outcome, first.revision) == (ctx.operation, outcome, state.revision)
                && first.keys == state.keys
                && first.is_cut_off == state.is_cut_off
        });

        match equal {
            Some(index) => records[index].count += 1,
            None => {
                records.push(ctx.build_main_audit_record(&state, outcome));
                firsts.push((ctx.operation, outcome, state));
            }
        }
    }

    for (record, (operation, ..)) in records.iter().zip(&firsts) {
        service.metrics.count_responses(*operation, record.outcome, record.count);
    }

    records
}
