//! The two calls of STS that clients of KMS make. A request is a form, and its answer is XML.

use crate::fields::printable_field_name;
use crate::key_id::CallScope;
use crate::reply::{ErrorCode, Refusal, STS_NAMESPACE, escape_xml};
use crate::sigv4::SignedRequest;
use crate::{AwsRequest, authenticate};
use claviger_core::aws::account_of;
use claviger_core::credential::LOGIN_MS_MAX;
use claviger_server::{PresentedCredential, Session, call};
use std::collections::BTreeMap;

/// The form is parsed before its sender is known.
const FIELDS_MAX: usize = 32;

/// No Debug: it holds a JWT.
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
                return Err(invalid("the form", "must have each field once, and 32 at most"));
            }
        }
        let mut take = |name: &str| form.remove(name);
        take("Version");
        let request = match take("Action").as_deref() {
            Some("GetCallerIdentity") => StsRequest::GetCallerIdentity,
            Some("AssumeRoleWithWebIdentity") => {
                // The JWT alone decides who the caller is.
                take("RoleArn");
                take("RoleSessionName");
                // A file usually ends with a line break, which SDKs send too.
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
                let message = "of STS, Claviger serves GetCallerIdentity and AssumeRoleWithWebIdentity; a call of KMS needs X-Amz-Target";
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

/// Sets `authenticated` once the signature or the JWT is good.
pub async fn answer(
    stranger: &Session,
    request: &AwsRequest<'_>,
    authenticated: &mut Option<Session>,
) -> Result<String, Refusal> {
    let (action, result) = match StsRequest::parse(request.body)? {
        StsRequest::GetCallerIdentity => {
            let signed = SignedRequest::parse(request, "sts", stranger.now())?;
            let session = authenticated.insert(authenticate(stranger, request, signed.to_credential()).await?);
            call!(session, GetCaller, |service, ctx| service.get_caller(ctx, ()).await)?;
            let (account, arn, id) = describe_caller(session)?;
            ("GetCallerIdentity", format!("<Arn>{arn}</Arn><UserId>{id}</UserId><Account>{account}</Account>"))
        }
        StsRequest::AssumeRoleWithWebIdentity { jwt, lifetime_ms } => {
            let session = authenticate(stranger, request, PresentedCredential::Token(jwt.as_bytes())).await;
            let session = authenticated.insert(session.map_err(|refusal| match refusal.code {
                ErrorCode::InvalidSignatureException => refusal.with_code(ErrorCode::InvalidIdentityToken),
                _ => refusal,
            })?);
            ("AssumeRoleWithWebIdentity", log_in(session, lifetime_ms).await?)
        }
    };
    Ok(format!(
        r#"<{action}Response xmlns="{STS_NAMESPACE}"><{action}Result>{result}</{action}Result></{action}Response>"#
    ))
}

async fn log_in(session: &Session, lifetime_ms: Option<u64>) -> Result<String, Refusal> {
    let login = call!(session, Login, |service, ctx| service.login(ctx, lifetime_ms).await)?;
    let secret = escape_xml(&String::from_utf8_lossy(login.aws_secret_key.expose()));
    let (token, expires, (_, arn, id)) =
        (escape_xml(&login.aws_session_token), login.expires, describe_caller(session)?);
    Ok(format!(
        "<Credentials><AccessKeyId>{id}</AccessKeyId><SecretAccessKey>{secret}</SecretAccessKey><SessionToken>{token}</SessionToken>\
         <Expiration>{expires}</Expiration></Credentials><AssumedRoleUser><Arn>{arn}</Arn><AssumedRoleId>{id}</AssumedRoleId></AssumedRoleUser>"
    ))
}

/// The account, an ARN with the last part of the identity, and the credential's id; each as text for XML.
fn describe_caller(session: &Session) -> Result<(String, String, String), Refusal> {
    let (account, identity) = (account_of(&CallScope::new(session, "")?.tenant), session.caller()?.id().to_string());
    let arn = format!("arn:aws:iam::{account}:user/{}", escape_xml(identity.rsplit('/').next().unwrap_or_default()));
    let id = session.connection.credential().map(|credential| credential.id.to_string());
    Ok((account, arn, id.unwrap_or_default()))
}
