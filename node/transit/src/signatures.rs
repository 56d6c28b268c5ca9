//! `sign`, `hmac` and `verify`. A signature or MAC is `vault:v{version}:` and its bytes in base64.

use crate::batch::{BatchStyle, batch_reply, check_batch_time, is_fault_of_item};
use crate::fields::{RequestFields, decode_base64};
use crate::reply::{RouteResult, TransitReply};
use crate::signature_options::{SignatureOptions, SignatureRoute, SigningKey};
use claviger_core::algorithm::Family;
use claviger_core::crypto::private::{DATA_BYTES_MAX, SignInput, VALUE_BYTES_MAX};
use claviger_core::crypto::scheme::SignatureScheme;
use claviger_core::crypto::{jose, transit};
use claviger_core::error::InvalidRequest::{self, BadField};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::keys::key::{KeyRecord, MIN_ENCRYPTION_LABEL, TransitMove};
use claviger_core::name::KeyName;
use claviger_server::service::{ReadOptions, RequestContext, Service, SignRequest, SignVersionRequest};
use claviger_server::{ServiceError, Session, SignatureEncoding, VersionedSignature, call};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// Maximum number of batch items in flight. Each item is one service call. Concurrent calls share a read index round and a write to
/// the audit log.
const CONCURRENT_ITEMS_MAX: usize = 64;

/// The state that all items of one request share.
struct Signer<'a> {
    session: &'a Session,
    name: KeyName,
    route: SignatureRoute,
    options: SignatureOptions,
    is_batch: bool,
    /// Empty until a call has found the key.
    key: OnceLock<SigningKey>,
    has_audited_malformed_item: AtomicBool,
}

pub async fn handle(
    session: &Session,
    route: SignatureRoute,
    name: KeyName,
    hash_in_path: Option<&str>,
    fields: &mut RequestFields,
) -> RouteResult {
    let options = SignatureOptions::parse(route, hash_in_path, fields)?;
    let items = fields.take_batch_input()?;
    // hvac repeats the name of the key in the body.
    fields.take("name");

    let signer = Signer {
        session,
        name,
        route,
        options,
        is_batch: items.is_some(),
        key: OnceLock::new(),
        has_audited_malformed_item: false.into(),
    };
    let reply = match items {
        Some(items) => signer.answer_batch(fields, items).await?,
        None => TransitReply::with_data(signer.answer_item(fields).await?),
    };

    Ok(reply.with_warning(signer.key.get().and_then(|key| signer.options.ignored_options_warning(key))))
}

impl Signer<'_> {
    async fn answer_batch(&self, fields: &mut RequestFields, mut items: Vec<RequestFields>) -> RouteResult {
        let has_signatures = items.iter().any(|item| !item.is_absent_or_empty("signature"));
        let began = self.session.now();
        let mut results = Vec::with_capacity(items.len());

        while results.len() < items.len() {
            check_batch_time(self.session, began)?;

            let is_fast = self.key.get().is_some_and(|key| key.is_fast);
            let group = items[results.len()..].iter_mut().take(if is_fast { CONCURRENT_ITEMS_MAX } else { 1 });
            let calls: Vec<_> = group.map(|item| self.answer_batch_item(item)).collect();
            for answer in join_all(calls).await {
                match answer {
                    Err(failed) if self.fails_every_item(&failed.error) => return Err(failed.into()),
                    answer => results.push(answer.map_err(|failed| failed.error)),
                }
            }
        }

        // hvac sends an empty `input` beside a batch.
        fields.take("input");

        let failed_item = match self.route {
            SignatureRoute::Sign => json!({ "key_version": 0 }),
            SignatureRoute::Verify if has_signatures => json!({ "valid": false }),
            SignatureRoute::Verify | SignatureRoute::Hmac => json!({}),
        };
        batch_reply(&BatchStyle { failure_status: 200, failed_item, repeats_error: true }, fields, items, results)
    }

    /// As in Vault, a wrong `key_version` fails a whole batch of HMACs. In a batch of signatures, it fails each item separately.
    fn fails_every_item(&self, error: &Error) -> bool {
        let field = match error {
            Error::InvalidRequest(BadField(field, _) | InvalidRequest::FieldTooLong(field, _)) => Some(*field),
            _ => None,
        };

        match field {
            Some("input" | "signature" | "hmac") => false,
            Some("key_version") | None => self.route == SignatureRoute::Hmac || !is_fault_of_item(error),
            Some(_) => true,
        }
    }

    /// Answers one item of a batch. Malformed items are rejected before a key is used, and they share one audit record. With one
    /// record per item, the rate limit on refused calls would stall the batch.
    async fn answer_batch_item(&self, item: &mut RequestFields) -> Result<Value, ServiceError> {
        let malformed = self.key.get().and_then(|key| self.check_item_form(key, item.clone()).err());

        match malformed {
            Some(refusal) if self.has_audited_malformed_item.swap(true, Ordering::Relaxed) => Err(refusal.into()),
            _ => self.answer_item(item).await,
        }
    }

    fn check_item_form(&self, key: &SigningKey, mut item: RequestFields) -> Result<(), InvalidRequest> {
        if self.route == SignatureRoute::Verify {
            parse_signature(&self.options, &mut item)?;
        }
        self.take_input(Some(key), &mut item).map(drop)
    }

    async fn answer_item(&self, item: &mut RequestFields) -> Result<Value, ServiceError> {
        if self.route != SignatureRoute::Verify {
            return self.sign(item).await;
        }

        match call!(self.session, Verify, |service, ctx| self.verify(service, ctx, item).await) {
            Ok(()) => Ok(json!({ "valid": true })),
            Err(failed) if failed.error == InvalidRequest::BadSignature.into() => Ok(json!({ "valid": false })),
            Err(failed) => Err(failed),
        }
    }

    async fn sign(&self, item: &mut RequestFields) -> Result<Value, ServiceError> {
        // Prefer the plain `Sign` call, because it also works while some members still run release 0.2.0.
        let (VersionedSignature { signature, version }, key) = match self.options.version {
            0 => call!(self.session, Sign, |service, ctx| {
                let key = self.look_up_key(service, ctx).await?;
                let request = self.parse_sign_request(key, item)?;
                Ok((service.sign(ctx, request).await?.0, key))
            }),
            version => call!(self.session, SignVersion, |service, ctx| {
                let key = self.look_up_key(service, ctx).await?;
                if key.is_some_and(|key| key.is_from_vault && version < key.min_version) {
                    return Err(BadField("key_version", "is below the key's min_encryption_version").into());
                }

                let sign = self.parse_sign_request(key, item)?;
                let request = SignVersionRequest { sign, version, format: SignatureEncoding::Der };
                Ok((service.sign_version(ctx, request).await?.0, key))
            }),
        }?;
        // The key was created between the look-up and the call, so the options were not checked.
        let key = key.ok_or(UnavailableReason::Contended)?;

        let encoded = if self.options.is_jws {
            BASE64URL_NOPAD.encode(&jose::signature_to_jws(key.algorithm, &signature).unwrap_or(signature))
        } else {
            BASE64.encode(&signature)
        };
        let text = format!("vault:v{version}:{encoded}");
        Ok(match self.route {
            SignatureRoute::Hmac => json!({ "hmac": text }),
            _ => json!({ "signature": text, "key_version": version }),
        })
    }

    async fn verify(&self, service: &Service, ctx: &RequestContext, item: &mut RequestFields) -> Result<(), Error> {
        let key = self.look_up_key(service, ctx).await?;
        let (mut signed, is_mac) = parse_signature(&self.options, item)?;
        let input = self.take_input(key, item)?;

        let Some(key) = key else {
            // Call the service to get the reason why the key is unusable. If the call succeeds, the key has just become usable and
            // the options were not checked, so make the client retry.
            service.verify(ctx, self.to_request(SignInput::Data(input), SignatureScheme::default()), signed).await?;
            return Err(UnavailableReason::Contended.into());
        };

        let (input, schemes) = self.options.prepare(key, input, is_mac.then_some(signed.signature.len()))?;
        if self.options.is_jws && matches!(key.algorithm.family(), Family::Ecdsa(_)) {
            // A DER signature is not valid here (RFC 7518 §3.4). It is replaced with an empty signature, which also fails verification.
            signed.signature = jose::signature_from_jws(key.algorithm, &signed.signature).unwrap_or_default();
        }

        for scheme in schemes {
            match service.verify(ctx, self.to_request(input.clone(), scheme), signed.clone()).await {
                Err(Error::InvalidRequest(InvalidRequest::BadSignature)) => {}
                verified => return verified.map(drop),
            }
        }
        Err(InvalidRequest::BadSignature.into())
    }

    /// Returns None if the key is missing or hidden. The service then rejects the call.
    async fn look_up_key(&self, service: &Service, ctx: &RequestContext) -> Result<Option<&SigningKey>, Error> {
        ctx.set_audited_key(&self.name);
        if let Some(key) = self.key.get() {
            return Ok(Some(key));
        }

        let describe = |key: &KeyRecord| SigningKey {
            algorithm: key.algorithm,
            is_from_vault: key.answers_like_vault(),
            is_fast: !key.algorithm.is_slow() && !key.is_in_hsm(),
            min_version: key.number_in_label(MIN_ENCRYPTION_LABEL).unwrap_or(0),
        };
        let Some(mut key) = service.inspect_key(ctx, &self.name, describe).await? else { return Ok(None) };

        // An imported asymmetric key may come from `claviger key import` rather than from Vault. The signatures of such a key must
        // not change, so imitate Vault only if the tenant is migrating or has migrated from Vault.
        if key.is_from_vault && !key.algorithm.is_transit() {
            key.is_from_vault = service.read_local_transit_move(&self.name.tenant)? != TransitMove::None;
        }
        Ok(Some(self.key.get_or_init(|| key)))
    }

    fn parse_sign_request(&self, key: Option<&SigningKey>, item: &mut RequestFields) -> Result<SignRequest, Error> {
        let input = self.take_input(key, item)?;
        let Some(key) = key else { return Ok(self.to_request(SignInput::Data(input), SignatureScheme::default())) };

        let (input, schemes) = self.options.prepare(key, input, None)?;
        Ok(self.to_request(input, schemes[0]))
    }

    fn take_input(&self, key: Option<&SigningKey>, item: &mut RequestFields) -> Result<Vec<u8>, InvalidRequest> {
        let is_from_vault = key.is_some_and(|key| key.is_from_vault);
        if is_from_vault {
            item.convert_to_text(&["input"]);
        }

        let bytes_max = if is_from_vault { transit::PLAINTEXT_BYTES_MAX } else { DATA_BYTES_MAX };
        match item.take_base64("input", bytes_max)? {
            Some(input) => Ok(input),
            // Go's JSON encoder omits an empty `input`. Vault then signs the empty message, so do the same here.
            None if is_from_vault && !self.is_batch && self.route != SignatureRoute::Hmac => Ok(Vec::new()),
            None => Err(BadField("input", "is missing")),
        }
    }

    fn to_request(&self, input: SignInput, scheme: SignatureScheme) -> SignRequest {
        SignRequest { name: self.name.clone(), input, scheme, read: ReadOptions::default() }
    }
}

/// Takes the field `signature` or `hmac`. The returned flag is true for `hmac`.
pub fn parse_signature(
    options: &SignatureOptions,
    item: &mut RequestFields,
) -> Result<(VersionedSignature, bool), InvalidRequest> {
    let mut take = |field| Ok::<_, InvalidRequest>(item.take_text(field)?.filter(|text| !text.is_empty()));
    let (field, text) = match (take("signature")?, take("hmac")?) {
        (Some(text), None) => ("signature", text),
        (None, Some(text)) => ("hmac", text),
        (Some(_), Some(_)) | (None, None) => return Err(BadField("signature", "or hmac must be given, but not both")),
    };

    let parts = text.strip_prefix("vault:v").and_then(|rest| rest.split_once(':'));
    let parts =
        parts.and_then(|(version, encoded)| Some((version.parse().ok().filter(|number| *number > 0)?, encoded)));
    let (version, encoded) = parts.ok_or(BadField(field, "must have the form vault:vN:BASE64"))?;

    let signature = if options.is_jws && field == "signature" {
        decode_base64(field, &encoded.replace('-', "+").replace('_', "/"), VALUE_BYTES_MAX)?
    } else {
        decode_base64(field, encoded, VALUE_BYTES_MAX)?
    };
    Ok((VersionedSignature { signature, version }, field == "hmac"))
}
