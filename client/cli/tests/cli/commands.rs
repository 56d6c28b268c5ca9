//! Runs the command line as a program: checks its output, its files and its exit codes.

use crate::home::{CallerHome, exit_code, stderr_text, stdout_text};
use claviger_client::v1::SealState;
use claviger_fake_node::{FakeNode, Script, TestPki, constant_script};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use tonic::Status;

#[test]
fn status_exits_with_0_if_open_2_if_sealed_1_if_unreachable() {
    let home = CallerHome::new();
    let open = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    let sealed = home.start_fake_node(2, SealState::Sealed, constant_script(|| Ok(1)));
    let unfounded = home.start_fake_node(3, SealState::Uninitialized, constant_script(|| Ok(1)));
    let status = ["operator", "status"];
    assert_eq!(exit_code(&home.run_cli(&[&open], &status)), 0);
    assert_eq!(exit_code(&home.run_cli(&[&sealed], &status)), 2);
    assert_eq!(exit_code(&home.run_cli(&[&unfounded], &status)), 2);
    assert_eq!(exit_code(&home.run_cli(&[&open, &sealed], &status)), 2);
    let (address, gone) = (sealed.address, sealed);
    drop(gone);
    let mut command =
        home.cli_command_with_empty_env(&["operator", "status", "--addr", &format!("{},{address}", open.address)]);
    command
        .env("CLAVIGER_CA", home.pki.ca_path())
        .env("CLAVIGER_CERT", &home.caller.0)
        .env("CLAVIGER_KEY_FILE", &home.caller.1);
    let partly = command.output().unwrap();
    assert_eq!(exit_code(&partly), 0, "{}", stderr_text(&partly));
    assert!(stdout_text(&partly).contains("cannot be reached"));
    drop(open);
    let nobody = command.output().unwrap();
    assert_eq!(exit_code(&nobody), 1);
    assert!(stderr_text(&nobody).contains("next: check --addr"), "{}", stderr_text(&nobody));
}

/// Scripts depend on exit codes.
#[test]
fn every_released_exit_status_means_what_it_did() {
    let home = CallerHome::new();
    let failing_node = |number, state, make_error: fn() -> Status| {
        home.start_fake_node(number, state, constant_script(move || Err(make_error())))
    };
    let open = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    let alone = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(claviger_fake_node::WITHOUT_MAJORITY)));
    let sealed = failing_node(2, SealState::Sealed, || unavailable_status("sealed"));
    let bare = failing_node(3, SealState::Uninitialized, || unavailable_status("not_founded"));
    let lost = failing_node(4, SealState::Open, || unavailable_status("no_quorum"));
    let refuses = failing_node(5, SealState::Open, || Status::failed_precondition("refused: the key is disabled"));
    let denies = failing_node(6, SealState::Open, || Status::permission_denied("denied"));
    let gone = home.start_fake_node(7, SealState::Open, constant_script(|| Ok(1)));
    let address = gone.address.to_string();
    drop(gone);
    let (rotate, status) = (["key", "rotate", "invoices"], ["operator", "status"]);
    let ended = [
        ("done", home.run_cli(&[&open], &rotate)),
        ("usage", home.run_cli(&[&open], &["key", "rotate"])),
        ("refused", home.run_cli(&[&refuses], &rotate)),
        ("denied", home.run_cli(&[&denies], &rotate)),
        ("unreachable", home.run_cli(&[], &[&rotate[..], &["--addr", &address]].concat())),
        ("no_quorum", home.run_cli(&[&lost], &rotate)),
        ("sealed", home.run_cli(&[&sealed], &rotate)),
        ("uninitialized", home.run_cli(&[&bare], &rotate)),
        ("operator status: open", home.run_cli(&[&open], &status)),
        ("operator status: unreachable", home.run_cli(&[], &[&status[..], &["--addr", &address]].concat())),
        ("operator status: sealed", home.run_cli(&[&sealed], &status)),
        ("operator status: uninitialized", home.run_cli(&[&bare], &status)),
        ("operator status: no majority", home.run_cli(&[&alone], &status)),
    ];
    let lines = ended.iter().map(|(what, ended)| format!("exit-claviger {} {what}", exit_code(ended)));
    claviger_compat::keeps_what_is_released(&["exit-claviger"], &lines.collect());
}

#[test]
fn status_as_json_is_one_value() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(4)));
    let json: serde_json::Value =
        serde_json::from_slice(&home.run_cli(&[&node], &["operator", "status", "--output", "json"]).stdout).unwrap();
    assert_eq!(json["endpoints"][0]["seal"]["state"], "open");
    assert_eq!(json["cluster"]["nodes"][0]["role"], "leader");
    assert_eq!(json["cluster"]["revision"], 4);
}

/// A ciphertext as the fake node makes it, for this many bytes.
fn fake_ciphertext(bytes: usize) -> Vec<u8> {
    [&b"CLAV\x01\x01\0\0"[..], &vec![0; 120 + bytes]].concat()
}

#[test]
fn file_round_trips_through_encrypt_and_decrypt() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    std::fs::write(home.path("letter"), b"in confidence").unwrap();
    let sealed = home.run_cli(&[&node], &["encrypt", "--key", "invoices", "letter", "-o", "letter.clav"]);
    assert_eq!((exit_code(&sealed), stdout_text(&sealed)), (0, String::new()), "{}", stderr_text(&sealed));
    assert_eq!(std::fs::metadata(home.path("letter.clav")).unwrap().len(), 13 + 128);
    let opened = home.run_cli(&[&node], &["decrypt", "--key", "invoices", "letter.clav", "-o", "back"]);
    assert_eq!(exit_code(&opened), 0);
    assert_eq!(std::fs::read(home.path("back")).unwrap(), b"in confidence");
    assert_eq!(file_mode(&home.path("back")), 0o600);
    let piped = home.run_cli(&[&node], &["decrypt", "--key", "invoices", "letter.clav"]);
    assert_eq!(piped.stdout, b"in confidence");
}

#[test]
fn reencrypt_in_place_replaces_files_and_names_bad_ones() {
    use std::os::unix::fs::PermissionsExt;
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    let old = |n: u8| [fake_ciphertext(72), vec![n]].concat();
    for n in 0..120 {
        std::fs::write(home.path(&format!("{n}.clav")), old(n)).unwrap();
    }
    std::fs::set_permissions(home.path("0.clav"), PermissionsExt::from_mode(0o600)).unwrap();
    let names: Vec<String> = (0..120).map(|n| format!("{n}.clav")).collect();
    let words = |more: &[&'static str]| -> Vec<&str> {
        let start = ["reencrypt", "--key", "k", "--in-place"].into_iter();
        start.chain(names.iter().map(String::as_str)).chain(more.iter().copied()).collect()
    };
    let done = home.run_cli(&[&node], &words(&[]));
    assert_eq!((exit_code(&done), stdout_text(&done).trim()), (0, "120 files re-encrypted"), "{}", stderr_text(&done));
    assert_eq!(node.count_calls("BatchReEncrypt"), 2);
    assert_eq!(std::fs::read(home.path("119.clav")).unwrap(), [&old(119)[..], b" new"].concat());
    assert_eq!(file_mode(&home.path("0.clav")), 0o600);
    std::fs::write(home.path("bad.clav"), [&fake_ciphertext(72)[..], b"damaged"].concat()).unwrap();
    std::fs::write(home.path("letter"), b"a letter").unwrap();
    let some = home.run_cli(&[&node], &words(&["absent.clav", "bad.clav", "letter"]));
    assert_eq!(exit_code(&some), 1);
    for wanted in [
        "3 of 123 files",
        "absent.clav: No such file",
        "bad.clav: refused: the ciphertext does not open",
        "letter: is not a ciphertext from `claviger encrypt`",
    ] {
        assert!(stderr_text(&some).contains(wanted), "{}", stderr_text(&some));
    }
    assert_eq!(std::fs::read(home.path("letter")).unwrap(), b"a letter");
    assert_eq!(std::fs::read(home.path("7.clav")).unwrap(), [&old(7)[..], b" new new"].concat());
    std::fs::write(home.path("1.clav"), fake_ciphertext(72)).unwrap();
    let one = home.run_cli(&[&node], &["reencrypt", "--key", "k", "1.clav", "-o", "one.clav"]);
    assert_eq!((exit_code(&one), node.count_calls("ReEncrypt")), (0, 1), "{}", stderr_text(&one));
    assert!(home.path("one.clav").exists());
    assert_eq!(
        stdout_text(&home.run_cli(&[&node], &["reencrypt", "--key", "k", "--in-place", "1.clav"])),
        "1 file re-encrypted\n"
    );
}

fn file_mode(path: &Path) -> u32 {
    use std::os::unix::fs::PermissionsExt;
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// Temporary files in a home.
fn temp_files(home: &CallerHome) -> Vec<String> {
    let names = std::fs::read_dir(home.pki.folder.path()).unwrap();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(".part")).collect()
}

#[test]
fn input_longer_than_a_message_is_streamed() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    for (bytes, rpc, more) in
        [(65_536, "Encrypt", 128), (65_537, "EncryptStream", 112), (1_000_000, "EncryptStream", 112)]
    {
        let before = node.count_calls(rpc);
        std::fs::write(home.path("long"), vec![1; bytes]).unwrap();
        let sealed = home.run_cli(&[&node], &["encrypt", "--key", "k", "long", "-o", "long.clav"]);
        assert_eq!(
            (exit_code(&sealed), stderr_text(&sealed)),
            (0, String::new()),
            "no progress bar without a terminal"
        );
        assert_eq!(node.count_calls(rpc), before + 1);
        assert_eq!(std::fs::metadata(home.path("long.clav")).unwrap().len(), (bytes + more) as u64);
        assert_eq!(exit_code(&home.run_cli(&[&node], &["decrypt", "--key", "k", "long.clav", "-o", "back"])), 0);
        assert_eq!(std::fs::read(home.path("back")).unwrap(), vec![1; bytes]);
        assert_eq!(file_mode(&home.path("back")), 0o600);
        let piped = home.run_cli(&[&node], &["decrypt", "--key", "k", "--quiet", "long.clav"]);
        assert_eq!((exit_code(&piped), piped.stdout.len()), (0, bytes));
    }
    assert_eq!(temp_files(&home), [""; 0]);
}

#[test]
fn progress_bar_is_shown_at_a_terminal_unless_quiet() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    std::fs::write(home.path("long"), vec![1; 8 << 20]).unwrap();
    let encrypt = ["encrypt", "--key", "k", "long", "-o", "long.clav"];
    let (shown, code) = home.run_cli_with_terminal_stderr(&[&node], &encrypt);
    assert!(code == 0 && shown.contains("/8.00 MiB"), "{shown:?}");
    assert_eq!(home.run_cli_with_terminal_stderr(&[&node], &[&encrypt[..], &["--quiet"]].concat()), (String::new(), 0));
    let (shown, code) =
        home.run_cli_with_terminal_stderr(&[&node], &["encrypt", "--key", "k", "letter", "-o", "letter.clav"]);
    assert!(code == 1 && shown.contains("letter"), "the terminal shows errors too: {shown:?}");
}

#[test]
fn broken_stream_leaves_the_existing_output_file_unchanged() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    std::fs::write(home.path("long"), [vec![1; 655_360], vec![b'!']].concat()).unwrap();
    std::fs::write(home.path("out"), b"before").unwrap();
    let failed = home.run_cli(&[&node], &["encrypt", "--key", "k", "long", "-o", "out"]);
    assert_eq!(exit_code(&failed), 1);
    assert!(
        stderr_text(&failed).contains("the key is disabled") && stderr_text(&failed).contains("start again"),
        "{}",
        stderr_text(&failed)
    );
    assert_eq!(std::fs::read(home.path("out")).unwrap(), b"before");
    assert_eq!(temp_files(&home), [""; 0]);
    let piped = home.run_cli(&[&node], &["encrypt", "--key", "k", "long"]);
    assert_eq!(exit_code(&piped), 1);
    assert!(stderr_text(&piped).contains("the output is incomplete"), "{}", stderr_text(&piped));
}

/// Waits until a child has made a temporary file.
fn wait_for_temp_file(home: &CallerHome) {
    let started = std::time::Instant::now();
    while temp_files(home).is_empty() {
        assert!(started.elapsed().as_secs() < 20, "no temporary file appeared in time");
        std::thread::yield_now();
    }
}

#[test]
fn interrupted_encrypt_removes_its_temp_file() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    for signal in ["-INT", "-TERM"] {
        let mut command = home.cli_command_with_empty_env(&["encrypt", "--key", "k", "-o", "out"]);
        command.env("CLAVIGER_ADDR", node.address.to_string()).env("CLAVIGER_CA", home.pki.ca_path());
        command.env("CLAVIGER_CERT", &home.caller.0).env("CLAVIGER_KEY_FILE", &home.caller.1);
        command.stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // The pipe stays open, so the input does not end.
        let mut stdin = child.stdin.take().unwrap();
        std::io::Write::write_all(&mut stdin, &[1; 100_000]).unwrap();
        wait_for_temp_file(&home);
        assert!(Command::new("kill").args([signal, &child.id().to_string()]).status().unwrap().success());
        let ended = child.wait_with_output().unwrap();
        assert_eq!(exit_code(&ended), 1, "{}", stderr_text(&ended));
        assert_eq!((temp_files(&home).len(), home.path("out").exists()), (0, false));
    }
}

#[test]
fn refuses_to_reencrypt_a_ciphertext_longer_than_a_message() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    std::fs::write(home.path("long"), fake_ciphertext(65_537)).unwrap();
    let refused = home.run_cli(&[&node], &["reencrypt", "--key", "k", "long", "-o", "new"]);
    assert_eq!((exit_code(&refused), home.path("new").exists()), (1, false));
    assert!(stderr_text(&refused).contains("decrypt it and encrypt it again"), "{}", stderr_text(&refused));
    let no_such_thing = home.run_cli(&[&node], &["decrypt", "--key", "k", "long", "-o", "new"]);
    assert!(
        stderr_text(&no_such_thing).contains("is not a ciphertext from `claviger encrypt`"),
        "{}",
        stderr_text(&no_such_thing)
    );
    assert!(node.copy_of_received_calls().is_empty());
}

#[test]
fn failed_decryption_leaves_the_existing_output_file_unchanged() {
    let home = CallerHome::new();
    let refused: Script = Arc::new(|_, _| {
        Err(Status::invalid_argument("refused: the ciphertext cannot be decrypted with this key and context"))
    });
    let node = home.start_fake_node(1, SealState::Open, refused);
    std::fs::write(home.path("in"), fake_ciphertext(72)).unwrap();
    std::fs::write(home.path("out"), b"before").unwrap();
    let failed = home.run_cli(&[&node], &["decrypt", "--key", "k", "in", "-o", "out"]);
    assert_eq!(exit_code(&failed), 1);
    assert_eq!(
        stderr_text(&failed),
        "claviger: refused: the ciphertext cannot be decrypted with this key and context\n"
    );
    assert_eq!(std::fs::read(home.path("out")).unwrap(), b"before");
    assert_eq!(node.copy_of_received_calls().len(), 1);
}

#[test]
fn sealed_cluster_exits_with_2_and_points_to_custodian_offer() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Sealed, constant_script(|| Err(unavailable_status("sealed"))));
    let refused = home.run_cli(&[&node], &["key", "rotate", "invoices"]);
    assert_eq!(exit_code(&refused), 2, "{}", stderr_text(&refused));
    assert!(stderr_text(&refused).contains("custodian offer"), "{}", stderr_text(&refused));
}

#[test]
fn uninitialized_node_error_suggests_init_restore_and_join() {
    let home = CallerHome::new();
    let node =
        home.start_fake_node(1, SealState::Uninitialized, constant_script(|| Err(unavailable_status("not_founded"))));
    let refused = stderr_text(&home.run_cli(&[&node], &["key", "rotate", "invoices"]));
    for way in ["is mounted", "`claviger operator init`", "`claviger operator snapshot restore FILE`", "--join TICKET"]
    {
        assert!(refused.contains(way), "{refused}");
    }
}

#[test]
fn refuses_the_nodes_of_another_cluster_and_says_which_settings_do_not_fit() {
    let (home, other) = (CallerHome::new(), CallerHome::new());
    let node = other.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    let refused = stderr_text(&home.run_cli(&[&node], &["key", "list"]));
    assert!(
        refused.contains("--addr (CLAVIGER_ADDR) and --tls-ca (CLAVIGER_CA) must belong to the same cluster"),
        "{refused}"
    );
}

/// UNAVAILABLE with `google.rpc.ErrorInfo { reason }`, encoded by hand.
pub fn unavailable_status(reason: &str) -> Status {
    let url = b"type.googleapis.com/google.rpc.ErrorInfo";
    let info = [&[0x0a, reason.len() as u8][..], reason.as_bytes()].concat();
    let any = [&[0x0a, url.len() as u8][..], url, &[0x12, info.len() as u8], &info].concat();
    let details = [&[0x08, 14, 0x1a, any.len() as u8][..], &any].concat();
    Status::with_details(tonic::Code::Unavailable, format!("unavailable: {reason}"), details.into())
}

#[test]
fn seal_requires_one_address_or_the_all_option() {
    let home = CallerHome::new();
    let (one, two) = (
        home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1))),
        home.start_fake_node(2, SealState::Open, constant_script(|| Ok(1))),
    );
    let vague = home.run_cli(&[&one, &two], &["operator", "seal"]);
    assert_eq!(exit_code(&vague), 1);
    assert!(
        stderr_text(&vague).contains("this command needs the address of one node")
            && one.copy_of_received_calls().is_empty()
            && two.copy_of_received_calls().is_empty()
    );
    assert_eq!(exit_code(&home.run_cli(&[&two], &["operator", "seal"])), 0);
    assert_eq!(two.copy_of_received_calls()[0].rpc, "SealNode");
    let all = home.run_cli(&[&one, &two], &["operator", "seal", "--all"]);
    assert!(
        exit_code(&all) == 1 && stdout_text(&all).contains("may still hold the keys"),
        "both still say that they are open"
    );
}

#[test]
fn settings_come_from_options_then_environment_then_config_file() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    let lines = format!(
        "addr = \"{}\"\nca = \"ca.crt\"\ncert = \"caller.crt\"\nkey_file = \"caller.key\"\nkey = \"k\"\n",
        node.address
    );
    std::fs::create_dir_all(home.path(".config/claviger")).unwrap();
    let config = home.path(".config/claviger/config.toml");
    std::fs::write(&config, lines.replace("\"c", "\"../../c")).unwrap();
    std::fs::write(home.path("x"), b"x").unwrap();
    let from_file = home.cli_command_with_empty_env(&["encrypt", "x", "-o", "y"]).output().unwrap();
    assert_eq!(exit_code(&from_file), 0, "{}", stderr_text(&from_file));
    let environment_first = home
        .cli_command_with_empty_env(&["encrypt", "x", "-o", "y"])
        .env("CLAVIGER_ADDR", "127.0.0.1:1")
        .output()
        .unwrap();
    assert_eq!(exit_code(&environment_first), 1);
    assert!(stderr_text(&environment_first).contains("127.0.0.1:1"));
    let option_first =
        home.cli_command_with_empty_env(&["--addr", &node.address.to_string(), "encrypt", "x", "-o", "y"]);
    let option_first = { option_first }.env("CLAVIGER_ADDR", "127.0.0.1:1").output().unwrap();
    assert_eq!(exit_code(&option_first), 0, "{}", stderr_text(&option_first));
    std::fs::write(&config, "adr = \"x\"\n").unwrap();
    let mistaken = home.cli_command_with_empty_env(&["version"]).output().unwrap();
    assert_eq!(exit_code(&mistaken), 1);
    assert!(stderr_text(&mistaken).contains("config.toml:1: `adr`"), "{}", stderr_text(&mistaken));
}

#[test]
fn a_usage_error_ends_with_1_and_help_with_0() {
    let home = CallerHome::new();
    assert_eq!(exit_code(&home.cli_command_with_empty_env(&["no-such-verb"]).output().unwrap()), 1);
    assert_eq!(exit_code(&home.cli_command_with_empty_env(&["key", "create"]).output().unwrap()), 1);
    assert_eq!(exit_code(&home.cli_command_with_empty_env(&["--help"]).output().unwrap()), 0);
    let version = home.cli_command_with_empty_env(&["version", "--output", "json"]).output().unwrap();
    let printed: serde_json::Value = serde_json::from_slice(&version.stdout).unwrap();
    assert_eq!(
        printed,
        serde_json::json!({ "version": env!("CARGO_PKG_VERSION"), "commit": claviger_version::COMMIT })
    );
    for shell in ["bash", "zsh", "fish"] {
        let script = home.cli_command_with_empty_env(&["completions", shell]).output().unwrap();
        assert!(exit_code(&script) == 0 && stdout_text(&script).contains("claviger"));
    }
}

#[test]
fn refuses_an_init_whose_administrators_may_all_be_mistyped() {
    let home = CallerHome::new();
    let node =
        home.start_fake_node(1, SealState::Uninitialized, constant_script(|| Err(Status::unimplemented("fake"))));
    let init = |administrator: &str, more: &[&str]| {
        let words = ["operator", "init", "--static-slot", "--administrator", administrator];
        stderr_text(&home.run_cli(&[&node], &[&words, more].concat()))
    };
    let (me, typo) = ("spiffe://example.org/claviger/service/app", "spiffe://example.org/claviger/service/ap");
    let refused = init(typo, &[]);
    assert!(refused.contains("you are not among the administrators: your certificate names"), "{refused}");
    assert!(refused.contains(&format!("--administrator {me}")) && refused.contains("--without-me"), "{refused}");
    for stderr in [init(me, &[]), init(typo, &["--without-me"])] {
        assert!(stderr.contains("fake"), "the node is asked: {stderr}");
    }
}

#[test]
fn init_waits_for_a_node_that_is_not_initialized_yet_and_names_it() {
    let home = CallerHome::new();
    let ready = home.start_fake_node(1, SealState::Sealed, constant_script(|| Ok(1)));
    let late = home.start_fake_node(2, SealState::Uninitialized, constant_script(|| Ok(1)));
    let init = ["operator", "init", "--static-slot", "--administrator", "spiffe://example.org/claviger/service/app"];

    let output = home.run_cli(&[&ready, &late], &init);

    let stderr = stderr_text(&output);
    assert_eq!(exit_code(&output), 0, "{stderr}");
    assert!(stderr.contains(&format!("{} has not joined", late.address)), "{stderr}");
    assert!(!stderr.contains(&ready.address.to_string()), "{stderr}");
    assert!(late.count_calls("GetSealStatus") > 2);
}

/// Makes certificates and custodians' files as a new user does, and asks a node that has one of these certificates.
#[test]
fn certificates_issued_by_the_cli_work_with_a_node() {
    let home = CallerHome::new();
    let ok = |line: &str| {
        let output = home.cli_command_with_empty_env(&line.split(' ').collect::<Vec<_>>()).output().unwrap();
        assert_eq!(exit_code(&output), 0, "{line}: {}", stderr_text(&output));
        stdout_text(&output)
    };
    ok("cert create-ca --out pki");
    ok("cert issue --ca pki --out pki/node1 --domain example.org --kind node --name 1 --ip 127.0.0.1");
    ok("cert issue --ca pki --out pki/me --domain example.org --kind operator --name me");
    let made = ok("custodian keygen --name spiffe://example.org/claviger/custodian/alice --out keys");
    assert!(!made.contains("AGE-SECRET-KEY"), "no secret is printed");
    assert_eq!(file_mode(&home.path("keys/alice.custodian")), 0o600);
    assert!(ok("custodian show keys/alice.custodian.pub").contains("age1"));
    assert!(!ok("custodian show keys/alice.custodian").contains("AGE-SECRET-KEY"));
    let pki = TestPki { folder: tempfile::tempdir().unwrap(), ..TestPki::new() };
    std::fs::copy(home.path("pki/ca.crt"), pki.ca_path()).unwrap();
    let node = FakeNode::start(
        &pki,
        &(home.path("pki/node1.crt"), home.path("pki/node1.key")),
        SealState::Open,
        constant_script(|| Ok(1)),
    );
    let address = node.address.to_string();
    let tls = ["--tls-ca", "pki/ca.crt", "--tls-cert", "pki/me.crt", "--tls-key", "pki/me.key", "--addr", &address];
    let status = home.cli_command_with_empty_env(&[&["operator", "status"][..], &tls].concat()).output().unwrap();
    assert_eq!(exit_code(&status), 0, "{}", stderr_text(&status));
}

#[test]
fn bootstrap_adds_what_is_missing_and_never_replaces_a_key() {
    let (home, folder) = (CallerHome::new(), tempfile::tempdir().unwrap());
    let out = folder.path().join("pki");
    let bootstrap = |more: &str| {
        let words = ["cert", "bootstrap", "--out", out.to_str().unwrap(), "--kubernetes", "security/keys"];
        home.cli_command_with_empty_env(&words).args(more.split(' ')).output().unwrap()
    };
    let read = |file: &str| std::fs::read_to_string(out.join(file)).unwrap();
    assert_eq!(exit_code(&bootstrap("--domain example.org --service backup")), 0);
    let kept = ["callers/ca.key", "peers/ca.key", "node-1/peer.key", "node-1/server.key"];
    let before = kept.map(read);
    assert_eq!(exit_code(&bootstrap("--domain example.org --nodes 1,4")), 0);
    let secrets = read("kustomization.yaml");
    assert!(
        ["keys-1", "keys-4", "keys-backup"].iter().all(|name| secrets.contains(name)) && !secrets.contains("ca.key")
    );

    let assert_refused = |more: &str, why: &str| assert!(stderr_text(&bootstrap(more)).contains(why), "{more}");
    assert_refused("--domain other.org --operator x", "exists, for spiffe://example.org/claviger/node/1");
    assert_refused("--domain example.org --dns new.example.org", "without the name new.example.org");
    std::fs::remove_file(out.join("node-1/peer.pem")).unwrap();
    assert_refused("--domain example.org --nodes 1", "exists without its certificate");
    assert_eq!(kept.map(read), before);
    std::fs::remove_file(out.join("node-1/peer.key")).unwrap();
    assert_refused("--domain example.org", "needs that key");
    std::fs::remove_dir_all(out.join("peers")).unwrap();
    assert_refused("--domain example.org --nodes 5", "restore the CA's files");
}

#[test]
fn key_list_counts_unreadable_keys_in_json() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    let listed = home.run_cli(&[&node], &["key", "list", "--output", "json"]);

    let json: serde_json::Value = serde_json::from_str(&stdout_text(&listed)).unwrap();
    assert_eq!(json["unreadable_keys"], 1);
    assert!(stderr_text(&listed).contains("cannot decrypt 1 key record"));
}
