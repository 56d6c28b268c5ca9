//! A custodian's files: a private and a public key file, and a share file. Everything here works offline.

use crate::commands::custody::{custodian_file_format, openpgp};
use crate::failure::Failure;
use crate::files::{self, ReadableBy, file_error};
use crate::output::warn;
use crate::random;
use crate::settings::CliSettings;
use age::secrecy::ExposeSecret;
use age::{armor::ArmoredReader, x25519};
use claviger_client::v1;
use claviger_core::cluster::member_list::CustodianKeys;
use claviger_core::codec::Canonical;
use claviger_core::crypto::{SigningKey, sign};
use claviger_core::custody::consent::Consent;
use claviger_core::custody::duties::DUTIES;
use claviger_core::custody::share::{SHARE_FILE_BYTES_MAX, Share, ShareError, ShareFile};
use claviger_core::decide::SPARES_MIN;
use claviger_core::name::{Digest, Identity, IdentityKind, Signature, VerifyingKey};
use claviger_core::secret::Secret32;
use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

const PRIVATE_TITLE: &str =
    "claviger custodian, format 1. Private: who has this file and the share file can use the share.";
const PRIVATE_NAMES: [&str; 5] = ["identity", "recipient", "signing_key", "age_identity", "signing_seed"];
const PUBLIC_TITLE: &str = "claviger custodian, format 1. Public: for whoever founds the cluster.";
const PUBLIC_NAMES: [&str; 4] = ["identity", "recipient", "signing_key", "duties"];
/// The maximum sizes of a key file, in bytes. The first limit is for a plaintext file, and the second for a file that is encrypted to
/// an OpenPGP key.
const KEY_FILE_BYTES_MAX: usize = 4_096;
const MESSAGE_BYTES_MAX: usize = 16_384;
/// The maximum size of the decrypted content of a share file, in bytes. Real contents are shorter.
const PAYLOAD_BYTES_MAX: usize = 512;
const THRESHOLD_MIN: u32 = 2;

/// A share with what opens it.
#[derive(clap::Args)]
pub struct ShareFileArgs {
    /// The custodian's share file, NAME.share [default: `share_file` in the configuration file].
    #[arg(value_name = "SHARE_FILE")]
    share: Option<PathBuf>,
    /// The custodian's private file, NAME.custodian [default: `private_file` in the configuration file].
    #[arg(long = "private-file", visible_alias = "identity", value_name = "FILE")]
    identity: Option<PathBuf>,
}

pub struct CustodianFiles {
    pub share: PathBuf,
    pub private: PathBuf,
}

impl ShareFileArgs {
    pub fn resolve(&self, settings: &CliSettings) -> Result<CustodianFiles, Failure> {
        let share = settings.share_file(self.share.as_deref())?;
        Ok(CustodianFiles { share, private: settings.private_file(self.identity.as_deref())? })
    }
}

pub struct CustodianPrivateKeys {
    /// The public keys.
    pub keys: CustodianKeys,
    age: x25519::Identity,
    signing: SigningKey,
}

impl CustodianPrivateKeys {
    /// Signs with the custodian's own key, not with the share.
    pub fn sign(&self, message: &[u8]) -> Signature {
        sign(&self.signing, message)
    }

    /// Signs a digest with the share and with the custodian's own key, to consent to the action that the digest
    /// identifies.
    pub fn sign_consent(&self, digest: &Digest, opened: &DecryptedShare) -> v1::ShareSignature {
        let Consent { index, signature, own_key_signature } =
            Consent::sign(digest, &opened.share, &opened.file.holder, |message| self.sign(message));
        let [signature, own_signature] = [signature, own_key_signature].map(|signature| signature.to_bytes().into());
        v1::ShareSignature { index: index.into(), signature, own_signature }
    }
}

/// A share file that was decrypted and checked.
pub struct DecryptedShare {
    /// The unencrypted part of the file.
    pub file: ShareFile,
    pub share: Share,
}

/// Makes a custodian's keys and writes both files. Returns their paths and the public keys. `openpgp` is the
/// fingerprint of the key that the private file is encrypted to.
pub fn generate_and_write_key_files(
    identity: Identity,
    folder: &Path,
    force: bool,
    openpgp: Option<&str>,
) -> Result<(PathBuf, PathBuf, CustodianKeys), Failure> {
    if identity.kind != IdentityKind::Custodian {
        return Err(Failure::new("the identity is not a custodian's")
            .with_next_step("use a name such as spiffe://example.org/claviger/custodian/alice"));
    }

    let (private_file, public_file) = key_file_paths(folder, &identity);
    files::refuse_existing(&[&private_file, &public_file], force).map_err(|error| {
        error.with_next_step(
            "your share may need these keys: choose another directory for the new keys; --force renames the old files",
        )
    })?;

    #[expect(deprecated, reason = "custodians' files have X25519 keys")]
    let age = x25519::Identity::generate();
    let seed = Zeroizing::new(random::fresh_random_bytes::<32>().into_bytes());
    let keys = CustodianKeys::with_signed_duties(identity, age.to_public().to_string(), &signing_key_from_seed(&seed));

    let clear = format_private_file(&keys, &age, &seed);
    let private = match openpgp {
        None => clear,
        Some(fingerprint) => openpgp::encrypt(&clear, fingerprint, MESSAGE_BYTES_MAX)?,
    };

    files::create_private_dir(folder)?;
    for old in [&private_file, &public_file] {
        rename_to_backup_and_warn(
            old,
            "a share that was encrypted to the old keys can be decrypted only with the old keys",
        )?;
    }
    files::write_atomically(&private_file, private.as_bytes(), ReadableBy::Owner)?;
    files::write_atomically(&public_file, format_public_file(&keys).as_bytes(), ReadableBy::Anyone)?;
    Ok((private_file, public_file, keys))
}

/// If `path` is a share file or a private file, renames it to a backup before it is replaced, and prints the new name. The old file
/// may be the only one that can still open a cluster or an old snapshot. Other kinds of files are not backed up.
pub fn back_up_if_share_or_private_file(path: &Path) -> Result<(), Failure> {
    let Ok(text) = files::read_text(path, SHARE_FILE_BYTES_MAX) else { return Ok(()) };
    let text = files::normalize_line_ends_and_bom(&text);
    let opens = text.parse::<ShareFile>().is_ok()
        || public_keys_in_private_file(&text).is_some()
        || openpgp::starts_like_pgp_message(&text);
    if opens {
        rename_to_backup_and_warn(path, "destroy it only when you know that it can no longer open a cluster")
    } else {
        Ok(())
    }
}

fn rename_to_backup_and_warn(old: &Path, reason: &str) -> Result<(), Failure> {
    if let Some(kept) = files::rename_to_backup(old)? {
        warn(&format!("{} was renamed to {}: {reason}", old.display(), kept.display()));
    }
    Ok(())
}

fn key_file_paths(folder: &Path, identity: &Identity) -> (PathBuf, PathBuf) {
    (folder.join(format!("{}.custodian", identity.name)), folder.join(format!("{}.custodian.pub", identity.name)))
}

fn signing_key_from_seed(seed: &[u8; 32]) -> SigningKey {
    SigningKey::from_seed(Secret32::copy_from(seed).expect("a seed has 32 bytes"))
}

fn format_public_file(keys: &CustodianKeys) -> Zeroizing<String> {
    let identity = keys.identity.to_string();
    let signing = keys.signing.to_string();
    let duties = keys.duties.to_string();

    custodian_file_format::format_fields(
        PUBLIC_TITLE,
        [("identity", &identity), ("recipient", &keys.recipient), ("signing_key", &signing), ("duties", &duties)],
    )
}

fn format_private_file(keys: &CustodianKeys, age: &x25519::Identity, seed: &[u8; 32]) -> Zeroizing<String> {
    let identity = keys.identity.to_string();
    let signing = keys.signing.to_string();
    let age = age.to_string();
    let seed = Zeroizing::new(hex::encode(seed));

    let fields: [(&str, &str); PRIVATE_NAMES.len()] = [
        ("identity", &identity),
        ("recipient", &keys.recipient),
        ("signing_key", &signing),
        ("age_identity", age.expose_secret()),
        ("signing_seed", seed.as_str()),
    ];
    custodian_file_format::format_fields(PRIVATE_TITLE, fields)
}

pub fn read_public_key_file(path: &Path) -> Result<CustodianKeys, Failure> {
    let text = files::read_text(path, KEY_FILE_BYTES_MAX)?;
    let bad = || match public_keys_in_private_file(&files::normalize_line_ends_and_bom(&text)) {
        Some(_) => file_error(path, "is a private file")
            .with_next_step("the custodian must keep this file, and hand over the public file, NAME.custodian.pub"),
        None => file_error(path, "is not a custodian's public file")
            .with_next_step("name the file NAME.custodian.pub, which `claviger custodian keygen` wrote"),
    };
    parse_public_key_file(&files::normalize_line_ends_and_bom(&text)).ok_or_else(bad)
}

fn parse_public_key_file(text: &str) -> Option<CustodianKeys> {
    let [identity, recipient, signing, duties] = custodian_file_format::parse_fields(text, PUBLIC_TITLE, PUBLIC_NAMES)?;
    #[expect(deprecated, reason = "custodians' files have X25519 keys")]
    recipient.parse::<x25519::Recipient>().ok()?;
    let keys = CustodianKeys {
        identity: identity.parse().ok()?,
        recipient: recipient.to_owned(),
        signing: signing.parse().ok()?,
        duties: duties.parse().ok()?,
    };
    keys.has_signed_duties(DUTIES).then_some(keys)
}

/// Reads the public files of the custodians, who get one share each. `threshold` is the number of shares needed to open the cluster.
pub fn read_custodians_and_check_threshold(
    files: &[PathBuf],
    threshold: u32,
    spares: SparesArgs,
) -> Result<Vec<CustodianKeys>, Failure> {
    let all = files.iter().map(|path| read_public_key_file(path)).collect::<Result<Vec<_>, _>>()?;
    let names: BTreeSet<&str> = all.iter().map(|keys| keys.identity.name.as_str()).collect();
    let recipients: BTreeSet<&str> = all.iter().map(|keys| keys.recipient.as_str()).collect();
    if names.len() != all.len() || recipients.len() != all.len() {
        return Err(Failure::new("a custodian is named twice: each custodian can hold only one share"));
    }

    let count = u32::try_from(all.len()).unwrap_or(u32::MAX);
    if count < THRESHOLD_MIN {
        return Err(Failure::new(
            "the threshold must be at least 2, so you need at least 2 custodians: no person may open the cluster alone",
        ));
    }
    if !(THRESHOLD_MIN..=count).contains(&threshold) {
        return Err(Failure::new(format!("with {count} custodians the threshold must be 2 to {count}")));
    }

    let count_with_spares = threshold.saturating_add(SPARES_MIN as u32);
    if count < count_with_spares && !spares.few_spares {
        let lost = count - threshold + 1;
        let share = if lost == 1 { "share is lost" } else { "shares are lost" };
        let message = format!("with {threshold} of {count}, all keys are lost forever if {lost} {share}");
        let next = format!("name {count_with_spares} custodians or more, or accept that risk: --few-spares");
        return Err(Failure::new(message).with_next_step(next));
    }
    Ok(all)
}

/// Whether so few shares may be dealt that the loss of two can be the end.
#[derive(clap::Args, Clone, Copy, Default)]
pub struct SparesArgs {
    /// Allow fewer than two spare shares above the threshold. If you lose more shares than you have spares, you lose
    /// all keys.
    #[arg(long)]
    pub few_spares: bool,
}

/// Converts public keys to the message of the API.
pub fn keys_to_proto(keys: &CustodianKeys) -> v1::CustodianKeys {
    v1::CustodianKeys {
        identity: keys.identity.to_string(),
        recipient: keys.recipient.clone(),
        signing_key: keys.signing.0.to_vec().into(),
        duties: keys.duties.0.to_vec().into(),
    }
}

/// Extracts the public keys from the text of a private file. Returns None if the text is not a valid private file.
pub fn public_keys_in_private_file(text: &str) -> Option<CustodianKeys> {
    parse_private_key_file(text)?.ok().map(|private| private.keys)
}

/// Error: the keys in a private file do not belong together.
struct KeyMismatch;

/// Parses the text of a private file. Returns None if the text is not a private file.
fn parse_private_key_file(text: &str) -> Option<Result<CustodianPrivateKeys, KeyMismatch>> {
    let [identity, recipient, public, age, seed] =
        custodian_file_format::parse_fields(text, PRIVATE_TITLE, PRIVATE_NAMES)?;
    let identity: Identity = identity.parse().ok()?;
    let public: VerifyingKey = public.parse().ok()?;
    let age: x25519::Identity = age.parse().ok()?;

    let mut bytes = Zeroizing::new([0; 32]);
    hex::decode_to_slice(seed, bytes.as_mut()).ok()?;
    let signing = signing_key_from_seed(&bytes);

    let keys = CustodianKeys::with_signed_duties(identity, recipient.to_owned(), &signing);
    let keys_match = age.to_public().to_string() == keys.recipient && public == keys.signing;
    Some(if keys_match { Ok(CustodianPrivateKeys { keys, age, signing }) } else { Err(KeyMismatch) })
}

/// Reads a custodian's private file. Fails if other users can read it, or if its keys do not belong together.
pub fn read_private_key_file(path: &Path) -> Result<CustodianPrivateKeys, Failure> {
    if path.extension().is_some_and(|end| end == "pub") {
        return Err(file_error(path, "is the public file").with_next_step("name the private file, NAME.custodian"));
    }

    let text = openpgp::decrypt_if_encrypted(
        path,
        files::read_text_of_owner_only_file(path, MESSAGE_BYTES_MAX)?,
        KEY_FILE_BYTES_MAX,
    )?;

    let bad = || {
        file_error(path, "is not a custodian's private file").with_next_step(
            "name the NAME.custodian that you had when the share was dealt: a newer private file cannot open the share",
        )
    };
    parse_private_key_file(&files::normalize_line_ends_and_bom(&text))
        .ok_or_else(bad)?
        .map_err(|KeyMismatch| file_error(path, "is damaged: its public key does not belong to its private key"))
}

/// Reads the unencrypted part of a share file.
pub fn read_share_file_clear_part(path: &Path) -> Result<ShareFile, Failure> {
    let text = files::read_text(path, SHARE_FILE_BYTES_MAX)?;
    files::normalize_line_ends_and_bom(&text).parse().map_err(|_| {
        file_error(path, "is not a share file, or was changed or cut off").with_next_step(
            "name the unchanged NAME.share; `claviger custodian retype` restores it from a printed page",
        )
    })
}

/// Decrypts a share file, and checks that the share matches the file's unencrypted part.
pub fn decrypt_and_verify_share_file(path: &Path, private: &CustodianPrivateKeys) -> Result<DecryptedShare, Failure> {
    let file = read_share_file_clear_part(path)?;
    if file.holder != private.keys.identity {
        let holder = &file.holder;
        let mine = &private.keys.identity;
        return Err(file_error(path, format!("is the share of {holder}, but the private file belongs to {mine}"))
            .with_next_step("name your own share file and your own private file"));
    }

    let payload = decrypt_age(&file.armor, &private.age);
    let payload = payload
        .ok_or_else(|| file_error(path, "does not open with this private file").with_next_step(WRONG_KEYS_HINT))?;
    let share = file.parse_and_verify_share(&payload).map_err(|error| share_failure(path, error))?;
    Ok(DecryptedShare { file, share })
}

const WRONG_KEYS_HINT: &str = "if you made new keys after the share was dealt, use the old keys in NAME.custodian.old-1; otherwise use your other \
                       copy, or the printed page; if you have none, ask the administrators to deal new shares \
                       (`claviger operator refresh`)";
const DAMAGED_HINT: &str = "use your other copy, or the printed page; if you have none, ask the administrators to deal new \
                       shares (`claviger operator refresh`)";

fn share_failure(path: &Path, error: ShareError) -> Failure {
    match error {
        ShareError::Foreign(_) => {
            file_error(path, "was changed: its share has another cluster, epoch or number than its public part says")
                .with_next_step(DAMAGED_HINT)
        }
        ShareError::Forged(_)
        | ShareError::Bounds
        | ShareError::TooFew { .. }
        | ShareError::Unheld(_)
        | ShareError::Duplicate(_) => {
            file_error(path, "is damaged: its share does not match its checksum").with_next_step(DAMAGED_HINT)
        }
    }
}

/// Returns true if the share was dealt to exactly this custodian's keys. Successful decryption does not prove that: the dealer
/// could have encrypted the share to their own keys, read it, and then re-encrypted it to the custodian's keys.
pub fn is_dealt_to(dealt: Option<&CustodianKeys>, private: &CustodianPrivateKeys) -> bool {
    dealt == Some(&private.keys)
}

/// Decrypts an armored age file into a single buffer that is wiped on drop. Returns None if decryption fails, or if the content
/// is longer than `PAYLOAD_BYTES_MAX`.
fn decrypt_age(armor: &str, identity: &x25519::Identity) -> Option<Zeroizing<Vec<u8>>> {
    let decryptor = age::Decryptor::new_buffered(ArmoredReader::new(armor.as_bytes())).ok()?;
    let reader = decryptor.decrypt(std::iter::once(identity as &dyn age::Identity)).ok()?;
    files::read_bounded(reader.take(PAYLOAD_BYTES_MAX as u64 + 1), PAYLOAD_BYTES_MAX).ok()?
}

#[cfg(test)]
pub mod tests;
