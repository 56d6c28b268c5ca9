//! Every format against the committed vectors, both ways: sealing with the same values gives the same bytes, and the
//! vectors' bytes open. The vectors come from `docs/vectors/make.py`, which shares no code with this crate.

mod ciphertexts;

use claviger_core::algorithm::{Family, HashAlgorithm};
use claviger_core::cluster::member_list::{CustodianKeys, ShareHolder};
use claviger_core::codec::Canonical;
use claviger_core::crypto::hsm_key::{HsmExport, HsmKey, HsmKeyType, hsm_label};
use claviger_core::crypto::kdf::{self, KdfContext, Label, label};
use claviger_core::crypto::kem::{self, KemPublic, KemSecret, SealedBox};
use claviger_core::crypto::lthash::LtHash;
use claviger_core::crypto::{self, private::PrivateKey};
use claviger_core::custody::key_slot::{
    KeySlot, RootKey, RootKeyHalves, SlotKek, SlotKind, UnfinishedSlot, slots_digest,
};
use claviger_core::custody::share::{self, Share, ShareContext};
use claviger_core::decide::ClusterKeyPolicy;
use claviger_core::decide::VersionId;
use claviger_core::drbg::{Drbg, Fresh};
use claviger_core::error::{InvalidRequestKind, UnavailableKind};
use claviger_core::keyring::{Keyring, SlotPublic};
use claviger_core::keys::alias::AliasRecord;
use claviger_core::keys::annotations::KeyAnnotations;
use claviger_core::keys::key::TenantPolicy;
use claviger_core::keys::material::{Algorithm, Material, MaterialContext, Origin, UsageMask, WrappingKeys};
use claviger_core::keys::rules::KeyRules;
use claviger_core::name::{
    AliasName, Digest, KeyId, KeyName, Lineage, MaterialId, NodeId, RequestId, Signature, VerifyingKey,
};
use claviger_core::object::{AES, ObjectKind, ObjectRecord, ObjectSpec, ObjectState, RestorableObject};
use claviger_core::record::{RecordKey, TenantTag};
use claviger_core::secret::{Secret32, SecretBytes};
use claviger_core::time::UnixMs;
use serde_json::Value;

fn load_vectors(section: &str) -> Value {
    let all: Value = serde_json::from_str(include_str!("../../../../docs/vectors/v1.json")).unwrap();
    let found = all[section].clone();
    assert!(!found.is_null(), "no section {section}");
    found
}

fn bytes_from_hex(v: &Value) -> Vec<u8> {
    hex::decode(v.as_str().unwrap()).unwrap()
}

fn array_from_hex<const N: usize>(v: &Value) -> [u8; N] {
    bytes_from_hex(v).try_into().unwrap()
}

fn fresh_from_hex<const N: usize>(v: &Value) -> Fresh<N> {
    Fresh::from_entropy(array_from_hex(v))
}

fn drbg_from_hex(v: &Value) -> Drbg {
    Drbg::from_seed(fresh_from_hex(v))
}

fn secret_from_hex(v: &Value) -> Secret32 {
    Secret32::copy_from(&bytes_from_hex(v)).unwrap()
}

fn json_number<T: TryFrom<u64, Error: std::fmt::Debug>>(v: &Value) -> T {
    v.as_u64().unwrap().try_into().unwrap()
}

fn parse_name<T: std::str::FromStr<Err: std::fmt::Debug>>(v: &Value) -> T {
    v.as_str().unwrap().parse().unwrap()
}

fn non_empty_list(v: &Value) -> &[Value] {
    let list = v.as_array().unwrap();
    assert!(!list.is_empty());
    list
}

fn parse_label(v: &Value) -> Label {
    *label::ALL.iter().find(|l| l.as_str() == v.as_str().unwrap()).unwrap()
}

fn vector_lineage() -> Lineage {
    Lineage(array_from_hex(&load_vectors("root")["lineage"]))
}

fn vector_root_key() -> RootKey {
    let v = load_vectors("root");
    RootKey::new(json_number(&v["number"]), secret_from_hex(&v["key"]))
}

#[test]
fn every_label_has_a_vector() {
    let v = load_vectors("labels");
    assert_eq!(v.as_object().unwrap().len(), label::ALL.len());
    let key = secret_from_hex(&load_vectors("kdf")[0]["key"]);
    for label in label::ALL {
        let out = kdf::derive::<32>(&key, label, &KdfContext::new());
        assert_eq!(out.expose().as_slice(), bytes_from_hex(&v[label.as_str()]), "{}", label.as_str());
    }
}

#[test]
fn kdf_matches_vectors() {
    let v = load_vectors("kdf");
    let key = secret_from_hex(&v[0]["key"]);
    let narrow = kdf::derive::<32>(&key, parse_label(&v[0]["label"]), &KdfContext::new());
    assert_eq!(narrow.expose().as_slice(), bytes_from_hex(&v[0]["out"]));
    let ctx = KdfContext::new().u8(1).u16(2).u32(3).u64(4).len_prefixed(b"five").fixed_width(&[6; 32]);
    assert_eq!(ctx.as_slice(), bytes_from_hex(&v[1]["ctx"]));
    let wide = kdf::derive::<64>(&key, parse_label(&v[1]["label"]), &ctx);
    assert_eq!(wide.expose().as_slice(), bytes_from_hex(&v[1]["out"]));
}

#[test]
fn single_use_seal_matches_vectors() {
    for v in non_empty_list(&load_vectors("su")) {
        let (key, label, ctx) = (secret_from_hex(&v["key"]), parse_label(&v["label"]), KdfContext::new().u32(7));
        assert_eq!(ctx.as_slice(), bytes_from_hex(&v["ctx"]));
        let sealed = kdf::seal_with_single_use_key(
            &key,
            label,
            &ctx,
            &bytes_from_hex(&v["plaintext"]),
            fresh_from_hex(&v["salt"]),
        );
        assert_eq!(sealed, bytes_from_hex(&v["sealed"]));
        let opened = kdf::open_with_single_use_key(&key, label, &ctx, &bytes_from_hex(&v["sealed"])).unwrap();
        assert_eq!(opened.expose(), bytes_from_hex(&v["plaintext"]));
    }
}

#[test]
fn drbg_output_is_the_chacha20_key_stream() {
    let v = load_vectors("chance");
    assert_eq!(drbg_from_hex(&v["seed"]).fresh::<100>().into_bytes().as_slice(), bytes_from_hex(&v["bytes"]));
}

/// `make.py` asserts that its own X-Wing matches the draft's vector. This test checks the library's key pair.
#[test]
fn x_wing_key_generation_matches_vector() {
    let v = load_vectors("xwing");
    assert_eq!(
        KemSecret::from_seed(secret_from_hex(&v["seed"])).public_key().fingerprint().0,
        array_from_hex(&v["public_sha256"])
    );
}

#[test]
fn sealed_box_matches_vector() {
    let v = load_vectors("box");
    let (pair, label, ctx) =
        (KemSecret::from_seed(secret_from_hex(&v["seed"])), parse_label(&v["label"]), KdfContext::new().u32(7));
    let public = KemPublic::from_bytes(&bytes_from_hex(&v["public"])).unwrap();
    assert_eq!(pair.public_key(), public);
    let plaintext = bytes_from_hex(&v["plaintext"]);
    let sealed = kem::seal_to_public_key(
        &public,
        label,
        &ctx,
        &plaintext,
        fresh_from_hex(&v["randomness"]),
        fresh_from_hex(&v["salt"]),
    )
    .unwrap();
    assert_eq!(sealed.to_bytes(), bytes_from_hex(&v["sealed"]));
    let read = SealedBox::from_bytes(&bytes_from_hex(&v["sealed"])).unwrap();
    assert_eq!(kem::open_sealed_box(&pair, label, &ctx, &read).unwrap().expose(), plaintext);
}

fn parse_share_context(v: &Value) -> ShareContext {
    let region = v["region"].as_str().unwrap().parse().unwrap();
    let (epoch, k, n) = (json_number(&v["epoch"]), json_number(&v["threshold"]), json_number(&v["count"]));
    ShareContext::new(Lineage(array_from_hex(&v["lineage"])), region, epoch, k, n).unwrap()
}

fn parse_holder((i, v): (usize, &Value)) -> ShareHolder {
    let keys = CustodianKeys {
        identity: "spiffe://example.org/claviger/custodian/alice".parse().unwrap(),
        recipient: "age1example".into(),
        signing: VerifyingKey([1; 32]),
        duties: Signature([0; 64]),
    };
    let (digest, proof_key) = (Digest(array_from_hex(&v["digest"])), VerifyingKey(array_from_hex(&v["proof_key"])));
    ShareHolder { keys, index: u8::try_from(i + 1).unwrap(), digest, proof_key }
}

#[test]
fn dealt_shares_digests_and_proofs_match_vectors() {
    for v in non_empty_list(&load_vectors("sharing")) {
        let (ctx, challenge) = (parse_share_context(v), bytes_from_hex(&v["challenge"]));
        let dealt = share::deal(&secret_from_hex(&v["secret"]), &ctx, &mut drbg_from_hex(&v["seed"]));
        assert_eq!(dealt.len(), usize::from(ctx.share_count()));
        for (share, v) in dealt.iter().zip(non_empty_list(&v["shares"])) {
            assert_eq!(share.to_payload().expose(), bytes_from_hex(&v["payload"]));
            assert_eq!(share.digest().0, array_from_hex(&v["digest"]));
            assert_eq!(share.public_proof_key().0, array_from_hex(&v["proof_key"]));
            assert_eq!(share.sign_challenge(&challenge).0, array_from_hex(&v["proof"]));
            let proof = Signature(array_from_hex(&v["proof"]));
            assert!(share::verify_possession_proof(&VerifyingKey(array_from_hex(&v["proof_key"])), &challenge, &proof));
        }
    }
}

#[test]
fn combined_shares_match_vectors() {
    for v in non_empty_list(&load_vectors("sharing")) {
        let (ctx, all) = (parse_share_context(v), non_empty_list(&v["shares"]));
        let holders: Vec<ShareHolder> = all.iter().enumerate().map(parse_holder).collect();
        let last = all.iter().rev().take(usize::from(ctx.threshold()));
        let shares: Vec<Share> = last.map(|v| Share::from_payload(&bytes_from_hex(&v["payload"])).unwrap()).collect();
        assert_eq!(share::combine(&shares, &ctx, &holders).unwrap().expose().as_slice(), bytes_from_hex(&v["secret"]));
    }
}

#[test]
fn root_key_commitment_matches_vector() {
    assert_eq!(vector_root_key().commitment(&vector_lineage()).0, array_from_hex(&load_vectors("root")["commitment"]));
}

fn parse_slot_kind_and_kek(v: &Value) -> (SlotKind, SlotKek) {
    if v["unsealing"].is_null() {
        return (SlotKind::Static, SlotKek::from_static_key(secret_from_hex(&v["locker"])));
    }
    let region = v["region"].as_str().unwrap().parse().unwrap();
    let sharing = ShareContext::new(vector_lineage(), region, json_number(&v["epoch"]), 3, 5).unwrap();
    let kind = SlotKind::Custodians { epoch: json_number(&v["epoch"]) };
    (kind, SlotKek::from_unsealing_secret(&secret_from_hex(&v["unsealing"]), &sharing, json_number(&v["number"])))
}

/// The slot KEK in the vector is the one derived from U: each opens what the other locked.
#[test]
fn key_slots_match_vectors_and_unlock() {
    let commitment = vector_root_key().commitment(&vector_lineage());
    for v in non_empty_list(&load_vectors("slots")) {
        let (kind, slot_kek) = parse_slot_kind_and_kek(v);
        let slot = KeySlot::generate(
            json_number(&v["number"]),
            kind,
            &slot_kek,
            &vector_root_key(),
            &vector_lineage(),
            &mut drbg_from_hex(&v["seed"]),
        );
        assert_eq!(slot.to_bytes(), bytes_from_hex(&v["record"]));
        let read = KeySlot::from_bytes(&bytes_from_hex(&v["record"])).unwrap();
        for slot_kek in [slot_kek, SlotKek::from_static_key(secret_from_hex(&v["locker"]))] {
            let opened = read.unlock_root_key(&slot_kek, &vector_lineage(), &commitment).unwrap();
            assert_eq!(opened.secret().expose(), vector_root_key().secret().expose());
        }
    }
}

#[test]
fn hsm_slot_matches_vector() {
    let (v, mut drbg) = (&load_vectors("hsm_slot"), drbg_from_hex(&load_vectors("hsm_slot")["seed"]));
    let kind = SlotKind::Hsm { node: NodeId(json_number(&v["node"])), seal_epoch: json_number(&v["seal_epoch"]) };
    let new = UnfinishedSlot::generate(json_number(&v["number"]), kind, &mut drbg);
    assert_eq!(new.lock_context_bytes(&vector_lineage()), bytes_from_hex(&v["context"]));
    let seed = new.seed().expose().to_vec();
    let slot = new.into_key_slot(bytes_from_hex(&v["locked"]), &vector_root_key(), &vector_lineage(), &mut drbg);
    assert_eq!(slot.to_bytes(), bytes_from_hex(&v["record"]));
    assert_eq!(
        KeySlot::from_bytes(&slot.to_bytes()).unwrap().locked_seed_and_context(&vector_lineage()),
        (bytes_from_hex(&v["locked"]), bytes_from_hex(&v["context"]))
    );
    assert!(
        slot.unlock_root_key_with_seed(&seed, &vector_lineage(), &vector_root_key().commitment(&vector_lineage()))
            .is_some()
    );
}

/// For a cluster that needs both custodians and an HSM to open.
#[test]
fn sealed_root_key_halves_match_vectors() {
    let (v, of_hsm, commitment) =
        (&load_vectors("halves"), load_vectors("hsm_slot"), vector_root_key().commitment(&vector_lineage()));
    let mut drawn = drbg_from_hex(&v["seed"]);
    let halves = RootKeyHalves::split(&vector_root_key(), &mut drawn);
    let by_hsm = KeySlot::from_bytes(&bytes_from_hex(&of_hsm["record"])).unwrap();
    let mut sealed =
        |slot: &KeySlot| slot.resealed_with_half_of_root(&slot.public, &halves, &vector_lineage(), &mut drawn).unwrap();
    let (custodians, by_hsm) = (sealed(&vector_slots()[0]), sealed(&by_hsm));
    assert_eq!(
        (custodians.to_bytes(), by_hsm.to_bytes()),
        (bytes_from_hex(&v["custodians"]), bytes_from_hex(&v["hsm"]))
    );
    let slot_kek = parse_slot_kind_and_kek(&non_empty_list(&load_vectors("slots"))[0]).1;
    let one = KeySlot::from_bytes(&custodians.to_bytes())
        .unwrap()
        .unlock_root_key_half(&slot_kek, &vector_lineage())
        .unwrap();
    let seed =
        UnfinishedSlot::generate(3, SlotKind::Static, &mut drbg_from_hex(&of_hsm["seed"])).seed().expose().to_vec();
    let other = by_hsm.unlock_half_with_seed(&seed, &vector_lineage()).unwrap();
    assert_eq!(
        one.combine(&other, &vector_lineage(), &commitment).unwrap().secret().expose(),
        vector_root_key().secret().expose()
    );
    assert!(one.combine(&one, &vector_lineage(), &commitment).is_none());
    assert!(custodians.unlock_root_key(&slot_kek, &vector_lineage(), &commitment).is_none(), "neither opens alone");
    assert!(by_hsm.unlock_root_key_with_seed(&seed, &vector_lineage(), &commitment).is_none());
}

fn vector_slots() -> Vec<KeySlot> {
    non_empty_list(&load_vectors("slots"))
        .iter()
        .map(|v| KeySlot::from_bytes(&bytes_from_hex(&v["record"])).unwrap())
        .collect()
}

#[test]
fn slots_digest_matches_vector() {
    assert_eq!(slots_digest(&vector_slots()).0, array_from_hex(&load_vectors("slots_digest")));
}

fn vector_keyring() -> Keyring {
    let mut keyring = Keyring::generate(&mut drbg_from_hex(&load_vectors("keyring")["seed"]));
    vector_slots()
        .into_iter()
        .for_each(|s| keyring.upsert_slot_public_key(SlotPublic { number: s.number, public: s.public }));
    keyring
}

#[test]
fn sealed_keyring_matches_vector() {
    let v = load_vectors("keyring");
    assert_eq!(vector_keyring().public_txn_key().public.0, array_from_hex(&v["txn_public"]));
    assert_eq!(
        vector_keyring().seal(&vector_root_key(), &vector_lineage(), fresh_from_hex(&v["salt"])),
        bytes_from_hex(&v["sealed"])
    );
    let opened = Keyring::open(&vector_root_key(), &vector_lineage(), &bytes_from_hex(&v["sealed"])).unwrap();
    assert_eq!(opened.public_txn_key(), vector_keyring().public_txn_key());
    assert_eq!(opened.slot_public_keys(), vector_keyring().slot_public_keys());
    assert_eq!(
        opened.seal(&vector_root_key(), &vector_lineage(), fresh_from_hex(&v["salt"])),
        bytes_from_hex(&v["sealed"])
    );
}

#[test]
fn record_keys_match_vectors() {
    let (v, ring) = (load_vectors("keyring"), vector_keyring());
    let user: claviger_core::spiffe::SpiffeId = "spiffe://example.org/claviger/service/alice".parse().unwrap();
    let material = MaterialId([0xab, 0xcd, 0, 0, 0, 0, 0, 1]);
    let record_keys = [
        ("key", ring.key_record_key(&"tenants/acme/keys/invoice".parse().unwrap())),
        ("grant", ring.grant_record_key(&user.clone().into())),
        ("request", ring.request_record_key(&user, &RequestId([1; 16]))),
        ("material", ring.material_record_key(&KeyId([2; 16]), 3, &material)),
        ("page", ring.record_key_of_audit_record(&[4; 16])),
    ];
    for (name, record_key) in record_keys {
        assert_eq!(record_key.to_bytes(), bytes_from_hex(&v["places"][name]), "{name}");
    }
    assert_eq!(ring.tenant_tag(&"acme".parse().unwrap()).0, array_from_hex(&v["tenant_acme"]));
    let tag = (json_number(&v["audit_tag"]["number"]), array_from_hex(&v["audit_tag"]["tag"]));
    assert_eq!(ring.audit_tag(&bytes_from_hex(&v["audit_tag"]["text"])), tag);
}

#[test]
fn sealed_records_match_vectors() {
    let ring = vector_keyring();
    for v in non_empty_list(&load_vectors("records")) {
        let record_key = RecordKey::from_bytes(&bytes_from_hex(&v["place"])).unwrap();
        let (plaintext, replaces) = (bytes_from_hex(&v["plaintext"]), json_number(&v["replaces"]));
        let value = ring.seal_record(&vector_lineage(), &record_key, replaces, &plaintext, fresh_from_hex(&v["salt"]));
        assert_eq!(value, bytes_from_hex(&v["value"]));
        assert_eq!(
            ring.open_record(&vector_lineage(), &record_key, &bytes_from_hex(&v["value"])).ok().unwrap().expose(),
            plaintext
        );
    }
}

/// The whole record has 327,686 bytes: the vector has its hash, its first and its last key.
#[test]
fn sealed_bucket_keys_match_vector() {
    let v = load_vectors("buckets");
    let sealed = WrappingKeys::generate(&mut drbg_from_hex(&v["seed"])).seal(
        &vector_keyring(),
        &vector_lineage(),
        &mut drbg_from_hex(&v["salts_seed"]),
    );
    assert_eq!(sealed.len(), json_number::<usize>(&v["sealed_bytes"]));
    assert_eq!(sealed[6..86], bytes_from_hex(&v["first"]));
    assert_eq!(sealed[sealed.len() - 80..], bytes_from_hex(&v["last"]));
    assert_eq!(crypto::sha256(&[&sealed]).0, array_from_hex(&v["sealed_sha256"]));
    assert!(WrappingKeys::open(&sealed, &vector_keyring(), &vector_lineage()).is_some());
}

fn parse_material(v: &Value) -> Material {
    let context = MaterialContext {
        tenant: TenantTag(array_from_hex(&v["tenant"])),
        key: KeyId(array_from_hex(&v["key"])),
        version: json_number(&v["version"]),
        material: MaterialId(array_from_hex(&v["material"])),
        algorithm: Algorithm::from_number(json_number(&v["algorithm"])).unwrap(),
        usage: UsageMask::from_bits(json_number(&v["usage"])).unwrap(),
        exportable: v["exportable"] == 1,
        origin: Origin::from_bytes(&[json_number(&v["origin"])]).unwrap(),
    };
    Material::new(context, SecretBytes::from_vec(bytes_from_hex(&v["secret"])))
}

fn vector_wrapping_keys() -> WrappingKeys {
    WrappingKeys::generate(&mut drbg_from_hex(&load_vectors("buckets")["seed"]))
}

#[test]
fn sealed_material_matches_vectors() {
    let wrapping_keys = vector_wrapping_keys();
    for v in non_empty_list(&load_vectors("materials")).iter().chain([&load_vectors("material")]) {
        let material = parse_material(v);
        let (context, algorithm) = (material.context(), material.context().algorithm);
        assert_eq!(context.usage, UsageMask::for_algorithm(algorithm));
        assert_eq!(wrapping_keys.seal_material(&material, fresh_from_hex(&v["salt"])), bytes_from_hex(&v["sealed"]));
        let opened = wrapping_keys.open_material(context, &bytes_from_hex(&v["sealed"])).unwrap();
        assert_eq!(opened.secret().unwrap().expose(), bytes_from_hex(&v["secret"]));
        let is_usable =
            algorithm == Algorithm::Aes256Gcm || PrivateKey::parse(algorithm, opened.secret().unwrap()).is_some();
        assert!(is_usable, "{algorithm:?}");
        let id = VersionId { key: context.key, number: context.version, material: context.material, check: None };
        assert_eq!(
            id.with_check_value(algorithm, opened.secret().unwrap()).to_bytes(),
            bytes_from_hex(&v["version_id"])
        );
    }
}

#[test]
fn every_family_of_algorithms_has_a_vector_of_its_material() {
    let family = |algorithm: Algorithm| match algorithm.family() {
        Family::Rsa(scheme, ..) => (Family::Rsa(scheme, 0, HashAlgorithm::Sha256), algorithm.has_several_schemes()),
        other => (other, false),
    };
    let covered: Vec<_> = non_empty_list(&load_vectors("materials"))
        .iter()
        .map(|v| family(parse_material(v).context().algorithm))
        .collect();
    for algorithm in Algorithm::ALL {
        assert!(covered.contains(&family(*algorithm)), "{algorithm:?}");
    }
}

#[test]
fn stored_object_matches_vector() {
    let (v, ring, wrapping_keys) = (load_vectors("object"), vector_keyring(), vector_wrapping_keys());
    let object = ObjectRecord::from_bytes(&bytes_from_hex(&v["record"])).unwrap();
    assert_eq!(object.to_bytes(), bytes_from_hex(&v["record"]));
    assert_eq!(object.spec, ObjectSpec::for_raw_bytes(ObjectKind::SymmetricKey, AES, 256, 12));
    assert_eq!((object.created.0, object.updated.0, object.state()), (5, 6, ObjectState::Active));
    let secret = SecretBytes::from_vec(bytes_from_hex(&v["secret"]));
    assert_eq!(
        wrapping_keys.seal_object_material(&object, &secret, fresh_from_hex(&v["salt"])),
        bytes_from_hex(&v["sealed"])
    );
    assert_eq!(
        wrapping_keys.open_object_material(&object, &bytes_from_hex(&v["sealed"])).unwrap().expose(),
        secret.expose()
    );
    let record_keys = [
        ("tenant", ring.tenant_policy_record_key(&object.path.tenant)),
        ("last_use", ring.storage_key_of_last_use(&"tenants/acme/keys/invoice".parse().unwrap())),
        ("object", ring.object_record_key(&object.path)),
        ("destroyed", ring.destroyed_object_record_key(&object.path)),
        ("material", ring.object_material_record_key(&object.path)),
        ("restorable", ring.restorable_object_record_key(&object.path)),
        ("name", ring.object_name_record_key(&object.path.tenant, &object.metadata.names[0])),
    ];
    for (name, record_key) in record_keys {
        assert_eq!(record_key.to_bytes(), bytes_from_hex(&v["places"][name]), "{name}");
    }
    let restorable = RestorableObject { object, until: UnixMs(7) };
    assert_eq!(restorable.to_bytes(), bytes_from_hex(&v["restorable"]));
    assert_eq!(RestorableObject::from_bytes(&bytes_from_hex(&v["restorable"])), Ok(restorable));
}

#[test]
fn stored_alias_matches_vector() {
    let v = load_vectors("alias");
    let alias = AliasRecord {
        name: AliasName { tenant: parse_name(&v["tenant"]), alias: parse_name(&v["alias"]) },
        key: parse_name(&v["key"]),
        created: UnixMs(json_number(&v["created"])),
        updated: UnixMs(json_number(&v["changed"])),
    };
    assert_eq!(vector_keyring().alias_record_key(&alias.name).to_bytes(), bytes_from_hex(&v["place"]));
    assert_eq!(alias.to_bytes(), bytes_from_hex(&v["record"]));
    assert_eq!(AliasRecord::from_bytes(&bytes_from_hex(&v["record"])), Ok(alias));
}

#[test]
fn stored_annotations_match_vectors() {
    for v in non_empty_list(&load_vectors("annotations")) {
        let name = KeyName { tenant: parse_name(&v["tenant"]), key: parse_name(&v["key"]) };
        let annotations = KeyAnnotations {
            description: v["description"].as_str().unwrap().to_owned(),
            tags: serde_json::from_value(v["tags"].clone()).unwrap(),
            aliases: v["aliases"].as_array().unwrap().iter().map(parse_name).collect(),
            aws_policy: v["aws_policy"].as_str().unwrap_or_default().to_owned(),
        };
        assert_eq!(vector_keyring().annotations_record_key(&name).to_bytes(), bytes_from_hex(&v["place"]));
        assert_eq!(annotations.to_bytes(), bytes_from_hex(&v["record"]));
        assert_eq!(KeyAnnotations::from_bytes(&bytes_from_hex(&v["record"])), Ok(annotations));
    }
}

fn vector_key_rules() -> KeyRules {
    KeyRules {
        rotation_period_max_ms: 13,
        algorithms: Some([Algorithm::Aes256Gcm, Algorithm::TransitHmac].into_iter().collect()),
        forbid_exportable: true,
        forbid_import: false,
        require_hsm: true,
        destroy_wait_min_ms: 14,
    }
}

#[test]
fn stored_key_policies_match_vectors() {
    let first = ClusterKeyPolicy { rotate_after_backup: true, ..Default::default() };
    let second = ClusterKeyPolicy { rotate_after_backup: false, rules: vector_key_rules(), ..Default::default() };
    for (at, policy) in [first, second].into_iter().enumerate() {
        let record = bytes_from_hex(&load_vectors("key_policies")[at]);
        assert_eq!(policy.to_bytes(), record);
        assert_eq!(ClusterKeyPolicy::from_bytes(&record), Ok(policy));
    }
}

#[test]
fn stored_tenant_policies_match_vectors() {
    let first = TenantPolicy { rotation_period_ms: 5, destroy_wait_ms: 6, keys_max: 8, keys: 7, ..Default::default() };
    let second = TenantPolicy { objects_max: 10, objects: 9, ..first };
    let counts = [TenantPolicy { restorable_objects: Some(11), ..second }, TenantPolicy { granted_names: 12, ..first }];
    let with_rules = TenantPolicy { rules: vector_key_rules(), ..first };
    for (at, policy) in [first, second].into_iter().chain(counts).chain([with_rules]).enumerate() {
        let record = bytes_from_hex(&load_vectors("tenants")[at]);
        assert_eq!(policy.to_bytes(), record);
        assert_eq!(TenantPolicy::from_bytes(&record), Ok(policy));
    }
}

#[test]
fn state_hash_matches_vectors() {
    for v in non_empty_list(&load_vectors("lthash")) {
        let mut hash = LtHash::new();
        v["elements"].as_array().unwrap().iter().for_each(|e| hash.add(&bytes_from_hex(e)));
        assert_eq!(hash.digest().0, array_from_hex(&v["bytes_sha256"]));
    }
}

/// An independent implementation can learn what these numbers mean only from that page.
#[test]
fn formats_doc_lists_every_table_and_error_kind() {
    let page = include_str!("../../../../docs/formats.md");
    let (before, numbers) = page.split_once("\n## 18. ").expect("docs/formats.md has section 18");
    let numbers = numbers.split_whitespace().collect::<Vec<_>>().join(" ");
    let refused = InvalidRequestKind::ALL.iter().map(|one| format!(" {} {}", *one as u8, one.as_str()));
    let unavailable = UnavailableKind::ALL.iter().map(|one| format!(" {} {}", *one as u8, one.as_str()));
    let missing: Vec<String> = refused.chain(unavailable).filter(|one| !numbers.contains(one)).collect();
    assert!(missing.is_empty(), "not in section 18 of docs/formats.md: {missing:?}");
    let tables = before.split_once("\n## 15. ").expect("docs/formats.md has section 15").1;
    let is_table = |byte: &u8| RecordKey::from_bytes(&[[*byte].as_slice(), &[0; 48]].concat()).is_ok();
    let missing: Vec<u8> = (0..=u8::MAX).filter(is_table).filter(|t| !tables.contains(&format!("\n| {t} "))).collect();
    assert!(missing.is_empty(), "tables that are not in section 15 of docs/formats.md: {missing:?}");
}

#[test]
fn references_to_an_hsm_match_vectors() {
    let wrapping_keys = vector_wrapping_keys();
    for v in non_empty_list(&load_vectors("hsm_materials")) {
        let (material, sealed) = (parse_material(v), bytes_from_hex(&v["sealed"]));
        let key = HsmKey {
            id: bytes_from_hex(&v["hsm_id"]),
            public_key: bytes_from_hex(&v["public_key"]),
            export: HsmExport::Never,
        };
        let context = material.context();
        assert_eq!(key.to_bytes(), bytes_from_hex(&v["secret"]));
        assert_eq!(wrapping_keys.seal_material(&material, fresh_from_hex(&v["salt"])), sealed);
        assert!(HsmKeyType::for_algorithm(context.algorithm).unwrap().is_type_of(&key.public_key));
        assert_eq!(wrapping_keys.open_material(context, &sealed).unwrap().hsm_key(), Ok(key));
        assert!(context.origin == Origin::AttachedInHsm || v["label"] == hsm_label(&context.material));
        assert!(
            wrapping_keys.open_material(&MaterialContext { origin: Origin::Generated, ..*context }, &sealed).is_none()
        );
    }
}
