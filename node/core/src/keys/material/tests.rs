//! Tests: material opens only in its bucket, and with the context that it is bound to.

use super::*;

const LINEAGE: Lineage = Lineage([7; 32]);

fn seeded_drbg(seed: u8) -> Drbg {
    Drbg::from_seed(Fresh::from_entropy([seed; 32]))
}

fn material_context() -> MaterialContext {
    MaterialContext {
        tenant: TenantTag([1; 16]),
        key: KeyId([2; 16]),
        version: 3,
        material: MaterialId([0xab, 0xcd, 0, 0, 0, 0, 0, 1]),
        algorithm: Algorithm::Aes256Gcm,
        usage: UsageMask::ENCRYPT_DECRYPT,
        exportable: false,
        origin: Origin::Generated,
    }
}

#[test]
fn the_first_twelve_bits_choose_the_bucket() {
    assert_eq!(bucket_index(&material_context().material), 0xabc);
    assert_eq!(bucket_index(&MaterialId([0; 8])), 0);
    assert_eq!(bucket_index(&MaterialId([0xff; 8])), BUCKETS - 1);
}

#[test]
fn sealed_bucket_keys_round_trip() {
    let (ring, wrapping_keys) = (Keyring::generate(&mut seeded_drbg(1)), WrappingKeys::generate(&mut seeded_drbg(2)));
    let sealed = wrapping_keys.seal(&ring, &LINEAGE, &mut seeded_drbg(3));
    assert!(sealed.len() <= crate::keyring::barrier::RECORD_PLAINTEXT_BYTES_MAX);
    let opened = WrappingKeys::open(&sealed, &ring, &LINEAGE).unwrap();
    assert_eq!(opened.0.expose(), wrapping_keys.0.expose());
    let distinct: std::collections::BTreeSet<_> = wrapping_keys.0.expose().as_chunks::<32>().0.iter().collect();
    assert_eq!(distinct.len(), BUCKETS);
}

#[test]
fn refuses_changed_swapped_and_foreign_buckets() {
    let (ring, other) = (Keyring::generate(&mut seeded_drbg(1)), Keyring::generate(&mut seeded_drbg(9)));
    let sealed = WrappingKeys::generate(&mut seeded_drbg(2)).seal(&ring, &LINEAGE, &mut seeded_drbg(3));
    assert!(WrappingKeys::open(&sealed, &other, &LINEAGE).is_none());
    assert!(WrappingKeys::open(&sealed, &ring, &Lineage([8; 32])).is_none());
    assert!(WrappingKeys::open(&sealed[..sealed.len() - 1], &ring, &LINEAGE).is_none());
    assert!(WrappingKeys::open(&[&sealed[..], &[0]].concat(), &ring, &LINEAGE).is_none());
    let mut swapped = sealed.clone();
    let (first, second) = swapped[6..].split_at_mut(WRAPPED_BYTES);
    first.swap_with_slice(&mut second[..WRAPPED_BYTES]);
    assert!(WrappingKeys::open(&swapped, &ring, &LINEAGE).is_none());
    for at in (0..6).chain((6..sealed.len()).step_by(4_099)) {
        let mut changed = sealed.clone();
        changed[at] ^= 1;
        assert!(WrappingKeys::open(&changed, &ring, &LINEAGE).is_none(), "byte {at}");
    }
}

#[test]
fn sealed_material_round_trips() {
    let wrapping_keys = WrappingKeys::generate(&mut seeded_drbg(2));
    let material = Material::generate(material_context(), Fresh::from_entropy([5; 32]));
    let sealed = wrapping_keys.seal_material(&material, Fresh::from_entropy([6; 32]));
    let opened = wrapping_keys.open_material(&material_context(), &sealed).unwrap();
    assert_eq!((opened.aes_key().expose(), opened.context()), (&[5; 32], &material_context()));
}

#[test]
fn refuses_material_with_wrong_context_key_or_bytes() {
    let wrapping_keys = WrappingKeys::generate(&mut seeded_drbg(2));
    let sealed = wrapping_keys.seal_material(
        &Material::generate(material_context(), Fresh::from_entropy([5; 32])),
        Fresh::from_entropy([6; 32]),
    );
    let c = material_context();
    let wrong = [
        MaterialContext { tenant: TenantTag([9; 16]), ..c },
        MaterialContext { key: KeyId([9; 16]), ..c },
        MaterialContext { version: 4, ..c },
        MaterialContext { material: MaterialId([0xab, 0xcd, 0, 0, 0, 0, 0, 2]), ..c },
        MaterialContext { material: MaterialId([0xff; 8]), ..c },
        MaterialContext { usage: UsageMask(4), ..c },
        MaterialContext { exportable: true, ..c },
    ];
    for context in wrong {
        assert!(wrapping_keys.open_material(&context, &sealed).is_none(), "{context:?}");
    }
    assert!(WrappingKeys::generate(&mut seeded_drbg(3)).open_material(&c, &sealed).is_none());
    for bit in 0..sealed.len() * 8 {
        let mut changed = sealed.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(wrapping_keys.open_material(&c, &changed).is_none(), "bit {bit}");
    }
    assert!((0..sealed.len()).all(|n| wrapping_keys.open_material(&c, &sealed[..n]).is_none()));
    assert!(wrapping_keys.open_material(&c, &sealed).is_some());
}

#[test]
fn refuses_a_usage_that_is_unknown() {
    assert_eq!(UsageMask::from_bits(0xC), Ok(UsageMask::ENCRYPT_DECRYPT));
    for bits in [0, 4, 8, 0xD, u32::MAX] {
        assert_eq!(UsageMask::from_bits(bits), Err(Malformed::Unknown("key material has an unknown usage mask")));
    }
}
