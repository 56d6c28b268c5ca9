//! `claviger reencrypt`: encrypts ciphertexts again, with the newest version of their key or with another key. Takes
//! one message, or many files in place.

use crate::ciphertext::check_is_ciphertext;
use crate::commands::crypt::{CIPHERTEXT_BYTES_MAX, CryptArgs};
use crate::display::pluralize;
use crate::failure::Failure;
use crate::files::{self, ReadableBy};
use crate::output::{CommandReport, warn};
use crate::pairs::{parse_name_value_pair, to_context_pairs};
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX, Client, Each, v1};
use serde_json::json;
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
The cluster decrypts the ciphertext and encrypts it again, so the plaintext never leaves the cluster. Use this command \
after a rotation, so that you no longer need the old key versions. You can also use it to change a ciphertext's key or \
context. The old ciphertext stays valid.

If the key and the context stay the same, you need only the `reencrypt` right. Otherwise you need `decrypt` on the old \
key and `encrypt` on the new key.

The command refuses ciphertexts of more than 64 KiB. Decrypt those and encrypt them again. For a CiphertextBlob from \
the AWS API, use that API's ReEncrypt call.

--in-place re-encrypts many files in batches, and replaces each file atomically. If a file cannot be re-encrypted, the \
command reports it and leaves it unchanged.

Examples:
  claviger reencrypt --key invoices letter.clav -o letter.new.clav
  claviger reencrypt --key invoices --in-place archive/1.clav archive/2.clav
  claviger reencrypt --key invoices --to archive letter.clav -o letter.new.clav
  claviger reencrypt --key invoices --context year=2026 --new-context year=2027 a.clav -o b.clav";

/// The error for files that are longer than one message.
const TOO_LONG: &str = "is longer than 64 KiB and 128 bytes; decrypt it and encrypt it again";

/// What to encrypt again.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct ReEncryptArgs {
    /// For RSA and Transit keys only: the key version that encrypted the data [default: the primary version].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    #[command(flatten)]
    job: CryptArgs,
    /// The key to encrypt with [default: the same key].
    #[arg(long, value_name = "KEY")]
    to: Option<String>,
    /// A pair of the new encryption context, which replaces the old context. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_name_value_pair)]
    new_context: Vec<(String, String)>,
    /// Encrypt the new ciphertext without a context.
    #[arg(long, conflicts_with = "new_context")]
    no_context: bool,
    /// Replace each of these files with its new ciphertext.
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["file", "out", "base64", "force"])]
    in_place: Vec<PathBuf>,
}

/// Options that are the same for every file.
struct ReEncryptOptions {
    name: String,
    version: u32,
    destination: String,
    context: Vec<v1::ContextPair>,
    new_context: Option<v1::EncryptionContext>,
}

/// The files of one call.
#[derive(Default)]
struct FileBatch {
    paths: Vec<PathBuf>,
    ciphertexts: Vec<Vec<u8>>,
    bytes: usize,
}

#[derive(Default)]
struct ReEncryptProgress {
    done: usize,
    failures: Vec<String>,
}

pub async fn run(args: ReEncryptArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let options = ReEncryptOptions::from_args(&args, settings)?;
    if !args.in_place.is_empty() {
        let client = settings.new_client()?;
        let report = reencrypt_in_place(&options, args.in_place, &client).await?;
        warn_about_cut_off_learners(&client).await;
        return Ok(report);
    }

    args.job.refuse_terminal_output()?;
    args.job.check_output_overwrite(true)?;
    let client = settings.new_client()?;
    let (source, ciphertext) = args.job.open_ciphertext(&client, &options.name, args.version).await?;
    if ciphertext.len() > CIPHERTEXT_BYTES_MAX {
        return Err(Failure::new(format!("{}: {TOO_LONG}", source.name)));
    }

    let answer = client.re_encrypt_with(options.to_request(ciphertext.to_vec())).await?;
    super::crypt::warn_if_version_is_not_named(&answer.ciphertext, answer.version);
    let report = args.job.write_ciphertext(&answer.ciphertext)?;
    warn_about_cut_off_learners(&client).await;
    Ok(report)
}

/// Warns about cut-off learners, because they may still encrypt with the key version that the user wants to retire. Makes the cheap
/// `caller` call first, because on most clusters its response shows that the status call is not needed.
async fn warn_about_cut_off_learners(client: &Client) {
    if client.identity().is_empty() || !client.caller().await.is_ok_and(|caller| caller.cut_off_time_left.is_some()) {
        return;
    }

    let nodes = client.cluster_status().await.unwrap_or_default().nodes;
    for node in nodes.iter().filter(|node| node.cut_off_time_left.is_some() && node.serving != Some(true)) {
        warn(&format!(
            "warning: node {} may be cut off, and may still encrypt new data with an older version; re-encrypt again when it is back",
            node.node
        ));
    }
}

impl ReEncryptOptions {
    fn from_args(args: &ReEncryptArgs, settings: &CliSettings) -> Result<ReEncryptOptions, Failure> {
        let destination = args.to.as_ref().map(|to| settings.to_full_key_name(to)).transpose()?;
        let replaced = args.no_context || !args.new_context.is_empty();
        Ok(ReEncryptOptions {
            name: args.job.key_name(settings)?,
            destination: destination.map(|name| name.to_string()).unwrap_or_default(),
            version: args.version.unwrap_or(0),
            context: to_context_pairs(&args.job.context),
            new_context: replaced.then(|| v1::EncryptionContext { pairs: to_context_pairs(&args.new_context) }),
        })
    }

    fn to_request(&self, ciphertext: Vec<u8>) -> v1::ReEncryptRequest {
        v1::ReEncryptRequest {
            source_version: self.version,
            name: self.name.clone(),
            ciphertext: ciphertext.into(),
            context: self.context.clone(),
            destination: self.destination.clone(),
            new_context: self.new_context.clone(),
            read: None,
        }
    }
}

async fn reencrypt_in_place(
    options: &ReEncryptOptions,
    paths: Vec<PathBuf>,
    client: &Client,
) -> Result<CommandReport, Failure> {
    let all = paths.len();
    let mut progress = ReEncryptProgress::default();
    let mut batch = FileBatch::default();

    for path in paths {
        match files::read_file_up_to(&path, CIPHERTEXT_BYTES_MAX) {
            Ok(ciphertext) => {
                if let Err(error) = check_is_ciphertext(&path.display().to_string(), &ciphertext) {
                    progress.failures.push(error.message);
                    continue;
                }
                if !batch.has_room(ciphertext.len()) {
                    reencrypt_batch(options, std::mem::take(&mut batch), client, &mut progress).await?;
                }
                batch.push(path, ciphertext.to_vec());
            }
            Err(error) if error.message.contains("is longer than") => {
                progress.failures.push(files::file_error(&path, TOO_LONG).message)
            }
            Err(error) => progress.failures.push(error.message),
        }
    }

    reencrypt_batch(options, batch, client, &mut progress).await?;
    progress.into_report(all)
}

/// Re-encrypts one batch of files in one call. If the whole call fails, the command stops, because the next call would fail too.
async fn reencrypt_batch(
    options: &ReEncryptOptions,
    batch: FileBatch,
    client: &Client,
    progress: &mut ReEncryptProgress,
) -> Result<(), Failure> {
    if batch.paths.is_empty() {
        return Ok(());
    }

    let requests = batch.ciphertexts.into_iter().map(|ciphertext| options.to_request(ciphertext)).collect();
    let each = client.re_encrypt_batch(requests).await.map_err(|error| {
        let failure = Failure::from(error);
        Failure {
            message: format!("{} ({} done before)", failure.message, pluralize(progress.done, "file")),
            ..failure
        }
    })?;

    progress.replace_files_and_count_results(&batch.paths, each);
    Ok(())
}

impl FileBatch {
    fn has_room(&self, bytes: usize) -> bool {
        self.paths.len() < BATCH_ITEMS_MAX && self.bytes + bytes <= BATCH_BYTES_MAX
    }

    fn push(&mut self, path: PathBuf, ciphertext: Vec<u8>) {
        self.bytes += ciphertext.len();
        self.paths.push(path);
        self.ciphertexts.push(ciphertext);
    }
}

impl ReEncryptProgress {
    fn replace_files_and_count_results(&mut self, paths: &[PathBuf], each: Each<v1::ReEncryptResponse>) {
        for (path, answer) in paths.iter().zip(each) {
            let written = answer
                .map_err(|error| files::file_error(path, error))
                .and_then(|new| replace_file_keeping_it_private(path, &new.ciphertext));
            match written {
                Ok(()) => self.done += 1,
                Err(error) => self.failures.push(error.message),
            }
        }
    }

    fn into_report(self, all: usize) -> Result<CommandReport, Failure> {
        if self.failures.is_empty() {
            return Ok(CommandReport::new(json!({ "files": all }), format!("{} re-encrypted", pluralize(all, "file"))));
        }

        let left = self.failures.join("\n  ");
        let are = if self.failures.len() == 1 { "is" } else { "are" };
        let message = format!("{} of {} {are} unchanged:\n  {left}", self.failures.len(), pluralize(all, "file"));
        let others = if self.done == 0 { "" } else { "; the others are done" };
        Err(Failure::new(message)
            .with_next_step(format!("correct these errors, and run the command again for these files{others}")))
    }
}

/// Replaces the file with `ciphertext`. If only the owner could read the old file, only the owner can read the new file.
fn replace_file_keeping_it_private(path: &Path, ciphertext: &[u8]) -> Result<(), Failure> {
    let is_private = claviger_host::os::is_owner_only(path).map_err(|e| files::file_error(path, e))?;
    let readers = if is_private { ReadableBy::Owner } else { ReadableBy::Anyone };
    files::write_atomically(path, ciphertext, readers)
}
