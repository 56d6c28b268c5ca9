//! `claviger custodian`: commands for the holder of a share.

use crate::backup_status::BackupGap;
use crate::commands::custody::custodian_files::{self, DecryptedShare, ShareFileArgs};
use crate::commands::custody::offer_share::OfferOptions;
use crate::commands::custody::recovery::ConsentOptions;
use crate::commands::custody::rollback_check::RollbackArgs;
use crate::commands::custody::{offer_share, openpgp, paper_backup, prove_share, recovery, reshare, transcripts};
use crate::commands::status;
use crate::confirm::{confirm_only_if_interactive, is_interactive};
use crate::display::parse_spoken_id;
use crate::failure::Failure;
use crate::file_modes;
use crate::files::{self, file_error};
use crate::output::{CommandReport, Printer, warn};
use crate::settings::CliSettings;
use clap::{Args, Subcommand};
use claviger_client::{Client, Error};
use claviger_core::cluster::config_chain::spoken_fingerprint;
use claviger_core::cluster::member_list::CustodianKeys;
use claviger_core::custody::duties::DUTIES;
use claviger_core::custody::share::{SHARE_FILE_BYTES_MAX, ShareFile};
use claviger_core::custody::transcript::TranscriptFile;
use claviger_core::name::CeremonyId;
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
A custodian holds one share. A threshold of shares opens the cluster. Before `claviger operator init`, each custodian \
creates a private file and a public file, and hands over the public file. `init` then writes a share file for each \
custodian. Only the custodian's private file can decrypt that share file.

Examples:
  claviger custodian keygen --name spiffe://example.org/claviger/custodian/alice --out .
  claviger custodian verify alice.share --private-file alice.custodian
  claviger custodian offer alice.share --private-file alice.custodian";

const KEYGEN_EXAMPLES: &str = "\
Writes the private file NAME.custodian (mode 0600) and the public file NAME.custodian.pub. Keep the private file \
secret. Keep a copy of it, and store it separately from your share. Give the public file to the person who initializes \
the cluster.

The files hold two key pairs. Your share will be encrypted to the age X25519 key. The Ed25519 key signs a statement of \
a custodian's duties. Read these duties, and hand over the public file only if you accept them.

--openpgp encrypts the private file to one of your gpg keys, for example a key on a smartcard. Commands that need the \
file then run gpg, which asks for the card's PIN.

Examples:
  claviger custodian keygen --name spiffe://example.org/claviger/custodian/alice --out keys
  claviger custodian keygen --name spiffe://example.org/claviger/custodian/alice --out keys \\
      --openpgp alice@example.org";
const SHOW_EXAMPLES: &str = "\
Shows the public part of a custodian's public file, private file or share file.

Examples:
  claviger custodian show alice.custodian.pub
  claviger custodian show alice.share";
const VERIFY_EXAMPLES: &str = "\
Checks that the share file is intact, that your private file decrypts it, and that the share matches the file's public \
part. This check needs no node.

An offline check cannot tell whether the share is in force. The share may be too new, or it may have been replaced. \
Add --online to ask the cluster. To prove to the cluster that you have your share, run `claviger custodian rehearse`.

Examples:
  claviger custodian verify alice.share --private-file alice.custodian
  claviger custodian verify alice.share --private-file alice.custodian --online";
const OFFER_EXAMPLES: &str = "\
Sends your share to the running unseal ceremony, or starts a ceremony. The cluster opens when enough shares have \
arrived. You must connect with your own custodian certificate.

The command checks that a node of your cluster signed the ceremony's one-time key, and then encrypts your share to \
that key. With --ceremony, it sends the share only to the ceremony with that number.

One node keeps the shares in memory for an hour. If that node stops, or the hour ends, all custodians must offer their \
shares again. At a terminal, or with --stay, the command waits and does this for you. With --ceremony it never waits, \
because the new ceremony has a different number.

Examples:
  claviger custodian offer    # if config.toml has share_file and private_file
  claviger custodian offer alice.share --private-file alice.custodian --no-stay
  claviger custodian offer alice.share --private-file alice.custodian \\
      --ceremony 6f1c2a0b9d8e4f7730a1b2c3d4e5f607";

const PUBLIC: &str = "public";

/// What a custodian does.
#[derive(Subcommand)]
pub enum CustodianVerb {
    /// Create a custodian's private file and public file.
    #[command(after_help = KEYGEN_EXAMPLES)]
    Keygen(KeygenArgs),
    /// Show the public part of a file.
    #[command(after_help = SHOW_EXAMPLES)]
    Show(CustodianShowArgs),
    /// Check a share.
    #[command(after_help = VERIFY_EXAMPLES)]
    Verify(ShareVerifyArgs),
    /// Write a printable backup of a share file or a private file.
    #[command(after_help = paper_backup::SHEET_EXAMPLES)]
    Sheet(paper_backup::SheetArgs),
    /// Restore a file from the lines of a printed page.
    #[command(after_help = paper_backup::RETYPE_EXAMPLES)]
    Retype(paper_backup::RetypeArgs),
    /// Offer a share to open the cluster.
    #[command(after_help = OFFER_EXAMPLES)]
    Offer(OfferArgs),
    /// Prove to the cluster that you have your share.
    #[command(after_help = prove_share::REHEARSE_EXAMPLES)]
    Rehearse(prove_share::RehearseArgs),
    /// Sign a recovery mandate, so that one node can continue after most nodes are lost.
    #[command(after_help = recovery::CONSENT_EXAMPLES)]
    Consent(ConsentArgs),
    /// Prove that you have your new share, and agree to replace the old shares.
    #[command(after_help = reshare::ACCEPT_EXAMPLES)]
    Accept(reshare::AcceptArgs),
}

/// A share that is looked at.
#[derive(Args)]
pub struct ShareVerifyArgs {
    #[command(flatten)]
    bring: ShareFileArgs,
    /// Also ask the cluster whether this share is in force. You must connect with your own custodian certificate.
    #[arg(long)]
    online: bool,
    /// Compare the share offline with a file from `claviger operator transcript save`.
    #[arg(long, value_name = "FILE")]
    transcripts: Option<PathBuf>,
}

/// A share that opens.
#[derive(Args)]
pub struct OfferArgs {
    #[command(flatten)]
    bring: ShareFileArgs,
    /// Send the share only to the ceremony with this number, which the operator reads aloud.
    #[arg(long, value_name = "REQUEST", value_parser = parse_spoken_id::<CeremonyId>, conflicts_with = "stay")]
    ceremony: Option<CeremonyId>,
    #[command(flatten)]
    waiting: StayArgs,
    #[command(flatten)]
    trust: RollbackArgs,
}

/// A share that signs.
#[derive(Args)]
pub struct ConsentArgs {
    #[command(flatten)]
    bring: ShareFileArgs,
    /// Sign only the mandate with this digest, which the operator gives you. Without a terminal, the command needs this option
    /// to sign.
    #[arg(long, value_name = "DIGEST")]
    mandate: Option<String>,
    /// Refuse the mandate unless it only rehearses a restore.
    #[arg(long)]
    rehearsal: bool,
    #[command(flatten)]
    waiting: StayArgs,
}

/// New keys.
#[derive(Args)]
pub struct KeygenArgs {
    /// The custodian's identity, as it appears in their certificate.
    #[arg(long = "name", value_name = "URI")]
    identity: String,
    /// The directory for the two files. It is created if needed.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Rename existing files, and write new ones. You still need the old private file to decrypt your existing share.
    #[arg(long)]
    force: bool,
    /// Encrypt the private file to this OpenPGP key. Use any name that gpg accepts for your key.
    #[arg(long, value_name = "KEY")]
    openpgp: Option<String>,
}

/// Which file.
#[derive(Args)]
pub struct CustodianShowArgs {
    /// A custodian's public or private file, or a share file.
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Whether the command waits until the nodes are open.
#[derive(Args)]
pub struct StayArgs {
    /// Wait until the nodes are open, and send the share whenever they need it. This is the default at a terminal.
    #[arg(long)]
    stay: bool,
    /// Return at once, also at a terminal.
    #[arg(long, conflicts_with = "stay")]
    no_stay: bool,
}

impl StayArgs {
    fn stays(&self) -> bool {
        self.stay || (!self.no_stay && is_interactive() && std::io::stdout().is_terminal())
    }
}

pub async fn run(verb: CustodianVerb, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    match verb {
        CustodianVerb::Keygen(args) => keygen(&args),
        CustodianVerb::Show(args) => show(&args.file),
        CustodianVerb::Sheet(args) => paper_backup::write_sheet(&args),
        CustodianVerb::Retype(args) => paper_backup::restore_from_typed_lines(&args),
        CustodianVerb::Verify(args) => verify_share_file(&args, settings).await,
        CustodianVerb::Offer(OfferArgs { bring, ceremony, waiting, trust }) => {
            let options = OfferOptions { ceremony, stays: ceremony.is_none() && waiting.stays(), trust, mandate: None };
            offer_share::offer_share(&bring.resolve(settings)?, options, settings, out).await
        }
        CustodianVerb::Rehearse(args) => prove_share::prove_share_to_cluster(&args, settings).await,
        CustodianVerb::Consent(ConsentArgs { bring, mandate, rehearsal, waiting }) => {
            let options = ConsentOptions { typed_digest: mandate, only_rehearsal: rehearsal, stays: waiting.stays() };
            recovery::consent_to_mandate(&bring.resolve(settings)?, &options, settings, out).await
        }
        CustodianVerb::Accept(args) => reshare::accept_new_shares(&args, settings, out).await,
    }
}

fn keygen(args: &KeygenArgs) -> Result<CommandReport, Failure> {
    let identity = args.identity.parse().map_err(|bad| Failure::new(format!("--name: {bad}")))?;
    let openpgp = args.openpgp.as_deref().map(openpgp::find_own_key_fingerprint).transpose()?;
    let (private, public, keys) =
        custodian_files::generate_and_write_key_files(identity, &args.out, args.force, openpgp.as_deref())?;

    let mut json = keys_json(&keys);
    json["private_file"] = json!(private);
    json["public_file"] = json!(public);
    json["duties"] = json!(DUTIES);
    json["openpgp_key"] = json!(openpgp);

    let how = openpgp.map_or_else(|| file_modes::describe_mode(&private), |key| format!("encrypted to {key}"));
    let files = format!("private file  {} ({how})\npublic file   {}\n", private.display(), public.display());
    let duties = format!("\nThe public file says, signed by you:\n  \"{DUTIES}\"\nGive it away only if you agree.\n");
    Ok(CommandReport::new(json, files + &keys_text(&keys) + &duties))
}

fn keys_json(keys: &CustodianKeys) -> Value {
    json!({ "identity": keys.identity.to_string(), "recipient": keys.recipient, "signing_key": keys.signing.to_string() })
}

fn keys_text(keys: &CustodianKeys) -> String {
    format!("custodian     {}\nrecipient     {}\nsigning key   {}\n", keys.identity, keys.recipient, keys.signing)
}

fn show(path: &Path) -> Result<CommandReport, Failure> {
    let private = || custodian_files::read_private_key_file(path).map(|private| private.keys);
    match custodian_files::read_public_key_file(path).or_else(|_| private()) {
        Ok(keys) => {
            let kind = describe_private_or_public(path)?;
            let duties = format!("duties        signed: \"{DUTIES}\"\n");
            let mut json = keys_json(&keys);
            json["file"] = json!(kind);
            json["duties"] = json!(DUTIES);
            return Ok(CommandReport::new(json, format!("file          {kind}\n{}{duties}", keys_text(&keys))));
        }
        // For a private file, return the error from gpg or about the file's mode. It is more useful than the generic error below.
        Err(error) if describe_private_or_public(path)? != PUBLIC => return Err(error),
        Err(_) => {}
    }

    let unknown = |_| crate::files::file_error(path, "is neither a custodian's file nor a share file");
    let file = custodian_files::read_share_file_clear_part(path).map_err(unknown)?;
    Ok(CommandReport::new(share_json(&file), share_text(&file)))
}

/// Says whether a custodian's file is private, so that people do not give away the wrong file.
pub fn describe_private_or_public(path: &Path) -> Result<&'static str, Failure> {
    let text = files::normalize_line_ends_and_bom(&files::read_text(path, SHARE_FILE_BYTES_MAX)?);
    if custodian_files::public_keys_in_private_file(&text).is_some() {
        Ok("private: keep it to yourself")
    } else if openpgp::starts_like_pgp_message(&text) {
        Ok("private, encrypted to an OpenPGP key")
    } else {
        Ok(PUBLIC)
    }
}

async fn verify_share_file(
    ShareVerifyArgs { bring, online, transcripts }: &ShareVerifyArgs,
    settings: &CliSettings,
) -> Result<CommandReport, Failure> {
    let bring = bring.resolve(settings)?;
    let opened = custodian_files::decrypt_and_verify_share_file(
        &bring.share,
        &custodian_files::read_private_key_file(&bring.private)?,
    )?;

    let mut json = share_json(&opened.file);
    json["verified"] = json!(true);
    let mut text = share_text(&opened.file) + "good: the share file is whole, and this private file opens it\n";

    if let Some(file) = transcripts {
        let transcripts = transcripts::read_unverified_file(file)?;
        check_share_was_dealt(&bring.share, &opened, &transcripts)?;

        let newest = transcripts.newest_share_epoch();
        let is_replaced = newest > opened.file.context.epoch();
        json["dealt"] = json!(true);
        json["replaced"] = json!(is_replaced);
        if is_replaced {
            text += &format!(
                "the cluster dealt this share to you, and has since replaced it by one of epoch {newest}: it opens \
                 only older snapshots and copies of disks\n"
            );
        } else {
            text += "it is the newest share that the cluster had dealt to you when the transcripts were saved\n";
        }
    }

    if *online {
        let client = settings.new_client()?;
        offer_share::check_caller_is_holder(&client, &opened)?;
        offer_share::check_share_is_current(&bring.share, &opened, status::fetch_caller_share_status(&client).await?)?;
        check_holder_has_role(&client, &bring.share).await?;
        json["counts"] = json!(true);
        text += "it is the one that opens the cluster now\n";

        let opens_backup = check_shares_open_backup(&client).await;
        json["opens_backup"] = json!(opens_backup.is_ok());
        match opens_backup {
            Ok(()) => text += "it also opens the newest verified backup\n",
            Err(cause) if opened.file.context.epoch() > 1 => {
                let warning = format!("KEEP YOUR OLD SHARE: {cause}. Ask an operator for a new backup.");
                // Ask for confirmation, because the runbook tells the custodian to overwrite the old share after this command
                // succeeds.
                confirm_only_if_interactive(&warning, "continue anyway")?;
                warn(&warning);
                text += &format!("{cause}\n");
            }
            Err(cause) => text += &format!("{cause}\n"),
        }
    } else {
        text += "This does not say whether it opens the cluster now. Ask the cluster, with --online, before you destroy any other share file.\n";
    }

    Ok(CommandReport::new(json, text))
}

/// Checks that the current shares are known to open a backup. Otherwise, the error gives the reason.
async fn check_shares_open_backup(client: &Client) -> Result<(), String> {
    let status = client.backup_status().await.map_err(|error| format!("the backups were not checked: {error}"))?;
    let status = status.ok_or("below feature level 9, the cluster does not know which shares open its backups")?;
    match BackupGap::find(&status) {
        None | Some(BackupGap::NewMaterial | BackupGap::OldSlots) => Ok(()),
        Some(BackupGap::OldShares(epoch)) => {
            Err(format!("this share opens no backup yet, and the newest backup needs the shares of epoch {epoch}"))
        }
        Some(BackupGap::NoBackup) => Err("the cluster knows no backup that this share opens".to_owned()),
    }
}

/// Fails if the caller has lost the custodian role. Nodes then refuse the caller's share, even if the share is current.
async fn check_holder_has_role(client: &Client, path: &Path) -> Result<(), Failure> {
    let is_barred = match client.shares().await {
        Ok(answer) => answer.shares.iter().any(|share| share.barred && share.holder == client.identity()),
        Err(Error::Denied { .. }) => true,
        Err(error) => {
            warn(&format!("could not check whether you still have the custodian's role: {error}"));
            false
        }
    };

    if is_barred {
        return Err(file_error(
            path,
            "is your current share, but does not count: you no longer have the custodian's role",
        )
        .with_next_step("ask the administrators; keep the file until they have answered"));
    }
    Ok(())
}

/// Fails unless the transcripts show that the cluster dealt this share. The checksum in the share file does not prove that, because a
/// forger can compute the checksum.
fn check_share_was_dealt(
    path: &Path,
    DecryptedShare { file, share }: &DecryptedShare,
    transcripts: &TranscriptFile,
) -> Result<(), Failure> {
    let lineage = file.context.lineage();
    let epoch = file.context.epoch();
    if epoch > transcripts.newest_share_epoch() {
        return Err(file_error(path, format!("belongs to epoch {epoch}, which the transcripts do not contain yet")).with_next_step(
            "transcripts contain new shares only after every holder has proven theirs (`claviger custodian accept`): \
             after that, save the transcripts again",
        ));
    }

    if transcripts.verify_and_list_custodian_actions(lineage).is_err() {
        return Err(file_error(
            path,
            format!("is a share of cluster {lineage}, but the transcripts belong to another cluster, or are damaged"),
        )
        .with_next_step("keep it, and compare it with the transcripts of its own cluster"));
    }

    let unknown_epoch = || {
        file_error(path, format!("belongs to cluster {lineage}, epoch {epoch}, which the transcripts do not contain"))
            .with_next_step(
                "transcripts contain the first shares only after those shares have opened the cluster: save the transcripts again",
            )
    };
    let custodians = transcripts.verified_custodians_of_epoch(lineage, epoch).ok_or_else(unknown_epoch)?;

    if share.verify_digest(&file.context, &custodians.holders).is_err() {
        return Err(file_error(path, "is not a share that the cluster dealt")
            .with_next_step("keep it, and tell the other custodians: it is a forgery"));
    }
    Ok(())
}

pub fn share_json(file: &ShareFile) -> Value {
    let context = &file.context;
    json!({
        "cluster": file.cluster.as_str(), "region": context.region().as_str(),
        "lineage": context.lineage().to_string(), "epoch": context.epoch(),
        "slot": file.slot, "threshold": context.threshold(), "shares": context.share_count(), "index": file.index,
        "holder": file.holder.to_string(), "checksum": file.checksum.to_string(),
    })
}

fn share_text(file: &ShareFile) -> String {
    let context = &file.context;
    let share =
        format!("share         {} of {}, {} of which open", file.index, context.share_count(), context.threshold());
    let place = format!(
        "cluster       {}, region {}, epoch {}, slot {}",
        file.cluster,
        context.region(),
        context.epoch(),
        file.slot
    );

    format!(
        "{share}\nholder        {}\n{place}\nlineage       {}\n  read aloud  {}\nchecksum      {}\n",
        file.holder,
        context.lineage(),
        spoken_fingerprint(context.lineage()),
        file.checksum
    )
}
