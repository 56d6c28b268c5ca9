//! Re-key (§4.4).

use crate::attributes::{ORIGINAL_CREATION_DATE, Template};
use crate::failure::{Result, ResultReason};
use crate::links::LinkType;
use crate::operations::{BatchContext, PayloadResult, unique_identifier_item};
use crate::requested_attributes;
use crate::tags::Tag;
use crate::ttlv::{TtlvItem, TtlvValue};
use claviger_core::decide::{Replacement, ReplacementRequest};
use claviger_core::error::InvalidRequest;
use claviger_core::name::ObjectId;
use claviger_core::object::{ObjectKind, ObjectRecord, ObjectState};
use claviger_core::time::UnixMs;
use claviger_server::call;

/// The attributes in which the new key should differ from the old key.
pub struct RekeyRequest(Template);

/// `old_id` may come from the batch's ID Placeholder.
pub async fn rekey(batch: &mut BatchContext<'_>, req: &TtlvItem, old_id: ObjectId) -> PayloadResult {
    let request = RekeyRequest::parse(req, batch.session.now())?;

    let (new, _) = call!(batch.session, CreateObject, |service, ctx| {
        let old = batch.object_path_in_callers_tenant(ctx, old_id).await?;
        service.replace_symmetric_key_object(ctx, old, &request).await
    })?;

    batch.placeholder = Some(new.path.id);
    Ok(vec![unique_identifier_item(new.path.id)])
}

impl RekeyRequest {
    pub fn parse(req: &TtlvItem, now: UnixMs) -> Result<Self> {
        let mut template = Template::parse_optional(req, Tag::TemplateAttribute, now)?;

        // The offset is the time until the new key's activation.
        match req.find_field(Tag::Offset).map(|offset| &offset.value) {
            None => {}
            Some(TtlvValue::Interval(0)) => template.active = true,
            Some(_) => {
                return Err(ResultReason::FeatureNotSupported
                    .with_message("this server cannot activate a key later: set Offset to 0, or leave it out"));
            }
        }
        Ok(RekeyRequest(template))
    }
}

impl ReplacementRequest for RekeyRequest {
    fn find_replacement(&self, old: &ObjectRecord) -> Option<ObjectId> {
        LinkType::ReplacementObject.find_target(old)
    }

    fn find_replaced(&self, new: &ObjectRecord) -> Option<ObjectId> {
        LinkType::ReplacedObject.find_target(new)
    }

    fn is_met_by(&self, existing: &ObjectRecord) -> bool {
        let Template { algorithm, length_bits, usage, metadata, active } = &self.0;
        let is_met = |wanted: u32, actual: u32| wanted == 0 || wanted == actual;

        is_met(*algorithm, existing.spec.algorithm)
            && is_met(*length_bits, existing.spec.length_bits)
            && is_met(*usage, existing.spec.usage)
            && (!active || existing.state() == ObjectState::Active)
            && metadata.names.iter().all(|name| existing.metadata.names.contains(name))
            && metadata.attributes.iter().all(|attribute| existing.metadata.attributes.contains(attribute))
    }

    fn describe_replacement(
        &self,
        old: &ObjectRecord,
        new_id: ObjectId,
    ) -> std::result::Result<Replacement, InvalidRequest> {
        let mut inherited = Template {
            algorithm: old.spec.algorithm,
            length_bits: old.spec.length_bits,
            usage: old.spec.usage,
            metadata: old.metadata.clone(),
            active: old.history.iter().any(|(state, _)| *state == ObjectState::Active),
        };
        inherited.metadata.attributes.retain(|attribute| attribute.name != ORIGINAL_CREATION_DATE);
        LinkType::ReplacementObject.remove(&mut inherited.metadata.attributes);

        let mut new = self.0.clone().with_defaults(&inherited).into_new_object(ObjectKind::SymmetricKey);
        if new.spec.algorithm != old.spec.algorithm || new.spec.length_bits != old.spec.length_bits {
            let why = "must match those of the old key; for another kind of key, use Create";
            return Err(InvalidRequest::BadField("the algorithm and the length", why));
        }

        // The old key's names always move to the new key. Otherwise a search by name would still find the old key.
        new.metadata.names.retain(|name| !old.metadata.names.contains(name));
        new.metadata.names.splice(..0, old.metadata.names.iter().cloned());
        LinkType::ReplacedObject.set(&mut new.metadata.attributes, old.path.id);
        requested_attributes::mark_as_generated(&mut new.metadata);

        let mut old_attributes = old.metadata.attributes.clone();
        LinkType::ReplacementObject.set(&mut old_attributes, new_id);
        Ok(Replacement { new, old_attributes })
    }
}
