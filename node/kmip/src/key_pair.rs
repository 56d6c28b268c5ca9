//! Create Key Pair (§4.2).

use crate::attributes::Template;
use crate::failure::Result;
use crate::links::LinkType;
use crate::operations::{BatchContext, PayloadResult};
use crate::tags::Tag;
use crate::ttlv::TtlvItem;
use crate::{managed_object, requested_attributes};
use claviger_core::decide::{NewKeyPair, NewObject};
use claviger_core::name::ObjectId;
use claviger_core::object::ObjectKind;
use claviger_core::time::UnixMs;
use claviger_server::call;

pub async fn create_key_pair(batch: &mut BatchContext<'_>, req: &TtlvItem) -> PayloadResult {
    let private_id = batch.session.service.draw_object_id();
    let public_id = batch.session.service.draw_object_id();
    let pair = parse_key_pair(req, private_id, public_id, batch.session.now())?;

    call!(batch.session, CreateObject, |service, ctx| {
        service.create_key_pair_objects(ctx, service.choose_object_tenant(ctx, batch.user).await?, &pair).await
    })?;

    batch.placeholder = Some(private_id);
    Ok(vec![Tag::PrivateKeyUniqueIdentifier.text(private_id), Tag::PublicKeyUniqueIdentifier.text(public_id)])
}

pub fn parse_key_pair(req: &TtlvItem, private_id: ObjectId, public_id: ObjectId, now: UnixMs) -> Result<NewKeyPair> {
    let common = Template::parse_optional(req, Tag::CommonTemplateAttribute, now)?;
    let mut private = Template::parse_optional(req, Tag::PrivateKeyTemplateAttribute, now)?.with_defaults(&common);
    let mut public = Template::parse_optional(req, Tag::PublicKeyTemplateAttribute, now)?.with_defaults(&common);

    // It is enough if the client gives the algorithm and length for one key of the pair.
    private.default_to_algorithm_and_length_of(&public);
    public.default_to_algorithm_and_length_of(&private);

    // A name can belong to only one object, so a shared name stays with the private key. Locate still finds the public key by
    // following the private key's link.
    public.metadata.names.retain(|name| !private.metadata.names.contains(name));
    LinkType::PublicKey.set(&mut private.metadata.attributes, public_id);
    LinkType::PrivateKey.set(&mut public.metadata.attributes, private_id);

    Ok(NewKeyPair {
        private_id,
        private: to_generated_half(private, ObjectKind::PrivateKey),
        public_id,
        public: to_generated_half(public, ObjectKind::PublicKey),
    })
}

/// Builds the object as if it had been registered in PKCS #1 format, so that nodes of earlier releases can serve it.
fn to_generated_half(template: Template, kind: ObjectKind) -> NewObject {
    let mut new = template.into_new_object(kind);
    new.spec.frame = managed_object::encode_pkcs1_frame(&new.spec);
    requested_attributes::mark_as_generated(&mut new.metadata);
    new
}
