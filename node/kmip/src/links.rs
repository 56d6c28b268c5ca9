//! The Link attribute (§3.35), which points from one object to another.

use crate::tags::Tag;
use crate::ttlv::TtlvItem;
use claviger_core::name::ObjectId;
use claviger_core::object::{ObjectAttribute, ObjectRecord};

const LINK: &str = "Link";

/// The Link Type enumeration (§9.1.3.2.20).
#[derive(Clone, Copy)]
pub enum LinkType {
    PublicKey = 0x102,
    PrivateKey = 0x103,
    ReplacementObject = 0x106,
    ReplacedObject = 0x107,
}

impl LinkType {
    /// Replaces all links of this type with one link to `target`.
    pub fn set(self, attributes: &mut Vec<ObjectAttribute>, target: ObjectId) {
        let link = [Tag::LinkType.enumeration(self as u32), Tag::LinkedObjectIdentifier.text(target)];

        self.remove(attributes);
        attributes.push(ObjectAttribute { name: LINK.into(), value: Tag::AttributeValue.structure(link).encode() });
    }

    pub fn remove(self, attributes: &mut Vec<ObjectAttribute>) {
        attributes.retain(|attribute| self.decode(attribute).is_none());
    }

    /// Returns the linked object. Skips a link whose identifier belongs to another server.
    pub fn find_target(self, object: &ObjectRecord) -> Option<ObjectId> {
        let mut links = object.metadata.attributes.iter().filter_map(|attribute| self.decode(attribute));
        links.find_map(|link| link.find_field(Tag::LinkedObjectIdentifier)?.as_text().ok()?.parse().ok())
    }

    /// Returns None if the attribute is not a link of this type.
    fn decode(self, attribute: &ObjectAttribute) -> Option<TtlvItem> {
        let value = (attribute.name == LINK).then(|| TtlvItem::decode(&attribute.value).ok())??;
        value.fields().contains(&Tag::LinkType.enumeration(self as u32)).then_some(value)
    }
}
