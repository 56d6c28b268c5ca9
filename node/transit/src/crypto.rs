//! `encrypt`, `decrypt`, `rewrap` and `datakey`. A ciphertext is `vault:v{version}:` and one of ours in base64.

use crate::fields::{RequestFields, decode_base64, ignored_fields_warning};
use crate::reply::{RouteResult, TransitReply, http_status_for_error};
use claviger_core::crypto::PLAINTEXT_BYTES_MAX;
use claviger_core::error::{
    Error,
    InvalidRequest::{self, BadField},
};
use claviger_core::keys::ciphertext::{CONTEXT_BYTES_MAX, Ciphertext, EncryptionContext, OVERHEAD_BYTES};
use claviger_core::name::KeyName;
use claviger_core::secret::SecretBytes;
use claviger_server::service::{
    BATCH_ITEMS_MAX, BatchRequest, DataKeyRequest, DecryptRequest, EncryptRequest, ReEncryptRequest, ReadOptions,
    RequestContext, Service,
};
use claviger_server::{DecryptOutput, EncryptOutput, ReEncryptOutput, Session, call};
use data_encoding::BASE64;
use serde_json::{Value, json};

/// A route that takes one item, or `batch_input`. If it `$encrypts`, a derived key refuses items without a `context`.
macro_rules! route {
    ($route:ident, $one:ident $call_one:ident, $many:ident $call_many:ident, $parse:expr, $show:expr, $encrypts:expr) => {
        pub async fn $route(session: &Session, name: KeyName, fields: &mut RequestFields) -> RouteResult {
            let Some(mut items) = fields.take_batch_input_with_version()? else {
                return Ok(TransitReply::with_data(call!(session, $one, |service, ctx| {
                    if $encrypts {
                        require_context_if_derived(service, ctx, &name, fields).await?;
                        service.await_primary_version(ctx, &name, expected_version(fields)).await?;
                    }
                    let req = $parse(&name, fields)?;
                    $show(service.$call_one(ctx, req).await?.0, fields)
                })?));
            };
            if parse_context(fields)? != EncryptionContext::empty() {
                return Err(BadField("context", "and associated_data belong into each item of batch_input").into());
            }
            let mut results = Vec::with_capacity(items.len());
            for some in items.chunks_mut(BATCH_ITEMS_MAX) {
                let done = call!(session, $many, |service, ctx| {
                    let needs_context = $encrypts && service.is_derived(ctx, &name).await?;
                    if $encrypts {
                        let newest = some.iter().map(expected_version).max().unwrap_or(0);
                        service.await_primary_version(ctx, &name, newest).await?;
                    }
                    let requests =
                        some.iter_mut().map(|item| match needs_context && item.is_absent_or_empty("context") {
                            true => Err(NEEDS_CONTEXT.into()),
                            false => $parse(&name, item),
                        });
                    let batch = BatchRequest::new(requests, ReadOptions::default())?;
                    service.$call_many(ctx, batch).await
                })?;
                results.extend(done.answers.into_iter().zip(some).map(|(answer, item)| $show(answer?, item)));
            }
            batch_reply(fields, items, results)
        }
    };
}

route!(encrypt, Encrypt encrypt, BatchEncrypt batch_encrypt, parse_encrypt_request, encrypted_to_json, true);
// A ciphertext opens only with the context that it was made with, so these two cannot lose one.
route!(decrypt, Decrypt decrypt, BatchDecrypt batch_decrypt, parse_decrypt_request, decrypted_to_json, false);
route!(rewrap, ReEncrypt re_encrypt, BatchReEncrypt batch_re_encrypt, parse_rewrap_request, rewrapped_to_json, false);

const NEEDS_CONTEXT: InvalidRequest = BadField("context", "is missing or empty, and a derived key needs one");

async fn require_context_if_derived(
    service: &Service,
    ctx: &RequestContext,
    name: &KeyName,
    fields: &RequestFields,
) -> Result<(), Error> {
    if fields.is_absent_or_empty("context") && service.is_derived(ctx, name).await? {
        ctx.set_audited_key(name);
        return Err(NEEDS_CONTEXT.into());
    }
    Ok(())
}

/// 0 if `key_version` is absent or malformed. [`encrypted_to_json`] checks the field.
fn expected_version(fields: &RequestFields) -> u32 {
    fields.peek_number("key_version").unwrap_or(0)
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
        require_context_if_derived(service, ctx, &name, fields).await?;
        service.await_primary_version(ctx, &name, expected_version(fields)).await?;
        let (context, read) = (parse_context(fields)?, ReadOptions::default());
        let req = DataKeyRequest { name, context, length_bytes, without_plaintext, read };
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
    let items = match fields.take_batch_input_with_version().ok()? {
        Some(items) => Some(items).filter(|_| parse_context(&mut fields) == Ok(EncryptionContext::empty()))?,
        None => vec![fields],
    };
    let derived = items.iter().all(|item| !item.is_absent_or_empty("context"));
    let is_valid = |mut item: RequestFields| {
        parse_encrypt_request(name, &mut item).is_ok()
            && matches!(item.take_number("key_version"), Ok(None | Some(0 | 1)))
    };
    items.into_iter().all(is_valid).then_some(derived)
}

pub fn parse_encrypt_request(name: &KeyName, fields: &mut RequestFields) -> Result<EncryptRequest, Error> {
    let plaintext = fields.take_base64("plaintext", PLAINTEXT_BYTES_MAX)?.ok_or(BadField("plaintext", "is missing"))?;
    Ok(EncryptRequest {
        name: name.clone(),
        plaintext: SecretBytes::from_vec(plaintext),
        context: parse_context(fields)?,
        read: ReadOptions::default(),
    })
}

pub fn parse_decrypt_request(name: &KeyName, fields: &mut RequestFields) -> Result<DecryptRequest, Error> {
    let text = fields.take_text("ciphertext")?.ok_or(BadField("ciphertext", "is missing"))?;
    let parts = text.strip_prefix("vault:v").and_then(|rest| rest.split_once(':'));
    let (version, encoded) = parts.ok_or(BadField("ciphertext", "must have the form vault:vN:BASE64"))?;
    let ciphertext = decode_base64("ciphertext", encoded, PLAINTEXT_BYTES_MAX + OVERHEAD_BYTES)?;
    let foreign = BadField(
        "ciphertext",
        "is cut off, or was not made by Claviger: decrypt those of Vault there, and encrypt them here",
    );
    if version.parse() != Ok(Ciphertext::parse(&ciphertext).map_err(|_| foreign)?.header().version) {
        return Err(InvalidRequest::Undecryptable.into());
    }
    Ok(DecryptRequest {
        name: name.clone(),
        ciphertext,
        version: 0,
        context: parse_context(fields)?,
        read: ReadOptions::default(),
    })
}

fn parse_rewrap_request(name: &KeyName, fields: &mut RequestFields) -> Result<ReEncryptRequest, Error> {
    let DecryptRequest { name, ciphertext, version, context, read } = parse_decrypt_request(name, fields)?;
    Ok(ReEncryptRequest { name, ciphertext, version, context, destination: None, new_context: None, read })
}

/// `context` and `associated_data` become pairs with those names, and their values in base64. Stored ciphertexts depend on this.
fn parse_context(fields: &mut RequestFields) -> Result<EncryptionContext, InvalidRequest> {
    fields.refuse_unsupported_if_set(&["nonce", "convergent_encryption"])?;
    let mut pairs = Vec::new();
    for name in ["context", "associated_data"] {
        pairs.extend(
            fields
                .take_base64(name, CONTEXT_BYTES_MAX)?
                .filter(|bytes| !bytes.is_empty())
                .map(|bytes| (name, BASE64.encode(&bytes))),
        );
    }
    EncryptionContext::new(&pairs)
        .map_err(|_| BadField("context", "and associated_data must have less than 8 KiB of base64 together"))
}

/// `key_version` is compared with the result, so a rotation cannot come between the check and the encryption.
fn encrypted_to_json(
    EncryptOutput { ciphertext, version }: EncryptOutput,
    fields: &mut RequestFields,
) -> Result<Value, Error> {
    if fields.take_number("key_version")?.is_some_and(|asked| asked != 0 && asked != version) {
        return Err(BadField(
            "key_version",
            "must be the key's latest_version, or left out: other versions only decrypt",
        )
        .into());
    }
    // `decrypt` could not read the ciphertext of an RSA key.
    Ciphertext::parse(&ciphertext).map_err(|_| BadField("the key", "must be an AES key"))?;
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
