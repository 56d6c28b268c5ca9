//! Converts errors to gRPC statuses, with their reason in `google.rpc.ErrorInfo`.

use crate::session::CallFailed;
use claviger_core::error::{Error, InvalidRequest, InvalidRequestKind, UnavailableKind};
use claviger_core::policy::{Operation, requirement};
use claviger_proto::v1;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// Domain of the reasons (`google.rpc.ErrorInfo.domain`).
const DOMAIN: &str = "claviger";

impl From<CallFailed> for Status {
    fn from(failed: CallFailed) -> Status {
        match failed.words {
            Some(words) => in_words(&failed.error, words),
            None => of(failed.error),
        }
    }
}

/// Converts an error to a status with the given message.
pub(super) fn in_words(failure: &Error, words: String) -> Status {
    let (code, reason) = row(failure);
    Status::with_error_details(code, words, ErrorDetails::with_error_info(reason, DOMAIN, [] as [(String, String); 0]))
}

/// Converts an error to a status. Its message repeats nothing that the caller sent.
pub(super) fn of(failure: Error) -> Status {
    let (code, reason) = row(&failure);
    // The client uses the revision to ask another node: a recovery may have left this node behind.
    let mut details = match &failure {
        Error::InvalidRequest(InvalidRequest::NeverReached(newest)) => {
            ErrorDetails::with_error_info(reason, DOMAIN, [("revision".to_owned(), newest.to_string())])
        }
        _ => ErrorDetails::with_error_info(reason, DOMAIN, [] as [(String, String); 0]),
    };
    if let Error::InvalidRequest(why) = &failure {
        match why {
            InvalidRequest::BadNameIn(field, bad) => details.add_bad_request_violation(*field, bad.to_string()),
            InvalidRequest::BadField(field, _) | InvalidRequest::FieldTooLong(field, _) => {
                details.add_bad_request_violation(*field, why.to_string())
            }
            InvalidRequest::WrongPurpose(..) => details.add_bad_request_violation("name", why.to_string()),
            _ => &mut details,
        };
    }
    Status::with_error_details(code, failure.to_string(), details)
}

/// The error of one item of a batch or stream. Its message repeats nothing that the caller sent.
pub(super) fn item(failure: Error, operation: Operation) -> v1::ItemError {
    let (code, reason) = row(&failure);
    let message = match failure {
        Error::Denied => format!("denied: this item needs {}", requirement(operation)),
        other => other.to_string(),
    };
    v1::ItemError { code: code.into(), reason: reason.into(), message }
}

fn row(failure: &Error) -> (Code, &'static str) {
    match failure {
        Error::Unauthenticated(_) => (Code::Unauthenticated, "unauthenticated"),
        Error::Denied => (Code::PermissionDenied, "denied"),
        Error::InvalidRequest(refused) => (code_of(refused), refused.kind().word()),
        Error::Unavailable(why) => (unavailability(why.kind()), why.kind().word()),
        Error::Internal(_) => (Code::Internal, "broken"),
    }
}

fn code_of(refused: &InvalidRequest) -> Code {
    match refused {
        // The same request never succeeds, whatever else changes.
        InvalidRequest::TooManyInRequest(_) => Code::InvalidArgument,
        // The same request succeeds once something else has changed.
        InvalidRequest::Unmet(_)
        | InvalidRequest::InTheWay(..)
        | InvalidRequest::NotAsked(_)
        | InvalidRequest::NeedsUpgrade => Code::FailedPrecondition,
        other => refusal(other.kind()),
    }
}

fn refusal(refused: InvalidRequestKind) -> Code {
    match refused {
        InvalidRequestKind::AlreadyExists => Code::AlreadyExists,
        InvalidRequestKind::NotFound | InvalidRequestKind::NoCeremony => Code::NotFound,
        InvalidRequestKind::Stale => Code::Aborted,
        InvalidRequestKind::TooMany => Code::ResourceExhausted,
        InvalidRequestKind::Disabled
        | InvalidRequestKind::BelowMinimum
        | InvalidRequestKind::LastAdministrator
        | InvalidRequestKind::OwnCertificate
        | InvalidRequestKind::RolesExclude
        | InvalidRequestKind::AlreadyInitialized
        | InvalidRequestKind::Unapproved
        | InvalidRequestKind::Unconfirmed
        | InvalidRequestKind::BadConfirmation
        | InvalidRequestKind::OwnRequest
        | InvalidRequestKind::SharesUnproven
        | InvalidRequestKind::LastHsm
        | InvalidRequestKind::DestroyScheduled
        | InvalidRequestKind::Destroyed
        | InvalidRequestKind::Protected
        | InvalidRequestKind::ShareNotNeeded
        | InvalidRequestKind::TooFewCustodians => Code::FailedPrecondition,
        InvalidRequestKind::BadVersion
        | InvalidRequestKind::RequestReused
        | InvalidRequestKind::TooLong
        | InvalidRequestKind::BadName
        | InvalidRequestKind::BadRequest
        | InvalidRequestKind::Undecryptable
        | InvalidRequestKind::BadSignature
        | InvalidRequestKind::Share => Code::InvalidArgument,
    }
}

fn unavailability(why: UnavailableKind) -> Code {
    match why {
        UnavailableKind::Deadline => Code::DeadlineExceeded,
        UnavailableKind::Overloaded => Code::ResourceExhausted,
        UnavailableKind::Sealed
        | UnavailableKind::NotInitialized
        | UnavailableKind::NoQuorum
        | UnavailableKind::Stopping
        | UnavailableKind::Contended
        | UnavailableKind::Behind
        | UnavailableKind::AuditLogFull
        | UnavailableKind::Moving
        | UnavailableKind::Unproven
        | UnavailableKind::Leaving
        | UnavailableKind::NotTaken
        | UnavailableKind::HsmAway
        | UnavailableKind::NoSlot
        | UnavailableKind::WithoutHsm
        | UnavailableKind::AuditLogLost
        | UnavailableKind::Unknown => Code::Unavailable,
    }
}

#[cfg(test)]
mod released;

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::error::InternalError;
    use claviger_core::name::BadName;

    /// The code as gRPC's documentation writes it, for example `NOT_FOUND`.
    fn in_capitals(code: Code) -> String {
        let letter = |(at, letter): (usize, char)| {
            let gap = if at > 0 && letter.is_uppercase() { "_" } else { "" };
            format!("{gap}{}", letter.to_uppercase())
        };
        format!("{code:?}").chars().enumerate().map(letter).collect()
    }

    #[test]
    fn a_bad_name_is_told_with_its_field() {
        let bad = InvalidRequest::BadNameIn("destination", BadName("tenants/{tenant}/keys/{key}"));
        let status = of(bad.into());
        let details = status.get_details_bad_request().unwrap().field_violations;
        assert_eq!((details.len(), details[0].field.as_str()), (1, "destination"));
        assert_eq!(status.get_details_error_info().unwrap().reason, "bad_name");
        let told = "refused: destination: not a valid name; wanted tenants/{tenant}/keys/{key}";
        assert_eq!((status.code(), status.message()), (Code::InvalidArgument, told));
    }

    #[test]
    fn what_may_pass_is_no_invalid_argument() {
        assert_eq!(of(InvalidRequest::Unmet("ask the leader").into()).code(), Code::FailedPrecondition);
        assert_eq!(of(InvalidRequest::BadRequest("a field").into()).code(), Code::InvalidArgument);
    }

    #[test]
    fn the_manual_has_every_reason_with_its_code() {
        let manual = include_str!("../../../../docs/errors.md");
        let refused = InvalidRequestKind::ALL.iter().map(|kind| (refusal(*kind), kind.word()));
        let unavailable = UnavailableKind::ALL.iter().map(|kind| (unavailability(*kind), kind.word()));
        let others = [Error::Denied, Error::Internal(InternalError(""))].map(|failure| row(&failure));
        for (code, reason) in refused.chain(unavailable).chain(others) {
            let line = manual.lines().find(|line| line.starts_with(&format!("| `{reason}` |")));
            let line = line.unwrap_or_else(|| panic!("docs/errors.md says nothing of {reason}"));
            assert!(line.contains(&in_capitals(code)), "{line}: {code:?}");
        }
    }
}
