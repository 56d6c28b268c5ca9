//! Reads signatures and digests in the formats that other tools write. If the input does not fit, the error names the expected
//! format.

use crate::display;
use crate::failure::Failure;
use crate::files;
use crate::text_encoding;
use claviger_core::algorithm::{Algorithm, Family, HashAlgorithm, MlDsaSet};
use claviger_core::crypto::jose;
use serde_json::Value;
use std::path::Path;

/// The maximum size of a signature file. The longest signature has 4,627 bytes, and takes six times as many as space-separated hex in
/// UTF-16.
pub const FILE_BYTES_MAX: usize = 64 << 10;

/// The places where the JSON output of Claviger, Google, AWS or Vault holds the signature.
const JSON_POINTERS: [&str; 6] = ["/signature", "/mac", "/Signature", "/Mac", "/data/signature", "/data/hmac"];

#[derive(Debug, PartialEq, Eq)]
pub struct ParsedSignature {
    /// The signature in the form that nodes accept.
    pub bytes: Vec<u8>,
    /// The key version. Only the JSON output of `claviger sign` includes it.
    pub version: Option<u32>,
}

/// Finds a signature of `algorithm` in the content of the file `path`.
pub fn parse_signature(path: &Path, content: &[u8], algorithm: Algorithm) -> Result<ParsedSignature, Failure> {
    let whole = text_encoding::keep_only_ascii_chars(content);
    let is_text = text_encoding::to_text_if_ascii(content).is_some();
    if !is_text {
        // A script may have added a line end.
        let raw = [Some(content), content.strip_suffix(b"\n"), content.strip_suffix(b"\r\n")];
        if let Some(bytes) = raw.into_iter().flatten().find_map(|raw| normalize_der_or_jws_signature(algorithm, raw)) {
            return Ok(ParsedSignature { bytes, version: None });
        }
    }

    let json: Value = serde_json::from_str(&whole).unwrap_or_default();
    let text = JSON_POINTERS.iter().find_map(|at| json.pointer(at)?.as_str()).unwrap_or(&whole).trim();
    // The value may be preceded by a label (`sha256=`, `vault:v1:`, `SHA2-256(FILE)= `), or followed by a file name.
    let pieces = [Some(text), text.trim_end_matches(['=', '"']).rsplit(['=', ':']).next(), text.split(' ').next()];
    let values: Vec<_> = pieces.into_iter().flatten().filter_map(text_encoding::from_hex_or_base64).collect();
    if let Some(bytes) = values.iter().find_map(|value| normalize_der_or_jws_signature(algorithm, value)) {
        return Ok(ParsedSignature {
            bytes,
            version: json["version"].as_u64().and_then(|number| number.try_into().ok()),
        });
    }

    if text.starts_with("eyJ") && text.split('.').count() == 3 {
        return Err(files::file_error(path, "is a whole JWT, not only its signature in Base64url").with_next_step(
            "give --signature <(cut -d. -f3 FILE), and as the data <(cut -d. -f1,2 FILE | tr -d '\\n')",
        ));
    }
    let found = match values.first() {
        _ if content.is_empty() => "is empty".into(),
        _ if !is_text => format!("has {} bytes", content.len()),
        _ if text.starts_with("-----BEGIN ") => "is ASCII-armored, like an OpenPGP, SSH or CMS signature".into(),
        Some(value) => format!("is text that decodes to {} bytes", value.len()),
        None => "is text in an unknown form".into(),
    };
    let der =
        if matches!(algorithm.family(), Family::Ecdsa(_)) { " (r and s together), or is DER-encoded" } else { "" };
    let name = display::algorithm_label(algorithm as i32);
    let length = signature_len(algorithm);
    Err(files::file_error(path, format!("{found}, but a signature of {name} has {length} bytes{der}")).with_next_step(
        "check --key, and give the whole signature in one of these forms: bytes, hexadecimal, Base64, or the JSON of `claviger sign`",
    ))
}

/// Returns None if `bytes` cannot be a signature of this algorithm.
fn normalize_der_or_jws_signature(algorithm: Algorithm, bytes: &[u8]) -> Option<Vec<u8>> {
    if algorithm.is_transit() {
        let hashes = [HashAlgorithm::Sha256, HashAlgorithm::Sha384, HashAlgorithm::Sha512];
        return hashes.map(digest_len).contains(&bytes.len()).then(|| bytes.to_vec());
    }

    let fits = jose::signature_to_jws(algorithm, bytes).is_some_and(|jws| jws.len() == signature_len(algorithm));
    if fits { Some(bytes.to_vec()) } else { jose::signature_from_jws(algorithm, bytes) }
}

/// Returns the signature length in bytes. For ECDSA, this is the combined length of r and s. Returns 0 if the algorithm does not sign.
fn signature_len(algorithm: Algorithm) -> usize {
    match algorithm.family() {
        Family::Hmac(hash) => digest_len(hash),
        Family::Transit(..) | Family::TransitHmac => digest_len(HashAlgorithm::Sha256),
        Family::Ed25519 => 64,
        Family::Ecdsa(curve) => 2 * curve.scalar_bytes(),
        // FIPS 204, table 2.
        Family::MlDsa(MlDsaSet::Set44) => 2_420,
        Family::MlDsa(MlDsaSet::Set65) => 3_309,
        Family::MlDsa(MlDsaSet::Set87) => 4_627,
        Family::Rsa(_, bits, _) => bits / 8,
        Family::Aes | Family::MlKem768 | Family::MlKem1024 | Family::XWing | Family::X25519 | Family::Ecdh(_) => 0,
    }
}

pub fn digest_len(hash: HashAlgorithm) -> usize {
    hash.start_incremental_hash().algorithm().output_len()
}

/// Returns the name that `openssl` uses for the hash.
pub fn hash_name(hash: HashAlgorithm) -> String {
    format!("sha{}", 8 * digest_len(hash))
}

/// Parses a hex or Base64 digest. It may stand alone, follow `sha256:`, or be in an output line of `sha256sum` or `openssl dgst`.
pub fn parse_digest(line: &str) -> Option<Vec<u8>> {
    let line = Some(line.trim()).filter(|line| line.lines().count() == 1)?;

    // A file name can contain any text, so use the beginning of the line to decide where the digest is.
    let is_labelled = line.split_once('(').is_some_and(|(label, _)| label.starts_with("SHA") && label.len() <= 16);
    let word = if is_labelled { line.rsplit_once("= ")?.1 } else { line.trim_start_matches('\\').split(' ').next()? };
    let word = word.split_once(':').filter(|(label, _)| label.starts_with("sha")).map_or(word, |(_, digest)| digest);
    text_encoding::from_hex_or_base64(word).map(|digest| digest.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use data_encoding::{BASE64, BASE64URL_NOPAD};

    fn parse(content: &[u8], algorithm: Algorithm) -> Result<ParsedSignature, String> {
        parse_signature(Path::new("sig"), content, algorithm).map_err(|failure| failure.message)
    }

    #[test]
    fn reads_a_signature_in_each_form() {
        let fixed: Vec<u8> = (192..=255).collect();
        let der = jose::signature_from_jws(Algorithm::EcSignP256Sha256, &fixed).unwrap();
        for (algorithm, given, wanted) in [
            (Algorithm::EcSignP256Sha256, &der[..], &der[..]),
            (Algorithm::EcSignP256Sha256, &fixed, &der),
            (Algorithm::EcSignEd25519, &fixed, &fixed),
            (Algorithm::HmacSha256, &fixed[32..], &fixed[32..]),
        ] {
            let (hex, base64) = (hex::encode(given), BASE64.encode(given));
            let texts = [
                hex.to_uppercase(),
                format!("0x{hex}"),
                format!("sha256={hex}"),
                format!("HMAC-SHA2-256(März.txt)= {hex}"),
                format!("{hex} *file"),
                format!("{}\n{}", &base64[..20], &base64[20..]),
                format!("\"{base64}\""),
                BASE64URL_NOPAD.encode(given),
                format!(r#"{{"data": {{"signature": "vault:v7:{base64}"}}}}"#),
            ];
            let raw = [given.to_vec(), [given, b"\n"].concat()];
            for content in texts.iter().flat_map(|text| text_encoding::as_saved_by_each_editor(text)).chain(raw) {
                let wanted = ParsedSignature { bytes: wanted.to_vec(), version: None };
                assert_eq!(parse(&content, algorithm), Ok(wanted), "{}", String::from_utf8_lossy(&content));
            }
            let own = format!(r#"{{"revision": 9, "signature": "{base64}", "version": 2}}"#);
            assert_eq!(
                parse(own.as_bytes(), algorithm),
                Ok(ParsedSignature { bytes: wanted.to_vec(), version: Some(2) })
            );
        }
    }

    #[test]
    fn error_describes_a_file_that_holds_no_signature_of_the_algorithm() {
        for (content, what) in [
            (&b""[..], "is empty"),
            (&[200; 63], "has 63 bytes, but a signature of hmac_sha512 has 64 bytes"),
            (&[b'a'; 64], "is text that decodes to 32 bytes"),
            (b"eyJhbGciOiJIUzUxMiJ9.e30.AAAA\n", "is a whole JWT"),
            (b"-----BEGIN PGP SIGNATURE-----\n\niQ==\n-----END PGP SIGNATURE-----\n", "is ASCII-armored"),
            (b"{}", "unknown form"),
        ] {
            let message = parse(content, Algorithm::HmacSha512).unwrap_err();
            assert!(message.contains(what), "{message}");
        }
    }

    #[test]
    fn reads_one_digest_and_no_list_of_them() {
        let (hex, base64) = (hex::encode([250; 32]), BASE64.encode(&[250; 32]));
        for line in [
            format!("{hex}  a b\n"),
            format!("{hex}  SHA256 (a)= {}", "00".repeat(32)),
            format!("sha256:{hex}"),
            format!("SHA256 (a) = {hex}"),
            base64,
        ] {
            assert_eq!(parse_digest(&line), Some(vec![250; 32]), "{line}");
        }
        assert_eq!(parse_digest(&format!("{hex}  a\n{hex}  b\n")), None);
    }
}
