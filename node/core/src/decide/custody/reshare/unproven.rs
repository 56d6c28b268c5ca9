//! Finishes a resharing although some holders cannot verify their new shares. This is needed because custodians who agreed may have
//! destroyed their old shares. They could then not consent to another resharing, and the cluster could not be unsealed after a
//! restart.
//!
//! Enough old holders must still have signed the list of new holders with their shares. Only one requirement is waived: a few new
//! holders need not prove that their shares work and were sealed to their own keys. Because of that risk, the number of unproven
//! shares must be below the threshold, and a threshold of custodians must approve.

use super::super::root_key::NextRootKey;
use super::{ShareSwap, pending_or_agreed_resharing};
use crate::custody::consent;
use crate::custody::resharing::PendingResharing;
use crate::decide::draft::TxnDraft;
use crate::decide::roles::has_role;
use crate::decide::{Decision, TxnContext, TxnMetadata};
use crate::drbg::Drbg;
use crate::error::{Error, InvalidRequest};
use crate::name::{Digest, Identity};
use crate::policy::{ConsentToResharing, Permit, RoleBinding, RoleKind};
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnprovenSharesRequest {
    /// Digest of the resharing.
    pub resharing: Digest,
    /// All holders whose new shares are not verified.
    pub unproven: Vec<Identity>,
}

const WRONG_UNPROVEN_HOLDERS: &str =
    "name every holder whose new share is not proven, and no others: `claviger operator resharing` lists them";
const TOO_FEW_PROVEN: &str = "too few new shares are proven: the number of proven shares must reach the threshold, and the \
     number of unproven shares must be below the threshold";
const NOT_AGREED: &str =
    "too few old holders have agreed to the new shares; a threshold of them must run `claviger custodian accept`";

/// Returns the resharing, if this administrator may finish it without the missing proofs.
///
/// # Errors
/// `Denied`; `NoCeremony` if there is no such resharing; `FailedPrecondition` if too few shares are verified or too few holders
/// agree.
pub fn check_can_finish_with_unproven_shares(
    txn_ctx: &TxnContext<'_>,
    caller: &Identity,
    req: &UnprovenSharesRequest,
) -> Result<PendingResharing, Error> {
    if !has_role(txn_ctx.view, caller, RoleKind::Administrator)? {
        return Err(Error::Denied);
    }

    let found = pending_or_agreed_resharing(txn_ctx)?
        .filter(|found| found.resharing().digest() == req.resharing)
        .ok_or(InvalidRequest::NoCeremony)?;

    let missing: BTreeSet<&Identity> = found.new_holders_proof_tally().missing.into_iter().collect();
    let next = &found.resharing().next;
    let threshold = usize::from(next.threshold);
    let proven = consent::has_enough_valid_consents(&req.resharing, next, &found.proven, threshold);

    if !found.signed.has_enough_consents() {
        return Err(InvalidRequest::FailedPrecondition(NOT_AGREED).into());
    }
    if missing != req.unproven.iter().collect() {
        return Err(InvalidRequest::FailedPrecondition(WRONG_UNPROVEN_HOLDERS).into());
    }
    if missing.len() >= threshold || !proven {
        return Err(InvalidRequest::FailedPrecondition(TOO_FEW_PROVEN).into());
    }
    Ok(found)
}

/// Replaces the old shares by the new ones, and rotates the root key. The outcome is the number of the new root key.
///
/// # Errors
/// As for [`check_can_finish_with_unproven_shares`] and `rotate_root`.
pub fn finish_resharing_with_unproven_shares(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ConsentToResharing>,
    req: &UnprovenSharesRequest,
    next: &NextRootKey,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    let caller = permit.caller().identity()?;
    let found = check_can_finish_with_unproven_shares(txn_ctx, caller, req)?;
    let ShareSwap { update, deletes } = ShareSwap::new(txn_ctx, found, next, drbg)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.require_unchanged(&RoleBinding::record_key(caller));
    update.write_to_draft(&mut draft);
    for key in deletes {
        draft.delete(key);
    }
    Ok(draft.finish_with_number_outcome(metadata, next.root.number().into(), drbg))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{agree_with_old_share, apply_begin_resharing, prove_new_share, test_root};
    use super::*;
    use crate::custody::resharing::RESHARING_MS;
    use crate::decide::test_cluster::{
        ADMIN, TestCluster, USER, custodian_identity, metadata_with_idempotency_key, next_root_on_node_1,
        parse_identity,
    };
    use crate::decide::{pending_resharing, read_share_status};
    use crate::policy::Cluster;

    /// A resharing with `proven` verified new shares, to which `agreed` old holders agree.
    fn setup_partial_resharing(
        proven: usize,
        agreed: usize,
    ) -> (TestCluster, super::super::BegunResharing, UnprovenSharesRequest) {
        let mut cluster = TestCluster::new();
        let reshared = apply_begin_resharing(&mut cluster, 0, &[]).unwrap();
        let resharing = reshared.pending.resharing().digest();
        reshared.shares[..proven].iter().for_each(|dealt| _ = prove_new_share(&mut cluster, &resharing, dealt));
        (0..agreed).for_each(|old| _ = agree_with_old_share(&mut cluster, &resharing, old).unwrap());
        let unproven = reshared.shares[proven..].iter().map(|dealt| dealt.holder.identity.clone()).collect();
        (cluster, reshared, UnprovenSharesRequest { resharing, unproven })
    }

    fn check_can_finish_as(cluster: &TestCluster, by: &str, req: &UnprovenSharesRequest) -> Result<(), Error> {
        check_can_finish_with_unproven_shares(&cluster.txn_ctx(), &parse_identity(by), req).map(drop)
    }

    #[test]
    fn resharing_can_finish_with_unproven_shares_even_after_it_expires() {
        let (mut cluster, reshared, req) = setup_partial_resharing(3, 3);
        cluster.now = cluster.now.plus_ms(RESHARING_MS);
        assert!(pending_resharing(&cluster.txn_ctx()).unwrap().is_none(), "the resharing has expired");

        let mut drbg = cluster.fork_drbg();
        let next = test_root(2);
        let decision = finish_resharing_with_unproven_shares(
            &cluster.txn_ctx(),
            cluster.admin_permit(Cluster),
            &req,
            &next_root_on_node_1(&next),
            metadata_with_idempotency_key(1, "without"),
            &mut drbg,
        )
        .unwrap();
        assert!(cluster.config_chain().with_txn(&decision.txn).is_some(), "nodes of every release take it");

        cluster.apply(&decision.txn).unwrap();
        let head = cluster.config_chain().newest_config().unwrap().config.clone();
        let [slot] = &crate::decide::read_slots(&cluster.records).unwrap()[..] else { panic!("the old slot is gone") };
        cluster.dealt_shares = reshared.shares;
        let opened = slot
            .unlock_root_key(&cluster.slot_kek_from_three_shares(slot.number), &cluster.lineage, &head.root_commitment)
            .unwrap();
        assert_eq!(opened.secret().expose(), next.secret().expose());

        let proven = read_share_status(&cluster.records).unwrap().proven;
        assert_eq!(proven.shares.iter().map(|share| share.index).collect::<Vec<_>>(), [1, 2, 3]);
    }

    #[test]
    fn refuses_new_shares_that_too_few_have_proven_or_agreed_to() {
        let refused = |reason| Err(InvalidRequest::FailedPrecondition(reason).into());
        let (cluster, _, req) = setup_partial_resharing(3, 2);
        assert_eq!(check_can_finish_as(&cluster, ADMIN, &req), refused(NOT_AGREED));
        let (cluster, _, req) = setup_partial_resharing(2, 3);
        assert_eq!(
            check_can_finish_as(&cluster, ADMIN, &req),
            refused(TOO_FEW_PROVEN),
            "the others alone would open the cluster"
        );
        let (cluster, _, req) = setup_partial_resharing(4, 3);
        assert_eq!(check_can_finish_as(&cluster, ADMIN, &req), Ok(()));
        let others = UnprovenSharesRequest { unproven: vec![custodian_identity("alice")], ..req.clone() };
        assert_eq!(check_can_finish_as(&cluster, ADMIN, &others), refused(WRONG_UNPROVEN_HOLDERS));
        assert_eq!(check_can_finish_as(&cluster, USER, &req), Err(Error::Denied));
        let others = UnprovenSharesRequest { resharing: Digest([7; 32]), ..req };
        assert_eq!(check_can_finish_as(&cluster, ADMIN, &others), Err(InvalidRequest::NoCeremony.into()));
    }
}
