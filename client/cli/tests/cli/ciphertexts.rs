//! `encrypt`, `decrypt`, `reencrypt` and `inspect` with wrong files, with one file as input and output, and with Base64
//! text: the messages are right, and no data is lost.

use crate::home::{CallerHome, exit_code, stderr_text, stdout_text};
use claviger_client::v1::SealState;
use claviger_fake_node::constant_script;
use std::fs::{self, File, OpenOptions};
use std::process::Stdio;

#[test]
fn refuses_to_redirect_the_output_onto_the_input_file() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    let letter = home.path("letter");
    let sealed = home.run_cli(&[&node], &["encrypt", "--key", "k", "x", "-o", "x"]);
    assert!(stderr_text(&sealed).contains("No such file"), "{}", stderr_text(&sealed));

    fs::write(&letter, "the only copy").unwrap();
    let mut command = home.cli_command_for_nodes(&[&node], &["encrypt", "--key", "k", "letter"]);
    let appended = command.stdout(OpenOptions::new().append(true).open(&letter).unwrap()).output().unwrap();
    assert!(
        exit_code(&appended) == 1 && stderr_text(&appended).contains("letter is also the output"),
        "{}",
        stderr_text(&appended)
    );
    assert_eq!(fs::read(&letter).unwrap(), b"the only copy");
    assert!(node.copy_of_received_calls().is_empty());

    // As `claviger encrypt letter > letter`, and with `< letter`.
    let emptied = command.stdout(File::create(&letter).unwrap()).output().unwrap();
    assert!(
        exit_code(&emptied) == 1 && stderr_text(&emptied).contains("the shell has emptied it"),
        "{}",
        stderr_text(&emptied)
    );
    let mut piped = home.cli_command_for_nodes(&[&node], &["encrypt", "--key", "k"]);
    let piped = piped.stdin(File::open(&letter).unwrap()).stdout(File::create(&letter).unwrap()).output().unwrap();
    assert_eq!(exit_code(&piped), 1, "{}", stderr_text(&piped));
    assert!(node.copy_of_received_calls().is_empty());
}

#[test]
fn scripts_may_overwrite_existing_files_including_the_input() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    fs::write(home.path("letter"), "in confidence").unwrap();
    let done = home.run_cli(&[&node], &["encrypt", "--key", "k", "letter", "-o", "letter"]);
    assert_eq!(exit_code(&done), 0, "{}", stderr_text(&done));
    let done = home.run_cli(&[&node], &["reencrypt", "--key", "k", "letter", "-o", "letter"]);
    assert_eq!(exit_code(&done), 0, "a ciphertext takes the place of its older one: {}", stderr_text(&done));
    fs::write(home.path("out"), "of yesterday").unwrap();
    let done = home.run_cli(&[&node], &["decrypt", "--key", "k", "letter", "-o", "out"]);
    assert_eq!((exit_code(&done), &*fs::read(home.path("out")).unwrap()), (0, &b"in confidence"[..]), "as scripts do");
}

#[test]
fn base64_ciphertexts_round_trip() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    for bytes in [0, 13, 65_536, 200_000] {
        fs::write(home.path("plain"), vec![7; bytes]).unwrap();
        let sealed = home.run_cli(&[&node], &["encrypt", "--key", "k", "--base64", "plain"]);
        assert!(exit_code(&sealed) == 0 && stdout_text(&sealed).starts_with("Q0xBVgE"), "{}", stderr_text(&sealed));
        fs::write(home.path("mailed.txt"), format!("\u{feff}{}", stdout_text(&sealed).replace('\n', "\r\n"))).unwrap();
        let opened = home.run_cli(&[&node], &["decrypt", "--key", "k", "--base64", "mailed.txt"]);
        assert_eq!((exit_code(&opened), opened.stdout.len()), (0, bytes), "{}", stderr_text(&opened));
        let output = home.run_cli(&[], &["inspect", "--base64", "mailed.txt"]);
        assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));
        let before = node.copy_of_received_calls().len();
        let mistaken = home.run_cli(&[&node], &["decrypt", "--key", "k", "mailed.txt"]);
        assert!(
            exit_code(&mistaken) == 1
                && stderr_text(&mistaken).contains("Base64-encoded ciphertext\n  next: add --base64")
        );
        assert_eq!(node.copy_of_received_calls().len(), before);
    }
}

#[test]
fn inspect_reports_every_file_even_after_a_bad_one() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    fs::write(home.path("plain"), "in confidence").unwrap();
    assert_eq!(exit_code(&home.run_cli(&[&node], &["encrypt", "--key", "k", "plain", "-o", "good.clav"])), 0);
    fs::write(home.path("cut.clav"), &fs::read(home.path("good.clav")).unwrap()[..100]).unwrap();
    fs::write(home.path("empty.clav"), "").unwrap();
    let files = ["inspect", "cut.clav", "good.clav", "empty.clav", "none.clav", "plain"];
    let output = home.cli_command_with_empty_env(&files).output().unwrap();
    assert!(
        exit_code(&output) == 1 && stdout_text(&output).contains("good.clav  00000000000000000000000000000000"),
        "{}",
        stdout_text(&output)
    );
    for expected in
        ["cut.clav: is cut off", "empty.clav: is empty", "none.clav: No such file", "plain: is not a ciphertext"]
    {
        assert!(stderr_text(&output).contains(expected), "{}", stderr_text(&output));
    }
    let json =
        home.cli_command_with_empty_env(&["inspect", "good.clav", "cut.clav", "--output", "json"]).output().unwrap();
    let json: serde_json::Value = serde_json::from_slice(&json.stdout).unwrap();
    assert_eq!(json["ciphertexts"][0]["plaintext_bytes"], 13);
    assert!(json["ciphertexts"][1]["error"].as_str().unwrap().contains("is cut off"));
}

#[test]
fn refuses_to_report_success_on_a_broken_pipe() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    for bytes in [13, 200_000] {
        fs::write(home.path("plain"), vec![7; bytes]).unwrap();
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = home.cli_command_for_nodes(&[&node], &["encrypt", "--key", "k", "plain"]);
        let ended = command.stdout(writer).stderr(Stdio::piped()).output().unwrap();
        assert!(
            exit_code(&ended) == 1 && stderr_text(&ended).contains("Broken pipe"),
            "{bytes}: {}",
            stderr_text(&ended)
        );
    }
}
