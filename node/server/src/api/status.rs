//! Converts errors to gRPC statuses, with their reason and metadata in `google.rpc.ErrorInfo`.

use crate::error_detail::collect_metadata;
use crate::service_error::ServiceError;
use claviger_core::decide::{WAITS_FOR_BACKUP, WAITS_FOR_SECOND_REGION};
use claviger_core::error::{Error, InvalidRequest, InvalidRequestKind, UnavailableKind};
use claviger_core::policy::{Operation, describe_required_right};
use claviger_proto::v1;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// Domain of the reasons (`google.rpc.ErrorInfo.domain`).
const DOMAIN: &str = "claviger";

impl From<ServiceError> for Status {
    fn from(failed: ServiceError) -> Status {
        let (code, reason) = code_and_reason(&failed.error);
        let metadata = collect_metadata(&failed.error, failed.explanation.as_deref());
        let mut details = ErrorDetails::with_error_info(reason, DOMAIN, metadata);

        if let Some(message) = failed.detailed_message {
            return Status::with_error_details(code, message, details);
        }

        if let Error::InvalidRequest(invalid) = &failed.error {
            match invalid {
                InvalidRequest::BadNameIn(field, bad) => details.add_bad_request_violation(*field, bad.to_string()),
                InvalidRequest::BadField(field, _) | InvalidRequest::FieldTooLong(field, _) => {
                    details.add_bad_request_violation(*field, invalid.to_string())
                }
                InvalidRequest::WrongPurpose(..) => details.add_bad_request_violation("name", invalid.to_string()),
                _ => &mut details,
            };
        }
        Status::with_error_details(code, to_wire_message(&failed.error), details)
    }
}

/// Converts an error to a status. Its message repeats nothing that the caller sent.
pub(super) fn from_error(error: Error) -> Status {
    ServiceError::from(error).into()
}

/// The error of one item of a batch or stream. Its message repeats nothing that the caller sent.
pub(super) fn to_batch_or_stream_item_error(error: Error, operation: Operation) -> v1::ItemError {
    let (code, reason) = code_and_reason(&error);
    let message = match error {
        Error::Denied => format!("denied: this item needs {}", describe_required_right(operation)),
        other => to_wire_message(&other),
    };
    v1::ItemError { code: code.into(), reason: reason.into(), message }
}

/// Returns the message that is sent over gRPC. It keeps the prefix `broken: `, because released clients remove that prefix before they
/// show a message.
fn to_wire_message(error: &Error) -> String {
    match error {
        Error::Internal(cause) => format!("broken: {cause}"),
        other => other.to_string(),
    }
}

fn code_and_reason(error: &Error) -> (Code, &'static str) {
    match error {
        Error::Unauthenticated(_) => (Code::Unauthenticated, "unauthenticated"),
        Error::Denied => (Code::PermissionDenied, "denied"),
        // These errors have no `InvalidRequestKind` of their own. The kinds are stored in audit records, and version 0.4.0 must be able
        // to read those records.
        _ if [WAITS_FOR_BACKUP, WAITS_FOR_SECOND_REGION].contains(error) => {
            (Code::FailedPrecondition, "rotation_waiting")
        }
        Error::InvalidRequest(InvalidRequest::KeyPolicy(_)) => (Code::FailedPrecondition, "key_policy"),
        Error::InvalidRequest(invalid) => (invalid_request_code(invalid), invalid.kind().as_str()),
        Error::Unavailable(reason) => (unavailable_code(reason.kind()), reason.kind().as_str()),
        Error::Internal(_) => (Code::Internal, "broken"),
    }
}

fn invalid_request_code(invalid: &InvalidRequest) -> Code {
    match invalid {
        // Retrying this request can never succeed.
        InvalidRequest::TooManyInRequest(_) => Code::InvalidArgument,
        // Retrying this request can succeed after something else, such as the state of the cluster, has changed.
        InvalidRequest::FailedPrecondition(_)
        | InvalidRequest::BlockedByNode(..)
        | InvalidRequest::MissingPeerAddresses(_)
        | InvalidRequest::NeedsUpgrade => Code::FailedPrecondition,
        other => invalid_request_kind_code(other.kind()),
    }
}

fn invalid_request_kind_code(kind: InvalidRequestKind) -> Code {
    match kind {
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

fn unavailable_code(kind: UnavailableKind) -> Code {
    match kind {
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
    use claviger_core::error::{BrokenRule, InternalError};
    use claviger_core::name::BadName;

    /// The code as gRPC's documentation writes it, for example `NOT_FOUND`.
    fn code_in_upper_snake_case(code: Code) -> String {
        let letter = |(at, letter): (usize, char)| {
            let gap = if at > 0 && letter.is_uppercase() { "_" } else { "" };
            format!("{gap}{}", letter.to_uppercase())
        };
        format!("{code:?}").chars().enumerate().map(letter).collect()
    }

    #[test]
    fn internal_error_keeps_the_prefix_that_released_clients_remove() {
        let error = Error::Internal(InternalError("the disk failed"));
        assert_eq!(error.to_string(), "internal error: the disk failed");
        assert_eq!(from_error(error).message(), "broken: the disk failed");
    }

    #[test]
    fn bad_name_status_names_the_field() {
        let bad = InvalidRequest::BadNameIn("destination", BadName("tenants/{tenant}/keys/{key}"));
        let status = from_error(bad.into());
        let details = status.get_details_bad_request().unwrap().field_violations;
        assert_eq!((details.len(), details[0].field.as_str()), (1, "destination"));
        assert_eq!(status.get_details_error_info().unwrap().reason, "bad_name");
        let expected = "refused: destination: not a valid name; it must be tenants/{tenant}/keys/{key}";
        assert_eq!((status.code(), status.message()), (Code::InvalidArgument, expected));
    }

    #[test]
    fn unmet_condition_is_failed_precondition_not_invalid_argument() {
        assert_eq!(
            from_error(InvalidRequest::FailedPrecondition("ask the leader").into()).code(),
            Code::FailedPrecondition
        );
        assert_eq!(from_error(InvalidRequest::BadRequest("a field").into()).code(), Code::InvalidArgument);
    }

    #[test]
    fn error_docs_list_every_reason_with_its_code() {
        let manual = include_str!("../../../../docs/errors.md");
        let refused = InvalidRequestKind::ALL.iter().map(|kind| (invalid_request_kind_code(*kind), kind.as_str()));
        let unavailable = UnavailableKind::ALL.iter().map(|kind| (unavailable_code(*kind), kind.as_str()));
        let others = [Error::Denied, Error::Internal(InternalError("")), WAITS_FOR_BACKUP, BrokenRule::Hsm.into()]
            .map(|error| code_and_reason(&error));
        for (code, reason) in refused.chain(unavailable).chain(others) {
            let line = manual.lines().find(|line| line.starts_with(&format!("| `{reason}` |")));
            let line = line.unwrap_or_else(|| panic!("docs/errors.md says nothing of {reason}"));
            assert!(line.contains(&code_in_upper_snake_case(code)), "{line}: {code:?}");
        }
    }
}
