//! Managed objects on the wire (§2.2): separates the material from the structure around it, and puts them together again.

use crate::failure::{Result, ResultReason};
use crate::tags::Tag;
use crate::ttlv::{TtlvItem, TtlvValue};
use claviger_core::object::{ObjectKind, ObjectSpec};
use claviger_core::secret::SecretBytes;

/// Key Format Types.
const RAW: u32 = 1;
const TRANSPARENT_SYMMETRIC: u32 = 7;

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

/// Takes the material out of the object in a Register, and notes the rest in `spec`.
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

/// Rebuilds the object as it was registered. Only a symmetric key can be returned in another `format`.
pub fn assemble_object(spec: &ObjectSpec, material: SecretBytes, format: Option<u32>) -> Result<TtlvItem> {
    let mut object = if spec.frame.is_empty() {
        default_structure_without_material(spec, RAW)
    } else {
        TtlvItem::decode(&spec.frame)?
    };
    let stored_format =
        object.find_field(Tag::KeyBlock).and_then(|block| block.find_field(Tag::KeyFormatType)?.as_enumeration().ok());
    match format.filter(|format| stored_format.is_some_and(|stored_format| stored_format != *format)) {
        None => {}
        Some(format @ (RAW | TRANSPARENT_SYMMETRIC)) if spec.kind == ObjectKind::SymmetricKey && !spec.wrapped => {
            object = default_structure_without_material(spec, format)
        }
        Some(_) => {
            return Err(ResultReason::KeyFormatTypeNotSupported
                .with_message("the object is only given in the format that it was registered in"));
        }
    }
    *find_material_mut(&mut object)? = material.expose_owned();
    Ok(object)
}

/// The structure around the material, for objects that were generated, or registered through gRPC.
fn default_structure_without_material(spec: &ObjectSpec, format: u32) -> TtlvItem {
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
