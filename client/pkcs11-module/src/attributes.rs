//! The objects that programs see, and their attributes (§4).

use crate::certificates::Certificate;
use crate::key::{KeyKind, KeyVersion, PublicKey};
use crate::mechanism::MECHANISMS;
use cryptoki_sys::*;
use std::sync::Arc;

/// The object identifier of Ed25519 (1.3.101.112), in DER.
const ED25519_OID: &[u8] = &[6, 3, 0x2b, 0x65, 0x70];
const DER_INTEGER: u8 = 2;
const DER_OCTET_STRING: u8 = 4;

#[derive(Clone)]
pub enum Object {
    PrivateKey(Arc<KeyVersion>),
    PublicKey(Arc<KeyVersion>),
    /// A certificate has the label and ID of its key. The key is optional, because a CA's key need not be in the cluster.
    Certificate(Arc<Certificate>, Option<Arc<KeyVersion>>),
}

/// An attribute's value, or the error code that says why it has no value.
pub type Attribute = Result<Vec<u8>, CK_RV>;

/// Returns true if this attribute is derived from the public key. Fetching a public key costs a call to a node.
pub fn needs_public_key(attribute: CK_ATTRIBUTE_TYPE) -> bool {
    matches!(attribute, CKA_MODULUS | CKA_PUBLIC_EXPONENT | CKA_EC_POINT | CKA_PUBLIC_KEY_INFO)
}

impl Object {
    pub fn class(&self) -> CK_OBJECT_CLASS {
        match self {
            Object::PrivateKey(_) => CKO_PRIVATE_KEY,
            Object::PublicKey(_) => CKO_PUBLIC_KEY,
            Object::Certificate(..) => CKO_CERTIFICATE,
        }
    }

    pub fn version(&self) -> Option<&Arc<KeyVersion>> {
        match self {
            Object::PrivateKey(version) | Object::PublicKey(version) => Some(version),
            Object::Certificate(_, version) => version.as_ref(),
        }
    }

    pub fn attribute(&self, attribute: CK_ATTRIBUTE_TYPE, public_key: Option<&PublicKey>) -> Attribute {
        let value = self.common_attribute(attribute).or_else(|| match self {
            Object::PrivateKey(key) => {
                private_key_attribute(key, attribute).or(key_attribute(key, public_key, attribute))
            }
            Object::PublicKey(key) => public_key_attribute(attribute).or(key_attribute(key, public_key, attribute)),
            Object::Certificate(certificate, key) => certificate_attribute(certificate, key.is_some(), attribute),
        });
        value.ok_or(match self {
            Object::PrivateKey(key) if is_secret(key.kind, attribute) => CKR_ATTRIBUTE_SENSITIVE,
            _ => CKR_ATTRIBUTE_TYPE_INVALID,
        })
    }

    fn common_attribute(&self, attribute: CK_ATTRIBUTE_TYPE) -> Option<Vec<u8>> {
        Some(match attribute {
            CKA_CLASS => number(self.class()),
            CKA_TOKEN => flag(true),
            // `CKA_PRIVATE` is false even for private keys. It only means that an object is hidden until the program logs in.
            CKA_PRIVATE | CKA_MODIFIABLE | CKA_COPYABLE | CKA_DESTROYABLE => flag(false),
            CKA_LABEL => self.version().map_or_else(Vec::new, |key| key.label.clone().into_bytes()),
            CKA_ID => self.version().map_or_else(Vec::new, |key| key.id.clone()),
            CKA_START_DATE | CKA_END_DATE => Vec::new(),
            _ => return None,
        })
    }
}

fn key_attribute(key: &KeyVersion, public_key: Option<&PublicKey>, attribute: CK_ATTRIBUTE_TYPE) -> Option<Vec<u8>> {
    Some(match (attribute, key.kind) {
        (CKA_KEY_TYPE, KeyKind::Ec(_)) => number(CKK_EC),
        (CKA_KEY_TYPE, KeyKind::Ed25519) => number(CKK_EC_EDWARDS),
        (CKA_KEY_TYPE, KeyKind::Rsa { .. }) => number(CKK_RSA),
        (CKA_SUBJECT, _) => Vec::new(),
        (CKA_DERIVE, _) => flag(false),
        (CKA_LOCAL, _) => flag(!key.is_imported),
        (CKA_KEY_GEN_MECHANISM, _) => number(CK_UNAVAILABLE_INFORMATION),
        (CKA_ALLOWED_MECHANISMS, kind) => {
            MECHANISMS.iter().filter(|mechanism| kind.allows(mechanism)).flat_map(|one| number(one.id)).collect()
        }
        (CKA_PUBLIC_KEY_INFO, _) => public_key?.info.clone(),
        (CKA_EC_PARAMS, KeyKind::Ec(curve)) => curve.oid.to_vec(),
        (CKA_EC_PARAMS, KeyKind::Ed25519) => ED25519_OID.to_vec(),
        // Use an octet string for Ed25519 too, because GnuTLS refuses the bare bytes.
        (CKA_EC_POINT, KeyKind::Ec(_) | KeyKind::Ed25519) => encode_der(DER_OCTET_STRING, &public_key?.raw),
        (CKA_MODULUS_BITS, KeyKind::Rsa { bits, .. }) => number(bits as CK_ULONG),
        (CKA_MODULUS, _) => public_key?.rsa.as_ref()?.modulus.clone(),
        (CKA_PUBLIC_EXPONENT, _) => public_key?.rsa.as_ref()?.exponent.clone(),
        _ => return None,
    })
}

fn private_key_attribute(key: &KeyVersion, attribute: CK_ATTRIBUTE_TYPE) -> Option<Vec<u8>> {
    Some(match attribute {
        CKA_SIGN | CKA_SENSITIVE => flag(true),
        CKA_DECRYPT | CKA_SIGN_RECOVER | CKA_UNWRAP | CKA_EXTRACTABLE => flag(false),
        CKA_WRAP_WITH_TRUSTED | CKA_ALWAYS_AUTHENTICATE => flag(false),
        CKA_ALWAYS_SENSITIVE => flag(!key.is_imported),
        CKA_NEVER_EXTRACTABLE => flag(!key.is_imported && !key.is_exportable),
        _ => return None,
    })
}

fn public_key_attribute(attribute: CK_ATTRIBUTE_TYPE) -> Option<Vec<u8>> {
    match attribute {
        CKA_VERIFY => Some(flag(true)),
        CKA_ENCRYPT | CKA_VERIFY_RECOVER | CKA_WRAP | CKA_TRUSTED => Some(flag(false)),
        _ => None,
    }
}

fn certificate_attribute(certificate: &Certificate, has_key: bool, attribute: CK_ATTRIBUTE_TYPE) -> Option<Vec<u8>> {
    Some(match attribute {
        CKA_CERTIFICATE_TYPE => number(CKC_X_509),
        CKA_CERTIFICATE_CATEGORY if has_key => number(CK_CERTIFICATE_CATEGORY_TOKEN_USER),
        CKA_CERTIFICATE_CATEGORY => number(CK_CERTIFICATE_CATEGORY_AUTHORITY),
        CKA_TRUSTED => flag(false),
        CKA_SUBJECT => certificate.subject.clone(),
        CKA_ISSUER => certificate.issuer.clone(),
        CKA_SERIAL_NUMBER => encode_der(DER_INTEGER, &certificate.serial),
        CKA_VALUE => certificate.der.clone(),
        CKA_URL | CKA_HASH_OF_SUBJECT_PUBLIC_KEY | CKA_HASH_OF_ISSUER_PUBLIC_KEY => Vec::new(),
        _ => return None,
    })
}

fn is_secret(kind: KeyKind, attribute: CK_ATTRIBUTE_TYPE) -> bool {
    match kind {
        KeyKind::Rsa { .. } => (CKA_PRIVATE_EXPONENT..=CKA_COEFFICIENT).contains(&attribute),
        KeyKind::Ec(_) | KeyKind::Ed25519 => attribute == CKA_VALUE,
    }
}

pub fn number(value: CK_ULONG) -> Vec<u8> {
    value.to_ne_bytes().to_vec()
}

fn flag(value: bool) -> Vec<u8> {
    vec![CK_BBOOL::from(value)]
}

fn encode_der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length: Vec<u8> = content.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0).collect();
    match u8::try_from(content.len()) {
        Ok(short @ ..0x80) => [&[tag, short], content].concat(),
        _ => [&[tag, 0x80 | length.len() as u8], &length[..], content].concat(),
    }
}
