//! Answers and errors, in the shapes that the AWS SDKs read.

use claviger_core::audit::OutcomeCode;
use claviger_core::error::{Error, InvalidRequest, InvalidRequestKind, UnavailableReason};
use claviger_core::policy::{TokenRefused, Unauthenticated};
use claviger_server::{ClientConnection, ServiceError};
use serde_json::json;

pub(crate) const STS_NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";

/// No Debug: it may hold a plaintext.
pub struct AwsReply {
    pub status: u16,
    pub headers: Vec<(&'static str, String)>,
    pub body: String,
    /// The connection with the request's caller, if its credential was good.
    pub authenticated: Option<ClientConnection>,
    /// True if the connection must end after this answer: the credential was refused, or a retry should reach another node.
    pub close: bool,
}

impl AwsReply {
    pub(crate) fn new(status: u16, content_type: &str, body: String) -> AwsReply {
        let headers = vec![("content-type", content_type.into())];
        AwsReply { status, headers, body, authenticated: None, close: status == 503 }
    }

    pub fn overloaded() -> AwsReply {
        AwsReply::from_json(Err(UnavailableReason::Overloaded.into()))
    }

    pub fn body_too_long() -> AwsReply {
        let refusal = Refusal::new(ErrorCode::ValidationException, "the body has more than 64 KiB");
        AwsReply { close: true, ..AwsReply::from_json(Err(refusal)) }
    }

    pub fn body_cut_off() -> AwsReply {
        let message = "the body was cut off, or did not arrive in time";
        AwsReply { close: true, ..AwsReply::from_json(Err(Refusal::new(ErrorCode::SerializationException, message))) }
    }

    /// An answer of KMS.
    pub(crate) fn from_json(answer: Result<String, Refusal>) -> AwsReply {
        let (status, body) = match answer {
            Ok(body) => (200, body),
            Err(Refusal { code, message, .. }) => {
                (code.http_status(), json!({ "__type": format!("{code:?}"), "message": message }).to_string())
            }
        };
        AwsReply::new(status, "application/x-amz-json-1.1", body)
    }

    /// An answer of STS.
    pub(crate) fn from_xml(answer: Result<String, Refusal>) -> AwsReply {
        let (status, body) = match answer {
            Ok(body) => (200, body),
            Err(Refusal { code, message, .. }) => {
                let (fault, message) =
                    (if code.is_fault_of_node() { "Receiver" } else { "Sender" }, escape_xml(&message));
                let error =
                    format!("<Error><Type>{fault}</Type><Code>{code:?}</Code><Message>{message}</Message></Error>");
                (code.http_status(), format!(r#"<ErrorResponse xmlns="{STS_NAMESPACE}">{error}</ErrorResponse>"#))
            }
        };
        AwsReply::new(status, "text/xml", body)
    }
}

/// For the text of an element.
pub(crate) fn escape_xml(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Each is sent by its name. SDKs repeat a call after a status of 500 or more, `ThrottlingException` and `LimitExceededException`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorCode {
    AccessDeniedException,
    DependencyTimeoutException,
    DisabledException,
    ExpiredTokenException,
    IncompleteSignatureException,
    IncorrectKeyException,
    InvalidAction,
    InvalidAliasNameException,
    InvalidArnException,
    InvalidCiphertextException,
    InvalidIdentityToken,
    InvalidKeyUsageException,
    InvalidMarkerException,
    InvalidSignatureException,
    KMSInternalException,
    KMSInvalidMacException,
    KMSInvalidSignatureException,
    KMSInvalidStateException,
    LimitExceededException,
    MissingAuthenticationTokenException,
    NotFoundException,
    SerializationException,
    ThrottlingException,
    UnknownOperationException,
    UnsupportedOperationException,
    /// STS's name for `ValidationException`.
    ValidationError,
    ValidationException,
}

impl ErrorCode {
    pub fn is_fault_of_node(self) -> bool {
        self.http_status() >= 500 || self == ErrorCode::ThrottlingException
    }

    fn http_status(self) -> u16 {
        match self {
            ErrorCode::DependencyTimeoutException => 503,
            ErrorCode::KMSInternalException => 500,
            _ => 400,
        }
    }
}

/// Why a request failed. The message repeats nothing of the request that may be a secret.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub code: ErrorCode,
    pub message: String,
    /// For the audit record, if the service has not written one.
    pub outcome: OutcomeCode,
}

impl Refusal {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Refusal {
        let outcome = match code {
            ErrorCode::AccessDeniedException => OutcomeCode::Denied,
            _ => OutcomeCode::Refused(InvalidRequestKind::BadRequest),
        };
        Refusal { code, message: message.into(), outcome }
    }

    /// `problem`: the rest of a sentence about the field.
    pub fn invalid_field(field: &str, problem: &str) -> Refusal {
        Refusal::new(ErrorCode::ValidationException, format!("{field} {problem}"))
    }

    /// The same refusal under the name that one call has for it.
    pub fn with_code(self, code: ErrorCode) -> Refusal {
        Refusal { code, ..self }
    }
}

impl<E: Into<ServiceError>> From<E> for Refusal {
    fn from(failed: E) -> Refusal {
        let failed = failed.into();
        let message = match &failed.error {
            Error::InvalidRequest(refused) => reword_for_aws(refused),
            _ => None,
        };
        let (code, message) = (code_for_error(&failed.error), message.unwrap_or_else(|| failed.message()));
        Refusal { code, message, outcome: OutcomeCode::from_result::<()>(&Err(failed.error)) }
    }
}

fn code_for_error(error: &Error) -> ErrorCode {
    use InvalidRequest::*;
    match error {
        Error::Unauthenticated(Unauthenticated::Token(TokenRefused::Expired | TokenRefused::CredentialExpired)) => {
            ErrorCode::ExpiredTokenException
        }
        Error::Unauthenticated(_) => ErrorCode::InvalidSignatureException,
        Error::Denied => ErrorCode::AccessDeniedException,
        Error::Unavailable(UnavailableReason::Overloaded) => ErrorCode::ThrottlingException,
        Error::Unavailable(_) => ErrorCode::DependencyTimeoutException,
        Error::Internal(_) => ErrorCode::KMSInternalException,
        Error::InvalidRequest(refused) => match refused {
            NeedsUpgrade => ErrorCode::DependencyTimeoutException,
            TooMany(_) => ErrorCode::LimitExceededException,
            NotFound | Destroyed(_) => ErrorCode::NotFoundException,
            Disabled | VersionDisabled => ErrorCode::DisabledException,
            DestroyScheduled(_) | BelowMinimum | BadVersion | FailedPrecondition(_) => {
                ErrorCode::KMSInvalidStateException
            }
            Undecryptable => ErrorCode::InvalidCiphertextException,
            WrongPurpose(..) => ErrorCode::InvalidKeyUsageException,
            BadSignature => ErrorCode::KMSInvalidSignatureException,
            _ => ErrorCode::ValidationException,
        },
    }
}

/// A message with AWS's names of fields and algorithms, where the service's own would mislead.
fn reword_for_aws(refused: &InvalidRequest) -> Option<String> {
    use InvalidRequest::*;
    Some(match refused {
        // Terraform's provider looks for these words.
        DestroyScheduled(_) => format!("the key is pending deletion: {refused}"),
        Undecryptable => {
            "the ciphertext does not open: it needs the key and the EncryptionContext that it was made with, and \
                          ciphertexts of Amazon's KMS do not open here"
                .into()
        }
        WrongPurpose(algorithm, _) => crate::key_spec::describe_only_use(*algorithm),
        BadField("context", problem) => format!("EncryptionContext {problem}"),
        BadField("digest", problem) => format!("a Message of the type DIGEST {problem}"),
        BadField("ciphertext", problem) => format!("PublicKey {problem}"),
        FieldTooLong("plaintext", most) => format!("Plaintext must have {most} bytes at most for this key"),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::error::InternalError;

    #[test]
    fn errors_that_may_pass_get_the_types_that_sdks_repeat() {
        for (error, status, name, close) in [
            (Error::from(UnavailableReason::NoQuorum), 503, "DependencyTimeoutException", true),
            (UnavailableReason::Contended.into(), 503, "DependencyTimeoutException", true),
            (InvalidRequest::NeedsUpgrade.into(), 503, "DependencyTimeoutException", true),
            (UnavailableReason::Overloaded.into(), 400, "ThrottlingException", false),
            (InvalidRequest::TooMany("keys").into(), 400, "LimitExceededException", false),
            (InternalError("a record").into(), 500, "KMSInternalException", false),
        ] {
            let reply = AwsReply::from_json(Err(error.into()));
            let body: serde_json::Value = serde_json::from_str(&reply.body).unwrap();
            assert_eq!((reply.status, body["__type"].as_str(), reply.close), (status, Some(name), close));
        }
    }

    #[test]
    fn a_message_stays_text_in_xml() {
        let reply = AwsReply::from_xml(Err(Refusal::new(ErrorCode::InvalidAction, "</Message>&")));
        assert!(reply.body.contains("<Message>&lt;/Message&gt;&amp;</Message>"));
    }
}
