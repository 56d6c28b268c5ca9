//! Reads the JSON lines that `claviger audit search --output json` writes.

use super::UsageHistory;
use crate::failure::Failure;
use crate::files::file_error;
use crate::output::warn;
use claviger_client::v1;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, stdin};
use std::path::Path;

/// The maximum length of a line, in bytes. A record is smaller than 2 KiB, but a log shipper may add fields.
const LINE_BYTES_MAX: u64 = 64 << 10;
const EXPORT_HINT: &str =
    "export the records with `claviger audit search --since 35d --output json`: one record on each line";

/// The fields of an exported record that the detection rules need.
#[derive(Deserialize)]
struct ExportedRecord {
    node: u64,
    number: u64,
    time: String,
    caller: String,
    operation: String,
    outcome: String,
    resource: String,
    resource_name: String,
    count: u64,
    #[serde(default)]
    key_hash: String,
}

pub fn read_into_history(path: &Path, history: &mut UsageHistory) -> Result<(), Failure> {
    let file: Box<dyn Read> = if path == Path::new("-") {
        Box::new(stdin())
    } else {
        Box::new(File::open(path).map_err(|e| file_error(path, e))?)
    };
    let mut file = BufReader::new(file);

    let mut line = Vec::new();
    let mut records = 0_u64;
    for number in 1_u64.. {
        line.clear();
        if (&mut file).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).map_err(|e| file_error(path, e))? == 0 {
            break;
        }

        let text = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line).trim_ascii();
        // It is safe to skip a truncated line, because the history detects missing records by their numbers. For the same reason, it
        // is safe to skip the `gap` lines that a feed writes.
        if line.ends_with(b"\n") && is_cut_off(text) {
            warn(&format!(
                "{}:{number}: skipped a record that is cut off, which can happen when a feed crashes",
                path.display()
            ));
        } else if !text.is_empty() && !text.starts_with(br#"{"gap":"#) {
            let wrong =
                |error| Failure::new(format!("{}:{number}: {error}", path.display())).with_next_step(EXPORT_HINT);
            history.add_record(&parse_record(text).map_err(wrong)?);
            records += 1;
        }
    }

    if records == 0 { Err(file_error(path, "holds no records").with_next_step(EXPORT_HINT)) } else { Ok(()) }
}

fn is_cut_off(line: &[u8]) -> bool {
    line.starts_with(b"{\"") && serde_json::from_slice::<IgnoredAny>(line).is_err_and(|error| error.is_eof())
}

fn parse_record(line: &[u8]) -> Result<v1::AuditPage, String> {
    if line.contains(&0) {
        return Err("is compressed, or is UTF-16: unpack it, or save it as UTF-8".into());
    }
    if !line.starts_with(b"{") {
        return Err("is not an audit record in JSON".into());
    }

    let ExportedRecord { node, number, time, caller, operation, outcome, resource, resource_name, count, key_hash } =
        serde_json::from_slice(line).map_err(|error| {
            if error.is_eof() {
                "the record is cut off, is spread over several lines, or is longer than 64 KiB".to_owned()
            } else {
                format!("is not an audit record: {}", error.to_string().replace(" line 1", ""))
            }
        })?;
    let time = Some(time.parse().map_err(|_| "its `time` is not an RFC 3339 timestamp")?);

    Ok(v1::AuditPage {
        node,
        number,
        time,
        caller,
        operation,
        outcome,
        resource,
        resource_name,
        count,
        key_hash,
        ..Default::default()
    })
}
