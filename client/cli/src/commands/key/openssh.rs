//! Reads Ed25519 keys in the OpenSSH format (see `PROTOCOL.key` in OpenSSH). `ssh-keygen` can convert other key types to PKCS #8, but not
//! Ed25519 keys.

use super::der;
use crate::failure::Failure;
use crate::text_encoding::WipedBytes;
use claviger_core::algorithm::Algorithm;
use claviger_core::codec::{Malformed, Reader};

pub const MAGIC: &[u8] = b"openssh-key-v1\0";
const SEED_BYTES: usize = 32;
const CONVERT_HINT: &str =
    "convert a copy, import it, and delete it: `cp FILE FILE.copy && ssh-keygen -p -N '' -m PKCS8 -f FILE.copy`";

/// Converts an OpenSSH private key to PKCS #8.
pub fn to_pkcs8(bytes: &[u8]) -> Result<WipedBytes, Failure> {
    parse_ed25519_to_pkcs8(bytes).unwrap_or_else(|_| Err(Failure::new("is an OpenSSH key, but is damaged or cut off")))
}

fn parse_ed25519_to_pkcs8(bytes: &[u8]) -> Result<Result<WipedBytes, Failure>, Malformed> {
    let most = bytes.len();
    let mut file = Reader::new(bytes);
    file.raw(MAGIC.len())?;
    let cipher = file.text(most)?;
    let _kdf = file.len_prefixed(most)?;
    let _kdf_options = file.len_prefixed(most)?;
    let _count = file.u32()?;
    let kind = Reader::new(file.len_prefixed(most)?).text(most)?;

    if kind.starts_with("sk-") {
        return Ok(Err(Failure::new("belongs to a security key: the private key never leaves that device")));
    }
    if cipher != "none" {
        return Ok(Err(
            Failure::new("is an OpenSSH key that is encrypted with a passphrase").with_next_step(CONVERT_HINT)
        ));
    }
    if kind != "ssh-ed25519" {
        return Ok(Err(
            Failure::new(format!("is a key of the type {kind} in the format of OpenSSH")).with_next_step(CONVERT_HINT)
        ));
    }

    let mut key = Reader::new(file.len_prefixed(most)?);
    let _check_numbers = key.u64()?;
    let _kind = key.len_prefixed(most)?;
    let public = key.len_prefixed(most)?;
    // A second copy of the public key follows the seed.
    let seed = Reader::new(key.len_prefixed(most)?).raw(SEED_BYTES)?;
    Ok(der::encode_pkcs8_if_public_key_matches(Algorithm::EcSignEd25519, seed, public))
}
