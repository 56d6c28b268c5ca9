//! DescribeKey, ListKeys and GetPublicKey.

use crate::fields::RequestFields;
use crate::key_id::{CallScope, KeyArn, KeyId};
use crate::key_spec::{KeySpec, ONLY_VERSION};
use crate::key_state::key_state;
use crate::pages::{PageRequest, bad_marker, format_page, parse_position};
use crate::reply::{ErrorCode, Refusal};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::keys::annotations::KeyAnnotations;
use claviger_core::keys::key::{Algorithm, KeyRecord};
use claviger_core::time::UnixMs;
use claviger_server::call;
use claviger_server::service::{KeyVersionRef, ListKeysParams, ReadOptions};
use data_encoding::BASE64;
use serde_json::{Value, json};

/// The default page size, which is the same as in AWS.
const LIMIT_DEFAULT: usize = 100;

/// A key that is visible through this API.
pub struct AwsKey {
    pub arn: KeyArn,
    pub record: KeyRecord,
    pub annotations: KeyAnnotations,
    pub state: &'static str,
    pub deletion: Option<UnixMs>,
}

impl AwsKey {
    /// Fails if the key is destroyed, or if no call of this API can use the key.
    pub fn new(arn: KeyArn, record: KeyRecord) -> Result<AwsKey, Refusal> {
        let Some((state, deletion)) = key_state(&record) else {
            let message = format!(
                "the key {} is destroyed, or its version {ONLY_VERSION} is destroyed; this API uses only that version",
                record.name
            );
            return Err(Refusal::new(ErrorCode::NotFoundException, message));
        };
        KeySpec::require_for_algorithm(record.algorithm)?;
        Ok(AwsKey { arn, record, annotations: KeyAnnotations::default(), state, deletion })
    }

    pub async fn fetch(scope: &CallScope<'_>, id: KeyId) -> Result<AwsKey, Refusal> {
        AwsKey::fetch_by_arn(scope, scope.resolve(id).await?).await
    }

    async fn fetch_by_arn(scope: &CallScope<'_>, arn: KeyArn) -> Result<AwsKey, Refusal> {
        let details =
            call!(scope.session, GetKey, |service, ctx| service.get_key(ctx, arn.name.clone(), arn.read).await)?;
        Ok(AwsKey { annotations: details.annotations, ..AwsKey::new(arn, details.key)? })
    }

    /// Takes `KeyId` and fetches the key. Take all other fields first, because this rejects any field that remains.
    pub async fn fetch_to_read(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<AwsKey, Refusal> {
        let id = KeyId::take(&mut fields, "KeyId")?;
        fields.refuse_remaining()?;
        AwsKey::fetch(scope, id).await
    }

    /// Like [`AwsKey::fetch_to_read`], but fails if `KeyId` is an alias or if the key is pending deletion.
    pub async fn fetch_to_change(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<AwsKey, Refusal> {
        let id = KeyId::take_without_alias(&mut fields, "KeyId")?;
        fields.refuse_remaining()?;

        let arn = scope.resolve(id).await?;
        let name = arn.name.clone();
        let key = AwsKey::fetch_by_arn(scope, arn).await.inspect_err(|refusal| {
            if matches!(refusal.code, ErrorCode::AccessDeniedException) {
                scope.session.set_denied_key(name);
            }
        })?;

        match key.deletion {
            Some(time) => Err(InvalidRequest::DestroyScheduled(time).into()),
            None => Ok(key),
        }
    }

    pub fn is_enabled(&self) -> bool {
        self.state == "Enabled"
    }

    /// Returns the response body for DescribeKey and CreateKey.
    pub fn describe(&self) -> Result<String, Refusal> {
        let AwsKey { arn, record, state, .. } = self;
        // Clients expect these values of `Origin` and `KeyManager`.
        let mut metadata = json!({
            "AWSAccountId": arn.account(), "KeyId": record.name.key.as_str(), "Arn": arn.to_string(),
            "Description": self.annotations.description,
            "CreationDate": record.created.0 / 1_000, "Enabled": self.is_enabled(), "KeyState": state,
            "Origin": "AWS_KMS", "KeyManager": "CUSTOMER", "MultiRegion": false,
        });
        add_key_spec(&mut metadata, record.algorithm)?;
        if let Some(deletion) = self.deletion {
            metadata["DeletionDate"] = (deletion.0 / 1_000).into();
        }
        Ok(json!({ "KeyMetadata": metadata }).to_string())
    }
}

pub async fn describe(scope: &CallScope<'_>, fields: RequestFields) -> Result<String, Refusal> {
    AwsKey::fetch_to_read(scope, fields).await?.describe()
}

pub async fn get_public_key(scope: &CallScope<'_>, fields: RequestFields) -> Result<String, Refusal> {
    let arn = resolve_only_field(scope, fields).await?;
    let req = KeyVersionRef { name: arn.name.clone(), version: ONLY_VERSION, read: arn.read };
    let (key, _) = call!(scope.session, GetPublicKey, |service, ctx| service.get_public_key(ctx, req).await)?;

    let mut answer = json!({ "KeyId": arn.to_string(), "PublicKey": BASE64.encode(&key.der) });
    add_key_spec(&mut answer, key.algorithm)?;
    Ok(answer.to_string())
}

pub async fn list(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let page = PageRequest::take(&mut fields, LIMIT_DEFAULT)?;
    fields.refuse_remaining()?;

    let (keys, next) = fetch_page(scope, parse_position(&page.marker)?, page.limit).await?;
    let entry = |key: KeyRecord| json!({ "KeyId": key.name.key.as_str(), "KeyArn": scope.arn_of(key.name.clone()).to_string() });
    Ok(format_page("Keys", keys.into_iter().map(entry).collect(), next.map(Vec::from)))
}

/// Returns one page of keys and the next position. Omits keys that DescribeKey would reject, because clients describe every listed key.
pub async fn fetch_page(
    scope: &CallScope<'_>,
    after: Option<[u8; 32]>,
    limit: usize,
) -> Result<(Vec<KeyRecord>, Option<[u8; 32]>), Refusal> {
    let req = ListKeysParams { tenant: scope.tenant.clone(), limit, after, read: ReadOptions::default() };
    let page = call!(scope.session, ListKeys, |service, ctx| service.list_keys(ctx, req).await).map_err(|failed| {
        let is_about_marker = matches!(failed.error, Error::InvalidRequest(InvalidRequest::BadRequest(_)));
        if is_about_marker { bad_marker() } else { failed.into() }
    })?;

    let keys = page.keys.into_iter().map(|(key, _)| key);
    let usable = keys.filter(|key| KeySpec::for_algorithm(key.algorithm).is_some() && key_state(key).is_some());
    Ok((usable.collect(), page.next))
}

async fn resolve_only_field(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<KeyArn, Refusal> {
    let key = KeyId::take(&mut fields, "KeyId")?;
    fields.refuse_remaining()?;
    scope.resolve(key).await
}

fn add_key_spec(answer: &mut Value, algorithm: Algorithm) -> Result<(), Refusal> {
    let KeySpec { name, usage, algorithms } = KeySpec::require_for_algorithm(algorithm)?;
    answer["KeySpec"] = name.into();
    answer["CustomerMasterKeySpec"] = name.into();
    answer["KeyUsage"] = usage.as_str().into();
    answer[format!("{}s", usage.algorithm_field())] = json!(algorithms);
    Ok(())
}
