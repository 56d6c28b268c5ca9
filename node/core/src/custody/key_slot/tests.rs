//! Tests: slots open only with their own slot KEK.

use super::*;
use crate::drbg::Fresh;

const LINEAGE: Lineage = Lineage([7; 32]);

fn seeded_drbg(seed: u8) -> Drbg {
    Drbg::from_seed(Fresh::from_entropy([seed; 32]))
}

fn test_root(number: u32) -> RootKey {
    RootKey::new(number, Secret32::copy_from(&[0x55; 32]).unwrap())
}

fn test_share_context(epoch: u32) -> ShareContext {
    ShareContext::new(LINEAGE, "eu-west".parse().unwrap(), epoch, 3, 5).unwrap()
}

fn test_slot_kek(seed: u8, epoch: u32, slot: u32) -> SlotKek {
    SlotKek::from_unsealing_secret(&Secret32::copy_from(&[seed; 32]).unwrap(), &test_share_context(epoch), slot)
}

fn test_slot_and_commitment() -> (KeySlot, Digest) {
    let kind = SlotKind::Custodians { epoch: 1 };
    let slot = KeySlot::generate(1, kind, &test_slot_kek(1, 1, 1), &test_root(1), &LINEAGE, &mut seeded_drbg(2));
    (slot, test_root(1).commitment(&LINEAGE))
}

#[test]
fn slot_round_trips_and_unlocks_its_root_key() {
    let (slot, commitment) = test_slot_and_commitment();
    let read = KeySlot::from_bytes(&slot.to_bytes()).unwrap();
    assert_eq!(read, slot);
    let opened = read.unlock_root_key(&test_slot_kek(1, 1, 1), &LINEAGE, &commitment).unwrap();
    assert_eq!((opened.number(), opened.secret().expose()), (1, test_root(1).secret().expose()));

    let file = || SlotKek::from_static_key(Secret32::copy_from(&[9; 32]).unwrap());
    let fixed = KeySlot::generate(2, SlotKind::Static, &file(), &test_root(1), &LINEAGE, &mut seeded_drbg(3));
    assert!(KeySlot::from_bytes(&fixed.to_bytes()).unwrap().unlock_root_key(&file(), &LINEAGE, &commitment).is_some());
}

#[test]
fn refuses_another_slot_kek_lineage_or_root() {
    let (slot, commitment) = test_slot_and_commitment();
    for wrong in [test_slot_kek(2, 1, 1), test_slot_kek(1, 2, 1), test_slot_kek(1, 1, 2)] {
        assert!(slot.unlock_root_key(&wrong, &LINEAGE, &commitment).is_none());
    }
    assert!(slot.unlock_root_key(&test_slot_kek(1, 1, 1), &Lineage([8; 32]), &commitment).is_none());
    assert!(slot.unlock_root_key(&test_slot_kek(1, 1, 1), &LINEAGE, &test_root(2).commitment(&LINEAGE)).is_none());
    assert!(slot.unlock_root_key(&test_slot_kek(1, 1, 1), &LINEAGE, &commitment).is_some());
}

#[test]
fn slot_is_resealed_with_a_new_root_key_without_its_kek() {
    let (slot, old) = test_slot_and_commitment();
    let next = slot.resealed_with_new_root(&slot.public.clone(), &test_root(2), &LINEAGE, &mut seeded_drbg(4)).unwrap();
    let commitment = test_root(2).commitment(&LINEAGE);
    assert_eq!(next.unlock_root_key(&test_slot_kek(1, 1, 1), &LINEAGE, &commitment).unwrap().number(), 2);
    assert!(next.unlock_root_key(&test_slot_kek(1, 1, 1), &LINEAGE, &old).is_none());
}

#[test]
fn refuses_to_reseal_to_a_public_half_that_was_swapped() {
    let (slot, _) = test_slot_and_commitment();
    let other = KemSecret::from_seed(Secret32::copy_from(&[6; 32]).unwrap()).public_key();
    assert!(slot.resealed_with_new_root(&other, &test_root(2), &LINEAGE, &mut seeded_drbg(4)).is_none());
}

#[test]
fn refuses_every_flipped_bit_cut_and_extension_of_a_slot() {
    let (slot, commitment) = test_slot_and_commitment();
    let (bytes, slot_kek) = (slot.to_bytes(), test_slot_kek(1, 1, 1));
    let opens = |bytes: &[u8]| {
        KeySlot::from_bytes(bytes).is_ok_and(|s| s.unlock_root_key(&slot_kek, &LINEAGE, &commitment).is_some())
    };
    assert!(opens(&bytes));
    for bit in 0..bytes.len() * 8 {
        let mut changed = bytes.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(!opens(&changed), "bit {bit}");
    }
    assert!((0..bytes.len()).all(|n| !opens(&bytes[..n])));
    assert!(!opens(&[bytes, vec![0]].concat()));
}

#[test]
fn slots_digest_depends_on_count_and_order() {
    let (a, _) = test_slot_and_commitment();
    let b = KeySlot { number: 2, ..a.clone() };
    assert_ne!(slots_digest(std::slice::from_ref(&a)), slots_digest(&[a.clone(), b.clone()]));
    assert_ne!(slots_digest(&[a.clone(), b.clone()]), slots_digest(&[b, a]));
}
