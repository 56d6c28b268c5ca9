//! Tests of share verification, with a threshold of three of five custodians.

use super::*;
use crate::crypto::sign;
use crate::custody::key_slot::RootKey;
use crate::custody::transcript::tests::run_ceremony_for_transcript;
use crate::decide::custody::reshare::tests::{
    apply_begin_resharing, apply_share_swap, prove_all_new_shares_and_agree, remove_custodian_role,
};
use crate::decide::test_cluster::{
    CUSTODIANS, TestCluster, acme_key_name, custodian_identity, custodian_signing_key, metadata_with_idempotency_key,
};
use crate::decide::{CreateKeyRequest, create_key};
use crate::error::ShareRefused;
use crate::keys::key::{Algorithm, Labels};
use crate::name::Signature;
use crate::policy::Cluster;
use crate::secret::Secret32;

/// The request of the holder with that index, signed for `time`.
fn signed_proof_request(cluster: &TestCluster, holder: usize, time: UnixMs) -> ProveShareRequest {
    let ShareStatus { custodians, .. } = read_share_status(&cluster.records).unwrap();
    let share = &cluster.dealt_shares[holder].share;
    let who = custodian_identity(CUSTODIANS[holder]);
    let subject = share_verification::digest_to_sign(&cluster.lineage, &custodians, time);
    ProveShareRequest {
        time,
        proof: Consent::sign(&subject, share, &who, |message| sign(&custodian_signing_key(&who), message)),
    }
}

fn apply_share_proof(
    cluster: &mut TestCluster,
    who: &str,
    req: &ProveShareRequest,
) -> Result<ShareStatus, Option<ShareRefusalReason>> {
    let mut drbg = cluster.fork_drbg();
    let permit = cluster.try_permit_for(&custodian_identity(who).to_string(), Cluster).unwrap();
    let decided = verify_and_record_share_proof(
        &cluster.txn_ctx(),
        permit,
        req,
        metadata_with_idempotency_key(1, who),
        &mut drbg,
    );
    let decision = decided.map_err(|refused| match refused {
        Error::InvalidRequest(InvalidRequest::Share(ShareRefused { reason, .. })) => Some(reason),
        _ => None,
    })?;
    cluster.apply(&decision.txn).unwrap();
    Ok(decision.outcome)
}

fn last_proven_times(cluster: &TestCluster) -> Vec<Option<UnixMs>> {
    let ShareStatus { custodians, proven, .. } = read_share_status(&cluster.records).unwrap();
    custodians.holders.iter().map(|holder| proven.last_proven_at(holder.index)).collect()
}

#[test]
fn cluster_records_when_each_share_was_proven() {
    let mut cluster = TestCluster::new();
    assert_eq!(last_proven_times(&cluster), [None; 5], "no share was proven since init");
    let begun = cluster.now;
    let req = signed_proof_request(&cluster, 3, begun);
    assert!(apply_share_proof(&mut cluster, "dave", &req).is_ok());
    let req = signed_proof_request(&cluster, 0, begun);
    assert!(apply_share_proof(&mut cluster, "alice", &req).is_ok());
    cluster.now = begun.plus_ms(5_000);
    let req = signed_proof_request(&cluster, 3, begun);
    assert!(apply_share_proof(&mut cluster, "dave", &req).is_ok());
    assert_eq!(last_proven_times(&cluster), [Some(begun), None, None, Some(cluster.now), None]);
}

#[test]
fn key_creation_is_refused_until_every_share_is_proven() {
    let mut cluster = TestCluster::with_unverified_shares_allowed(false);
    let mut drbg = cluster.fork_drbg();
    let mut try_create_key = |cluster: &TestCluster| {
        let req = CreateKeyRequest {
            algorithm: Algorithm::Aes256Gcm,
            labels: Labels::default(),
            options: Default::default(),
        };
        create_key(
            &cluster.txn_ctx(),
            cluster.admin_permit(acme_key_name("invoices")),
            req,
            TxnMetadata::default(),
            &mut drbg,
        )
        .map(drop)
    };
    for (holder, who) in CUSTODIANS.iter().enumerate() {
        assert_eq!(try_create_key(&cluster), Err(InvalidRequest::SharesUnproven(5 - holder).into()));
        let req = signed_proof_request(&cluster, holder, cluster.now);
        assert!(apply_share_proof(&mut cluster, who, &req).is_ok());
    }
    assert_eq!(try_create_key(&cluster), Ok(()));
    assert_eq!(
        try_create_key(&TestCluster::with_unverified_shares_allowed(true)),
        Ok(()),
        "init allowed unverified shares"
    );
}

#[test]
fn share_proof_is_refused_if_forged_stale_or_from_another_holder() {
    let mut cluster = TestCluster::new();
    let now = cluster.now;
    let req = signed_proof_request(&cluster, 0, cluster.now);
    let before = cluster.digest_of_all_records();
    assert_eq!(apply_share_proof(&mut cluster, "bob", &req), Err(Some(ShareRefusalReason::NotTheHolder)));

    let request_with_index = |index| ProveShareRequest { time: now, proof: Consent { index, ..req.proof.clone() } };
    assert_eq!(
        apply_share_proof(&mut cluster, "bob", &request_with_index(2)),
        Err(Some(ShareRefusalReason::WrongProof))
    );
    assert_eq!(
        apply_share_proof(&mut cluster, "bob", &request_with_index(9)),
        Err(Some(ShareRefusalReason::WrongIndex))
    );

    let by_share = req.proof.clone();
    let by_hand = req.proof.clone();
    for proof in [
        Consent { signature: Signature([7; 64]), ..by_share },
        Consent { own_key_signature: Signature([7; 64]), ..by_hand },
    ] {
        assert_eq!(
            apply_share_proof(&mut cluster, "alice", &ProveShareRequest { time: now, proof }),
            Err(Some(ShareRefusalReason::WrongProof))
        );
    }
    let other = ProveShareRequest { time: now.plus_ms(1), ..req.clone() };
    assert_eq!(
        apply_share_proof(&mut cluster, "alice", &other),
        Err(Some(ShareRefusalReason::WrongProof)),
        "signed for another moment"
    );

    cluster.now = now.plus_ms(PROOF_TIME_SKEW_MS_MAX + 1);
    assert_eq!(
        apply_share_proof(&mut cluster, "alice", &req),
        Err(Some(ShareRefusalReason::Expired)),
        "signed long ago"
    );
    assert_eq!(cluster.digest_of_all_records(), before);
}

#[test]
fn unseal_ceremony_and_resharing_mark_shares_as_proven() {
    let mut cluster = TestCluster::new();
    let mut drbg = cluster.fork_drbg();
    let first = run_ceremony_for_transcript(&cluster, &[1, 4, 0]);
    let txn = store_transcript_and_mark_shares(&cluster.txn_ctx(), &first, &mut drbg).unwrap().unwrap();
    cluster.apply(&txn).unwrap();
    assert!(
        store_transcript_and_mark_shares(&cluster.txn_ctx(), &first, &mut drbg).unwrap().is_none(),
        "it is kept once"
    );
    let now = Some(cluster.now);
    assert_eq!(last_proven_times(&cluster), [now, now, None, None, now]);
    let before = run_ceremony_for_transcript(&cluster, &[2, 3, 4]);
    let reshared = apply_begin_resharing(&mut cluster, 0, &[]).unwrap();
    prove_all_new_shares_and_agree(&mut cluster, &reshared);
    let proven_at = Some(cluster.now);
    cluster.now = cluster.now.plus_ms(9);
    apply_share_swap(&mut cluster, reshared, &RootKey::new(2, Secret32::copy_from(&[2; 32]).unwrap()));
    assert_eq!(last_proven_times(&cluster), [proven_at; 5], "the time of the proof, not of the swap");
    cluster.now = cluster.now.plus_ms(9);
    let txn = store_transcript_and_mark_shares(&cluster.txn_ctx(), &before, &mut drbg).unwrap().unwrap();
    cluster.apply(&txn).unwrap();
    assert_eq!(last_proven_times(&cluster), [proven_at; 5], "the old shares open nothing now");
    assert_eq!(read_transcripts(&cluster.records).len(), 2);
}

#[test]
fn share_is_barred_when_its_holder_loses_the_role() {
    let mut cluster = TestCluster::new();
    assert_eq!(read_share_status(&cluster.records).unwrap().barred, BTreeSet::new());
    remove_custodian_role(&mut cluster, "carol");
    assert_eq!(read_share_status(&cluster.records).unwrap().barred, BTreeSet::from([3]));
}

#[test]
fn only_the_newest_transcripts_are_kept() {
    let mut cluster = TestCluster::new();
    let mut drbg = cluster.fork_drbg();
    let mut one = run_ceremony_for_transcript(&cluster, &[0, 1, 2]);
    for nth in 0..=TRANSCRIPTS_MAX as u64 {
        one.ceremony.key.opened = UnixMs(nth);
        let txn = store_transcript_and_mark_shares(&cluster.txn_ctx(), &one, &mut drbg).unwrap().unwrap();
        cluster.apply(&txn).unwrap();
    }
    let mut kept: Vec<u64> = read_transcripts(&cluster.records).iter().map(|one| one.ceremony.key.opened.0).collect();
    kept.sort_unstable();
    assert_eq!(kept, (1..=TRANSCRIPTS_MAX as u64).collect::<Vec<_>>());
}
