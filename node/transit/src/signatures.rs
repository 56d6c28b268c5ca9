//! `sign`, `hmac` and `verify`. A signature or MAC is `vault:v{version}:` and its bytes in base64.
//!
//! Vault takes hash and padding from the request. Some of our keys have only one of each. They refuse a request that names
//! others, or means others by leaving them out: its verifiers would reject what we sign.

use crate::crypto::batch_reply;
use crate::fields::{RequestFields, decode_base64};
use crate::reply::{RouteResult, TransitReply};
use claviger_core::algorithm::{Algorithm, Family, HashAlgorithm, Purpose, RsaScheme};
use claviger_core::crypto::jose;
use claviger_core::crypto::private::{DATA_BYTES_MAX, SignInput, VALUE_BYTES_MAX};
use claviger_core::crypto::scheme::{SignaturePadding, SignatureScheme};
use claviger_core::error::InvalidRequest::{self, BadField};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::KeyName;
use claviger_core::policy::Caller;
use claviger_server::service::{
    BATCH_ITEMS_MAX, ReadOptions, RequestContext, Service, SignRequest, SignVersionRequest,
};
use claviger_server::{ServiceError, Session, SignatureEncoding, VersionedSignature, call};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use serde_json::{Value, json};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SignatureRoute {
    Sign,
    Hmac,
    Verify,
}

/// The fields that hold for all items of a request.
pub struct SignatureOptions {
    hash: String,
    /// None for the key's own.
    padding: Option<String>,
    salt_length: String,
    prehashed: bool,
    /// ECDSA as in JWTs, and all signatures in the base64 of URLs.
    is_jws: bool,
    /// 0 for the primary one.
    version: u32,
}

/// `hash_in_path` comes before the fields, as in Vault.
pub async fn handle(
    session: &Session,
    route: SignatureRoute,
    (name, hash_in_path): (KeyName, Option<&str>),
    fields: &mut RequestFields,
) -> RouteResult {
    let options = SignatureOptions::parse(route, hash_in_path, fields)?;
    // hvac repeats the name of the key in the body.
    fields.take("name");
    let Some(mut items) = fields.take_batch_input()? else {
        return Ok(TransitReply::with_data(handle_item(session, route, &name, &options, fields).await?));
    };
    if route != SignatureRoute::Hmac {
        refuse_context_unless_imported(&session.service, &session.caller()?, &name, fields)?;
    }
    if items.len() > BATCH_ITEMS_MAX {
        return Err(BadField("batch_input", "can have up to 100 items for signatures and MACs").into());
    }
    let mut results = Vec::with_capacity(items.len());
    for item in &mut items {
        match handle_item(session, route, &name, &options, item).await {
            Ok(answer) => results.push(Ok(answer)),
            Err(ServiceError { error: Error::InvalidRequest(refused), .. }) if refused != InvalidRequest::NotFound => {
                results.push(Err(refused.into()))
            }
            // All other items would fail alike, perhaps each after the same wait.
            Err(failed) => return Err(failed.into()),
        }
    }
    // hvac sends an empty `input` beside a batch.
    fields.take("input");
    batch_reply(fields, items, results)
}

async fn handle_item(
    session: &Session,
    route: SignatureRoute,
    name: &KeyName,
    options: &SignatureOptions,
    item: &mut RequestFields,
) -> Result<Value, ServiceError> {
    if route == SignatureRoute::Verify {
        return match call!(session, Verify, |service, ctx| verify(service, ctx, name, options, item).await) {
            Ok(()) => Ok(json!({ "valid": true })),
            Err(failed) if failed.error == InvalidRequest::BadSignature.into() => Ok(json!({ "valid": false })),
            Err(failed) => Err(failed),
        };
    }
    let is_mac = route == SignatureRoute::Hmac;
    // `Sign` also works while the cluster has members of 0.2.0.
    let (VersionedSignature { signature, version }, algorithm) = match options.version {
        0 => call!(session, Sign, |service, ctx| {
            let (req, algorithm) = parse_sign_request(service, ctx, name, (options, is_mac), item).await?;
            Ok((service.sign(ctx, req).await?.0, algorithm))
        }),
        version => call!(session, SignVersion, |service, ctx| {
            let (sign, algorithm) = parse_sign_request(service, ctx, name, (options, is_mac), item).await?;
            let req = SignVersionRequest { sign, version, format: SignatureEncoding::Der };
            Ok((service.sign_version(ctx, req).await?.0, algorithm))
        }),
    }?;
    // The key was made between the look at it and the call, so the options are not checked.
    let algorithm = algorithm.ok_or(UnavailableReason::Contended)?;
    let encoded = match options.is_jws {
        true => BASE64URL_NOPAD.encode(&jose::signature_to_jws(algorithm, &signature).unwrap_or(signature)),
        false => BASE64.encode(&signature),
    };
    let text = format!("vault:v{version}:{encoded}");
    Ok(if is_mac { json!({ "hmac": text }) } else { json!({ "signature": text, "key_version": version }) })
}

async fn verify(
    service: &Service,
    ctx: &RequestContext,
    name: &KeyName,
    options: &SignatureOptions,
    item: &mut RequestFields,
) -> Result<(), Error> {
    ctx.set_audited_key(name);
    let (mut signed, is_mac) = parse_signature(options, item)?;
    let (req, algorithm) = parse_sign_request(service, ctx, name, (options, is_mac), item).await?;
    if let Some(ecdsa) = algorithm.filter(|algorithm| options.is_jws && matches!(algorithm.family(), Family::Ecdsa(_)))
    {
        // A signature in DER is not valid here (RFC 7518 §3.4), and neither is an empty one.
        signed.signature = jose::signature_from_jws(ecdsa, &signed.signature).unwrap_or_default();
    }
    // `auto` also verifies what Vault has signed with it.
    let may_have_max_salt = req.scheme.padding == Some(SignaturePadding::Pss) && options.has_automatic_salt();
    let retry = (may_have_max_salt && algorithm.is_some_and(Algorithm::has_several_schemes))
        .then(|| (req.clone(), signed.clone()));
    match (service.verify(ctx, req, signed).await, retry) {
        (Err(Error::InvalidRequest(InvalidRequest::BadSignature)), Some((mut req, signed))) => {
            req.scheme.padding = Some(SignaturePadding::PssMaxSalt);
            service.verify(ctx, req, signed).await?
        }
        (verified, _) => verified?,
    };
    // As after a signature: without the algorithm, the options are not checked.
    algorithm.map(drop).ok_or(UnavailableReason::Contended.into())
}

/// Also returns the key's algorithm. None if the key is absent or hidden: the service then refuses the request.
async fn parse_sign_request(
    service: &Service,
    ctx: &RequestContext,
    name: &KeyName,
    (options, is_mac): (&SignatureOptions, bool),
    item: &mut RequestFields,
) -> Result<(SignRequest, Option<Algorithm>), Error> {
    ctx.set_audited_key(name);
    let input = item.take_base64("input", DATA_BYTES_MAX)?.ok_or(BadField("input", "is missing"))?;
    let algorithm = service.key_algorithm(ctx, name).await?;
    refuse_context_unless_imported(service, ctx.caller()?, name, item)?;

    let scheme = algorithm.map(|algorithm| options.choose_scheme(algorithm, is_mac, input.len())).transpose()?;
    let input = if options.prehashed { SignInput::Digest(input) } else { SignInput::Data(input) };
    Ok((
        SignRequest { name: name.clone(), input, scheme: scheme.unwrap_or_default(), read: ReadOptions::default() },
        algorithm,
    ))
}

/// Vault ignores the context for every key that can be imported. The field then stays unread, so the answer has a warning.
fn refuse_context_unless_imported(
    service: &Service,
    caller: &Caller,
    name: &KeyName,
    fields: &mut RequestFields,
) -> Result<(), InvalidRequest> {
    if !fields.is_absent_or_empty("context") && service.has_imported_key(caller, name) {
        return Ok(());
    }
    fields.refuse_unsupported_if_set(&["context"])
}

/// Takes `signature` or `hmac`. True for the latter.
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
    let signature = match options.is_jws && field == "signature" {
        true => decode_base64(field, &encoded.replace('-', "+").replace('_', "/"), VALUE_BYTES_MAX)?,
        false => decode_base64(field, encoded, VALUE_BYTES_MAX)?,
    };
    Ok((VersionedSignature { signature, version }, field == "hmac"))
}

impl SignatureOptions {
    /// The defaults are Vault's.
    pub fn parse(
        route: SignatureRoute,
        hash_in_path: Option<&str>,
        fields: &mut RequestFields,
    ) -> Result<Self, InvalidRequest> {
        let in_fields = fields.take_word("hash_algorithm")?.or(fields.take_word("algorithm")?);
        let mut options = SignatureOptions {
            hash: hash_in_path.map(String::from).or(in_fields).unwrap_or_else(|| "sha2-256".into()),
            // cosign names the padding only when it signs.
            padding: (route == SignatureRoute::Sign).then(|| "pss".into()),
            salt_length: "auto".into(),
            prehashed: false,
            is_jws: false,
            version: 0,
        };
        if route != SignatureRoute::Verify {
            options.version = fields.take_number("key_version")?.unwrap_or(0);
        }
        if route != SignatureRoute::Hmac {
            options.padding = fields.take_word("signature_algorithm")?.or(options.padding);
            options.salt_length = fields.take_word("salt_length")?.unwrap_or(options.salt_length);
            options.prehashed = fields.take_bool("prehashed")?.unwrap_or(false);
            options.is_jws = match fields.take_word("marshaling_algorithm")?.as_deref() {
                None | Some("asn1") => false,
                Some("jws") => true,
                Some(_) => return Err(BadField("marshaling_algorithm", "must be asn1 or jws")),
            };
        }
        Ok(options)
    }

    /// Clients send a hash for Ed25519 and a padding for ECDSA too. Vault ignores those, and so does this.
    fn choose_scheme(
        &self,
        algorithm: Algorithm,
        is_mac: bool,
        input_bytes: usize,
    ) -> Result<SignatureScheme, InvalidRequest> {
        let hash = match (algorithm.family(), is_mac) {
            (Family::Hmac(hash), true) => Some(hash),
            (Family::Transit(..) | Family::TransitHmac, true) => Some(HashAlgorithm::Sha256),
            (Family::Transit(..), false) => {
                return Err(BadField("the key", "does not sign: use the path hmac, and verify its field hmac"));
            }
            (Family::Hmac(_) | Family::TransitHmac, false) => {
                return Err(BadField("the key", "is of type hmac: use the path hmac, and verify its field hmac"));
            }
            (_, true) => {
                return Err(BadField(
                    "the key",
                    "must be of type hmac, or an imported AES or ChaCha20 key: other keys have no HMAC key",
                ));
            }
            (_, false) => algorithm.check_purpose(Purpose::Sign).map(|()| algorithm.prehash_algorithm())?,
        };
        if self.prehashed && algorithm.prehash_algorithm().is_none() {
            return Err(BadField("prehashed", "is only for ECDSA and RSA keys: send the data"));
        }
        let Some(own) = hash else { return Ok(SignatureScheme::default()) };
        let (hash, digest_bytes) = self.choose_hash(algorithm, own)?;
        if self.prehashed && input_bytes != digest_bytes {
            return Err(BadField("input", "must be a digest of that hash, in base64, if prehashed is set"));
        }
        Ok(SignatureScheme {
            hash: Some(hash).filter(|_| !is_mac || algorithm.is_transit()),
            padding: self.choose_padding(algorithm, digest_bytes)?,
        })
    }

    /// Also returns the length of a digest, in bytes.
    fn choose_hash(&self, algorithm: Algorithm, own: HashAlgorithm) -> Result<(HashAlgorithm, usize), InvalidRequest> {
        use HashAlgorithm::{Sha256, Sha384, Sha512};
        let takes_all =
            algorithm.has_several_schemes() || algorithm.is_transit() || matches!(algorithm.family(), Family::Ecdsa(_));
        let mut all = [("sha2-256", Sha256, 32), ("sha2-384", Sha384, 48), ("sha2-512", Sha512, 64)].into_iter();
        let found = all.find(|(name, hash, _)| *name == self.hash && (takes_all || *hash == own));
        found.map(|(_, hash, bytes)| (hash, bytes)).ok_or(match (algorithm.family(), own) {
            _ if takes_all => BadField("hash_algorithm", "must be sha2-256, sha2-384 or sha2-512"),
            (Family::Rsa(..), Sha512) => {
                BadField("hash_algorithm", "must be sha2-512 for this key; the type RSA_SIGN_4096 also takes others")
            }
            (Family::Rsa(..), _) => BadField(
                "hash_algorithm",
                "must be sha2-256 for this key; a type such as RSA_SIGN_2048 also takes others",
            ),
            (_, Sha256) => BadField("algorithm", "must be sha2-256 for this key"),
            (_, Sha384) => BadField("algorithm", "must be sha2-384 for this key"),
            (_, Sha512) => BadField("algorithm", "must be sha2-512 for this key"),
        })
    }

    /// 0 is the number of `auto` in Go.
    fn has_automatic_salt(&self) -> bool {
        self.salt_length.eq_ignore_ascii_case("auto") || self.salt_length == "0"
    }

    /// With `auto`, Vault signs with the longest salt. We take the digest's length, which more verifiers accept.
    fn choose_padding(
        &self,
        algorithm: Algorithm,
        digest_bytes: usize,
    ) -> Result<Option<SignaturePadding>, InvalidRequest> {
        let Family::Rsa(own, bits, _) = algorithm.family() else { return Ok(None) };
        let (takes_all, salt) = (algorithm.has_several_schemes(), self.salt_length.to_ascii_lowercase());
        // -1 is the number of `hash` in Go.
        let has_digest_salt = self.has_automatic_salt() || ["hash", "-1", &digest_bytes.to_string()].contains(&&*salt);
        let problem = match (own, self.padding.as_deref()) {
            (RsaScheme::Pss, None | Some("pss")) if has_digest_salt => return Ok(Some(SignaturePadding::Pss)),
            // RFC 8017 §9.1.1.
            (_, None | Some("pss")) if takes_all && salt == (bits / 8 - digest_bytes - 2).to_string() => {
                return Ok(Some(SignaturePadding::PssMaxSalt));
            }
            (RsaScheme::Pss, None | Some("pss")) => return Err(BadField("salt_length", "must be auto or hash")),
            (_, None | Some("pkcs1v15")) if takes_all || own == RsaScheme::Pkcs1 => {
                return Ok(Some(SignaturePadding::Pkcs1));
            }
            _ if takes_all => "must be pss or pkcs1v15",
            (RsaScheme::Pss, _) => {
                "must be pss for this key; for pkcs1v15, create a key of a type such as RSA_SIGN_PKCS1_2048_SHA256, or RSA_SIGN_2048 for both"
            }
            _ => "must be pkcs1v15 for this key; for pss, create a key of a type such as RSA_SIGN_2048",
        };
        Err(BadField("signature_algorithm", problem))
    }
}
