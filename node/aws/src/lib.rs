//! claviger-aws: translates the AWS KMS API, and the two STS calls that KMS clients need, into service calls. An AWS account maps
//! to a tenant, and an AWS key ID is the key's name.
//!
//! This crate must not contain sockets, TLS, authorization, the secrets of credentials, or any stored data.

mod aliases;
mod crypto;
mod fields;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod fuzz;
mod invocation;
mod key_id;
mod key_spec;
mod key_state;
mod keys;
mod lifecycle;
mod pages;
mod policies;
mod reply;
mod rotation;
mod signatures;
mod sigv4;
mod sts;
mod tags;
mod unsupported;

pub use reply::{ANSWER_ID_HEADER, AwsReply, ReplyFormat};

use claviger_core::error::{Error, UnavailableReason};
use claviger_core::policy::{NodeSealState, Operation};
use claviger_server::{PresentedCredential, REQUEST_ID_HEADER, Session};
use fields::RequestFields;
use http::HeaderMap;
use invocation::Invocation;
use key_id::CallScope;
use key_spec::KeyUsage::{Mac, Sign};
use reply::{ErrorCode, KMS_CONTENT_TYPE, Refusal};
use sigv4::SignedRequest;

/// Maximum request body size. The body must be read to check the signature, so even an unauthenticated client may send this much.
pub const BODY_BYTES_MAX: usize = 64 << 10;
const TARGET_HEADER: &str = "x-amz-target";
const EMPTY_ANSWER: &str = "{}";

pub struct AwsRequest<'a> {
    pub method: &'a str,
    pub path: &'a str,
    pub query: &'a str,
    pub headers: &'a HeaderMap,
    pub body: &'a [u8],
}

/// Authenticates, answers and audits one request. `stranger` is the connection's session, which has no authenticated caller.
///
/// Before a KMS call runs, its authenticated session is passed to `admit`, which marks the connection as authenticated. Otherwise a
/// slow call, such as a key rotation, could exceed the time limit for unauthenticated connections.
pub async fn handle_request(
    stranger: &Session,
    request: &AwsRequest<'_>,
    format: &ReplyFormat,
    admit: &(dyn Fn(&Session) + Sync),
) -> AwsReply {
    if matches!((request.method, request.path), ("GET" | "HEAD", "/health")) {
        return health_reply(stranger, request.query);
    }

    let target = request.headers.get(TARGET_HEADER);
    let call = target.and_then(|target| target.to_str().ok()?.strip_prefix("TrentService.")).unwrap_or_default();
    let mut authenticated = None;
    let answer = if format.is_sts() {
        // Boxed, so that the futures of all other requests stay small.
        Box::pin(sts::answer(stranger, request, format, &mut authenticated)).await
    } else {
        let body = answer_kms_call(stranger, request, format, call, &mut authenticated, admit).await;
        body.map(|body| AwsReply::new(200, KMS_CONTENT_TYPE, body))
    };

    // Write no audit record if the node could not check the credential: the record would wrongly blame the caller.
    if let Err(refusal) = &answer
        && (authenticated.is_some() || !refusal.code.is_fault_of_node())
    {
        let session = authenticated.as_ref().unwrap_or(stranger);
        session.audit_refusal_unless_recorded(intended_operation(call), refusal.outcome).await;
    }

    let reply = answer.unwrap_or_else(|refusal| format.refuse(refusal));
    let close = reply.close || authenticated.is_none();
    AwsReply { authenticated: authenticated.map(|session| session.connection), close, ..reply }
}

/// Answers a health check with the same status codes as Transit's `sys/health`.
fn health_reply(stranger: &Session, query: &str) -> AwsReply {
    let seal = stranger.current_seal_state();
    let initialized = seal != NodeSealState::Uninitialized;
    let sealed = seal != NodeSealState::Open;
    let status = stranger.http_health_status(query);
    AwsReply::new(status, "application/json", format!(r#"{{"initialized":{initialized},"sealed":{sealed}}}"#))
}

fn check_method_and_url(request: &AwsRequest<'_>) -> Result<(), Refusal> {
    if !request.query.is_empty() {
        let message = "presigned URLs and other parameters in the URL are not supported: send a signed POST to /";
        return Err(Refusal::new(ErrorCode::IncompleteSignatureException, message));
    }
    if (request.method, request.path) != ("POST", "/") {
        let message = "this port serves AWS KMS and STS at POST /, and GET /health: the endpoint must have no path";
        return Err(Refusal::new(ErrorCode::UnknownOperationException, message));
    }
    Ok(())
}

/// Authenticates `credential`, and returns the session of its caller.
async fn authenticate(
    stranger: &Session,
    request: &AwsRequest<'_>,
    credential: PresentedCredential<'_>,
) -> Result<Session, Error> {
    let connection = stranger.authenticate(credential).await?;
    let session = Session::new(stranger.service.clone(), connection);
    Ok(match request.headers.get(REQUEST_ID_HEADER) {
        Some(id) => session.for_request(Some(id.as_bytes())),
        None => session,
    })
}

async fn authenticate_signature(
    stranger: &Session,
    request: &AwsRequest<'_>,
    signed: &SignedRequest<'_>,
) -> Result<Session, Refusal> {
    authenticate(stranger, request, signed.to_credential()).await.map_err(|error| signed.explain_refusal(error))
}

/// Answers a KMS call. Sets `authenticated` as soon as the request's signature is verified.
async fn answer_kms_call(
    stranger: &Session,
    request: &AwsRequest<'_>,
    format: &ReplyFormat,
    call: &str,
    authenticated: &mut Option<Session>,
    admit: &(dyn Fn(&Session) + Sync),
) -> Result<String, Refusal> {
    check_method_and_url(request)?;
    let signed = SignedRequest::parse(request, "kms", stranger.now())?;
    let session = authenticated.insert(authenticate_signature(stranger, request, &signed).await?);
    admit(session);

    let scope = &CallScope::new(session, signed.region, intended_operation(call))?;
    let answer = match dispatch_kms_call(scope, request, format, call).await {
        // The call may have failed because it used a stale alias. If the alias now points to another key, retry with that key. The
        // retry is safe, because calls that change a key never use a stale alias.
        Err(refusal) if !refusal.code.is_fault_of_node() => match Box::pin(scope.has_alias_moved()).await {
            Ok(true) => Box::pin(dispatch_kms_call(scope, request, format, call)).await,
            Ok(false) => Err(refusal),
            Err(unresolved) => Err(unresolved),
        },
        answer => answer,
    };

    answer.map_err(|refusal| match refusal.code {
        ErrorCode::AccessDeniedException
        | ErrorCode::DisabledException
        | ErrorCode::KMSInvalidStateException
        | ErrorCode::NotFoundException
            if session.is_cut_off() =>
        {
            Error::from(UnavailableReason::CutOff).into()
        }
        _ => scope.add_alias_hint(refusal),
    })
}

async fn dispatch_kms_call(
    scope: &CallScope<'_>,
    request: &AwsRequest<'_>,
    format: &ReplyFormat,
    call: &str,
) -> Result<String, Refusal> {
    let fields = RequestFields::parse(request.body)?;

    // Box every call except the three envelope encryption calls, so that the futures of those three stay small.
    match call {
        "Encrypt" => crypto::encrypt(scope, fields).await,
        "Decrypt" => crypto::decrypt(scope, fields).await,
        "GenerateDataKey" | "GenerateDataKeyWithoutPlaintext" => {
            crypto::generate_data_key(scope, fields, call != "GenerateDataKey").await
        }
        "ReEncrypt" => Box::pin(crypto::re_encrypt(scope, fields)).await,
        "GenerateRandom" => Box::pin(crypto::generate_random(scope, fields)).await,
        "DeriveSharedSecret" => Box::pin(crypto::derive_shared_secret(scope, fields)).await,
        "Sign" => Box::pin(signatures::sign(scope, fields, Sign)).await,
        "Verify" => Box::pin(signatures::verify(scope, fields, Sign)).await,
        "GenerateMac" => Box::pin(signatures::sign(scope, fields, Mac)).await,
        "VerifyMac" => Box::pin(signatures::verify(scope, fields, Mac)).await,
        "GetPublicKey" => Box::pin(keys::get_public_key(scope, fields)).await,
        "DescribeKey" => Box::pin(keys::describe(scope, fields)).await,
        "ListKeys" => Box::pin(keys::list(scope, fields)).await,
        _ => {
            let invocation = Invocation::new(request, format, &scope.session.caller()?, scope.tenant.as_str());
            Box::pin(answer_management_call(scope, call, fields, invocation)).await
        }
    }
}

async fn answer_management_call(
    scope: &CallScope<'_>,
    call: &str,
    fields: RequestFields,
    invocation: Invocation,
) -> Result<String, Refusal> {
    match call {
        "CreateKey" => lifecycle::create(scope, fields, invocation).await,
        "DisableKey" => lifecycle::disable(scope, fields).await,
        "EnableKey" => lifecycle::enable(scope, fields).await,
        "ScheduleKeyDeletion" => lifecycle::schedule_deletion(scope, fields).await,
        "EnableKeyRotation" => rotation::enable(scope, fields).await,
        "DisableKeyRotation" => rotation::disable(scope, fields).await,
        "RotateKeyOnDemand" => rotation::rotate(scope, fields, invocation).await,
        "GetKeyRotationStatus" => rotation::get_status(scope, fields).await,
        "ListKeyRotations" => rotation::list(scope, fields).await,
        "CreateAlias" => aliases::create(scope, fields, invocation).await,
        "UpdateAlias" => aliases::update(scope, fields).await,
        "DeleteAlias" => aliases::delete(scope, fields).await,
        "ListAliases" => aliases::list(scope, fields).await,
        "TagResource" => tags::add(scope, fields).await,
        "UntagResource" => tags::remove(scope, fields).await,
        "ListResourceTags" => tags::list(scope, fields).await,
        "UpdateKeyDescription" => tags::set_description(scope, fields).await,
        "GetKeyPolicy" => policies::get(scope, fields).await,
        "PutKeyPolicy" => policies::put(scope, fields).await,
        "ListKeyPolicies" => policies::list(scope, fields).await,
        "ListGrants" => policies::list_grants(scope, fields).await,
        _ => Err(unsupported::refuse_call(call)),
    }
}

/// Returns the service operation that a request asked for, if any.
fn intended_operation(call: &str) -> Option<Operation> {
    Some(match call {
        "Encrypt" => Operation::Encrypt,
        "Decrypt" => Operation::Decrypt,
        "ReEncrypt" => Operation::ReEncrypt,
        "GenerateDataKey" | "GenerateDataKeyWithoutPlaintext" => Operation::GenerateDataKey,
        "GenerateRandom" => Operation::GenerateRandomBytes,
        "DeriveSharedSecret" => Operation::Decapsulate,
        "Sign" | "GenerateMac" => Operation::SignVersion,
        "Verify" | "VerifyMac" => Operation::Verify,
        "GetPublicKey" => Operation::GetPublicKey,
        "EnableKeyRotation" | "DisableKeyRotation" => Operation::UpdateKey,
        "DescribeKey" | "GetKeyRotationStatus" | "ListKeyRotations" => Operation::GetKey,
        "ListKeys" => Operation::ListKeys,
        "CreateKey" => Operation::CreateKey,
        "TagResource" | "UntagResource" | "UpdateKeyDescription" | "PutKeyPolicy" => Operation::UpdateKeyAnnotations,
        "CreateAlias" => Operation::CreateAlias,
        "UpdateAlias" => Operation::UpdateAlias,
        "DeleteAlias" => Operation::DeleteAlias,
        "ListAliases" => Operation::ListAliases,
        "EnableKey" => Operation::EnableKey,
        "DisableKey" => Operation::DisableKey,
        "RotateKeyOnDemand" => Operation::RotateKey,
        "ScheduleKeyDeletion" => Operation::DestroyKeyVersion,
        "CancelKeyDeletion" => Operation::RestoreKeyVersion,
        _ => return None,
    })
}
