//! Fuzz target: checks that every input of the parsers must pass.

use crate::links::LinkType;
use crate::message::{RequestOptions, protocol_version_item};
use crate::rekey::RekeyRequest;
use crate::tags::Tag;
use crate::ttlv::TtlvItem;
use crate::{attributes, crypto, key_pair, managed_object, oaep};
use claviger_core::decide::{NewObject, ReplacementRequest};
use claviger_core::name::ObjectId;
use claviger_core::object::{ObjectPath, ObjectRecord};
use claviger_core::secret::SecretBytes;
use claviger_core::time::UnixMs;

type Target = (&'static str, fn(&[u8]));

pub const TARGETS: &[Target] = &[("kmip", fuzz_request)];

const IDS: [ObjectId; 2] = [ObjectId([1; 16]), ObjectId([2; 16])];
const NOW: UnixMs = UnixMs(0);

pub fn seeds() -> Vec<Vec<u8>> {
    vec![seed_with_secret(), seed_with_key_pair()]
}

/// A Register as MongoDB's drivers send it, with a name added, and an Encrypt.
fn seed_with_secret() -> Vec<u8> {
    let secret = [Tag::SecretDataType.enumeration(2), key_block(1, &[7; 96], [])];
    let register =
        vec![Tag::ObjectType.enumeration(7), named(Tag::TemplateAttribute), Tag::SecretData.structure(secret)];

    let parameters = [Tag::BlockCipherMode.enumeration(1), Tag::PaddingMethod.enumeration(3)];
    let parameters = Tag::CryptographicParameters.structure(parameters);
    let encrypt = vec![parameters, Tag::Data.bytes([1; 5]), Tag::IvCounterNonce.bytes([2; 16])];

    encode_request(vec![batch_item(0x03, register), batch_item(0x1f, encrypt)])
}

/// A Create Key Pair, a Register of each half of a tiny RSA key, a Re-key and a Decrypt.
fn seed_with_key_pair() -> Vec<u8> {
    let create = vec![named(Tag::CommonTemplateAttribute), named(Tag::PublicKeyTemplateAttribute)];
    let register = |kind, tag: Tag, der: &[u8]| {
        let block = key_block(3, der, [Tag::CryptographicAlgorithm.enumeration(4)]);
        batch_item(0x03, vec![Tag::ObjectType.enumeration(kind), named(Tag::TemplateAttribute), tag.structure([block])])
    };

    let parameters = [Tag::PaddingMethod.enumeration(2), Tag::HashingAlgorithm.enumeration(6), Tag::PSource.bytes([3])];
    let decrypt = vec![Tag::CryptographicParameters.structure(parameters), Tag::Data.bytes([1; 5])];

    encode_request(vec![
        batch_item(0x02, create),
        register(3, Tag::PublicKey, &[0x30, 7, 2, 2, 0, 187, 2, 1, 3]),
        register(4, Tag::PrivateKey, &[0x30, 13, 2, 1, 0, 2, 2, 0, 187, 2, 1, 3, 2, 1, 107]),
        batch_item(0x04, vec![named(Tag::TemplateAttribute)]),
        batch_item(0x20, decrypt),
    ])
}

fn named(template: Tag) -> TtlvItem {
    let name = Tag::AttributeValue.structure([Tag::NameValue.text("orders"), Tag::NameType.enumeration(1)]);
    template.structure([Tag::Attribute.structure([Tag::AttributeName.text("Name"), name])])
}

fn key_block(format: u32, material: &[u8], more: impl IntoIterator<Item = TtlvItem>) -> TtlvItem {
    let fields = [Tag::KeyFormatType.enumeration(format), Tag::KeyValue.structure([Tag::KeyMaterial.bytes(material)])];
    Tag::KeyBlock.structure(fields.into_iter().chain(more))
}

fn batch_item(operation: u32, payload: Vec<TtlvItem>) -> TtlvItem {
    Tag::BatchItem.structure([Tag::Operation.enumeration(operation), Tag::RequestPayload.structure(payload)])
}

fn encode_request(items: Vec<TtlvItem>) -> Vec<u8> {
    let header = Tag::RequestHeader.structure([protocol_version_item(2), Tag::BatchCount.integer(items.len() as u32)]);
    Tag::RequestMessage.structure([header].into_iter().chain(items)).encode()
}

fn fuzz_request(bytes: &[u8]) {
    let Ok(message) = TtlvItem::decode(bytes) else { return };
    assert!(message.encode() == bytes, "a message has two encodings");
    let _ = RequestOptions::parse(&message);

    for payload in message.fields_with_tag(Tag::BatchItem).filter_map(|item| item.find_field(Tag::RequestPayload)) {
        if let Some(parameters) = payload.find_field(Tag::CryptographicParameters) {
            let _ = crypto::parse_cipher_input(payload, parameters);
            let _ = oaep::parse_input(payload, parameters);
        }
        check_register(payload);
        check_key_pair(payload);
        check_rekey(payload);
    }
}

fn check_register(payload: &TtlvItem) {
    let Ok(mut new) = attributes::parse_new_object(payload, NOW) else { return };
    let Ok(material) = managed_object::extract_material(payload, &mut new.spec) else { return };
    let get =
        |format| managed_object::assemble_object(&new.spec, SecretBytes::from_vec(material.expose().to_vec()), format);

    assert!(get(None).is_ok_and(|object| payload.fields().contains(&object)), "Get does not return what Register took");
    for object in (1..=0x0b).filter_map(|format| get(Some(format)).ok()) {
        assert!(TtlvItem::decode(&object.encode()).is_ok(), "a converted key is not valid TTLV");
    }
}

fn check_key_pair(payload: &TtlvItem) {
    let Ok(pair) = key_pair::parse_key_pair(payload, IDS[0], IDS[1], NOW) else { return };
    let is_shared = |name| pair.private.metadata.names.contains(name);
    assert!(!pair.public.metadata.names.iter().any(is_shared), "both halves have one name");

    assert_eq!(LinkType::PublicKey.find_target(&to_record(pair.private, IDS[0])), Some(IDS[1]));
    assert_eq!(LinkType::PrivateKey.find_target(&to_record(pair.public, IDS[1])), Some(IDS[0]));
}

/// Replaces the key that the same payload would create.
fn check_rekey(payload: &TtlvItem) {
    let Ok(request) = RekeyRequest::parse(payload, NOW) else { return };
    let Ok(old) = attributes::parse_new_object(payload, NOW) else { return };
    let mut old = to_record(old, IDS[0]);

    let replacement = request.describe_replacement(&old, IDS[1]).expect("the request asks for nothing new");
    assert!(replacement.new.metadata.names == old.metadata.names, "the names did not move");

    old.metadata.attributes = replacement.old_attributes;
    assert_eq!(request.find_replacement(&old), Some(IDS[1]), "a repeated request would make a second key");
}

fn to_record(new: NewObject, id: ObjectId) -> ObjectRecord {
    let path = ObjectPath { tenant: "acme".parse().expect("a valid name"), id };
    ObjectRecord { path, spec: new.spec, metadata: new.metadata, created: NOW, updated: NOW, history: Vec::new() }
}

#[test]
fn fuzz_targets_pass_on_seeds_and_mutants() {
    for seed in seeds() {
        assert!(RequestOptions::parse(&TtlvItem::decode(&seed).unwrap()).is_ok());
    }
    claviger_fuzz::run_targets_on_seeds_and_mutations(TARGETS, &seeds(), 20_000);
}
