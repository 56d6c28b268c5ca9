//! Architecture rules that Cargo cannot check: searches the sources of the node and the client.

mod layers;

use std::fs;
use std::path::{Path, PathBuf};

/// Every Rust source below `folder`: its path from the top of the workspace, and its text.
fn read_rust_sources(folder: &str) -> Vec<(String, String)> {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap();
    let mut found = Vec::new();
    collect_rust_files(&top.join(folder), &mut found);
    let named = |path: &PathBuf| path.strip_prefix(&top).unwrap().to_string_lossy().into_owned();
    found.iter().map(|path| (named(path), fs::read_to_string(path).unwrap())).collect()
}

fn collect_rust_files(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect_rust_files(&path, found);
        } else if path.extension().is_some_and(|e| e == "rs") {
            found.push(path);
        }
    }
}

/// The `path:line` of each line of code that contains `pattern`, except in files whose path begins with an entry of
/// `allowed`.
fn find_forbidden_uses(folders: &[&str], pattern: &str, allowed: &[&str]) -> Vec<String> {
    let files = folders.iter().flat_map(|folder| read_rust_sources(folder));
    let foreign = files.filter(|(path, _)| !allowed.iter().any(|place| path.starts_with(place)));
    foreign
        .flat_map(|(path, text)| {
            let code = text.lines().enumerate().filter(|(_, line)| !line.trim_start().starts_with("//"));
            let hits: Vec<_> = code.filter(|(_, line)| line.contains(pattern)).map(|(i, _)| i + 1).collect();
            hits.into_iter().map(move |line| format!("{path}:{line}"))
        })
        .collect()
}

#[test]
fn only_listed_files_expose_secrets() {
    let allowed = [
        "node/core/",
        "node/server/src/key_cache/",
        "node/server/src/seal.rs",
        "node/server/src/unsealer/",
        // A decrypted plaintext is sent to its caller.
        "node/server/src/api/convert/crypto.rs",
        // Data keys and message keys, which their callers asked for.
        "node/server/src/api/convert/data_keys.rs",
        // A new access key and a login token, for their holders.
        "node/server/src/api/convert/credentials.rs",
        // A shared secret is sent to its caller.
        "node/server/src/api/convert/signatures.rs",
        // Exported objects and plaintexts, in each protocol.
        "node/server/src/api/convert/objects.rs",
        "node/kmip/src/crypto.rs",
        "node/kmip/src/managed_object.rs",
        "node/kmip/src/oaep.rs",
        // The digest of an object, for callers who may know it.
        "node/server/src/service/objects/lifecycle.rs",
        // Material that the fuzzer has made up.
        "node/kmip/src/fuzz.rs",
        "node/transit/src/crypto.rs",
        "node/transit/src/random.rs",
        "node/transit/src/tokens.rs",
        "node/google/src/crypto.rs",
        "node/aws/src/crypto.rs",
        "node/aws/src/sts.rs",
        // The static key is taken from the configuration to the key slot.
        "node/server/src/config.rs",
        // What an HSM encrypts and decrypts, and its PIN.
        "node/hsm/",
        "node/env/src/contract.rs",
        "node/env/src/fakes.rs",
        // Key files: read, written by a development node, and compared in tests.
        "node/daemon/src/tls/",
        // The PIN of an HSM, compared with one that was refused.
        "node/daemon/src/pin.rs",
        // The key that a program prints in place of an HSM.
        "node/daemon/src/key_program",
        "node/daemon/src/dev.rs",
        "node/server/tests/architecture/",
    ];
    assert_eq!(find_forbidden_uses(&["node"], ".expose", &allowed), Vec::<String>::new());
}

#[test]
fn the_code_of_keys_does_not_import_custody() {
    let of_keys = ["/key.rs", "/key/", "/keys", "/material", "/ciphertext", "/key_cache/"];
    let mut found = find_forbidden_uses(&["node"], "custody::", &[]);
    found.retain(|place| of_keys.iter().any(|part| place.contains(part)));
    assert_eq!(found, Vec::<String>::new());
}

#[test]
fn only_listed_files_use_tonic() {
    let allowed = [
        "node/server/src/api/",
        "node/server/src/node.rs",
        "node/daemon/",
        "node/google/",
        "node/server/tests/architecture/",
    ];
    assert_eq!(find_forbidden_uses(&["node"], "tonic::", &allowed), Vec::<String>::new());
}

#[test]
fn only_the_ledger_names_openraft() {
    // The log filter names it too, as a source of log lines.
    assert_eq!(
        find_forbidden_uses(
            &["node", "client"],
            "openraft",
            &["node/ledger/", "node/daemon/src/logs.rs", "node/server/tests/architecture/"]
        ),
        Vec::<String>::new()
    );
}

#[test]
fn rpc_handlers_have_no_branches_or_loops() {
    let folders = ["node/server/src/api"];
    let tables = find_forbidden_uses(&folders, "implement_service! {", &[]);
    assert!(!tables.is_empty());
    for pattern in [" if ", " match ", " for ", " while ", "loop {"] {
        let mut hits = find_forbidden_uses(&folders, pattern, &[]);
        hits.retain(|hit| tables.iter().any(|table| table.split(':').next() == hit.split(':').next()));
        assert_eq!(hits, Vec::<String>::new(), "{pattern:?}");
    }
}

/// The command line and the Rust client also run on Windows. Tests may use Unix.
#[test]
fn only_the_host_crate_knows_the_operating_system() {
    const UNIX_ONLY: [&str; 10] = [
        "os::unix",
        "os::fd",
        "signal::unix",
        "rustix::",
        "libc::",
        ".sync_all()",
        "process_group(",
        "\"/dev/",
        "\"HOME\"",
        "new(\"sh\")",
    ];

    let mut found = Vec::new();
    for (path, text) in
        ["client/src", "client/cli/src", "proto/src", "node/core/src"].into_iter().flat_map(read_rust_sources)
    {
        let code =
            text.split("#[cfg(test)]\nmod tests {").next().filter(|_| !path.contains("tests")).unwrap_or_default();
        found.extend(UNIX_ONLY.iter().filter(|call| code.contains(*call)).map(|call| format!("{path}: {call}")));
    }
    assert_eq!(found, Vec::<String>::new());
}
