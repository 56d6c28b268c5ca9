//! Fuzz targets: checks that every signature, name of a key, blob, body and form must pass.

use crate::AwsRequest;
use crate::crypto::CiphertextSource;
use crate::fields::{CIPHERTEXT_BYTES_MAX, PLAINTEXT_BYTES_MAX, RequestFields};
use crate::key_id::{ArnLocation, KeyId, KeyOrAlias};
use crate::reply::Refusal;
use crate::sigv4::{SignedRequest, is_region};
use crate::sts::StsRequest;
use claviger_core::credential::LOGIN_MS_MAX;
use claviger_core::keys::aws::{split_blob, wrap_ciphertext};
use claviger_core::time::UnixMs;
use http::{HeaderMap, HeaderName, HeaderValue};

type Target = (&'static str, fn(&[u8]));

pub const TARGETS: &[Target] = &[
    ("aws_authorization", fuzz_authorization),
    ("aws_key_id", fuzz_key_id),
    ("aws_blob", fuzz_blob),
    ("aws_body", fuzz_request_body),
    ("aws_sts_form", fuzz_sts_form),
];

/// 2026-01-01T00:00:00Z, the date of the first seed.
const NOW: UnixMs = UnixMs(1_767_225_600_000);

/// One for each target, in their order.
pub fn seeds() -> Vec<Vec<u8>> {
    let head = format!(
        "host:node\nx-amz-date:20260101T000000Z\nx-amz-target:TrentService.Encrypt\nauthorization:AWS4-HMAC-SHA256 \
         Credential=CLAV/20260101/here/kms/aws4_request, SignedHeaders=host;x-amz-date;x-amz-target, Signature={}",
        "0f".repeat(32)
    );
    vec![
        head.into_bytes(),
        b"arn:aws:kms:eu-west-1:123456789012:alias/orders".to_vec(),
        wrap_ciphertext(&"tenants/acme/keys/orders".parse().expect("a constant name"), b"CLAV"),
        br#"{"KeyId": "a", "Plaintext": "YQ==", "CiphertextBlob": "YQ==", "EncryptionContext": {"a": ""}, "Limit": 7,
            "Tags": [{"TagKey": "a", "TagValue": ""}], "Marker": "AAE=", "DryRun": false}"#
            .to_vec(),
        b"Action=AssumeRoleWithWebIdentity&WebIdentityToken=a.b.c%0A&DurationSeconds=7200&PolicyArns=".to_vec(),
    ]
}

/// Also checks that a refusal is one short line.
fn accepted<T>(result: Result<T, Refusal>) -> Option<T> {
    let is_plain = |message: &str| message.len() < 300 && message.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    result.inspect_err(|refusal| assert!(is_plain(&refusal.message))).ok()
}

/// One header a line. None if the signature is refused.
fn region_of_signature(head: &[u8]) -> Option<String> {
    let parse_header = |line: &[u8]| {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        Some((HeaderName::from_bytes(name).ok()?, HeaderValue::from_bytes(&value[1..]).ok()?))
    };
    // The HTTP server takes no more.
    let headers: HeaderMap = head.split(|byte| *byte == b'\n').filter_map(parse_header).take(100).collect();
    let request = AwsRequest { method: "POST", path: "/", query: "", headers: &headers, body: b"{}" };
    accepted(SignedRequest::parse(&request, "kms", NOW)).map(|signed| signed.region.into())
}

fn fuzz_authorization(bytes: &[u8]) {
    let Some(region) = region_of_signature(bytes) else { return };
    let text = String::from_utf8_lossy(bytes);
    assert!(is_region(&region) && text.contains(&format!("/{region}/kms/aws4_request")));
    assert!(text.contains("/20260101/") || text.contains("/20251231/"));
}

fn fuzz_key_id(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let Some(KeyId { key, location }) = accepted(KeyId::parse("KeyId", &text)) else { return };
    let key = match key {
        KeyOrAlias::Key(key) => key.to_string(),
        KeyOrAlias::Alias(alias) => alias.to_string(),
    };
    let prefixes = match location {
        Some(ArnLocation { partition, region, account }) => {
            ["key/", "alias/"].map(|kind| format!("arn:{partition}:kms:{region}:{account}:{kind}"))
        }
        None => ["", "alias/"].map(String::from),
    };
    assert!(prefixes.iter().any(|prefix| text == format!("{prefix}{key}")));
    // Answers repeat it without escaping.
    assert_eq!(serde_json::Value::from(&*text).to_string(), format!("\"{text}\""));
}

fn fuzz_blob(bytes: &[u8]) {
    assert!(split_blob(bytes).is_none_or(|(name, ciphertext)| wrap_ciphertext(&name, ciphertext) == bytes));
}

fn fuzz_request_body(bytes: &[u8]) {
    let Some(mut fields) = accepted(RequestFields::parse(bytes)) else { return };
    let source = accepted(CiphertextSource::take(&mut fields, "KeyId", "EncryptionAlgorithm"));
    assert!(source.is_none_or(|source| source.ciphertext.len() <= CIPHERTEXT_BYTES_MAX));
    let plaintext = accepted(fields.take_required_bytes("Plaintext", PLAINTEXT_BYTES_MAX));
    assert!(plaintext.is_none_or(|plaintext| (1..=PLAINTEXT_BYTES_MAX).contains(&plaintext.len())));
    assert!(accepted(fields.take_number("Limit", 1..=9)).flatten().is_none_or(|limit| (1..=9).contains(&limit)));
    accepted(fields.take_context("EncryptionContext"));
    accepted(crate::tags::take_tags(&mut fields));
    accepted(crate::pages::PageRequest::take(&mut fields, 1).and_then(|page| page.cut("Keys", [1.into(), 2.into()])));
    accepted(fields.refuse_remaining());
}

fn fuzz_sts_form(bytes: &[u8]) {
    if let Some(StsRequest::AssumeRoleWithWebIdentity { lifetime_ms, .. }) = accepted(StsRequest::parse(bytes)) {
        assert!(lifetime_ms.is_none_or(|ms| (900_000..=LOGIN_MS_MAX).contains(&ms)));
        assert!(form_urlencoded::parse(bytes).all(|(name, value)| !name.starts_with("Policy") || value.is_empty()));
    }
}

#[test]
fn fuzz_targets_pass_on_seeds_and_mutants() {
    let [head, key_id, blob, body, form] = <[Vec<u8>; 5]>::try_from(seeds()).unwrap();
    assert_eq!(region_of_signature(&head).as_deref(), Some("here"));
    assert!(KeyId::parse("KeyId", str::from_utf8(&key_id).unwrap()).is_ok() && split_blob(&blob).is_some());
    assert!(RequestFields::parse(&body).is_ok() && StsRequest::parse(&form).is_ok());
    for (target, seed) in TARGETS.iter().zip(seeds()) {
        claviger_fuzz::run_targets_on_seeds_and_mutations(&[*target], &[seed], 10_000);
    }
}
