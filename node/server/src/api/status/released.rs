//! Checks that no released code or reason was removed or changed: client programs branch on them.

use super::*;
use claviger_core::error::InternalError;

#[test]
fn every_released_reason_is_there_with_its_code() {
    let refused = InvalidRequestKind::ALL.iter().map(|kind| (kind.word(), refusal(*kind)));
    let unavailable = UnavailableKind::ALL.iter().map(|kind| (kind.word(), unavailability(*kind)));
    let others = [Error::Denied, Error::Internal(InternalError(""))]
        .map(|failure| row(&failure))
        .map(|(code, word)| (word, code));
    let all = refused.chain(unavailable).chain(others).map(|(word, code)| format!("reason {word} {code:?}"));
    claviger_compat::keeps_what_is_released(&["reason"], &all.collect());
}
