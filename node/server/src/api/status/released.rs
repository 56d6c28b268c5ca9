//! Checks that no released code or reason was removed or changed: client programs branch on them.

use super::*;
use claviger_core::error::InternalError;

#[test]
fn every_released_reason_is_there_with_its_code() {
    let refused = InvalidRequestKind::ALL.iter().map(|kind| (kind.as_str(), invalid_request_kind_code(*kind)));
    let unavailable = UnavailableKind::ALL.iter().map(|kind| (kind.as_str(), unavailable_code(*kind)));
    let others = [Error::Denied, Error::Internal(InternalError(""))]
        .map(|failure| code_and_reason(&failure))
        .map(|(code, reason)| (reason, code));
    let all = refused.chain(unavailable).chain(others).map(|(reason, code)| format!("reason {reason} {code:?}"));
    claviger_compat::keeps_what_is_released(&["reason"], &all.collect());
}
