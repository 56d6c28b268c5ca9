//! Answers and errors, in the shapes that the AWS SDKs read.

use crate::TARGET_HEADER;
use claviger_core::audit::OutcomeCode;
use claviger_core::error::{
    Error, InvalidRequest, InvalidRequestKind, TokenRefused, Unauthenticated, UnavailableReason,
};
use claviger_core::time::UnixMs;
use claviger_server::{ClientConnection, ServiceError};
use data_encoding::HEXLOWER;
use http::header::{ACCEPT, HeaderMap};
use serde_json::{Value, json};

/// The header that carries the ID of each response. SDKs show this ID in their errors.
pub const ANSWER_ID_HEADER: &str = "x-amzn-requestid";
pub(crate) const KMS_CONTENT_TYPE: &str = "application/x-amz-json-1.1";
const STS_NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";

/// A response to an AWS request. It does not implement Debug, because it may hold a plaintext.
pub struct AwsReply {
    pub status: u16,
    pub headers: Vec<(&'static str, String)>,
    pub body: String,
    /// The connection and its authenticated caller. None if the request's credential was not accepted.
    pub authenticated: Option<ClientConnection>,
    /// True if the connection must end after this answer: the credential was refused, or a retry should reach another node.
    pub close: bool,
}

impl AwsReply {
    pub(crate) fn new(status: u16, content_type: &str, body: String) -> AwsReply {
        let headers = vec![("content-type", content_type.into())];
        AwsReply { status, headers, body, authenticated: None, close: status == 503 }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Kms,
    StsXml,
    StsJson,
}

/// The format of the response to one request. The format depends only on the request line and headers, so an error has the format
/// that the client expects even if the node never read the request body.
pub struct ReplyFormat {
    protocol: Protocol,
    request_id: String,
}

impl ReplyFormat {
    /// `random` must be fresh random bytes. They become the request ID.
    pub fn new(method: &str, query: &str, headers: &HeaderMap, random: [u8; 16]) -> ReplyFormat {
        let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
        let preferred = accept.split([',', ';']).next().unwrap_or_default().trim();

        let is_sts = !headers.contains_key(TARGET_HEADER) && (method == "POST" || !query.is_empty());
        let protocol = if !is_sts {
            Protocol::Kms
        } else if preferred.eq_ignore_ascii_case("application/json") {
            Protocol::StsJson
        } else {
            Protocol::StsXml
        };
        ReplyFormat { protocol, request_id: format_uuid(random) }
    }

    pub(crate) fn is_sts(&self) -> bool {
        self.protocol != Protocol::Kms
    }

    /// Returns the value of the header [`ANSWER_ID_HEADER`]. The audit log omits this ID, because a unique ID in each record would
    /// prevent the log from merging records.
    pub fn request_id(&self) -> &str {
        &self.request_id
    }

    pub fn overloaded(&self) -> AwsReply {
        self.refuse(UnavailableReason::Overloaded.into())
    }

    pub fn body_too_long(&self) -> AwsReply {
        let refusal = Refusal::new(ErrorCode::ValidationException, "the body has more than 64 KiB");
        AwsReply { close: true, ..self.refuse(refusal) }
    }

    pub fn body_cut_off(&self) -> AwsReply {
        let message = "the body was cut off, or did not arrive in time";
        AwsReply { close: true, ..self.refuse(Refusal::new(ErrorCode::SerializationException, message)) }
    }

    /// Encodes a time as text for XML, or as seconds since 1970 for JSON.
    pub(crate) fn encode_sts_time(&self, time: UnixMs) -> Value {
        if self.protocol == Protocol::StsJson { json!(time.0 / 1_000) } else { json!(time.to_string()) }
    }

    pub(crate) fn sts_answer(&self, action: &str, result: Value) -> AwsReply {
        let root = format!("{action}Response");
        let mut content = json!({ "ResponseMetadata": { "RequestId": self.request_id } });
        content[format!("{action}Result")] = result;
        match self.protocol {
            Protocol::StsJson => AwsReply::new(200, "application/json", json!({ root: content }).to_string()),
            Protocol::Kms | Protocol::StsXml => xml_reply(200, &root, &content),
        }
    }

    pub(crate) fn refuse(&self, Refusal { code, message, .. }: Refusal) -> AwsReply {
        let status = code.http_status();
        let name = format!("{code:?}");
        let sts_error = || {
            let fault = if code.is_fault_of_node() { "Receiver" } else { "Sender" };
            json!({ "Error": { "Type": fault, "Code": name, "Message": message }, "RequestId": self.request_id })
        };

        match self.protocol {
            Protocol::Kms => {
                AwsReply::new(status, KMS_CONTENT_TYPE, json!({ "__type": name, "message": message }).to_string())
            }
            Protocol::StsXml => xml_reply(status, "ErrorResponse", &sts_error()),
            Protocol::StsJson => AwsReply::new(status, "application/json", sts_error().to_string()),
        }
    }
}

/// A UUID of version 4 (RFC 9562 §5.4).
pub(crate) fn format_uuid(mut random: [u8; 16]) -> String {
    random[6] = (random[6] & 0x0f) | 0x40;
    random[8] = (random[8] & 0x3f) | 0x80;
    [0..4, 4..6, 6..8, 8..10, 10..16].map(|part| HEXLOWER.encode(&random[part])).join("-")
}

fn xml_reply(status: u16, root: &str, content: &Value) -> AwsReply {
    AwsReply::new(status, "text/xml", format!(r#"<{root} xmlns="{STS_NAMESPACE}">{}</{root}>"#, encode_xml(content)))
}

/// Each field of an object becomes an element. STS's answers have only objects and strings.
fn encode_xml(content: &Value) -> String {
    match content {
        Value::Object(fields) => {
            let elements = fields.iter().map(|(name, value)| format!("<{name}>{}</{name}>", encode_xml(value)));
            elements.collect::<Vec<_>>().concat()
        }
        text => text.as_str().unwrap_or_default().replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"),
    }
}

/// AWS error codes. The variant's name is the code that is sent. SDKs retry after a status of 500 or higher, and after
/// `ThrottlingException` or `LimitExceededException`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorCode {
    AccessDeniedException,
    AlreadyExistsException,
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
    TagException,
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

/// Why a request failed. The message never contains a part of the request that may be secret.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub code: ErrorCode,
    pub message: String,
    /// The outcome to audit if the service has not already written a record.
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

    /// `problem` completes a sentence that starts with the field's name.
    pub fn invalid_field(field: &str, problem: &str) -> Refusal {
        Refusal::new(ErrorCode::ValidationException, format!("{field} {problem}"))
    }

    /// Replaces the error code, for a call that uses a different code for the same error.
    pub fn with_code(self, code: ErrorCode) -> Refusal {
        Refusal { code, ..self }
    }
}

impl<E: Into<ServiceError>> From<E> for Refusal {
    fn from(failed: E) -> Refusal {
        let failed: ServiceError = failed.into();
        if failed.needs_approval() {
            return Refusal::new(ErrorCode::AccessDeniedException, failed.message());
        }

        let code = code_for_error(&failed.error);
        let reworded = match &failed.error {
            Error::InvalidRequest(refused) => reword_for_aws(refused),
            _ => None,
        };
        let message = reworded.unwrap_or_else(|| failed.message());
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
            AlreadyExists => ErrorCode::AlreadyExistsException,
            BadField("tags", _) => ErrorCode::TagException,
            NotFound | Destroyed(_) => ErrorCode::NotFoundException,
            Disabled | VersionDisabled => ErrorCode::DisabledException,
            DestroyScheduled(_) | BelowMinimum | BadVersion | FailedPrecondition(_) | Protected => {
                ErrorCode::KMSInvalidStateException
            }
            Undecryptable | VersionLost(_) | OtherKey { .. } => ErrorCode::InvalidCiphertextException,
            WrongPurpose(..) => ErrorCode::InvalidKeyUsageException,
            BadSignature => ErrorCode::KMSInvalidSignatureException,
            _ => ErrorCode::ValidationException,
        },
    }
}

/// Returns a message that uses AWS's field and algorithm names, if the service's own message would mislead.
fn reword_for_aws(refused: &InvalidRequest) -> Option<String> {
    use InvalidRequest::*;

    Some(match refused {
        // Terraform's provider looks for these words.
        DestroyScheduled(_) => format!("the key is pending deletion: {refused}"),
        Undecryptable => {
            "the ciphertext cannot be decrypted: it needs the key and the EncryptionContext that it was made with, and \
             ciphertexts of Amazon's KMS cannot be decrypted here"
                .into()
        }
        Protected => format!("{refused}: first run `claviger key update KEY --protected=false`"),
        AlreadyExists => "a key or an alias with this name already exists".into(),
        WrongPurpose(algorithm, _) => crate::key_spec::describe_only_use(*algorithm),
        BadField("context", problem) => format!("EncryptionContext {problem}"),
        BadField("digest", problem) => format!("a Message of the type DIGEST {problem}"),
        BadField("ciphertext", problem) => format!("PublicKey {problem}"),
        FieldTooLong("plaintext", most) => format!("Plaintext can have up to {most} bytes for this key"),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::error::InternalError;

    fn reply_format(header: &'static str, value: &str) -> ReplyFormat {
        let mut headers = HeaderMap::new();
        headers.insert(header, value.parse().unwrap());
        ReplyFormat::new("POST", "", &headers, [0xff; 16])
    }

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
            let reply = reply_format(TARGET_HEADER, "TrentService.Encrypt").refuse(error.into());
            let body: serde_json::Value = serde_json::from_str(&reply.body).unwrap();
            assert_eq!((reply.status, body["__type"].as_str(), reply.close), (status, Some(name), close));
        }
    }

    #[test]
    fn a_message_stays_text_in_xml() {
        let reply = reply_format("accept", "*/*").refuse(Refusal::new(ErrorCode::InvalidAction, "</Message>&"));
        assert!(reply.body.contains("<Message>&lt;/Message&gt;&amp;</Message>"));
    }

    #[test]
    fn an_overloaded_node_answers_sts_in_the_format_that_the_client_prefers() {
        let in_xml = reply_format("accept", "text/xml, application/json").overloaded().body;
        assert!(in_xml.contains("<Code>ThrottlingException</Code>"), "{in_xml}");
        let in_json = reply_format("accept", "Application/JSON; q=1, */*").overloaded().body;
        let in_json: Value = serde_json::from_str(&in_json).unwrap();
        assert_eq!(in_json["Error"]["Code"], "ThrottlingException");
        assert_eq!(in_json["RequestId"], "ffffffff-ffff-4fff-bfff-ffffffffffff");
    }
}
