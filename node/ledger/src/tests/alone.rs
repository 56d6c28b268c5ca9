//! A node in recovery mode: when a mandate is carried out and when it is deleted, which frames the node answers
//! meanwhile, and a power cut at every write on the way.

use super::fuse::Fuse;
use super::{LIMIT, Rig, begun, found, idle, simulate};
use crate::discovery::parted;
use crate::machine::lineage_of;
use crate::machine::tests::{genesis, init_txn, key};
use crate::peers::Ahead;
use crate::{Fatal, Ledger, RestoreFailed};
use claviger_core::cluster_config::{ClusterConfig, SignedConfig};
use claviger_core::codec::Canonical;
use claviger_core::config_chain::ConfigChain;
use claviger_core::crypto::{SigningKey, sha256, sign, sign_as_survivor, sign_batch, sign_header};
use claviger_core::custody::key_slot::{KeySlot, Root, SlotKek, SlotKind};
use claviger_core::custody::recovery_grant::{Consent, Ground, RecoveryGrant, SignedRecoveryGrant};
use claviger_core::custody::resharing::{Resharing, SignedResharing};
use claviger_core::custody::share::{Share, ShareContext};
use claviger_core::drbg::{Drbg, Fresh};
use claviger_core::member_list::{CustodianKeys, Custodians, Genesis, Holder, Member, MemberList, Role};
use claviger_core::name::{Digest, DiskId, Identity, Lineage, NodeId, TxnId};
use claviger_core::record::{RecordKey, Table, View};
use claviger_core::secret::Secret32;
use claviger_core::snapshot::{LogPlace, file};
use claviger_core::time::UnixMs;
use claviger_core::txn::{Batch, Effect, Outcome, Precondition, Put, SignedBatch, Txn};
use claviger_env::disk::{Disk, Reading, Space};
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
fn shares() -> Vec<Share> {
    let context = ShareContext::new(lineage_of(&genesis()), genesis().region, 1, 2, 3).unwrap();
    let secret = |n| Secret32::copy_from(&[n; 32]).unwrap();
    (1..=3).map(|n| Share::new(context.clone(), n, secret(n)).unwrap()).collect()
}

fn custodians() -> Custodians {
    let holder = |share: &Share| {
        let n = share.index();
        let identity = format!("spiffe://test/claviger/custodian/c{n}").parse().unwrap();
        let keys = CustodianKeys::sworn(identity, format!("age1c{n}"), &key(n));
        Holder { keys, index: n, digest: share.digest(), proof_key: share.proof_key() }
    };
    Custodians { region: genesis().region, epoch: 1, threshold: 2, holders: shares().iter().map(holder).collect() }
}

/// The init of a cluster whose custodians hold shares.
pub(super) fn custody(mut txn: Txn, genesis: &Genesis) -> Txn {
    let place = RecordKey::numbered(Table::ClusterConfig, 0);
    let put = txn.puts.iter_mut().find(|put| put.key == place).unwrap();
    let link = SignedConfig::from_bytes(&put.value).unwrap();
    let (set, key_of_set) = (custodians().to_bytes(), RecordKey::only(Table::Custodians));
    let (lineage, custodians) = (lineage_of(genesis), sha256(&[&set]));
    put.value = sign_header(&key(100), ClusterConfig { lineage, custodians, ..link.header }).to_bytes();
    txn.puts.push(Put { key: key_of_set, value: set });
    txn.preconditions.push(Precondition::Exact(key_of_set, 0));
    txn
}

async fn found_in_custody(ledger: &Ledger) -> Result<Outcome, crate::ProposeFailed> {
    let txn = custody(init_txn(&key(1)), &genesis());
    let batch = Batch { lineage: lineage_of(&genesis()), generation: 1, author: NodeId(1), signer: 1, txns: vec![txn] };
    ledger.propose_signed(sign_batch(&key(100), batch), LIMIT).await
}

/// A cluster of one node, with some transactions.
async fn settled(rig: &Rig) -> Ledger {
    let ledger = rig.start().await;
    begun(&ledger).await;
    assert_eq!(found_in_custody(&ledger).await, Ok(Outcome::Accepted(1)));
    for id in 2..=ACKNOWLEDGED {
        assert_eq!(ledger.propose(idle(&ledger, id as u8), LIMIT).await, Ok(Outcome::Accepted(id)));
    }
    ledger
}

fn member() -> Member {
    genesis().roster.members[0].clone()
}

/// The node to which a snapshot is restored. It belongs to no cluster yet.
fn newcomer() -> Rig {
    Rig::numbered(9)
}

fn stranger() -> Member {
    Member { node: NodeId(9), key: key(9).public(), disk: DiskId([9; 16]), role: Role::Voter }
}

fn mandate(chain: &ConfigChain, survivor: Member, ground: Ground) -> RecoveryGrant {
    let head = chain.head().unwrap();
    RecoveryGrant {
        lineage: head.header.lineage,
        generation: head.header.generation + 1,
        survivor,
        ground,
        head: sha256(&[&head.to_bytes()]),
        nonce: [1; 16],
        expires: UnixMs(NOW_MS + HOUR_MS),
        opener: operator(),
        stay: BTreeSet::new(),
    }
}

fn operator() -> Identity {
    "spiffe://test/claviger/operator/root".parse().unwrap()
}

pub(super) fn signed(mandate: RecoveryGrant) -> SignedRecoveryGrant {
    let custodians = custodians();
    let consents = agreed(&mandate.digest(), &custodians);
    SignedRecoveryGrant { mandate, custodians, consents }
}

/// Two of the custodians sign this digest.
fn agreed(matter: &Digest, custodians: &Custodians) -> Vec<Consent> {
    let agrees = |(share, holder): (&Share, &Holder)| {
        Consent::sign(matter, share, &holder.keys.identity, |word| sign(&key(share.index()), word))
    };
    shares().iter().zip(&custodians.holders).take(2).map(agrees).collect()
}

/// The fields of a mandate that differ between tests.
pub(super) struct Given {
    pub survivor: Member,
    pub ground: Ground,
    pub nonce: u8,
}

impl Given {
    /// For a node that would continue with its log as it is now.
    pub fn survivor(ledger: &Ledger) -> Given {
        Given { survivor: member(), ground: Ground::Survivor(ledger.log_end().unwrap()), nonce: 1 }
    }
}

pub(super) fn signed_by_custodians(ledger: &Ledger, Given { survivor, ground, nonce }: Given) -> SignedRecoveryGrant {
    signed(RecoveryGrant { nonce: [nonce; 16], ..mandate(&ledger.chain(), survivor, ground) })
}

fn survivors(ledger: &Ledger) -> RecoveryGrant {
    mandate(&ledger.chain(), member(), Ground::Survivor(ledger.log_end().unwrap()))
}

/// The member list of the generation that a mandate begins.
fn left_behind(chain: &ConfigChain, mandate: &RecoveryGrant) -> MemberList {
    chain.roster().unwrap().left_to(&mandate.survivor, &mandate.stay)
}

/// The batch that begins the generation. All other nodes are retired.
pub(super) fn link_behind(ledger: &Ledger, mandate: SignedRecoveryGrant) -> SignedBatch {
    let (view, chain) = (ledger.view(), ledger.chain());
    let (head, roster) = (chain.head().unwrap(), left_behind(&chain, &mandate.mandate).to_bytes());
    let header = ClusterConfig {
        number: head.header.number + 1,
        previous: sha256(&[&head.to_bytes()]),
        generation: mandate.mandate.generation,
        roster: sha256(&[&roster]),
        mandate: Some(Box::new(mandate)),
        ..head.header.clone()
    };
    let place = RecordKey::numbered(Table::ClusterConfig, header.number);
    let link = sign_as_survivor(&key(ledger.node().0 as u8), sign_header(&key(100), header)).to_bytes();
    let puts = vec![Put { key: place, value: link }, Put { key: RecordKey::only(Table::MemberList), value: roster }];
    let preconditions = puts.iter().map(|put| Precondition::Exact(put.key, view.version(&put.key))).collect();
    let txn = Txn { puts, preconditions, ..idle(ledger, 0xee) };
    assert_eq!((txn.id, &txn.effect), (TxnId([0xee; 16]), &Effect::Records));
    let lineage = head.header.lineage;
    let batch = Batch { lineage, generation: 1, author: ledger.node(), signer: 1, txns: vec![txn] };
    sign_batch(&key(100), batch)
}

async fn begin(ledger: &Ledger) -> Result<Outcome, crate::ProposeFailed> {
    let mandate = ledger.recovery_grant().expect("it goes on alone");
    ledger.propose_signed(link_behind(ledger, mandate), LIMIT).await
}

fn generation(ledger: &Ledger) -> u64 {
    ledger.chain().head().map_or(0, |link| link.header.generation)
}

/// A snapshot in a file, as `snapshot save` writes it.
pub(super) fn saved(ledger: &Ledger, node: &SigningKey) -> Vec<u8> {
    let mut image = ledger.image().unwrap().unwrap();
    let mut bytes = file::head_bytes(image.header());
    let mut last = image.header().image();
    while let Some((part, link)) = image.part().unwrap() {
        bytes.extend(file::part_bytes(&part, &link));
        last = link;
    }
    bytes.extend(file::seal_bytes(NodeId(1), node, &last));
    bytes
}

async fn saved_cluster() -> Vec<u8> {
    let ledger = settled(&Rig::new()).await;
    let bytes = saved(&ledger, &key(1));
    ledger.shutdown().await;
    bytes
}

/// Restores a file, and returns a mandate to continue with it.
pub(super) async fn restored(ledger: &Ledger, bytes: &[u8]) -> Result<RecoveryGrant, RestoreFailed> {
    let mut restoring = ledger.restore().await?;
    restoring.feed(bytes).await?;
    let restored = restoring.finish().await?;
    assert_eq!(restored.custodians, custodians());
    Ok(mandate(&restored.chain, stranger(), Ground::Restored(restored.header.image())))
}

fn is_kept(rig: &Rig) -> bool {
    rig.disk.read(Space::Node, b"mandate").unwrap().is_some()
}

/// Asserts that the node deletes this mandate at its next start, and starts as before.
async fn is_forgotten(rig: &Rig, ledger: Ledger, given: RecoveryGrant) -> Ledger {
    ledger.succeed(signed(given)).await.unwrap();
    assert_eq!((rig.fatal().last(), is_kept(rig)), (Some(&Fatal::Mandated), true));
    let ledger = rig.restart(ledger).await;
    assert_eq!((ledger.recovery_grant(), is_kept(rig), generation(&ledger)), (None, false, 1));
    ledger
}

#[test]
fn a_survivor_goes_on_alone_until_its_generation_begins() {
    simulate(async {
        let rig = Rig::new();
        let ledger = settled(&rig).await;
        let given = survivors(&ledger);
        ledger.succeed(signed(given)).await.unwrap();
        let ledger = rig.restart(ledger).await;
        assert!(ledger.recovery_grant().is_some());
        assert_eq!(begin(&ledger).await, Ok(Outcome::Accepted(SECOND_GENERATION)));
        assert_eq!((ledger.recovery_grant(), generation(&ledger)), (None, 2));
        let ledger = rig.restart(ledger).await;
        let revision = ledger.read_index(LIMIT).await.unwrap();
        assert_eq!((revision.sequence, revision.txn_count), (SECOND_GENERATION, ACKNOWLEDGED + 1));
    });
}

#[test]
fn a_recovery_grant_is_carried_out_within_an_hour_of_its_time_and_not_a_moment_later() {
    simulate(async {
        let rig = Rig::new();
        let ledger = settled(&rig).await;
        let (end, given) = (ledger.log_end(), survivors(&ledger));
        let ours = ledger.lineage();
        ledger.shutdown().await;
        for (expires_ms, now_ms, kept) in [(5, HOUR_MS + 5, true), (5, HOUR_MS + 6, false)] {
            let disk = Arc::new(super::MemoryDisk::default());
            disk.pairs.lock().0 = rig.disk.pairs.lock().0.clone();
            let disk: Arc<dyn Disk> = disk;
            let given = signed(RecoveryGrant { expires: UnixMs(expires_ms), ..given.clone() });
            crate::recovery::keep(&*disk, given).await.unwrap();
            let log = opened(&disk);
            let (carried, now) =
                crate::recovery::carry_out(&disk, NodeId(1), ours, &log, UnixMs(now_ms)).await.unwrap();
            assert_eq!((carried.is_some(), now), (kept, kept), "{now_ms}");
            assert_eq!(disk.read(Space::Node, b"mandate").unwrap().is_some(), kept);
            let further = opened(&disk).last().map(|last| last.index) > end.map(|end| end.index);
            assert_eq!(further, kept, "only a carried-out mandate adds a log entry");
        }
    });
}

#[test]
fn whoever_votes_alone_goes_on_by_another_recovery_grant_whenever_that_comes() {
    simulate(async {
        let rig = Rig::new();
        let ledger = settled(&rig).await;
        let given = survivors(&ledger);
        ledger.succeed(signed(given.clone())).await.unwrap();
        let ledger = rig.restart(ledger).await;
        // This mandate has expired, but still replaces the first one: a node that votes alone cannot go back to voting
        // with others.
        let other = RecoveryGrant { nonce: [2; 16], expires: UnixMs(0), ..given };
        ledger.succeed(signed(other.clone())).await.unwrap();
        let ledger = rig.restart(ledger).await;
        assert_eq!(ledger.recovery_grant().map(|signed| signed.mandate), Some(other));
        assert_eq!(begin(&ledger).await, Ok(Outcome::Accepted(SECOND_GENERATION)));
    });
}

#[test]
fn whoever_went_on_alone_once_can_be_left_alone_again() {
    simulate(async {
        let rig = Rig::new();
        let ledger = settled(&rig).await;
        ledger.succeed(signed(survivors(&ledger))).await.unwrap();
        let ledger = rig.restart(ledger).await;
        assert_eq!(begin(&ledger).await, Ok(Outcome::Accepted(SECOND_GENERATION)));
        let (third, ours) = (survivors(&ledger), ledger.lineage());
        ledger.shutdown().await;
        let disk: Arc<dyn Disk> = rig.disk.clone();
        crate::recovery::keep(&*disk, signed(third.clone())).await.unwrap();
        let carried = crate::recovery::carry_out(&disk, NodeId(1), ours, &opened(&disk), UnixMs(NOW_MS)).await.unwrap();
        assert_eq!(
            (carried.0.map(|signed| signed.mandate), carried.1),
            (Some(third), true),
            "the second mandate is carried out too"
        );
    });
}

/// The next config of the chain, with this change.
fn next_link(chain: &ConfigChain, change: impl FnOnce(&mut ClusterConfig)) -> SignedConfig {
    let head = chain.head().unwrap();
    let (number, previous) = (head.header.number + 1, sha256(&[&head.to_bytes()]));
    let mut header = ClusterConfig { number, previous, ..head.header.clone() };
    change(&mut header);
    sign_header(&key(100), header)
}

/// A config that replaces the shares of [`shares`] with new ones.
fn reshared(chain: &ConfigChain) -> SignedConfig {
    let (lineage, mut drbg) = (chain.lineage().unwrap(), Drbg::grow(Fresh::drawn([4; 32])));
    let root = Root::new(1, Secret32::copy_from(&[1; 32]).unwrap());
    let slot_kek = SlotKek::static_key(Secret32::copy_from(&[2; 32]).unwrap());
    let slot = KeySlot::make(2, SlotKind::Custodians { epoch: 2 }, &slot_kek, &root, &lineage, &mut drbg);
    let (custodians, expires) = (custodians(), UnixMs(NOW_MS));
    let next = Custodians { epoch: 2, ..custodians.clone() };
    let resharing = Resharing { lineage, generation: 1, next: next.clone(), slot, expires, opener: operator() };
    let consents = agreed(&resharing.digest(), &custodians);
    next_link(chain, |header| {
        (header.custodians, header.root) = (sha256(&[&next.to_bytes()]), header.root + 1);
        header.resharing = Some(Box::new(SignedResharing { resharing, custodians, consents }));
    })
}

/// An attacker has copied replaced shares, and a state from their time, and begins a generation with both.
#[test]
fn nobody_is_sent_away_by_the_word_of_shares_that_were_replaced() {
    simulate(async {
        let ledger = settled(&Rig::new()).await;
        let before = ledger.chain();
        let begun = link_behind(&ledger, signed(survivors(&ledger))).batch.txns.remove(0);
        let link = begun.puts.iter().find(|put| put.key.table == Table::ClusterConfig).unwrap();
        let links = vec![before.head().unwrap().clone(), SignedConfig::from_bytes(&link.value).unwrap()];
        let theirs = Ahead { chain: Arc::new(before.with(&begun).unwrap()), links };
        let told = |link| parted(NodeId(2), &before.longer(vec![link]).unwrap(), &theirs);
        assert_eq!(told(next_link(&before, |header| header.seal_epoch += 1)), Some(Fatal::Retired));
        assert_eq!(told(reshared(&before)), Some(Fatal::Forked { generation: 2 }));
    });
}

fn opened(disk: &Arc<dyn Disk>) -> crate::raft::log::Log {
    struct Deaf;
    impl crate::Observer for Deaf {
        fn applied(&self, _: &[RecordKey], _: &crate::Revision) {}
        fn replaced(&self, _: &crate::Revision) {}
        fn fatal(&self, why: &Fatal) {
            panic!("{why}");
        }
    }
    let watermarks = Arc::new(crate::watermark::WatermarkWriter::open(disk.clone()).ok().unwrap());
    crate::raft::log::Log::open(disk.clone(), watermarks, crate::Halt::new(Arc::new(Deaf))).ok().unwrap()
}

#[test]
fn a_survivor_s_recovery_grant_for_more_than_it_has_or_another_cluster_is_forgotten() {
    simulate(async {
        let rig = Rig::new();
        let mut ledger = settled(&rig).await;
        let given = survivors(&ledger);
        let end = ledger.log_end().unwrap();
        let further = Ground::Survivor(LogPlace { index: end.index + 1_000, ..end });
        let later = Ground::Survivor(LogPlace { term: end.term + 1_000, ..end });
        for other in [
            RecoveryGrant { ground: further, ..given.clone() },
            RecoveryGrant { ground: later, ..given.clone() },
            RecoveryGrant { lineage: Lineage([9; 32]), ..given.clone() },
        ] {
            ledger = is_forgotten(&rig, ledger, other).await;
            assert_eq!(ledger.read_index(LIMIT).await.unwrap().sequence, ACKNOWLEDGED);
        }
        ledger.succeed(signed(survivors(&ledger))).await.unwrap();
        assert!(rig.restart(ledger).await.recovery_grant().is_some(), "another one is taken");
    });
}

#[test]
fn a_recovery_grant_for_a_snapshot_that_is_not_there_is_forgotten() {
    simulate(async {
        let (bytes, rig) = (saved_cluster().await, newcomer());
        let ledger = rig.start().await;
        let given = restored(&ledger, &bytes).await.unwrap();
        let other = RecoveryGrant { ground: Ground::Restored(sha256(&[b"another"])), ..given };
        let ledger = is_forgotten_unfounded(&rig, ledger, other).await;
        let given = restored(&ledger, &bytes).await.unwrap();
        ledger.succeed(signed(given)).await.unwrap();
        let ledger = rig.restart(ledger).await;
        assert_eq!(begin(&ledger).await, Ok(Outcome::Accepted(SECOND_GENERATION)));
        assert_eq!((ledger.recovery_grant(), generation(&ledger)), (None, 2));
    });
}

async fn is_forgotten_unfounded(rig: &Rig, ledger: Ledger, given: RecoveryGrant) -> Ledger {
    ledger.succeed(signed(given)).await.unwrap();
    let ledger = rig.restart(ledger).await;
    assert_eq!((ledger.recovery_grant(), is_kept(rig), ledger.lineage()), (None, false, None));
    ledger
}

/// The node is in the genesis, so that a new cluster could be initialized on it.
async fn restored_beside_a_founding() -> (Rig, Ledger, RecoveryGrant) {
    let (bytes, rig) = (saved_cluster().await, Rig::new());
    let ledger = rig.start().await;
    let given = restored(&ledger, &bytes).await.unwrap();
    (rig, ledger, given)
}

#[test]
fn a_snapshot_that_was_restored_and_forgotten_stands_in_no_init_s_way() {
    simulate(async {
        let (rig, ledger, _) = restored_beside_a_founding().await;
        let ledger = rig.restart(ledger).await;
        begun(&ledger).await;
        assert_eq!(found(&ledger).await, Ok(Outcome::Accepted(1)));
        let ledger = rig.restart(ledger).await;
        assert_eq!(ledger.read_index(LIMIT).await.unwrap().sequence, 1, "nothing of the snapshot is in it");
        assert!(matches!(ledger.restore().await.err(), Some(RestoreFailed::NotEmpty)));
    });
}

#[test]
fn a_recovery_grant_for_a_snapshot_is_forgotten_where_another_cluster_is_pinned() {
    simulate(async {
        let (rig, ledger, given) = restored_beside_a_founding().await;
        let other = Genesis { nonce: [8; 32], ..genesis() };
        ledger.succeed(signed(given)).await.unwrap();
        ledger.pin_genesis(&other).await.unwrap();
        let ledger = rig.restart(ledger).await;
        assert_eq!((ledger.recovery_grant(), is_kept(&rig)), (None, false));
        assert_eq!(ledger.genesis(), Some(other));
        assert_eq!(ledger.log_end(), None, "and it waits for the init");
    });
}

#[test]
fn whoever_goes_on_alone_hears_nothing_but_how_the_cluster_stands() {
    simulate(async {
        let rig = Rig::new();
        let ledger = settled(&rig).await;
        ledger.succeed(signed(survivors(&ledger))).await.unwrap();
        let ledger = rig.restart(ledger).await;
        let from = PeerCertificate { key: key(1).public(), claims: NodeId(1) };
        let told = |kind| {
            let (ledger, from) = (ledger.clone(), from);
            async move { ledger.handle(from, Frame { kind, body: bytes::Bytes::new() }).await.unwrap_err() }
        };
        for kind in FrameKind::ALL {
            assert_eq!(told(kind).await.contains("continues alone"), kind != FrameKind::Discovery, "{kind:?}");
        }
        assert_eq!(begin(&ledger).await, Ok(Outcome::Accepted(SECOND_GENERATION)));
        assert!(!told(FrameKind::Raft).await.contains("continues alone"), "its generation has begun");
    });
}

/// How far a recovery had come when the power was cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cut {
    AsBefore,
    Alone,
    Begun,
}

/// Runs a recovery from the mandate to the new generation, as long as the power lasts.
async fn goes_on(rig: &Rig, fuse: &Fuse, ledger: Ledger, given: RecoveryGrant) -> Option<()> {
    let kept = ledger.succeed(signed(given)).await;
    ledger.shutdown().await;
    drop(ledger);
    kept.ok()?;
    let ledger = rig.start_on(Arc::new(fuse.clone())).await.ok()?;
    let begun = begin(&ledger).await;
    ledger.shutdown().await;
    begun.ok().filter(|_| !fuse.blown()).map(drop)
}

/// After the power cut, the log has one more entry only if the mandate was carried out. If the mandate is for a
/// snapshot, the same is true of the genesis.
fn is_whole(rig: &Rig, before: usize) {
    let log = rig.disk.scan(Space::Log, &[], None, 1_000).unwrap().len();
    let stored = rig.disk.read(Space::Node, b"mandate").unwrap();
    let carried_out = stored.is_some_and(|bytes| bytes[2] == 1);
    assert_eq!(log > before, carried_out, "{log} entries, {before} before");
    assert!(rig.disk.read(Space::Node, b"genesis").unwrap().is_some() == (carried_out || before > 0));
}

async fn after(rig: &Rig) -> (Ledger, Cut) {
    let ledger = rig.start().await;
    let cut = match (ledger.recovery_grant().is_some(), generation(&ledger)) {
        (true, _) => Cut::Alone,
        (false, 2) => Cut::Begun,
        (false, _) => Cut::AsBefore,
    };
    (ledger, cut)
}

async fn ends_well(ledger: &Ledger, cut: Cut) {
    if cut == Cut::Alone {
        assert_eq!(begin(ledger).await, Ok(Outcome::Accepted(SECOND_GENERATION)));
    }
    ledger.read_index(LIMIT).await.unwrap();
    assert_eq!((ledger.recovery_grant(), generation(ledger)), (None, 2));
    assert_eq!(ledger.revision().txn_count, ACKNOWLEDGED + 1, "nothing is lost");
}

#[test]
fn a_survivor_whose_power_is_cut_anywhere_is_as_before_or_goes_on_alone() {
    simulate(async {
        let mut seen = Vec::new();
        for left in 0.. {
            let rig = Rig::new();
            settled(&rig).await.shutdown().await;
            let fuse = Fuse::new(rig.disk.clone(), i64::MAX);
            let ledger = rig.start_on(Arc::new(fuse.clone())).await.unwrap();
            ledger.read_index(LIMIT).await.unwrap();
            let (given, before) = (survivors(&ledger), rig.disk.scan(Space::Log, &[], None, 1_000).unwrap().len());
            fuse.lasts(left);
            let whole = goes_on(&rig, &fuse, ledger, given).await;
            is_whole(&rig, before);
            if left % 2 == 0 {
                fuse.lose_unsynced();
            }
            let (mut ledger, cut) = after(&rig).await;
            seen.push(cut);
            if cut == Cut::AsBefore {
                assert_eq!(ledger.read_index(LIMIT).await.unwrap().sequence, ACKNOWLEDGED);
                ledger.succeed(signed(survivors(&ledger))).await.unwrap();
                ledger = rig.restart(ledger).await;
            }
            ends_well(&ledger, if cut == Cut::Begun { cut } else { Cut::Alone }).await;
            ledger.shutdown().await;
            if whole.is_some() {
                break;
            }
        }
        came_all_the_way(&seen);
    });
}

#[test]
fn a_restored_node_whose_power_is_cut_anywhere_is_as_before_or_goes_on_alone() {
    simulate(async {
        let (bytes, mut seen) = (saved_cluster().await, Vec::new());
        for left in 0.. {
            let rig = newcomer();
            let fuse = Fuse::new(rig.disk.clone(), i64::MAX);
            let ledger = rig.start_on(Arc::new(fuse.clone())).await.unwrap();
            fuse.lasts(left);
            let whole = match restored(&ledger, &bytes).await {
                Ok(given) => goes_on(&rig, &fuse, ledger, given).await,
                Err(_) => {
                    ledger.shutdown().await;
                    None
                }
            };
            is_whole(&rig, 0);
            if left % 2 == 0 {
                fuse.lose_unsynced();
            }
            let (mut ledger, cut) = after(&rig).await;
            seen.push(cut);
            if cut == Cut::AsBefore {
                assert_eq!((ledger.lineage(), ledger.log_end()), (None, None));
                let given = restored(&ledger, &bytes).await.unwrap();
                ledger.succeed(signed(given)).await.unwrap();
                ledger = rig.restart(ledger).await;
            }
            ends_well(&ledger, if cut == Cut::Begun { cut } else { Cut::Alone }).await;
            ledger.shutdown().await;
            if whole.is_some() {
                break;
            }
        }
        came_all_the_way(&seen);
    });
}

fn came_all_the_way(seen: &[Cut]) {
    assert!(seen.is_sorted(), "later cuts come no less far: {seen:?}");
    assert!([Cut::AsBefore, Cut::Alone, Cut::Begun].iter().all(|cut| seen.contains(cut)), "{seen:?}");
}
