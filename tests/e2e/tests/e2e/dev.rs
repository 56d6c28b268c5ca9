//! `clavigerd dev`: one process for trying the API. The instructions in its banner must work.

use claviger_harness::dev_node::{DevBanner, READY_WITHIN, spawn_dev_node, wait_until_open_and_parse_banner};
use claviger_harness::folder::Folder;
use std::time::Duration;

#[test]
fn dev_works_as_its_banner_says() {
    let folder = Folder::new("dev").unwrap();
    let data = folder.join("data");
    let mut process = spawn_dev_node(&folder, &data).unwrap();
    let DevBanner { text, administrator, program } = wait_until_open_and_parse_banner(&folder, &mut process).unwrap();
    assert!(text.contains("DEVELOPMENT"), "the banner does not say what this is: {text}");
    administrator.must(&["key", "create", "first"]).unwrap();
    let sealed = program.run_with_input(&["encrypt", "--key", "first"], b"in confidence").unwrap();
    assert_eq!((sealed.code, sealed.stdout.len()), (0, 13 + 128), "{}", sealed.stderr);
    let opened = program.run_with_input(&["decrypt", "--key", "first"], &sealed.stdout).unwrap();
    assert_eq!((opened.code, &opened.stdout[..]), (0, &b"in confidence"[..]), "{}", opened.stderr);

    assert!(process.stop(Duration::from_secs(20)).unwrap().success());
    std::fs::remove_file(process.log()).unwrap();
    let mut again = spawn_dev_node(&folder, &data).unwrap();
    let DevBanner { program, .. } = wait_until_open_and_parse_banner(&folder, &mut again).unwrap();
    let opened = program.run_with_input(&["decrypt", "--key", "first"], &sealed.stdout).unwrap();
    assert_eq!(&opened.stdout[..], b"in confidence", "what was encrypted before a restart: {}", opened.stderr);
    again.kill().unwrap();
}

#[test]
fn refuses_a_data_folder_with_foreign_files() {
    let folder = Folder::new("foreign").unwrap();
    let data = folder.join("data");
    std::fs::create_dir(&data).unwrap();
    std::fs::write(data.join("letter.txt"), b"somebody's").unwrap();
    let mut process = spawn_dev_node(&folder, &data).unwrap();
    let ended = process.wait(READY_WITHIN).unwrap();
    assert_eq!(ended.code(), Some(1));
    let log = std::fs::read_to_string(process.log()).unwrap();
    assert!(log.contains(&*data.to_string_lossy()), "the folder is not named: {log}");
    let left: Vec<_> = std::fs::read_dir(&data).unwrap().map(|e| e.unwrap().file_name()).collect();
    assert_eq!(left, ["letter.txt"], "something was put into a folder that is not its own");
    assert_eq!(std::fs::read(data.join("letter.txt")).unwrap(), b"somebody's");

    std::fs::remove_file(data.join("letter.txt")).unwrap();
    let mut valid = spawn_dev_node(&folder, &data).unwrap();
    wait_until_open_and_parse_banner(&folder, &mut valid).unwrap();
    valid.kill().unwrap();
}

#[test]
fn messages_name_the_missing_right_the_mistyped_tenant_and_who_denied() {
    let folder = Folder::new("messages").unwrap();
    let mut process = spawn_dev_node(&folder, &folder.join("data")).unwrap();
    let DevBanner { administrator, program, .. } = wait_until_open_and_parse_banner(&folder, &mut process).unwrap();
    let must = |line: &str| administrator.must(&line.split(' ').collect::<Vec<_>>()).unwrap();
    let app = "spiffe://example.org/claviger/service/app";

    let denied = program.run(&["role", "grant", app, "auditor"]).unwrap().stderr;
    assert!(denied.contains("may not call SetRole: that needs the role `administrator`\n"), "{denied}");
    let missing = administrator.run(&["key", "get", "absent", "--output", "json"]).unwrap().stderr;
    assert!(missing.contains(r#""reason":"not_found""#), "{missing}");

    assert!(must("key create tenants/acme/keys/f").stderr.contains("a new tenant, acme"));
    for name in ["c", "e", "a", "d", "b"] {
        assert_eq!(must(&format!("key create tenants/acme/keys/{name}")).stderr, "");
    }
    let listed = must("key list --tenant acme --output json").json().unwrap();
    let names: Vec<&str> = listed["keys"].as_array().unwrap().iter().map(|key| key["name"].as_str().unwrap()).collect();
    assert!(names.len() == 6 && names.is_sorted(), "{names:?}");
    let grant = format!("role grant {app} tenants/TENANT/keys/*=encrypt");
    for line in ["tenant set TENANT --keys 9", &grant, "key create tenants/TENANT/keys/k"] {
        assert_eq!(must(&line.replace("TENANT", "acme")).stderr, "");
        assert!(must(&line.replace("TENANT", "amce")).stderr.contains("did you mean acme?"), "{line}");
    }

    must(&format!("role deny {}", "ab".repeat(32)));
    let (me, denied) =
        (must("whoami --output json").json().unwrap(), must("role denied --output json").json().unwrap());
    assert_eq!(denied["certificates"][0]["denied_by"].as_str().unwrap(), me["role"]["identity"]);
    assert_eq!(denied["certificates"][0]["key_hash"], denied["key_hashes"][0]);
    process.kill().unwrap();
}
