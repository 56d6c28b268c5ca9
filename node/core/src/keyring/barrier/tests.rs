//! Tests: sealed records open at their own record key, and at no other.

use super::*;
use crate::drbg::Drbg;
use crate::record::{Table, TenantTag};
use proptest::prelude::*;

const LINEAGE: Lineage = Lineage([7; 32]);
const RECORD_KEY: RecordKey = RecordKey { table: Table::Key, tenant: TenantTag([1; 16]), tag: [2; 32] };

fn test_keyring(seed: u8) -> Keyring {
    Keyring::generate(&mut Drbg::from_seed(Fresh::from_entropy([seed; 32])))
}

fn seal_test_record(plaintext: &[u8]) -> Vec<u8> {
    test_keyring(1).seal_record(&LINEAGE, &RECORD_KEY, 9, plaintext, Fresh::from_entropy([3; 32]))
}

proptest! {
    #[test]
    fn sealed_record_round_trips(plaintext in prop::collection::vec(any::<u8>(), 0..400), salt: [u8; 32]) {
        let value = test_keyring(1).seal_record(&LINEAGE, &RECORD_KEY, 9, &plaintext, Fresh::from_entropy(salt));
        let opened = test_keyring(1).open_record(&LINEAGE, &RECORD_KEY, &value);
        prop_assert_eq!(opened.map(|p| p.expose().to_vec()), Ok(plaintext.clone()));
        prop_assert_eq!((value.len() - CLEAR_BYTES - SU_BYTES) % PAD_BYTES, 0);
    }
}

/// Sizes on disk reveal the length of a plaintext only in steps of 64 bytes.
#[test]
fn padding_hides_length_within_64_bytes() {
    let widths: Vec<usize> = [0, 1, 60, 61, 124, 125].map(|n| seal_test_record(&vec![0; n]).len()).to_vec();
    assert_eq!(widths, [126, 126, 126, 190, 190, 254]);
    assert!(seal_test_record(&vec![0; RECORD_PLAINTEXT_BYTES_MAX]).len() <= RECORD_BYTES_MAX);
}

#[test]
fn refuses_another_record_key_cluster_or_keyring() {
    let value = seal_test_record(b"value");
    let record_keys = [
        RecordKey { table: Table::Grant, ..RECORD_KEY },
        RecordKey { tenant: TenantTag([9; 16]), ..RECORD_KEY },
        RecordKey { tag: [9; 32], ..RECORD_KEY },
    ];
    for record_key in record_keys {
        assert_eq!(
            test_keyring(1).open_record(&LINEAGE, &record_key, &value).err(),
            Some(EncryptedRecordError::Tampered)
        );
    }
    let foreign = test_keyring(1).open_record(&Lineage([8; 32]), &RECORD_KEY, &value);
    assert_eq!(foreign.err(), Some(EncryptedRecordError::Tampered));
    assert_eq!(test_keyring(2).open_record(&LINEAGE, &RECORD_KEY, &value).err(), Some(EncryptedRecordError::Tampered));
    assert!(test_keyring(1).open_record(&LINEAGE, &RECORD_KEY, &value).is_ok());
}

#[test]
fn refuses_every_flipped_bit_cut_and_extension_of_a_record() {
    let (ring, value) = (test_keyring(1), seal_test_record(b"value"));
    for bit in 0..value.len() * 8 {
        let mut changed = value.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(ring.open_record(&LINEAGE, &RECORD_KEY, &changed).is_err(), "bit {bit}");
    }
    assert!((0..value.len()).all(|n| ring.open_record(&LINEAGE, &RECORD_KEY, &value[..n]).is_err()));
    assert!(ring.open_record(&LINEAGE, &RECORD_KEY, &[value, vec![0]].concat()).is_err());
}

#[test]
fn refuses_an_unknown_term_by_its_number() {
    let mut value = seal_test_record(b"value");
    value[5] = 2;
    assert_eq!(test_keyring(1).open_record(&LINEAGE, &RECORD_KEY, &value).err(), Some(EncryptedRecordError::Term(2)));
}

#[test]
fn refuses_nonzero_or_excess_padding() {
    let padded = pad(b"value").expose_owned();
    assert!(unpad(&padded).is_ok());
    assert_eq!(
        unpad(&[&padded[..], &[0; 64]].concat()).err(),
        Some(Malformed::Invalid("an encrypted record has invalid padding"))
    );
    assert_eq!(unpad(&[]).err(), Some(Malformed::Short));
    let mut dirty = padded.clone();
    dirty[63] = 1;
    assert_eq!(unpad(&dirty).err(), Some(Malformed::Invalid("an encrypted record has invalid padding")));
    assert_eq!(padded.len(), padded.capacity());
}
