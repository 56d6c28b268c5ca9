//! `encrypt`, `decrypt`, `rewrap` and `datakey`. A ciphertext is `vault:v{version}:` and one of ours in base64.

use crate::fields::{Fields, base64, ignored};
use crate::reply::{Outcome, Reply, status_of};
use claviger_core::ciphertext::{CONTEXT_BYTES_MAX, Ciphertext, Context, OVERHEAD_BYTES, PLAINTEXT_BYTES_MAX};
use claviger_core::error::{
    Error,
    InvalidRequest::{self, BadField},
};
use claviger_core::name::KeyName;
use claviger_core::secret::SecretBytes;
use claviger_server::service::{
    BATCH_ITEMS_MAX, BatchRequest, DataKeyRequest, DecryptRequest, EncryptRequest, ReEncryptRequest, ReadOptions,
    RequestContext, Service,
};
use claviger_server::{Decrypted, Encrypted, ReEncrypted, Session, call};
use data_encoding::BASE64;
use serde_json::{Value, json};

/// A route that takes one item, or `batch_input`. `$checks_derived`: whether a derived key refuses items without a `context`.
macro_rules! route {
    ($route:ident, $one:ident $call_one:ident, $many:ident $call_many:ident, $parse:expr, $show:expr, $checks_derived:expr) => {
        pub async fn $route(session: &Session, name: KeyName, fields: &mut Fields) -> Outcome {
            let Some(mut items) = fields.batch()? else {
                return Ok(Reply::data(call!(session, $one, |service, ctx| {
                    if $checks_derived {
                        check_derived(service, ctx, &name, fields).await?;
                    }
                    let req = $parse(&name, fields)?;
                    $show(service.$call_one(ctx, req).await?.0, fields)
                })?));
            };
            if context(fields)? != Context::empty() {
                return Err(BadField("context", "and associated_data belong into each item of batch_input").into());
            }
            let mut results = Vec::with_capacity(items.len());
            for some in items.chunks_mut(BATCH_ITEMS_MAX) {
                let done = call!(session, $many, |service, ctx| {
                    let needs_context = $checks_derived && service.is_derived(ctx, &name).await?;
                    let requests = some.iter_mut().map(|item| match needs_context && item.lacks("context") {
                        true => Err(NEEDS_CONTEXT.into()),
                        false => $parse(&name, item),
                    });
                    let batch = BatchRequest::new(requests, ReadOptions::default())?;
                    service.$call_many(ctx, batch).await
                })?;
                results.extend(done.answers.into_iter().zip(some).map(|(answer, item)| $show(answer?, item)));
            }
            batch_results(fields, items, results)
        }
    };
}

route!(encrypt, Encrypt encrypt, BatchEncrypt batch_encrypt, encrypt_request, encrypted, true);
// A ciphertext opens only with the context that it was made with, so these two cannot lose one.
route!(decrypt, Decrypt decrypt, BatchDecrypt batch_decrypt, decrypt_request, decrypted, false);
route!(rewrap, ReEncrypt re_encrypt, BatchReEncrypt batch_re_encrypt, rewrap_request, rewrapped, false);

const NEEDS_CONTEXT: InvalidRequest = BadField("context", "is missing or empty, and a derived key needs one");

async fn check_derived(service: &Service, ctx: &RequestContext, name: &KeyName, fields: &Fields) -> Result<(), Error> {
    if fields.lacks("context") && service.is_derived(ctx, name).await? {
        ctx.about(name);
        return Err(NEEDS_CONTEXT.into());
    }
    Ok(())
}

pub async fn data_key(session: &Session, name: KeyName, without_plaintext: bool, fields: &mut Fields) -> Outcome {
    Ok(Reply::data(call!(session, GenerateDataKey, |service, ctx| {
        let length_bytes = match fields.number("bits")?.unwrap_or(256) {
            bits @ (128 | 256 | 512) => bits as usize / 8,
            _ => return Err(BadField("bits", "must be 128, 256 or 512").into()),
        };
        check_derived(service, ctx, &name, fields).await?;
        let (context, read) = (context(fields)?, ReadOptions::default());
        let req = DataKeyRequest { name, context, length_bytes, without_plaintext, read };
        let (key, _) = service.generate_data_key(ctx, req).await?;
        let mut data = encrypted(key.sealed, fields)?;
        if let Some(plaintext) = key.plaintext {
            data["plaintext"] = BASE64.encode(plaintext.expose()).into();
        }
        Ok(data)
    })?))
}

pub fn encrypt_request(name: &KeyName, fields: &mut Fields) -> Result<EncryptRequest, Error> {
    let plaintext = fields.bytes("plaintext", PLAINTEXT_BYTES_MAX)?.ok_or(BadField("plaintext", "is missing"))?;
    Ok(EncryptRequest {
        name: name.clone(),
        plaintext: SecretBytes::take(plaintext),
        context: context(fields)?,
        read: ReadOptions::default(),
    })
}

pub fn decrypt_request(name: &KeyName, fields: &mut Fields) -> Result<DecryptRequest, Error> {
    let text = fields.text("ciphertext")?.ok_or(BadField("ciphertext", "is missing"))?;
    let parts = text.strip_prefix("vault:v").and_then(|rest| rest.split_once(':'));
    let (version, encoded) = parts.ok_or(BadField("ciphertext", "must have the form vault:vN:BASE64"))?;
    let ciphertext = base64("ciphertext", encoded, PLAINTEXT_BYTES_MAX + OVERHEAD_BYTES)?;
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
        context: context(fields)?,
        read: ReadOptions::default(),
    })
}

fn rewrap_request(name: &KeyName, fields: &mut Fields) -> Result<ReEncryptRequest, Error> {
    let DecryptRequest { name, ciphertext, version, context, read } = decrypt_request(name, fields)?;
    Ok(ReEncryptRequest { name, ciphertext, version, context, destination: None, new_context: None, read })
}

/// `context` and `associated_data` become pairs with those names, and their values in base64. Stored ciphertexts depend on this.
fn context(fields: &mut Fields) -> Result<Context, InvalidRequest> {
    fields.refuse(&["nonce", "convergent_encryption"])?;
    let mut pairs = Vec::new();
    for name in ["context", "associated_data"] {
        pairs.extend(
            fields
                .bytes(name, CONTEXT_BYTES_MAX)?
                .filter(|bytes| !bytes.is_empty())
                .map(|bytes| (name, BASE64.encode(&bytes))),
        );
    }
    Context::new(&pairs)
        .map_err(|_| BadField("context", "and associated_data must have less than 8 KiB of base64 together"))
}

/// `key_version` is compared with the result, so a rotation cannot come between the check and the encryption.
fn encrypted(Encrypted { ciphertext, version }: Encrypted, fields: &mut Fields) -> Result<Value, Error> {
    if fields.number("key_version")?.is_some_and(|asked| asked != 0 && asked != version) {
        return Err(BadField("key_version", "must be the newest version, or left out: older ones only decrypt").into());
    }
    // `decrypt` could not read the ciphertext of an RSA key.
    Ciphertext::parse(&ciphertext).map_err(|_| BadField("the key", "must be an AES key"))?;
    Ok(json!({ "ciphertext": format!("vault:v{version}:{}", BASE64.encode(&ciphertext)), "key_version": version }))
}

fn decrypted(done: Decrypted, fields: &mut Fields) -> Result<Value, Error> {
    // Clients send back the whole result of `encrypt`. The ciphertext names its version.
    fields.take("key_version");
    Ok(json!({ "plaintext": BASE64.encode(done.plaintext.expose()) }))
}

fn rewrapped(ReEncrypted { ciphertext, version, .. }: ReEncrypted, fields: &mut Fields) -> Result<Value, Error> {
    encrypted(Encrypted { ciphertext, version }, fields)
}

/// One failed item fails the call, so that a client cannot overlook it, unless it has asked for another status.
fn batch_results(fields: &mut Fields, items: Vec<Fields>, results: Vec<Result<Value, Error>>) -> Outcome {
    let asked = fields.number("partial_failure_response_code")?.filter(|status| (200..600).contains(status));
    let worst = results.iter().filter_map(|result| result.as_ref().err()).max_by_key(|error| status_of(error)).cloned();
    let status = match (worst.as_ref().map_or(200, status_of), asked) {
        (400, Some(asked)) if results.iter().any(Result::is_ok) => asked as u16,
        (status, _) => status,
    };
    let (mut shown, mut succeeded) = (Vec::with_capacity(results.len()), Vec::new());
    for (mut item, result) in items.into_iter().zip(results) {
        let reference = item.text("reference")?.unwrap_or_default();
        // A failed item also keeps known fields, as it was not read to its end.
        succeeded.extend(result.is_ok().then_some(item));
        let mut one = result.unwrap_or_else(|error| json!({ "error": error.to_string() }));
        one["reference"] = reference.into();
        shown.push(one);
    }
    let warning = ignored("these fields in batch_input", &succeeded);
    let mut reply = Reply { status, ..Reply::data(json!({ "batch_results": shown })) }.with_warning(warning);
    if let Some(error) = worst.filter(|_| status >= 400) {
        reply.json["errors"] = json!([error.to_string()]);
    }
    Ok(reply)
}
