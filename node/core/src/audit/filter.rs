//! Selects records in a search of an audit log.

use super::{AuditRecord, ResourceTag};
use crate::policy::Operation;
use crate::spiffe::SpiffeId;
use crate::time::UnixMs;
use std::collections::BTreeSet;

/// Conditions that a record must all meet. Fields that are not set match every record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordFilter {
    /// Matches records written at this time or later.
    pub since: Option<UnixMs>,
    /// Matches records written before this time.
    pub until: Option<UnixMs>,
    /// Matches if the resource or the destination has one of these tags.
    pub tags: Option<BTreeSet<ResourceTag>>,
    pub caller: Option<SpiffeId>,
    /// Matches records of these operations. An empty list matches all operations.
    pub operations: Vec<Operation>,
    /// True to match only refused calls.
    pub refused: bool,
}

impl RecordFilter {
    pub fn matches(&self, record: &AuditRecord) -> bool {
        let tagged = |tags: &BTreeSet<ResourceTag>| {
            record.resource.iter().chain(&record.destination).any(|tag| tags.contains(tag))
        };
        self.since.is_none_or(|since| record.time >= since)
            && self.until.is_none_or(|until| record.time < until)
            && self.caller.as_ref().is_none_or(|caller| record.caller.as_ref() == Some(caller))
            && (self.operations.is_empty() || record.operation.is_some_and(|call| self.operations.contains(&call)))
            && (!self.refused || record.outcome.is_refusal())
            && self.tags.as_ref().is_none_or(tagged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::OutcomeCode;
    use crate::error::{InvalidRequestKind, UnavailableKind};
    use crate::name::NodeId;

    fn sample_record() -> AuditRecord {
        let tag = |byte| Some(ResourceTag { key: 1, tag: [byte; 32] });
        AuditRecord {
            caller: Some("spiffe://acme.example/claviger/service/app".parse().unwrap()),
            operation: Some(Operation::Decrypt),
            resource: tag(1),
            destination: tag(2),
            ..AuditRecord::new(NodeId(1), UnixMs(10), OutcomeCode::Denied)
        }
    }

    #[test]
    fn filter_matches_only_if_all_conditions_hold() {
        let tags = |byte| Some(BTreeSet::from([ResourceTag { key: 1, tag: [byte; 32] }]));
        let (any, caller) = (RecordFilter::default(), sample_record().caller);
        let matching = [
            RecordFilter { since: Some(UnixMs(10)), until: Some(UnixMs(11)), refused: true, ..any.clone() },
            RecordFilter { tags: tags(1), caller, ..any.clone() },
            RecordFilter { tags: tags(2), operations: vec![Operation::Encrypt, Operation::Decrypt], ..any.clone() },
        ];
        let others = [
            RecordFilter { since: Some(UnixMs(11)), ..any.clone() },
            RecordFilter { until: Some(UnixMs(10)), ..any.clone() },
            RecordFilter { tags: tags(3), ..any.clone() },
            RecordFilter { caller: "spiffe://acme.example/claviger/service/other".parse().ok(), ..any.clone() },
            RecordFilter { operations: vec![Operation::Encrypt], ..any.clone() },
        ];
        assert!(matching.iter().all(|filter| filter.matches(&sample_record())));
        assert!(others.iter().all(|filter| !filter.matches(&sample_record())));
    }

    #[test]
    fn refused_filter_excludes_retryable_failures() {
        let refused = |outcome| {
            RecordFilter { refused: true, ..RecordFilter::default() }
                .matches(&AuditRecord { outcome, ..sample_record() })
        };
        let refusal = OutcomeCode::Refused(InvalidRequestKind::Disabled);
        assert!(refused(refusal) && refused(OutcomeCode::Unauthenticated));
        assert!(!refused(OutcomeCode::Ok) && !refused(OutcomeCode::Unavailable(UnavailableKind::Deadline)));
    }
}
