//! The wire format of managed objects (§2.2). This module separates the key material from the structure around it, and reassembles
//! the two.

use crate::failure::{Result, ResultReason};
use crate::tags::Tag;
use crate::ttlv::{TtlvItem, TtlvValue};
use claviger_core::crypto::raw_rsa::{RsaPrivateKeyRef, RsaPublicKeyRef};
use claviger_core::object::{ObjectKind, ObjectSpec, RSA};
use claviger_core::secret::SecretBytes;

/// Key Format Types.
const RAW: u32 = 1;
const PKCS1: u32 = 3;
const PKCS8: u32 = 4;
const X509: u32 = 5;
const TRANSPARENT_SYMMETRIC: u32 = 7;
const TRANSPARENT_RSA_PUBLIC: u32 = 0x0b;

fn object_tag(kind: ObjectKind) -> Tag {
    match kind {
        ObjectKind::Certificate => Tag::Certificate,
        ObjectKind::SymmetricKey => Tag::SymmetricKey,
        ObjectKind::PublicKey => Tag::PublicKey,
        ObjectKind::PrivateKey => Tag::PrivateKey,
        ObjectKind::SplitKey => Tag::SplitKey,
        ObjectKind::SecretData => Tag::SecretData,
        ObjectKind::Opaque => Tag::OpaqueObject,
    }
}

/// Extracts the key material from the object in a Register request, and stores the rest of the object in `spec`.
pub fn extract_material(req: &TtlvItem, spec: &mut ObjectSpec) -> Result<SecretBytes> {
    let mut object = req.required_field(object_tag(spec.kind))?.as_structure()?.clone();
    if !matches!(spec.kind, ObjectKind::Certificate | ObjectKind::Opaque) {
        let block = object.required_field(Tag::KeyBlock)?;
        block.required_field(Tag::KeyFormatType)?.as_enumeration()?;
        block.required_field(Tag::KeyValue)?;
        spec.algorithm =
            block.optional_field(Tag::CryptographicAlgorithm, TtlvItem::as_enumeration)?.unwrap_or(spec.algorithm);
        spec.length_bits =
            block.optional_field(Tag::CryptographicLength, TtlvItem::as_integer)?.unwrap_or(spec.length_bits);
        spec.wrapped = block.find_field(Tag::KeyWrappingData).is_some();
    }
    let material = SecretBytes::from_vec(std::mem::take(find_material_mut(&mut object)?));
    spec.frame = object.encode();
    Ok(material)
}

/// Rebuilds the object as it was registered, unless the client asks for another `format`.
pub fn assemble_object(spec: &ObjectSpec, material: SecretBytes, format: Option<u32>) -> Result<TtlvItem> {
    let mut object = decode_frame(spec)?;

    if let Some(format) = format.filter(|format| key_format(&object).is_some_and(|stored| stored != *format)) {
        let key_material = convert_key_material(spec, material, format).ok_or_else(|| {
            ResultReason::KeyFormatTypeNotSupported
                .with_message("this object cannot be converted to that format: leave out KeyFormatType")
        })?;
        return Ok(build_object(spec, format, key_material));
    }

    *find_material_mut(&mut object)? = material.expose_owned();
    Ok(object)
}

pub fn encode_pkcs1_frame(spec: &ObjectSpec) -> Vec<u8> {
    build_object(spec, PKCS1, Tag::KeyMaterial.bytes([])).encode()
}

/// Returns None for certificates and opaque objects.
pub fn stored_key_format(spec: &ObjectSpec) -> Option<u32> {
    key_format(&decode_frame(spec).ok()?)
}

fn key_format(object: &TtlvItem) -> Option<u32> {
    object.find_field(Tag::KeyBlock)?.find_field(Tag::KeyFormatType)?.as_enumeration().ok()
}

/// Decodes the stored structure around the key material. Generated symmetric keys and objects registered through gRPC have no
/// stored structure, so they get a default one.
fn decode_frame(spec: &ObjectSpec) -> Result<TtlvItem> {
    if spec.frame.is_empty() {
        Ok(build_object(spec, RAW, Tag::KeyMaterial.bytes([])))
    } else {
        TtlvItem::decode(&spec.frame)
    }
}

fn convert_key_material(spec: &ObjectSpec, material: SecretBytes, format: u32) -> Option<TtlvItem> {
    let private = || RsaPrivateKeyRef::parse(&material).filter(|_| spec.algorithm == RSA);
    let public = || RsaPublicKeyRef::parse(material.expose()).filter(|_| spec.algorithm == RSA);

    Some(match (spec.kind, format) {
        _ if spec.wrapped => return None,
        (ObjectKind::SymmetricKey, RAW) => Tag::KeyMaterial.bytes(material.expose()),
        (ObjectKind::SymmetricKey, TRANSPARENT_SYMMETRIC) => {
            Tag::KeyMaterial.structure([Tag::Key.bytes(material.expose())])
        }
        (ObjectKind::PrivateKey, PKCS1) => Tag::KeyMaterial.bytes(private()?.to_pkcs1().expose_owned()),
        (ObjectKind::PrivateKey, PKCS8) => Tag::KeyMaterial.bytes(private()?.to_pkcs8()?.expose_owned()),
        (ObjectKind::PublicKey, PKCS1) => Tag::KeyMaterial.bytes(public()?.pkcs1),
        (ObjectKind::PublicKey, X509) => Tag::KeyMaterial.bytes(public()?.to_x509()?),
        (ObjectKind::PublicKey, TRANSPARENT_RSA_PUBLIC) => {
            let key = public()?;
            Tag::KeyMaterial
                .structure([Tag::Modulus.big_integer(key.modulus), Tag::PublicExponent.big_integer(key.exponent)])
        }
        _ => return None,
    })
}

/// Builds an object around `key_material`. Puts no attributes into the Key Value, because Veeam fails on them.
fn build_object(spec: &ObjectSpec, format: u32, key_material: TtlvItem) -> TtlvItem {
    const SEED: u32 = 2;
    const FIRST_EXTENSION: u32 = 0x8000_0000;

    let mut block = vec![Tag::KeyFormatType.enumeration(format), Tag::KeyValue.structure([key_material])];
    if spec.algorithm != 0 {
        block.extend([
            Tag::CryptographicAlgorithm.enumeration(spec.algorithm),
            Tag::CryptographicLength.integer(spec.length_bits),
        ]);
    }
    object_tag(spec.kind).structure(match spec.kind {
        ObjectKind::Opaque => vec![Tag::OpaqueDataType.enumeration(FIRST_EXTENSION), Tag::OpaqueDataValue.bytes([])],
        ObjectKind::SecretData => vec![Tag::SecretDataType.enumeration(SEED), Tag::KeyBlock.structure(block)],
        _ => vec![Tag::KeyBlock.structure(block)],
    })
}

fn find_material_mut(item: &mut TtlvItem) -> Result<&mut Vec<u8>> {
    const MATERIAL_PATH: [Tag; 6] =
        [Tag::KeyBlock, Tag::KeyValue, Tag::KeyMaterial, Tag::Key, Tag::CertificateValue, Tag::OpaqueDataValue];
    let other = || {
        ResultReason::KeyFormatTypeNotSupported
            .with_message("the material must be one byte string, as in Raw, PKCS #1 or PKCS #8")
    };
    match &mut item.value {
        TtlvValue::Bytes(bytes) => Ok(bytes),
        TtlvValue::Structure(fields) => {
            find_material_mut(fields.iter_mut().find(|field| MATERIAL_PATH.contains(&field.tag)).ok_or_else(other)?)
        }
        _ => Err(other()),
    }
}
