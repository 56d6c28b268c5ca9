//! Offers shares without the command line, so that tests can send a node what the command line would refuse to send.

use crate::cluster::ProcessCluster;
use crate::connection::NodeConnection;
use crate::custodian::TestCustodian;
use crate::error::{ErrorContext, Result};
use age::x25519;
use claviger_core::codec::Canonical;
use claviger_core::crypto::{SigningKey, sign};
use claviger_core::custody::ceremony::{CeremonyKey, PresenceProof};
use claviger_core::custody::key_transport::seal_share_to_ceremony_key;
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
pub struct CeremonyParticipant {
    connection: NodeConnection,
    bearer: Identity,
    signing: SigningKey,
    key: CeremonyKey,
}

impl CeremonyParticipant {
    /// Begins a ceremony at a node, or joins the one that is running.
    pub async fn begin_or_join_ceremony(
        cluster: &ProcessCluster,
        node: u64,
        custodian: &TestCustodian,
    ) -> Result<CeremonyParticipant> {
        let connection = cluster.connect(node, &custodian.credentials).await?;
        let begun =
            connection.seal().begin_unseal(BeginUnsealRequest {}).await.context("begin the ceremony")?.into_inner();
        let key = CeremonyKey::from_bytes(&begun.statement).context("the ceremony's statement")?;
        Ok(CeremonyParticipant {
            connection,
            key,
            signing: read_signing_key(custodian)?,
            bearer: custodian.uri().parse().context("custodian")?,
        })
    }

    /// Seals, proves and offers `share` correctly, whether or not the share is valid.
    pub async fn build_and_send_offer(&self, share: &Share) -> Result<Result<OfferShareResponse, Status>> {
        let request = self.build_offer(share)?;
        Ok(self.send_offer(request).await)
    }

    /// Builds the request that [`CeremonyParticipant::build_and_send_offer`] sends, for tests that modify it.
    pub fn build_offer(&self, share: &Share) -> Result<OfferShareRequest> {
        let sealed = seal_share_to_ceremony_key(&self.key, &self.bearer, share, &mut new_drbg()?)
            .context("the key is no X-Wing key")?;
        let proof = share.sign_challenge(&self.key.possession_challenge(share.index(), &self.bearer));
        let own = |message: &[u8]| sign(&self.signing, message);
        let presence = PresenceProof::sign(&self.key, (share.index(), &self.bearer), false, own);
        Ok(OfferShareRequest {
            ceremony: self.key.ceremony_id().0.to_vec().into(),
            index: share.index().into(),
            sealed_share: sealed.into(),
            proof: proof.0.to_vec().into(),
            presence: presence.signature.0.to_vec().into(),
            stays: presence.no_forwarding,
        })
    }

    /// Sends any offer.
    pub async fn send_offer(&self, request: OfferShareRequest) -> Result<OfferShareResponse, Status> {
        self.connection.seal().offer_share(request).await.map(tonic::Response::into_inner)
    }
}

/// Opens a custodian's share file with their private key.
pub fn decrypt_share_file(custodian: &TestCustodian, file: &Path) -> Result<Share> {
    decrypt_share_with_private_file(&custodian.private, file)
}

/// The same for a custodian that is known only by the private file.
pub fn decrypt_share_with_private_file(private: &Path, file: &Path) -> Result<Share> {
    let file = ShareFile::from_str(&std::fs::read_to_string(file).context(file.display())?).context("share file")?;
    let decryptor = age::Decryptor::new(age::armor::ArmoredReader::new(file.armor.as_bytes())).context("share file")?;
    let identity = read_age_identity(private)?;
    let mut payload = Vec::new();
    decryptor
        .decrypt(std::iter::once(&identity as &dyn age::Identity))
        .context("share file")?
        .read_to_end(&mut payload)?;
    file.parse_and_verify_share(&payload).context("share file")
}

fn read_age_identity(private: &Path) -> Result<x25519::Identity> {
    let text = std::fs::read_to_string(private).context(private.display())?;
    let word = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').find(|w| w.starts_with("AGE-SECRET-KEY-1"));
    x25519::Identity::from_str(word.context("no age identity in the private file")?).context("age identity")
}

/// The custodian's own key: the last line of their private file.
fn read_signing_key(custodian: &TestCustodian) -> Result<SigningKey> {
    let text = std::fs::read_to_string(&custodian.private).context(custodian.private.display())?;
    let seed = text.split_whitespace().last().context("an empty private file")?.trim_matches('"');
    let seed = Secret32::copy_from(&hex::decode(seed).context("a seed")?).context("a seed of 32 bytes")?;
    Ok(SigningKey::from_seed(seed))
}

/// The same share with its last bit flipped.
pub fn flip_last_bit(share: &Share) -> Result<Share> {
    let mut payload = share.to_payload().expose().to_vec();
    *payload.last_mut().context("an empty share")? ^= 1;
    Share::from_payload(&payload).context("a flipped share")
}

/// The text of a forged share file, which has a valid checksum and is encrypted to the custodian.
pub fn forged_share_file_text(custodian: &TestCustodian, file: &Path) -> Result<String> {
    let share = flip_last_bit(&decrypt_share_file(custodian, file)?)?;
    let file = ShareFile::from_str(&std::fs::read_to_string(file).context(file.display())?).context("share file")?;
    let armor =
        age::encrypt_and_armor(&read_age_identity(&custodian.private)?.to_public(), share.to_payload().expose())
            .context("age")?;
    Ok(ShareFile { checksum: share.digest(), armor, ..file }.to_string())
}

/// A DRBG seeded by the operating system.
pub fn new_drbg() -> Result<Drbg> {
    let mut seed = [0; 32];
    getrandom(&mut seed, GetRandomFlags::empty()).context("randomness of the system")?;
    Ok(Drbg::from_seed(Fresh::from_entropy(seed)))
}
