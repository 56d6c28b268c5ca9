//! Enforces the time limit for a request with `batch_input`, and builds its response.

use crate::fields::{RequestFields, ignored_fields_warning};
use crate::reply::{RouteResult, TransitReply, http_status_for_error};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::time::UnixMs;
use claviger_server::Session;
use serde_json::{Value, json};

/// Time limit for a batch, equal to Vault's default limit for a whole request. Only long batches with slow keys take this long.
const BATCH_MS_MAX: u64 = 90_000;

/// How a route reports the items that failed.
pub struct BatchStyle {
    /// The HTTP status if only individual items failed. `partial_failure_response_code` overrides it if at least one item succeeded.
    pub failure_status: u16,
    /// The fields that a failed item has in addition to `error` and `reference`.
    pub failed_item: Value,
    /// Whether a 400 response has an `errors` field in addition to the items. Vault omits that field.
    pub repeats_error: bool,
}

/// Fails if the batch has exceeded its time limit. Call this between the parts of a batch.
pub fn check_batch_time(session: &Session, began: UnixMs) -> Result<(), InvalidRequest> {
    if session.now().0.saturating_sub(began.0) > BATCH_MS_MAX {
        return Err(InvalidRequest::TooManyInRequest("the batch took more than 90 seconds; send fewer items"));
    }
    Ok(())
}

/// Returns false if the error concerns the caller, the node or the whole key rather than one item.
pub fn is_fault_of_item(error: &Error) -> bool {
    use InvalidRequest::{Disabled, NeedsUpgrade, NotFound, WrongPurpose};

    match error {
        Error::InvalidRequest(refused) => !matches!(refused, NotFound | Disabled | WrongPurpose(..) | NeedsUpgrade),
        _ => false,
    }
}

pub fn batch_reply(
    style: &BatchStyle,
    fields: &mut RequestFields,
    items: Vec<RequestFields>,
    results: Vec<Result<Value, Error>>,
) -> RouteResult {
    let asked = fields.take_number("partial_failure_response_code")?.filter(|status| (200..600).contains(status));
    let errors = results.iter().filter_map(|result| result.as_ref().err());
    let worst = errors.max_by_key(|error| (http_status_for_error(error), !is_fault_of_item(error))).cloned();

    let status = match (&worst, asked) {
        (None, _) => 200,
        (Some(error), _) if !is_fault_of_item(error) => http_status_for_error(error),
        (Some(_), Some(asked)) if results.iter().any(Result::is_ok) => asked as u16,
        (Some(_), _) => style.failure_status,
    };

    let mut shown = Vec::with_capacity(results.len());
    let mut succeeded = Vec::new();
    for (mut item, result) in items.into_iter().zip(results) {
        let reference = match item.take("reference") {
            None => String::new(),
            Some(Value::String(text)) => text,
            Some(Value::Number(number)) if style.failure_status == 200 => number.to_string(),
            Some(_) => return Err(InvalidRequest::BadField("reference", "must be a string").into()),
        };
        // Check only successful items for unknown fields. A failed item was not read completely, so its valid fields would be
        // reported as unknown.
        succeeded.extend(result.is_ok().then_some(item));

        let mut one = result.unwrap_or_else(|error| {
            let mut failed = style.failed_item.clone();
            failed["error"] = error.to_string().into();
            failed
        });
        one["reference"] = reference.into();
        shown.push(one);
    }

    // Insert the results separately, because `json!` would copy them.
    let mut data = json!({});
    data["batch_results"] = shown.into();

    let warning = ignored_fields_warning("these fields in batch_input", &succeeded);
    let mut reply = TransitReply::with_data(data).with_status(status).with_warning(warning);
    if let Some(error) = worst.filter(|error| status >= 400 && (style.repeats_error || !is_fault_of_item(error))) {
        reply.json["errors"] = json!([error.to_string()]);
    }
    Ok(reply)
}
