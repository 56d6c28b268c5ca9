//! The host's signed statement about a ceremony's one-time key, and how a custodian's tool verifies it. `key_transport` encrypts
//! shares to that key.

use crate::cluster::config_chain::ConfigChain;
use crate::cluster::member_list::{MemberRole, ShareHolder};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::kem::KemPublic;
use crate::crypto::{self, SigningKey};
use crate::custody::mandate::SignedMandate;
use crate::name::{CeremonyId, Digest, Identity, Lineage, NodeId, Signature, VerifyingKey};
use crate::time::UnixMs;
use std::fmt;

const FORMAT: u16 = 1;
const DOMAIN: &[u8] = b"claviger/v1/ceremony-key\0";
const PRESENCE_DOMAIN: &[u8] = b"claviger/v1/presence\0";

/// A ceremony's one-time key, and its purpose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CeremonyKey {
    pub lineage: Lineage,
    pub generation: u64,
    /// The seal epoch in which the cluster is sealed, and which this ceremony unseals.
    pub seal_epoch: u64,
    /// SHA-256 of the custodians record. The ceremony accepts only the shares of those custodians.
    pub custodians: Digest,
    pub opener: Identity,
    /// When the ceremony started, by the host's clock.
    pub opened: UnixMs,
    pub host: NodeId,
    /// How many times the host node has started.
    pub incarnation: u64,
    /// When the host deletes the key, by its own clock.
    pub expires: UnixMs,
    /// Shares are encrypted to this key.
    pub public: KemPublic,
}

impl CeremonyKey {
    pub fn signed_bytes(&self) -> Vec<u8> {
        let mut w = Writer::default();
        w.raw(DOMAIN);
        self.write(&mut w);
        w.into_bytes()
    }

    /// The first half of the digest. A different ceremony has a different id, so people can compare ceremonies by reading their
    /// ids out.
    pub fn ceremony_id(&self) -> CeremonyId {
        CeremonyId(*self.digest().0.first_chunk().expect("half of a digest"))
    }

    /// SHA-256 of the signed bytes. Proofs and encrypted shares are bound to it.
    pub fn digest(&self) -> Digest {
        crypto::sha256(&[&self.signed_bytes()])
    }

    /// Returns the challenge that `bearer` signs with share `index` to prove possession of that share: see `Share::sign_challenge`.
    pub fn possession_challenge(&self, index: u8, bearer: &Identity) -> Vec<u8> {
        let mut w = Writer::default();
        w.raw(&self.digest().0).u8(index);
        bearer.write(&mut w);
        w.into_bytes()
    }

    fn presence_signed_bytes(&self, index: u8, bearer: &Identity, no_forwarding: bool) -> Vec<u8> {
        [PRESENCE_DOMAIN, &self.possession_challenge(index, bearer), &[u8::from(no_forwarding)]].concat()
    }

    /// True if shares may be forwarded from `other`: both ceremonies have the same cluster, seal epoch and custodians,
    /// and overlap in time.
    fn accepts_shares_from(&self, other: &CeremonyKey) -> bool {
        let scope = |key: &CeremonyKey| (key.lineage, key.generation, key.seal_epoch, key.custodians);
        scope(self) == scope(other) && self.opened < other.expires && other.opened < self.expires
    }

    /// Signs with the host's identity key.
    pub fn sign(self, key: &SigningKey) -> SignedCeremonyKey {
        SignedCeremonyKey { signature: crypto::sign(key, &self.signed_bytes()), key: self }
    }
}

impl Canonical for CeremonyKey {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).raw(&self.lineage.0).u64(self.generation).u64(self.seal_epoch).raw(&self.custodians.0);
        self.opener.write(w);
        w.u64(self.opened.0).u64(self.host.0).u64(self.incarnation).u64(self.expires.0);
        self.public.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a ceremony statement has an unknown format"));
        }

        Ok(CeremonyKey {
            lineage: Lineage::read(r)?,
            generation: r.u64()?,
            seal_epoch: r.u64()?,
            custodians: Digest::read(r)?,
            opener: Identity::read(r)?,
            opened: UnixMs(r.u64()?),
            host: NodeId::read(r)?,
            incarnation: r.u64()?,
            expires: UnixMs(r.u64()?),
            public: KemPublic::read(r)?,
        })
    }
}

/// A custodian's signature that proves their participation in a ceremony. It is made with the custodian's own key, so the ceremony's
/// host cannot forge it. The host could forge a signature that is made with the share, because the host briefly holds the share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PresenceProof {
    /// Ed25519 over the ceremony's challenge and `no_forwarding`.
    pub signature: Signature,
    /// True if the share must not be forwarded to another ceremony. If false, the host may forward the share when custodians have
    /// sent their shares to different hosts.
    pub no_forwarding: bool,
    /// Set if the share was forwarded: the ceremony to which the custodian first offered the share.
    pub original_ceremony: Option<Box<CeremonyKey>>,
}

impl PresenceProof {
    /// Makes the proof for the bearer of share `index` in the ceremony of `key`. `sign_with_own_key` must sign with the bearer's own key.
    pub fn sign(
        key: &CeremonyKey,
        (index, bearer): (u8, &Identity),
        no_forwarding: bool,
        sign_with_own_key: impl FnOnce(&[u8]) -> Signature,
    ) -> PresenceProof {
        PresenceProof {
            signature: sign_with_own_key(&key.presence_signed_bytes(index, bearer, no_forwarding)),
            no_forwarding,
            original_ceremony: None,
        }
    }

    /// True if `holder` signed this proof for the ceremony of `key`. Also true if `holder` signed it for another ceremony, and the share
    /// may be forwarded from there to the ceremony of `key`.
    pub fn is_signed_by(&self, key: &CeremonyKey, holder: &ShareHolder) -> bool {
        let original = self.original_ceremony.as_deref();
        if original.is_some_and(|original| self.no_forwarding || !key.accepts_shares_from(original)) {
            return false;
        }

        let offered_to = original.unwrap_or(key);
        let signed_bytes = offered_to.presence_signed_bytes(holder.index, &holder.keys.identity, self.no_forwarding);
        crypto::verify(&holder.keys.signing, &signed_bytes, &self.signature)
    }

    /// True if the share may be forwarded from ceremony `from` to ceremony `to`.
    pub fn can_forward(&self, from: &CeremonyKey, to: &CeremonyKey) -> bool {
        !self.no_forwarding && to.accepts_shares_from(self.original_ceremony.as_deref().unwrap_or(from))
    }

    /// Returns the proof to send along when the share is forwarded from the ceremony of `key`.
    pub fn forwarded_from(&self, key: &CeremonyKey) -> PresenceProof {
        let original = self.original_ceremony.clone().unwrap_or_else(|| Box::new(key.clone()));
        PresenceProof { original_ceremony: Some(original), ..self.clone() }
    }
}

impl Canonical for PresenceProof {
    fn write(&self, w: &mut Writer) {
        w.raw(&self.signature.0).bool(self.no_forwarding).option(self.original_ceremony.as_deref());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(PresenceProof {
            signature: Signature::read(r)?,
            no_forwarding: r.bool()?,
            original_ceremony: r.option()?.map(Box::new),
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedCeremonyKey {
    pub key: CeremonyKey,
    /// An Ed25519 signature over [`CeremonyKey::signed_bytes`], made with the host's identity key.
    pub signature: Signature,
}

impl SignedCeremonyKey {
    /// True if the host's identity key signed it.
    pub fn is_signed_by(&self, host: &VerifyingKey) -> bool {
        crypto::verify(host, &self.key.signed_bytes(), &self.signature)
    }

    /// Decides whether a custodian may encrypt a share to this ceremony key. The config chain must belong to cluster `lineage`, and the
    /// host must have signed the key. The host must also be in the newest member list, or be the survivor in a mandate that enough
    /// custodians signed. Nothing else that the server says is trusted.
    ///
    /// If a mandate lets the host continue alone, returns the generation that the host begins.
    ///
    /// # Errors
    /// The reason why the key must not be trusted.
    pub fn verify_against_chain(
        &self,
        chain: &ConfigChain,
        mandate: Option<&SignedMandate>,
        lineage: &Lineage,
        now: UnixMs,
    ) -> Result<Option<u64>, UntrustedCeremony> {
        if chain.lineage() != Some(*lineage) || self.key.lineage != *lineage {
            return Err(UntrustedCeremony::OtherCluster);
        }

        let valid_mandate = mandate
            .filter(|signed| signed.mandate.survivor.node == self.key.host && signed.is_valid_for_chain(chain))
            .map(|signed| &signed.mandate);
        let member = chain
            .member_list()
            .and_then(|member_list| member_list.member(self.key.host))
            .filter(|member| member.role != MemberRole::Retired);
        let host = valid_mandate.map(|mandate| &mandate.survivor).or(member).ok_or(UntrustedCeremony::UnknownHost)?;

        if host.disk.is_witness() {
            return Err(UntrustedCeremony::Witness);
        }
        if !self.is_signed_by(&host.key) {
            return Err(UntrustedCeremony::NotSigned);
        }
        if self.key.expires <= now {
            return Err(UntrustedCeremony::Expired);
        }
        Ok(valid_mandate.map(|mandate| mandate.generation))
    }
}

/// Why a custodian must not encrypt a share to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UntrustedCeremony {
    /// The ceremony, or the genesis record sent with it, does not belong to the share's cluster.
    OtherCluster,
    /// The newest member list does not contain the host.
    UnknownHost,
    Witness,
    NotSigned,
    /// The ceremony has expired, or this machine's clock is wrong.
    Expired,
}

impl fmt::Display for UntrustedCeremony {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            UntrustedCeremony::OtherCluster => "the ceremony belongs to another cluster, not to the share's cluster",
            UntrustedCeremony::UnknownHost => "the ceremony's host does not belong to the cluster",
            UntrustedCeremony::Witness => "the ceremony's host is a witness, which must never get the root key",
            UntrustedCeremony::NotSigned => "the ceremony's key is not signed by its host",
            UntrustedCeremony::Expired => "the ceremony has expired, or this machine's clock is wrong",
        })
    }
}

impl std::error::Error for UntrustedCeremony {}
