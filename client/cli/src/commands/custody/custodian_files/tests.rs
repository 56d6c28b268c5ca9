use super::*;
use claviger_core::custody::share::{self, ShareContext};
use claviger_core::drbg::{Drbg, Fresh};
use claviger_core::name::Lineage;
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// Permits fewer spare shares than recommended.
const FEW_SPARES: SparesArgs = SparesArgs { few_spares: true };

pub fn custodian_identity(name: &str) -> Identity {
    format!("spiffe://example.org/claviger/custodian/{name}").parse().unwrap()
}

/// Makes a custodian's private file, and five share files of which the second is for this custodian.
pub fn create_custodian_with_shares(folder: &Path) -> (PathBuf, Vec<ShareFile>) {
    let (private_file, _, keys) = generate_and_write_key_files(custodian_identity("bob"), folder, false, None).unwrap();
    let context = ShareContext::new(Lineage([7; 32]), "main".parse().unwrap(), 1, 3, 5).unwrap();
    let mut drbg = Drbg::from_seed(Fresh::from_entropy([1; 32]));
    let shares = share::deal(&Secret32::from_fresh(Fresh::from_entropy([2; 32])), &context, &mut drbg);
    #[expect(deprecated, reason = "custodians' files have X25519 keys")]
    let recipient: x25519::Recipient = keys.recipient.parse().unwrap();
    let file = |share: &Share| ShareFile {
        cluster: "demo".parse().unwrap(),
        context: context.clone(),
        slot: 1,
        index: share.index(),
        holder: keys.identity.clone(),
        checksum: share.digest(),
        armor: age::encrypt_and_armor(&recipient, &share.to_payload().expose_owned()).unwrap(),
    };
    (private_file, shares.iter().map(file).collect())
}

#[test]
fn keygen_writes_a_private_file_that_reads_back_and_never_loses_old_keys() {
    let folder = tempfile::tempdir().unwrap();
    let (private_file, public_file, keys) =
        generate_and_write_key_files(custodian_identity("alice"), folder.path(), false, None).unwrap();
    assert_eq!(fs::metadata(&private_file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(read_public_key_file(&public_file).unwrap(), keys);
    assert_eq!(read_private_key_file(&private_file).unwrap().keys, keys);
    let (private, public) = (fs::read_to_string(&private_file).unwrap(), fs::read_to_string(&public_file).unwrap());
    assert!(private.contains("AGE-SECRET-KEY-1") && !public.contains("AGE-SECRET-KEY"));
    assert!(!public.contains("signing_seed"));
    assert!(toml::from_str::<toml::Table>(&public).is_ok());
    assert!(
        generate_and_write_key_files(custodian_identity("alice"), folder.path(), false, None).is_err(),
        "keys are not overwritten"
    );
    assert_eq!(fs::read_to_string(&private_file).unwrap(), private);
    for n in 1..3 {
        let before = fs::read(&private_file).unwrap();
        generate_and_write_key_files(custodian_identity("alice"), folder.path(), true, None).unwrap();
        assert_eq!(
            fs::read(folder.path().join(format!("alice.custodian.old-{n}"))).unwrap(),
            before,
            "the old private file is kept"
        );
    }
    assert!(
        generate_and_write_key_files(
            "spiffe://example.org/claviger/service/x".parse().unwrap(),
            folder.path(),
            false,
            None
        )
        .is_err()
    );
}

/// Custodians check this before they give a file away.
#[test]
fn private_file_is_recognized_with_any_line_endings() {
    let folder = tempfile::tempdir().unwrap();
    let (private_file, public_file, _) =
        generate_and_write_key_files(custodian_identity("alice"), folder.path(), false, None).unwrap();
    let text = fs::read_to_string(&private_file).unwrap();
    for carried in [text.clone(), text.trim_end().to_owned(), text.replace('\n', "\r\n"), format!("\u{feff}{text}\n")] {
        fs::write(&private_file, carried).unwrap();
        assert!(
            crate::commands::custody::custodian::describe_private_or_public(&private_file)
                .unwrap()
                .starts_with("private")
        );
        assert!(read_private_key_file(&private_file).is_ok());
    }
    assert_eq!(crate::commands::custody::custodian::describe_private_or_public(&public_file).unwrap(), "public");
}

/// The file comes from another person.
#[test]
fn public_file_parser_accepts_only_canonical_text() {
    let folder = tempfile::tempdir().unwrap();
    let (_, public, _) = generate_and_write_key_files(custodian_identity("alice"), folder.path(), false, None).unwrap();
    let read: claviger_fuzz::FuzzTarget = ("public-file", |input| {
        let text = std::str::from_utf8(input).unwrap_or_default();
        if let Some(keys) = parse_public_key_file(text) {
            assert_eq!(format_public_file(&keys).as_str(), text);
        }
    });
    claviger_fuzz::run_targets_on_seeds_and_mutations(&[read], &[fs::read(public).unwrap()], 20_000);
}

#[test]
fn refuses_private_files_with_loose_permissions_or_mismatched_keys() {
    let folder = tempfile::tempdir().unwrap();
    let (alice, public, _) =
        generate_and_write_key_files(custodian_identity("alice"), folder.path(), false, None).unwrap();
    let (bob, ..) = generate_and_write_key_files(custodian_identity("bob"), folder.path(), false, None).unwrap();
    assert!(read_private_key_file(&public).is_err());
    let (a, b) = (fs::read_to_string(&alice).unwrap(), fs::read_to_string(&bob).unwrap());
    let line = |text: &str, name: &str| text.lines().find(|l| l.starts_with(name)).unwrap().to_owned();
    fs::write(&alice, a.replace(&line(&a, "age_identity"), &line(&b, "age_identity"))).unwrap();
    assert!(
        read_private_key_file(&alice)
            .err()
            .unwrap()
            .message
            .contains("its public key does not belong to its private key")
    );
    fs::write(&alice, a.replace(&line(&a, "signing_seed"), &line(&b, "signing_seed"))).unwrap();
    assert!(
        read_private_key_file(&alice)
            .err()
            .unwrap()
            .message
            .contains("its public key does not belong to its private key")
    );
    fs::write(&alice, &a).unwrap();
    assert!(read_private_key_file(&alice).is_ok());
    fs::set_permissions(&alice, fs::Permissions::from_mode(0o644)).unwrap();
    assert!(read_private_key_file(&alice).err().unwrap().message.contains("other users can read"));
}

#[test]
fn refuses_share_files_of_every_wrong_kind() {
    let folder = tempfile::tempdir().unwrap();
    let (private_file, shares) = create_custodian_with_shares(folder.path());
    let private = read_private_key_file(&private_file).unwrap();
    let path = folder.path().join("share");
    let open_error = |text: &str| {
        fs::write(&path, text).unwrap();
        decrypt_and_verify_share_file(&path, &private).err().map(|f| f.message).unwrap_or_default()
    };
    let good = shares[1].to_string();
    assert_eq!(open_error(&good), "");
    let swapped = ShareFile { armor: shares[0].armor.clone(), ..shares[1].clone() };
    assert!(open_error(&swapped.to_string()).contains("another cluster, epoch or number"));
    let forged = ShareFile { checksum: shares[0].checksum, ..shares[1].clone() };
    assert!(open_error(&forged.to_string()).contains("checksum"));
    let other = ShareFile { holder: custodian_identity("carol"), ..shares[1].clone() };
    assert!(open_error(&other.to_string()).contains("is the share of spiffe://example.org/claviger/custodian/carol"));
    assert!(open_error(&good.replace("epoch: 1", "epoch: 2")).contains("another cluster, epoch or number"));
    assert!(open_error(&good.replace("threshold: 3", "threshold: 2")).contains("another cluster, epoch or number"));
    assert!(open_error(&good.replace("slot: 1", "slot: 01")).contains("not a share file, or was changed or cut off"));
    assert!(open_error(&good[..good.len() - 2]).contains("not a share file, or was changed or cut off"));
    assert!(open_error(&format!("{good}x\n")).contains("not a share file, or was changed or cut off"));
    // Changes that QR code readers, mail programs and editors make.
    for carried in
        [good[..good.len() - 1].to_owned(), format!("{good}\n"), format!("\u{feff}{}", good.replace('\n', "\r\n"))]
    {
        assert_eq!(open_error(&carried), "");
    }
    let body = good.find("-----\n").unwrap() + 40;
    let mut flipped = good.clone().into_bytes();
    flipped[body] = if flipped[body] == b'A' { b'B' } else { b'A' };
    assert!(!open_error(std::str::from_utf8(&flipped).unwrap()).is_empty());
    let (stranger, ..) = generate_and_write_key_files(custodian_identity("eve"), folder.path(), false, None).unwrap();
    let keys = CustodianKeys { identity: custodian_identity("bob"), ..read_private_key_file(&stranger).unwrap().keys };
    let stranger = CustodianPrivateKeys { keys, ..read_private_key_file(&stranger).unwrap() };
    fs::write(&path, &good).unwrap();
    assert!(
        decrypt_and_verify_share_file(&path, &stranger)
            .err()
            .unwrap()
            .message
            .contains("does not open with this private file")
    );
    assert_eq!(open_error(&good), "", "and the true one still opens");
}

#[test]
fn refuses_invalid_thresholds_and_custodian_lists() {
    let folder = tempfile::tempdir().unwrap();
    let make =
        |name: &str| generate_and_write_key_files(custodian_identity(name), folder.path(), false, None).unwrap().1;
    let (a, b, c) = (make("a"), make("b"), make("c"));
    let all = [a.clone(), b, c.clone()];
    assert_eq!(read_custodians_and_check_threshold(&all, 2, FEW_SPARES).unwrap().len(), 3);
    let refused = read_custodians_and_check_threshold(&all, 2, SparesArgs::default()).unwrap_err();
    assert!(refused.message.contains("2 shares are lost") && refused.next.unwrap().contains("name 4 custodians"));
    for threshold in [0, 1, 4] {
        assert!(
            read_custodians_and_check_threshold(&all, threshold, FEW_SPARES).unwrap_err().message.contains("threshold")
        );
    }
    assert!(
        read_custodians_and_check_threshold(&[a.clone(), a.clone(), c], 2, FEW_SPARES)
            .unwrap_err()
            .message
            .contains("twice")
    );
    assert!(
        read_custodians_and_check_threshold(std::slice::from_ref(&a), 1, FEW_SPARES)
            .unwrap_err()
            .message
            .contains("at least 2")
    );
    assert!(
        read_custodians_and_check_threshold(&[a, folder.path().join("a.custodian")], 2, FEW_SPARES).is_err(),
        "a private file is no public one"
    );
}
