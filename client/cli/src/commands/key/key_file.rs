//! Reads private and public keys from files in the common formats. An error says what the file is, and how to convert
//! it.

use super::der::{self, DerStructure};
use super::jwk::Jwk;
use super::openssh;
use super::secret_file::{self, SecretFormat};
use crate::display;
use crate::failure::Failure;
use crate::files;
use crate::text_encoding::{self, WipedBytes};
use claviger_core::algorithm::{Algorithm, Family, Purpose};
use claviger_core::crypto::key_encoding;
use claviger_core::crypto::key_wrap::WrapRecipient;
use claviger_core::crypto::private::PrivateKey;
use claviger_core::secret::SecretBytes;
use std::path::Path;
use zeroize::Zeroizing;

pub(super) const FILE_BYTES_MAX: usize = 64 << 10;
const PRIVATE: &str = "PRIVATE KEY";
const PUBLIC: &str = "PUBLIC KEY";

/// Returns the key to import, in the form that nodes accept. Also validates the key locally, so that the error can name the file.
pub fn read_key_to_import(
    path: &Path,
    algorithm: Algorithm,
    format: Option<SecretFormat>,
) -> Result<SecretBytes, Failure> {
    let content = files::read_file_up_to(path, FILE_BYTES_MAX)?;
    match algorithm.family() {
        Family::Aes | Family::Hmac(_) => secret_file::parse_secret_key(&content, algorithm, format),
        _ => parse_private_key(&content, algorithm, format.is_some()),
    }
    .map_err(|failure| with_file_name(path, failure))
}

/// Reads the SubjectPublicKeyInfo of the RSA key under which exported keys will be wrapped.
pub fn read_rsa_key_of_export_recipient(path: &Path) -> Result<Vec<u8>, Failure> {
    let key = read_public_key(path)?;
    match (WrapRecipient::parse(&key), der::describe_key(&key)) {
        (Ok(_), _) => Ok(key),
        (Err(reason), Some(what)) if reason.starts_with("must") => {
            Err(files::file_error(path, format!("holds {what}, but {reason}")))
        }
        (Err(reason), _) => Err(files::file_error(path, reason)),
    }
}

/// Reads a public key file. Returns a SubjectPublicKeyInfo, or raw bytes if the file holds a curve point or a KEM encapsulation.
pub fn read_public_key(path: &Path) -> Result<Vec<u8>, Failure> {
    parse_public_key(&files::read_file_up_to(path, FILE_BYTES_MAX)?).map_err(|failure| with_file_name(path, failure))
}

fn with_file_name(path: &Path, failure: Failure) -> Failure {
    Failure { next: failure.next, ..files::file_error(path, failure.message) }
}

/// Parses a private key. If `may_be_bare` is true, also accepts raw bytes, which are read as the key's seed or scalar.
pub(super) fn parse_private_key(
    content: &[u8],
    algorithm: Algorithm,
    may_be_bare: bool,
) -> Result<SecretBytes, Failure> {
    let bytes = match strip_text_encoding(content, PRIVATE)? {
        KeyFileContent::Json(text) => Jwk::parse(&text)?.to_private_key_der()?,
        KeyFileContent::Bytes(bytes) if bytes.starts_with(openssh::MAGIC) => openssh::to_pkcs8(&bytes)?,
        KeyFileContent::Bytes(bytes) => bytes,
    };
    if algorithm == Algorithm::EcSignEd25519
        && let Some(key) = parse_ed25519_pair(&bytes)
    {
        return Ok(key);
    }

    let key = SecretBytes::from_vec(der::unwrap_rsa_pss_key(&bytes, algorithm)?.to_vec());
    let Err(reason) = key_encoding::decode(algorithm, &key) else { return Ok(key) };
    Err(match der::detect_structure(&bytes) {
        DerStructure::PrivateKey => explain_algorithm_mismatch(&key, algorithm, reason),
        DerStructure::PublicKey | DerStructure::RsaPublicKey => Failure::new("holds a public key, not a private key"),
        DerStructure::Certificate => Failure::new("holds a certificate, not a private key"),
        DerStructure::Encrypted => passphrase_error(),
        DerStructure::Pkcs12 => Failure::new("is a PKCS #12 file").with_next_step(
            "give it as <(openssl pkcs12 -in FILE -nocerts -nodes), which writes no file; old files need -legacy too",
        ),
        DerStructure::JavaKeyStore => java_key_store_error(),
        DerStructure::Unknown if algorithm == Algorithm::EcSignEd25519 && bytes.len() == 64 => {
            Failure::new("holds 64 bytes, but they are not an Ed25519 seed followed by its public key")
        }
        DerStructure::Unknown => {
            let bare = key_encoding::encode(algorithm, &key).filter(|der| key_encoding::decode(algorithm, der).is_ok());
            let found = format!("holds {} bytes that are not a whole private key in PEM, DER or JWK", bytes.len());
            match bare {
                Some(der) if may_be_bare => return Ok(der),
                // A raw public key looks the same as a raw private key, so the user must confirm with --format that the key is private.
                Some(_) => Failure::new(found).with_next_step(
                    "if these bytes are the bare private key, add --format raw, --format hex or --format base64",
                ),
                None => Failure::new(found),
            }
        }
    })
}

/// Parses an Ed25519 seed followed by its public key, as Go and OpenBao store them. This form needs no --format, because it is accepted
/// only if the public key matches the seed.
fn parse_ed25519_pair(bytes: &[u8]) -> Option<SecretBytes> {
    let (seed, public) = bytes.split_first_chunk::<32>()?;
    let key = PrivateKey::parse(Algorithm::EcSignEd25519, &SecretBytes::from_vec(seed.to_vec()))?;
    (public.len() == 32 && key.public_key().ends_with(public)).then(|| key_encoding::ed25519_seed_to_pkcs8(seed))
}

/// Builds the error for a private key that `algorithm` refuses because of `cause`.
fn explain_algorithm_mismatch(key: &SecretBytes, algorithm: Algorithm, cause: &str) -> Failure {
    let name = |algorithm: &Algorithm| display::algorithm_label(*algorithm as i32);
    // Suggest only asymmetric algorithms: HMAC would accept the bytes of any short file.
    let fits = |other: &&Algorithm| {
        other.check_purpose(Purpose::PublicKey).is_ok() && key_encoding::decode(**other, key).is_ok()
    };
    let fitting: Vec<_> = Algorithm::ALL.iter().filter(fits).map(name).collect();
    let what = der::describe_key(key.expose());
    if fitting.is_empty() {
        let reason = der::unsupported_reason(key.expose()).unwrap_or(cause);
        return Failure::new(what.map_or(reason.into(), |what| format!("{reason} (it is {what})")));
    }
    Failure::new(format!("holds {}, which does not fit {}", what.as_deref().unwrap_or("a key"), name(&algorithm)))
        .with_next_step(format!("give --algorithm {}", fitting.join(" or ")))
}

fn parse_public_key(content: &[u8]) -> Result<Vec<u8>, Failure> {
    let bytes = match strip_text_encoding(content, PUBLIC)? {
        KeyFileContent::Json(text) => return Jwk::parse(&text)?.to_public_key_bytes(),
        KeyFileContent::Bytes(bytes) => bytes,
    };
    let damaged = || Failure::new("is damaged: its public key cannot be read");
    match der::detect_structure(&bytes) {
        DerStructure::PublicKey | DerStructure::Unknown => Ok(bytes.to_vec()),
        DerStructure::RsaPublicKey => der::rsa_public_key_info(&bytes).ok_or_else(damaged),
        DerStructure::Certificate => der::public_key_of_certificate(&bytes).ok_or_else(damaged),
        DerStructure::PrivateKey | DerStructure::Encrypted => Err(expected_public_key_error()),
        DerStructure::Pkcs12 => Err(Failure::new("is a PKCS #12 file")
            .with_next_step("give it as <(openssl pkcs12 -in FILE -nokeys -clcerts); old files need -legacy too")),
        DerStructure::JavaKeyStore => Err(java_key_store_error()),
    }
}

enum KeyFileContent {
    Bytes(WipedBytes),
    Json(Zeroizing<String>),
}

/// Decodes a key that is encoded as PEM, Base64 or hex. For PEM, uses the block whose label ends with `wanted`.
fn strip_text_encoding(content: &[u8], wanted: &str) -> Result<KeyFileContent, Failure> {
    let text = text_encoding::keep_only_ascii_chars(content);
    let start = text.trim_start();
    if text.contains("-----BEGIN ") {
        return decode_pem_block(&text, wanted).map(KeyFileContent::Bytes);
    }

    if start.starts_with('{') && serde_json::from_str::<serde::de::IgnoredAny>(&text).is_ok() {
        return Ok(KeyFileContent::Json(text));
    }

    if ["ssh-rsa ", "ssh-ed25519 ", "ecdsa-sha2-", "---- BEGIN SSH2 PUBLIC"].iter().any(|ssh| start.starts_with(ssh)) {
        return Err(Failure::new("is an OpenSSH public key").with_next_step(match wanted {
            PRIVATE => "name the private key: the file without .pub",
            _ if start.starts_with("ssh-ed25519") => {
                "name another key, because an Ed25519 public key can only verify signatures"
            }
            _ if start.starts_with('-') => "give it as <(ssh-keygen -e -m PKCS8 -f <(ssh-keygen -i -f FILE))",
            _ => "give it as <(ssh-keygen -e -m PKCS8 -f FILE)",
        }));
    }
    if start.starts_with("PuTTY-User-Key-File") {
        return Err(Failure::new("is a PuTTY key file").with_next_step("export it from PuTTYgen as an OpenSSH key"));
    }
    if content.is_empty() {
        return Err(Failure::new("is empty"));
    }

    match text_encoding::to_text_if_ascii(content).map(|text| text_encoding::from_hex_or_base64(&text)) {
        None => Ok(KeyFileContent::Bytes(Zeroizing::new(content.to_vec()))),
        // A Kubernetes Secret holds Base64-encoded PEM, so the decoded text may need decoding again.
        Some(Some(inner)) => strip_text_encoding(&inner, wanted),
        Some(None) => Err(Failure::new("is text, but not PEM, a JWK, Base64 or hexadecimal, or it is cut off")),
    }
}

/// Decodes the single PEM block whose label ends with `wanted`. A certificate is accepted in place of a public key.
///
/// This does not use the `pem` crate, which leaves copies of the key in memory. That crate also cannot read line breaks that are written
/// as `\n`, as they are in JSON or in a variable.
fn decode_pem_block(text: &str, wanted: &str) -> Result<WipedBytes, Failure> {
    const LABEL_BYTES_MAX: usize = 40;

    // Errors print the label. If the first line is damaged, the label could extend into the key, so accept only plausible labels.
    let is_named = |(label, _): &(&str, &str)| {
        label.len() <= LABEL_BYTES_MAX
            && label.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || b" #.-".contains(&byte))
    };
    let blocks: Vec<_> =
        text.split("-----BEGIN ").skip(1).filter_map(|block| block.split_once("-----")).filter(is_named).collect();
    let labelled = |end: &str| blocks.iter().filter(|(label, _)| label.ends_with(end)).collect::<Vec<_>>();

    let mut found = labelled(wanted);
    if found.is_empty() && wanted == PUBLIC {
        found = labelled("CERTIFICATE");
    }

    let damaged = || Failure::new("is damaged or cut off: it is not valid PEM");
    let (label, rest) = match (&found[..], blocks.first()) {
        ([one], _) => **one,
        ([], _) if !labelled(PRIVATE).is_empty() => return Err(expected_public_key_error()),
        ([], Some((label, _))) => {
            return Err(Failure::new(format!("holds a {label}, not a {wanted} in PEM")));
        }
        ([], None) => return Err(damaged()),
        ([(label, _), ..], _) => {
            return Err(Failure::new(format!("has {} PEM blocks with a {label}, and must have one", found.len())));
        }
    };

    let (body, _) = rest.split_once("-----END ").ok_or_else(damaged)?;
    if label == "ENCRYPTED PRIVATE KEY" || body.contains(",ENCRYPTED") {
        return Err(passphrase_error());
    }
    if label.starts_with("ENCRYPTED") {
        return Err(Failure::new(format!("holds an {label}, which only the tool that made it can open")));
    }

    let lines = body.lines().flat_map(|line| line.split("\\n")).map(|line| line.trim_end_matches("\\r"));
    let mut letters = Zeroizing::new(String::with_capacity(body.len()));
    // Skip the PEM headers, which are the lines with a colon. Drop backslashes, because JSON may write `/` as `\/`.
    letters.extend(lines.filter(|line| !line.contains(':')).flat_map(|line| line.split('\\')));
    text_encoding::from_base64(&letters).ok_or_else(damaged)
}

fn passphrase_error() -> Failure {
    Failure::new("is encrypted with a passphrase")
        .with_next_step("give it as <(openssl pkey -in FILE), which writes no file")
}

fn expected_public_key_error() -> Failure {
    Failure::new("holds a private key, not a public key").with_next_step("ask the owner of the key for its public key")
}

fn java_key_store_error() -> Failure {
    Failure::new("is a Java key store").with_next_step(
        "convert it to PKCS #12 first: `keytool -importkeystore -srckeystore FILE -destkeystore key.p12 -deststoretype PKCS12`",
    )
}

#[cfg(test)]
mod tests;
