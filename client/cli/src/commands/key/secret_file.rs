//! Reads an AES or HMAC key from a file. Any 32 bytes are a valid key, so a wrong guess about the encoding could go unnoticed. Text is
//! therefore accepted only if the user names its encoding.

use super::jwk::Jwk;
use crate::failure::Failure;
use crate::text_encoding;
use clap::ValueEnum;
use claviger_core::algorithm::Algorithm;
use claviger_core::crypto::key_encoding;
use claviger_core::secret::SecretBytes;
use zeroize::Zeroizing;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SecretFormat {
    /// Hexadecimal digits.
    Hex,
    /// Base64 or Base64url.
    Base64,
    /// Every byte of the file, including line endings.
    Raw,
}

/// Parses an AES or HMAC key. The error messages have no subject, because the caller puts the file name in front of them.
pub fn parse_secret_key(
    content: &[u8],
    algorithm: Algorithm,
    format: Option<SecretFormat>,
) -> Result<SecretBytes, Failure> {
    let letters = text_encoding::to_text_if_ascii(content);
    let ascii = text_encoding::keep_only_ascii_chars(content);
    let wrong = |what: &str| Failure::new(format!("is not in {what}"));

    let (bytes, how) = match (format, Jwk::parse(&ascii)) {
        (Some(SecretFormat::Hex), _) => (
            letters.and_then(|text| text_encoding::from_hex(&text)).ok_or_else(|| wrong("hexadecimal"))?,
            " in hexadecimal",
        ),
        (Some(SecretFormat::Base64), _) => {
            (letters.and_then(|text| text_encoding::from_base64(&text)).ok_or_else(|| wrong("Base64"))?, " in Base64")
        }
        (None, Ok(jwk)) => (jwk.symmetric_key_bytes()?, " in a JWK"),
        (None, Err(not_one_jwk)) if letters.is_some() && ascii.contains("\"kty\"") => return Err(not_one_jwk),
        (None, _) if ascii.contains("-----BEGIN ") => {
            return Err(
                Failure::new("is in PEM, which does not hold AES or HMAC keys").with_next_step("check --algorithm")
            );
        }
        (None, _) if letters.is_some() => {
            return Err(Failure::new("holds text, which could be either an encoded key or the key itself").with_next_step(
                "say how to read it: --format hex or --format base64; or --format raw, if the text itself is the key, with its line end",
            ));
        }
        (None | Some(SecretFormat::Raw), _) => {
            (Zeroizing::new(content.to_vec()), if content.ends_with(b"\n") { " with its line end" } else { "" })
        }
    };

    let key = SecretBytes::from_vec(bytes.to_vec());
    key_encoding::decode(algorithm, &key)
        .map_err(|reason| Failure::new(format!("holds {} bytes{how}, but {reason}", bytes.len())))?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use data_encoding::{BASE64, BASE64URL_NOPAD};

    fn parse_hmac_key(bytes: &[u8], format: Option<SecretFormat>) -> Option<Vec<u8>> {
        parse_secret_key(bytes, Algorithm::HmacSha256, format).ok().map(SecretBytes::expose_owned)
    }

    #[test]
    fn refuses_text_however_it_was_saved_unless_its_format_is_named() {
        let key: Vec<u8> = (224..=255).collect();
        assert_eq!(parse_hmac_key(&key, None), Some(key.clone()));
        let texts = [
            (hex::encode_upper(&key), SecretFormat::Hex),
            (BASE64.encode(&key), SecretFormat::Base64),
            (BASE64URL_NOPAD.encode(&key), SecretFormat::Base64),
        ];
        for (text, format) in texts {
            for saved in text_encoding::as_saved_by_each_editor(&text) {
                assert_eq!(parse_hmac_key(&saved, None), None);
                assert_eq!(parse_hmac_key(&saved, Some(format)), Some(key.clone()));
                assert_eq!(parse_hmac_key(&saved, Some(SecretFormat::Raw)), (saved.len() <= 128).then_some(saved));
            }
        }
        assert_eq!(parse_hmac_key(&key, Some(SecretFormat::Hex)), None);
        let jwk = format!(r#"{{"kty": "oct", "k": "{}"}}"#, BASE64URL_NOPAD.encode(&key));
        assert_eq!(parse_hmac_key(jwk.as_bytes(), None), Some(key));
    }

    #[test]
    fn wrong_length_error_names_the_length_that_was_read() {
        let error_message =
            |bytes: &[u8], format| parse_secret_key(bytes, Algorithm::Aes256Gcm, format).err().unwrap().message;
        assert!(error_message(&[b'a'; 32], Some(SecretFormat::Hex)).starts_with("holds 16 bytes in hexadecimal, but"));
        assert!(
            error_message(&[&[200; 32][..], b"\n"].concat(), None).starts_with("holds 33 bytes with its line end, but")
        );
    }
}
