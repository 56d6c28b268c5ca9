//! Reseals records under the newest barrier term, then deletes the keys of the older terms. After that, a keyring that
//! was stolen earlier cannot decrypt newer records.
//!
//! Every transaction with sealed records has a precondition on its keyring (`draft.rs`). So once there is a new keyring, no record
//! under an older term is accepted, however long the transaction has waited. One full pass that finds no record under an older term
//! therefore proves that none exists.
//!
//! The pass skips a record that no term can decrypt. Otherwise that one record would block the deletion of the older terms,
//! and all other records would stay under a key that a removed node knows.

use super::root_key::KeyringUpdate;
use super::seal::newest_config;
use crate::custody::key_slot::RootKey;
use crate::decide::draft::{TxnDraft, build_background_txn};
use crate::decide::{Decision, TxnContext, TxnMetadata};
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::keyring::Keyring;
use crate::policy::{Permit, RotateBarrier};
use crate::record::{Record, RecordKey};
use crate::txn::{Effect, Put, Txn};

/// Limits for one transaction. It scans up to `SCANNED_RECORDS_MAX` records, and stops early once it has written `BYTES_MAX` bytes.
const SCANNED_RECORDS_MAX: usize = 256;
const BYTES_MAX: usize = 512 << 10;

pub struct ResealStep {
    /// The transaction that reseals the scanned records, or None if none of them needs resealing.
    pub txn: Option<Txn>,
    /// The record after which the next scan starts, or None if the scan has reached the end.
    pub next: Option<RecordKey>,
    /// Records that were skipped because they cannot be decrypted.
    pub unreadable: Vec<(RecordKey, Record)>,
}

/// Scans the next records after `after`, and reseals those that use an older barrier term. Their plaintext and version do not
/// change.
pub fn reseal_next_records(txn_ctx: &TxnContext<'_>, after: Option<&RecordKey>, drbg: &mut Drbg) -> ResealStep {
    let found = txn_ctx.view.scan_all(after, SCANNED_RECORDS_MAX);
    let mut puts = Vec::new();
    let mut unreadable = Vec::new();
    let mut bytes = 0;
    let mut next = None;

    for (key, record) in found.iter().filter(|(key, _)| key.table.is_sealed()) {
        let Ok(resealed) = txn_ctx.keyring.reseal_record(&txn_ctx.lineage, key, &record.value, drbg) else {
            unreadable.push((*key, record.clone()));
            continue;
        };

        let Some(value) = resealed else { continue };
        bytes += value.len();
        puts.push(Put { key: *key, value });
        if bytes >= BYTES_MAX {
            next = Some(*key);
            break;
        }
    }

    let next = next.or_else(|| found.last().filter(|_| found.len() == SCANNED_RECORDS_MAX).map(|(key, _)| *key));
    let txn = (!puts.is_empty())
        .then(|| Txn { effect: Effect::Reseal, ..build_background_txn(txn_ctx, Vec::new(), puts, Vec::new(), drbg) });
    ResealStep { txn, next, unreadable }
}

/// Lifetime of a barrier term, in milliseconds of cluster time. A term needs no limit on the number of records, because each record
/// is sealed under its own key.
pub const TERM_MS: u64 = 90 * 24 * 60 * 60 * 1_000;

/// Begins a new barrier term; existing records are resealed in the background. The root key stays the same. The outcome
/// is the number of the new term.
///
/// # Errors
/// `BadRequest` while records are still under an older term; `Contended` if the root key was rotated meanwhile.
pub fn rotate_barrier(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RotateBarrier>,
    root: &RootKey,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    if txn_ctx.keyring.barrier_term_count() > 1 {
        return Err(InvalidRequest::BadRequest(RESEAL_IN_PROGRESS).into());
    }

    let next = keyring_with_new_term(txn_ctx, drbg)?;
    let update = KeyringUpdate::with_same_root(txn_ctx, root, &next, |_| {}, drbg)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    update.write_to_draft(&mut draft);
    Ok(draft.finish_with_number_outcome(metadata, next.current_barrier_term_and_key().0.into(), drbg))
}

const RESEAL_IN_PROGRESS: &str = "the cluster is still re-encrypting its records after the last rotation; try again \
     when the metric claviger_barrier_terms is 1";

/// Like [`rotate_barrier`], but returns None if the newest term is younger than `TERM_MS`.
pub fn rotate_barrier_if_due(txn_ctx: &TxnContext<'_>, root: &RootKey, drbg: &mut Drbg) -> Result<Option<Txn>, Error> {
    if txn_ctx.now.ms_since(txn_ctx.keyring.term_started_at()) < TERM_MS {
        return Ok(None);
    }

    let next = keyring_with_new_term(txn_ctx, drbg)?;
    let KeyringUpdate { puts, preconditions } = KeyringUpdate::with_same_root(txn_ctx, root, &next, |_| {}, drbg)?;
    Ok(Some(build_background_txn(txn_ctx, preconditions, puts, Vec::new(), drbg)))
}

fn keyring_with_new_term(txn_ctx: &TxnContext<'_>, drbg: &mut Drbg) -> Result<Keyring, InvalidRequest> {
    if !txn_ctx.keyring.has_room_for_a_term() {
        return Err(InvalidRequest::TooMany(
            "too many barrier terms are in use; wait until the cluster has re-encrypted its records, and try again",
        ));
    }
    Ok(txn_ctx.keyring.with_new_barrier_term(txn_ctx.now, drbg))
}

/// Deletes all barrier terms except the newest from the keyring. `root` is the root key that locks the keyring. The caller must first
/// have scanned all records and found none that is sealed under an older term. `since` is the number of the newest cluster config
/// when that scan began. Returns None if a newer cluster config exists.
///
/// # Errors
/// `Contended` if the root key was rotated meanwhile.
pub fn delete_older_terms(
    txn_ctx: &TxnContext<'_>,
    root: &RootKey,
    since: u64,
    drbg: &mut Drbg,
) -> Result<Option<Txn>, Error> {
    let (newest, _) = newest_config(txn_ctx.view)?.ok_or(InternalError("an open node has no cluster config"))?;
    if newest.config.number != since {
        return Ok(None);
    }

    let left = txn_ctx.keyring.with_only_newest_barrier_term();
    let KeyringUpdate { puts, preconditions } = KeyringUpdate::with_same_root(txn_ctx, root, &left, |_| {}, drbg)?;
    Ok(Some(build_background_txn(txn_ctx, preconditions, puts, Vec::new(), drbg)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::test_cluster::{TestCluster, next_root_on_node_1};
    use crate::decide::{JoinTicketRequest, create_join_ticket, rotate_root};
    use crate::error::UnavailableReason;
    use crate::name::NodeId;
    use crate::policy::Cluster;
    use crate::record::{RecordView, Table};
    use crate::secret::Secret32;

    fn test_root(number: u32) -> RootKey {
        RootKey::new(number, Secret32::copy_from(&[number as u8; 32]).unwrap())
    }

    /// A new cluster after one rotation of the root key, so with two barrier terms.
    fn cluster_with_rotated_root() -> TestCluster {
        let mut cluster = TestCluster::new();
        apply_root_rotation(&mut cluster);
        cluster
    }

    fn apply_root_rotation(cluster: &mut TestCluster) {
        let mut drbg = cluster.fork_drbg();
        let next = next_root_on_node_1(&test_root(2));
        let txn =
            rotate_root(&cluster.txn_ctx(), cluster.admin_permit(Cluster), &next, TxnMetadata::default(), &mut drbg)
                .unwrap()
                .txn;
        cluster.apply(&txn).unwrap();
        reload_keyring(cluster);
    }

    fn reload_keyring(cluster: &mut TestCluster) {
        let sealed = cluster.records.record(&RecordKey::singleton(Table::Keyring)).unwrap().value;
        cluster.keyring = Keyring::open(&test_root(2), &cluster.lineage, &sealed).unwrap();
    }

    fn decrypt_sealed_records(cluster: &TestCluster) -> Vec<(RecordKey, u64, Vec<u8>)> {
        let sealed = cluster.records.scan_all(None, usize::MAX).into_iter().filter(|(key, _)| key.table.is_sealed());
        let plain = sealed.map(|(key, record)| {
            let opened = cluster.keyring.open_record(&cluster.lineage, &key, &record.value);
            (key, record.version, opened.expect("it opens").expose().to_vec())
        });
        plain.collect()
    }

    #[test]
    fn resealed_records_keep_their_plaintext_and_version() {
        let mut cluster = cluster_with_rotated_root();
        let before = decrypt_sealed_records(&cluster);
        let mut drbg = cluster.fork_drbg();
        assert!(!before.is_empty() && cluster.keyring.barrier_term_count() == 2);
        let step = reseal_next_records(&cluster.txn_ctx(), None, &mut drbg);
        assert!(step.next.is_none(), "they are few");
        cluster.apply(&step.txn.expect("they are of the first term")).unwrap();
        let again = reseal_next_records(&cluster.txn_ctx(), None, &mut drbg);
        assert!(again.txn.is_none() && again.next.is_none());

        let head = cluster.config_chain().newest_config().unwrap().config.number;
        assert!(
            delete_older_terms(&cluster.txn_ctx(), &test_root(2), head - 1, &mut drbg).unwrap().is_none(),
            "too early"
        );
        let txn = delete_older_terms(&cluster.txn_ctx(), &test_root(2), head, &mut drbg).unwrap().unwrap();
        assert!(cluster.config_chain().with_txn(&txn).is_some(), "the state machine takes it");
        cluster.apply(&txn).unwrap();
        reload_keyring(&mut cluster);
        assert_eq!((cluster.keyring.barrier_term_count(), decrypt_sealed_records(&cluster)), (1, before));
    }

    /// The transaction waited in the queue of a node without a connection, and is signed only when it leaves the queue,
    /// with the newest transaction key.
    #[test]
    fn txn_sealed_with_an_older_keyring_is_rejected() {
        let mut cluster = TestCluster::new();
        let mut drbg = cluster.fork_drbg();
        let permit = cluster.admin_permit(Cluster);
        let req = JoinTicketRequest { node: NodeId(2), good_for_ms: 1_000, is_for_witness: false };
        let queued = create_join_ticket(&cluster.txn_ctx(), permit, &req, TxnMetadata::default(), &mut drbg).unwrap();
        apply_root_rotation(&mut cluster);
        assert!(cluster.apply(&queued.txn).is_err());
    }

    #[test]
    fn barrier_rotates_on_request_and_every_90_days() {
        let mut cluster = TestCluster::new();
        let root = test_root(1);
        let mut drbg = cluster.fork_drbg();
        assert!(
            rotate_barrier_if_due(&cluster.txn_ctx(), &root, &mut drbg).unwrap().is_none(),
            "the term has just begun"
        );
        let txn =
            rotate_barrier(&cluster.txn_ctx(), cluster.admin_permit(Cluster), &root, TxnMetadata::default(), &mut drbg)
                .unwrap();
        assert_eq!(txn.outcome, 2);
        cluster.now = cluster.now.plus_ms(TERM_MS);
        let txn = rotate_barrier_if_due(&cluster.txn_ctx(), &root, &mut drbg).unwrap().expect("the term has expired");
        assert!(cluster.config_chain().with_txn(&txn).is_some(), "the state machine takes it");
        let two = cluster.keyring.with_new_barrier_term(cluster.now, &mut drbg);
        let one = std::mem::replace(&mut cluster.keyring, two);
        let early =
            rotate_barrier(&cluster.txn_ctx(), cluster.admin_permit(Cluster), &root, TxnMetadata::default(), &mut drbg);
        assert_eq!(early.map(|one| one.outcome), Err(InvalidRequest::BadRequest(RESEAL_IN_PROGRESS).into()));
        cluster.keyring = one;
        let stale = rotate_barrier_if_due(&cluster.txn_ctx(), &self::test_root(2), &mut drbg);
        assert_eq!(stale.map(drop), Err(UnavailableReason::Contended.into()), "the root key was rotated");
    }

    #[test]
    fn reseal_scan_resumes_from_its_cursor() {
        let mut cluster = cluster_with_rotated_root();
        (0..SCANNED_RECORDS_MAX as u64 + 9)
            .for_each(|n| cluster.put_sealed(RecordKey::from_number(Table::Ticket, n), b"one of many"));
        let mut drbg = cluster.fork_drbg();
        let mut after = None;
        let mut looked = 0;
        loop {
            let ResealStep { next, .. } = reseal_next_records(&cluster.txn_ctx(), after.as_ref(), &mut drbg);
            looked += 1;
            assert!(next.is_none() || next > after);
            after = next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(looked, 2);
    }
}
