//! `encrypt`, `decrypt`, `rewrap` and `datakey`. A ciphertext is `vault:v{version}:` and its bytes in base64.

use crate::batch::{BatchStyle, batch_reply, check_batch_time};
use crate::fields::{RequestFields, decode_base64};
use crate::key_format::KeyFormat;
use crate::reply::{RouteResult, TransitReply};
use claviger_core::error::{
    Error,
    InvalidRequest::{self, BadField},
};
use claviger_core::keys::ciphertext::{Ciphertext, OVERHEAD_BYTES};
use claviger_core::name::KeyName;
use claviger_core::secret::SecretBytes;
use claviger_server::service::{
    BATCH_ITEMS_MAX, BatchRequest, DataKeyRequest, DecryptRequest, EncryptRequest, ReEncryptRequest, ReadOptions,
};
use claviger_server::{DecryptOutput, EncryptOutput, ReEncryptOutput, Session, call};
use data_encoding::BASE64;
use serde_json::{Value, json};

#[derive(Clone, Copy, PartialEq, Eq)]
enum CipherRoute {
    Encrypt,
    Decrypt,
    Rewrap,
}

/// Defines a route that takes one item or `batch_input`. Before it encrypts, the route waits until this node has the version named
/// in `key_version`, because the node's records may be stale.
macro_rules! route {
    ($function:ident, $route:ident, $one:ident $call_one:ident, $many:ident $call_many:ident, $parse:expr, $show:expr) => {
        pub async fn $function(session: &Session, name: KeyName, fields: &mut RequestFields) -> RouteResult {
            let route = CipherRoute::$route;
            let Some(mut items) = fields.take_batch_input()? else {
                return Ok(TransitReply::with_data(call!(session, $one, |service, ctx| {
                    let format = KeyFormat::look_up(service, ctx, &name).await?;
                    format.accept_loose_types(fields);
                    if route == CipherRoute::Encrypt && !format.is_headerless() {
                        service.await_primary_version(ctx, &name, expected_version(fields)).await?;
                    }

                    let req = $parse(&name, format, fields).inspect_err(|_| ctx.set_audited_key(&name))?;
                    $show(service.$call_one(ctx, req).await?.0, fields)
                })?));
            };

            let began = session.now();
            let mut format = KeyFormat::Unusable;
            let mut results = Vec::with_capacity(items.len());
            for start in (0..items.len()).step_by(BATCH_ITEMS_MAX) {
                check_batch_time(session, began)?;

                let range = start..items.len().min(start + BATCH_ITEMS_MAX);
                let done = call!(session, $many, |service, ctx| {
                    format = KeyFormat::look_up(service, ctx, &name).await?;
                    format.apply_shared_fields(fields, &mut items)?;
                    if route == CipherRoute::Encrypt {
                        format.check_convergence(fields)?;
                    }

                    let some = &mut items[range.clone()];
                    if route == CipherRoute::Encrypt && !format.is_headerless() {
                        let newest = some.iter().map(expected_version).max().unwrap_or(0);
                        service.await_primary_version(ctx, &name, newest).await?;
                    }

                    let requests = some.iter_mut().map(|item| $parse(&name, format, item));
                    let batch = BatchRequest::new(requests, ReadOptions::default())?;
                    service.$call_many(ctx, batch).await
                })?;

                let answers = done.answers.into_iter().zip(&mut items[range]);
                results.extend(answers.map(|(answer, item)| $show(answer?, item)));
            }

            batch_reply(&route.batch_style(format), fields, items, results)
        }
    };
}

route!(encrypt, Encrypt, Encrypt encrypt, BatchEncrypt batch_encrypt, parse_encrypt_request, encrypted_to_json);
route!(decrypt, Decrypt, Decrypt decrypt, BatchDecrypt batch_decrypt, parse_decrypt_request, decrypted_to_json);
route!(rewrap, Rewrap, ReEncrypt re_encrypt, BatchReEncrypt batch_re_encrypt, parse_rewrap_request, rewrapped_to_json);

impl CipherRoute {
    /// As in Vault, a failed item gives the status 400 in `encrypt` and `decrypt`, so that a client cannot overlook it.
    fn batch_style(self, format: KeyFormat) -> BatchStyle {
        let has_empty_plaintext = self == CipherRoute::Decrypt && format.answers_like_vault();

        BatchStyle {
            failure_status: if self == CipherRoute::Rewrap && format != KeyFormat::Unusable { 200 } else { 400 },
            failed_item: if has_empty_plaintext { json!({ "plaintext": "" }) } else { json!({}) },
            repeats_error: !format.answers_like_vault(),
        }
    }
}

/// Returns 0 if `key_version` is absent or malformed. [`encrypted_to_json`] checks the field.
fn expected_version(fields: &RequestFields) -> u32 {
    fields.peek_number("key_version").unwrap_or(0)
}

/// Returns the version that the service must encrypt with, or 0 for the primary version.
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
        format.accept_loose_types(fields);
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

/// Returns true if every item of this encrypt request has a context. If the request creates a key, that key is then a derived key.
pub fn has_context_everywhere(mut fields: RequestFields) -> bool {
    let items = fields.take_batch_input().ok().flatten().unwrap_or_else(|| vec![fields]);
    items.iter().all(|item| !item.is_absent_or_empty("context"))
}

/// Returns false if a new key of this format would reject this encrypt request.
pub fn new_key_would_serve(name: &KeyName, format: KeyFormat, is_convergent: bool, mut fields: RequestFields) -> bool {
    let items = match fields.take_batch_input() {
        Ok(Some(mut items)) => {
            if format.apply_shared_fields(&mut fields, &mut items).is_err() {
                return false;
            }
            items
        }
        Ok(None) => {
            format.accept_loose_types(&mut fields);
            vec![fields]
        }
        Err(_) => return false,
    };

    items.into_iter().all(|mut item| {
        (!is_convergent || item.is_absent_or_empty("associated_data"))
            && parse_encrypt_request(name, format, &mut item).is_ok()
            && matches!(item.take_number("key_version"), Ok(None | Some(0 | 1)))
    })
}

pub fn parse_encrypt_request(
    name: &KeyName,
    format: KeyFormat,
    fields: &mut RequestFields,
) -> Result<EncryptRequest, Error> {
    // Only encryption needs the next check. In `decrypt` and `rewrap`, a ciphertext decrypts only with its original context anyway.
    format.require_context_if_derived(fields)?;
    format.check_convergence(fields)?;

    let plaintext = fields.take_base64("plaintext", format.plaintext_bytes_max())?;
    Ok(EncryptRequest {
        name: name.clone(),
        plaintext: SecretBytes::from_vec(plaintext.ok_or(BadField("plaintext", "is missing"))?),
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
    let ciphertext = decode_base64("ciphertext", encoded, format.plaintext_bytes_max() + OVERHEAD_BYTES)?;
    let version: u32 = version.parse().map_err(|_| InvalidRequest::Undecryptable)?;

    if let KeyFormat::Claviger { .. } = format {
        let foreign = BadField(
            "ciphertext",
            "is cut off, or was not made by Claviger; to decrypt Vault's ciphertexts, copy Vault's key with `claviger key import-transit`",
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
    // Unlike `encrypt` and `decrypt`, Vault's `rewrap` accepts loosely typed fields in a batch too.
    format.accept_loose_types(fields);

    let DecryptRequest { name, ciphertext, version, context, read } = parse_decrypt_request(name, format, fields)?;
    let new_version = chosen_version(format, fields);
    Ok(ReEncryptRequest { name, ciphertext, version, context, destination: None, new_version, new_context: None, read })
}

/// Checks `key_version` against the result of the encryption, so a concurrent rotation cannot bypass the check.
fn encrypted_to_json(
    EncryptOutput { ciphertext, version }: EncryptOutput,
    fields: &mut RequestFields,
) -> Result<Value, Error> {
    let asked = fields.take_number("key_version")?.unwrap_or(0);
    if asked > version {
        // Do not report this as a malformed request. The version may exist, but a partitioned node may not know it yet.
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
    // Clients send back the whole result of `encrypt`. Ignore `key_version`, because the ciphertext contains its version.
    fields.take("key_version");
    Ok(json!({ "plaintext": BASE64.encode(done.plaintext.expose()) }))
}

fn rewrapped_to_json(
    ReEncryptOutput { ciphertext, version, .. }: ReEncryptOutput,
    fields: &mut RequestFields,
) -> Result<Value, Error> {
    encrypted_to_json(EncryptOutput { ciphertext, version }, fields)
}
