//! The PKCS #11 calls for the secrets of AES keys. The token holds each secret as an HMAC key, and derives message keys from it.

use crate::login::{Login, ObjectQuery};
use crate::signing_keys::{Failure, use_key};
use crate::token::is_protected;
use claviger_core::crypto::hsm_key::{HsmExport, HsmKey, compute_check_value};
use claviger_core::keys::ciphertext::{DerivedKey, HsmDerived, KeyDerivation};
use claviger_core::secret::{Secret32, SecretBytes};
use claviger_env::hsm::HsmKeyFailed;
use cryptoki::error::{Error, RvError};
use cryptoki::mechanism::Mechanism;
use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::Session;

const KEY_BYTES: u64 = 32;

/// Generates an HMAC key in the token, and returns its check value.
pub(crate) fn generate(session: &Session, names: &[Attribute]) -> Result<Vec<u8>, Failure> {
    let mut template = names.to_vec();
    template.extend([Attribute::Class(ObjectClass::SECRET_KEY), Attribute::KeyType(KeyType::GENERIC_SECRET)]);
    template.extend([Attribute::ValueLen(KEY_BYTES.into()), Attribute::Token(true), Attribute::Private(true)]);
    template.extend([Attribute::Sensitive(true), Attribute::Extractable(false), Attribute::Sign(true)]);
    // Forbid derivation. Some mechanisms derive a new key from part of this key, and could reveal this key piece by piece.
    template.push(Attribute::Derive(false));
    template.extend([Attribute::Encrypt(false), Attribute::Decrypt(false)]);
    template.extend([Attribute::Wrap(false), Attribute::Unwrap(false)]);

    let key = generate_locked_key(session, &template)?;
    if !is_protected(session, key, HsmExport::Never)? {
        return Err(HsmKeyFailed::Extractable.into());
    }
    read_check_value(session, key)
}

/// Generates a key that cannot be modified or copied. Otherwise a person with the PIN could set `CKA_DERIVE` on the key or on a copy.
/// Some devices refuse the attributes that lock the key. Retrying with fewer attributes is safe, because a refused template creates
/// no object.
fn generate_locked_key(session: &Session, template: &[Attribute]) -> Result<ObjectHandle, Error> {
    let generate =
        |locks: &[Attribute]| session.generate_key(&Mechanism::GenericSecretKeyGen, &[template, locks].concat());
    let is_refused_template = |error: &Error| {
        use RvError::{AttributeReadOnly, AttributeTypeInvalid, AttributeValueInvalid, TemplateInconsistent};
        matches!(
            error,
            Error::Pkcs11(AttributeReadOnly | AttributeTypeInvalid | AttributeValueInvalid | TemplateInconsistent, _)
        )
    };

    let all = [Attribute::Modifiable(false), Attribute::Copyable(false)];
    match generate(&all) {
        Err(error) if is_refused_template(&error) => {}
        result => return result,
    }

    tracing::warn!(
        "the HSM cannot make a key both unmodifiable and uncopyable; check in the HSM's manual that a user with the PIN \
         cannot set CKA_DERIVE"
    );
    for lock in all {
        match generate(&[lock]) {
            Err(error) if is_refused_template(&error) => {}
            result => return result,
        }
    }
    generate(&[])
}

/// Returns the key's check value. Refuses the key if it is too short for AES-256, or if it allows other keys to be derived from it.
pub(crate) fn read_check_value(session: &Session, key: ObjectHandle) -> Result<Vec<u8>, Failure> {
    if let [Attribute::ValueLen(bytes)] = session.get_attributes(key, &[AttributeType::ValueLen])?[..]
        // Accept a length of 0, because some tokens report 0 for an imported key.
        && (1..KEY_BYTES).contains(&u64::from(bytes))
    {
        return Err(HsmKeyFailed::Unsupported(format!("the key has only {bytes} bytes, and needs {KEY_BYTES}")).into());
    }
    if session.get_attributes(key, &[AttributeType::Derive])?.contains(&Attribute::Derive(true)) {
        return Err(HsmKeyFailed::Unsupported(
            "the key has CKA_DERIVE set, so derived keys could reveal it; set CKA_DERIVE to false".into(),
        )
        .into());
    }

    compute_check_value(&|input: &[u8]| compute_hmac(session, key, input))
}

pub(crate) fn derive(
    login: &Login,
    key: &HsmKey,
    derivation: &KeyDerivation,
) -> Result<Option<DerivedKey>, HsmKeyFailed> {
    let query = ObjectQuery { id: key.id.clone(), is_hmac_key: true, export: key.export };

    use_key(login, &query, |session, handle| {
        match derivation.run_in_hsm(key, |input| compute_hmac(session, handle, input))? {
            HsmDerived::Key(derived) => Ok(Some(derived)),
            HsmDerived::Undecryptable => Ok(None),
            HsmDerived::WrongObject => Err(HsmKeyFailed::WrongCheckValue.into()),
            HsmDerived::Unreliable => {
                Err(HsmKeyFailed::Unavailable("the HSM gave two different HMACs for the same input".into()).into())
            }
        }
    })
}

fn compute_hmac(session: &Session, key: ObjectHandle, input: &[u8]) -> Result<Secret32, Failure> {
    let output = SecretBytes::from_vec(session.sign(&Mechanism::Sha256Hmac, key, input)?);
    let wrong_length = || {
        HsmKeyFailed::Unsupported(format!(
            "the HSM returned an HMAC of the wrong length: {} bytes",
            output.size_bytes()
        ))
        .into()
    };
    Secret32::copy_from(output.expose()).ok_or_else(wrong_length)
}
