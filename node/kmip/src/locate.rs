//! Locate (§4.9).

use crate::attributes::{self, Attribute, NAME, NOT_KEPT, OBJECT_TYPE, ORIGINAL_CREATION_DATE, USAGE_MASK};
use crate::failure::{Result, ResultReason};
use crate::links::LinkType;
use crate::message::MINOR_MAX;
use crate::operations::{BatchContext, PayloadResult, unique_identifier_item};
use crate::requested_attributes::generation_attributes;
use crate::tags::Tag;
use crate::ttlv::{TtlvItem, TtlvValue};
use claviger_core::name::ObjectId;
use claviger_core::object::{ObjectKind, ObjectRecord, ObjectState};
use claviger_server::call;
use std::sync::OnceLock;

const CONDITIONS_MAX: usize = 32;
/// This many identifiers fit into a response.
const RESULTS_MAX: usize = 25_000;

pub async fn locate(batch: &mut BatchContext<'_>, req: &TtlvItem) -> PayloadResult {
    let wanted = parse_conditions(req)?;
    let name = wanted
        .iter()
        .find(|one| one.name == NAME)
        .map(|one| one.value.required_field(Tag::NameValue)?.as_text().map(String::from))
        .transpose()?;

    // Accept Offset Items in every version. It was added in KMIP 1.3, but Percona sends it in 1.0. If the field were ignored, Percona
    // would get the same page forever.
    let offset = req.optional_field(Tag::OffsetItems, TtlvItem::as_integer)?.unwrap_or(0) as usize;
    let limit =
        req.optional_field(Tag::MaximumItems, TtlvItem::as_integer)?.filter(|limit| *limit > 0).unwrap_or(u32::MAX)
            as usize;
    let only_archived = wants_only_archived(req)?;

    let wants_public_key = name.is_some() && wanted.iter().any(is_type_public_key);
    let linked_public_key = OnceLock::new();
    let is_wanted = |object: &ObjectRecord| {
        if wants_public_key && let Some(id) = find_public_key_with_same_names(object, &wanted) {
            linked_public_key.get_or_init(|| id);
        }
        !only_archived && matches_object(&wanted, object)
    };
    let mut found = call!(batch.session, ListObjects, |service, ctx| {
        service
            .find_matching_object_ids(ctx, service.choose_object_tenant(ctx, batch.user).await?, name, is_wanted)
            .await
    })?;

    if let Some(&id) = linked_public_key.get()
        && !only_archived
        && Box::pin(matches_apart_from_names(batch, id, &wanted)).await?
    {
        found.push(id);
    }

    let page: Vec<_> = found.iter().copied().skip(offset).take(limit).collect();
    if page.len() > RESULTS_MAX {
        return Err(ResultReason::ResponseTooLarge.with_message("more than 25,000 objects match: set MaximumItems"));
    }
    if let [only] = page[..] {
        batch.placeholder = Some(only);
    }

    // Send the count only from KMIP 1.3 on, because Ceph's libkmip fails on this field.
    let count = (batch.minor >= 3).then(|| Tag::LocatedItems.integer(found.len() as u32));
    Ok(count.into_iter().chain(page.into_iter().map(unique_identifier_item)).collect())
}

fn is_type_public_key(condition: &Attribute<'_>) -> bool {
    condition.name == OBJECT_TYPE && condition.value.value == TtlvValue::Enumeration(ObjectKind::PublicKey as u32)
}

/// Returns the linked public key if `object` is a private key with the wanted names. This is needed because a name that was given to
/// both keys of a pair is stored only with the private key.
fn find_public_key_with_same_names(object: &ObjectRecord, wanted: &[Attribute<'_>]) -> Option<ObjectId> {
    let names: Vec<_> = wanted.iter().filter(|condition| condition.name == NAME).cloned().collect();
    let is_named = object.spec.kind == ObjectKind::PrivateKey && matches_object(&names, object);

    LinkType::PublicKey.find_target(object).filter(|_| is_named)
}

async fn matches_apart_from_names(batch: &BatchContext<'_>, id: ObjectId, wanted: &[Attribute<'_>]) -> Result<bool> {
    let object = match batch.fetch_object(&Tag::RequestPayload.structure([unique_identifier_item(id)])).await {
        Err(failure) if failure.reason == ResultReason::ItemNotFound => return Ok(false),
        found => found?,
    };
    let others: Vec<_> = wanted.iter().filter(|condition| condition.name != NAME).cloned().collect();

    Ok(object.state() != ObjectState::Destroyed && matches_object(&others, &object))
}

fn matches_object(wanted: &[Attribute<'_>], object: &ObjectRecord) -> bool {
    let mut attributes = attributes::all_attributes(object, MINOR_MAX);
    if wanted.iter().any(|condition| condition.name == ORIGINAL_CREATION_DATE) {
        attributes.extend(generation_attributes(object, MINOR_MAX));
    }
    matches_all_attributes(wanted, &attributes)
}

/// Parses the search conditions. The standard puts these attributes directly into the payload, but some appliances wrap them in a
/// Template-Attribute. Both forms are accepted.
fn parse_conditions(req: &TtlvItem) -> Result<Vec<Attribute<'_>>> {
    let mut items: Vec<&TtlvItem> = req.fields_with_tag(Tag::Attribute).collect();
    if let Some(template) = req.find_field(Tag::TemplateAttribute) {
        template.refuse_unknown_fields(&[Tag::Attribute])?;
        items.extend(template.fields());
    }
    if items.len() > CONDITIONS_MAX {
        return Err(ResultReason::InvalidField.with_message("a search can name up to 32 attributes"));
    }

    let conditions = items.into_iter().map(Attribute::parse).collect::<Result<Vec<_>>>()?;

    // Reject a condition with an empty structure as its value, because it would match every object that has the attribute.
    if conditions.iter().any(|one| matches!(&one.value.value, TtlvValue::Structure(fields) if fields.is_empty())) {
        return Err(ResultReason::InvalidField.with_message("an attribute of this search has no value"));
    }

    // The server cannot search by these attributes. Return an error, because an empty result would wrongly say that no such object
    // exists.
    match conditions.iter().find(|one| NOT_KEPT.contains(&one.name)) {
        Some(Attribute { name, .. }) => Err(ResultReason::FeatureNotSupported
            .with_message(format!("this server cannot search by the attribute {name}: search by Name instead"))),
        None => Ok(conditions),
    }
}

/// All objects are online, so a search for archived objects alone finds nothing.
fn wants_only_archived(req: &TtlvItem) -> Result<bool> {
    const ON_LINE: u32 = 1;
    const ARCHIVAL: u32 = 2;

    let Some(mask) = req.find_field(Tag::StorageStatusMask) else { return Ok(false) };
    match mask.as_integer()? {
        bits if bits & !(ON_LINE | ARCHIVAL) != 0 => Err(mask.invalid_field_error("on-line, archival or both")),
        bits => Ok(bits == ARCHIVAL),
    }
}

fn matches_all_attributes(wanted: &[Attribute<'_>], object: &[Attribute<'_>]) -> bool {
    wanted.iter().all(|condition| {
        let mut with_same_name = object.iter().filter(|has| has.name == condition.name);
        with_same_name.any(|has| meets_condition(&has.value.value, condition, wanted))
    })
}

/// Returns true if `value` meets `condition`. `wanted` holds all conditions of the search, including `condition`.
fn meets_condition(value: &TtlvValue, condition: &Attribute<'_>, wanted: &[Attribute<'_>]) -> bool {
    match (&condition.value.value, value) {
        (TtlvValue::Integer(bits), TtlvValue::Integer(has)) if condition.name == USAGE_MASK => bits & has == *bits,
        // Two conditions on the same date attribute define a date range.
        (TtlvValue::DateTime(_), TtlvValue::DateTime(has)) => {
            let ends = || wanted.iter().filter(|other| other.name == condition.name).map(|other| &other.value.value);
            ends().any(|end| matches!(end, TtlvValue::DateTime(at) if at <= has))
                && ends().any(|end| matches!(end, TtlvValue::DateTime(at) if at >= has))
        }
        (TtlvValue::Structure(fields), TtlvValue::Structure(has)) => {
            fields.iter().all(|field| field.tag == Tag::NameType || has.contains(field))
        }
        (expected, has) => expected == has,
    }
}
