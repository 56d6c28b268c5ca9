//! Credentials, issuers and logins.

use super::{
    ConvertResult, bad_field, duration_to_proto, parse_duration_ms, parse_name, parse_optional_name, parse_page_size,
    parse_page_token, take_idempotency_key, timestamp_to_proto,
};
use crate::authenticator::SkippedKey;
use crate::service::{
    CreatedCredential, IssuerKeysOutcome, LoginOutput, OptionalIdempotencyKey, SetIssuerKeysRequest, SetIssuerRequest,
};
use claviger_core::credential::{
    ACCESS_KEY_LIFETIME_MS_DEFAULT, Credential, CredentialId, CredentialUse, Issuer, Issuers, JWT_AGE_MS_DEFAULT,
    Subject,
};
use claviger_core::decide::{CredentialList, NewCredential};
use claviger_core::keys::aws;
use claviger_core::name::{Revision, Segment};
use claviger_core::secret::SecretBytes;
use claviger_proto::v1;
use prost::Message;

const SKIPPED_KEYS_NAMED_MAX: usize = 64;
/// Size limit for the replaced credentials that are listed with one call that waits for approval. It ensures that a page of such calls
/// fits into one message.
const REPLACED_CREDENTIALS_BYTES_MAX: usize = 16 << 10;

/// Converts a secret to text. No data is lost, because secrets and tokens are ASCII.
fn secret_to_text(secret: SecretBytes) -> String {
    String::from_utf8(secret.expose_owned()).unwrap_or_default()
}

fn credential_to_proto(credential: Credential, last_use: Option<CredentialUse>) -> v1::Credential {
    let to_proto = |Subject { issuer, value, claims }| v1::Subject { issuer: issuer.to_string(), value, claims };

    v1::Credential {
        id: credential.id.to_string(),
        identity: credential.identity.to_string(),
        key_hash: credential.id.key_hash().0.to_vec().into(),
        tenant: credential.tenant.as_ref().map(Segment::to_string).unwrap_or_default(),
        aws_account: credential.tenant.as_ref().map(aws::account_of).unwrap_or_default(),
        subject: credential.subject.map(to_proto),
        has_nested_claims: credential.has_nested_claims,
        expire_time: credential.expires.map(timestamp_to_proto),
        created_by: credential.created_by.to_string(),
        create_time: Some(timestamp_to_proto(credential.created)),
        login_lifetime: credential.login_lifetime_ms.and_then(duration_to_proto),
        last_use_time: last_use.map(|day| timestamp_to_proto(day.start_of_day())),
    }
}

pub(in crate::api) fn parse_create_credential(
    mut req: v1::CreateCredentialRequest,
) -> ConvertResult<(NewCredential, OptionalIdempotencyKey)> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let lifetime_ms = match (parse_duration_ms("lifetime", req.lifetime)?, req.never_expires) {
        (Some(_), true) => return Err(bad_field("never_expires", "cannot be combined with a lifetime")),
        (None, false) if req.subject.is_none() => Some(ACCESS_KEY_LIFETIME_MS_DEFAULT),
        (given, _) => given,
    };

    let parse_subject = |v1::Subject { issuer, value, claims }| {
        parse_name("subject.issuer", &issuer).map(|issuer| Subject { issuer, value, claims })
    };
    let new = NewCredential {
        identity: parse_name("identity", &req.identity)?,
        tenant: parse_optional_name("tenant", &req.tenant)?,
        subject: req.subject.map(parse_subject).transpose()?,
        lifetime_ms,
        login_lifetime_ms: None,
    };
    Ok((new, idempotency_key))
}

pub(in crate::api) fn create_credential_response(created: CreatedCredential) -> v1::CreateCredentialResponse {
    v1::CreateCredentialResponse {
        credential: Some(credential_to_proto(created.credential, None)),
        secret: created.secret.map(secret_to_text).unwrap_or_default(),
        revision: created.revision.0,
    }
}

pub(in crate::api) fn parse_delete_credential(
    mut req: v1::DeleteCredentialRequest,
) -> ConvertResult<(CredentialId, OptionalIdempotencyKey)> {
    Ok((parse_name("id", &req.id)?, take_idempotency_key(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn delete_credential_response(revision: Revision) -> v1::DeleteCredentialResponse {
    v1::DeleteCredentialResponse { revision: revision.0 }
}

pub(in crate::api) fn parse_list_credentials(
    req: v1::ListCredentialsRequest,
) -> ConvertResult<(Option<[u8; 32]>, usize)> {
    let after = parse_page_token(&req.page_token)?;
    let limit = parse_page_size(req.page_size)?;
    Ok((after, limit))
}

pub(in crate::api) fn list_credentials_response(
    list: CredentialList,
    revision: Revision,
) -> v1::ListCredentialsResponse {
    v1::ListCredentialsResponse {
        credentials: list
            .credentials
            .into_iter()
            .map(|(credential, used)| credential_to_proto(credential, used))
            .collect(),
        next_page_token: list.next.map_or_else(Vec::new, Vec::from).into(),
        revision: revision.0,
    }
}

pub(in crate::api) fn parse_set_issuer(mut req: v1::SetIssuerRequest) -> ConvertResult<SetIssuerRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let given = req.issuer.ok_or(bad_field("issuer", "must be set"))?;
    if !given.key_ids.is_empty() {
        return Err(bad_field("issuer.key_ids", "is output only; give the keys in `keys`"));
    }

    let issuer = Issuer {
        name: parse_name("issuer.name", &given.name)?,
        iss: given.iss,
        audiences: given.audiences,
        subject_claim: if given.subject_claim.is_empty() { "sub".to_owned() } else { given.subject_claim },
        age_ms_max: parse_duration_ms("max_age", given.max_age)?.unwrap_or(JWT_AGE_MS_DEFAULT),
        refresher: parse_optional_name("issuer.refresher", &given.refresher)?,
        keys: Vec::new(),
    };
    Ok(SetIssuerRequest { issuer, keys: req.keys, idempotency_key })
}

/// Returns the total number of skipped keys, and the first entries of the list.
fn skipped_keys_to_proto(skipped: Vec<SkippedKey>) -> (u32, Vec<v1::SkippedKey>) {
    let to_proto =
        |SkippedKey { position, id, reason }| v1::SkippedKey { position, key_id: id, reason: reason.text.to_owned() };
    (skipped.len() as u32, skipped.into_iter().take(SKIPPED_KEYS_NAMED_MAX).map(to_proto).collect())
}

pub(in crate::api) fn set_issuer_response(skipped: Vec<SkippedKey>, revision: Revision) -> v1::SetIssuerResponse {
    let (skipped_keys, skipped) = skipped_keys_to_proto(skipped);
    v1::SetIssuerResponse { skipped_keys, skipped, revision: revision.0 }
}

/// Describes the stored issuer that a request would replace. `body` is an encoded `SetIssuerRequest`. Returns None if the request names
/// no stored issuer.
pub(super) fn describe_replaced_issuer(
    body: &[u8],
    issuers: &Issuers,
    credentials: &[Credential],
) -> Option<v1::ReplacedIssuer> {
    let name = v1::SetIssuerRequest::decode(body).ok()?.issuer?.name;
    let stored = issuers.find(&name.parse().ok()?)?;

    let of_issuer = credentials.iter().filter(|one| one.subject.as_ref().is_some_and(|one| one.issuer == stored.name));
    let credential_count = of_issuer.clone().count() as u32;

    let mut bytes = 0;
    let credentials = of_issuer.map(|one| credential_to_proto(one.clone(), None)).take_while(|one| {
        bytes += one.encoded_len();
        bytes <= REPLACED_CREDENTIALS_BYTES_MAX
    });

    let issuer = Some(v1::Issuer { key_ids: Vec::new(), ..issuer_to_proto(stored.clone()) });
    Some(v1::ReplacedIssuer { issuer, credentials: credentials.collect(), credential_count })
}

pub(in crate::api) fn parse_delete_issuer(
    mut req: v1::DeleteIssuerRequest,
) -> ConvertResult<(Segment, OptionalIdempotencyKey)> {
    Ok((parse_name("name", &req.name)?, take_idempotency_key(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn delete_issuer_response(revision: Revision) -> v1::DeleteIssuerResponse {
    v1::DeleteIssuerResponse { revision: revision.0 }
}

fn issuer_to_proto(issuer: Issuer) -> v1::Issuer {
    v1::Issuer {
        name: issuer.name.to_string(),
        iss: issuer.iss,
        audiences: issuer.audiences,
        subject_claim: issuer.subject_claim,
        max_age: duration_to_proto(issuer.age_ms_max),
        refresher: issuer.refresher.map(|refresher| refresher.to_string()).unwrap_or_default(),
        key_ids: issuer.keys.into_iter().map(|key| key.id).collect(),
    }
}

pub(in crate::api) fn list_issuers_response(issuers: Issuers, revision: Revision) -> v1::ListIssuersResponse {
    v1::ListIssuersResponse { issuers: issuers.0.into_iter().map(issuer_to_proto).collect(), revision: revision.0 }
}

pub(in crate::api) fn parse_set_issuer_keys(mut req: v1::SetIssuerKeysRequest) -> ConvertResult<SetIssuerKeysRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(SetIssuerKeysRequest { name: parse_name("name", &req.name)?, keys: req.keys, idempotency_key })
}

pub(in crate::api) fn set_issuer_keys_response(outcome: IssuerKeysOutcome) -> v1::SetIssuerKeysResponse {
    let IssuerKeysOutcome { changed, skipped, key_ids, former_key_ids, revision } = outcome;
    let (skipped_keys, skipped) = skipped_keys_to_proto(skipped);
    v1::SetIssuerKeysResponse { changed, skipped_keys, skipped, key_ids, former_key_ids, revision: revision.0 }
}

pub(in crate::api) fn parse_login(req: v1::LoginRequest) -> ConvertResult<Option<u64>> {
    parse_duration_ms("lifetime", req.lifetime)
}

pub(in crate::api) fn login_response(login: LoginOutput) -> v1::LoginResponse {
    v1::LoginResponse { token: secret_to_text(login.token), expire_time: Some(timestamp_to_proto(login.expires)) }
}
