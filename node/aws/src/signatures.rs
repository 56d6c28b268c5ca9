//! Sign, Verify, GenerateMac and VerifyMac. `usage` says whether a call is about a signature or a MAC.

use crate::fields::{CIPHERTEXT_BYTES_MAX, PLAINTEXT_BYTES_MAX, RequestFields, describe_undecoded_value};
use crate::key_id::{CallScope, KeyArn, KeyId};
use crate::key_spec::{KeyUsage, ONLY_VERSION, parse_signature_scheme, run_if_key_fits};
use crate::reply::{ErrorCode, Refusal};
use claviger_core::crypto::private::SignInput;
use claviger_server::service::{SignRequest, SignVersionRequest};
use claviger_server::{SignatureEncoding, VersionedSignature, call};
use data_encoding::BASE64;

pub async fn sign(scope: &CallScope<'_>, fields: RequestFields, usage: KeyUsage) -> Result<String, Refusal> {
    let (arn, algorithm, sign) = parse_sign_request(scope, fields, usage).await?;
    let req = SignVersionRequest { sign, version: ONLY_VERSION, format: SignatureEncoding::Der };
    let (signed, _) = call!(scope.session, SignVersion, |service, ctx| {
        run_if_key_fits(service, ctx, &arn.name, usage, &algorithm, service.sign_version(ctx, req)).await
    })?;

    let field = signature_field(usage);
    let value = BASE64.encode(&signed.signature);
    Ok(format!(r#"{{"{field}":"{value}","KeyId":"{arn}","{}":"{algorithm}"}}"#, usage.algorithm_field()))
}

/// Reports a bad signature as an error, never as `false`, because AWS clients do not check the result field.
pub async fn verify(scope: &CallScope<'_>, mut fields: RequestFields, usage: KeyUsage) -> Result<String, Refusal> {
    let field = signature_field(usage);
    let signature = fields.take_required_bytes(field, CIPHERTEXT_BYTES_MAX)?;
    let undecoded = describe_undecoded_value(field, &signature);
    let (arn, algorithm, req) = parse_sign_request(scope, fields, usage).await?;

    let verified = call!(scope.session, Verify, |service, ctx| {
        let work = service.verify(ctx, req, VersionedSignature { signature, version: ONLY_VERSION });
        run_if_key_fits(service, ctx, &arn.name, usage, &algorithm, work).await
    });

    match verified.map_err(Refusal::from) {
        Ok(_) => Ok(format!(r#"{{"{field}Valid":true,"KeyId":"{arn}","{}":"{algorithm}"}}"#, usage.algorithm_field())),
        Err(Refusal { code: code @ ErrorCode::KMSInvalidSignatureException, message, outcome }) => {
            let code = if usage == KeyUsage::Mac { ErrorCode::KMSInvalidMacException } else { code };
            Err(Refusal { code, message: undecoded.unwrap_or(message), outcome })
        }
        Err(refusal) => Err(refusal),
    }
}

fn signature_field(usage: KeyUsage) -> &'static str {
    if usage == KeyUsage::Mac { "Mac" } else { "Signature" }
}

/// Returns the parsed request, together with the key and the algorithm that the caller expects.
async fn parse_sign_request(
    scope: &CallScope<'_>,
    mut fields: RequestFields,
    usage: KeyUsage,
) -> Result<(KeyArn, String, SignRequest), Refusal> {
    let key = KeyId::take(&mut fields, "KeyId")?;
    let algorithm = fields.take_required_text(usage.algorithm_field())?;
    let message = fields.take_required_bytes("Message", PLAINTEXT_BYTES_MAX)?;
    let message_type = if usage == KeyUsage::Sign { fields.take_text("MessageType")? } else { None };
    let input = match message_type.as_deref() {
        None | Some("RAW") => SignInput::Data(message),
        Some("DIGEST") => SignInput::Digest(message),
        Some(_) => return Err(Refusal::invalid_field("MessageType", "must be RAW or DIGEST")),
    };
    fields.refuse_remaining()?;

    let arn = scope.resolve(key).await?;
    let req = SignRequest { name: arn.name.clone(), input, scheme: parse_signature_scheme(&algorithm), read: arn.read };
    Ok((arn, algorithm, req))
}
