//! A node in recovery mode: when a mandate is carried out and when it is deleted, and which frames the node answers
//! meanwhile.

mod power_cuts;

use super::{LIMIT, LedgerRig, empty_txn, pin_genesis_and_initialize_raft, propose_init, run_with_paused_time};
use crate::discovery::divergence_reason;
use crate::machine::compute_lineage;
use crate::machine::tests::{init_txn, signing_key, test_genesis};
use crate::peers::NewerChain;
use crate::recovery::MandateProgress;
use crate::{FatalError, Ledger, RestoreFailed};
use claviger_core::cluster::config::{ClusterConfig, SignedConfig, sign_config, sign_config_as_survivor};
use claviger_core::cluster::config_chain::ConfigChain;
use claviger_core::cluster::member_list::{
    CustodianKeys, Custodians, Genesis, Member, MemberList, MemberRole, ShareHolder,
};
use claviger_core::codec::Canonical;
use claviger_core::crypto::{SigningKey, sha256, sign, sign_batch};
use claviger_core::custody::key_slot::{KeySlot, RootKey, SlotKek, SlotKind};
use claviger_core::custody::mandate::{Consent, Mandate, RecoverySource, SignedMandate, SnapshotLogId};
use claviger_core::custody::resharing::{Resharing, SignedResharing};
use claviger_core::custody::share::{Share, ShareContext};
use claviger_core::drbg::{Drbg, Fresh};
use claviger_core::name::{Digest, DiskId, Identity, Lineage, NodeId, Revision, TxnId};
use claviger_core::record::{RecordKey, RecordView, Table};
use claviger_core::secret::Secret32;
use claviger_core::snapshot::file;
use claviger_core::time::UnixMs;
use claviger_core::txn::{Effect, Precondition, Put, SignedBatch, Txn, TxnBatch, TxnOutcome};
use claviger_env::disk::{Disk, DiskReader, Space};
use claviger_env::network::{Frame, FrameKind, PeerCertificate};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The clock of these tests always shows this time.
const NOW_MS: u64 = 1_000_000;
const HOUR_MS: u64 = 3_600_000;
/// Number of transactions that a cluster has acknowledged: its init, and some more.
const ACKNOWLEDGED: u64 = 4;
/// Revision of the transaction that begins the second generation, however many were acknowledged before.
const SECOND_GENERATION: u64 = (1 << 40) + 1;

/// Three shares, of which two are needed.
fn test_shares() -> Vec<Share> {
    let context = ShareContext::new(compute_lineage(&test_genesis()), test_genesis().region, 1, 2, 3).unwrap();
    let secret = |n| Secret32::copy_from(&[n; 32]).unwrap();
    (1..=3).map(|n| Share::new(context.clone(), n, secret(n)).unwrap()).collect()
}

fn test_custodians() -> Custodians {
    let holder = |share: &Share| {
        let n = share.index();
        let identity = format!("spiffe://test/claviger/custodian/c{n}").parse().unwrap();
        let keys = CustodianKeys::with_signed_duties(identity, format!("age1c{n}"), &signing_key(n));
        ShareHolder { keys, index: n, digest: share.digest(), proof_key: share.public_proof_key() }
    };
    Custodians {
        region: test_genesis().region,
        epoch: 1,
        threshold: 2,
        holders: test_shares().iter().map(holder).collect(),
    }
}

/// The init of a cluster whose custodians hold shares.
pub(super) fn add_custodians_to_init(mut txn: Txn, genesis: &Genesis) -> Txn {
    let place = RecordKey::from_number(Table::ClusterConfig, 0);
    let put = txn.puts.iter_mut().find(|put| put.key == place).unwrap();
    let signed_config = SignedConfig::from_bytes(&put.value).unwrap();
    let set = test_custodians().to_bytes();
    let key_of_set = RecordKey::singleton(Table::Custodians);
    let lineage = compute_lineage(genesis);
    let custodians = sha256(&[&set]);
    put.value =
        sign_config(&signing_key(100), ClusterConfig { lineage, custodians, ..signed_config.config }).to_bytes();
    txn.puts.push(Put { key: key_of_set, value: set });
    txn.preconditions.push(Precondition::Exact(key_of_set, 0));
    txn
}

async fn propose_init_with_custodians(ledger: &Ledger) -> Result<TxnOutcome, crate::ProposeFailed> {
    let txn = add_custodians_to_init(init_txn(&signing_key(1)), &test_genesis());
    let batch = TxnBatch {
        lineage: compute_lineage(&test_genesis()),
        generation: 1,
        author: NodeId(1),
        signer: 1,
        txns: vec![txn],
    };
    ledger.propose_signed(sign_batch(&signing_key(100), batch), LIMIT).await
}

/// A cluster of one node, with some transactions.
async fn start_initialized_with_some_txns(rig: &LedgerRig) -> Ledger {
    let ledger = rig.start_uninitialized_with_signer().await;
    pin_genesis_and_initialize_raft(&ledger).await;
    assert_eq!(propose_init_with_custodians(&ledger).await, Ok(TxnOutcome::Accepted(1)));
    for id in 2..=ACKNOWLEDGED {
        assert_eq!(ledger.propose(empty_txn(&ledger, id as u8), LIMIT).await, Ok(TxnOutcome::Accepted(id)));
    }
    ledger
}

fn first_member() -> Member {
    test_genesis().member_list.members[0].clone()
}

/// The node to which a snapshot is restored. It belongs to no cluster yet.
fn restore_target_rig() -> LedgerRig {
    LedgerRig::for_node(9)
}

fn restore_target_member() -> Member {
    Member { node: NodeId(9), key: signing_key(9).public_key(), disk: DiskId([9; 16]), role: MemberRole::Voter }
}

fn new_mandate(chain: &ConfigChain, survivor: Member, source: RecoverySource) -> Mandate {
    let head = chain.newest_config().unwrap();
    Mandate {
        lineage: head.config.lineage,
        generation: head.config.generation + 1,
        survivor,
        source,
        head: sha256(&[&head.to_bytes()]),
        nonce: [1; 16],
        expires: UnixMs(NOW_MS + HOUR_MS),
        opener: operator_identity(),
        stay: BTreeSet::new(),
    }
}

fn operator_identity() -> Identity {
    "spiffe://test/claviger/operator/root".parse().unwrap()
}

pub(super) fn sign_mandate(mandate: Mandate) -> SignedMandate {
    let custodians = test_custodians();
    let consents = sign_consents(&mandate.digest(), &custodians);
    SignedMandate { mandate, custodians, consents }
}

/// Two of the custodians sign this digest.
fn sign_consents(digest: &Digest, custodians: &Custodians) -> Vec<Consent> {
    let agrees = |(share, holder): (&Share, &ShareHolder)| {
        Consent::sign(digest, share, &holder.keys.identity, |message| sign(&signing_key(share.index()), message))
    };
    test_shares().iter().zip(&custodians.holders).take(2).map(agrees).collect()
}

/// The fields of a mandate that differ between tests.
pub(super) struct MandateParams {
    pub survivor: Member,
    pub source: RecoverySource,
    pub nonce: u8,
}

impl MandateParams {
    /// For a node that would continue with its log as it is now.
    pub fn for_current_log(ledger: &Ledger) -> MandateParams {
        MandateParams {
            survivor: first_member(),
            source: RecoverySource::Survivor(ledger.log_end().unwrap()),
            nonce: 1,
        }
    }
}

pub(super) fn signed_mandate_from_params(
    ledger: &Ledger,
    MandateParams { survivor, source, nonce }: MandateParams,
) -> SignedMandate {
    sign_mandate(Mandate { nonce: [nonce; 16], ..new_mandate(&ledger.config_chain(), survivor, source) })
}

pub(super) fn unsigned_mandate_for_current_log(ledger: &Ledger) -> Mandate {
    new_mandate(&ledger.config_chain(), first_member(), RecoverySource::Survivor(ledger.log_end().unwrap()))
}

/// The member list of the generation that a mandate begins.
fn member_list_after_recovery(chain: &ConfigChain, mandate: &Mandate) -> MemberList {
    chain.member_list().unwrap().reduce_to_survivor(&mandate.survivor, &mandate.stay)
}

/// The batch that begins the generation. All other nodes are retired.
pub(super) fn new_generation_batch(ledger: &Ledger, mandate: SignedMandate) -> SignedBatch {
    let view = ledger.view();
    let chain = ledger.config_chain();
    let head = chain.newest_config().unwrap();
    let member_list = member_list_after_recovery(&chain, &mandate.mandate).to_bytes();
    let config = ClusterConfig {
        number: head.config.number + 1,
        previous: sha256(&[&head.to_bytes()]),
        generation: mandate.mandate.generation,
        member_list: sha256(&[&member_list]),
        mandate: Some(Box::new(mandate)),
        ..head.config.clone()
    };

    let place = RecordKey::from_number(Table::ClusterConfig, config.number);
    let signed_config =
        sign_config_as_survivor(&signing_key(ledger.node_id().0 as u8), sign_config(&signing_key(100), config))
            .to_bytes();
    let puts = vec![
        Put { key: place, value: signed_config },
        Put { key: RecordKey::singleton(Table::MemberList), value: member_list },
    ];
    let preconditions = puts.iter().map(|put| Precondition::Exact(put.key, view.version(&put.key))).collect();

    let txn = Txn { puts, preconditions, ..empty_txn(ledger, 0xee) };
    assert_eq!((txn.id, &txn.effect), (TxnId([0xee; 16]), &Effect::Records));
    let lineage = head.config.lineage;
    let batch = TxnBatch { lineage, generation: 1, author: ledger.node_id(), signer: 1, txns: vec![txn] };
    sign_batch(&signing_key(100), batch)
}

async fn propose_new_generation(ledger: &Ledger) -> Result<TxnOutcome, crate::ProposeFailed> {
    let mandate = ledger.pending_mandate().expect("it goes on alone");
    ledger.propose_signed(new_generation_batch(ledger, mandate), LIMIT).await
}

fn current_generation(ledger: &Ledger) -> u64 {
    ledger.config_chain().newest_config().map_or(0, |signed_config| signed_config.config.generation)
}

/// A snapshot in a file, as `snapshot save` writes it.
pub(super) fn encode_snapshot_file(ledger: &Ledger, node: &SigningKey) -> Vec<u8> {
    let mut export = ledger.export_snapshot().unwrap().unwrap();
    let mut bytes = file::encode_header(export.header());
    let mut last = export.header().snapshot_id();
    while let Some((part, digest)) = export.next_part().unwrap() {
        bytes.extend(file::encode_part(&part, &digest));
        last = digest;
    }
    bytes.extend(file::encode_signed_trailer(NodeId(1), node, &last));
    bytes
}

async fn snapshot_file_of_test_cluster() -> Vec<u8> {
    let ledger = start_initialized_with_some_txns(&LedgerRig::new()).await;
    let bytes = encode_snapshot_file(&ledger, &signing_key(1));
    ledger.shutdown().await;
    bytes
}

/// Restores a file, and returns a mandate to continue with it.
pub(super) async fn restore_snapshot_and_draft_mandate(
    ledger: &Ledger,
    bytes: &[u8],
) -> Result<Mandate, RestoreFailed> {
    let mut restoring = ledger.begin_restore().await?;
    restoring.verify_and_stage_bytes(bytes).await?;
    let restored = restoring.verify_and_finish_staging().await?;
    assert_eq!(restored.custodians, test_custodians());
    Ok(new_mandate(&restored.chain, restore_target_member(), RecoverySource::Restored(restored.header.snapshot_id())))
}

fn has_stored_mandate(rig: &LedgerRig) -> bool {
    rig.disk.read(Space::Node, b"mandate").unwrap().is_some()
}

/// Asserts that the node deletes this mandate at its next start, and starts as before.
async fn assert_mandate_is_discarded(rig: &LedgerRig, ledger: Ledger, mandate: Mandate) -> Ledger {
    ledger.store_mandate_and_halt(sign_mandate(mandate)).await.unwrap();
    assert_eq!((rig.fatal_errors().last(), has_stored_mandate(rig)), (Some(&FatalError::Mandated), true));
    let ledger = rig.restart(ledger).await;
    assert_eq!((ledger.pending_mandate(), has_stored_mandate(rig), current_generation(&ledger)), (None, false, 1));
    ledger
}

#[test]
fn survivor_stays_in_recovery_mode_until_its_generation_begins() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = start_initialized_with_some_txns(&rig).await;
        let mandate = unsigned_mandate_for_current_log(&ledger);
        ledger.store_mandate_and_halt(sign_mandate(mandate)).await.unwrap();
        let ledger = rig.restart(ledger).await;
        assert!(ledger.pending_mandate().is_some());
        assert_eq!(propose_new_generation(&ledger).await, Ok(TxnOutcome::Accepted(SECOND_GENERATION)));
        assert_eq!((ledger.pending_mandate(), current_generation(&ledger)), (None, 2));
        let ledger = rig.restart(ledger).await;
        let position = ledger.wait_for_read_index(LIMIT).await.unwrap();
        assert_eq!((position.revision.0, position.txn_count), (SECOND_GENERATION, ACKNOWLEDGED + 1));
    });
}

#[test]
fn mandate_is_carried_out_at_most_one_hour_after_it_expired() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = start_initialized_with_some_txns(&rig).await;
        let end = ledger.log_end();
        let mandate = unsigned_mandate_for_current_log(&ledger);
        let ours = ledger.lineage();
        ledger.shutdown().await;
        for (expires_ms, now_ms, kept) in [(5, HOUR_MS + 5, true), (5, HOUR_MS + 6, false)] {
            let disk = Arc::new(super::MemoryDisk::default());
            disk.pairs.lock().0 = rig.disk.pairs.lock().0.clone();
            let disk: Arc<dyn Disk> = disk;
            let mandate = sign_mandate(Mandate { expires: UnixMs(expires_ms), ..mandate.clone() });
            crate::recovery::store_mandate(&*disk, mandate).await.unwrap();
            let log = open_log(&disk);
            let progress =
                crate::recovery::carry_out_stored_mandate(&disk, NodeId(1), ours, &log, UnixMs(now_ms)).await.unwrap();
            assert_eq!(matches!(progress, MandateProgress::CarriedOutNow(_)), kept, "{now_ms}");
            assert_eq!(matches!(progress, MandateProgress::Absent), !kept, "{now_ms}");
            assert_eq!(disk.read(Space::Node, b"mandate").unwrap().is_some(), kept);
            let further = open_log(&disk).last_log_id().map(|last| last.index) > end.map(|end| end.index);
            assert_eq!(further, kept, "only a carried-out mandate adds a log entry");
        }
    });
}

#[test]
fn node_in_recovery_mode_accepts_a_second_mandate_even_if_expired() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = start_initialized_with_some_txns(&rig).await;
        let mandate = unsigned_mandate_for_current_log(&ledger);
        ledger.store_mandate_and_halt(sign_mandate(mandate.clone())).await.unwrap();
        let ledger = rig.restart(ledger).await;
        // This mandate has expired, but still replaces the first one: a node that votes alone cannot go back to voting
        // with others.
        let other = Mandate { nonce: [2; 16], expires: UnixMs(0), ..mandate };
        ledger.store_mandate_and_halt(sign_mandate(other.clone())).await.unwrap();
        let ledger = rig.restart(ledger).await;
        assert_eq!(ledger.pending_mandate().map(|signed| signed.mandate), Some(other));
        assert_eq!(propose_new_generation(&ledger).await, Ok(TxnOutcome::Accepted(SECOND_GENERATION)));
    });
}

#[test]
fn recovered_node_can_be_recovered_again() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = start_initialized_with_some_txns(&rig).await;
        ledger.store_mandate_and_halt(sign_mandate(unsigned_mandate_for_current_log(&ledger))).await.unwrap();
        let ledger = rig.restart(ledger).await;
        assert_eq!(propose_new_generation(&ledger).await, Ok(TxnOutcome::Accepted(SECOND_GENERATION)));
        let third = unsigned_mandate_for_current_log(&ledger);
        let ours = ledger.lineage();
        ledger.shutdown().await;
        let disk: Arc<dyn Disk> = rig.disk.clone();
        crate::recovery::store_mandate(&*disk, sign_mandate(third.clone())).await.unwrap();
        let carried =
            crate::recovery::carry_out_stored_mandate(&disk, NodeId(1), ours, &open_log(&disk), UnixMs(NOW_MS))
                .await
                .unwrap();
        assert!(
            matches!(carried, MandateProgress::CarriedOutNow(signed) if signed.mandate == third),
            "the second mandate is carried out too"
        );
    });
}

/// The next config of the chain, with this change.
fn next_signed_config_with_change(chain: &ConfigChain, change: impl FnOnce(&mut ClusterConfig)) -> SignedConfig {
    let head = chain.newest_config().unwrap();
    let number = head.config.number + 1;
    let previous = sha256(&[&head.to_bytes()]);
    let mut config = ClusterConfig { number, previous, ..head.config.clone() };
    change(&mut config);
    sign_config(&signing_key(100), config)
}

/// A config that replaces the shares of [`test_shares`] with new ones.
fn config_with_new_shares(chain: &ConfigChain) -> SignedConfig {
    let lineage = chain.lineage().unwrap();
    let mut drbg = Drbg::from_seed(Fresh::from_entropy([4; 32]));
    let root = RootKey::new(1, Secret32::copy_from(&[1; 32]).unwrap());
    let slot_kek = SlotKek::from_static_key(Secret32::copy_from(&[2; 32]).unwrap());
    let slot = KeySlot::generate(2, SlotKind::Custodians { epoch: 2 }, &slot_kek, &root, &lineage, &mut drbg);
    let custodians = test_custodians();
    let expires = UnixMs(NOW_MS);
    let next = Custodians { epoch: 2, ..custodians.clone() };
    let resharing =
        Resharing { lineage, generation: 1, next: next.clone(), slot, expires, opener: operator_identity() };
    let consents = sign_consents(&resharing.digest(), &custodians);
    next_signed_config_with_change(chain, |config| {
        (config.custodians, config.root) = (sha256(&[&next.to_bytes()]), config.root + 1);
        config.resharing = Some(Box::new(SignedResharing { resharing, custodians, consents }));
    })
}

/// An attacker has copied replaced shares, and a state from their time, and begins a generation with both.
#[test]
fn mandate_signed_with_replaced_shares_is_a_fork_and_retires_no_node() {
    run_with_paused_time(async {
        let ledger = start_initialized_with_some_txns(&LedgerRig::new()).await;
        let before = ledger.config_chain();
        let begun =
            new_generation_batch(&ledger, sign_mandate(unsigned_mandate_for_current_log(&ledger))).batch.txns.remove(0);
        let signed_config = begun.puts.iter().find(|put| put.key.table == Table::ClusterConfig).unwrap();
        let configs =
            vec![before.newest_config().unwrap().clone(), SignedConfig::from_bytes(&signed_config.value).unwrap()];
        let theirs = NewerChain { chain: Arc::new(before.with_txn(&begun).unwrap()), configs };
        let reason =
            |signed_config| divergence_reason(NodeId(2), &before.with_configs(vec![signed_config]).unwrap(), &theirs);
        assert_eq!(
            reason(next_signed_config_with_change(&before, |config| config.seal_epoch += 1)),
            Some(FatalError::Retired)
        );
        assert_eq!(reason(config_with_new_shares(&before)), Some(FatalError::Forked { generation: 2 }));
    });
}

fn open_log(disk: &Arc<dyn Disk>) -> crate::raft::log::RaftLog {
    struct PanickingObserver;
    impl crate::LedgerEventObserver for PanickingObserver {
        fn on_records_changed(&self, _: &[RecordKey], _: &crate::AppliedPosition) {}
        fn on_snapshot_installed(&self, _: &crate::AppliedPosition) {}
        fn on_fatal_error(&self, why: &FatalError) {
            panic!("{why}");
        }
    }
    let watermarks = Arc::new(crate::watermark::WatermarkWriter::open(disk.clone()).ok().unwrap());
    crate::raft::log::RaftLog::open(disk.clone(), watermarks, crate::HaltHandle::new(Arc::new(PanickingObserver)))
        .ok()
        .unwrap()
}

#[test]
fn mandate_for_a_longer_log_or_another_cluster_is_discarded() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let mut ledger = start_initialized_with_some_txns(&rig).await;
        let mandate = unsigned_mandate_for_current_log(&ledger);
        let end = ledger.log_end().unwrap();
        let further = RecoverySource::Survivor(SnapshotLogId { index: end.index + 1_000, ..end });
        let later = RecoverySource::Survivor(SnapshotLogId { term: end.term + 1_000, ..end });
        for other in [
            Mandate { source: further, ..mandate.clone() },
            Mandate { source: later, ..mandate.clone() },
            Mandate { lineage: Lineage([9; 32]), ..mandate.clone() },
        ] {
            ledger = assert_mandate_is_discarded(&rig, ledger, other).await;
            assert_eq!(ledger.wait_for_read_index(LIMIT).await.unwrap().revision, Revision(ACKNOWLEDGED));
        }
        ledger.store_mandate_and_halt(sign_mandate(unsigned_mandate_for_current_log(&ledger))).await.unwrap();
        assert!(rig.restart(ledger).await.pending_mandate().is_some(), "another one is taken");
    });
}

#[test]
fn mandate_for_a_missing_snapshot_is_discarded() {
    run_with_paused_time(async {
        let bytes = snapshot_file_of_test_cluster().await;
        let rig = restore_target_rig();
        let ledger = rig.start_uninitialized_with_signer().await;
        let mandate = restore_snapshot_and_draft_mandate(&ledger, &bytes).await.unwrap();
        let other = Mandate { source: RecoverySource::Restored(sha256(&[b"another"])), ..mandate };
        let ledger = assert_mandate_is_discarded_on_empty_node(&rig, ledger, other).await;
        let mandate = restore_snapshot_and_draft_mandate(&ledger, &bytes).await.unwrap();
        ledger.store_mandate_and_halt(sign_mandate(mandate)).await.unwrap();
        let ledger = rig.restart(ledger).await;
        assert_eq!(propose_new_generation(&ledger).await, Ok(TxnOutcome::Accepted(SECOND_GENERATION)));
        assert_eq!((ledger.pending_mandate(), current_generation(&ledger)), (None, 2));
    });
}

async fn assert_mandate_is_discarded_on_empty_node(rig: &LedgerRig, ledger: Ledger, mandate: Mandate) -> Ledger {
    ledger.store_mandate_and_halt(sign_mandate(mandate)).await.unwrap();
    let ledger = rig.restart(ledger).await;
    assert_eq!((ledger.pending_mandate(), has_stored_mandate(rig), ledger.lineage()), (None, false, None));
    ledger
}

/// The node is in the genesis, so that a new cluster could be initialized on it.
async fn restore_snapshot_on_genesis_member() -> (LedgerRig, Ledger, Mandate) {
    let bytes = snapshot_file_of_test_cluster().await;
    let rig = LedgerRig::new();
    let ledger = rig.start_uninitialized_with_signer().await;
    let mandate = restore_snapshot_and_draft_mandate(&ledger, &bytes).await.unwrap();
    (rig, ledger, mandate)
}

#[test]
fn restored_snapshot_without_mandate_does_not_block_init() {
    run_with_paused_time(async {
        let (rig, ledger, _) = restore_snapshot_on_genesis_member().await;
        let ledger = rig.restart(ledger).await;
        pin_genesis_and_initialize_raft(&ledger).await;
        assert_eq!(propose_init(&ledger).await, Ok(TxnOutcome::Accepted(1)));
        let ledger = rig.restart(ledger).await;
        assert_eq!(
            ledger.wait_for_read_index(LIMIT).await.unwrap().revision,
            Revision(1),
            "nothing of the snapshot is in it"
        );
        assert!(matches!(ledger.begin_restore().await.err(), Some(RestoreFailed::NotEmpty)));
    });
}

#[test]
fn mandate_for_a_snapshot_is_discarded_if_another_genesis_is_pinned() {
    run_with_paused_time(async {
        let (rig, ledger, mandate) = restore_snapshot_on_genesis_member().await;
        let other = Genesis { nonce: [8; 32], ..test_genesis() };
        ledger.store_mandate_and_halt(sign_mandate(mandate)).await.unwrap();
        ledger.pin_genesis(&other).await.unwrap();
        let ledger = rig.restart(ledger).await;
        assert_eq!((ledger.pending_mandate(), has_stored_mandate(&rig)), (None, false));
        assert_eq!(ledger.pinned_genesis(), Some(other));
        assert_eq!(ledger.log_end(), None, "and it waits for the init");
    });
}

#[test]
fn node_in_recovery_mode_answers_only_discovery_frames() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = start_initialized_with_some_txns(&rig).await;
        ledger.store_mandate_and_halt(sign_mandate(unsigned_mandate_for_current_log(&ledger))).await.unwrap();
        let ledger = rig.restart(ledger).await;
        let from = PeerCertificate { key: signing_key(1).public_key(), claimed_id: NodeId(1) };
        let refusal = |kind| {
            let ledger = ledger.clone();
            async move { ledger.handle_frame(from, Frame { kind, body: bytes::Bytes::new() }).await.unwrap_err() }
        };
        for kind in FrameKind::ALL {
            assert_eq!(refusal(kind).await.contains("continues alone"), kind != FrameKind::Discovery, "{kind:?}");
        }
        assert_eq!(propose_new_generation(&ledger).await, Ok(TxnOutcome::Accepted(SECOND_GENERATION)));
        assert!(!refusal(FrameKind::Raft).await.contains("continues alone"), "its generation has begun");
    });
}
