//! Custodians' signatures on a decision. Each custodian signs twice: with their share, which they do not send, and with their own
//! key. So a node that received a share to unseal the cluster cannot consent on behalf of the share's holder.

use crate::cluster::member_list::{Custodians, ShareHolder};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto;
use crate::custody::share::{self, Share};
use crate::error::{ShareRefusalReason, ShareRefused};
use crate::name::{Digest, Identity, Signature};
use crate::time::UnixMs;

const DOMAIN: &[u8] = b"claviger/v1/consent\0";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consent {
    /// Number of the custodian's share.
    pub index: u8,
    /// Made with the share's proof key. It signs the challenge, which consists of the subject's digest, the share index and the holder.
    pub signature: Signature,
    /// Made with the holder's own key. It signs the same challenge, with a different domain label.
    pub own_key_signature: Signature,
}

impl Consent {
    /// Signs the digest `subject` for the holder of a share. `sign_with_own_key` signs with the holder's own key.
    pub fn sign(
        subject: &Digest,
        share: &Share,
        holder: &Identity,
        sign_with_own_key: impl FnOnce(&[u8]) -> Signature,
    ) -> Consent {
        let index = share.index();
        let challenge = consent_challenge_bytes(subject, index, holder);

        Consent {
            index,
            signature: share.sign_challenge(&challenge),
            own_key_signature: sign_with_own_key(&own_key_signed_bytes(&challenge)),
        }
    }
}

impl Canonical for Consent {
    fn write(&self, w: &mut Writer) {
        w.u8(self.index).raw(&self.signature.0).raw(&self.own_key_signature.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Consent { index: r.u8()?, signature: Signature::read(r)?, own_key_signature: Signature::read(r)? })
    }
}

/// When a custodian signed, by the clock of the node that received the signature. For display only: it is not signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsentArrival {
    /// Number of the custodian's share.
    pub index: u8,
    pub time: UnixMs,
}

impl Canonical for ConsentArrival {
    fn write(&self, w: &mut Writer) {
        w.u8(self.index).u64(self.time.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(ConsentArrival { index: r.u8()?, time: UnixMs(r.u64()?) })
    }
}

/// The custodians who have signed, in order of arrival, and the custodians who have not, in order of share index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsentTally<'a> {
    pub signed: Vec<(&'a Identity, UnixMs)>,
    pub missing: Vec<&'a Identity>,
}

impl<'a> ConsentTally<'a> {
    /// Divides the custodians by whether their signatures have arrived.
    pub fn new(custodians: &'a Custodians, arrivals: &[ConsentArrival]) -> ConsentTally<'a> {
        let name = |holder: &'a ShareHolder| &holder.keys.identity;
        let signed =
            arrivals.iter().filter_map(|one| Some((name(find_holder(custodians, one.index)?), one.time))).collect();

        let has_signed = |holder: &&ShareHolder| arrivals.iter().any(|one| one.index == holder.index);
        let missing = custodians.holders.iter().filter(|holder| !has_signed(holder)).map(name).collect();

        ConsentTally { signed, missing }
    }
}

/// Returns the bytes that a custodian signs with share `index` to agree to `subject`: see `Share::sign_challenge`.
fn consent_challenge_bytes(subject: &Digest, index: u8, holder: &Identity) -> Vec<u8> {
    let mut w = Writer::default();
    w.raw(&subject.0).u8(index);
    holder.write(&mut w);
    w.into_bytes()
}

/// The bytes that the holder signs with their own key.
fn own_key_signed_bytes(challenge: &[u8]) -> Vec<u8> {
    [DOMAIN, challenge].concat()
}

/// True if at least `required` custodians have signed, each once and in the order of their indices, and all signatures
/// are valid.
pub fn has_enough_valid_consents(
    subject: &Digest,
    custodians: &Custodians,
    consents: &[Consent],
    required: usize,
) -> bool {
    let is_valid = |consent: &Consent| {
        find_holder(custodians, consent.index).is_some_and(|holder| is_signed_by(subject, holder, consent))
    };
    let is_sorted_and_distinct = consents.is_sorted_by(|a, b| a.index < b.index);

    required > 0 && consents.len() >= required && is_sorted_and_distinct && consents.iter().all(is_valid)
}

/// Like [`verify_and_add`], but a duplicate signature is not an error. Returns true if the signature is new.
///
/// # Errors
/// As for [`verify_and_add`], except for duplicates.
pub fn verify_and_add_if_new(
    subject: &Digest,
    custodians: &Custodians,
    consents: &mut Vec<Consent>,
    bearer: &Identity,
    consent: Consent,
) -> Result<bool, ShareRefused> {
    match verify_and_add(subject, custodians, consents, bearer, consent) {
        Err(refused) if refused.reason == ShareRefusalReason::Duplicate => Ok(false),
        other => other.map(|()| true),
    }
}

/// Verifies a signature and inserts it into `consents`, which stays sorted by share index.
///
/// # Errors
/// The error says why the signature was refused. A refused signature leaves `consents` unchanged.
pub fn verify_and_add(
    subject: &Digest,
    custodians: &Custodians,
    consents: &mut Vec<Consent>,
    bearer: &Identity,
    consent: Consent,
) -> Result<(), ShareRefused> {
    let is_custodian = custodians.holders.iter().any(|holder| holder.keys.identity == *bearer);
    let reason = match find_holder(custodians, consent.index) {
        _ if !is_custodian => Some(ShareRefusalReason::NotACustodian),
        None => Some(ShareRefusalReason::WrongIndex),
        Some(holder) if holder.keys.identity != *bearer => Some(ShareRefusalReason::NotTheHolder),
        Some(_) if consents.iter().any(|known| known.index == consent.index) => Some(ShareRefusalReason::Duplicate),
        Some(holder) if !is_signed_by(subject, holder, &consent) => Some(ShareRefusalReason::WrongProof),
        Some(_) => None,
    };
    if let Some(reason) = reason {
        return Err(build_share_refusal(&custodians.holders, consent.index, bearer, reason));
    }

    let at = consents.partition_point(|known| known.index < consent.index);
    consents.insert(at, consent);
    Ok(())
}

/// A refusal that names the holder of share `index`.
pub fn build_share_refusal(
    holders: &[ShareHolder],
    index: u8,
    bearer: &Identity,
    reason: ShareRefusalReason,
) -> ShareRefused {
    let holder = holders.iter().find(|one| one.index == index).map(|holder| holder.keys.identity.clone());
    ShareRefused { index, holder, bearer: bearer.clone(), reason }
}

fn find_holder(custodians: &Custodians, index: u8) -> Option<&ShareHolder> {
    custodians.holders.iter().find(|holder| holder.index == index)
}

fn is_signed_by(subject: &Digest, holder: &ShareHolder, consent: &Consent) -> bool {
    let challenge = consent_challenge_bytes(subject, holder.index, &holder.keys.identity);
    share::verify_possession_proof(&holder.proof_key, &challenge, &consent.signature)
        && crypto::verify(&holder.keys.signing, &own_key_signed_bytes(&challenge), &consent.own_key_signature)
}
