//! Every format against the committed vectors, both ways: sealing with the same values gives the same bytes, and the
//! vectors' bytes open. The vectors come from `docs/vectors/make.py`, which shares no code with this crate.

use claviger_core::algorithm::{Family, Hash};
use claviger_core::ciphertext::{
    self, Binding, CHUNK_BYTES, Ciphertext, Context, Cutter, SEALED_CHUNK_BYTES, STREAM_HEADER_BYTES, StreamHeader,
    StreamOpener, StreamSealer,
};
use claviger_core::codec::Canonical;
use claviger_core::crypto::{self, private::PrivateKey};
use claviger_core::custody::key_slot::{Halves, KeySlot, NewSlot, Root, SlotKek, SlotKind, slots_digest};
use claviger_core::custody::share::{self, Share, ShareContext};
use claviger_core::decide::VersionId;
use claviger_core::drbg::{Drbg, Fresh};
use claviger_core::error::{InvalidRequestKind, UnavailableKind};
use claviger_core::kdf::{self, Ctx, Label, label};
use claviger_core::kem::{self, KemPublic, KemSecret, SealedBox};
use claviger_core::key::TenantPolicy;
use claviger_core::keyring::{Keyring, SlotPublic};
use claviger_core::lthash::LtHash;
use claviger_core::material::{Algorithm, Material, MaterialContext, Origin, Usage, WrappingKeys};
use claviger_core::member_list::{CustodianKeys, Holder};
use claviger_core::name::{Digest, KeyId, Lineage, MaterialId, NodeId, RequestId, Signature, VerifyingKey};
use claviger_core::object::{AES, ObjectKind, ObjectRecord, ObjectSpec, ObjectState, RestorableObject};
use claviger_core::policy::Operation;
use claviger_core::record::{RecordKey, TenantTag};
use claviger_core::secret::{Secret32, SecretBytes};
use claviger_core::time::UnixMs;
use serde_json::Value;

fn vectors(section: &str) -> Value {
    let all: Value = serde_json::from_str(include_str!("../../../../docs/vectors/v1.json")).unwrap();
    let found = all[section].clone();
    assert!(!found.is_null(), "no section {section}");
    found
}

fn bytes(v: &Value) -> Vec<u8> {
    hex::decode(v.as_str().unwrap()).unwrap()
}

fn array<const N: usize>(v: &Value) -> [u8; N] {
    bytes(v).try_into().unwrap()
}

fn fresh<const N: usize>(v: &Value) -> Fresh<N> {
    Fresh::drawn(array(v))
}

fn drbg(v: &Value) -> Drbg {
    Drbg::grow(fresh(v))
}

fn secret(v: &Value) -> Secret32 {
    Secret32::copy_from(&bytes(v)).unwrap()
}

fn number<T: TryFrom<u64, Error: std::fmt::Debug>>(v: &Value) -> T {
    v.as_u64().unwrap().try_into().unwrap()
}

fn list(v: &Value) -> &[Value] {
    let list = v.as_array().unwrap();
    assert!(!list.is_empty());
    list
}

fn label_of(v: &Value) -> Label {
    *label::ALL.iter().find(|l| l.as_str() == v.as_str().unwrap()).unwrap()
}

fn lineage() -> Lineage {
    Lineage(array(&vectors("root")["lineage"]))
}

fn root() -> Root {
    let v = vectors("root");
    Root::new(number(&v["number"]), secret(&v["key"]))
}

#[test]
fn every_label_has_a_vector() {
    let v = vectors("labels");
    assert_eq!(v.as_object().unwrap().len(), label::ALL.len());
    let key = secret(&vectors("kdf")[0]["key"]);
    for label in label::ALL {
        let out = kdf::derive::<32>(&key, label, &Ctx::new());
        assert_eq!(out.expose().as_slice(), bytes(&v[label.as_str()]), "{}", label.as_str());
    }
}

#[test]
fn keys_are_derived_alike() {
    let v = vectors("kdf");
    let key = secret(&v[0]["key"]);
    let narrow = kdf::derive::<32>(&key, label_of(&v[0]["label"]), &Ctx::new());
    assert_eq!(narrow.expose().as_slice(), bytes(&v[0]["out"]));
    let ctx = Ctx::new().u8(1).u16(2).u32(3).u64(4).lp(b"five").fixed(&[6; 32]);
    assert_eq!(ctx.as_slice(), bytes(&v[1]["ctx"]));
    let wide = kdf::derive::<64>(&key, label_of(&v[1]["label"]), &ctx);
    assert_eq!(wide.expose().as_slice(), bytes(&v[1]["out"]));
}

#[test]
fn single_use_seals_alike() {
    for v in list(&vectors("su")) {
        let (key, label, ctx) = (secret(&v["key"]), label_of(&v["label"]), Ctx::new().u32(7));
        assert_eq!(ctx.as_slice(), bytes(&v["ctx"]));
        let sealed = kdf::seal(&key, label, &ctx, &bytes(&v["plaintext"]), fresh(&v["salt"]));
        assert_eq!(sealed, bytes(&v["sealed"]));
        let opened = kdf::open(&key, label, &ctx, &bytes(&v["sealed"])).unwrap();
        assert_eq!(opened.expose(), bytes(&v["plaintext"]));
    }
}

#[test]
fn chance_is_the_chacha20_key_stream() {
    let v = vectors("chance");
    assert_eq!(drbg(&v["seed"]).fresh::<100>().spend().as_slice(), bytes(&v["bytes"]));
}

/// `make.py` asserts that its own X-Wing matches the draft's vector. This test checks the library's key pair.
#[test]
fn x_wing_keys_grow_alike() {
    let v = vectors("xwing");
    assert_eq!(KemSecret::from_seed(secret(&v["seed"])).public().fingerprint().0, array(&v["public_sha256"]));
}

#[test]
fn boxes_seal_alike() {
    let v = vectors("box");
    let (pair, label, ctx) = (KemSecret::from_seed(secret(&v["seed"])), label_of(&v["label"]), Ctx::new().u32(7));
    let public = KemPublic::from_bytes(&bytes(&v["public"])).unwrap();
    assert_eq!(pair.public(), public);
    let plaintext = bytes(&v["plaintext"]);
    let sealed = kem::seal_to(&public, label, &ctx, &plaintext, fresh(&v["randomness"]), fresh(&v["salt"])).unwrap();
    assert_eq!(sealed.to_bytes(), bytes(&v["sealed"]));
    let read = SealedBox::from_bytes(&bytes(&v["sealed"])).unwrap();
    assert_eq!(kem::open(&pair, label, &ctx, &read).unwrap().expose(), plaintext);
}

fn sharing(v: &Value) -> ShareContext {
    let region = v["region"].as_str().unwrap().parse().unwrap();
    let (epoch, k, n) = (number(&v["epoch"]), number(&v["threshold"]), number(&v["count"]));
    ShareContext::new(Lineage(array(&v["lineage"])), region, epoch, k, n).unwrap()
}

fn holder((i, v): (usize, &Value)) -> Holder {
    let keys = CustodianKeys {
        identity: "spiffe://example.org/claviger/custodian/alice".parse().unwrap(),
        recipient: "age1example".into(),
        signing: VerifyingKey([1; 32]),
        duties: Signature([0; 64]),
    };
    let (digest, proof_key) = (Digest(array(&v["digest"])), VerifyingKey(array(&v["proof_key"])));
    Holder { keys, index: u8::try_from(i + 1).unwrap(), digest, proof_key }
}

#[test]
fn shares_are_dealt_and_told_apart_alike() {
    for v in list(&vectors("sharing")) {
        let (ctx, challenge) = (sharing(v), bytes(&v["challenge"]));
        let dealt = share::deal(&secret(&v["secret"]), &ctx, &mut drbg(&v["seed"]));
        assert_eq!(dealt.len(), usize::from(ctx.count()));
        for (share, v) in dealt.iter().zip(list(&v["shares"])) {
            assert_eq!(share.to_payload().expose(), bytes(&v["payload"]));
            assert_eq!(share.digest().0, array(&v["digest"]));
            assert_eq!(share.proof_key().0, array(&v["proof_key"]));
            assert_eq!(share.prove(&challenge).0, array(&v["proof"]));
            let proof = Signature(array(&v["proof"]));
            assert!(share::verify_proof(&VerifyingKey(array(&v["proof_key"])), &challenge, &proof));
        }
    }
}

#[test]
fn shares_combine_alike() {
    for v in list(&vectors("sharing")) {
        let (ctx, all) = (sharing(v), list(&v["shares"]));
        let holders: Vec<Holder> = all.iter().enumerate().map(holder).collect();
        let last = all.iter().rev().take(usize::from(ctx.threshold()));
        let shares: Vec<Share> = last.map(|v| Share::from_payload(&bytes(&v["payload"])).unwrap()).collect();
        assert_eq!(share::combine(&shares, &ctx, &holders).unwrap().expose().as_slice(), bytes(&v["secret"]));
    }
}

#[test]
fn the_root_commits_alike() {
    assert_eq!(root().commitment(&lineage()).0, array(&vectors("root")["commitment"]));
}

fn slot_kek(v: &Value) -> (SlotKind, SlotKek) {
    if v["unsealing"].is_null() {
        return (SlotKind::Static, SlotKek::static_key(secret(&v["locker"])));
    }
    let region = v["region"].as_str().unwrap().parse().unwrap();
    let sharing = ShareContext::new(lineage(), region, number(&v["epoch"]), 3, 5).unwrap();
    let kind = SlotKind::Custodians { epoch: number(&v["epoch"]) };
    (kind, SlotKek::custodians(&secret(&v["unsealing"]), &sharing, number(&v["number"])))
}

/// The slot KEK in the vector is the one derived from U: each opens what the other locked.
#[test]
fn slots_are_made_and_unlocked_alike() {
    let commitment = root().commitment(&lineage());
    for v in list(&vectors("slots")) {
        let (kind, slot_kek) = slot_kek(v);
        let made = KeySlot::make(number(&v["number"]), kind, &slot_kek, &root(), &lineage(), &mut drbg(&v["seed"]));
        assert_eq!(made.to_bytes(), bytes(&v["record"]));
        let read = KeySlot::from_bytes(&bytes(&v["record"])).unwrap();
        for slot_kek in [slot_kek, SlotKek::static_key(secret(&v["locker"]))] {
            let opened = read.unlock(&slot_kek, &lineage(), &commitment).unwrap();
            assert_eq!(opened.key().expose(), root().key().expose());
        }
    }
}

#[test]
fn a_slot_of_an_hsm_is_made_alike() {
    let (v, mut drbg) = (&vectors("hsm_slot"), drbg(&vectors("hsm_slot")["seed"]));
    let kind = SlotKind::Hsm { node: NodeId(number(&v["node"])), seal_epoch: number(&v["seal_epoch"]) };
    let new = NewSlot::generate(number(&v["number"]), kind, &mut drbg);
    assert_eq!(new.context(&lineage()), bytes(&v["context"]));
    let seed = new.seed().expose().to_vec();
    let made = new.locked(bytes(&v["locked"]), &root(), &lineage(), &mut drbg);
    assert_eq!(made.to_bytes(), bytes(&v["record"]));
    assert_eq!(
        KeySlot::from_bytes(&made.to_bytes()).unwrap().lock(&lineage()),
        (bytes(&v["locked"]), bytes(&v["context"]))
    );
    assert!(made.unlock_with(&seed, &lineage(), &root().commitment(&lineage())).is_some());
}

/// For a cluster that needs both custodians and an HSM to open.
#[test]
fn halves_of_a_root_key_are_sealed_alike() {
    let (v, of_hsm, commitment) = (&vectors("halves"), vectors("hsm_slot"), root().commitment(&lineage()));
    let mut drawn = drbg(&v["seed"]);
    let halves = Halves::of(&root(), &mut drawn);
    let by_hsm = KeySlot::from_bytes(&bytes(&of_hsm["record"])).unwrap();
    let mut sealed = |slot: &KeySlot| slot.reseal_half(&slot.public, &halves, &lineage(), &mut drawn).unwrap();
    let (custodians, by_hsm) = (sealed(&slots()[0]), sealed(&by_hsm));
    assert_eq!((custodians.to_bytes(), by_hsm.to_bytes()), (bytes(&v["custodians"]), bytes(&v["hsm"])));
    let slot_kek = slot_kek(&list(&vectors("slots"))[0]).1;
    let one = KeySlot::from_bytes(&custodians.to_bytes()).unwrap().unlock_half(&slot_kek, &lineage()).unwrap();
    let seed = NewSlot::generate(3, SlotKind::Static, &mut drbg(&of_hsm["seed"])).seed().expose().to_vec();
    let other = by_hsm.unlock_half_with(&seed, &lineage()).unwrap();
    assert_eq!(one.with(&other, &lineage(), &commitment).unwrap().key().expose(), root().key().expose());
    assert!(one.with(&one, &lineage(), &commitment).is_none());
    assert!(custodians.unlock(&slot_kek, &lineage(), &commitment).is_none(), "neither opens alone");
    assert!(by_hsm.unlock_with(&seed, &lineage(), &commitment).is_none());
}

fn slots() -> Vec<KeySlot> {
    list(&vectors("slots")).iter().map(|v| KeySlot::from_bytes(&bytes(&v["record"])).unwrap()).collect()
}

#[test]
fn the_slots_hash_alike() {
    assert_eq!(slots_digest(&slots()).0, array(&vectors("slots_digest")));
}

fn keyring() -> Keyring {
    let mut keyring = Keyring::generate(&mut drbg(&vectors("keyring")["seed"]));
    slots().into_iter().for_each(|s| keyring.remember_slot(SlotPublic { number: s.number, public: s.public }));
    keyring
}

#[test]
fn the_keyring_seals_alike() {
    let v = vectors("keyring");
    assert_eq!(keyring().txn_key().public.0, array(&v["txn_public"]));
    assert_eq!(keyring().seal(&root(), &lineage(), fresh(&v["salt"])), bytes(&v["sealed"]));
    let opened = Keyring::open(&root(), &lineage(), &bytes(&v["sealed"])).unwrap();
    assert_eq!(opened.txn_key(), keyring().txn_key());
    assert_eq!(opened.slots(), keyring().slots());
    assert_eq!(opened.seal(&root(), &lineage(), fresh(&v["salt"])), bytes(&v["sealed"]));
}

#[test]
fn records_have_their_places_alike() {
    let (v, ring) = (vectors("keyring"), keyring());
    let user = "spiffe://example.org/claviger/service/alice".parse().unwrap();
    let material = MaterialId([0xab, 0xcd, 0, 0, 0, 0, 0, 1]);
    let places = [
        ("key", ring.key_record(&"tenants/acme/keys/invoice".parse().unwrap())),
        ("grant", ring.grant_record(&user)),
        ("request", ring.request_record(&user, &RequestId([1; 16]))),
        ("material", ring.material_record(&KeyId([2; 16]), 3, &material)),
        ("page", ring.audit_record_key(&[4; 16])),
    ];
    for (name, place) in places {
        assert_eq!(place.to_bytes(), bytes(&v["places"][name]), "{name}");
    }
    assert_eq!(ring.tenant_tag(&"acme".parse().unwrap()).0, array(&v["tenant_acme"]));
    let tag = (number(&v["audit_tag"]["number"]), array(&v["audit_tag"]["tag"]));
    assert_eq!(ring.audit_tag(&bytes(&v["audit_tag"]["text"])), tag);
}

#[test]
fn records_seal_alike() {
    let ring = keyring();
    for v in list(&vectors("records")) {
        let place = RecordKey::from_bytes(&bytes(&v["place"])).unwrap();
        let (plaintext, replaces) = (bytes(&v["plaintext"]), number(&v["replaces"]));
        let value = ring.seal_record(&lineage(), &place, replaces, &plaintext, fresh(&v["salt"]));
        assert_eq!(value, bytes(&v["value"]));
        assert_eq!(ring.open_record(&lineage(), &place, &bytes(&v["value"])).ok().unwrap().expose(), plaintext);
    }
}

/// The whole record has 327,686 bytes: the vector has its hash, its first and its last key.
#[test]
fn buckets_seal_alike() {
    let v = vectors("buckets");
    let sealed =
        WrappingKeys::generate(&mut drbg(&v["seed"])).seal(&keyring(), &lineage(), &mut drbg(&v["salts_seed"]));
    assert_eq!(sealed.len(), number::<usize>(&v["sealed_bytes"]));
    assert_eq!(sealed[6..86], bytes(&v["first"]));
    assert_eq!(sealed[sealed.len() - 80..], bytes(&v["last"]));
    assert_eq!(crypto::sha256(&[&sealed]).0, array(&v["sealed_sha256"]));
    assert!(WrappingKeys::open(&sealed, &keyring(), &lineage()).is_some());
}

fn material(v: &Value) -> Material {
    let context = MaterialContext {
        tenant: TenantTag(array(&v["tenant"])),
        key: KeyId(array(&v["key"])),
        version: number(&v["version"]),
        material: MaterialId(array(&v["material"])),
        algorithm: Algorithm::from_number(number(&v["algorithm"])).unwrap(),
        usage: Usage::from_bits(number(&v["usage"])).unwrap(),
        exportable: v["exportable"] == 1,
        origin: Origin::from_bytes(&[number(&v["origin"])]).unwrap(),
    };
    Material::new(context, SecretBytes::take(bytes(&v["secret"])))
}

fn wrapping_keys() -> WrappingKeys {
    WrappingKeys::generate(&mut drbg(&vectors("buckets")["seed"]))
}

#[test]
fn material_seals_alike() {
    let wrapping_keys = wrapping_keys();
    for v in list(&vectors("materials")).iter().chain([&vectors("material")]) {
        let material = material(v);
        let (context, algorithm) = (material.context(), material.context().algorithm);
        assert_eq!(context.usage, Usage::of(algorithm));
        assert_eq!(wrapping_keys.seal_material(&material, fresh(&v["salt"])), bytes(&v["sealed"]));
        let opened = wrapping_keys.open_material(context, &bytes(&v["sealed"])).unwrap();
        assert_eq!(opened.secret().expose(), bytes(&v["secret"]));
        let is_usable = algorithm == Algorithm::Aes256Gcm || PrivateKey::parse(algorithm, opened.secret()).is_some();
        assert!(is_usable, "{algorithm:?}");
        let id = VersionId { key: context.key, number: context.version, material: context.material, check: None };
        assert_eq!(id.checked(algorithm, opened.secret()).to_bytes(), bytes(&v["version_id"]));
    }
}

#[test]
fn every_family_of_algorithms_has_a_vector_of_its_material() {
    let family = |algorithm: Algorithm| match algorithm.family() {
        Family::Rsa(scheme, ..) => Family::Rsa(scheme, 0, Hash::Sha256),
        other => other,
    };
    let covered: Vec<_> = list(&vectors("materials")).iter().map(|v| family(material(v).context().algorithm)).collect();
    for algorithm in Algorithm::ALL {
        assert!(covered.contains(&family(*algorithm)), "{algorithm:?}");
    }
}

#[test]
fn objects_are_stored_alike() {
    let (v, ring, wrapping_keys) = (vectors("object"), keyring(), wrapping_keys());
    let object = ObjectRecord::from_bytes(&bytes(&v["record"])).unwrap();
    assert_eq!(object.to_bytes(), bytes(&v["record"]));
    assert_eq!(object.spec, ObjectSpec::raw(ObjectKind::SymmetricKey, AES, 256, 12));
    assert_eq!((object.created.0, object.updated.0, object.state()), (5, 6, ObjectState::Active));
    let secret = SecretBytes::take(bytes(&v["secret"]));
    assert_eq!(wrapping_keys.seal_object(&object, &secret, fresh(&v["salt"])), bytes(&v["sealed"]));
    assert_eq!(wrapping_keys.open_object(&object, &bytes(&v["sealed"])).unwrap().expose(), secret.expose());
    let places = [
        ("tenant", ring.tenant_record(&object.path.tenant)),
        ("last_use", ring.last_use_record(&"tenants/acme/keys/invoice".parse().unwrap())),
        ("object", ring.object_record(&object.path)),
        ("destroyed", ring.destroyed_object_record(&object.path)),
        ("material", ring.object_material_record(&object.path)),
        ("restorable", ring.restorable_object_record(&object.path)),
        ("name", ring.object_name_record(&object.path.tenant, &object.metadata.names[0])),
    ];
    for (name, place) in places {
        assert_eq!(place.to_bytes(), bytes(&v["places"][name]), "{name}");
    }
    let restorable = RestorableObject { object, until: UnixMs(7) };
    assert_eq!(restorable.to_bytes(), bytes(&v["restorable"]));
    assert_eq!(RestorableObject::from_bytes(&bytes(&v["restorable"])), Ok(restorable));
}

#[test]
fn tenants_are_stored_alike() {
    let first = TenantPolicy { rotation_period_ms: 5, destroy_wait_ms: 6, keys_max: 8, keys: 7, ..Default::default() };
    for (at, policy) in [first, TenantPolicy { objects_max: 10, objects: 9, ..first }].into_iter().enumerate() {
        let record = bytes(&vectors("tenants")[at]);
        assert_eq!(policy.to_bytes(), record);
        assert_eq!(TenantPolicy::from_bytes(&record), Ok(policy));
    }
}

/// The vectors of a section in both formats, each with its material. Format 2 is made with an exportable key, and with an imported one.
fn in_both_formats(section: &str) -> Vec<(Material, Value)> {
    let (first, second) = (vectors(section), &vectors("format_2")[section]);
    let portable = vectors("materials");
    let portable: Vec<_> = list(&portable).iter().filter(|v| v["algorithm"] == 1).collect();
    let [imported, exportable] = portable[..] else { panic!("two AES keys are expected in `materials`") };
    let sections = [(&vectors("material"), &first), (exportable, second), (imported, second)];
    sections.into_iter().flat_map(|(key, all)| list(all).iter().map(move |v| (material(key), v.clone()))).collect()
}

#[test]
fn ciphertexts_seal_alike() {
    for (material, v) in in_both_formats("ciphertexts") {
        let pairs: Vec<(String, String)> = serde_json::from_value(v["context"].clone()).unwrap();
        let (context, plaintext) = (Context::new(&pairs).unwrap(), bytes(&v["plaintext"]));
        let sealed = ciphertext::encrypt(&material, &plaintext, &context, fresh(&v["salt"]), fresh(&v["nonce"]));
        assert_eq!(sealed.unwrap(), bytes(&v["ciphertext"]));
        let ciphertext = bytes(&v["ciphertext"]);
        let parsed = Ciphertext::parse(&ciphertext).unwrap();
        assert_eq!(ciphertext::decrypt(&material, &parsed, &context).unwrap().expose(), plaintext);
    }
}

/// Byte i is i mod 251.
fn counting(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|i| (i % 251) as u8).collect()
}

fn chunks(bytes: &[u8], chunk_bytes: usize) -> (Vec<SecretBytes>, SecretBytes) {
    let (mut cutter, mut piece) = (Cutter::new(chunk_bytes), bytes);
    let middle = std::iter::from_fn(|| cutter.cut(&mut piece)).collect();
    (middle, cutter.rest())
}

fn seal_stream(material: &Material, plaintext: &[u8], mut sealer: StreamSealer) -> Vec<u8> {
    let (middle, last) = chunks(plaintext, CHUNK_BYTES);
    let mut stream = sealer.header().as_bytes().to_vec();
    for chunk in &middle {
        let (sealed, next) = sealer.seal(material, chunk).unwrap();
        stream.extend(sealed);
        sealer = next;
    }
    stream.extend(sealer.seal_last(material, &last).unwrap());
    stream
}

fn open_stream(material: &Material, context: &Context, stream: &[u8]) -> Vec<u8> {
    let (head, sealed) = stream.split_at(STREAM_HEADER_BYTES);
    let mut opener = StreamOpener::begin(material, context, StreamHeader::parse(head).unwrap()).ok().unwrap();
    let (middle, last) = chunks(sealed, SEALED_CHUNK_BYTES);
    let mut plaintext = Vec::new();
    for chunk in &middle {
        let (opened, next) = opener.open(material, chunk.expose()).ok().unwrap();
        plaintext.extend_from_slice(opened.expose());
        opener = next;
    }
    plaintext.extend_from_slice(opener.open_last(material, last.expose()).unwrap().expose());
    plaintext
}

#[test]
fn streams_seal_alike() {
    check_streams("streams", Binding::None);
}

#[test]
fn streams_whose_key_is_bound_to_the_context_seal_alike() {
    check_streams("bound_streams", Binding::Context);
}

fn check_streams(section: &str, binding: Binding) {
    for (material, v) in in_both_formats(section) {
        let pairs: Vec<(String, String)> = serde_json::from_value(v["context"].clone()).unwrap();
        let (context, plaintext) = (Context::new(&pairs).unwrap(), counting(number(&v["plaintext_bytes"])));
        let sealer = StreamSealer::begin(&material, &context, binding, fresh(&v["salt"]), fresh(&v["nonce_prefix"]));
        let stream = seal_stream(&material, &plaintext, sealer);
        assert_eq!(stream.len(), number::<usize>(&v["stream_bytes"]));
        assert_eq!(stream[..STREAM_HEADER_BYTES], array::<STREAM_HEADER_BYTES>(&v["head"]));
        assert_eq!(stream[stream.len() - 16..], array::<16>(&v["last_tag"]));
        assert_eq!(crypto::sha256(&[&stream]).0, array(&v["stream_sha256"]));
        if let Some(whole) = v.get("stream") {
            assert_eq!(stream, bytes(whole));
        }
        assert_eq!(open_stream(&material, &context, &stream), plaintext);
    }
}

#[test]
fn states_hash_alike() {
    for v in list(&vectors("lthash")) {
        let mut hash = LtHash::new();
        v["elements"].as_array().unwrap().iter().for_each(|e| hash.add(&bytes(e)));
        assert_eq!(hash.digest().0, array(&v["bytes_sha256"]));
    }
}

/// An independent implementation can learn what these numbers mean only from that page.
#[test]
fn the_page_has_every_table_call_and_reason() {
    let page = include_str!("../../../../docs/formats.md");
    let (before, numbers) = page.split_once("\n## 18. ").expect("docs/formats.md has section 18");
    let numbers = numbers.split_whitespace().collect::<Vec<_>>().join(" ");
    let calls = Operation::ALL.iter().map(|one| format!(" {} {}", *one as u16, one.word()));
    let refused = InvalidRequestKind::ALL.iter().map(|one| format!(" {} {}", *one as u8, one.word()));
    let unavailable = UnavailableKind::ALL.iter().map(|one| format!(" {} {}", *one as u8, one.word()));
    let missing: Vec<String> = calls.chain(refused).chain(unavailable).filter(|one| !numbers.contains(one)).collect();
    assert!(missing.is_empty(), "not in section 18 of docs/formats.md: {missing:?}");
    let tables = before.split_once("\n## 15. ").expect("docs/formats.md has section 15").1;
    let is_table = |byte: &u8| RecordKey::from_bytes(&[[*byte].as_slice(), &[0; 48]].concat()).is_ok();
    let missing: Vec<u8> = (0..=u8::MAX).filter(is_table).filter(|t| !tables.contains(&format!("\n| {t} "))).collect();
    assert!(missing.is_empty(), "tables that are not in section 15 of docs/formats.md: {missing:?}");
}
