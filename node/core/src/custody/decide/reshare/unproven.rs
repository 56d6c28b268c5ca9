//! Replaces the old shares by the new ones though some holders cannot verify theirs. Custodians who agreed may have
//! destroyed their old shares: then no other resharing can ever be agreed to, and after a restart the cluster could not
//! be unsealed.
//!
//! Enough old holders must still have signed the list of new holders with their shares. This waives only the proof that
//! a few new shares work and were sealed to their holders' own keys. So the number of waived proofs must be below the
//! threshold, and as many custodians as the threshold must approve.

use super::super::root_key::Next;
use super::{Swap, dealt};
use crate::custody::consent;
use crate::custody::resharing::Underway;
use crate::decide::draft::Draft;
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

const OTHERS: &str =
    "name every holder whose new share is not proven, and no others: `claviger operator resharing` lists them";
const TOO_FEW: &str = "too few new shares are proven: at least as many must be proven as open the cluster, and fewer \
                       than that may be missing";
const NOT_AGREED: &str = "too few old holders have agreed to the new shares: as many must agree as open the cluster";

/// The resharing, if this administrator may finish it without those proofs.
///
/// # Errors
/// `Denied`; `NoCeremony` if there is no such resharing; `Unmet` if too few shares are verified or too few holders
/// agree.
pub fn may_finish_unproven(
    txn_ctx: &TxnContext<'_>,
    caller: &Identity,
    req: &UnprovenSharesRequest,
) -> Result<Underway, Error> {
    if !has_role(txn_ctx.view, caller, RoleKind::Administrator)? {
        return Err(Error::Denied);
    }
    let found = dealt(txn_ctx)?
        .filter(|found| found.resharing().digest() == req.resharing)
        .ok_or(InvalidRequest::NoCeremony)?;
    let late: BTreeSet<&Identity> = found.holders().missing.into_iter().collect();
    let next = &found.resharing().next;
    let threshold = usize::from(next.threshold);
    let proven = consent::is_agreed(&req.resharing, next, &found.proven, threshold);
    let wanted = match () {
        () if !found.signed.is_agreed() => Some(NOT_AGREED),
        () if late != req.unproven.iter().collect() => Some(OTHERS),
        () if late.len() >= threshold || !proven => Some(TOO_FEW),
        () => None,
    };
    wanted.map_or(Ok(found), |wanted| Err(InvalidRequest::Unmet(wanted).into()))
}

/// Replaces the old shares by the new ones, and rotates the root key. The outcome is the number of the new root key.
///
/// # Errors
/// As for [`may_finish_unproven`] and `rotate_root`.
pub fn finish_unproven(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ConsentToResharing>,
    (req, next): (&UnprovenSharesRequest, &Next),
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    let caller = permit.caller().identity();
    let found = may_finish_unproven(txn_ctx, caller, req)?;
    let Swap { turned, deletes } = Swap::to(txn_ctx, found, next, drbg)?;
    let mut draft = Draft::by(txn_ctx, &permit);
    draft.rely(&RoleBinding::key(caller));
    turned.write(&mut draft);
    deletes.into_iter().for_each(|key| draft.delete(key));
    Ok(draft.finish_numbered(metadata, next.root.number().into(), drbg))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{agrees, begins, proves, root};
    use super::*;
    use crate::custody::resharing::RESHARING_MS;
    use crate::decide::test_cluster::{ADMIN, TestCluster, USER, custodian, given, request, who};
    use crate::decide::{shares, underway};
    use crate::policy::Cluster;

    /// A resharing with `proven` verified new shares, to which `agreed` old holders agree.
    fn dealt(proven: usize, agreed: usize) -> (TestCluster, super::super::Reshared, UnprovenSharesRequest) {
        let mut cluster = TestCluster::founded();
        let reshared = begins(&mut cluster, 0, &[]).unwrap();
        let resharing = reshared.underway.resharing().digest();
        reshared.shares[..proven].iter().for_each(|dealt| _ = proves(&mut cluster, &resharing, dealt));
        (0..agreed).for_each(|old| _ = agrees(&mut cluster, &resharing, old).unwrap());
        let unproven = reshared.shares[proven..].iter().map(|dealt| dealt.holder.identity.clone()).collect();
        (cluster, reshared, UnprovenSharesRequest { resharing, unproven })
    }

    fn may(cluster: &TestCluster, by: &str, req: &UnprovenSharesRequest) -> Result<(), Error> {
        may_finish_unproven(&cluster.txn_ctx(), &who(by), req).map(drop)
    }

    #[test]
    fn new_shares_count_without_those_who_lost_theirs_even_after_their_day() {
        let (mut cluster, reshared, req) = dealt(3, 3);
        cluster.now = cluster.now.plus_ms(RESHARING_MS);
        assert!(underway(&cluster.txn_ctx()).unwrap().is_none(), "the resharing has expired");
        let (mut luck, next) = (cluster.luck(), root(2));
        let decision = finish_unproven(
            &cluster.txn_ctx(),
            cluster.permit(Cluster),
            (&req, &given(&next)),
            request(1, "without"),
            &mut luck,
        )
        .unwrap();
        assert!(cluster.chain().with(&decision.txn).is_some(), "nodes of every release take it");
        cluster.apply(&decision.txn).unwrap();
        let head = cluster.chain().head().unwrap().header.clone();
        let [slot] = &crate::decide::slots(&cluster.records).unwrap()[..] else { panic!("the old slot is gone") };
        cluster.found = reshared.shares;
        let opened = slot.unlock(&cluster.slot_kek(slot.number), &cluster.lineage, &head.root_commitment).unwrap();
        assert_eq!(opened.key().expose(), next.key().expose());
        let proven = shares(&cluster.records).unwrap().proven;
        assert_eq!(proven.shares.iter().map(|share| share.index).collect::<Vec<_>>(), [1, 2, 3]);
    }

    #[test]
    fn refuses_new_shares_that_too_few_have_proven_or_agreed_to() {
        let refused = |why| Err(InvalidRequest::Unmet(why).into());
        let (cluster, _, req) = dealt(3, 2);
        assert_eq!(may(&cluster, ADMIN, &req), refused(NOT_AGREED));
        let (cluster, _, req) = dealt(2, 3);
        assert_eq!(may(&cluster, ADMIN, &req), refused(TOO_FEW), "the others alone would open the cluster");
        let (cluster, _, req) = dealt(4, 3);
        assert_eq!(may(&cluster, ADMIN, &req), Ok(()));
        let others = UnprovenSharesRequest { unproven: vec![custodian("alice")], ..req.clone() };
        assert_eq!(may(&cluster, ADMIN, &others), refused(OTHERS));
        assert_eq!(may(&cluster, USER, &req), Err(Error::Denied));
        let others = UnprovenSharesRequest { resharing: Digest([7; 32]), ..req };
        assert_eq!(may(&cluster, ADMIN, &others), Err(InvalidRequest::NoCeremony.into()));
    }
}
