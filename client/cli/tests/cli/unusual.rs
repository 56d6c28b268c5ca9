//! `claviger audit unusual` on exports: whole ones, and as they get damaged.

use claviger_core::time::UnixMs;
use serde_json::{Value, json};
use std::process::Command;

const APP: &str = "spiffe://example.org/claviger/service/app";
const KEY: &str = "tenants/default/keys/invoices";
/// 2026-03-01, in hours since 1970.
const START: u64 = 20_513 * 24;

/// Ten days in which two nodes each decrypt 300 times an hour. In the last hour each does so 9,000 times.
fn audit_export_with_final_spike(caller: &str) -> Vec<String> {
    let line = |(hour, node): (u64, u64)| {
        let (time, count) = (UnixMs((START + hour) * 3_600_000).to_string(), if hour == 239 { 9_000 } else { 300 });
        json!({
            "node": node, "number": hour + 1, "time": time, "caller": caller, "operation": "Decrypt", "outcome": "ok",
            "resource": "ab".repeat(32), "resource_name": KEY, "count": count, "key_hash": "",
        })
    };
    (0..240).flat_map(|hour| [(hour, 1), (hour, 2)]).map(|at| line(at).to_string()).collect()
}

/// The exit status, standard output and standard error.
fn run_audit_unusual_on_export(file: impl AsRef<[u8]>, output: &str) -> (i32, String, String) {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("export"), file).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_claviger"));
    let ran = command
        .args(["audit", "unusual", "export", "--output", output])
        .env_clear()
        .current_dir(&folder)
        .output()
        .unwrap();
    (ran.status.code().unwrap(), String::from_utf8(ran.stdout).unwrap(), String::from_utf8(ran.stderr).unwrap())
}

#[test]
fn the_counts_of_all_nodes_add_up_and_each_record_counts_once() {
    let lines = audit_export_with_final_spike(APP);
    let whole = run_audit_unusual_on_export(lines.join("\n"), "json");
    let finding: Value = serde_json::from_str(&whole.1).unwrap();
    let command = format!(
        "claviger audit search --caller {APP} --key {KEY} --since 2026-03-10T23:00:00Z --until 2026-03-11T00:00:00Z"
    );
    let wanted = json!({
        "rule": "many_decryptions", "time": "2026-03-10T23:00:00.000Z", "caller": APP, "key": KEY, "count": 18_000, "most_before": 600,
        "command": command,
    });
    assert_eq!((whole.0, finding), (4, wanted));
    let backwards_and_twice: Vec<&str> = lines.iter().rev().chain(&lines[400..]).map(String::as_str).collect();
    assert_eq!(
        run_audit_unusual_on_export(format!("\u{feff}{}\r\n\r\n", backwards_and_twice.join("\r\n")), "json"),
        whole
    );
    let (exit, found, stderr) = run_audit_unusual_on_export(lines[..478].join("\n"), "json");
    assert!(
        (exit, &*found) == (0, "")
            && stderr.contains("0 findings from 2026-03-08T00:00:00Z on, in the records of nodes 1 and 2"),
        "{stderr}"
    );
    assert!(run_audit_unusual_on_export(lines[400..].join("\n"), "json").2.contains("still learning"));
}

#[test]
fn refuses_to_call_an_export_with_gaps_complete() {
    let mut lines = audit_export_with_final_spike(APP);
    lines.drain(100..104);
    let (exit, found, stderr) = run_audit_unusual_on_export(lines.join("\n"), "table");
    assert!(exit == 1 && found.contains("decrypted 18000 times"), "{found}");
    assert!(stderr.contains("records 51 to 52 of node 1 are missing (the first of 2 gaps)"), "{stderr}");
}

#[test]
fn refuses_an_invalid_export_and_names_the_line() {
    let whole = audit_export_with_final_spike(APP).join("\n");
    let utf16: Vec<u8> = whole.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (file, words) in [
        (&whole.as_bytes()[..whole.len() - 9], "export:480: the record is cut off"),
        (&utf16, "export:1: is compressed, or is UTF-16"),
        (b"time,node,number\n", "export:1: is not an audit record in JSON"),
        (b"{\"node\": 1}", "missing field `number`"),
        (whole.replace("2026-03-02T", "yesterday").as_bytes(), "export:49: its `time`"),
        (b"\n", "holds no records"),
    ] {
        let (exit, found, stderr) = run_audit_unusual_on_export(file, "table");
        assert!((exit, &*found) == (1, "") && stderr.contains(words), "{words}: {stderr}");
    }
}

#[test]
fn control_characters_and_quotes_in_names_are_escaped() {
    let name = "<b>x</b>\u{1b}[2J\n'; echo $(id)";
    let lines = audit_export_with_final_spike(name).join("\n");
    let (_, text, _) = run_audit_unusual_on_export(&lines, "table");
    assert!(text.lines().count() == 2 && !text.contains('\u{1b}'), "{text}");
    assert!(text.contains(r"--caller '<b>x</b>?[2J?'\''; echo $(id)' "), "{text}");
    assert_eq!(serde_json::from_str::<Value>(&run_audit_unusual_on_export(&lines, "json").1).unwrap()["caller"], name);
}
