//! `claviger snapshot decrypt`: decrypts data without a cluster, using a snapshot and the shares of enough custodians. The keys are
//! held only in memory.

use crate::ciphertext::{is_base64_ciphertext, unwrap_aws_blob};
use crate::commands::crypt::CIPHERTEXT_BYTES_MAX;
use crate::commands::custody::custodian_files::{decrypt_and_verify_share_file, read_private_key_file};
use crate::commands::snapshot::read_and_verify_with_chunk_callback;
use crate::failure::Failure;
use crate::files::{self, ReadableBy, TempFile, file_error};
use crate::output::{CommandReport, format_table, warn};
use crate::pairs::parse_name_value_pair;
use clap::{Args, Subcommand};
use claviger_core::custody::share::ShareError;
use claviger_core::keys::ciphertext::{
    Chunker, Ciphertext, CiphertextHeader, EncryptionContext, MessageKey, SEALED_CHUNK_BYTES, STREAM_HEADER_BYTES,
    StreamHeader, StreamOpener, Suite,
};
use claviger_core::keys::key::KeyRecord;
use claviger_core::keys::material::Material;
use claviger_core::snapshot::opened::{EncryptedKeys, OpenSnapshotError, OpenedSnapshot};
use serde_json::json;
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
Examples:
  claviger snapshot decrypt monday.snapshot --share ada.share --private-file ada.custodian \\
      --share ben.share --private-file ben.custodian letter.clav";
const DECRYPT_EXAMPLES: &str = "\
Use this command only if the cluster is lost and you cannot build a new one. It needs no node. A threshold of \
custodians must meet at one machine, and bring the shares of the snapshot's epoch. \
`claviger operator snapshot inspect` shows that epoch.

The command keeps the keys only in memory, but anyone who controls the machine can read them. Use a machine without a \
network, and destroy its disk afterwards.

If you pass no ciphertexts, the command lists the keys. Otherwise it writes the plaintexts to standard output, one \
after another, or to the directory in --out.

Examples:
  claviger snapshot decrypt monday.snapshot --share ada.share --private-file ada.custodian \\
      --share ben.share --private-file ben.custodian
  claviger snapshot decrypt monday.snapshot --share ada.share --private-file ada.custodian \\
      --share ben.share --private-file ben.custodian --context year=2026 letter.clav > letter.txt
  claviger snapshot decrypt monday.snapshot --share ada.share --private-file ada.custodian \\
      --share ben.share --private-file ben.custodian --out clear a.clav b.clav";

/// What is done with a snapshot and shares alone.
#[derive(Subcommand)]
pub enum SnapshotDecryptVerb {
    /// Decrypt files with the keys in a snapshot, or list those keys.
    #[command(after_help = DECRYPT_EXAMPLES)]
    Decrypt(SnapshotDecryptArgs),
}

/// A snapshot, those who open it, and what they want to read.
#[derive(Args)]
pub struct SnapshotDecryptArgs {
    /// The snapshot file.
    #[arg(value_name = "FILE")]
    snapshot: PathBuf,
    /// A custodian's share file. Repeat this option for each custodian.
    #[arg(long = "share", required = true, value_name = "SHARE_FILE")]
    shares: Vec<PathBuf>,
    /// A custodian's private file. Pass one for each --share, in the same order.
    #[arg(long = "private-file", visible_alias = "identity", required = true, value_name = "FILE")]
    identities: Vec<PathBuf>,
    /// A pair of the ciphertexts' encryption context. Can be repeated.
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = parse_name_value_pair)]
    context: Vec<(String, String)>,
    /// Write each plaintext to this directory (mode 0600). Each file is named after its ciphertext, without `.clav`.
    #[arg(long, short, value_name = "DIR")]
    out: Option<PathBuf>,
    /// The files to decrypt.
    #[arg(value_name = "FILE")]
    ciphertexts: Vec<PathBuf>,
}

pub fn run(verb: SnapshotDecryptVerb) -> Result<CommandReport, Failure> {
    let SnapshotDecryptVerb::Decrypt(args) = verb;
    let context = EncryptionContext::new(&args.context).map_err(|bad| Failure::new(format!("--context: {bad}")))?;
    let opened = open_snapshot_with_shares(&args)?;
    if args.ciphertexts.is_empty() {
        return Ok(list_keys(&opened));
    }

    for path in &args.ciphertexts {
        match &args.out {
            None => decrypt_file(&opened, path, &context, std::io::stdout().lock())?,
            Some(folder) => {
                let name =
                    if path.extension().is_some_and(|end| end == "clav") { path.file_stem() } else { path.file_name() };
                let target = folder.join(name.ok_or_else(|| file_error(path, "is not a file name"))?);

                files::refuse_existing(&[&target], false)?;
                let (file, temp_file) = TempFile::create(&target, ReadableBy::Owner)?;
                decrypt_file(&opened, path, &context, &file)?;
                temp_file.persist(&file)?;
            }
        }
    }
    Ok(CommandReport::silent())
}

fn open_snapshot_with_shares(args: &SnapshotDecryptArgs) -> Result<OpenedSnapshot, Failure> {
    if args.shares.len() != args.identities.len() {
        return Err(Failure::new("each --share needs the --private-file that opens it")
            .with_next_step("pass one --private-file for each --share"));
    }

    let mut sealed = EncryptedKeys::default();
    let snapshot =
        read_and_verify_with_chunk_callback(&args.snapshot, |chunk| sealed.keep_key_records_of_chunk(chunk))?;

    let share = |(share, identity): (&PathBuf, &PathBuf)| {
        Ok(decrypt_and_verify_share_file(share, &read_private_key_file(identity)?)?.share)
    };
    let shares = args.shares.iter().zip(&args.identities).map(share).collect::<Result<Vec<_>, Failure>>()?;

    OpenedSnapshot::open_with_shares(&snapshot, sealed, &shares).map_err(|error| {
        let failure = file_error(&args.snapshot, error);
        match error {
            OpenSnapshotError::Shares(ShareError::Foreign(_) | ShareError::Forged(_)) => {
                failure.with_next_step("`claviger operator snapshot inspect` shows which epoch the shares must have")
            }
            OpenSnapshotError::Shares(_) => {
                failure.with_next_step("bring the shares of other custodians too: --share, --private-file")
            }
            OpenSnapshotError::WantsHsm | OpenSnapshotError::NoCustodians => {
                failure.with_next_step("restore the snapshot to a new node: see the runbook nothing-left")
            }
            OpenSnapshotError::Broken(_) => failure,
        }
    })
}

fn list_keys(opened: &OpenedSnapshot) -> CommandReport {
    let mut keys: Vec<&KeyRecord> = opened.keys().collect();
    keys.sort_unstable_by_key(|key| key.name.to_string());

    let row = |key: &&KeyRecord| {
        vec![
            key.name.to_string(),
            key.state.as_str().to_owned(),
            key.versions.len().to_string(),
            key.created.to_string(),
        ]
    };
    let json = |key: &&KeyRecord| {
        let name = key.name.to_string();
        json!({ "name": name, "id": key.id.to_string(), "state": key.state.as_str(), "versions": key.versions.len() })
    };

    let rows: Vec<_> = keys.iter().map(row).collect();
    let json = json!({ "keys": keys.iter().map(json).collect::<Vec<_>>() });
    CommandReport::new(json, format_table(&["key", "state", "versions", "created"], &rows))
}

fn decrypt_file(
    opened: &OpenedSnapshot,
    path: &Path,
    context: &EncryptionContext,
    mut to: impl Write,
) -> Result<(), Failure> {
    let read_error = |e: std::io::Error| file_error(path, e);
    let undecryptable =
        || file_error(path, "does not open").with_next_step("check the --context pairs, and that the file is complete");
    let foreign = |_| file_error(path, "is not a Claviger ciphertext");

    let mut file = File::open(path).map_err(read_error)?;
    let mut head = Vec::new();
    (&mut file).take(STREAM_HEADER_BYTES as u64).read_to_end(&mut head).map_err(read_error)?;
    if is_base64_ciphertext(&head) {
        return Err(file_error(path, "is a Base64-encoded ciphertext").with_next_step("decode it first: `base64 -d`"));
    }

    if Suite::detect(&head) != Some(Suite::Stream) {
        file.take(CIPHERTEXT_BYTES_MAX as u64).read_to_end(&mut head).map_err(read_error)?;
        unwrap_aws_blob(&mut head);
        let ciphertext = Ciphertext::parse(&head).map_err(foreign)?;
        let material = find_key_material(opened, path, ciphertext.header())?;
        let key = MessageKey::for_decryption(&material, ciphertext.header()).map_err(|_| undecryptable())?;
        let clear = key.open(&ciphertext, context).map_err(|_| undecryptable())?;
        return to.write_all(clear.expose()).and_then(|()| to.flush()).map_err(write_error);
    }

    let header = StreamHeader::parse(&head).map_err(foreign)?;
    let material = find_key_material(opened, path, header.header())?;
    let mut opener = StreamOpener::begin(&material, context, header).map_err(|_| undecryptable())?;
    let mut cutter = Chunker::new(SEALED_CHUNK_BYTES);
    let mut piece = vec![0; SEALED_CHUNK_BYTES];
    loop {
        let count = file.read(&mut piece).map_err(read_error)?;
        if count == 0 {
            let clear = opener.open_last(&material, cutter.into_last_chunk().expose()).map_err(|_| undecryptable())?;
            return to.write_all(clear.expose()).and_then(|()| to.flush()).map_err(write_error);
        }

        let mut rest = &piece[..count];
        while let Some(chunk) = cutter.next_chunk(&mut rest) {
            let (clear, next) = opener.open_middle_chunk(&material, chunk.expose()).map_err(|_| undecryptable())?;
            to.write_all(clear.expose()).map_err(write_error)?;
            opener = next;
        }
    }
}

fn write_error(e: std::io::Error) -> Failure {
    Failure::new(format!("the plaintext cannot be written: {e}"))
}

/// Returns the key material for a ciphertext. If the cluster would have refused to decrypt with this key, prints a warning but still
/// returns the material.
fn find_key_material(opened: &OpenedSnapshot, path: &Path, header: &CiphertextHeader) -> Result<Material, Failure> {
    let found = opened.find_key_and_material_for_ciphertext(header).map_err(|error| file_error(path, error))?;
    let missing = || {
        file_error(path, "its key is not in this snapshot")
            .with_next_step("try a newer snapshot, or a snapshot of another cluster")
    };
    let (key, material) = found.ok_or_else(missing)?;

    if key.is_in_hsm() {
        return Err(file_error(path, format!("its key {} is in an HSM, so no snapshot holds it", key.name))
            .with_next_step(
                "restore the snapshot to a node that has the HSM's token, or a copy of it: runbook nothing-left",
            ));
    }
    if let Err(error) = key.version_for_decryption(header.version) {
        warn(&format!("{}: {} would not have decrypted it: {error}", path.display(), key.name));
    }
    Ok(material)
}
