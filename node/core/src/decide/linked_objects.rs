//! Changes that write two managed objects in one transaction: a new key pair, and the replacement of a key.
//!
//! The two objects link to each other in their attributes. Only the protocol layer can read and write those attributes.

use super::draft::TxnDraft;
use super::objects::{
    NewObject, begin_new_object, check_object_against_rules, generate_symmetric_material, read_live_object,
    read_live_or_destroyed_object, set_metadata_and_name_records, write_object_and_finish, write_object_material,
};
use super::tenants::charge_object_quota;
use super::{Decision, NEEDS_RSA_KEY, TxnContext, TxnMetadata};
use crate::algorithm::Algorithm;
use crate::codec::Canonical;
use crate::crypto::raw_rsa::RsaPrivateKeyRef;
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::name::ObjectId;
use crate::object::{ObjectAttribute, ObjectKind, ObjectMetadata, ObjectPath, ObjectRecord, ObjectState, RSA};
use crate::policy::{CreateObject, Permit};
use crate::secret::SecretBytes;

pub struct NewKeyPair {
    pub private_id: ObjectId,
    pub private: NewObject,
    pub public_id: ObjectId,
    pub public: NewObject,
}

impl NewKeyPair {
    /// Returns an RSA algorithm with the requested key size, for generating the key pair.
    pub fn algorithm(&self) -> Result<Algorithm, InvalidRequest> {
        let private = &self.private.spec;
        let public = &self.public.spec;
        if private.algorithm != RSA || public.algorithm != RSA {
            return Err(InvalidRequest::BadField("the algorithm of a key pair", "must be RSA"));
        }

        match [private.length_bits, public.length_bits] {
            [2_048, 2_048] => Ok(Algorithm::RsaDecryptOaep2048),
            [3_072, 3_072] => Ok(Algorithm::RsaDecryptOaep3072),
            [4_096, 4_096] => Ok(Algorithm::RsaDecryptOaep4096),
            _ => Err(InvalidRequest::BadField("the length", "must be 2048, 3072 or 4096, and the same for both keys")),
        }
    }
}

/// Stores the private and the public key in PKCS #1, and returns the private key's record. Until the caller supplies a generated RSA
/// key, a valid request fails with [`NEEDS_RSA_KEY`].
pub fn generate_key_pair_objects(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<CreateObject>,
    pair: &NewKeyPair,
    txn_metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<ObjectRecord>, Error> {
    pair.algorithm()?;
    if pair.public.metadata.names.iter().any(|name| pair.private.metadata.names.contains(name)) {
        return Err(InvalidRequest::AlreadyExists.into());
    }

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let mut private = begin_new_object(txn_ctx, &permit, pair.private_id, &pair.private)?;
    let mut public = begin_new_object(txn_ctx, &permit, pair.public_id, &pair.public)?;
    check_object_against_rules(txn_ctx, &mut draft, &permit, &private.spec, private.spec.length_bits)?;
    charge_object_quota(txn_ctx, &mut draft, permit.scope(), 2, drbg)?;
    set_metadata_and_name_records(txn_ctx, &mut draft, &mut private, pair.private.metadata.clone(), drbg)?;
    set_metadata_and_name_records(txn_ctx, &mut draft, &mut public, pair.public.metadata.clone(), drbg)?;

    let unreadable = InternalError("a generated RSA key cannot be read");
    let key = RsaPrivateKeyRef::parse(txn_ctx.rsa_key.ok_or(NEEDS_RSA_KEY)?).ok_or(unreadable)?;
    let public_material = SecretBytes::from_vec(key.public_key_to_pkcs1().ok_or(unreadable)?);
    write_object_material(txn_ctx, &mut draft, &private, &key.to_pkcs1(), drbg);
    write_object_material(txn_ctx, &mut draft, &public, &public_material, drbg);

    draft.put_sealed(txn_ctx.keyring.object_record_key(&public.path), &public.to_bytes(), drbg);
    write_object_and_finish(txn_ctx, draft, private, txn_metadata, drbg)
}

/// The protocol-specific part of replacing a key.
pub trait ReplacementRequest {
    /// Returns the key that has replaced `old`, if the attributes of `old` name one.
    fn find_replacement(&self, old: &ObjectRecord) -> Option<ObjectId>;

    /// Returns the key that `new` has replaced, if the attributes of `new` name one.
    fn find_replaced(&self, new: &ObjectRecord) -> Option<ObjectId>;

    /// True if `existing` has everything that this request asks for.
    fn is_met_by(&self, existing: &ObjectRecord) -> bool;

    fn describe_replacement(&self, old: &ObjectRecord, new_id: ObjectId) -> Result<Replacement, InvalidRequest>;
}

pub struct Replacement {
    /// The new key. It gets all names of the old key.
    pub new: NewObject,
    pub old_attributes: Vec<ObjectAttribute>,
}

/// Generates a symmetric key that takes over the names of `old_id`. The old key keeps its state and its material. This is a
/// rotation, so no rule about new keys applies.
///
/// KMIP has no request IDs to identify a retry. To make retries safe, this function returns the existing replacement if the old key
/// already has a replacement that is not destroyed.
pub fn replace_symmetric_key_object(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<CreateObject>,
    old_id: ObjectId,
    new_id: ObjectId,
    request: &impl ReplacementRequest,
    txn_metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<ObjectRecord>, Error> {
    let mut old = read_live_object(txn_ctx, &ObjectPath { tenant: permit.scope().clone(), id: old_id })?;
    if old.spec.kind != ObjectKind::SymmetricKey || old.spec.wrapped {
        let why = "only an unwrapped symmetric key can be replaced: create a new object instead";
        return Err(InvalidRequest::FailedPrecondition(why).into());
    }

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    if let Some(existing) = find_live_replacement(txn_ctx, &old, request)? {
        if existing.state() > ObjectState::Active || !request.is_met_by(&existing) {
            let why = "this key was already replaced by a key that is revoked or has other attributes; re-key the \
                       replacement instead";
            return Err(InvalidRequest::FailedPrecondition(why).into());
        }

        draft.require_unchanged(&txn_ctx.keyring.object_record_key(&old.path));
        draft.require_unchanged(&txn_ctx.keyring.object_record_key(&existing.path));
        return Ok(draft.finish_into_decision(txn_metadata, &existing.to_bytes(), existing, drbg));
    }

    let Replacement { new, old_attributes } = request.describe_replacement(&old, new_id)?;
    let material = generate_symmetric_material(&new.spec, drbg).map_err(|_| {
        InvalidRequest::FailedPrecondition(
            "nodes cannot generate a key of this algorithm and length: create another kind of key",
        )
    })?;
    let mut object = begin_new_object(txn_ctx, &permit, new_id, &new)?;
    charge_object_quota(txn_ctx, &mut draft, permit.scope(), 1, drbg)?;

    for name in old.metadata.names.iter().filter(|name| new.metadata.names.contains(name)) {
        draft.put_sealed(txn_ctx.keyring.object_name_record_key(permit.scope(), name), &new_id.0, drbg);
        object.metadata.names.push(name.clone());
    }
    old.metadata.names.retain(|name| !object.metadata.names.contains(name));
    set_metadata_and_name_records(txn_ctx, &mut draft, &mut object, new.metadata, drbg)?;

    let old_metadata = ObjectMetadata { names: old.metadata.names.clone(), attributes: old_attributes };
    set_metadata_and_name_records(txn_ctx, &mut draft, &mut old, old_metadata, drbg)?;
    old.updated = txn_ctx.display_time();
    draft.put_sealed(txn_ctx.keyring.object_record_key(&old.path), &old.to_bytes(), drbg);

    write_object_material(txn_ctx, &mut draft, &object, &material, drbg);
    write_object_and_finish(txn_ctx, draft, object, txn_metadata, drbg)
}

/// Finds the key that has replaced the old key. Each key must link to the other. One link is not enough, because a client can also
/// set a link directly.
fn find_live_replacement(
    txn_ctx: &TxnContext<'_>,
    old: &ObjectRecord,
    request: &impl ReplacementRequest,
) -> Result<Option<ObjectRecord>, InternalError> {
    let Some(id) = request.find_replacement(old).filter(|id| *id != old.path.id) else { return Ok(None) };
    let found = read_live_or_destroyed_object(txn_ctx, &ObjectPath { tenant: old.path.tenant.clone(), id })?;

    Ok(found.filter(|object| {
        object.state() != ObjectState::Destroyed && request.find_replaced(object) == Some(old.path.id)
    }))
}
