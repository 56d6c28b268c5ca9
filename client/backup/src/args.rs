//! The command line.

use crate::retention::Retention;
use clap::{Args, Parser, Subcommand};
use claviger_client::{Client, Config, ConfigError, Error, Files};
use claviger_core::cluster::lineage::LineageArg;
use std::path::PathBuf;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);

const AFTER_HELP: &str = "\
The destination is a directory or a bucket: s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://CONTAINER/FOLDER. Backups \
are encrypted. To decrypt a backup, you need a threshold of the shares that were in force when it was made.

The settings and credentials of a bucket come from environment variables. For S3, set AWS_REGION, AWS_ACCESS_KEY_ID \
and AWS_SECRET_ACCESS_KEY. For Google Cloud Storage, set GOOGLE_APPLICATION_CREDENTIALS. For Azure, set \
AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY.

For an S3-compatible service, also set AWS_ENDPOINT_URL. If that URL starts with http://, set AWS_ALLOW_HTTP=true. If \
the service uses a private CA, set SSL_CERT_FILE.

Exit codes:
  0  success
  1  failure; the error says what to do next
  4  the backup was made, but an earlier backup has newer data: the cluster went back in time; nothing was deleted

Examples:
  claviger-backup run --to s3://acme-keys/prod --every 1h --keep 48h --keep-daily 35d --old-shares 7d
  claviger-backup once --to /srv/backups
  claviger-backup list --to /srv/backups
  claviger-backup fetch latest --to /srv/backups --out claviger.snapshot";

/// Back up a Claviger cluster on a schedule and on change, and verify each backup by reading it back.
#[derive(Parser)]
#[command(name = "claviger-backup", version = claviger_version::VERSION_AND_COMMIT)]
#[command(after_help = AFTER_HELP, max_term_width = 110, arg_required_else_help = true)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub verb: Verb,
}

/// What can be done.
#[derive(Subcommand)]
pub enum Verb {
    /// Keep running. Make a backup at the interval --every, and a copy within seconds of each new key version or new shares.
    Run(RunArgs),
    /// Make one backup now.
    Once(BackupArgs),
    /// List the backups with their sizes in bytes, oldest first.
    List(BackupLocation),
    /// Copy a backup to a local file and verify it.
    Fetch(FetchArgs),
}

/// Where backups are stored.
#[derive(Args)]
pub struct BackupLocation {
    /// The directory or bucket that holds the backups.
    #[arg(long, env = "CLAVIGER_BACKUP_TO", hide_env_values = true, value_name = "URL")]
    pub to: String,
    /// If no credentials are set, use the identity that the cloud provider gives this machine.
    #[arg(long)]
    pub instance_identity: bool,
}

/// When `run` makes backups.
#[derive(Args)]
pub struct RunArgs {
    /// Limit the copies on change: up to N at once, and then N per hour. 0 turns them off [default: 1 GiB of copies, and at
    /// least 30, if the destination keeps versions or forbids deletion; otherwise no limit].
    #[arg(long, env = "CLAVIGER_BACKUP_COPIES_PER_HOUR", hide_env_values = true, value_name = "N")]
    pub copies_per_hour: Option<u32>,
    /// Make only copies on change. Use this if a timer or a CronJob runs `once` for the same destination.
    #[arg(long, env = "CLAVIGER_BACKUP_CHANGES_ONLY", hide_env_values = true)]
    pub changes_only: bool,
    #[command(flatten)]
    pub backup: BackupArgs,
}

/// How backups are made.
#[derive(Args)]
pub struct BackupArgs {
    #[command(flatten)]
    pub place: BackupLocation,
    #[command(flatten)]
    nodes: BackupConnectionArgs,
    /// Back up only the cluster with this lineage: all 64 hexadecimal digits, or the 25-digit short form.
    #[arg(long, env = "CLAVIGER_LINEAGE", hide_env_values = true)]
    pub lineage: Option<LineageArg>,
    /// The time between backups. With `once`, set this to your scheduler's interval, so that the alert knows when a
    /// backup is late.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_interval)]
    pub every: Duration,
    /// Keep every scheduled backup for this long: a number of days, or a duration such as 48h, 26w or 6months. The newest seven
    /// backups are kept regardless of age. Without --keep and --keep-daily, backups never expire.
    #[arg(long, value_name = "TIME", value_parser = parse_nonzero_retention_time)]
    keep: Option<Duration>,
    /// Keep the last backup of each day for this long.
    #[arg(long, value_name = "TIME", value_parser = parse_keep_daily)]
    keep_daily: Option<Duration>,
    /// Delete backups that need replaced shares. The deletion happens this long after the first backup with the new
    /// shares.
    #[arg(long, value_name = "TIME", value_parser = parse_days_or_duration)]
    old_shares: Option<Duration>,
    /// Write metrics for node_exporter to this file. Its name should end in .prom.
    #[arg(long, value_name = "FILE")]
    pub metrics: Option<PathBuf>,
}

impl BackupArgs {
    pub fn retention(&self) -> Retention {
        let days = self.keep_daily.map(|time| time.as_secs().div_ceil(DAY.as_secs()));
        Retention { every: self.keep, days, old_shares: self.old_shares }
    }

    /// Creates a client. The certificate is read again each time, because it may have been renewed.
    pub fn new_client(&self) -> Result<Client, Error> {
        let BackupConnectionArgs { addr, ca, cert, key_file } = &self.nodes;
        let endpoints = if addr.is_empty() { Err(ConfigError::NoAddress) } else { addr.parse() }?;
        let files = Files { ca: ca.clone(), cert: cert.clone(), key: key_file.clone() };
        Client::new(&Config::new(endpoints, files))
    }
}

/// How to connect to the cluster. `claviger` has the same options and variables.
#[derive(Args)]
#[command(next_help_heading = "Connection")]
struct BackupConnectionArgs {
    /// The nodes' addresses, separated by commas. The program uses any node that responds.
    #[arg(long, env = "CLAVIGER_ADDR", hide_env_values = true, value_name = "HOST:PORT,...")]
    addr: String,
    /// The CA certificates that verify the nodes' certificates (PEM).
    #[arg(long = "tls-ca", env = "CLAVIGER_CA", hide_env_values = true, value_name = "FILE")]
    ca: PathBuf,
    /// This program's certificate (PEM). Its identity should have the auditor role.
    #[arg(long = "tls-cert", env = "CLAVIGER_CERT", hide_env_values = true, value_name = "FILE")]
    cert: PathBuf,
    /// The certificate's private key file (PEM, mode 0600).
    #[arg(long = "tls-key", env = "CLAVIGER_KEY_FILE", hide_env_values = true, value_name = "FILE")]
    key_file: PathBuf,
}

/// Which backup, and where to.
#[derive(Args)]
pub struct FetchArgs {
    /// `latest`, or a name that `list` shows.
    #[arg(value_name = "NAME")]
    pub name: String,
    #[command(flatten)]
    pub place: BackupLocation,
    /// The file to write. It must not exist yet.
    #[arg(long, value_name = "FILE")]
    pub out: PathBuf,
    /// Require that the file belongs to the cluster with this lineage: all 64 hexadecimal digits, or the 25-digit short
    /// form.
    #[arg(long, env = "CLAVIGER_LINEAGE", hide_env_values = true)]
    pub lineage: Option<LineageArg>,
}

/// The interval must be at least a minute, because each backup reads the whole state.
fn parse_interval(text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text).map_err(|e| e.to_string())?;
    if time < Duration::from_secs(60) { Err("the time must be a minute or more".into()) } else { Ok(time) }
}

/// A bare number means days. The unit `m` is refused unless the text also has hours or seconds, because `m` means minutes here but
/// months in restic.
fn parse_days_or_duration(text: &str) -> Result<Duration, String> {
    if let Ok(days) = text.trim().parse::<u32>() {
        return Ok(DAY * days);
    }
    let units: Vec<&str> = text.split(|c: char| !c.is_ascii_alphabetic()).collect();
    if units.contains(&"m") && !units.iter().any(|unit| unit.starts_with(['h', 's'])) {
        return Err("`m` could mean minutes or months; write `months` or `min`, or a number of days".into());
    }
    humantime::parse_duration(text).map_err(|_| "write a number of days, or a time such as 48h, 26w or 6months".into())
}

fn parse_nonzero_retention_time(text: &str) -> Result<Duration, String> {
    let time = parse_days_or_duration(text)?;
    if time.is_zero() {
        Err("0 would keep nothing; to keep all backups, leave out --keep and --keep-daily".into())
    } else {
        Ok(time)
    }
}

fn parse_keep_daily(text: &str) -> Result<Duration, String> {
    let time = parse_nonzero_retention_time(text)?;
    if time < DAY { Err("the time must be a day or more, such as 35 or 35d".into()) } else { Ok(time) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn refuses_ambiguous_or_zero_retention_times() {
        for (text, seconds) in
            [("35", 35 * 86_400), ("48h", 48 * 3_600), ("1h30m", 5_400), ("90min", 5_400), ("6M", 6 * 2_630_016)]
        {
            assert_eq!(parse_nonzero_retention_time(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for (text, advice) in
            [("6m", "months"), ("1y 6m", "months"), ("0", "leave out"), ("0d", "leave out"), ("1d 5", "of days")]
        {
            assert!(
                parse_nonzero_retention_time(text).unwrap_err().contains(advice) && parse_keep_daily(text).is_err(),
                "{text}"
            );
        }
        assert!(
            parse_keep_daily("35sec").is_err()
                && parse_keep_daily("24h").is_ok()
                && parse_days_or_duration("6m").is_err()
        );
        assert_eq!(parse_days_or_duration("0"), Ok(Duration::ZERO), "backups for old shares may go at once");
    }

    #[test]
    fn every_help_example_parses() {
        Cli::command().debug_assert();
        let nodes = ["--addr", "a:1", "--tls-ca", "ca", "--tls-cert", "cert", "--tls-key", "key"];
        let examples = AFTER_HELP.split_once("Examples:\n").unwrap().1.lines().map(str::split_whitespace);
        for example in examples {
            let args: Vec<&str> = example.collect();
            let needs_connection = ["run", "once"].contains(&args[1]);
            let parsed = Cli::try_parse_from(args.iter().chain(nodes.iter().filter(|_| needs_connection)));
            assert!(parsed.is_ok(), "{args:?}: {}", parsed.err().unwrap());
        }
    }
}

#[cfg(test)]
mod released {
    use super::Cli;
    use clap::CommandFactory;

    #[test]
    fn every_released_verb_and_option_is_there() {
        claviger_compat::command_line::keeps_verbs_and_options(Cli::command());
    }

    #[test]
    fn no_released_verb_asks_for_more_than_it_did() {
        claviger_compat::command_line::requires_nothing_new(Cli::command());
    }
}
