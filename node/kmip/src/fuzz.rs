//! Fuzz target: checks that every input of the parsers must pass.

use crate::message::{RequestOptions, protocol_version_item};
use crate::tags::Tag;
use crate::ttlv::TtlvItem;
use crate::{attributes, crypto, managed_object};
use claviger_core::time::UnixMs;

type Target = (&'static str, fn(&[u8]));

pub const TARGETS: &[Target] = &[("kmip", fuzz_request)];

/// A batch with a Register as MongoDB's drivers send it, with a name added, and an Encrypt.
pub fn seeds() -> Vec<Vec<u8>> {
    let name = Tag::AttributeValue.structure([Tag::NameValue.text("orders"), Tag::NameType.enumeration(1)]);
    let template =
        Tag::TemplateAttribute.structure([Tag::Attribute.structure([Tag::AttributeName.text("Name"), name])]);
    let block = Tag::KeyBlock
        .structure([Tag::KeyFormatType.enumeration(1), Tag::KeyValue.structure([Tag::KeyMaterial.bytes([7; 96])])]);
    let register = [
        Tag::ObjectType.enumeration(7),
        template,
        Tag::SecretData.structure([Tag::SecretDataType.enumeration(2), block]),
    ];
    let parameters = Tag::CryptographicParameters
        .structure([Tag::BlockCipherMode.enumeration(1), Tag::PaddingMethod.enumeration(3)]);
    let encrypt = [parameters, Tag::Data.bytes([1; 5]), Tag::IvCounterNonce.bytes([2; 16])];
    let item = |operation, payload| {
        Tag::BatchItem.structure([Tag::Operation.enumeration(operation), Tag::RequestPayload.structure(payload)])
    };
    let header = Tag::RequestHeader.structure([protocol_version_item(2), Tag::BatchCount.integer(2)]);
    vec![Tag::RequestMessage.structure([header, item(0x03, register), item(0x1f, encrypt)]).encode()]
}

fn fuzz_request(bytes: &[u8]) {
    let Ok(message) = TtlvItem::decode(bytes) else { return };
    assert!(message.encode() == bytes, "a message has two encodings");
    let _ = RequestOptions::parse(&message);
    for payload in message.fields_with_tag(Tag::BatchItem).filter_map(|item| item.find_field(Tag::RequestPayload)) {
        let _ = payload
            .optional_field(Tag::CryptographicParameters, |parameters| crypto::parse_cipher_input(payload, parameters));
        let Ok(mut new) = attributes::parse_new_object(payload, UnixMs(0)) else { continue };
        let Ok(material) = managed_object::extract_material(payload, &mut new.spec) else { continue };
        let again = managed_object::assemble_object(&new.spec, material, None);
        assert!(again.is_ok_and(|object| payload.fields().contains(&object)), "Get does not return what Register took");
    }
}

#[test]
fn fuzz_targets_pass_on_seeds_and_mutants() {
    assert!(RequestOptions::parse(&TtlvItem::decode(&seeds()[0]).unwrap()).is_ok());
    claviger_fuzz::run_targets_on_seeds_and_mutations(TARGETS, &seeds(), 20_000);
}
