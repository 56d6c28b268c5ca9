//! `claviger inspect`: shows the unencrypted fields of ciphertexts.

use crate::ciphertext::{check_is_ciphertext, unwrap_aws_blob};
use crate::commands::crypt::CIPHERTEXT_BYTES_MAX;
use crate::display::pluralize;
use crate::failure::{EXIT_FAILED, Failure};
use crate::input::InputSource;
use crate::output::{CommandReport, format_table, warn};
use clap::Args;
use claviger_core::crypto::TAG_BYTES;
use claviger_core::keys::ciphertext::{
    Ciphertext, CiphertextHeader, OVERHEAD_BYTES, SEALED_CHUNK_BYTES, STREAM_HEADER_BYTES, StreamHeader, Suite,
};
use claviger_core::name::KeyName;
use serde_json::{Value, json};
use std::path::PathBuf;

pub const EXAMPLES: &str = "\
This command needs no node and no certificate. To see a key's ID, run `claviger key get NAME --output json`. Anyone \
can write any key ID into a file, so only decryption proves that a ciphertext is genuine.

Examples:
  claviger inspect letter.clav
  claviger inspect --output json archive/1.clav archive/2.clav
  claviger inspect --base64 letter.txt";

/// Which ciphertexts.
#[derive(Args)]
pub struct InspectArgs {
    /// Read the ciphertexts as Base64 text.
    #[arg(long)]
    base64: bool,
    /// The ciphertext files. Use `-` for standard input.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
}

/// The unencrypted part of a ciphertext.
struct CiphertextInfo {
    suite: Suite,
    header: CiphertextHeader,
    plaintext_bytes: u64,
    /// The name of the key. Only a CiphertextBlob from the AWS API contains this name.
    key_name: Option<KeyName>,
}

/// Inspects every file, and continues after a file that cannot be read.
pub async fn run(args: InspectArgs) -> Result<CommandReport, Failure> {
    let mut rows = Vec::new();
    let mut all = Vec::new();
    let mut exit = 0;

    for file in &args.files {
        let name = file.display().to_string();
        match inspect_file(file, args.base64).await {
            Ok(info) => {
                all.push(info.to_json(&name));
                rows.push(info.to_row(name));
            }
            Err(failure) => {
                exit = EXIT_FAILED;
                let next = failure.next.map(|next| format!(" ({next})")).unwrap_or_default();
                warn(&format!("{}{next}", failure.message));
                all.push(json!({ "file": name, "error": failure.message }));
            }
        }
    }

    let text =
        if rows.is_empty() { String::new() } else { format_table(&["file", "key id", "version", "plaintext"], &rows) };
    Ok(CommandReport { exit, ..CommandReport::new(json!({ "ciphertexts": all }), text) })
}

async fn inspect_file(file: &std::path::Path, base64: bool) -> Result<CiphertextInfo, Failure> {
    let mut source = InputSource::open(Some(file))?;
    if base64 {
        source = source.decode_base64();
    }

    let mut head = source.read_up_to(CIPHERTEXT_BYTES_MAX + 1).await?;
    let read_bytes = head.len();
    let key_name = unwrap_aws_blob(&mut head);
    check_is_ciphertext(&source.name, &head)?;

    let bad = |what: &str| Failure::new(format!("{}: {what}", source.name));
    let unknown = |_| bad("was made by a newer release, or is damaged");
    if key_name.is_some() || Suite::detect(&head) != Some(Suite::Stream) {
        if read_bytes > CIPHERTEXT_BYTES_MAX {
            return Err(bad("is too long for its kind of ciphertext: the file has extra data after the ciphertext"));
        }
        let header = *Ciphertext::parse(&head).map_err(unknown)?.header();
        return Ok(CiphertextInfo {
            suite: Suite::Message,
            header,
            plaintext_bytes: (head.len() - OVERHEAD_BYTES) as u64,
            key_name,
        });
    }

    let header = *StreamHeader::parse(&head[..STREAM_HEADER_BYTES]).map_err(unknown)?.header();
    let name = source.name.clone();
    let chunks_bytes = source.total_length(head.len()).await? - STREAM_HEADER_BYTES as u64;
    let plaintext_bytes = plaintext_len_of_chunks(chunks_bytes);
    let cut = || Failure::new(format!("{name}: is cut off")).with_next_step("copy the whole file again");
    Ok(CiphertextInfo { suite: Suite::Stream, header, plaintext_bytes: plaintext_bytes.ok_or_else(cut)?, key_name })
}

/// Returns the length of the plaintext in `bytes` bytes of encrypted chunks. Returns None if the last chunk is incomplete.
fn plaintext_len_of_chunks(bytes: u64) -> Option<u64> {
    let tag = TAG_BYTES as u64;
    let chunks = bytes.div_ceil(SEALED_CHUNK_BYTES as u64);
    let rest = bytes % SEALED_CHUNK_BYTES as u64;

    let is_whole = rest == 0 || rest > tag || bytes == tag;
    bytes.checked_sub(chunks * tag).filter(|_| is_whole && chunks > 0)
}

impl CiphertextInfo {
    fn to_row(&self, name: String) -> Vec<String> {
        let CiphertextHeader { key, version, .. } = self.header;
        let blob =
            self.key_name.as_ref().map(|key| format!(", in an AWS CiphertextBlob for {key}")).unwrap_or_default();
        vec![name, key.to_string(), version.to_string(), pluralize(self.plaintext_bytes, "byte") + &blob]
    }

    fn to_json(&self, name: &str) -> Value {
        let CiphertextHeader { key, version, material, .. } = self.header;
        let kind = if self.suite == Suite::Stream { "stream" } else { "message" };
        let mut json = json!({
            "file": name, "kind": kind, "key_id": key.to_string(), "version": version, "material_id": material.to_string(),
            "plaintext_bytes": self.plaintext_bytes,
        });
        if let Some(key) = &self.key_name {
            json["key"] = json!(key.to_string());
        }
        json
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_plaintext_length_excludes_chunk_tags() {
        let chunk = SEALED_CHUNK_BYTES as u64;
        let lengths = [16, 17, chunk, chunk + 17, 2 * chunk].map(plaintext_len_of_chunks);
        assert_eq!(lengths, [Some(0), Some(1), Some(65_536), Some(65_537), Some(131_072)]);
        assert_eq!([0, 15, chunk + 1, chunk + 16].map(plaintext_len_of_chunks), [None; 4], "cut off");
    }
}
