//! The attributes that are returned only if a client asks for them by name. Some clients fail on attributes that they do not know.

use crate::attributes::{Attribute, ORIGINAL_CREATION_DATE};
use crate::managed_object;
use crate::tags::Tag;
use crate::ttlv::TtlvItem;
use claviger_core::name::Digest;
use claviger_core::object::{ObjectAttribute, ObjectMetadata, ObjectRecord};

pub const DIGEST: &str = "Digest";
/// The attribute that marks a key as generated. Nothing else distinguishes a generated key from a registered key. A KMIP client
/// cannot set this attribute.
const GENERATOR: &str = "Random Number Generator";

pub fn mark_as_generated(metadata: &mut ObjectMetadata) {
    // Report the algorithm as unspecified, because the standard lists no generator that is based on ChaCha20.
    const UNSPECIFIED: u32 = 1;
    let value = Tag::AttributeValue.structure([Tag::RngAlgorithm.enumeration(UNSPECIFIED)]).encode();

    metadata.attributes.retain(|attribute| attribute.name != GENERATOR);
    metadata.attributes.push(ObjectAttribute { name: GENERATOR.into(), value });
    drop_mark_if_out_of_room(metadata);
}

/// Removes the attribute that marks a key as generated, if the metadata exceeds its limits. The mark must not reduce the room that
/// clients have for their own attributes.
pub fn drop_mark_if_out_of_room(metadata: &mut ObjectMetadata) {
    if metadata.validate().is_err() {
        metadata.attributes.retain(|attribute| attribute.name != GENERATOR);
    }
}

/// Returns the Original Creation Date and Random Number Generator of a generated key, if KMIP 1.`minor` has these attributes.
pub fn generation_attributes(object: &ObjectRecord, minor: u32) -> Vec<Attribute<'static>> {
    let find = |name: &str| object.metadata.attributes.iter().find(|attribute| attribute.name == name);
    let Some(generator) = find(GENERATOR).and_then(|stored| TtlvItem::decode(&stored.value).ok()) else {
        return Vec::new();
    };

    let mut attributes = Vec::new();
    if minor >= 2 && find(ORIGINAL_CREATION_DATE).is_none() {
        let value = Tag::AttributeValue.with_value(object.created.into());
        attributes.push(Attribute { name: ORIGINAL_CREATION_DATE, index: 0, value });
    }
    if minor >= 3 {
        attributes.push(Attribute { name: GENERATOR, index: 0, value: generator });
    }
    attributes
}

/// Builds the Digest attribute (§3.17).
pub fn digest_attribute(object: &ObjectRecord, digest: Digest, minor: u32) -> Attribute<'static> {
    const SHA_256: u32 = 6;
    let mut fields = vec![Tag::HashingAlgorithm.enumeration(SHA_256), Tag::DigestValue.bytes(digest.0)];

    let format = managed_object::stored_key_format(&object.spec).filter(|_| minor >= 1);
    fields.extend(format.map(|format| Tag::KeyFormatType.enumeration(format)));
    Attribute { name: DIGEST, index: 0, value: Tag::AttributeValue.structure(fields) }
}
