//! Attributes (§3). Some are fields of the object's record; the others are stored as the client sent them.

use crate::failure::{Result, ResultReason};
use crate::tags::Tag;
use crate::ttlv::{TtlvItem, TtlvValue};
use claviger_core::decide::NewObject;
use claviger_core::error::InvalidRequest;
use claviger_core::object::{ObjectAttribute, ObjectKind, ObjectMetadata, ObjectRecord, ObjectSpec, ObjectState};
use claviger_core::time::UnixMs;

pub const NAME: &str = "Name";
pub const USAGE_MASK: &str = "Cryptographic Usage Mask";
pub const PARAMETERS: &str = "Cryptographic Parameters";
const ALGORITHM: &str = "Cryptographic Algorithm";
const LENGTH: &str = "Cryptographic Length";
pub const ACTIVATION_DATE: &str = "Activation Date";
pub const OBJECT_TYPE: &str = "Object Type";
pub const ORIGINAL_CREATION_DATE: &str = "Original Creation Date";
const POLICY_NAME: &str = "Operation Policy Name";

/// An Activation Date up to this far in the future is treated as "now", to allow for clock skew.
const SKEW_SECONDS: i64 = 300;

/// Attributes that only describe an object. Each is listed with the minor version of KMIP 1.x that introduced it. Attributes whose
/// names begin with `x-` are descriptive too.
const DESCRIPTIVE_ATTRIBUTES: [(&str, u32); 13] = [
    ("Application Specific Information", 0),
    ("Contact Information", 0),
    (PARAMETERS, 0),
    ("Cryptographic Domain Parameters", 0),
    ("Link", 0),
    ("Object Group", 0),
    (POLICY_NAME, 0),
    ("Alternative Name", 2),
    (ORIGINAL_CREATION_DATE, 2),
    ("Comment", 4),
    ("Description", 4),
    ("Extractable", 4),
    ("Sensitive", 4),
];
/// Attributes that nodes do not enforce. They are refused, because a client would otherwise rely on a restriction that does not
/// exist.
const NOT_ENFORCED: [&str; 5] =
    [ACTIVATION_DATE, "Deactivation Date", "Process Start Date", "Protect Stop Date", "Usage Limits"];
/// Standard attributes that are derived from an object's key material or history. A client can neither set them nor search by them.
pub const NOT_KEPT: &[&str] = &[
    "Always Sensitive",
    "Certificate Identifier",
    "Certificate Issuer",
    "Certificate Length",
    "Certificate Subject",
    "Compromise Occurrence Date",
    "Digest",
    "Digital Signature Algorithm",
    "Fresh",
    "Key Value Present",
    "Lease Time",
    "Never Extractable",
    "Random Number Generator",
    "Revocation Reason",
    "X.509 Certificate Identifier",
    "X.509 Certificate Issuer",
    "X.509 Certificate Subject",
];
/// Standard attributes that a client cannot change once the object exists.
const READ_ONLY: &[&str] = &[
    ALGORITHM,
    LENGTH,
    USAGE_MASK,
    "Archive Date",
    "Certificate Type",
    "Compromise Date",
    "Destroy Date",
    "Initial Date",
    "Key Value Location",
    "Last Change Date",
    OBJECT_TYPE,
    "PKCS#12 Friendly Name",
    "State",
    "Unique Identifier",
];

#[derive(Clone)]
pub struct Attribute<'a> {
    pub name: &'a str,
    /// The position among the attributes with the same name.
    pub index: u32,
    pub value: TtlvItem,
}

impl<'a> Attribute<'a> {
    pub fn parse(item: &'a TtlvItem) -> Result<Attribute<'a>> {
        item.refuse_unknown_fields(&[Tag::AttributeName, Tag::AttributeIndex, Tag::AttributeValue])?;

        let index = item.optional_field(Tag::AttributeIndex, TtlvItem::as_integer)?.unwrap_or(0);
        Ok(Attribute {
            name: item.required_field(Tag::AttributeName)?.as_text()?,
            index,
            value: item.required_field(Tag::AttributeValue)?.clone(),
        })
    }

    /// Encodes the attribute. Index 0 is omitted, as the standard allows, except on a Name attribute, where PyKMIP expects an index.
    pub fn into_item(self) -> TtlvItem {
        let index = (self.index > 0 || self.name == NAME).then(|| Tag::AttributeIndex.integer(self.index));
        Tag::Attribute.structure([Tag::AttributeName.text(self.name)].into_iter().chain(index).chain([self.value]))
    }

    pub fn is_activation_date_already_due(&self, now: UnixMs) -> bool {
        self.name == ACTIVATION_DATE
            && matches!(self.value.value, TtlvValue::DateTime(at) if at <= (now.0 / 1_000) as i64 + SKEW_SECONDS)
    }

    /// Converts the attribute to its stored form. Fails if clients are not allowed to set this attribute.
    pub fn to_stored(&self) -> Result<StoredAttribute> {
        let forbids_export = matches!(
            (self.name, &self.value.value),
            ("Sensitive", TtlvValue::Boolean(true)) | ("Extractable", TtlvValue::Boolean(false))
        );

        match self.name {
            NAME => Ok(StoredAttribute::Name(self.value.required_field(Tag::NameValue)?.as_text()?.into())),
            name if forbids_export => Err(ResultReason::FeatureNotSupported.with_message(format!(
                "the attribute {name} cannot forbid Get: to prevent export, do not grant the `export` right"
            ))),
            name if NOT_ENFORCED.contains(&name) => Err(ResultReason::FeatureNotSupported
                .with_message(format!("this server does not enforce {name}: use Activate and Revoke"))),
            name if minor_version_that_added_attribute(name).is_some() => {
                Ok(StoredAttribute::Other(ObjectAttribute { name: name.into(), value: self.value.encode() }))
            }
            name if NOT_KEPT.contains(&name) || READ_ONLY.contains(&name) => Err(ResultReason::InvalidField
                .with_message(format!("a client cannot set or change the attribute {name}: leave it out"))),
            // Any other attribute name is free text from the client, so the error does not repeat it.
            _ => Err(ResultReason::InvalidField
                .with_message("a client cannot set or change that attribute; custom attributes must begin with x-")),
        }
    }
}

fn minor_version_that_added_attribute(name: &str) -> Option<u32> {
    match DESCRIPTIVE_ATTRIBUTES.iter().find(|(known, _)| *known == name) {
        Some((_, minor)) => Some(*minor),
        None => name.starts_with("x-").then_some(0),
    }
}

/// An attribute in the form in which it is stored in an object's metadata.
pub enum StoredAttribute {
    Name(String),
    Other(ObjectAttribute),
}

const NO_SUCH_ATTRIBUTE: InvalidRequest = InvalidRequest::BadField("the attribute", "does not exist");

impl StoredAttribute {
    pub fn add_to(&self, metadata: &mut ObjectMetadata) {
        match self {
            StoredAttribute::Name(name) => metadata.names.push(name.clone()),
            StoredAttribute::Other(attribute) => metadata.attributes.push(attribute.clone()),
        }
    }

    pub fn replace_in(&self, metadata: &mut ObjectMetadata, index: u32) -> std::result::Result<(), InvalidRequest> {
        match self {
            StoredAttribute::Name(name) => {
                metadata.names.get_mut(index as usize).ok_or(NO_SUCH_ATTRIBUTE)?.clone_from(name)
            }
            StoredAttribute::Other(new) => {
                let mut with_same_name = metadata.attributes.iter_mut().filter(|old| old.name == new.name);
                with_same_name.nth(index as usize).ok_or(NO_SUCH_ATTRIBUTE)?.clone_from(new)
            }
        }
        Ok(())
    }

    pub fn remove_from(
        &self,
        ObjectMetadata { names, attributes }: &mut ObjectMetadata,
    ) -> std::result::Result<(), InvalidRequest> {
        match self {
            StoredAttribute::Name(name) => {
                let position = names.iter().position(|old| old == name).ok_or(NO_SUCH_ATTRIBUTE)?;
                names.remove(position);
            }
            StoredAttribute::Other(one) => {
                let position = attributes.iter().position(|old| old == one).ok_or(NO_SUCH_ATTRIBUTE)?;
                attributes.remove(position);
            }
        }
        Ok(())
    }
}

/// Parses the new object from the payload of a Create or Register request.
pub fn parse_new_object(req: &TtlvItem, now: UnixMs) -> Result<NewObject> {
    let kind = req.required_field(Tag::ObjectType)?;
    let template = req.required_field(Tag::TemplateAttribute)?;
    let kind = ObjectKind::from_number(kind.as_enumeration()?.into())
        .ok_or_else(|| kind.invalid_field_error("one of the types that Query lists"))?;

    Ok(Template::parse(template, now)?.into_new_object(kind))
}

/// The attributes of a Template-Attribute (§2.1.8). A numeric field is 0 if the client did not set it.
#[derive(Clone, Default)]
pub struct Template {
    pub algorithm: u32,
    pub length_bits: u32,
    pub usage: u32,
    pub metadata: ObjectMetadata,
    pub active: bool,
}

impl Template {
    fn parse(item: &TtlvItem, now: UnixMs) -> Result<Template> {
        if item.find_field(Tag::Name).is_some() {
            return Err(
                ResultReason::ItemNotFound.with_message("this server has no templates: send the attributes themselves")
            );
        }
        item.refuse_unknown_fields(&[Tag::Attribute])?;

        let mut template = Template::default();
        for item in item.fields() {
            let attribute = Attribute::parse(item)?;
            match attribute.name {
                ALGORITHM => set_once(ALGORITHM, &mut template.algorithm, attribute.value.as_enumeration()?)?,
                LENGTH => set_once(LENGTH, &mut template.length_bits, attribute.value.as_integer()?)?,
                USAGE_MASK => set_once(USAGE_MASK, &mut template.usage, attribute.value.as_integer()?)?,
                _ if attribute.is_activation_date_already_due(now) => template.active = true,
                _ => attribute.to_stored()?.add_to(&mut template.metadata),
            }
        }
        Ok(template)
    }

    /// Returns an empty template if `req` lacks the field.
    pub fn parse_optional(req: &TtlvItem, tag: Tag, now: UnixMs) -> Result<Template> {
        Ok(req.optional_field(tag, |item| Template::parse(item, now))?.unwrap_or_default())
    }

    /// Fills in this template's missing attributes from `defaults`.
    pub fn with_defaults(mut self, defaults: &Template) -> Template {
        self.default_to_algorithm_and_length_of(defaults);
        if self.usage == 0 {
            self.usage = defaults.usage;
        }
        if self.metadata.names.is_empty() {
            self.metadata.names.clone_from(&defaults.metadata.names);
        }
        self.active |= defaults.active;

        let mut inherited = defaults.metadata.attributes.clone();
        inherited.retain(|default| self.metadata.attributes.iter().all(|own| own.name != default.name));
        self.metadata.attributes.extend(inherited);
        self
    }

    pub fn default_to_algorithm_and_length_of(&mut self, other: &Template) {
        if self.algorithm == 0 {
            self.algorithm = other.algorithm;
        }
        if self.length_bits == 0 {
            self.length_bits = other.length_bits;
        }
    }

    pub fn into_new_object(self, kind: ObjectKind) -> NewObject {
        let spec = ObjectSpec::for_raw_bytes(kind, self.algorithm, self.length_bits, self.usage);
        NewObject { spec, metadata: self.metadata, active: self.active }
    }
}

/// Sets `field` to `value`. Fails if `field` already has a different value. 0 means that `field` is not set yet.
fn set_once(name: &str, field: &mut u32, value: u32) -> Result<()> {
    if ![0, value].contains(field) {
        return Err(ResultReason::InvalidField.with_message(format!("{name} has two different values: send only one")));
    }

    *field = value;
    Ok(())
}

/// Returns all of the object's attributes that exist in KMIP 1.`minor`.
pub fn all_attributes(object: &ObjectRecord, minor: u32) -> Vec<Attribute<'_>> {
    const UNINTERPRETED_TEXT: u32 = 1;

    let mut values = attributes_set_by_server(object);
    for name in &object.metadata.names {
        let fields = vec![Tag::NameValue.text(name), Tag::NameType.enumeration(UNINTERPRETED_TEXT)];
        values.push((NAME, TtlvValue::Structure(fields)));
    }

    let known = object
        .metadata
        .attributes
        .iter()
        .filter(|one| minor_version_that_added_attribute(&one.name).is_some_and(|since| since <= minor));
    values.extend(known.filter_map(|one| Some((one.name.as_str(), TtlvItem::decode(&one.value).ok()?.value))));
    if !values.iter().any(|(name, _)| *name == POLICY_NAME) {
        values.push((POLICY_NAME, TtlvValue::Text("default".into())));
    }

    let mut all: Vec<Attribute<'_>> = Vec::with_capacity(values.len());
    for (name, value) in values {
        let index = all.iter().filter(|before| before.name == name).count() as u32;
        all.push(Attribute { name, index, value: Tag::AttributeValue.with_value(value) });
    }
    all
}

fn attributes_set_by_server(object: &ObjectRecord) -> Vec<(&str, TtlvValue)> {
    const DESTROYED_COMPROMISED: u32 = 6;
    let state = match object.history[..] {
        [.., (ObjectState::Compromised, _), (ObjectState::Destroyed, _)] => DESTROYED_COMPROMISED,
        _ => object.state() as u32,
    };

    let spec = &object.spec;
    let mut values = vec![
        ("Unique Identifier", TtlvValue::Text(object.path.id.to_string())),
        (OBJECT_TYPE, TtlvValue::Enumeration(spec.kind as u32)),
        ("State", TtlvValue::Enumeration(state)),
        (USAGE_MASK, TtlvValue::Integer(spec.usage.cast_signed())),
        ("Last Change Date", object.updated.into()),
    ];
    if spec.algorithm != 0 {
        values.push((ALGORITHM, TtlvValue::Enumeration(spec.algorithm)));
    }
    if spec.length_bits != 0 {
        values.push((LENGTH, TtlvValue::Integer(spec.length_bits.cast_signed())));
    }

    for (state, at) in [(ObjectState::PreActive, object.created)].iter().chain(&object.history) {
        let name = match state {
            ObjectState::PreActive => "Initial Date",
            ObjectState::Active => ACTIVATION_DATE,
            ObjectState::Deactivated => "Deactivation Date",
            ObjectState::Compromised => "Compromise Date",
            ObjectState::Destroyed => "Destroy Date",
        };
        values.push((name, (*at).into()));
    }

    if spec.kind == ObjectKind::Certificate
        && let Ok(frame) = TtlvItem::decode(&spec.frame)
        && let Some(kind) = frame.find_field(Tag::CertificateType)
    {
        values.push(("Certificate Type", kind.value.clone()));
    }
    values
}
