//! Formats an audit record as text, JSON and CSV. Contexts and request ids are escaped, because callers choose them.

use crate::display::{audit_record_subjects, format_timestamp, to_unix_ms};
use claviger_client::v1;
use serde_json::{Map, Value, json};
use std::fmt::{self, Display, Write};

/// Column names of [`write_audit_record_csv`].
pub const CSV_HEADER: &str = "time,node,number,operation,outcome,caller,subject,detail,count,certificate,\
    address,certificate_expire_time,tenant,key_version,destination_key_version,request_id,context,cut_off";

pub fn audit_record_json(record: &v1::AuditPage) -> Value {
    let context: Map<String, Value> =
        record.context.iter().map(|pair| (pair.name.clone(), json!(pair.value))).collect();
    json!({
        "number": record.number, "time": format_timestamp(record.time.as_ref()), "caller": record.caller, "operation": record.operation,
        "outcome": record.outcome, "resource": record.resource, "revision": record.revision, "count": record.count,
        "destination": record.destination, "node": record.node, "key_hash": record.key_hash,
        "resource_name": record.resource_name, "destination_name": record.destination_name,
        "address": record.address, "tenant": record.tenant, "request_id": record.request_id, "context": context,
        "certificate_expire_time": record.certificate_expire_time.map(|time| format_timestamp(Some(&time))),
        "key_version": record.key_version, "destination_key_version": record.destination_key_version,
        "cut_off": record.cut_off,
    })
}

pub fn audit_record_line(record: &v1::AuditPage) -> String {
    let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
    // Nodes of earlier releases do not send their node number.
    let node = if record.node == 0 { String::new() } else { format!("  node {}", record.node) };
    let [subject, detail] = audit_record_subjects(record);
    let detail = if detail.is_empty() { detail } else { format!("  {detail}") };
    let times = if record.count > 1 { format!("  x{}", record.count) } else { String::new() };

    let when = format_timestamp(record.time.as_ref());
    let number = record.number;
    let outcome = &record.outcome;
    let [operation, caller, subject] = [&record.operation, &record.caller, &subject].map(|text| or_dash(text));
    let details: String = call_details(record).iter().map(|detail| format!("  {detail}")).collect();

    format!("{when}{node}  {number}  {operation}  {outcome}  {caller}  {subject}{detail}{times}{details}")
}

/// Returns the record's address, key versions, request id and context, each with a label. Omits empty fields.
pub fn call_details(record: &v1::AuditPage) -> Vec<String> {
    let details = [
        ("from", record.address.clone()),
        ("version", format_version(record.key_version)),
        ("to version", format_version(record.destination_key_version)),
        ("request", quote_unless_plain(&record.request_id)),
        ("context", format_context(record)),
        ("while", if record.cut_off { "cut off".into() } else { String::new() }),
    ];
    details.iter().filter(|(_, value)| !value.is_empty()).map(|(label, value)| format!("{label} {value}")).collect()
}

/// Appends the row, without its line ending.
pub fn write_audit_record_csv(record: &v1::AuditPage, out: &mut String) {
    // Times and numbers need no escaping.
    let time = |stamp: Option<_>| fmt::from_fn(move |f| stamp.map_or(Ok(()), |stamp| to_unix_ms(Some(&stamp)).fmt(f)));
    let version = |version: u32| fmt::from_fn(move |f| if version == 0 { Ok(()) } else { version.fmt(f) });
    let [subject, detail] = audit_record_subjects(record);

    _ = write!(out, "{},{},{},", time(record.time), record.node, record.number);
    write_csv_cells(&[&record.operation, &record.outcome, &record.caller, &subject, &detail], out);
    _ = write!(out, ",{},", record.count);
    write_csv_cells(&[&record.key_hash, &record.address], out);
    _ = write!(out, ",{},", time(record.certificate_expire_time));
    write_csv_cells(&[&record.tenant], out);
    _ = write!(out, ",{},{},", version(record.key_version), version(record.destination_key_version));
    write_csv_cells(&[quote_unless_plain(&record.request_id), format_context(record)], out);
    out.push_str(if record.cut_off { ",true" } else { "," });
}

pub fn csv_row(cells: &[String]) -> String {
    let mut row = String::new();
    write_csv_cells(cells, &mut row);
    row
}

/// Prefixes text that looks like a formula with `'`, so that a spreadsheet does not evaluate it.
fn write_csv_cells(cells: &[impl AsRef<str>], out: &mut String) {
    for (column, text) in cells.iter().map(AsRef::as_ref).enumerate() {
        if column > 0 {
            out.push(',');
        }

        // Fast path: every character that needs quotes is `,` or a smaller byte, and few cells contain such a byte. Finding the
        // smallest byte is much faster than `contains`.
        let needs_quotes = text.bytes().fold(u8::MAX, u8::min) <= b',' && text.contains([',', '"', '\n', '\r']);
        if needs_quotes {
            out.push('"');
        }
        if text.starts_with(['=', '+', '-', '@', '\t', '\r']) {
            out.push('\'');
        }

        if needs_quotes {
            out.push_str(&text.replace('"', "\"\""));
            out.push('"');
        } else {
            out.push_str(text);
        }
    }
}

fn format_version(version: u32) -> String {
    if version == 0 { String::new() } else { version.to_string() }
}

fn format_context(record: &v1::AuditPage) -> String {
    let pair =
        |pair: &v1::ContextPair| format!("{}={}", quote_unless_plain(&pair.name), quote_unless_plain(&pair.value));
    record.context.iter().map(pair).collect::<Vec<_>>().join(" ")
}

/// Escapes a caller's text so that it cannot control the terminal or imitate another field. Also escapes `;`, because
/// spreadsheets in some locales split a row at each `;`, even inside quotes.
fn quote_unless_plain(text: &str) -> String {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "._-/:@+".contains(c));
    if is_plain { text.to_owned() } else { format!("{text:?}").replace(';', "\\u{3b}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn audit_record_csv(record: &v1::AuditPage) -> String {
        let mut row = String::new();
        write_audit_record_csv(record, &mut row);
        row
    }

    #[test]
    fn csv_cells_escape_formulas_and_quotes() {
        let cells = ["=1+1", "+a", "-a", "@a", "a=b", "a,\"b\"", "-a,b", ""].map(|cell| csv_row(&[cell.to_owned()]));
        assert_eq!(cells, ["'=1+1", "'+a", "'-a", "'@a", "a=b", "\"a,\"\"b\"\"\"", "\"'-a,b\"", ""]);
        let record = v1::AuditPage { node: 2, number: 7, operation: "=cmd()".into(), count: 1, ..Default::default() };
        assert_eq!(audit_record_csv(&record), ",2,7,'=cmd(),,,,,1,,,,,,,,,");
        assert_eq!(audit_record_csv(&record).matches(',').count(), CSV_HEADER.matches(',').count());
    }

    #[test]
    fn audit_record_line_shows_names_or_else_hashes() {
        let record = v1::AuditPage {
            node: 2,
            number: 7,
            operation: "SetRole".into(),
            outcome: "ok".into(),
            caller: "root".into(),
            resource: "ab".repeat(32),
            destination: "cd".repeat(32),
            destination_name: "gave auditor".into(),
            count: 3,
            ..Default::default()
        };
        assert_eq!(audit_record_line(&record), "  node 2  7  SetRole  ok  root  #abababababababab  gave auditor  x3");
        let old = v1::AuditPage { node: 0, resource: String::new(), destination_name: String::new(), ..record };
        assert_eq!(audit_record_line(&old), "  7  SetRole  ok  root  -  #cdcdcdcdcdcdcdcd  x3");
    }

    #[test]
    fn contexts_and_request_ids_stay_text() {
        let pair = |name: &str, value: &str| v1::ContextPair { name: name.into(), value: value.into() };
        let hostile = "=1;=2\r\n\u{1b}[2J\u{9b}\u{202e}";
        let record = v1::AuditPage {
            address: "10.0.0.7".into(),
            key_version: 3,
            request_id: "-2+3".into(),
            context: vec![pair("row", hostile), pair("table", "orders")],
            ..Default::default()
        };
        let escaped = r"=1\u{3b}=2\r\n\u{1b}[2J\u{9b}\u{202e}";
        let (line, csv) = (audit_record_line(&record), audit_record_csv(&record));
        let details = format!("  from 10.0.0.7  version 3  request -2+3  context row=\"{escaped}\" table=orders");
        assert!(line.ends_with(&details), "{line}");
        assert!(csv.ends_with(&format!(",10.0.0.7,,,3,,'-2+3,\"row=\"\"{escaped}\"\" table=orders\",")), "{csv}");
        assert_eq!(audit_record_json(&record)["context"], json!({ "row": hostile, "table": "orders" }));
    }
}
