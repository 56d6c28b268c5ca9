//! Reseals records under the newest barrier term, then deletes the keys of the older terms. After that, a keyring that
//! was stolen earlier cannot decrypt newer records.
//!
//! Every transaction with sealed records has a precondition on its keyring (`draft.rs`). So once there is a new
//! keyring, no record under an older term is accepted, however long the transaction has waited. If one pass over all
//! records then finds none of an older term, there is none.

use super::root_key::Turned;
use super::seal::newest_header;
use crate::custody::key_slot::Root;
use crate::decide::draft::{Draft, unasked};
use crate::decide::{Decision, TxnContext, TxnMetadata};
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::keyring::Keyring;
use crate::policy::{Permit, RotateBarrier};
use crate::record::RecordKey;
use crate::txn::{Effect, Put, Txn};

/// Limits of one transaction: records read, and bytes written before the last record.
const LOOKED_AT_MAX: usize = 256;
const BYTES_MAX: usize = 512 << 10;

pub struct Followed {
    /// Reseals some records. None if there is nothing to reseal.
    pub txn: Option<Txn>,
    /// Where to continue; none at the end.
    pub next: Option<RecordKey>,
}

/// Reseals those of the next records after `after` that have an older barrier term. Their plaintext and their version
/// stay the same.
pub fn follow_newest_term(
    txn_ctx: &TxnContext<'_>,
    after: Option<&RecordKey>,
    drbg: &mut Drbg,
) -> Result<Followed, InternalError> {
    let found = txn_ctx.view.all(after, LOOKED_AT_MAX);
    let (mut puts, mut bytes, mut next) = (Vec::new(), 0, None);
    for (key, record) in found.iter().filter(|(key, _)| key.table.sealed()) {
        let anew = txn_ctx.keyring.reseal_record(&txn_ctx.lineage, key, &record.value, drbg);
        let anew = anew.map_err(|_| {
            InternalError("a stored record cannot be decrypted, so it cannot be encrypted under the new barrier key")
        })?;
        let Some(value) = anew else { continue };
        bytes += value.len();
        puts.push(Put { key: *key, value });
        if bytes >= BYTES_MAX {
            next = Some(*key);
            break;
        }
    }
    let next = next.or_else(|| found.last().filter(|_| found.len() == LOOKED_AT_MAX).map(|(key, _)| *key));
    let txn = (!puts.is_empty())
        .then(|| Txn { effect: Effect::Reseal, ..unasked(txn_ctx, Vec::new(), puts, Vec::new(), drbg) });
    Ok(Followed { txn, next })
}

/// Lifetime of a barrier term, in milliseconds of cluster time; then the next one begins. The number of records needs
/// no limit: each is sealed under a key of its own.
pub const TERM_MS: u64 = 90 * 24 * 60 * 60 * 1_000;

/// Begins a new barrier term; existing records are resealed in the background. The root key stays the same. The outcome
/// is the number of the new term.
///
/// # Errors
/// `BadRequest` while records are still under an older term; `Contended` if the root key was rotated meanwhile.
pub fn rotate_barrier(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RotateBarrier>,
    root: &Root,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    if txn_ctx.keyring.terms() > 1 {
        return Err(InvalidRequest::BadRequest(ON_THEIR_WAY).into());
    }
    let next = another_term(txn_ctx, drbg)?;
    let renewed = Turned::under_the_same(txn_ctx, root, &next, |_| {}, drbg)?;
    let mut draft = Draft::by(txn_ctx, &permit);
    renewed.write(&mut draft);
    Ok(draft.finish_numbered(metadata, next.term().0.into(), drbg))
}

const ON_THEIR_WAY: &str = "a cluster whose records are all encrypted under the newest barrier term; that is still \
                            under way";

/// As [`rotate_barrier`], if the newest term is at least `TERM_MS` old; else none.
pub fn rotate_barrier_in_time(txn_ctx: &TxnContext<'_>, root: &Root, drbg: &mut Drbg) -> Result<Option<Txn>, Error> {
    if txn_ctx.now.since_ms(txn_ctx.keyring.term_since()) < TERM_MS {
        return Ok(None);
    }
    let next = another_term(txn_ctx, drbg)?;
    let Turned { puts, preconditions } = Turned::under_the_same(txn_ctx, root, &next, |_| {}, drbg)?;
    Ok(Some(unasked(txn_ctx, preconditions, puts, Vec::new(), drbg)))
}

fn another_term(txn_ctx: &TxnContext<'_>, drbg: &mut Drbg) -> Result<Keyring, InvalidRequest> {
    let room = txn_ctx.keyring.has_room_for_a_term();
    room.then(|| txn_ctx.keyring.with_another_term(txn_ctx.now, drbg)).ok_or(InvalidRequest::TooMany("barrier terms"))
}

/// Deletes every barrier term but the newest from the keyring, which `root` locks. Before this, the caller must have
/// checked all records, beginning when the newest cluster config was number `since`, and found none of an older term.
/// None if there is a newer cluster config.
///
/// # Errors
/// `Contended` if the root key was rotated meanwhile.
pub fn forget_older_terms(
    txn_ctx: &TxnContext<'_>,
    root: &Root,
    since: u64,
    drbg: &mut Drbg,
) -> Result<Option<Txn>, Error> {
    let (newest, _) = newest_header(txn_ctx.view)?.ok_or(InternalError("an open node has no header"))?;
    if newest.header.number != since {
        return Ok(None);
    }
    let left = txn_ctx.keyring.with_newest_term_alone();
    let Turned { puts, preconditions } = Turned::under_the_same(txn_ctx, root, &left, |_| {}, drbg)?;
    Ok(Some(unasked(txn_ctx, preconditions, puts, Vec::new(), drbg)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::test_cluster::{TestCluster, given};
    use crate::decide::{JoinTicketRequest, create_join_ticket, rotate_root};
    use crate::error::UnavailableReason;
    use crate::name::NodeId;
    use crate::policy::Cluster;
    use crate::record::{Table, View};
    use crate::secret::Secret32;

    fn root(number: u32) -> Root {
        Root::new(number, Secret32::copy_from(&[number as u8; 32]).unwrap())
    }

    /// A new cluster after one rotation of the root key, so with two barrier terms.
    fn turned() -> TestCluster {
        let mut cluster = TestCluster::founded();
        turns(&mut cluster);
        cluster
    }

    fn turns(cluster: &mut TestCluster) {
        let mut luck = cluster.luck();
        let next = given(&root(2));
        let txn = rotate_root(&cluster.txn_ctx(), cluster.permit(Cluster), &next, TxnMetadata::default(), &mut luck)
            .unwrap()
            .txn;
        cluster.apply(&txn).unwrap();
        goes_on(cluster);
    }

    fn goes_on(cluster: &mut TestCluster) {
        let sealed = cluster.records.record(&RecordKey::only(Table::Keyring)).unwrap().value;
        cluster.keyring = Keyring::open(&root(2), &cluster.lineage, &sealed).unwrap();
    }

    fn opens(cluster: &TestCluster) -> Vec<(RecordKey, u64, Vec<u8>)> {
        let sealed = cluster.records.all(None, usize::MAX).into_iter().filter(|(key, _)| key.table.sealed());
        let plain = sealed.map(|(key, record)| {
            let opened = cluster.keyring.open_record(&cluster.lineage, &key, &record.value);
            (key, record.version, opened.expect("it opens").expose().to_vec())
        });
        plain.collect()
    }

    #[test]
    fn records_follow_the_newest_term_and_say_what_they_said() {
        let mut cluster = turned();
        let (before, mut luck) = (opens(&cluster), cluster.luck());
        assert!(!before.is_empty() && cluster.keyring.terms() == 2);
        let followed = follow_newest_term(&cluster.txn_ctx(), None, &mut luck).unwrap();
        assert!(followed.next.is_none(), "they are few");
        cluster.apply(&followed.txn.expect("they are of the first term")).unwrap();
        let again = follow_newest_term(&cluster.txn_ctx(), None, &mut luck).unwrap();
        assert!(again.txn.is_none() && again.next.is_none());

        let head = cluster.chain().head().unwrap().header.number;
        assert!(forget_older_terms(&cluster.txn_ctx(), &root(2), head - 1, &mut luck).unwrap().is_none(), "too early");
        let txn = forget_older_terms(&cluster.txn_ctx(), &root(2), head, &mut luck).unwrap().unwrap();
        assert!(cluster.chain().with(&txn).is_some(), "the state machine takes it");
        cluster.apply(&txn).unwrap();
        goes_on(&mut cluster);
        assert_eq!((cluster.keyring.terms(), opens(&cluster)), (1, before));
    }

    /// The transaction waited in the queue of a node without a connection, and is signed only when it leaves the queue,
    /// with the newest transaction key.
    #[test]
    fn what_was_sealed_with_an_older_keyring_is_never_accepted() {
        let mut cluster = TestCluster::founded();
        let (mut luck, permit) = (cluster.luck(), cluster.permit(Cluster));
        let req = JoinTicketRequest { node: NodeId(2), good_for_ms: 1_000 };
        let waits = create_join_ticket(&cluster.txn_ctx(), permit, &req, TxnMetadata::default(), &mut luck).unwrap();
        turns(&mut cluster);
        assert!(cluster.apply(&waits.txn).is_err());
    }

    #[test]
    fn another_term_comes_when_it_is_asked_for_and_every_quarter_of_a_year() {
        let mut cluster = TestCluster::founded();
        let (root, mut luck) = (root(1), cluster.luck());
        assert!(
            rotate_barrier_in_time(&cluster.txn_ctx(), &root, &mut luck).unwrap().is_none(),
            "the term has just begun"
        );
        let txn = rotate_barrier(&cluster.txn_ctx(), cluster.permit(Cluster), &root, TxnMetadata::default(), &mut luck)
            .unwrap();
        assert_eq!(txn.outcome, 2);
        cluster.now = cluster.now.plus_ms(TERM_MS);
        let txn = rotate_barrier_in_time(&cluster.txn_ctx(), &root, &mut luck).unwrap().expect("the term has expired");
        assert!(cluster.chain().with(&txn).is_some(), "the state machine takes it");
        let two = cluster.keyring.with_another_term(cluster.now, &mut luck);
        let one = std::mem::replace(&mut cluster.keyring, two);
        let early =
            rotate_barrier(&cluster.txn_ctx(), cluster.permit(Cluster), &root, TxnMetadata::default(), &mut luck);
        assert_eq!(early.map(|one| one.outcome), Err(InvalidRequest::BadRequest(ON_THEIR_WAY).into()));
        cluster.keyring = one;
        let stale = rotate_barrier_in_time(&cluster.txn_ctx(), &self::root(2), &mut luck);
        assert_eq!(stale.map(drop), Err(UnavailableReason::Contended.into()), "the root key was rotated");
    }

    #[test]
    fn a_walk_goes_on_where_it_was() {
        let mut cluster = turned();
        (0..LOOKED_AT_MAX as u64 + 9)
            .for_each(|n| cluster.plant(RecordKey::numbered(Table::Ticket, n), b"one of many"));
        let (mut luck, mut after, mut looked) = (cluster.luck(), None, 0);
        loop {
            let Followed { next, .. } = follow_newest_term(&cluster.txn_ctx(), after.as_ref(), &mut luck).unwrap();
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
