//! Managed objects on the wire (§2.2): separates the material from the structure around it, and puts them together again.

use crate::failure::{Reason, Result};
use crate::tags::Tag;
use crate::ttlv::{Item, Value};
use claviger_core::object::{ObjectKind, ObjectSpec};
use claviger_core::secret::SecretBytes;

/// Key Format Types.
const RAW: u32 = 1;
const TRANSPARENT_SYMMETRIC: u32 = 7;

fn tag(kind: ObjectKind) -> Tag {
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

/// Takes the material out of the object in a Register, and notes the rest in `spec`.
pub fn split(req: &Item, spec: &mut ObjectSpec) -> Result<SecretBytes> {
    let mut object = req.field(tag(spec.kind))?.structure()?.clone();
    if !matches!(spec.kind, ObjectKind::Certificate | ObjectKind::Opaque) {
        let block = object.field(Tag::KeyBlock)?;
        block.field(Tag::KeyFormatType)?.enumeration()?;
        block.field(Tag::KeyValue)?;
        spec.algorithm = block.optional(Tag::CryptographicAlgorithm, Item::enumeration)?.unwrap_or(spec.algorithm);
        spec.length_bits = block.optional(Tag::CryptographicLength, Item::integer)?.unwrap_or(spec.length_bits);
        spec.wrapped = block.find(Tag::KeyWrappingData).is_some();
    }
    let material = SecretBytes::take(std::mem::take(material_in(&mut object)?));
    spec.frame = object.encode();
    Ok(material)
}

/// Rebuilds the object as it was registered. Only a symmetric key can be returned in another `format`.
pub fn join(spec: &ObjectSpec, material: SecretBytes, format: Option<u32>) -> Result<Item> {
    let mut object = if spec.frame.is_empty() { frame(spec, RAW) } else { Item::decode(&spec.frame)? };
    let has = object.find(Tag::KeyBlock).and_then(|block| block.find(Tag::KeyFormatType)?.enumeration().ok());
    match format.filter(|format| has.is_some_and(|has| has != *format)) {
        None => {}
        Some(format @ (RAW | TRANSPARENT_SYMMETRIC)) if spec.kind == ObjectKind::SymmetricKey && !spec.wrapped => {
            object = frame(spec, format)
        }
        Some(_) => {
            return Err(Reason::KeyFormatTypeNotSupported
                .because("the object is only given in the format that it was registered in"));
        }
    }
    *material_in(&mut object)? = material.expose_owned();
    Ok(object)
}

/// The structure around the material, for objects that were generated, or registered through gRPC.
fn frame(spec: &ObjectSpec, format: u32) -> Item {
    const SEED: u32 = 2;
    const FIRST_EXTENSION: u32 = 0x8000_0000;
    let material =
        if format == RAW { Tag::KeyMaterial.bytes([]) } else { Tag::KeyMaterial.structure([Tag::Key.bytes([])]) };
    let mut block = vec![Tag::KeyFormatType.enumeration(format), Tag::KeyValue.structure([material])];
    if spec.algorithm != 0 {
        block.extend([
            Tag::CryptographicAlgorithm.enumeration(spec.algorithm),
            Tag::CryptographicLength.integer(spec.length_bits),
        ]);
    }
    tag(spec.kind).structure(match spec.kind {
        ObjectKind::Opaque => vec![Tag::OpaqueDataType.enumeration(FIRST_EXTENSION), Tag::OpaqueDataValue.bytes([])],
        ObjectKind::SecretData => vec![Tag::SecretDataType.enumeration(SEED), Tag::KeyBlock.structure(block)],
        _ => vec![Tag::KeyBlock.structure(block)],
    })
}

fn material_in(item: &mut Item) -> Result<&mut Vec<u8>> {
    const WAY: [Tag; 6] =
        [Tag::KeyBlock, Tag::KeyValue, Tag::KeyMaterial, Tag::Key, Tag::CertificateValue, Tag::OpaqueDataValue];
    let other = || {
        Reason::KeyFormatTypeNotSupported.because("the material must be one byte string, as in Raw, PKCS #1 or PKCS #8")
    };
    match &mut item.value {
        Value::Bytes(bytes) => Ok(bytes),
        Value::Structure(fields) => {
            material_in(fields.iter_mut().find(|field| WAY.contains(&field.tag)).ok_or_else(other)?)
        }
        _ => Err(other()),
    }
}
