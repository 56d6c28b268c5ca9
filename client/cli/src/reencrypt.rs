//! `claviger reencrypt`: encrypts ciphertexts again, with the newest version of their key or with another key. Takes
//! one message, or many files in place.

use crate::ciphertext::recognize;
use crate::crypt::{CIPHERTEXT_BYTES_MAX, Job};
use crate::display::counted;
use crate::failure::Failure;
use crate::files::{self, Readers};
use crate::key::pair;
use crate::output::Report;
use crate::settings::Settings;
use clap::Args;
use claviger_client::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX, Client, Each, v1};
use serde_json::json;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
The cluster decrypts the ciphertext and encrypts it again; the plaintext never leaves the cluster. Use it after a \
rotation, so that old versions of a key are no longer needed, or to change the key or the context of a ciphertext. \
The old ciphertext stays valid.

Ciphertexts of more than 64 KiB are refused: decrypt them and encrypt them again.

--in-place replaces many files with few calls, each file whole or not at all. Files that cannot be re-encrypted are \
named and left unchanged.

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
pub struct ReEncrypt {
    /// Only for RSA keys: the version that encrypted [default: the primary one].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    #[command(flatten)]
    job: Job,
    /// The key to encrypt with [default: the same].
    #[arg(long, value_name = "KEY")]
    to: Option<String>,
    /// A pair of the new context, which replaces the old one; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    new_context: Vec<(String, String)>,
    /// Give the new ciphertext no context.
    #[arg(long, conflicts_with = "new_context")]
    no_context: bool,
    /// Replace each of these files by its new ciphertext.
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["file", "out", "base64", "force"])]
    in_place: Vec<PathBuf>,
}

/// Options that are the same for every file.
struct Ask {
    name: String,
    version: u32,
    destination: String,
    context: Vec<v1::ContextPair>,
    new_context: Option<v1::EncryptionContext>,
}

/// The files of one call.
#[derive(Default)]
struct Load {
    paths: Vec<PathBuf>,
    ciphertexts: Vec<Vec<u8>>,
    bytes: usize,
}

#[derive(Default)]
struct Progress {
    done: usize,
    left: Vec<String>,
}

pub async fn run(verb: ReEncrypt, settings: &Settings) -> Result<Report, Failure> {
    let ask = Ask::of(&verb, settings)?;
    if !verb.in_place.is_empty() {
        return in_place(&ask, verb.in_place, &settings.client()?).await;
    }
    verb.job.refuse_terminal()?;
    verb.job.check_output(true)?;
    let client = settings.client()?;
    let (source, ciphertext) = verb.job.ciphertext(&client, &ask.name).await?;
    if ciphertext.len() > CIPHERTEXT_BYTES_MAX {
        return Err(Failure::new(format!("{}: {TOO_LONG}", source.name)));
    }
    let answer = client.re_encrypt_with(ask.about(ciphertext.to_vec())).await?;
    verb.job.output_ciphertext(&answer.ciphertext)
}

impl Ask {
    fn of(verb: &ReEncrypt, settings: &Settings) -> Result<Ask, Failure> {
        let destination = verb.to.as_ref().map(|to| settings.key_name(to)).transpose()?;
        let replaced = verb.no_context || !verb.new_context.is_empty();
        Ok(Ask {
            name: verb.job.key(settings)?,
            destination: destination.map(|name| name.to_string()).unwrap_or_default(),
            version: verb.version.unwrap_or(0),
            context: pairs(&verb.job.context),
            new_context: replaced.then(|| v1::EncryptionContext { pairs: pairs(&verb.new_context) }),
        })
    }

    fn about(&self, ciphertext: Vec<u8>) -> v1::ReEncryptRequest {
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

pub fn pairs(given: &[(String, String)]) -> Vec<v1::ContextPair> {
    given.iter().map(|(name, value)| v1::ContextPair { name: name.clone(), value: value.clone() }).collect()
}

async fn in_place(ask: &Ask, paths: Vec<PathBuf>, client: &Client) -> Result<Report, Failure> {
    let (all, mut progress, mut load) = (paths.len(), Progress::default(), Load::default());
    for path in paths {
        match files::read(&path, CIPHERTEXT_BYTES_MAX) {
            Ok(ciphertext) => {
                if let Err(why) = recognize(&path.display().to_string(), &ciphertext) {
                    progress.left.push(why.message);
                    continue;
                }
                if !load.has_room(ciphertext.len()) {
                    send(ask, std::mem::take(&mut load), client, &mut progress).await?;
                }
                load.take(path, ciphertext.to_vec());
            }
            Err(why) if why.message.contains("is longer than") => {
                progress.left.push(files::at(&path, TOO_LONG).message)
            }
            Err(why) => progress.left.push(why.message),
        }
    }
    send(ask, load, client, &mut progress).await?;
    progress.report(all)
}

/// Re-encrypts the files of one call. An error of the whole call ends the command: the next call would fail, too.
async fn send(ask: &Ask, load: Load, client: &Client, progress: &mut Progress) -> Result<(), Failure> {
    if load.paths.is_empty() {
        return Ok(());
    }
    let requests = load.ciphertexts.into_iter().map(|ciphertext| ask.about(ciphertext)).collect();
    let each = client.re_encrypt_batch(requests).await.map_err(|error| {
        let failure = Failure::from(error);
        Failure { message: format!("{} ({} done before)", failure.message, counted(progress.done, "file")), ..failure }
    })?;
    progress.write(&load.paths, each);
    Ok(())
}

impl Load {
    fn has_room(&self, bytes: usize) -> bool {
        self.paths.len() < BATCH_ITEMS_MAX && self.bytes + bytes <= BATCH_BYTES_MAX
    }

    fn take(&mut self, path: PathBuf, ciphertext: Vec<u8>) {
        self.bytes += ciphertext.len();
        self.paths.push(path);
        self.ciphertexts.push(ciphertext);
    }
}

impl Progress {
    fn write(&mut self, paths: &[PathBuf], each: Each<v1::ReEncryptResponse>) {
        for (path, answer) in paths.iter().zip(each) {
            let written = answer.map_err(|error| files::at(path, error)).and_then(|new| replace(path, &new.ciphertext));
            match written {
                Ok(()) => self.done += 1,
                Err(why) => self.left.push(why.message),
            }
        }
    }

    fn report(self, all: usize) -> Result<Report, Failure> {
        if self.left.is_empty() {
            return Ok(Report::new(json!({ "files": all }), format!("{} re-encrypted", counted(all, "file"))));
        }
        let left = self.left.join("\n  ");
        let are = if self.left.len() == 1 { "is" } else { "are" };
        let message = format!("{} of {} {are} unchanged:\n  {left}", self.left.len(), counted(all, "file"));
        let others = if self.done == 0 { "" } else { "; the others are done" };
        Err(Failure::new(message)
            .next(format!("correct these errors, and give the command again for these files{others}")))
    }
}

/// A file that only its owner can read stays private.
fn replace(path: &Path, ciphertext: &[u8]) -> Result<(), Failure> {
    let mode = std::fs::metadata(path).map_err(|e| files::at(path, e))?.permissions().mode();
    let readers = if mode & 0o077 == 0 { Readers::Owner } else { Readers::Anyone };
    files::replace(path, ciphertext, readers)
}
