//! The cluster config chain tells a sealed node about its cluster's keys. Each config is signed with the transaction key (T) of the
//! previous config. The first config is signed with the transaction key that the genesis names.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::{SigningKey, sign, verify};
use crate::custody::mandate::{MANDATE_BYTES_MAX, SignedMandate};
use crate::custody::resharing::{RESHARING_BYTES_MAX, SignedResharing};
use crate::name::{Digest, Lineage, Signature, VerifyingKey};
use crate::txn::TxnKey;

const FORMAT: u16 = 1;
/// Format of a config that begins a generation.
const FORMAT_MANDATED: u16 = 2;
/// Format of a config that changes the custodians or their shares.
const FORMAT_RESHARED: u16 = 3;
const CONFIG_DOMAIN: &[u8] = b"claviger/v1/header\0";

/// One config of the chain, in the form that is signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    pub lineage: Lineage,
    /// Incremented by recover, restore and promotion.
    pub generation: u64,
    /// Position in the chain, from 0.
    pub number: u64,
    /// SHA-256 of the signed config before this one; zeroes for the first.
    pub previous: Digest,
    /// The number of the current root key (r in `docs/formats.md`).
    pub root: u32,
    /// Incremented by seal-all. When a node applies a config with a higher seal epoch, it refuses new calls, drains the calls in flight,
    /// and wipes its keys.
    pub seal_epoch: u64,
    /// The transaction key that is valid from this config on.
    pub txn_key: TxnKey,
    /// The commitment to the root key (C_R). A node uses it to detect a wrong root key immediately.
    pub root_commitment: Digest,
    /// SHA-256 over the key slots, in the order of their numbers.
    pub slots: Digest,
    /// SHA-256 of the member list record.
    pub member_list: Digest,
    /// SHA-256 of the custodians record.
    pub custodians: Digest,
    /// SHA-256 of the sealed keyring record.
    pub keyring: Digest,
    /// The custodians' mandate, which allows a new generation. None unless this config begins a generation.
    pub mandate: Option<Box<SignedMandate>>,
    /// The custodians' consent to a change of custodians or shares. None if the config changes neither.
    pub resharing: Option<Box<SignedResharing>>,
}

impl ClusterConfig {
    pub fn signed_bytes(&self) -> Vec<u8> {
        let mut w = Writer::default();
        w.raw(CONFIG_DOMAIN);
        self.write(&mut w);
        w.into_bytes()
    }
}

impl Canonical for ClusterConfig {
    fn write(&self, w: &mut Writer) {
        // A config never has both: resharing is possible only in a generation that has already begun.
        let format = match (&self.mandate, &self.resharing) {
            (Some(_), _) => FORMAT_MANDATED,
            (None, Some(_)) => FORMAT_RESHARED,
            (None, None) => FORMAT,
        };

        w.u16(format).raw(&self.lineage.0).u64(self.generation).u64(self.number).raw(&self.previous.0);
        w.u32(self.root).u64(self.seal_epoch).u32(self.txn_key.number).raw(&self.txn_key.public.0);
        for digest in [&self.root_commitment, &self.slots, &self.member_list, &self.custodians, &self.keyring] {
            w.raw(&digest.0);
        }

        match (&self.mandate, &self.resharing) {
            (Some(mandate), _) => _ = w.len_prefixed(&mandate.to_bytes()),
            (None, Some(resharing)) => _ = w.len_prefixed(&resharing.to_bytes()),
            (None, None) => {}
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let format = r.u16()?;
        if !(FORMAT..=FORMAT_RESHARED).contains(&format) {
            return Err(Malformed::Unknown("a cluster config has an unknown format"));
        }

        Ok(ClusterConfig {
            lineage: Lineage::read(r)?,
            generation: r.u64()?,
            number: r.u64()?,
            previous: Digest::read(r)?,
            root: r.u32()?,
            seal_epoch: r.u64()?,
            txn_key: TxnKey { number: r.u32()?, public: Canonical::read(r)? },
            root_commitment: Digest::read(r)?,
            slots: Digest::read(r)?,
            member_list: Digest::read(r)?,
            custodians: Digest::read(r)?,
            keyring: Digest::read(r)?,
            mandate: match format {
                FORMAT_MANDATED => Some(Box::new(SignedMandate::from_bytes(r.len_prefixed(MANDATE_BYTES_MAX)?)?)),
                _ => None,
            },
            resharing: match format {
                FORMAT_RESHARED => Some(Box::new(SignedResharing::from_bytes(r.len_prefixed(RESHARING_BYTES_MAX)?)?)),
                _ => None,
            },
        })
    }
}

/// A config with its signature, as stored in the config's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedConfig {
    pub config: ClusterConfig,
    /// Made with the transaction key of the previous config. The first config uses the transaction key of the genesis.
    pub signature: Signature,
    /// A second signature over the same bytes, made with the identity key of the surviving node that the mandate names. Only a config
    /// that begins a generation has this signature. The mandate is not secret, so without this signature, anyone with the transaction
    /// key could copy the mandate and begin the generation.
    pub survivor: Option<Signature>,
}

impl Canonical for SignedConfig {
    fn write(&self, w: &mut Writer) {
        self.config.write(w);
        self.signature.write(w);
        if let Some(survivor) = &self.survivor {
            survivor.write(w);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let config = ClusterConfig::read(r)?;
        let signature = Signature::read(r)?;
        let survivor = if config.mandate.is_some() { Some(Signature::read(r)?) } else { None };
        Ok(SignedConfig { config, signature, survivor })
    }
}

/// Signs a config with the transaction key of the config before it.
pub fn sign_config(key: &SigningKey, config: ClusterConfig) -> SignedConfig {
    let signature = sign(key, &config.signed_bytes());
    SignedConfig { config, signature, survivor: None }
}

/// Signs the first config of a new generation with the identity key of the survivor that the mandate names.
pub fn sign_config_as_survivor(key: &SigningKey, signed_config: SignedConfig) -> SignedConfig {
    let survivor = Some(sign(key, &signed_config.config.signed_bytes()));
    SignedConfig { survivor, ..signed_config }
}

/// True if the config is signed with the transaction key of the config before it.
pub fn verify_config(signed_config: &SignedConfig, key: &VerifyingKey) -> bool {
    verify(key, &signed_config.config.signed_bytes(), &signed_config.signature)
}
