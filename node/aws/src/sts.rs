//! The two STS calls that KMS clients make. Requests are form-encoded, and responses are XML or JSON.

use crate::fields::printable_field_name;
use crate::key_id::CallScope;
use crate::reply::{AwsReply, ErrorCode, Refusal, ReplyFormat};
use crate::sigv4::SignedRequest;
use crate::{AwsRequest, authenticate, authenticate_signature, check_method_and_url};
use claviger_core::credential::LOGIN_MS_MAX;
use claviger_core::keys::aws::account_of;
use claviger_server::{PresentedCredential, Session, call};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Limits the number of form fields, because the form is parsed before the sender is authenticated.
const FIELDS_MAX: usize = 32;

/// A parsed STS request. It does not implement Debug, because it can hold a JWT.
pub enum StsRequest {
    GetCallerIdentity,
    AssumeRoleWithWebIdentity { jwt: String, lifetime_ms: Option<u64> },
}

impl StsRequest {
    pub fn parse(body: &[u8]) -> Result<StsRequest, Refusal> {
        let invalid = |field, problem| Refusal::invalid_field(field, problem).with_code(ErrorCode::ValidationError);

        let mut form = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(body) {
            if form.insert(name, value).is_some() || form.len() > FIELDS_MAX {
                return Err(invalid("the form", "must not repeat a field or have more than 32 fields"));
            }
        }

        let mut take = |name: &str| form.remove(name);
        take("Version");
        let request = match take("Action").as_deref() {
            Some("GetCallerIdentity") => StsRequest::GetCallerIdentity,
            Some("AssumeRoleWithWebIdentity") => {
                // Ignore `RoleArn`, because the JWT alone determines who the caller is.
                take("RoleArn");
                take("RoleSessionName");

                // A token file usually ends with a line break, and SDKs send that line break too.
                let jwt =
                    take("WebIdentityToken").ok_or_else(|| invalid("WebIdentityToken", "is missing"))?.trim().into();
                let lifetime_ms = match take("DurationSeconds").map(|seconds| seconds.parse::<u64>()) {
                    None => None,
                    Some(Ok(seconds @ 900..=43_200)) => Some(LOGIN_MS_MAX.min(seconds * 1_000)),
                    Some(_) => return Err(invalid("DurationSeconds", "must be from 900 to 43200")),
                };
                StsRequest::AssumeRoleWithWebIdentity { jwt, lifetime_ms }
            }
            _ => {
                let message = "Claviger serves only the STS calls GetCallerIdentity and AssumeRoleWithWebIdentity; a \
                     KMS call needs X-Amz-Target";
                return Err(Refusal::new(ErrorCode::InvalidAction, message));
            }
        };

        // SDKs send an empty list as an empty value.
        match form.iter().find(|(_, value)| !value.is_empty()) {
            None => Ok(request),
            Some((name, _)) if name.starts_with("Policy") => {
                Err(invalid("Policy", "and PolicyArns are not supported: `claviger role grant` sets the rights"))
            }
            Some((name, _)) => Err(invalid(printable_field_name(name), "is not supported in this call")),
        }
    }
}

/// A login has no signature, so its fields may also be in the URL of a GET or POST. Envoy and other small clients send them that way.
fn parse_request(request: &AwsRequest<'_>) -> Result<StsRequest, Refusal> {
    let is_login_in_url = form_urlencoded::parse(request.query.as_bytes())
        .any(|(name, value)| name == "Action" && value == "AssumeRoleWithWebIdentity");
    if is_login_in_url && matches!((request.method, request.path), ("GET" | "POST", "/")) {
        return StsRequest::parse(&[request.query.as_bytes(), request.body].join(&b'&'));
    }
    check_method_and_url(request)?;
    StsRequest::parse(request.body)
}

/// Answers an STS call. Sets `authenticated` as soon as the signature or the JWT is verified.
pub async fn answer(
    stranger: &Session,
    request: &AwsRequest<'_>,
    format: &ReplyFormat,
    authenticated: &mut Option<Session>,
) -> Result<AwsReply, Refusal> {
    match parse_request(request)? {
        StsRequest::GetCallerIdentity => {
            let signed = SignedRequest::parse(request, "sts", stranger.now())?;
            let session = authenticated.insert(authenticate_signature(stranger, request, &signed).await?);
            call!(session, GetCaller, |service, ctx| service.get_caller(ctx).await)?;

            let CallerDescription { account, arn, id } = describe_caller(session)?;
            Ok(format.sts_answer("GetCallerIdentity", json!({ "Arn": arn, "UserId": id, "Account": account })))
        }
        StsRequest::AssumeRoleWithWebIdentity { jwt, lifetime_ms } => {
            let session = authenticate(stranger, request, PresentedCredential::Token(jwt.as_bytes())).await;
            let session = session.map_err(Refusal::from).map_err(|refusal| match refusal.code {
                ErrorCode::InvalidSignatureException => refusal.with_code(ErrorCode::InvalidIdentityToken),
                _ => refusal,
            })?;

            let result = log_in(authenticated.insert(session), lifetime_ms, format).await?;
            Ok(format.sts_answer("AssumeRoleWithWebIdentity", result))
        }
    }
}

async fn log_in(session: &Session, lifetime_ms: Option<u64>, format: &ReplyFormat) -> Result<Value, Refusal> {
    let login = call!(session, Login, |service, ctx| service.login(ctx, lifetime_ms).await)?;
    let CallerDescription { arn, id, .. } = describe_caller(session)?;

    Ok(json!({
        "Credentials": {
            "AccessKeyId": id, "SecretAccessKey": String::from_utf8_lossy(login.aws_secret_key.expose()),
            "SessionToken": login.aws_session_token, "Expiration": format.encode_sts_time(login.expires),
        },
        "AssumedRoleUser": { "Arn": arn, "AssumedRoleId": id },
    }))
}

struct CallerDescription {
    account: String,
    /// The caller's ARN, which ends with the last part of the caller's identity.
    arn: String,
    /// The id of the caller's credential.
    id: String,
}

fn describe_caller(session: &Session) -> Result<CallerDescription, Refusal> {
    let account = account_of(&CallScope::new(session, "", None)?.tenant);
    let identity = session.caller()?.id().to_string();

    let arn = format!("arn:aws:iam::{account}:user/{}", identity.rsplit('/').next().unwrap_or_default());
    let id = session.connection.credential().map(|credential| credential.id.to_string());
    Ok(CallerDescription { account, arn, id: id.unwrap_or_default() })
}
