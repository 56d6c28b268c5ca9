//! `encrypt`, `decrypt`, `rewrap` and `datakey`. A ciphertext is `vault:v{version}:` and one of ours in base64.

use crate::fields::{Fields, base64};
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
};
use claviger_server::{Decrypted, Encrypted, ReEncrypted, Session, call};
use data_encoding::BASE64;
use serde_json::{Value, json};

/// A route that takes one item, or `batch_input`.
macro_rules! route {
    ($route:ident, $one:ident $call_one:ident, $many:ident $call_many:ident, $parse:expr, $show:expr) => {
        pub async fn $route(session: &Session, name: KeyName, fields: &mut Fields) -> Outcome {
            let Some(mut items) = fields.batch()? else {
                let done = call!(session, $one, |service, ctx| service.$call_one(ctx, $parse(&name, fields)?).await);
                return Ok(Reply::data($show(done?.0)?));
            };
            if context(fields)? != Context::empty() {
                return Err(BadField("context", "and associated_data belong into each item of batch_input").into());
            }
            let mut results = Vec::with_capacity(items.len());
            for some in items.chunks_mut(BATCH_ITEMS_MAX) {
                let batch = BatchRequest::new(some.iter_mut().map(|item| $parse(&name, item)), ReadOptions::default());
                let done = call!(session, $many, |service, ctx| service.$call_many(ctx, batch?).await)?;
                results.extend(done.answers.into_iter().map(|answer| answer.and_then($show)));
            }
            batch_results(fields, items, results)
        }
    };
}

route!(encrypt, Encrypt encrypt, BatchEncrypt batch_encrypt, encrypt_request, encrypted);
route!(decrypt, Decrypt decrypt, BatchDecrypt batch_decrypt, decrypt_request, decrypted);
route!(rewrap, ReEncrypt re_encrypt, BatchReEncrypt batch_re_encrypt, rewrap_request, rewrapped);

pub async fn data_key(session: &Session, name: KeyName, without_plaintext: bool, fields: &mut Fields) -> Outcome {
    let (key, _) = call!(session, GenerateDataKey, |service, ctx| {
        fields.refuse(&["key_version"])?;
        let length_bytes = match fields.number("bits")?.unwrap_or(256) {
            bits @ (128 | 256 | 512) => bits as usize / 8,
            _ => return Err(BadField("bits", "must be 128, 256 or 512").into()),
        };
        let (context, read) = (context(fields)?, ReadOptions::default());
        service.generate_data_key(ctx, DataKeyRequest { name, context, length_bytes, without_plaintext, read }).await
    })?;
    let mut data = encrypted(key.sealed)?;
    if let Some(plaintext) = key.plaintext {
        data["plaintext"] = BASE64.encode(plaintext.expose()).into();
    }
    Ok(Reply::data(data))
}

pub fn encrypt_request(name: &KeyName, fields: &mut Fields) -> Result<EncryptRequest, Error> {
    fields.refuse(&["key_version"])?;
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
    fields.refuse(&["key_version"])?;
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

fn encrypted(Encrypted { ciphertext, version }: Encrypted) -> Result<Value, Error> {
    // `decrypt` could not read what an RSA key has made.
    Ciphertext::parse(&ciphertext).map_err(|_| BadField("the key", "must be an AES key"))?;
    Ok(json!({ "ciphertext": format!("vault:v{version}:{}", BASE64.encode(&ciphertext)), "key_version": version }))
}

fn decrypted(done: Decrypted) -> Result<Value, Error> {
    Ok(json!({ "plaintext": BASE64.encode(done.plaintext.expose()) }))
}

fn rewrapped(ReEncrypted { ciphertext, version, .. }: ReEncrypted) -> Result<Value, Error> {
    encrypted(Encrypted { ciphertext, version })
}

/// One failed item fails the call, so that a client cannot overlook it, unless it has asked for another status.
fn batch_results(fields: &mut Fields, items: Vec<Fields>, results: Vec<Result<Value, Error>>) -> Outcome {
    let asked = fields.number("partial_failure_response_code")?.filter(|status| (200..600).contains(status));
    let worst = results.iter().filter_map(|result| result.as_ref().err()).max_by_key(|error| status_of(error)).cloned();
    let status = match (worst.as_ref().map_or(200, status_of), asked) {
        (400, Some(asked)) if results.iter().any(Result::is_ok) => asked as u16,
        (status, _) => status,
    };
    let mut shown = Vec::with_capacity(results.len());
    for (mut item, result) in items.into_iter().zip(results) {
        let mut one = result.unwrap_or_else(|error| json!({ "error": error.to_string() }));
        one["reference"] = item.text("reference")?.unwrap_or_default().into();
        shown.push(one);
    }
    let mut reply = Reply { status, ..Reply::data(json!({ "batch_results": shown })) };
    if let Some(error) = worst.filter(|_| status >= 400) {
        reply.json["errors"] = json!([error.to_string()]);
    }
    Ok(reply)
}
