//! Public keys and signatures of security keys, as OpenSSH writes them (its `PROTOCOL.u2f` and `PROTOCOL.sshsig`).
//!
//! An SSH `string` has the same encoding as our length-prefixed field (`LP`). This module rejects a signature that was made without
//! a touch or without a PIN, although `ssh-keygen -Y verify` accepts such a signature.

use crate::algorithm::HashAlgorithm;
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::{self, sha256};
use crate::error::ConfirmationRefused;
use crate::name::{BadName, Signature, VerifyingKey};
use data_encoding::{BASE64, BASE64_NOPAD};
use std::{fmt, str::FromStr};

/// Maximum sizes of a public key and of a signature, in bytes.
const KEY_BYTES_MAX: usize = 512;
pub const SIGNATURE_BYTES_MAX: usize = 1_024;

const ED25519: &str = "sk-ssh-ed25519@openssh.com";
const P256: &str = "sk-ecdsa-sha2-nistp256@openssh.com";
const MAGIC: &[u8; 6] = b"SSHSIG";
/// The signature namespace, as in `ssh-keygen -Y sign -n claviger`. Signatures for logins or commits have other namespaces.
const NAMESPACE: &[u8] = b"claviger";
/// Flags of the authenticator data (WebAuthn §6.1). The first says that the user touched the key. The second says that the key has
/// checked a PIN or a fingerprint.
const USER_PRESENT: u8 = 0x01;
const USER_VERIFIED: u8 = 0x04;

/// The public key of a credential on a security key. Ordinary SSH keys are not of this type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SshPublicKey {
    point: Point,
    /// The FIDO relying party. It is `ssh:` unless the user chose another value.
    application: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Point {
    Ed25519(VerifyingKey),
    /// Uncompressed (SEC 1 §2.3.3).
    P256([u8; 65]),
}

impl SshPublicKey {
    /// Returns the fingerprint in the form that `ssh-keygen -l` prints.
    pub fn fingerprint(&self) -> String {
        format!("SHA256:{}", BASE64_NOPAD.encode(&sha256(&[&self.to_blob()]).0))
    }

    /// Verifies that one of `keys` has signed `message`, after a touch and a PIN.
    pub fn verify_signed_by_any_with_touch_and_pin<'a>(
        mut keys: impl Iterator<Item = &'a SshPublicKey>,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), ConfirmationRefused> {
        let signed = SshSignature::parse(signature).map_err(|_| ConfirmationRefused::Unreadable)?;
        if !keys.any(|key| *key == signed.key) {
            Err(ConfirmationRefused::UnknownKey)
        } else if !signed.is_valid_for_message(message) {
            Err(ConfirmationRefused::OtherCall)
        } else if signed.flags & USER_PRESENT == 0 {
            Err(ConfirmationRefused::NoTouch)
        } else if signed.flags & USER_VERIFIED == 0 {
            Err(ConfirmationRefused::NoPin)
        } else {
            Ok(())
        }
    }

    fn key_type(&self) -> &'static str {
        match self.point {
            Point::Ed25519(_) => ED25519,
            Point::P256(_) => P256,
        }
    }

    fn to_blob(&self) -> Vec<u8> {
        let mut w = Writer::default();
        w.len_prefixed(self.key_type().as_bytes());
        match &self.point {
            Point::Ed25519(point) => w.len_prefixed(&point.0),
            Point::P256(point) => w.len_prefixed(b"nistp256").len_prefixed(point),
        };
        w.len_prefixed(&self.application);
        w.into_bytes()
    }

    fn from_blob(blob: &[u8]) -> Result<SshPublicKey, Malformed> {
        if blob.len() > KEY_BYTES_MAX {
            return Err(Malformed::Oversize);
        }

        let mut r = Reader::new(blob);
        let point = match r.text(KEY_BYTES_MAX)? {
            ED25519 => Point::Ed25519(VerifyingKey(read_fixed_string(&mut r)?)),
            P256 if r.len_prefixed(KEY_BYTES_MAX)? == b"nistp256" => Point::P256(read_fixed_string(&mut r)?),
            _ => return Err(Malformed::Unknown("an SSH key has an unknown type")),
        };
        let application = r.len_prefixed(KEY_BYTES_MAX)?.to_vec();
        r.expect_end()?;

        Ok(SshPublicKey { point, application })
    }
}

/// A `string` of exactly `N` bytes.
fn read_fixed_string<const N: usize>(r: &mut Reader<'_>) -> Result<[u8; N], Malformed> {
    r.len_prefixed(N)?.try_into().map_err(|_| Malformed::Short)
}

impl FromStr for SshPublicKey {
    type Err = BadName;
    /// Reads the line of a `.pub` file. Its comment is ignored.
    fn from_str(line: &str) -> Result<Self, BadName> {
        let mut words = line.split_whitespace();
        let kind = words.next();
        let blob = words.next().and_then(|text| BASE64.decode(text.as_bytes()).ok());

        let key = blob.and_then(|blob| SshPublicKey::from_blob(&blob).ok()).filter(|key| Some(key.key_type()) == kind);
        key.ok_or(BadName("an OpenSSH public key of the type ed25519-sk or ecdsa-sk"))
    }
}

impl fmt::Display for SshPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.key_type(), BASE64.encode(&self.to_blob()))
    }
}

impl Canonical for SshPublicKey {
    fn write(&self, w: &mut Writer) {
        w.len_prefixed(&self.to_blob());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        SshPublicKey::from_blob(r.len_prefixed(KEY_BYTES_MAX)?)
    }
}

struct SshSignature<'a> {
    key: SshPublicKey,
    hash: HashAlgorithm,
    hash_name: &'a str,
    /// Ed25519's signature, or ECDSA's r and s.
    value: [u8; 64],
    flags: u8,
    /// The counter is not compared with earlier values: storing it would cost a write, and some security keys always send 0.
    counter: u32,
}

impl<'a> SshSignature<'a> {
    fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut r = Reader::new(bytes);
        if r.array()? != *MAGIC || r.u32()? != 1 {
            return Err(Malformed::Unknown("an SSH signature has an unknown format"));
        }

        let key = SshPublicKey::read(&mut r)?;
        let namespace = r.len_prefixed(SIGNATURE_BYTES_MAX)?;
        let _reserved = r.len_prefixed(SIGNATURE_BYTES_MAX)?;
        let hash_name = r.text(SIGNATURE_BYTES_MAX)?;
        let hash = match hash_name {
            "sha256" => HashAlgorithm::Sha256,
            "sha512" => HashAlgorithm::Sha512,
            _ => return Err(Malformed::Unknown("an SSH signature has an unknown hash")),
        };
        let mut inner = Reader::new(r.len_prefixed(SIGNATURE_BYTES_MAX)?);
        r.expect_end()?;

        if namespace != NAMESPACE || inner.text(SIGNATURE_BYTES_MAX)? != key.key_type() {
            return Err(Malformed::Invalid("an SSH signature has the wrong namespace or key type"));
        }

        let value = match key.point {
            Point::Ed25519(_) => read_fixed_string(&mut inner)?,
            Point::P256(_) => parse_ecdsa_signature(inner.len_prefixed(SIGNATURE_BYTES_MAX)?)?,
        };
        let flags = inner.u8()?;
        let counter = inner.u32()?;
        inner.expect_end()?;

        Ok(SshSignature { key, hash, hash_name, value, flags, counter })
    }

    fn is_valid_for_message(&self, message: &[u8]) -> bool {
        let mut digest = self.hash.start_incremental_hash();
        digest.update(message);

        let mut wrapped = Writer::default();
        wrapped
            .raw(MAGIC)
            .len_prefixed(NAMESPACE)
            .len_prefixed(b"")
            .len_prefixed(self.hash_name.as_bytes())
            .len_prefixed(digest.finish().as_ref());

        let mut signed = Writer::default();
        signed.raw(&sha256(&[&self.key.application]).0).u8(self.flags).u32(self.counter);
        signed.raw(&sha256(&[wrapped.as_slice()]).0);

        match &self.key.point {
            Point::Ed25519(point) => crypto::verify(point, signed.as_slice(), &Signature(self.value)),
            Point::P256(point) => crypto::verify_p256(point, signed.as_slice(), &self.value),
        }
    }
}

/// Converts two `mpint` (RFC 4251 §5) to 32 bytes each.
fn parse_ecdsa_signature(bytes: &[u8]) -> Result<[u8; 64], Malformed> {
    let mut r = Reader::new(bytes);
    let mut value = [0; 64];
    for half in value.chunks_mut(32) {
        let number = r.len_prefixed(33)?;
        let digits = number.strip_prefix(&[0]).unwrap_or(number);
        let padding = half.len().checked_sub(digits.len()).ok_or(Malformed::Oversize)?;
        half[padding..].copy_from_slice(digits);
    }

    r.expect_end()?;
    Ok(value)
}

#[cfg(test)]
pub(crate) mod tests;
