//! Locate (§4.9).

use crate::attributes::{self, Attribute, NAME, USAGE_MASK};
use crate::failure::{Reason, Result};
use crate::message::MINOR_MAX;
use crate::operations::{Batch, Payload, identifier};
use crate::tags::Tag;
use crate::ttlv::{Item, Value};
use claviger_core::object::ObjectRecord;
use claviger_server::call;

const CONDITIONS_MAX: usize = 32;
/// This many identifiers fit into a response.
const ANSWERED_MAX: usize = 25_000;

pub async fn locate(batch: &mut Batch<'_>, req: &Item) -> Payload {
    req.refuse(&[Tag::ObjectGroupMember])?;
    let wanted = req.all(Tag::Attribute).map(Attribute::parse).collect::<Result<Vec<_>>>()?;
    if wanted.len() > CONDITIONS_MAX {
        return Err(Reason::InvalidField.because("a search may name 32 attributes at most"));
    }
    let name = wanted
        .iter()
        .find(|one| one.name == NAME)
        .map(|one| one.value.field(Tag::NameValue)?.text().map(String::from))
        .transpose()?;
    // Offset Items is new in 1.3, but Percona sends it in 1.0. If it were ignored, Percona would ask for the same page
    // for ever.
    let offset = req.optional(Tag::OffsetItems, Item::integer)?.unwrap_or(0) as usize;
    let limit = req.optional(Tag::MaximumItems, Item::integer)?.filter(|limit| *limit > 0).unwrap_or(u32::MAX) as usize;
    let only_archived = req.optional(Tag::StorageStatusMask, Item::integer)? == Some(2);
    let is_wanted = |object: &ObjectRecord| !only_archived && matches(&wanted, &attributes::of(object, MINOR_MAX));
    let found = call!(batch.session, ListObjects, |service, ctx| {
        service.find_objects(ctx, service.object_tenant(ctx, batch.user).await?, name, is_wanted).await
    })?;
    let page: Vec<_> = found.iter().copied().skip(offset).take(limit).collect();
    if page.len() > ANSWERED_MAX {
        return Err(Reason::ResponseTooLarge.because("more than 25,000 objects match: set MaximumItems"));
    }
    if let [only] = page[..] {
        batch.placeholder = Some(only);
    }
    // Not before 1.3: Ceph's libkmip gives up at this field.
    let count = (batch.minor >= 3).then(|| Tag::LocatedItems.integer(found.len() as u32));
    Ok(count.into_iter().chain(page.into_iter().map(identifier)).collect())
}

fn matches(wanted: &[Attribute<'_>], object: &[Attribute<'_>]) -> bool {
    wanted.iter().all(|one| {
        object.iter().filter(|has| has.name == one.name).any(|has| match (&one.value.value, &has.value.value) {
            (Value::Integer(bits), Value::Integer(has)) if one.name == USAGE_MASK => bits & has == *bits,
            // The same date attribute twice is a range.
            (Value::DateTime(_), Value::DateTime(has)) => {
                let ends = || wanted.iter().filter(|other| other.name == one.name).map(|other| &other.value.value);
                ends().any(|end| matches!(end, Value::DateTime(at) if at <= has))
                    && ends().any(|end| matches!(end, Value::DateTime(at) if at >= has))
            }
            (Value::Structure(fields), Value::Structure(has)) => {
                fields.iter().all(|field| field.tag == Tag::NameType || has.contains(field))
            }
            (value, has) => value == has,
        })
    })
}
