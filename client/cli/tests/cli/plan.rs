//! `claviger plan` with the manual's plan, with mistakes in it, and on a second run.

use crate::home::{CallerHome, exit_code, stderr_text, stdout_text};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

fn example_plan() -> &'static str {
    let page = include_str!("../../../../deploy/three-hosts/README.md");
    page.split("```toml\n").nth(1).unwrap().split("```").next().unwrap()
}

pub fn run_plan(home: &CallerHome, text: &str) -> Output {
    fs::write(home.path("plan.toml"), text).unwrap();
    home.cli_command_with_empty_env(&["plan", "plan.toml", "--out", "acme"]).output().unwrap()
}

fn read_tree(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| read_tree(&entry.unwrap().path())).collect(),
        Err(_) => [(path.to_owned(), fs::read(path).unwrap())].into(),
    }
}

#[test]
fn refuses_a_bad_plan_by_its_line_before_it_writes() {
    let home = CallerHome::new();
    for (old, new, line, problem) in [
        ("custodians =", "custodian =", 4, "unknown field `custodian`"),
        ("\"piet\"", "\"olga\"", 3, "olga is listed twice"),
        ("\"piet\"", "\"Piet\"", 3, "\"Piet\" is not valid"),
        ("claviger-3.example.org", "Claviger-1.example.org.", 12, "is listed twice"),
        ("claviger-3.example.org", "claviger-3:7001", 12, "without a port"),
        ("claviger-3.example.org", "0.0.0.0", 12, "one machine"),
        ("3 =", "02 =", 12, "node 2 is listed twice"),
        ("3 =", "region =", 12, "above the first [section]"),
        ("open_by", "threshold = 5\nopen_by", 5, "no spare share"),
        ("open_by", "threshold = 1\nopen_by", 5, "at least 2"),
        ("= \"custodians\"", "= \"program\"", 5, "needs an [hsm] section"),
        ("/srv/backups", "backups", 16, "absolute directory"),
        ("/srv/backups", "/srv/$(reboot)", 16, "only ASCII letters"),
        ("/srv/backups", "/tmp", 16, "under /tmp"),
        ("open_by", "certificate_days = 0\nopen_by", 5, "1 to 825"),
        ("mail -s Claviger ops@example.org", " ", 7, "must be a shell command"),
        ("[hosts]", "[transit]\nlisten = \"0.0.0.0:7002\"\n[hosts]", 10, "cannot use port 7002"),
        ("[hosts]", "[tokens]\naws = \"10.0.0.1:8444\"\n[hosts]", 10, "all nodes get this address"),
        ("[hosts]", "[audit]\nkeep_bytes = 7\n[hosts]", 9, "counts bytes"),
        ("[hosts]", "[hsm]\nprogram = [\"cat\"]\n[hosts]", 5, "only for HSM keys"),
        ("\"acme\"", "“acme”", 1, "typographic quotes"),
    ] {
        let ran = run_plan(&home, &example_plan().replacen(old, new, 1));
        let said = stderr_text(&ran);
        assert!(said.contains(&format!("plan.toml:{line}: ")) && said.contains(problem), "{new}: {said}");
        assert!(exit_code(&ran) == 1 && !home.path("acme").exists(), "{new}");
    }
    let risky = run_plan(&home, &example_plan().replace("open_by", "threshold = 4\nopen_by"));
    assert!(exit_code(&risky) == 0 && stderr_text(&risky).contains("plan.toml:5: warning: there is only one spare"));
}

#[test]
fn later_runs_keep_every_key() {
    let home = CallerHome::new();
    let first = run_plan(&home, example_plan());
    assert_eq!((exit_code(&first), stderr_text(&first)), (0, String::new()));
    fs::rename(home.path("acme/host-2"), home.path("on-its-host")).unwrap();
    let before = read_tree(&home.path("acme"));
    assert!(before.keys().all(|file| file.extension().is_none_or(|end| end != "custodian")));
    let from_windows = format!("\u{feff}{}", example_plan().replace('\n', "\r\n"));
    assert!(stdout_text(&run_plan(&home, &from_windows)).contains("moved away"));
    for (old, new, problem) in
        [("\"acme\"", "\"staging\"", "1: acme was made for"), ("claviger-3", "other", "12: the certificate")]
    {
        assert!(
            stderr_text(&run_plan(&home, &example_plan().replace(old, new))).contains(&format!("plan.toml:{problem}"))
        );
    }
    assert!(before == read_tree(&home.path("acme")));

    assert_eq!(exit_code(&run_plan(&home, &example_plan().replace("[hosts]", "[hosts]\n4 = \"fd00::4\""))), 0);
    let after = read_tree(&home.path("acme"));
    let kept =
        before.iter().filter(|(file, bytes)| bytes.starts_with(b"-----BEGIN PRIVATE") && after[*file] == **bytes);
    assert_eq!(kept.count(), 2 + 2 * 2 + 8, "two CAs, two hosts and eight callers");
    assert!(fs::read_to_string(home.path("acme/host-4/clavigerd.toml")).unwrap().contains("4 = \"[fd00::4]:7002\""));
}

#[test]
fn a_plan_without_notify_works_and_says_what_is_missing() {
    let home = CallerHome::new();
    let ran = run_plan(&home, &example_plan().replace("notify =", "# notify ="));

    assert_eq!(exit_code(&ran), 0);
    assert!(stderr_text(&ran).contains("Add a line such as notify ="));

    let unit = fs::read_to_string(home.path("acme/service-backup/claviger-doctor.service")).unwrap();
    assert!(unit.contains("claviger doctor\n"), "{unit}");
}

#[test]
fn only_a_node_with_a_new_address_or_new_settings_is_restarted() {
    let home = CallerHome::new();
    let list_restarts = |plan: &str| -> Vec<String> {
        let steps = stdout_text(&run_plan(&home, plan));
        let restarts = steps.lines().filter_map(|line| line.trim().strip_suffix(" sudo systemctl restart clavigerd"));
        restarts.map(str::to_owned).collect()
    };
    run_plan(&home, example_plan());
    fs::copy(home.path("plan.toml"), home.path("acme/.initial-plan.toml")).unwrap();

    fs::remove_file(home.path("acme/host-3/tls/server.pem")).unwrap();
    fs::remove_file(home.path("acme/host-3/tls/server.key")).unwrap();
    let moved = example_plan().replace("claviger-3", "moved");
    assert_eq!(list_restarts(&moved), ["ssh -t moved.example.org"]);

    assert_eq!(list_restarts(&format!("{moved}[audit]\nkeep_bytes = 0")), ["ssh -t moved.example.org"]);
    assert_eq!(list_restarts(&format!("{moved}[listen]\ngoogle = true")).len(), 3);
}

#[test]
fn an_hsm_for_signing_keys_gets_no_slots() {
    let home = CallerHome::new();
    let hsm = "[hsm]\nmodule = \"/hsm.so\"\ntoken = \"claviger\"\nkey = \"root\"\npin_file = \"hsm.pin\"\n";
    assert_eq!(exit_code(&run_plan(&home, &format!("{}{hsm}", example_plan()))), 0);

    assert!(fs::read_to_string(home.path("acme/host-1/clavigerd.toml")).unwrap().contains(hsm));
    assert!(fs::read_to_string(home.path("acme/configure.sh")).unwrap().contains("SLOT_ADDRESSES=''\n"));
}

#[test]
#[ignore = "needs shellcheck: make test-external"]
fn scripts_of_a_plan_pass_shellcheck() {
    let home = CallerHome::new();
    for plan in [example_plan(), &example_plan().replace("[hosts]", "[hosts]\n4 = \"fd00::4\"")] {
        assert_eq!(exit_code(&run_plan(&home, plan)), 0);
    }

    let take_over = ["plan", "plan.toml", "--out", "acme/again", "--take-over"];
    assert_eq!(exit_code(&home.cli_command_with_empty_env(&take_over).output().unwrap()), 0);

    let files = read_tree(&home.path("acme"));
    let scripts = files.keys().filter(|file| file.extension().is_some_and(|end| end == "sh"));
    let checked = Command::new("shellcheck").args(scripts).output().unwrap();
    assert!(checked.status.success(), "{}", stdout_text(&checked));
}

/// The size of the public key in a certificate of the directory.
fn count_key_bytes(home: &CallerHome, file: &str) -> usize {
    let path = format!("acme/{file}");
    let shown = home.cli_command_with_empty_env(&["cert", "show", &path, "--output", "json"]).output().unwrap();
    let shown: serde_json::Value = serde_json::from_slice(&shown.stdout).unwrap();
    shown[0]["public_key"].as_str().unwrap().len() / 2
}

#[test]
fn an_existing_directory_is_led_to_an_rsa_ca() {
    const RSA_3072_BYTES: usize = 398;
    let home = CallerHome::new();
    run_plan(&home, example_plan());

    let plan = format!("callers_ca = \"rsa3072\"\n{}", example_plan());
    assert!(stderr_text(&run_plan(&home, &plan)).contains("--change-ca trust"));
    for step in ["trust", "switch", "retire"] {
        let words = ["plan", "plan.toml", "--out", "acme", "--change-ca", step];
        assert_eq!(exit_code(&home.cli_command_with_empty_env(&words).output().unwrap()), 0);
    }
    assert_eq!(count_key_bytes(&home, "callers/ca.crt"), RSA_3072_BYTES);
    assert_eq!(count_key_bytes(&home, "peers/ca.crt"), 32);

    assert!(stderr_text(&run_plan(&home, &plan)).contains("host-1/tls/server.pem has no RSA key yet"));
    for file in (1..=3).flat_map(|node| ["pem", "key"].map(|end| format!("acme/host-{node}/tls/server.{end}"))) {
        fs::remove_file(home.path(&file)).unwrap();
    }
    assert_eq!(stderr_text(&run_plan(&home, &plan)), "");
    assert_eq!(count_key_bytes(&home, "host-1/tls/server.pem"), RSA_3072_BYTES);

    // A plan without the setting does not go back to P-256.
    run_plan(&home, example_plan());
    home.cli_command_with_empty_env(&["plan", "plan.toml", "--out", "acme", "--change-ca", "trust"]).output().unwrap();
    assert_eq!(count_key_bytes(&home, "callers-next/ca.crt"), RSA_3072_BYTES);
}
