//! Pagination for the list calls: `Limit`, `Marker` and `NextMarker`.

use crate::fields::RequestFields;
use crate::reply::{ErrorCode, Refusal};
use data_encoding::BASE64;
use serde_json::{Value, json};

/// The highest `Limit` that a request may set, which is the same as in AWS.
const LIMIT_MAX: usize = 1_000;
/// Maximum page size, even if the request's `Limit` is higher.
pub const PAGE_ENTRIES_MAX: usize = 256;

pub struct PageRequest {
    pub limit: usize,
    /// Empty for the first page.
    pub marker: Vec<u8>,
}

impl PageRequest {
    pub fn take(fields: &mut RequestFields, default_limit: usize) -> Result<PageRequest, Refusal> {
        let marker =
            BASE64.decode(fields.take_text("Marker")?.unwrap_or_default().as_bytes()).map_err(|_| bad_marker())?;
        let limit = fields.take_number("Limit", 1..=LIMIT_MAX)?.unwrap_or(default_limit).min(PAGE_ENTRIES_MAX);
        Ok(PageRequest { limit, marker })
    }

    /// Returns one page of the complete list `all`. The marker is the number of entries on earlier pages.
    pub fn cut(&self, field: &str, all: impl IntoIterator<Item = Value>) -> Result<String, Refusal> {
        let start = parse_position(&self.marker)?.map_or(0, u16::from_be_bytes);
        let mut rest = all.into_iter().skip(start.into());
        let entries: Vec<Value> = rest.by_ref().take(self.limit).collect();
        let next = rest.next().map(|_| start.saturating_add(self.limit as u16).to_be_bytes().into());
        Ok(format_page(field, entries, next))
    }
}

pub fn bad_marker() -> Refusal {
    Refusal::new(ErrorCode::InvalidMarkerException, "Marker must be the NextMarker of an earlier page")
}

/// Returns None if the marker points to the start of the list.
pub fn parse_position<const N: usize>(marker: &[u8]) -> Result<Option<[u8; N]>, Refusal> {
    (!marker.is_empty()).then(|| marker.try_into().map_err(|_| bad_marker())).transpose()
}

pub fn format_page(field: &str, entries: Vec<Value>, next_marker: Option<Vec<u8>>) -> String {
    let mut answer = json!({ "Truncated": next_marker.is_some() });
    answer[field] = entries.into();
    if let Some(next) = next_marker {
        answer["NextMarker"] = BASE64.encode(&next).into();
    }
    answer.to_string()
}
