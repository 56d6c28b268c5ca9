//! `claviger audit search`: searches the logs of all nodes, and shows the records in the order of time.

use super::logs::{Logs, numbered};
use crate::clock;
use crate::display::{counted, page_csv, page_json, page_line, time};
use crate::failure::Failure;
use crate::key::is_missing;
use crate::output::{Format, Out, Report, raw, warn};
use crate::settings::Settings;
use clap::Args;
use claviger_client::v1;
use claviger_core::name::Identity;
use claviger_core::policy::Operation;
use claviger_core::time::UnixMs;
use prost_types::Timestamp;
use std::collections::BTreeSet;

pub const EXAMPLES: &str = "\
Asks every node in --addr, and shows the records that match all options, in the order of time. The log holds hashes \
of names. They are shown as names as long as the cluster knows the key or the role.

TIME is a date (2026-12-01), a date with a time (2026-12-01T08:00:00Z), or how long ago: 30m, 12h, 7d, 4w. An \
OPERATION is the name of a call, such as Encrypt or RotateKey; `decrypt` and `encrypt` stand for all calls that \
decrypt or encrypt.

Examples:
  claviger audit search --key invoices --operation decrypt --since 7d
  claviger audit search --rights --since 2026-01-01
  claviger audit search --refused
  claviger audit search --caller spiffe://example.org/claviger/service/app --output csv";

/// Calls that change rights.
pub const RIGHTS: [Operation; 5] = [
    Operation::Initialize,
    Operation::SetRole,
    Operation::DeleteRole,
    Operation::DenyCertificate,
    Operation::AllowCertificate,
];

/// What is looked for.
#[derive(Args, Default)]
pub struct Search {
    /// Records about this key, and about rights to use it; or about a KMIP object, as tenants/TENANT/objects/ID.
    #[arg(long, value_name = "NAME")]
    pub key: Option<String>,
    /// Records about the roles and rights of this identity.
    #[arg(long, value_name = "URI", conflicts_with = "key")]
    pub role: Option<String>,
    /// Calls of this identity.
    #[arg(long, value_name = "URI")]
    pub caller: Option<String>,
    /// Calls of this kind; may be repeated.
    #[arg(long = "operation", value_name = "OPERATION")]
    pub operations: Vec<String>,
    /// Calls that change who may do what.
    #[arg(long, conflicts_with = "operations")]
    pub rights: bool,
    /// Calls that were refused.
    #[arg(long)]
    pub refused: bool,
    /// Records of this time and later.
    #[arg(long, value_name = "TIME", default_value = "7d")]
    pub since: String,
    /// Records before this time [default: now].
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
}

pub async fn run(ask: &Search, settings: &Settings, out: &Out) -> Result<Report, Failure> {
    let search = asked(ask, settings, clock::now())?;
    let client = settings.client()?;
    let mut logs = Logs::search(&client, search.clone()).await?;
    if settings.output == Format::Csv {
        raw(format!("{}\r\n", crate::display::CSV_HEAD).as_bytes())?;
    }
    let mut found = 0_u64;
    while let Some(record) = logs.next().await {
        match settings.output {
            Format::Csv => raw(format!("{}\r\n", page_csv(&record)).as_bytes())?,
            Format::Table | Format::Json => out.show(&Report::new(page_json(&record), page_line(&record)))?,
        }
        found += 1;
    }
    warn(&format!(
        "found {found} of {}; searched {}",
        counted(logs.looked_at(), "record"),
        described(&search, &logs.nodes)
    ));
    if found == 0 && !search.key.is_empty() && is_missing(&client, &search.key).await {
        warn(&format!("there is no key {} now", search.key));
    }
    let uncovered = logs.uncovered().await;
    uncovered.retired.iter().for_each(|sentence| warn(sentence));
    uncovered.check().map(|()| Report::silent())
}

pub fn asked(ask: &Search, settings: &Settings, now: UnixMs) -> Result<v1::AuditSearch, Failure> {
    let identity = |uri: &Option<String>, option: &str| match uri {
        Some(uri) => {
            let parsed = uri.parse::<Identity>().map(|identity| identity.to_string());
            parsed.map_err(|bad| Failure::new(format!("{option}: {bad}")))
        }
        None => Ok(String::new()),
    };
    let mut operations = Vec::new();
    for word in &ask.operations {
        operations.extend(calls(word)?);
    }
    if ask.rights {
        operations.extend(RIGHTS);
    }
    let since = instant(&ask.since, "--since", now)?;
    let until = ask.until.as_ref().map(|until| instant(until, "--until", now)).transpose()?;
    if until.as_ref().is_some_and(|until| (until.seconds, until.nanos) <= (since.seconds, since.nanos)) {
        return Err(
            Failure::new("--until must be later than --since").next("without --since, the search covers 7 days")
        );
    }
    Ok(v1::AuditSearch {
        since: Some(since),
        until,
        key: match &ask.key {
            Some(key) if key.parse::<claviger_core::object::ObjectPath>().is_err() => {
                settings.key_name(key)?.to_string()
            }
            object => object.clone().unwrap_or_default(),
        },
        role: identity(&ask.role, "--role")?,
        caller: identity(&ask.caller, "--caller")?,
        operations: operations.iter().map(|call| call.word().into()).collect(),
        refused: ask.refused,
        page_token: Default::default(),
    })
}

/// The operations that a word on the command line stands for.
fn calls(word: &str) -> Result<Vec<Operation>, Failure> {
    let plain = word.to_lowercase().replace(['-', '_'], "");
    match plain.as_str() {
        // A caller who re-encrypts a ciphertext under a key of their own can read it.
        "encrypt" => {
            return Ok(vec![
                Operation::Encrypt,
                Operation::EncryptStream,
                Operation::ReEncrypt,
                Operation::GenerateDataKey,
                Operation::GenerateMessageKey,
                Operation::GenerateFileKey,
            ]);
        }
        "decrypt" => {
            return Ok(vec![
                Operation::Decrypt,
                Operation::DecryptStream,
                Operation::ReEncrypt,
                Operation::OpenMessageKey,
            ]);
        }
        _ => {}
    }
    let known = Operation::ALL.iter().find(|call| call.word().to_lowercase() == plain);
    known.map(|call| vec![*call]).ok_or_else(|| {
        let all: Vec<&str> = Operation::ALL.iter().map(|call| call.word()).collect();
        Failure::new(format!("--operation: there is no call named {word}")).next(format!("one of {}", all.join(", ")))
    })
}

/// Reads a date, or how long ago it was, as `7d`.
pub fn instant(text: &str, option: &str, now: UnixMs) -> Result<Timestamp, Failure> {
    let ago = || {
        let (unit, seconds) = [('m', 60), ('h', 3_600), ('d', 86_400), ('w', 604_800)]
            .into_iter()
            .find(|(unit, _)| text.ends_with(*unit))?;
        let count: u64 = text.strip_suffix(unit)?.parse().ok()?;
        let then = (now.0 / 1_000).checked_sub(count.checked_mul(seconds)?)?;
        Some(Timestamp { seconds: i64::try_from(then).ok()?, nanos: 0 })
    };
    let date = || text.parse::<Timestamp>().ok().filter(|date| date.seconds >= 0);
    ago().or_else(date).ok_or_else(|| {
        Failure::new(format!("{option}: {text:?} is not a time"))
            .next("give a date (2026-12-01), a date with a time (2026-12-01T08:00:00Z), or how long ago it was (30m, 12h, 7d, 4w)")
    })
}

/// Describes the search in words: nodes, time and filters.
fn described(search: &v1::AuditSearch, nodes: &BTreeSet<u64>) -> String {
    let until = search.until.as_ref().map_or_else(|| "now".into(), |until| time(Some(until)));
    let mut text = format!("{} from {} to {until}", numbered(nodes.iter()), time(search.since.as_ref()));
    for (what, value) in [("key", &search.key), ("the roles of", &search.role), ("caller", &search.caller)] {
        if !value.is_empty() {
            text += &format!(", {what} {value}");
        }
    }
    if !search.operations.is_empty() {
        text += &format!(", {}", search.operations.join(" or "));
    }
    if search.refused { text + ", refused" } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_a_date_or_how_long_ago() {
        let now = UnixMs(1_000_000_000_000);
        let told = |text: &str| instant(text, "--since", now).map(|stamp| time(Some(&stamp))).ok();
        assert_eq!(told("7d").as_deref(), Some("2001-09-02T01:46:40.000Z"));
        assert_eq!(told("90m").as_deref(), Some("2001-09-09T00:16:40.000Z"));
        assert_eq!(told("2001-09-01").as_deref(), Some("2001-09-01T00:00:00.000Z"));
        assert_eq!(told("2001-09-01T08:30:00+02:00").as_deref(), Some("2001-09-01T06:30:00.000Z"));
        for bad in
            ["", "d", "7", "-7d", "7 days", "99999999999999999d", "2001-13-01", "1960-01-01", "yesterday", "\u{e9}d"]
        {
            assert_eq!(told(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn an_operation_is_found_however_it_is_written() {
        let all =
            |word: &str| calls(word).map(|calls| calls.iter().map(|call| call.word()).collect::<Vec<_>>().join(" "));
        assert_eq!(all("decrypt").unwrap(), "Decrypt DecryptStream ReEncrypt OpenMessageKey");
        assert_eq!(
            all("encrypt").unwrap(),
            "Encrypt EncryptStream ReEncrypt GenerateDataKey GenerateMessageKey GenerateFileKey"
        );
        assert_eq!(all("rotate-key").unwrap(), "RotateKey");
        assert_eq!(all("RotateKey").unwrap(), "RotateKey");
        assert!(all("rotate").unwrap_err().next.unwrap().contains("RotateKey"));
    }
}
