//! The ciphertext format that a key reads and writes. The format is determined by the key, not by the ciphertext, because a random
//! nonce can look like the start of a Claviger header.

use crate::fields::RequestFields;
use claviger_core::algorithm::{Algorithm, Family, TransitMode};
use claviger_core::crypto::{PLAINTEXT_BYTES_MAX, transit};
use claviger_core::error::Error;
use claviger_core::error::InvalidRequest::{self, BadField};
use claviger_core::keys::ciphertext::{CONTEXT_BYTES_MAX, EncryptionContext};
use claviger_core::keys::key::KeyRecord;
use claviger_core::name::KeyName;
use claviger_server::service::{DERIVED_LABEL, RequestContext, Service};
use data_encoding::BASE64;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KeyFormat {
    /// Our own ciphertexts, whose header names their version. Only the primary version encrypts.
    Claviger {
        is_derived: bool,
    },
    /// Vault's ciphertexts. Imported keys use them, and so do keys created after the tenant migrated from Vault.
    Vault {
        is_derived: bool,
    },
    Rsa {
        is_imported: bool,
    },
    /// The key is missing, is hidden from the caller, or cannot encrypt. The service call returns the exact error.
    Unusable,
}

impl KeyFormat {
    pub async fn look_up(service: &Service, ctx: &RequestContext, name: &KeyName) -> Result<KeyFormat, Error> {
        Ok(service.inspect_key(ctx, name, KeyFormat::of_key).await?.unwrap_or(KeyFormat::Unusable))
    }

    fn of_key(key: &KeyRecord) -> KeyFormat {
        match key.algorithm.family() {
            Family::Aes => KeyFormat::Claviger { is_derived: is_derived(key) },
            Family::Transit(..) => KeyFormat::Vault { is_derived: is_derived(key) },
            Family::Rsa(..) => KeyFormat::Rsa { is_imported: key.is_imported() },
            _ => KeyFormat::Unusable,
        }
    }

    /// Returns true if the ciphertext has no header. The service then takes the version from the prefix `vault:vN:`, and may also
    /// encrypt with an older version.
    pub fn is_headerless(self) -> bool {
        matches!(self, KeyFormat::Vault { .. } | KeyFormat::Rsa { .. })
    }

    pub fn answers_like_vault(self) -> bool {
        matches!(self, KeyFormat::Vault { .. } | KeyFormat::Rsa { is_imported: true })
    }

    pub fn plaintext_bytes_max(self) -> usize {
        match self {
            KeyFormat::Vault { .. } => transit::PLAINTEXT_BYTES_MAX,
            _ => PLAINTEXT_BYTES_MAX,
        }
    }

    pub fn accept_loose_types(self, fields: &mut RequestFields) {
        if self.answers_like_vault() {
            fields.convert_to_text(&["plaintext", "context", "associated_data"]);
        }
    }

    /// Rejects encryption without a context if the key's label requires a context. For an imported key, the key itself enforces this.
    pub fn require_context_if_derived(self, fields: &RequestFields) -> Result<(), InvalidRequest> {
        if self == (KeyFormat::Claviger { is_derived: true }) && fields.is_absent_or_empty("context") {
            return Err(BadField("context", "is missing or empty, and a derived key needs one"));
        }
        Ok(())
    }

    /// Checks the field `convergent_encryption`. RSA keys and keys in Vault's format ignore the field, because Vault reads it only when
    /// `encrypt` creates the key. Keys in Claviger's format reject it if it is set: their ciphertexts are not deterministic, so lookups
    /// by ciphertext would find nothing.
    pub fn check_convergence(self, fields: &mut RequestFields) -> Result<(), InvalidRequest> {
        if self.is_headerless() {
            fields.take_bool("convergent_encryption")?;
        }
        fields.refuse_unsupported_if_set(&["convergent_encryption"])
    }

    /// Rejects any padding other than OAEP, so that the caller does not silently get a padding that it did not ask for. Keys other
    /// than RSA have no padding, and ignore these fields.
    pub fn check_padding(self, fields: &mut RequestFields) -> Result<(), InvalidRequest> {
        if !matches!(self, KeyFormat::Rsa { .. }) {
            return Ok(());
        }

        for name in ["padding_scheme", "encrypt_padding_scheme", "decrypt_padding_scheme"] {
            if fields.take_word(name)?.is_some_and(|padding| !padding.eq_ignore_ascii_case("oaep")) {
                return Err(BadField(name, "must be oaep, or left out: RSA keys do not encrypt with pkcs1v15"));
            }
        }
        Ok(())
    }

    /// Checks the top-level fields of a batch request, and copies the shared fields into each item.
    pub fn apply_shared_fields(
        self,
        fields: &mut RequestFields,
        items: &mut [RequestFields],
    ) -> Result<(), InvalidRequest> {
        self.check_padding(fields)?;

        // Vault ignores a top-level context, so keys from Vault must ignore it too. For other keys, reject a top-level context.
        // Ignoring it would create ciphertexts that are not bound to the context that the caller intended.
        if !self.answers_like_vault() && self.parse_context(fields)? != EncryptionContext::empty() {
            return Err(BadField("context", "and associated_data must be set in each item of batch_input"));
        }

        // Vault also ignores a top-level version, and Claviger must produce the same convergent ciphertexts as Vault.
        if self.is_headerless() { Ok(()) } else { fields.move_version_into(items) }
    }

    /// Converts the fields `context` and `associated_data` to encryption context pairs, with the same names and base64 values. Do
    /// not change this mapping, because stored ciphertexts depend on it.
    pub fn parse_context(self, fields: &mut RequestFields) -> Result<EncryptionContext, InvalidRequest> {
        self.check_padding(fields)?;

        // Vault reads `nonce` only for old versions of convergent encryption. Some clients send an empty `nonce`, so drop that
        // without a warning.
        if fields.is_absent_or_empty("nonce") {
            fields.take("nonce");
        }

        // Vault ignores the context if the key is not derived. Leave the field unread in that case, so that the response warns
        // about it.
        let ignores_context = matches!(self, KeyFormat::Vault { is_derived: false } | KeyFormat::Rsa { .. });
        let names: &[&str] = if ignores_context && !fields.is_absent_or_empty("context") {
            &["associated_data"]
        } else {
            &["context", "associated_data"]
        };

        let mut pairs = Vec::new();
        for name in names {
            let bytes = fields.take_base64(name, CONTEXT_BYTES_MAX)?.filter(|bytes| !bytes.is_empty());
            pairs.extend(bytes.map(|bytes| (name, BASE64.encode(&bytes))));
        }
        if matches!(self, KeyFormat::Rsa { .. }) && !pairs.is_empty() {
            return Err(BadField("associated_data", "cannot be used with an RSA key"));
        }

        EncryptionContext::new(&pairs)
            .map_err(|_| BadField("context", "and associated_data must have less than 8 KiB of base64 together"))
    }
}

pub fn is_derived(key: &KeyRecord) -> bool {
    match key.algorithm.family() {
        Family::Transit(_, mode) => mode != TransitMode::Plain,
        _ => key.labels.iter().any(|(name, value)| (name.as_str(), value.as_str()) == (DERIVED_LABEL, "true")),
    }
}

pub fn is_convergent(algorithm: Algorithm) -> bool {
    matches!(algorithm.family(), Family::Transit(_, TransitMode::Convergent))
}
