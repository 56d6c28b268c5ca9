//! Runs the commands of `docs/tour.md`, `docs/keys-tour.md`, `docs/migrating.md` and `docs/audit.md` as they stand there.

use claviger_harness::folder::Folder;
use claviger_harness::ports;
use claviger_harness::tool::binary;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs");

/// Runs all commands of a page in one shell that stops at the first failure. Returns the shell's trace.
pub fn run_commands_of_doc_page(page: &Path) -> String {
    let programs = binary("claviger").unwrap();
    let path = format!("{}:{}", programs.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut tour = Command::new("bash");
    tour.arg(format!("{DOCS}/tour.sh")).arg(page).env("PATH", path).process_group(0);
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("CLAVIGER")) {
        tour.env_remove(name);
    }
    let out = tour.output().unwrap();
    let trace = String::from_utf8_lossy(&out.stderr).into_owned();
    assert!(out.status.success(), "{}\n{trace}", String::from_utf8_lossy(&out.stdout));
    trace
}

#[test]
fn the_tour_works_as_written() {
    let trace = run_commands_of_doc_page(&Path::new(DOCS).join("tour.md"));
    for line in ["claviger operator init", "claviger custodian offer", "claviger audit tail"] {
        assert!(trace.contains(line), "the tour did not run {line:?}");
    }
}

#[test]
fn the_tour_of_keys_works_as_written() {
    let trace = run_commands_of_doc_page(&Path::new(DOCS).join("keys-tour.md"));
    for line in ["openssl dgst", "claviger key restore", "claviger key import", "claviger key export"] {
        assert!(trace.contains(line), "the tour did not run {line:?}");
    }
}

/// Setup before the page's own commands: a node with a key, and ciphertexts of another system, of which one is broken.
/// A reader's shell has no `pipefail`, so the page must set it.
const MIGRATION_SETUP: &str = r#"
```sh
clavigerd dev --data dev --listen ADDRESS > dev.log 2>&1 &
node=$!
until [ -e dev/env ] && . dev/env && claviger operator status > /dev/null 2>&1; do kill -0 $node; sleep 0.2; done
claviger key create orders
. dev/env-app
vault() { [ "$4" != ciphertext=vault:v1:broken ] && echo "${4#ciphertext=vault:v1:}"; }
mkdir old
for n in 1 2; do echo "vault:v1:$(echo "order $n" | base64)" > old/$n; done
echo vault:v1:broken > old/3
set +o pipefail
```
"#;
const MIGRATION_CHECKS: &str = r#"
```sh
for n in 1 2; do claviger decrypt --key orders new/$n.clav | cmp - <(echo "order $n"); done
[ ! -e new/3.clav ]
kill $node; wait $node
```
"#;

#[test]
fn migration_guide_works_as_written() {
    let folder = Folder::new("migrating").unwrap();
    let page = folder.join("page.md");
    let text = fs::read_to_string(Path::new(DOCS).join("migrating.md")).unwrap();
    let before = MIGRATION_SETUP.replace("ADDRESS", &ports::free().unwrap().to_string());
    fs::write(&page, [&before, &text, MIGRATION_CHECKS].concat()).unwrap();
    let trace = run_commands_of_doc_page(&page);
    assert!(trace.contains("not moved: old/3"), "{trace}");
}

/// Setup before the commands of the page about the audit log.
const AUDIT_SETUP: &str = r#"
```sh
clavigerd dev --data dev --listen ADDRESS > dev.log 2>&1 &
node=$!
until [ -e dev/env ] && . dev/env && claviger operator status > /dev/null 2>&1; do kill -0 $node; sleep 0.2; done
claviger key create invoices
"#;

#[test]
fn audit_guide_queries_work_as_written() {
    let folder = Folder::new("questions").unwrap();
    let page = folder.join("page.md");
    let text = fs::read_to_string(Path::new(DOCS).join("audit.md")).unwrap();
    let commands: Vec<&str> =
        text.lines().filter_map(|line| line.strip_suffix("` |")?.split_once("| `").map(|(_, c)| c)).collect();
    assert!(commands.len() >= 8, "{commands:?}");
    let before = AUDIT_SETUP.replace("ADDRESS", &ports::free().unwrap().to_string());
    fs::write(&page, [&before, &commands.join("\n"), "\n[ -s refused.csv ]\nkill $node; wait $node\n```\n"].concat())
        .unwrap();
    let trace = run_commands_of_doc_page(&page);
    // The shell's trace omits redirections.
    let was_run = |line: &&str| trace.contains(line.split(" > ").next().unwrap_or_default());
    assert!(commands.iter().all(was_run), "{trace}");
}
