//! Offers shares without the command line, so that tests can send a node what the command line would refuse to send.

use crate::cluster::Cluster;
use crate::error::{About, Result};
use crate::people::Custodian;
use crate::wire::Line;
use age::x25519;
use claviger_core::codec::Canonical;
use claviger_core::crypto::{SigningKey, sign};
use claviger_core::custody::ceremony::{CeremonyKey, Presence};
use claviger_core::custody::key_transport::seal_share;
use claviger_core::custody::share::{Share, ShareFile};
use claviger_core::drbg::{Drbg, Fresh};
use claviger_core::name::Identity;
use claviger_core::secret::Secret32;
use claviger_proto::v1::{BeginUnsealRequest, OfferShareRequest, OfferShareResponse};
use rustix::rand::{GetRandomFlags, getrandom};
use std::io::Read;
use std::path::Path;
use std::str::FromStr;
use tonic::Status;

/// A custodian who takes part in a ceremony with their own certificate.
pub struct Guest {
    line: Line,
    bearer: Identity,
    signing: SigningKey,
    key: CeremonyKey,
}

impl Guest {
    /// Begins a ceremony at a node, or joins the one that is running.
    pub async fn arrive(cluster: &Cluster, node: u64, custodian: &Custodian) -> Result<Guest> {
        let line = cluster.line(node, &custodian.credentials).await?;
        let begun = line.seal().begin_unseal(BeginUnsealRequest {}).await.about("begin the ceremony")?.into_inner();
        let key = CeremonyKey::from_bytes(&begun.statement).about("the ceremony's statement")?;
        Ok(Guest { line, key, signing: signing(custodian)?, bearer: custodian.uri().parse().about("custodian")? })
    }

    /// Seals, proves and offers `share` correctly, whether or not the share is valid.
    pub async fn offer(&self, share: &Share) -> Result<Result<OfferShareResponse, Status>> {
        let ask = self.offering(share)?;
        Ok(self.send(ask).await)
    }

    /// Builds the request that [`CeremonyParticipant::offer`] sends, for tests that modify it.
    pub fn offering(&self, share: &Share) -> Result<OfferShareRequest> {
        let sealed = seal_share(&self.key, &self.bearer, share, &mut drbg()?).about("the key is no X-Wing key")?;
        let proof = share.prove(&self.key.challenge(share.index(), &self.bearer));
        let own = |word: &[u8]| sign(&self.signing, word);
        let presence = Presence::sign(&self.key, (share.index(), &self.bearer), false, own);
        Ok(OfferShareRequest {
            ceremony: self.key.id().0.to_vec().into(),
            index: share.index().into(),
            sealed_share: sealed.into(),
            proof: proof.0.to_vec().into(),
            presence: presence.signature.0.to_vec().into(),
            stays: presence.stays,
        })
    }

    /// Sends any offer.
    pub async fn send(&self, ask: OfferShareRequest) -> Result<OfferShareResponse, Status> {
        self.line.seal().offer_share(ask).await.map(tonic::Response::into_inner)
    }
}

/// Opens a custodian's share file with their private key.
pub fn open_share(custodian: &Custodian, file: &Path) -> Result<Share> {
    let file = ShareFile::from_str(&std::fs::read_to_string(file).about(file.display())?).about("share file")?;
    let decryptor = age::Decryptor::new(age::armor::ArmoredReader::new(file.armor.as_bytes())).about("share file")?;
    let identity = identity(custodian)?;
    let mut payload = Vec::new();
    decryptor
        .decrypt(std::iter::once(&identity as &dyn age::Identity))
        .about("share file")?
        .read_to_end(&mut payload)?;
    file.accept(&payload).about("share file")
}

fn identity(custodian: &Custodian) -> Result<x25519::Identity> {
    let text = std::fs::read_to_string(&custodian.private).about(custodian.private.display())?;
    let word = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').find(|w| w.starts_with("AGE-SECRET-KEY-1"));
    x25519::Identity::from_str(word.about("no age identity in the private file")?).about("age identity")
}

/// The custodian's own key: the last line of their private file.
fn signing(custodian: &Custodian) -> Result<SigningKey> {
    let text = std::fs::read_to_string(&custodian.private).about(custodian.private.display())?;
    let seed = text.split_whitespace().last().about("an empty private file")?.trim_matches('"');
    let seed = Secret32::copy_from(&hex::decode(seed).about("a seed")?).about("a seed of 32 bytes")?;
    Ok(SigningKey::from_seed(seed))
}

/// The same share with its last bit flipped.
pub fn flipped(share: &Share) -> Result<Share> {
    let mut payload = share.to_payload().expose().to_vec();
    *payload.last_mut().about("an empty share")? ^= 1;
    Share::from_payload(&payload).about("a flipped share")
}

/// The text of a forged share file, which has a valid checksum and is encrypted to the custodian.
pub fn made_up(custodian: &Custodian, file: &Path) -> Result<String> {
    let share = flipped(&open_share(custodian, file)?)?;
    let file = ShareFile::from_str(&std::fs::read_to_string(file).about(file.display())?).about("share file")?;
    let armor = age::encrypt_and_armor(&identity(custodian)?.to_public(), share.to_payload().expose()).about("age")?;
    Ok(ShareFile { checksum: share.digest(), armor, ..file }.to_string())
}

/// A DRBG seeded by the operating system.
pub fn drbg() -> Result<Drbg> {
    let mut seed = [0; 32];
    getrandom(&mut seed, GetRandomFlags::empty()).about("randomness of the system")?;
    Ok(Drbg::grow(Fresh::drawn(seed)))
}
