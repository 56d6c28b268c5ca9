//! Searches random logs with intact, missing and changed summaries, and compares the answers with the records that were written.

use super::*;
use crate::audit::AuditLog;
use crate::audit::query::RecordQuery;
use crate::audit::tests::test_signing_key;
use claviger_core::audit::{
    AuditLogErrorKind, AuditRecord, AuditedRequestId, CallDetails, OutcomeCode, RecordFilter, ResourceTag,
};
use claviger_core::crypto::sha256;
use claviger_core::error::{InvalidRequestKind, UnavailableKind};
use claviger_core::name::{KeyHash, NodeId};
use claviger_core::policy::Operation;
use claviger_core::record::TenantTag;
use claviger_core::spiffe::SpiffeId;
use claviger_env::memory_disk::MemoryDisk;
use std::collections::BTreeMap;
use std::num::NonZeroU64;

const START_MS: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;
/// Gives short files several blocks, and most of them merged records.
const SMALL: SummaryLimits = SummaryLimits { file_bytes_min: 1_000, block_bytes: 1_500, percent_of_file_max: 45 };
const OPERATIONS: [Operation; 5] =
    [Operation::Encrypt, Operation::Decrypt, Operation::ReEncrypt, Operation::SetRole, Operation::SaveSnapshot];

struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 += 1;
        u64::from_be_bytes(*sha256(&[&self.0.to_be_bytes()]).0.first_chunk().unwrap()) % bound
    }

    /// Mostly 0, and each higher number more rarely.
    fn skewed(&mut self, bound: u64) -> u64 {
        u64::from(self.below(u64::MAX).trailing_zeros() / 2) % bound
    }

    fn maybe<T>(&mut self, once_in: u64, make: impl FnOnce(&mut Dice) -> T) -> Option<T> {
        (self.below(once_in) == 0).then(|| make(self))
    }
}

fn tag(key: u64) -> ResourceTag {
    // Keys 0 and 4 share a term of the index.
    let mut tag = sha256(&[&key.to_be_bytes()]).0;
    if key == 4 {
        tag[..4].copy_from_slice(&self::tag(0).tag[..4]);
    }
    ResourceTag { key: 1, tag }
}

fn tenant(number: u64) -> TenantTag {
    TenantTag([number as u8 + 1; 16])
}

fn caller(number: u64) -> SpiffeId {
    let path = if number == 1 { "ns/shop/sa" } else { "claviger/service" };
    format!("spiffe://example.org/{path}/app{number}").parse().unwrap()
}

fn random_record(dice: &mut Dice, time: u64) -> AuditRecord {
    let outcomes = [
        OutcomeCode::Ok,
        OutcomeCode::Denied,
        OutcomeCode::Unavailable(UnavailableKind::Deadline),
        OutcomeCode::Refused(InvalidRequestKind::Disabled),
        OutcomeCode::Removed,
    ];
    let (key, second_key, who) = (dice.skewed(6), dice.maybe(10, |dice| dice.below(6)), dice.skewed(5));
    AuditRecord {
        caller: (who != 3).then(|| caller(who)),
        key_hash: Some(KeyHash([dice.skewed(2) as u8; 32])),
        operation: OPERATIONS.get(dice.skewed(6) as usize).copied(),
        resource: (key != 3).then(|| tag(key)),
        destination: second_key.map(tag),
        revision: dice.below(1_000),
        count: 1 + dice.skewed(9),
        details: CallDetails {
            address: Some([10, 0, 0, who as u8].into()),
            certificate_end: Some(UnixMs(START_MS + who)),
            key_versions: [dice.below(3) as u32, 0],
            tenants: [(key != 3).then(|| tenant(key % 2)), second_key.map(|key| tenant(key % 2))],
            request_id: AuditedRequestId::new(time.to_string().as_bytes()),
            context: None,
            is_cut_off: false,
        },
        ..AuditRecord::new(NodeId(1), UnixMs(time), outcomes[dice.skewed(5) as usize])
    }
}

struct TestLog {
    log: AuditLog,
    disk: Arc<MemoryDisk>,
    written: Vec<AuditRecord>,
}

impl TestLog {
    fn open(files: BTreeMap<String, Vec<u8>>, limits: SummaryLimits, written: Vec<AuditRecord>) -> TestLog {
        let disk = Arc::new(MemoryDisk::from_files(files));
        let mut log = AuditLog::open_on_disk(disk.clone(), NodeId(1), &test_signing_key()).unwrap();
        log.summaries = Summaries::open(disk.clone(), log.state.lock().file_number, limits);
        TestLog { log, disk, written }
    }

    /// Six files, of which each has its own pace. The clock sometimes steps back by up to an hour.
    fn random(dice: &mut Dice) -> TestLog {
        let (mut log, mut time) = (TestLog::open(BTreeMap::new(), SMALL, Vec::new()), START_MS);
        for _ in 0..6 {
            log.rotate();
            let step_ms = [10, 1_000, 30_000, 900_000][dice.below(4) as usize];
            for _ in 0..dice.below(500) {
                time = time + dice.below(step_ms) - dice.maybe(400, |dice| dice.below(HOUR_MS)).unwrap_or(0);
                log.append(random_record(dice, time));
                if dice.below(150) == 0 {
                    log.log.append_signed_head_if_new_records(&test_signing_key(), UnixMs(time)).unwrap();
                }
            }
        }
        log
    }

    fn append(&mut self, record: AuditRecord) {
        self.log.append_record(record.clone()).unwrap();
        self.written.push(AuditRecord { number: self.written.len() as u64 + 1, ..record });
    }

    fn rotate(&self) {
        crate::audit::tests::begin_next_file(&self.log);
    }

    async fn summarize(&self) {
        while self.log.summaries.build_next(&test_signing_key()).await {}
    }

    fn with_changed_files(&self, change: impl FnOnce(&mut BTreeMap<String, Vec<u8>>)) -> TestLog {
        let mut files = self.disk.file_contents_by_name();
        change(&mut files);
        TestLog::open(files, self.log.summaries.limits, self.written.clone())
    }

    fn summaries(&self) -> BTreeMap<String, Vec<u8>> {
        self.disk.file_contents_by_name().into_iter().filter(|(name, _)| name.starts_with("summary-")).collect()
    }

    /// Reads as `TailAudit` does.
    async fn search(&self, query: RecordQuery<'_>) -> Result<Vec<AuditRecord>, AuditLogFailed> {
        let (mut records, mut cursor) = (Vec::new(), None);
        loop {
            let found = self.log.search(query, cursor, false, &test_signing_key()).await?;
            records.extend(found.records);
            cursor = found.next;
            if cursor.is_none() {
                return Ok(records);
            }
        }
    }

    /// Reads as `ReadAudit` does.
    async fn read(&self, query: RecordQuery<'_>) -> Vec<AuditRecord> {
        let (end, key) = (self.log.sync_for_reading().await.unwrap(), test_signing_key());
        let (mut records, mut after) =
            (Vec::new(), self.log.find_start_by_time(query.filter.since, end, &key).await.unwrap());
        loop {
            let part = self.log.read_part(after, end, &key, query).await.unwrap();
            records.extend(part.records);
            after = part.after;
            if after.offset == end.offset || part.is_past_end {
                return records;
            }
        }
    }

    async fn check_answers(&self, query: RecordQuery<'_>, seed: u64) {
        let expected = self.written.iter().filter_map(|record| query.select(record.clone())).collect::<Vec<_>>();
        for found in [self.search(query).await.unwrap(), self.read(query).await] {
            assert!(found.is_sorted_by_key(|record| record.number), "seed {seed}: {query:?}");
            match query.merge_period_ms {
                None => assert!(found == expected, "seed {seed}: {query:?}"),
                Some(period) => assert!(totals(&found, period) == totals(&expected, period), "seed {seed}: {query:?}"),
            }
        }
    }
}

/// What a reader of merged records relies on: for each kind of call and each period, the count, and the last number and time.
fn totals(records: &[AuditRecord], period_ms: NonZeroU64) -> BTreeMap<String, (u64, u64, UnixMs)> {
    let mut totals = BTreeMap::<String, (u64, u64, UnixMs)>::new();
    for record in records {
        let AuditRecord { node, caller, key_hash, operation, outcome, resource, destination, details, .. } = record;
        let is_single = (*operation, *outcome) == (Some(Operation::SetRole), OutcomeCode::Ok);
        let number = (is_single || *outcome == OutcomeCode::Removed).then_some(record.number);
        let origin = (node, caller, key_hash.map(|hash| hash.0[0]), details.address, details.certificate_end);
        let subject = (
            [resource, destination].map(|tag| tag.map(|tag| tag.tag[28..].to_vec())),
            details.tenants.map(|tag| tag.map(|tag| tag.0[0])),
        );
        let kind = format!("{:?}", (origin, subject, operation, outcome, record.time.0 / period_ms, number));
        let total = totals.entry(kind).or_default();
        *total = (total.0 + record.count, record.number, record.time);
    }
    totals
}

async fn check_random_queries(log: &TestLog, count: usize, seed: u64) {
    let mut dice = Dice(seed << 32 | 1 << 31);
    for _ in 0..count {
        // The time of a record, or a millisecond beside it.
        let time = |dice: &mut Dice| {
            UnixMs(log.written[dice.below(log.written.len() as u64) as usize].time.0 + dice.below(3) - 1)
        };
        let operation = |dice: &mut Dice| OPERATIONS[dice.below(5) as usize];
        let filter = RecordFilter {
            since: dice.maybe(3, time),
            until: dice.maybe(3, time),
            tags: dice.maybe(3, |dice| [tag(dice.below(7)), tag(2 + dice.below(5))].into()),
            caller: dice.maybe(3, |dice| caller(dice.below(6))),
            operations: dice.maybe(3, |dice| vec![operation(dice), operation(dice)]).unwrap_or_default(),
            refused: dice.below(4) == 0,
        };
        let periods_ms = [7_000, 60_000, 420_000, 900_000, HOUR_MS, 24 * HOUR_MS];
        let merge_period_ms = dice.maybe(2, |dice| NonZeroU64::new(periods_ms[dice.below(6) as usize]).unwrap());
        let tenant = dice.maybe(4, |dice| tenant(dice.below(3)));
        log.check_answers(RecordQuery { filter: &filter, tenant, merge_period_ms }, seed).await;
    }
}

#[tokio::test]
async fn every_query_has_the_same_answer_with_and_without_summaries() {
    for seed in 0..8 {
        let log = TestLog::random(&mut Dice(seed << 32));
        check_random_queries(&log, 30, seed).await;
        log.summarize().await;
        assert!(!log.summaries().is_empty());
        check_random_queries(&log, 30, seed).await;
        assert!(!log.log.summaries.claim_backlog(), "seed {seed}: a summary was not usable");
    }
}

#[tokio::test]
async fn changed_summary_hides_nothing_and_is_built_again() {
    let mut dice = Dice(1);
    let (log, other_log) = (TestLog::random(&mut dice), TestLog::random(&mut dice));
    log.summarize().await;
    other_log.summarize().await;
    let (intact, foreign) = (log.summaries(), other_log.summaries());
    let names: Vec<&String> = intact.keys().collect();
    // Together, these three read every section.
    let common = RecordFilter { tags: Some([tag(0)].into()), ..Default::default() };
    let rare = RecordFilter { operations: vec![Operation::ReEncrypt, Operation::SetRole], ..Default::default() };
    let all = RecordFilter::default();
    let queries = [(&common, None), (&rare, None), (&all, NonZeroU64::new(HOUR_MS))];
    for round in 0..60 {
        let changed = log.with_changed_files(|files| {
            let name = names[dice.below(names.len() as u64) as usize];
            let mut bytes = files.remove(name).unwrap();
            let bound = if round % 2 == 0 { bytes.len() } else { file::HEADER_BYTES_MAX.min(bytes.len()) };
            let at = dice.below(bound as u64) as usize;
            match round % 10 {
                0 => return,
                1 => bytes.truncate(at),
                2 => bytes.push(0),
                3 => bytes = intact.iter().find(|(other, _)| *other != name).unwrap().1.clone(),
                4 => bytes = foreign.get(name).cloned().unwrap_or_default(),
                _ => bytes[at] ^= 1 << dice.below(8),
            }
            files.insert(name.clone(), bytes);
        });
        for (filter, merge_period_ms) in queries {
            changed.check_answers(RecordQuery { filter, tenant: None, merge_period_ms }, round).await;
        }
        changed.summarize().await;
        assert!(changed.summaries() == intact, "round {round}");
    }
}

#[tokio::test]
async fn summary_signed_by_another_key_is_not_used() {
    let log = TestLog::random(&mut Dice(2));
    let other_key = SigningKey::from_seed(claviger_core::secret::Secret32::copy_from(&[0xee; 32]).unwrap());
    let file = log.disk.open_file(&file_name(1)).unwrap();
    let (header, mut sections) = build::summarize_file(1, &*file, SMALL, test_signing_key().public_key()).ok().unwrap();
    // This summary says that the file has no refusals.
    sections[file::Section::CallTerms as usize].clear();
    let filter = RecordFilter { refused: true, ..Default::default() };
    let count_with_summary_by = async |key: &SigningKey| {
        let forged = log.with_changed_files(|files| {
            _ = files.insert(summary_name(1), file::encode_summary(&header, &sections, key))
        });
        forged.search(RecordQuery { filter: &filter, tenant: None, merge_period_ms: None }).await.unwrap().len()
    };
    let refusals = log.written.iter().filter(|record| record.outcome.is_refusal()).count();
    assert!(count_with_summary_by(&test_signing_key()).await < refusals, "the node trusts its own key");
    assert_eq!(count_with_summary_by(&other_key).await, refusals);
}

/// A file of 3 MB. Record 9,001 is the only refusal.
async fn busy_log(limits: SummaryLimits, key_of: impl Fn(u64) -> u64) -> TestLog {
    let mut log = TestLog::open(BTreeMap::new(), limits, Vec::new());
    let sample = AuditRecord { destination: None, ..random_record(&mut Dice(0), START_MS) };
    for n in 0..12_000 {
        let outcome = if n == 9_000 { OutcomeCode::Denied } else { OutcomeCode::Ok };
        let (resource, operation) = (Some(tag(key_of(n))), Some(OPERATIONS[n as usize % 2]));
        log.append(AuditRecord { time: UnixMs(START_MS + n), outcome, resource, operation, ..sample.clone() });
    }
    log.rotate();
    log.summarize().await;
    log
}

#[tokio::test]
async fn search_reads_only_blocks_that_can_match_and_verifies_those() {
    let log = busy_log(SUMMARY_LIMITS, |n| n % 100).await;
    // Only a search that reads the damaged place can notice it.
    let damaged_at = |percent: usize| {
        let damaged = log.with_changed_files(|_| {});
        let file = damaged.disk.open_file(&file_name(1)).unwrap();
        let mut bytes = file.read_at(0, usize::MAX).unwrap();
        let at = bytes.len() * percent / 100;
        bytes[at] ^= 1;
        file.truncate(0).and_then(|()| file.append(&bytes)).unwrap();
        damaged
    };
    let query = |filter, merge_period_ms| RecordQuery { filter, tenant: None, merge_period_ms };
    let (all, refused) = (RecordFilter::default(), RecordFilter { refused: true, ..Default::default() });
    let never = RecordFilter { tags: Some([tag(2)].into()), operations: vec![Operation::Decrypt], ..all.clone() };
    let late = RecordFilter { since: Some(UnixMs(START_MS + 11_990)), ..all.clone() };
    let elsewhere = damaged_at(30);
    assert_eq!(elsewhere.search(query(&refused, None)).await.unwrap()[0].number, 9_001);
    assert_eq!(elsewhere.search(query(&never, None)).await.unwrap(), []);
    assert_eq!(elsewhere.search(query(&late, None)).await.unwrap().len(), 10);
    assert_eq!(elsewhere.search(query(&all, NonZeroU64::new(HOUR_MS))).await.unwrap().len(), 101);
    assert!(matches!(elsewhere.search(query(&all, None)).await, Err(AuditLogFailed::Broken(_))));
    assert!(matches!(damaged_at(75).search(query(&refused, None)).await, Err(AuditLogFailed::Broken(_))));
    log.check_answers(query(&all, None), 0).await;
}

#[tokio::test]
async fn summary_stays_small_if_every_record_has_another_key() {
    let log = busy_log(SUMMARY_LIMITS, |n| n).await;
    let files = log.disk.file_contents_by_name();
    assert!(files[&summary_name(1)].len() * 20 <= files[&file_name(1)].len());
    let filter = RecordFilter::default();
    log.check_answers(RecordQuery { filter: &filter, tenant: None, merge_period_ms: NonZeroU64::new(HOUR_MS) }, 0)
        .await;
}

#[tokio::test]
async fn feed_reads_the_records_if_their_counts_do_not_fit_into_one_message() {
    let log = busy_log(SummaryLimits { percent_of_file_max: 50, ..SUMMARY_LIMITS }, |n| n % 4_000).await;
    let (filter, key) = (RecordFilter::default(), test_signing_key());
    let query = RecordQuery { filter: &filter, tenant: None, merge_period_ms: NonZeroU64::new(HOUR_MS) };
    assert_eq!(log.search(query).await.unwrap().len(), 4_001);
    let end = log.log.sync_for_reading().await.unwrap();
    let start = log.log.find_start_by_time(None, end, &key).await.unwrap();
    assert!(log.log.read_part(start, end, &key, query).await.unwrap().records.len() < 2_000);
    log.check_answers(query, 0).await;
}

#[tokio::test]
async fn feed_skips_many_summarized_files_in_one_part() {
    let (log, key) = (TestLog::random(&mut Dice(3)), test_signing_key());
    log.summarize().await;
    let filter = RecordFilter { caller: Some(caller(9)), ..Default::default() };
    let query = RecordQuery { filter: &filter, tenant: None, merge_period_ms: None };
    let end = log.log.sync_for_reading().await.unwrap();
    let start = log.log.find_start_by_time(None, end, &key).await.unwrap();
    assert_eq!(log.log.read_part(start, end, &key, query).await.unwrap().after.offset, end.offset);
}

#[tokio::test]
async fn search_notices_a_missing_file_between_summarized_files() {
    let log = TestLog::random(&mut Dice(3));
    log.summarize().await;
    log.log.sync().await.unwrap();
    log.disk.remove_file(&file_name(3)).unwrap();
    let filter = RecordFilter { caller: Some(caller(9)), ..Default::default() };
    let found = log.search(RecordQuery { filter: &filter, tenant: None, merge_period_ms: None }).await;
    assert!(matches!(found, Err(AuditLogFailed::Broken(error)) if error.kind == AuditLogErrorKind::Gap));
}

#[tokio::test]
async fn summaries_are_removed_with_their_files_and_built_for_old_logs() {
    let log = TestLog::random(&mut Dice(4));
    log.summarize().await;
    let intact = log.summaries();
    let old_release = log.with_changed_files(|files| files.retain(|name, _| !intact.contains_key(name)));
    assert!(old_release.log.summaries.claim_backlog() && !old_release.log.summaries.claim_backlog());
    old_release.summarize().await;
    assert!(old_release.summaries() == intact);

    let first_removed = log.with_changed_files(|files| _ = files.remove(&file_name(1)));
    assert!(intact.contains_key(&summary_name(1)) && !first_removed.summaries().contains_key(&summary_name(1)));

    log.log.sync().await.unwrap();
    let old = crate::audit::tests::find_files_older_than(&log.log, UnixMs(u64::MAX), u64::MAX).unwrap();
    log.log.remove_old_files(&old).unwrap();
    assert_eq!(log.disk.list_files().unwrap(), [file_name(6)]);
}
