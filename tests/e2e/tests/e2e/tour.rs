//! Runs the commands of the manual as they stand there: the tour, `docs/audit.md`, and the pages with a script in `pages/`.

use claviger_harness::folder::Folder;
use claviger_harness::ports;
use claviger_harness::tool::binary;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs");
const PAGE_SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/pages");

/// Runs all commands of a page in one shell that stops at the first failure. Returns the shell's trace.
pub fn run_commands_of_doc_page(page: &Path) -> String {
    run_with_our_programs(Command::new(format!("{DOCS}/tour.sh")).arg(page))
}

fn run_with_our_programs(script: &mut Command) -> String {
    let programs = binary("claviger").unwrap();
    let path = format!("{}:{}", programs.parent().unwrap().display(), std::env::var("PATH").unwrap());
    script.env("PATH", path).process_group(0);
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("CLAVIGER")) {
        script.env_remove(name);
    }
    let out = script.output().unwrap();
    let trace = String::from_utf8_lossy(&out.stderr).into_owned();
    assert!(out.status.success(), "{:?}\n{}\n{trace}", script.get_args(), String::from_utf8_lossy(&out.stdout));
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
fn pages_with_a_script_work_as_written() {
    let files = fs::read_dir(PAGE_SCRIPTS).unwrap().map(|file| file.unwrap().path());
    let scripts: Vec<_> = files.filter(|file| file.extension().is_some_and(|end| end == "sh")).collect();
    assert!(!scripts.is_empty());

    let run_script = |script| {
        let mut run = Command::new(format!("{PAGE_SCRIPTS}/run"));
        run_with_our_programs(run.arg(script).env("PAGE_ADDRESS", ports::free().unwrap().to_string()));
    };
    // The scripts mostly wait for their nodes.
    std::thread::scope(|threads| {
        for half in scripts.chunks(scripts.len().div_ceil(2)) {
            threads.spawn(move || half.iter().for_each(run_script));
        }
    });
}

#[test]
fn the_steps_of_a_plan_build_a_safe_cluster_and_grow_it() {
    run_with_our_programs(Command::new(format!("{PAGE_SCRIPTS}/run")).arg(format!("{PAGE_SCRIPTS}/cluster/plan.sh")));
}

#[test]
fn a_planned_cluster_is_renewed_changes_its_cas_and_is_taken_over() {
    run_with_our_programs(Command::new(format!("{PAGE_SCRIPTS}/run")).arg(format!("{PAGE_SCRIPTS}/cluster/upkeep.sh")));
}

#[test]
#[ignore = "takes minutes: make test-external"]
fn a_planned_cluster_gains_a_region_loses_the_first_and_returns() {
    run_with_our_programs(
        Command::new(format!("{PAGE_SCRIPTS}/run")).arg(format!("{PAGE_SCRIPTS}/cluster/regions.sh")),
    );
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
