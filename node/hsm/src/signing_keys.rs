//! The PKCS #11 calls that generate, find and delete the callers' keys, and sign with them. The calls that are specific to AES keys
//! are in `hmac_keys`.

use crate::hmac_keys;
use crate::login::{Login, ObjectQuery};
use crate::token::{LOGGED_OUT_MESSAGE, describe_error, is_logged_in, is_protected};
use claviger_core::algorithm::HashAlgorithm;
use claviger_core::crypto::hsm_key::{
    HsmExport, HsmKey, HsmKeyType, HsmMechanism, HsmSignRequest, PublicKeyAttributes, VerifiedSignature, hsm_label,
};
use claviger_core::name::MaterialId;
use claviger_env::hsm::HsmKeyFailed;
use cryptoki::error::{Error, RvError};
use cryptoki::mechanism::eddsa::{EddsaParams, EddsaSignatureScheme};
use cryptoki::mechanism::rsa::{PkcsMgfType, PkcsPssParams};
use cryptoki::mechanism::{Mechanism, MechanismType};
use cryptoki::object::{Attribute, AttributeType, ObjectClass, ObjectHandle};
use cryptoki::session::Session;
use std::sync::atomic::Ordering;

/// Lets `?` convert the errors of cryptoki.
pub(crate) struct Failure(pub HsmKeyFailed);

impl From<HsmKeyFailed> for Failure {
    fn from(failed: HsmKeyFailed) -> Self {
        Failure(failed)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        use RvError::*;

        Failure(match &error {
            Error::Pkcs11(DeviceMemory, _) => HsmKeyFailed::TokenFull,
            Error::Pkcs11(
                MechanismInvalid
                | MechanismParamInvalid
                | CurveNotSupported
                | DomainParamsInvalid
                | KeySizeRange
                | KeyTypeInconsistent
                | KeyFunctionNotPermitted
                | DataLenRange
                | AttributeTypeInvalid
                | AttributeValueInvalid
                | TemplateIncomplete
                | TemplateInconsistent
                | FunctionNotSupported
                | TokenWriteProtected,
                _,
            ) => HsmKeyFailed::Unsupported(describe_error(&error)),
            _ => HsmKeyFailed::Unavailable(describe_error(&error)),
        })
    }
}

/// Runs `act` in a session. If the error could come from a failover inside the HSM, retries once in a new session.
fn in_session<T>(login: &Login, act: impl Fn(&Session) -> Result<T, Failure>) -> Result<T, HsmKeyFailed> {
    let result = match login.in_session(&act) {
        Err(Failure(HsmKeyFailed::Unavailable(_))) => login.in_session(&act),
        result => result,
    };

    if matches!(result, Err(Failure(HsmKeyFailed::Unavailable(_)))) {
        login.has_failed.store(true, Ordering::Relaxed);
    }
    result.map_err(|Failure(failed)| failed)
}

pub fn generate(login: &Login, key_type: HsmKeyType, id: MaterialId) -> Result<HsmKey, HsmKeyFailed> {
    // Search before generating. If the session is dead, the search is retried in a new session, so the generation gets a working one.
    // The generation itself is never retried, because a retry might create two keys.
    if !in_session(login, |session| Ok(session.find_objects(&names(id))?))?.is_empty() {
        return Err(HsmKeyFailed::Doubled);
    }

    let generated = login.in_session(|session| match key_type {
        HsmKeyType::Ec(_) => generate_pair(session, &Mechanism::EccKeyPairGen, key_type, id),
        HsmKeyType::Ed25519 => generate_pair(session, &Mechanism::EccEdwardsKeyPairGen, key_type, id),
        HsmKeyType::Rsa(_) => generate_pair(session, &Mechanism::RsaPkcsKeyPairGen, key_type, id),
        HsmKeyType::Hmac => hmac_keys::generate(session, &names(id)),
    });
    generated
        .map(|public_key| HsmKey { id: id.0.to_vec(), public_key, export: HsmExport::Never })
        .map_err(|Failure(failed)| failed)
}

/// Generates a key pair in the token, and returns the public key.
fn generate_pair(
    session: &Session,
    mechanism: &Mechanism<'_>,
    key_type: HsmKeyType,
    id: MaterialId,
) -> Result<Vec<u8>, Failure> {
    // Set no usage attribute of the public key to true. The node uses this key only in software, and tpm2-pkcs11 refuses a template
    // that enables any usage, even a correct one.
    let mut public = [&names(id)[..], &[Attribute::Token(true), Attribute::Wrap(false)]].concat();
    public.extend(key_type.curve_parameters().map(Attribute::EcParams));
    if let HsmKeyType::Rsa(bits) = key_type {
        public.extend([Attribute::ModulusBits((bits as u64).into()), Attribute::PublicExponent(vec![1, 0, 1])]);
    }

    let mut private =
        [&names(id)[..], &[Attribute::Token(true), Attribute::Private(true), Attribute::Sign(true)]].concat();
    private.extend([Attribute::Sensitive(true), Attribute::Extractable(false), Attribute::Derive(false)]);
    private.extend([Attribute::Decrypt(false), Attribute::Unwrap(false)]);

    let (public, private) = session.generate_key_pair(mechanism, &public, &private)?;
    if !is_protected(session, private, HsmExport::Never)? {
        return Err(HsmKeyFailed::Extractable.into());
    }
    read_public_key(session, key_type, public)?.ok_or(Failure(HsmKeyFailed::NoPublicKey))
}

fn names(id: MaterialId) -> [Attribute; 2] {
    [Attribute::Id(id.0.to_vec()), Attribute::Label(hsm_label(&id).into_bytes())]
}

/// Deletes the objects that were generated for `id`. Checks each object's ID and label first, because a device's search might also
/// return other objects, and deleting the wrong object would lose a key.
pub fn discard(login: &Login, id: MaterialId) -> Result<(), HsmKeyFailed> {
    login.handles.lock().retain(|known, _| known.id != id.0);
    in_session(login, |session| {
        check_logged_in(session)?;
        for object in session.find_objects(&names(id))? {
            if session.get_attributes(object, &[AttributeType::Id, AttributeType::Label])? == names(id) {
                session.destroy_object(object)?;
            }
        }
        Ok(())
    })
}

/// Fails if the session is not logged in. Without a login, a search would succeed but hide private objects (PKCS #11 v2.40 §5.7).
fn check_logged_in(session: &Session) -> Result<(), Failure> {
    if !is_logged_in(session)? {
        return Err(HsmKeyFailed::Unavailable(LOGGED_OUT_MESSAGE.into()).into());
    }
    Ok(())
}

pub fn find(login: &Login, query: &ObjectQuery) -> Result<(), HsmKeyFailed> {
    in_session(login, |session| find_key(login, session, query).map(drop))
}

/// Searches the token for the key, and updates the cached handle.
fn find_key(login: &Login, session: &Session, query: &ObjectQuery) -> Result<ObjectHandle, Failure> {
    let class = if query.is_hmac_key { ObjectClass::SECRET_KEY } else { ObjectClass::PRIVATE_KEY };
    let found = match find_objects(session, class, &query.id)?[..] {
        [] => check_logged_in(session).map(|()| Err(HsmKeyFailed::Missing))?,
        [key] if !query.is_hmac_key && needs_pin_for_each_use(session, key)? => {
            Err(HsmKeyFailed::Unsupported("the key needs the PIN for each use (CKA_ALWAYS_AUTHENTICATE)".into()))
        }
        [key] if is_protected(session, key, query.export)? => Ok(key),
        [_] => Err(HsmKeyFailed::Extractable),
        [..] => Err(HsmKeyFailed::Doubled),
    };

    match found {
        Ok(key) => login.handles.lock().insert(query.clone(), key),
        Err(_) => login.handles.lock().remove(query),
    };
    Ok(found?)
}

/// Runs `act` with the key's handle. A cached handle may be stale, or may now refer to another object, so `act` must check its own
/// result. If `act` fails with a cached handle, this function looks up the key again, reruns `act`, and returns that result.
pub(crate) fn use_key<T>(
    login: &Login,
    query: &ObjectQuery,
    act: impl Fn(&Session, ObjectHandle) -> Result<T, Failure>,
) -> Result<T, HsmKeyFailed> {
    let cached = login.handles.lock().get(query).copied();
    if let Some(Ok(output)) = cached.map(|key| login.in_session(|session| act(session, key))) {
        return Ok(output);
    }
    in_session(login, |session| act(session, find_key(login, session, query)?))
}

fn needs_pin_for_each_use(session: &Session, key: ObjectHandle) -> Result<bool, Error> {
    Ok(session.get_attributes(key, &[AttributeType::AlwaysAuthenticate])? == [Attribute::AlwaysAuthenticate(true)])
}

fn find_objects(session: &Session, class: ObjectClass, id: &[u8]) -> Result<Vec<ObjectHandle>, Error> {
    session.find_objects(&[Attribute::Class(class), Attribute::Id(id.to_vec())])
}

/// Returns the public key, or the check value of an HMAC key. For RSA, the token needs no public key object, because the private key
/// object exposes the public parts.
pub fn find_public_key(login: &Login, key_type: HsmKeyType, query: &ObjectQuery) -> Result<Vec<u8>, HsmKeyFailed> {
    in_session(login, |session| {
        let private = find_key(login, session, query)?;
        if key_type == HsmKeyType::Hmac {
            return hmac_keys::read_check_value(session, private);
        }

        for object in find_objects(session, ObjectClass::PUBLIC_KEY, &query.id)?.into_iter().chain([private]) {
            if let Some(public_key) = read_public_key(session, key_type, object)? {
                return Ok(public_key);
            }
        }
        Err(HsmKeyFailed::NoPublicKey.into())
    })
}

fn read_public_key(session: &Session, key_type: HsmKeyType, object: ObjectHandle) -> Result<Option<Vec<u8>>, Error> {
    let wanted: &[_] = match key_type {
        HsmKeyType::Ec(_) | HsmKeyType::Ed25519 => &[AttributeType::EcPoint],
        HsmKeyType::Rsa(_) => &[AttributeType::Modulus, AttributeType::PublicExponent],
        HsmKeyType::Hmac => return Ok(None),
    };
    Ok(match &session.get_attributes(object, wanted)?[..] {
        [Attribute::EcPoint(point)] => key_type.encode_public_key(&PublicKeyAttributes::Point(point)),
        [Attribute::Modulus(modulus), Attribute::PublicExponent(exponent)] => {
            key_type.encode_public_key(&PublicKeyAttributes::Rsa { modulus, exponent })
        }
        _ => None,
    })
}

pub fn sign(login: &Login, request: &HsmSignRequest) -> Result<VerifiedSignature, HsmKeyFailed> {
    let query = ObjectQuery { id: request.key.id.clone(), is_hmac_key: false, export: request.key.export };

    use_key(login, &query, |session, key| {
        let output = session.sign(&to_mechanism(request.mechanism), key, &request.mechanism_input)?;
        request.verify_output(&output).ok_or(Failure(HsmKeyFailed::WrongSignature))
    })
}

fn to_mechanism(mechanism: HsmMechanism) -> Mechanism<'static> {
    match mechanism {
        HsmMechanism::Ecdsa => Mechanism::Ecdsa,
        HsmMechanism::Eddsa => Mechanism::Eddsa(EddsaParams::new(EddsaSignatureScheme::Pure)),
        HsmMechanism::RsaPkcs1 => Mechanism::RsaPkcs,
        HsmMechanism::RsaPss { hash, salt_bytes } => {
            let (hash_alg, mgf) = match hash {
                HashAlgorithm::Sha256 => (MechanismType::SHA256, PkcsMgfType::MGF1_SHA256),
                HashAlgorithm::Sha384 => (MechanismType::SHA384, PkcsMgfType::MGF1_SHA384),
                HashAlgorithm::Sha512 => (MechanismType::SHA512, PkcsMgfType::MGF1_SHA512),
            };
            Mechanism::RsaPkcsPss(PkcsPssParams { hash_alg, mgf, s_len: (salt_bytes as u64).into() })
        }
    }
}

#[cfg(test)]
mod tests;
