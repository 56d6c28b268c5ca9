//! `claviger encrypt` and `claviger decrypt`: from a file or a pipe to a file or a pipe. Short inputs are sent as one
//! message, longer ones as a stream (`stream.rs`).

mod stream;

use crate::base64;
use crate::ciphertext::{check_is_ciphertext, unwrap_aws_blob};
use crate::commands::crypt::stream::StreamTransfer;
use crate::commands::key::fetch_algorithm;
use crate::commands::sign::hash_name;
use crate::confirm::confirm_only_if_interactive;
use crate::failure::Failure;
use crate::files::{self, ReadableBy};
use crate::input::{InputSource, check_stdout_is_not_input, is_input_file};
use crate::output::{self, CommandReport};
use crate::pairs::parse_name_value_pair;
use crate::settings::CliSettings;
use crate::text_encoding;
use clap::Args;
use claviger_client::{CIPHERTEXT_EXTRA_BYTES, Client, Detail, Error, PLAINTEXT_BYTES_MAX, v1};
use claviger_core::algorithm::{Family, HashAlgorithm, RsaScheme};
use claviger_core::keys::ciphertext::Suite;
use claviger_core::name::KeyName;
use claviger_host::os::{self, FileId};
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Longest ciphertext of one message, in bytes.
pub const CIPHERTEXT_BYTES_MAX: usize = PLAINTEXT_BYTES_MAX + CIPHERTEXT_EXTRA_BYTES;

/// The lengths of the RSA moduli of 2,048, 3,072 and 4,096 bits.
const RSA_CIPHERTEXT_BYTES: [usize; 3] = [256, 384, 512];

pub const ENCRYPT_EXAMPLES: &str = "\
The key never leaves the cluster. If the input is up to 64 KiB long, the command sends it to a node over TLS, and the \
node encrypts it. For longer input, a node provides a single-use key, and the command encrypts locally in constant \
memory.

The ciphertext does not contain the --context pairs. You must pass the same pairs again to decrypt it. Use --base64 to \
get text output for email or JSON.

With -o, the command replaces the file only after it has written the whole ciphertext. Output to a pipe is complete \
only if the command exits 0. If the command fails, start again from the beginning.

Examples:
  claviger encrypt --key invoices letter.txt -o letter.clav
  claviger encrypt --key invoices --context customer=17 letter.txt > letter.clav
  pg_dump billing | claviger encrypt --key backups -o billing.clav
  claviger encrypt letter.txt | claviger decrypt | cmp - letter.txt   # key: CLAVIGER_KEY";

pub const DECRYPT_EXAMPLES: &str = "\
With -o, the file (mode 0600) appears only after the whole plaintext is verified. A pipe receives the start of a long \
plaintext before the end is verified. Do not use that output until the command exits 0. In a script, use \
`set -o pipefail`.

A CiphertextBlob from the AWS API identifies its key, so you do not need --key. Pass its encryption context with \
--context.

Examples:
  claviger decrypt --key invoices letter.clav
  claviger decrypt --key backups billing.clav -o billing.sql
  claviger decrypt --key invoices --base64 letter.txt
  claviger decrypt --key invoices --context customer=17 letter.clav -o letter.txt   # mode 0600";

/// What to encrypt.
#[derive(Args)]
pub struct EncryptArgs {
    #[command(flatten)]
    job: CryptArgs,
    /// Hide the progress bar, which appears on a terminal for more than 64 KiB.
    #[arg(long, short)]
    quiet: bool,
}

/// What to decrypt.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct DecryptArgs {
    /// For RSA and Transit keys only: the key version that encrypted the data [default: the primary version].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    #[command(flatten)]
    job: CryptArgs,
    /// Hide the progress bar, which appears on a terminal for more than 64 KiB.
    #[arg(long, short)]
    quiet: bool,
}

/// The input, the output and the key.
#[derive(Args)]
pub struct CryptArgs {
    /// The file to read. Omit it or use `-` for standard input.
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// The key's name, such as `invoices` or tenants/acme/keys/invoices.
    #[arg(long, short, env = "CLAVIGER_KEY", hide_env_values = true, value_name = "KEY")]
    key: Option<String>,
    /// A pair of the encryption context. Decryption needs the same pairs as encryption. Can be used up to 64 times.
    #[arg(long = "context", short, value_name = "NAME=VALUE", value_parser = parse_name_value_pair)]
    pub context: Vec<(String, String)>,
    /// The file to write atomically. Omit it or use `-` for standard output.
    #[arg(long, short, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Read and write ciphertexts as Base64 text, for email, JSON and forms.
    #[arg(long)]
    pub base64: bool,
    /// Replace an existing file without asking. The command asks only on a terminal.
    #[arg(long)]
    force: bool,
}

impl CryptArgs {
    /// Protects existing files from being overwritten. Fails if standard output is redirected to the input file, because the shell
    /// has already emptied the input file. On a terminal, asks before replacing the output file. Does not ask if `in_place` is true
    /// and the output file is the input file.
    pub fn check_output_overwrite(&self, in_place: bool) -> Result<(), Failure> {
        let Some(path) = self.output_path() else { return check_stdout_is_not_input(self.file.as_deref()) };
        if self.force || !path.is_file() || (in_place && is_input_file(self.file.as_deref(), FileId::of_path(path))) {
            return Ok(());
        }

        confirm_only_if_interactive(&format!("{} exists already.", path.display()), "replace it")
    }

    /// The output file; None for standard output.
    pub fn output_path(&self) -> Option<&Path> {
        self.out.as_deref().filter(|path| *path != Path::new("-"))
    }

    /// Returns the key's full name.
    pub fn key_name(&self, settings: &CliSettings) -> Result<String, Failure> {
        settings.full_key_name_or_default(self.key.as_deref())
    }

    /// Opens the ciphertext and reads its beginning. If the ciphertext is a single message, reads all of it.
    pub async fn open_ciphertext(
        &self,
        client: &Client,
        key: &str,
        version: Option<u32>,
    ) -> Result<(InputSource, Zeroizing<Vec<u8>>), Failure> {
        let (source, head) = self.read_ciphertext_head().await?;
        CryptArgs::check_ciphertext_for_key(&source, &head, client, key, version).await?;
        Ok((source, head))
    }

    async fn read_ciphertext_head(&self) -> Result<(InputSource, Zeroizing<Vec<u8>>), Failure> {
        let source = InputSource::open(self.file.as_deref())?;
        let mut source = if self.base64 { source.decode_base64() } else { source };
        let head = source.read_up_to(CIPHERTEXT_BYTES_MAX + 1).await?;
        Ok((source, head))
    }

    /// Returns the key to use, which is named either by the settings or by an AWS CiphertextBlob. Fails if the two name different
    /// keys, because a blob must not select a key that the caller does not expect.
    fn choose_key(&self, settings: &CliSettings, of_blob: Option<KeyName>) -> Result<String, Failure> {
        let Some(of_blob) = of_blob.map(|key| key.to_string()) else { return self.key_name(settings) };
        let named = if self.names_key(settings) { self.key_name(settings)? } else { of_blob.clone() };
        if named != of_blob {
            return Err(Failure::new(format!("this CiphertextBlob is for the key {of_blob}, not for {named}"))
                .with_next_step(format!("if that is the key you expect, give --key {of_blob}")));
        }
        Ok(named)
    }

    fn names_key(&self, settings: &CliSettings) -> bool {
        self.key.is_some() || settings.key.is_some()
    }

    async fn check_ciphertext_for_key(
        source: &InputSource,
        head: &[u8],
        client: &Client,
        key: &str,
        version: Option<u32>,
    ) -> Result<(), Failure> {
        let Err(unknown) = check_is_ciphertext(&source.name, head) else { return Ok(()) };

        // A Transit key's ciphertext has no header and can have any length, so it cannot be told apart from an unrelated file. Ask a
        // node whether the key is a Transit key, but only if the user gave --version.
        let may_be_transit = version.is_some() && !head.starts_with(b"vault:v");
        if may_be_transit && matches!(fetch_algorithm(client, key).await?.family(), Family::Transit(..)) {
            return Ok(());
        }

        // An RSA ciphertext has no header, and is as long as the key's modulus.
        let decoded = text_encoding::to_text_if_ascii(head).and_then(|text| text_encoding::from_base64(&text));
        let length = decoded.as_ref().map_or(head.len(), |decoded| decoded.len());
        let rsa = if RSA_CIPHERTEXT_BYTES.contains(&length) { oaep_parameters(client, key).await } else { None };
        let Some((bits, _)) = rsa else { return Err(unknown) };

        let failure = |what: &str| Failure::new(format!("{}: {what}", source.name));
        if decoded.is_some() {
            return Err(failure("is a Base64-encoded RSA ciphertext").with_next_step("add --base64"));
        }
        if length != bits / 8 {
            return Err(failure(&format!("has {length} bytes, but a ciphertext of this RSA key has {}", bits / 8)));
        }
        Ok(())
    }

    /// Refuses to write a ciphertext to a terminal.
    pub fn refuse_terminal_output(&self) -> Result<(), Failure> {
        if self.output_path().is_some() {
            return Ok(());
        }
        if std::io::stdout().is_terminal() {
            let next = if cfg!(windows) { "give -o FILE" } else { "give -o FILE, or redirect the output" };
            return Err(Failure::new("a ciphertext cannot be written to a terminal").with_next_step(next));
        }

        if os::may_garble_output() {
            output::warn(
                "warning: before version 7.4, PowerShell destroys a ciphertext that goes through `>` or `|`; use -o FILE",
            );
        }
        Ok(())
    }

    pub fn write_ciphertext(&self, bytes: &[u8]) -> Result<CommandReport, Failure> {
        if self.base64 {
            self.write_output(&base64::encode_as_lines(bytes), ReadableBy::Anyone)
        } else {
            self.write_output(bytes, ReadableBy::Anyone)
        }
    }

    /// Writes the whole output, or fails.
    fn write_output(&self, bytes: &[u8], readers: ReadableBy) -> Result<CommandReport, Failure> {
        match self.output_path() {
            Some(path) => files::write_atomically(path, bytes, readers)?,
            None => output::write_all_to_stdout_or_fail(bytes)?,
        }
        Ok(CommandReport::silent())
    }
}

/// Returns the length of the modulus in bits, and the hash. Returns None unless the key is an RSA decryption key.
async fn oaep_parameters(client: &Client, key: &str) -> Option<(usize, HashAlgorithm)> {
    match fetch_algorithm(client, key).await.ok()?.family() {
        Family::Rsa(RsaScheme::Oaep, bits, hash) => Some((bits, hash)),
        _ => None,
    }
}

/// Returns an error that lists the possible causes of a failed RSA decryption. The node must not reveal the actual cause, because
/// that would give callers a decryption oracle.
fn rsa_decryption_error(version: Option<u32>, hash: HashAlgorithm) -> Failure {
    let version = version.map_or("the primary version".into(), |n| format!("version {n}"));
    let hash = hash_name(hash);

    Failure::new(format!("refused: the ciphertext cannot be decrypted with {version} of this RSA key")).with_next_step(format!(
        "name the key version that encrypted it: --version N. The sender must use OAEP with {hash}, also for MGF1, and no \
         label; many tools default to SHA-1. OpenSSL: -pkeyopt rsa_padding_mode:oaep -pkeyopt rsa_oaep_md:{hash}"
    ))
}

/// Encrypts as one message if the input is short enough, else as a stream.
pub async fn encrypt(args: EncryptArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let job = args.job;
    job.refuse_terminal_output()?;
    job.check_output_overwrite(false)?;

    let key = job.key_name(settings)?;
    let client = settings.new_client()?;

    let mut source = InputSource::open(job.file.as_deref())?;
    let mut head = source.read_up_to(PLAINTEXT_BYTES_MAX + 1).await?;
    if head.len() > PLAINTEXT_BYTES_MAX {
        let transfer = StreamTransfer { key: &key, job: &job, quiet: args.quiet, readers: ReadableBy::Anyone };
        return transfer.encrypt(&client, source.prepend_head(&head)).await;
    }

    let answer = client.encrypt(&key, std::mem::take(&mut *head), &job.context).await?;
    warn_if_version_is_not_named(&answer.ciphertext, answer.version);
    job.write_ciphertext(&answer.ciphertext)
}

/// Warns if the ciphertext does not record its key version. This applies to RSA and Transit keys, whose ciphertexts have no header.
pub fn warn_if_version_is_not_named(ciphertext: &[u8], version: u32) {
    if check_is_ciphertext("", ciphertext).is_err() {
        output::warn(&format!("this ciphertext does not name its key version; decrypt it with --version {version}"));
    }
}

/// Decrypts messages and streams.
pub async fn decrypt(args: DecryptArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let job = args.job;
    job.check_output_overwrite(false)?;

    // If the key is missing or invalid, fail before waiting for input.
    if job.names_key(settings) || (job.file.is_none() && std::io::stdin().is_terminal()) {
        job.key_name(settings)?;
    }

    let client = settings.new_client()?;
    let (source, mut head) = job.read_ciphertext_head().await?;
    let key = job.choose_key(settings, unwrap_aws_blob(&mut head))?;
    CryptArgs::check_ciphertext_for_key(&source, &head, &client, &key, args.version).await?;

    if Suite::detect(&head) == Some(Suite::Stream) {
        let transfer = StreamTransfer { key: &key, job: &job, quiet: args.quiet, readers: ReadableBy::Owner };
        return transfer.decrypt(&client, source.prepend_head(&head)).await;
    }
    if head.len() > CIPHERTEXT_BYTES_MAX {
        return Err(Failure::new(format!("{}: is not a ciphertext from `claviger encrypt`", source.name)));
    }

    let has_header = check_is_ciphertext(&source.name, &head).is_ok();
    let request = v1::DecryptRequest {
        name: key.clone(),
        ciphertext: std::mem::take(&mut *head).into(),
        context: crate::pairs::to_context_pairs(&job.context),
        version: args.version.unwrap_or(0),
        read: None,
    };
    let answer = client.decrypt_with(request).await;

    if !has_header
        && let Err(error @ Error::Refused { reason, .. }) = &answer
        && reason == "undecryptable"
        && !matches!(error.detail(), Some(Detail::VersionLost | Detail::KeyMaybeLost))
        && let Some((_, hash)) = oaep_parameters(&client, &key).await
    {
        return Err(rsa_decryption_error(args.version, hash));
    }

    job.write_output(&answer?.plaintext, ReadableBy::Owner)
}
