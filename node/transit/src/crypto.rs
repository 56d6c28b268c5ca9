//! `encrypt`, `decrypt`, `rewrap` and `datakey`. A ciphertext is `vault:v{version}:` and its bytes in base64.

use crate::fields::{RequestFields, decode_base64, ignored_fields_warning};
use crate::key_format::KeyFormat;
use crate::reply::{RouteResult, TransitReply, http_status_for_error};
use claviger_core::crypto::PLAINTEXT_BYTES_MAX;
use claviger_core::error::{
    Error,
    InvalidRequest::{self, BadField},
};
use claviger_core::keys::ciphertext::{Ciphertext, EncryptionContext, OVERHEAD_BYTES};
use claviger_core::name::KeyName;
use claviger_core::secret::SecretBytes;
use claviger_server::service::{
    BATCH_ITEMS_MAX, BatchRequest, DataKeyRequest, DecryptRequest, EncryptRequest, ReEncryptRequest, ReadOptions,
};
use claviger_server::{DecryptOutput, EncryptOutput, ReEncryptOutput, Session, call};
use data_encoding::BASE64;
use serde_json::{Value, json};

/// The format of a key that `encrypt` creates, before it is known whether the key is derived.
const NEW_KEY: KeyFormat = KeyFormat::Claviger { is_derived: false };

/// A route that takes one item, or `batch_input`. If it `$encrypts`, a stale read does not miss the version in `key_version`.
macro_rules! route {
    ($route:ident, $one:ident $call_one:ident, $many:ident $call_many:ident, $parse:expr, $show:expr, $encrypts:expr) => {
        pub async fn $route(session: &Session, name: KeyName, fields: &mut RequestFields) -> RouteResult {
            let Some(mut items) = fields.take_batch_input()? else {
                return Ok(TransitReply::with_data(call!(session, $one, |service, ctx| {
                    let format = KeyFormat::look_up(service, ctx, &name).await?;
                    if $encrypts && !format.is_headerless() {
                        service.await_primary_version(ctx, &name, expected_version(fields)).await?;
                    }

                    let req = $parse(&name, format, fields).inspect_err(|_| ctx.set_audited_key(&name))?;
                    $show(service.$call_one(ctx, req).await?.0, fields)
                })?));
            };

            let mut results = Vec::with_capacity(items.len());
            for start in (0..items.len()).step_by(BATCH_ITEMS_MAX) {
                let range = start..items.len().min(start + BATCH_ITEMS_MAX);
                let done = call!(session, $many, |service, ctx| {
                    let format = KeyFormat::look_up(service, ctx, &name).await?;
                    if format.parse_context(fields)? != EncryptionContext::empty() {
                        return Err(
                            BadField("context", "and associated_data must be set in each item of batch_input").into()
                        );
                    }
                    // Vault ignores a version beside the batch, and both servers must give the same convergent ciphertexts.
                    if !format.is_headerless() {
                        fields.move_version_into(&mut items)?;
                    }

                    let some = &mut items[range.clone()];
                    if $encrypts && !format.is_headerless() {
                        let newest = some.iter().map(expected_version).max().unwrap_or(0);
                        service.await_primary_version(ctx, &name, newest).await?;
                    }

                    let requests = some.iter_mut().map(|item| $parse(&name, format, item));
                    let batch = BatchRequest::new(requests, ReadOptions::default())?;
                    service.$call_many(ctx, batch).await
                })?;
                results
                    .extend(done.answers.into_iter().zip(&mut items[range]).map(|(answer, item)| $show(answer?, item)));
            }
            batch_reply(fields, items, results)
        }
    };
}

route!(encrypt, Encrypt encrypt, BatchEncrypt batch_encrypt, parse_encrypt_request, encrypted_to_json, true);
route!(decrypt, Decrypt decrypt, BatchDecrypt batch_decrypt, parse_decrypt_request, decrypted_to_json, false);
route!(rewrap, ReEncrypt re_encrypt, BatchReEncrypt batch_re_encrypt, parse_rewrap_request, rewrapped_to_json, false);

/// 0 if `key_version` is absent or malformed. [`encrypted_to_json`] checks the field.
fn expected_version(fields: &RequestFields) -> u32 {
    fields.peek_number("key_version").unwrap_or(0)
}

/// The version that the service must encrypt with. 0 for the primary one.
fn chosen_version(format: KeyFormat, fields: &RequestFields) -> u32 {
    if format.is_headerless() { expected_version(fields) } else { 0 }
}

pub async fn generate_data_key(
    session: &Session,
    name: KeyName,
    without_plaintext: bool,
    fields: &mut RequestFields,
) -> RouteResult {
    Ok(TransitReply::with_data(call!(session, GenerateDataKey, |service, ctx| {
        let length_bytes = match fields.take_number("bits")?.unwrap_or(256) {
            bits @ (128 | 256 | 512) => bits as usize / 8,
            _ => return Err(BadField("bits", "must be 128, 256 or 512").into()),
        };

        let format = KeyFormat::look_up(service, ctx, &name).await?;
        format.require_context_if_derived(fields).inspect_err(|_| ctx.set_audited_key(&name))?;
        if !format.is_headerless() {
            service.await_primary_version(ctx, &name, expected_version(fields)).await?;
        }

        let req = DataKeyRequest {
            name,
            context: format.parse_context(fields)?,
            length_bytes,
            without_plaintext,
            transit_version: format.is_headerless().then(|| expected_version(fields)),
            read: ReadOptions::default(),
        };
        let (key, _) = service.generate_data_key(ctx, req).await?;

        let mut data = encrypted_to_json(key.encrypted, fields)?;
        if let Some(plaintext) = key.plaintext {
            data["plaintext"] = BASE64.encode(plaintext.expose()).into();
        }
        Ok(data)
    })?))
}

/// Whether a key that is created for this request to encrypt is derived. None if the request would be refused even then.
pub fn derived_if_new_key_would_serve(name: &KeyName, mut fields: RequestFields) -> Option<bool> {
    let items = match fields.take_batch_input().ok()? {
        Some(mut items) => {
            fields.move_version_into(&mut items).ok()?;
            Some(items).filter(|_| NEW_KEY.parse_context(&mut fields) == Ok(EncryptionContext::empty()))?
        }
        None => vec![fields],
    };
    let derived = items.iter().all(|item| !item.is_absent_or_empty("context"));
    let is_valid = |mut item: RequestFields| {
        parse_encrypt_request(name, NEW_KEY, &mut item).is_ok()
            && matches!(item.take_number("key_version"), Ok(None | Some(0 | 1)))
    };
    items.into_iter().all(is_valid).then_some(derived)
}

pub fn parse_encrypt_request(
    name: &KeyName,
    format: KeyFormat,
    fields: &mut RequestFields,
) -> Result<EncryptRequest, Error> {
    // A ciphertext opens only with the context that it was made with, so `decrypt` and `rewrap` need no such check.
    format.require_context_if_derived(fields)?;

    let plaintext = fields.take_base64("plaintext", PLAINTEXT_BYTES_MAX)?.ok_or(BadField("plaintext", "is missing"))?;
    Ok(EncryptRequest {
        name: name.clone(),
        plaintext: SecretBytes::from_vec(plaintext),
        version: chosen_version(format, fields),
        context: format.parse_context(fields)?,
        read: ReadOptions::default(),
    })
}

pub fn parse_decrypt_request(
    name: &KeyName,
    format: KeyFormat,
    fields: &mut RequestFields,
) -> Result<DecryptRequest, Error> {
    let text = fields.take_text("ciphertext")?.ok_or(BadField("ciphertext", "is missing"))?;
    let parts = text.strip_prefix("vault:v").and_then(|rest| rest.split_once(':'));
    let (version, encoded) = parts.ok_or(BadField("ciphertext", "must have the form vault:vN:BASE64"))?;
    let ciphertext = decode_base64("ciphertext", encoded, PLAINTEXT_BYTES_MAX + OVERHEAD_BYTES)?;
    let version: u32 = version.parse().map_err(|_| InvalidRequest::Undecryptable)?;

    if let KeyFormat::Claviger { .. } = format {
        let foreign = BadField(
            "ciphertext",
            "is cut off, or was not made by Claviger; to decrypt Vault's ciphertexts, copy its key with `claviger key import-transit`",
        );
        if version != Ciphertext::parse(&ciphertext).map_err(|_| foreign)?.header().version {
            return Err(InvalidRequest::Undecryptable.into());
        }
    }

    Ok(DecryptRequest {
        name: name.clone(),
        ciphertext,
        // The first releases of Vault wrote v0 for version 1.
        version: if let KeyFormat::Claviger { .. } = format { 0 } else { version.max(1) },
        context: format.parse_context(fields)?,
        read: ReadOptions::default(),
    })
}

fn parse_rewrap_request(
    name: &KeyName,
    format: KeyFormat,
    fields: &mut RequestFields,
) -> Result<ReEncryptRequest, Error> {
    let DecryptRequest { name, ciphertext, version, context, read } = parse_decrypt_request(name, format, fields)?;
    let new_version = chosen_version(format, fields);
    Ok(ReEncryptRequest { name, ciphertext, version, context, destination: None, new_version, new_context: None, read })
}

/// `key_version` is compared with the result, so a rotation cannot come between the check and the encryption.
fn encrypted_to_json(
    EncryptOutput { ciphertext, version }: EncryptOutput,
    fields: &mut RequestFields,
) -> Result<Value, Error> {
    let asked = fields.take_number("key_version")?.unwrap_or(0);
    if asked > version {
        // Not a malformed request: a cut-off node may have missed that version.
        let problem = "key_version must be the key's latest_version, or left out: the key has no newer version";
        return Err(claviger_core::error::InvalidRequest::FailedPrecondition(problem).into());
    }
    if asked != 0 && asked != version {
        return Err(BadField(
            "key_version",
            "must be the key's latest_version, or left out: other versions only decrypt",
        )
        .into());
    }
    Ok(json!({ "ciphertext": format!("vault:v{version}:{}", BASE64.encode(&ciphertext)), "key_version": version }))
}

fn decrypted_to_json(done: DecryptOutput, fields: &mut RequestFields) -> Result<Value, Error> {
    // Clients send back the whole result of `encrypt`. The ciphertext names its version.
    fields.take("key_version");
    Ok(json!({ "plaintext": BASE64.encode(done.plaintext.expose()) }))
}

fn rewrapped_to_json(
    ReEncryptOutput { ciphertext, version, .. }: ReEncryptOutput,
    fields: &mut RequestFields,
) -> Result<Value, Error> {
    encrypted_to_json(EncryptOutput { ciphertext, version }, fields)
}

/// One failed item fails the call, so that a client cannot overlook it, unless it has asked for another status.
pub fn batch_reply(
    fields: &mut RequestFields,
    items: Vec<RequestFields>,
    results: Vec<Result<Value, Error>>,
) -> RouteResult {
    let asked = fields.take_number("partial_failure_response_code")?.filter(|status| (200..600).contains(status));
    let worst = results
        .iter()
        .filter_map(|result| result.as_ref().err())
        .max_by_key(|error| http_status_for_error(error))
        .cloned();
    let status = match (worst.as_ref().map_or(200, http_status_for_error), asked) {
        (400, Some(asked)) if results.iter().any(Result::is_ok) => asked as u16,
        (status, _) => status,
    };
    let (mut shown, mut succeeded) = (Vec::with_capacity(results.len()), Vec::new());
    for (mut item, result) in items.into_iter().zip(results) {
        let reference = item.take_text("reference")?.unwrap_or_default();
        // A failed item also keeps known fields, as it was not read to its end.
        succeeded.extend(result.is_ok().then_some(item));
        let mut one = result.unwrap_or_else(|error| json!({ "error": error.to_string() }));
        one["reference"] = reference.into();
        shown.push(one);
    }
    let warning = ignored_fields_warning("these fields in batch_input", &succeeded);
    let mut reply =
        TransitReply::with_data(json!({ "batch_results": shown })).with_status(status).with_warning(warning);
    if let Some(error) = worst.filter(|_| status >= 400) {
        reply.json["errors"] = json!([error.to_string()]);
    }
    Ok(reply)
}
