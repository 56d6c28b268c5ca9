//! Reads Ed25519 keys in the format of OpenSSH (its `PROTOCOL.key`). `ssh-keygen` converts the other types, but not these.

use super::der;
use crate::failure::Failure;
use crate::text::WipedBytes;
use claviger_core::algorithm::Algorithm;
use claviger_core::codec::{Malformed, Reader};

pub const MAGIC: &[u8] = b"openssh-key-v1\0";
const CONVERT: &str =
    "convert a copy, import it, and delete it: `cp FILE FILE.copy && ssh-keygen -p -N '' -m PKCS8 -f FILE.copy`";

/// The key in PKCS #8.
pub fn private_key(bytes: &[u8]) -> Result<WipedBytes, Failure> {
    parse(bytes).unwrap_or_else(|_| Err(Failure::new("is a key of OpenSSH, but damaged or cut off")))
}

fn parse(bytes: &[u8]) -> Result<Result<WipedBytes, Failure>, Malformed> {
    let (mut file, most) = (Reader::new(bytes), bytes.len());
    file.raw(MAGIC.len())?;
    let (cipher, _kdf, _kdf_options, _count) = (file.text(most)?, file.lp(most)?, file.lp(most)?, file.u32()?);
    let kind = Reader::new(file.lp(most)?).text(most)?;
    if kind.starts_with("sk-") {
        return Ok(Err(Failure::new("belongs to a security key: the private key never leaves that device")));
    }
    if cipher != "none" {
        return Ok(Err(Failure::new("is a key of OpenSSH, encrypted with a passphrase").next(CONVERT)));
    }
    if kind != "ssh-ed25519" {
        return Ok(Err(Failure::new(format!("is a key of the type {kind} in the format of OpenSSH")).next(CONVERT)));
    }
    let mut key = Reader::new(file.lp(most)?);
    let (_check_numbers, _kind, public) = (key.u64()?, key.lp(most)?, key.lp(most)?);
    // The public key follows the seed once more.
    let seed = Reader::new(key.lp(most)?).raw(32)?;
    Ok(der::private_key_info(Algorithm::EcSignEd25519, seed, public))
}
