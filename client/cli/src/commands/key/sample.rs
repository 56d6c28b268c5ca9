//! The `--sample` option of `key import` and `key attach`. It is used to bring back an AES key that was lost in a recovery.

use crate::ciphertext::{check_is_ciphertext, is_base64_ciphertext, unwrap_aws_blob};
use crate::failure::Failure;
use crate::input::InputSource;
use crate::pairs::parse_name_value_pair;
use clap::Args;
use claviger_core::algorithm::Algorithm;
use claviger_core::keys::ciphertext::{CiphertextSample, EncryptionContext};
use std::path::{Path, PathBuf};

/// Enough bytes for a header, even if the header follows the key's name in an AWS CiphertextBlob.
const HEAD_BYTES: usize = 4_096;
/// Transit writes `vault:vN:` before the Base64 text.
const TRANSIT_PREFIX: &[u8] = b"vault:v";

#[derive(Args)]
pub struct SampleArgs {
    /// A ciphertext of a lost AES key version, as bytes or in Base64. The version gets that ciphertext's IDs and number. The command
    /// changes nothing unless the key has made the ciphertext.
    #[arg(long, value_name = "FILE", conflicts_with = "version")]
    sample: Option<PathBuf>,
    /// A pair of the sample's encryption context. Needed only if the sample is a large file.
    #[arg(long = "context", value_name = "NAME=VALUE", requires = "sample", value_parser = parse_name_value_pair)]
    context: Vec<(String, String)>,
}

impl SampleArgs {
    /// Reads the sample ciphertext and encodes it for the API. Returns None if `--sample` was not given.
    pub async fn read(&self, algorithm: Algorithm) -> Result<Option<Vec<u8>>, Failure> {
        let Some(path) = &self.sample else { return Ok(None) };
        if algorithm != Algorithm::Aes256Gcm {
            return Err(Failure::new("--sample is only for aes_256_gcm")
                .with_next_step("give the lost version its old number with --version"));
        }

        let context = EncryptionContext::new(&self.context).map_err(|error| Failure::new(error.message()))?;
        let head = read_ciphertext_start(path).await?;
        let sample = CiphertextSample::encode(&head, &context)
            .map_err(|_| Failure::new(format!("{}: was made by a newer release, or is damaged", path.display())))?;
        Ok(Some(sample))
    }
}

async fn read_ciphertext_start(path: &Path) -> Result<Vec<u8>, Failure> {
    let mut source = InputSource::open(Some(path))?;
    let mut head = source.read_up_to(HEAD_BYTES).await?.to_vec();

    if head.starts_with(TRANSIT_PREFIX)
        && let Some(text) = head.splitn(3, |byte| *byte == b':').nth(2).filter(|text| is_base64_ciphertext(text))
    {
        head = text.to_vec();
    }
    if is_base64_ciphertext(&head) {
        head = decode_base64_start(&head);
    }

    unwrap_aws_blob(&mut head);
    check_is_ciphertext(&source.name, &head)?;
    Ok(head)
}

/// Decodes the start of a Base64 text. `text` may be truncated anywhere, so only whole groups of four characters are decoded.
fn decode_base64_start(text: &[u8]) -> Vec<u8> {
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=".contains(byte);
    let from_url_alphabet = |byte: &u8| match byte {
        b'-' => b'+',
        b'_' => b'/',
        other => *other,
    };

    let mut digits = Vec::from_iter(text.iter().map(from_url_alphabet).filter(is_digit));
    digits.truncate(digits.len() / 4 * 4);

    data_encoding::BASE64.decode(&digits).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_base64_alphabets_are_read_across_lines() {
        for text in ["+/+/\r\nAAAA\r\nAA", "-_-_AAAAA"] {
            assert_eq!(decode_base64_start(text.as_bytes()), [0xfb, 0xff, 0xbf, 0, 0, 0]);
        }
    }
}
