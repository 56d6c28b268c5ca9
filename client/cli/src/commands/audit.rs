//! `claviger audit`: a node's audit log, online and offline.

use crate::commands::snapshot;
use crate::failure::Failure;
use crate::files::file_error;
use crate::output::{CommandReport, Printer};
use crate::settings::CliSettings;
use crate::x509;
use clap::{ArgGroup, Args, Subcommand};
use claviger_core::audit::{AuditLogHead, AuditLogReader, AuditLogSummary, AuditRecord, OutcomeCode, SignedHead};
use claviger_core::name::{Lineage, VerifyingKey};
use serde_json::{Value, json};
use std::io::Read;
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
Every node keeps its own audit log. `search` and `tail --follow` read the logs of all nodes.

Examples:
  claviger audit search --key invoices --operation decrypt --since 7d
  claviger audit unusual
  claviger audit tail --follow
  claviger audit verify --cert pki/node1.crt /var/lib/claviger/files/audit-*";

const VERIFY_EXAMPLES: &str = "\
Verifies offline that no record in one node's audit log is missing or changed. List the log files, oldest first. Pass \
the node's peer certificate with --cert. An open node signs its log every second. The command reports records after \
the last signature as not covered.

The cluster stores the newest signature of each node's log, so every snapshot contains that signature. With \
--snapshot, the command checks that the files contain the signed record. This detects a truncated log. It also detects \
records that were replaced and then signed with a stolen key.

Examples:
  claviger audit verify --cert pki/node1.crt /var/lib/claviger/files/audit-*
  claviger audit verify --cert pki/node1.crt --first 40213 audit-7 audit-8
  claviger audit verify --cert pki/node1.crt --snapshot monday.snapshot \\
      /var/lib/claviger/files/audit-*
  claviger audit verify \\
      --key d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a audit-1";

/// Bytes read from a file at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// The extensions that log rotation gives to the files that it compresses.
const COMPRESSED_EXTENSIONS: [&str; 5] = ["gz", "xz", "zst", "bz2", "lz4"];

/// What to do with audit logs.
#[derive(Subcommand)]
pub enum AuditVerb {
    /// Search the logs of all nodes.
    #[command(after_help = search::EXAMPLES)]
    Search(search::SearchArgs),
    /// Show the last records of one node's log, follow all nodes, or feed a log collector.
    #[command(after_help = tail::EXAMPLES)]
    Tail(tail::TailArgs),
    /// Find unusual use: a spike in decryptions or refusals, or a caller's first use of a key.
    #[command(after_help = unusual::EXAMPLES)]
    Unusual(unusual::UnusualArgs),
    /// Verify a node's log offline.
    #[command(after_help = VERIFY_EXAMPLES)]
    Verify(VerifyArgs),
}

/// Which audit log.
#[derive(Args)]
#[command(group(ArgGroup::new("signer").required(true).args(["key", "cert"])))]
pub struct VerifyArgs {
    /// The log files, oldest first.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The node's Ed25519 public key, as 64 hexadecimal digits.
    #[arg(long, value_name = "PUBLIC_KEY")]
    key: Option<String>,
    /// The node's peer certificate (PEM).
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Require that the log belongs to the cluster with this lineage (64 hexadecimal digits).
    #[arg(long, value_name = "LINEAGE")]
    lineage: Option<Lineage>,
    /// The number of the first record that must be in the files.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    first: u64,
    /// Check the log against the signature in this snapshot, to detect truncation.
    #[arg(long, value_name = "FILE")]
    snapshot: Option<PathBuf>,
}

pub async fn run(verb: AuditVerb, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    match verb {
        AuditVerb::Search(args) => search::run(&args, settings).await.map_err(scope::suggest_tenant_if_denied),
        AuditVerb::Tail(args) => tail::run(&args, settings, out).await.map_err(scope::suggest_tenant_if_denied),
        AuditVerb::Unusual(args) => unusual::run(&args, settings, out).await,
        AuditVerb::Verify(args) => verify_log_files(&args),
    }
}

fn verify_log_files(args: &VerifyArgs) -> Result<CommandReport, Failure> {
    let signer = signer_key(args)?;
    let known = args.snapshot.as_deref().map(|path| head_from_snapshot(path, &signer)).transpose()?;
    let sought = known.map_or(0, |head| head.number);

    let mut reader = AuditLogReader::new(signer, args.lineage).with_sought_record(sought);
    let mut removals = Vec::new();
    for (nth, path) in args.files.iter().enumerate() {
        if nth > 0 {
            reader.begin_next_file().map_err(|broken| file_error(&args.files[nth - 1], broken))?;
        }
        feed_file_and_collect_removals(&mut reader, path, &mut removals)?;
    }
    let summary = reader.finish();

    if let Some(head) = &known {
        check_contains_head(&summary, head)?;
    }
    let coverage = check_signed_coverage(&summary, args.first, &removals)?;

    let mut report = CommandReport::new(summary_json(&summary, &coverage), summary_text(&summary, &coverage));
    if let Some(head) = known {
        report.text += &format!("the newest record that the snapshot knows is in the files: {}\n", head.number);
        report.json["snapshot_head"] = json!(head.number);
    } else {
        report.text += "not checked: whether the log had later records; --snapshot FILE checks that\n";
    }
    Ok(report)
}

/// Returns the newest signed head of this node's log in the snapshot.
fn head_from_snapshot(path: &Path, signer: &VerifyingKey) -> Result<AuditLogHead, Failure> {
    let heads = snapshot::read_and_verify(path)?.audit_heads;
    heads.iter().find(|signed| signed.is_signed_by(signer)).map(|signed| signed.head).ok_or_else(|| {
        file_error(path, "holds no signature of this node's log").with_next_step(
            "check that the snapshot comes from the same cluster, and that --cert or --key belongs to this node",
        )
    })
}

/// Checks that the log files contain the record `known`, which is the newest signed record in the snapshot.
fn check_contains_head(summary: &AuditLogSummary, known: &AuditLogHead) -> Result<(), Failure> {
    let number = known.number;
    let last = summary.first + summary.records.saturating_sub(1);

    match summary.sought_hash {
        Some(hash) if hash == known.hash => Ok(()),
        Some(_) => Err(Failure::new(format!(
            "record {number} is not the one that the node had signed when the snapshot was saved: these files were \
             changed"
        ))
        .with_next_step("keep the files as they are: they are evidence")),
        None if number < summary.first => Err(Failure::new(format!(
            "the snapshot covers records up to {number}, but these files begin with record {}: there is nothing to \
             compare",
            summary.first
        ))
        .with_next_step("add the older log files to the command, or use a newer snapshot")),
        None => Err(Failure::new(format!(
            "records {} to {number} are missing: the snapshot shows that they were written, but these files end earlier",
            last + 1
        ))
        .with_next_step("add the newest log files to the command; if there are no newer files, records were removed")),
    }
}

/// An audit record in which the node reports that it has removed old records.
struct Removal {
    record_number: u64,
    /// The total number of records that the node had removed when it wrote this record.
    removed_count: u64,
}

/// Says which records are covered by a signed head of the log.
struct SignedCoverage {
    head: SignedHead,
    /// The number of records that the node itself has removed, according to its log.
    removed: u64,
    /// The number of records in these files that the signed head covers.
    records: u64,
    /// The number of records after the signed head. These records are not proven, because anyone can compute the hash chain.
    uncovered: u64,
}

fn check_signed_coverage(
    summary: &AuditLogSummary,
    first: u64,
    removals: &[Removal],
) -> Result<SignedCoverage, Failure> {
    let begins = summary.first;
    let head = summary.head.filter(|signed| signed.head.number >= begins).ok_or_else(|| {
        let failure = Failure::new("the node has signed none of these records, so anyone could have written them");
        failure.with_next_step(
            "add the newer log files to the command: a node signs its log every second while it is open",
        )
    })?;

    let signed = removals.iter().filter(|removal| removal.record_number <= head.head.number);
    let removed = signed.map(|removal| removal.removed_count).max().unwrap_or(0);
    let first = first.max(removed + 1);
    if begins > first {
        let missing = Failure::new(format!(
            "records {first} to {} are missing: these files begin with record {begins}",
            begins - 1
        ));
        return Err(missing.with_next_step(format!(
            "name all files of the log, oldest first; if older files are kept elsewhere, verify them there, and verify these files \
             with --first {begins}"
        )));
    }

    let records = head.head.number + 1 - begins;
    Ok(SignedCoverage { head, removed, records, uncovered: summary.records - records })
}

fn signer_key(args: &VerifyArgs) -> Result<VerifyingKey, Failure> {
    match (&args.key, &args.cert) {
        (Some(text), _) => text.parse().map_err(|bad| Failure::new(format!("--key: {bad}"))),
        (None, Some(path)) => {
            let key = x509::read_certificates(path)?.swap_remove(0).public_key;
            key.try_into().map(VerifyingKey).map_err(|_| file_error(path, "has no Ed25519 key"))
        }
        (None, None) => Err(Failure::new("give --key or --cert")),
    }
}

fn feed_file_and_collect_removals(
    reader: &mut AuditLogReader,
    path: &Path,
    removals: &mut Vec<Removal>,
) -> Result<(), Failure> {
    let mut file = std::fs::File::open(path).map_err(|e| file_error(path, e))?;
    let mut chunk = vec![0; CHUNK_BYTES];

    loop {
        let count = file.read(&mut chunk).map_err(|e| file_error(path, e))?;
        if count == 0 {
            return Ok(());
        }

        let broken = |broken| {
            if path.extension().is_some_and(|extension| COMPRESSED_EXTENSIONS.iter().any(|known| extension == *known)) {
                return file_error(path, "is compressed")
                    .with_next_step("unpack it: neither this command nor the node reads compressed files");
            }
            file_error(path, broken)
                .with_next_step("keep the file as it is: it is evidence; compare it with a snapshot (--snapshot)")
        };
        let mut each = |record: AuditRecord| {
            if record.outcome == OutcomeCode::Removed {
                removals.push(Removal { record_number: record.number, removed_count: record.count });
            }
        };
        reader.feed(&chunk[..count], &mut each).map_err(broken)?;
    }
}

fn summary_json(summary: &AuditLogSummary, coverage: &SignedCoverage) -> Value {
    let head = &coverage.head.head;
    json!({
        "verified": true,
        "first": summary.first,
        "pages": summary.records,
        "covered": coverage.records,
        "removed": coverage.removed,
        "signed_head": { "number": head.number, "hash": head.hash.to_string(), "time": head.time.to_string() },
        "torn": summary.torn,
    })
}

fn summary_text(summary: &AuditLogSummary, coverage: &SignedCoverage) -> String {
    let AuditLogHead { node, number, time, .. } = coverage.head.head;
    let mut text = format!(
        "good: records {} to {number}, none missing, none changed; signed by node {node} at {time}\n",
        summary.first
    );

    if coverage.removed > 0 {
        text += &format!(
            "the node removed records 1 to {}: they exceeded its `keep_days` or `keep_bytes`\n",
            coverage.removed
        );
    }
    if coverage.uncovered > 0 {
        let last = number + coverage.uncovered;
        text += &format!(
            "not covered: records {} to {last}: the node has not signed them yet, so they may be forged\n",
            number + 1
        );
    }
    if summary.torn {
        text += "the last file ends in the middle of a record, as after a crash\n";
    }
    text
}

mod counts;
mod coverage;
mod feed;
mod follow;
pub mod key_lookup;
pub mod logs;
pub mod operations;
pub mod progress;
pub mod record_format;
mod record_printer;
pub mod scan;
pub mod scope;
pub mod search;
mod tail;
#[cfg(test)]
mod tests;
pub mod unusual;
