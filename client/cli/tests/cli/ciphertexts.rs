//! `encrypt`, `decrypt`, `reencrypt` and `inspect` with wrong files, with one file as input and output, and with Base64
//! text: the messages are right, and no data is lost.

use crate::home::{Home, code, err, out};
use claviger_client::v1::SealState;
use claviger_fake_node::always;
use std::fs::{self, File, OpenOptions};
use std::process::Stdio;

#[test]
fn refuses_to_write_where_it_reads() {
    let home = Home::new();
    let node = home.node(1, SealState::Open, always(|| Ok(1)));
    let letter = home.path("letter");
    let sealed = home.run(&[&node], &["encrypt", "--key", "k", "x", "-o", "x"]);
    assert!(err(&sealed).contains("No such file"), "{}", err(&sealed));

    fs::write(&letter, "the only copy").unwrap();
    let mut command = home.command(&[&node], &["encrypt", "--key", "k", "letter"]);
    let appended = command.stdout(OpenOptions::new().append(true).open(&letter).unwrap()).output().unwrap();
    assert!(code(&appended) == 1 && err(&appended).contains("letter is also the output"), "{}", err(&appended));
    assert_eq!(fs::read(&letter).unwrap(), b"the only copy");
    assert!(node.calls().is_empty());

    // As `claviger encrypt letter > letter`, and with `< letter`.
    let emptied = command.stdout(File::create(&letter).unwrap()).output().unwrap();
    assert!(code(&emptied) == 1 && err(&emptied).contains("the shell has emptied it"), "{}", err(&emptied));
    let mut piped = home.command(&[&node], &["encrypt", "--key", "k"]);
    let piped = piped.stdin(File::open(&letter).unwrap()).stdout(File::create(&letter).unwrap()).output().unwrap();
    assert_eq!(code(&piped), 1, "{}", err(&piped));
    assert!(node.calls().is_empty());
}

#[test]
fn a_script_may_replace_a_file_and_the_one_that_is_read() {
    let home = Home::new();
    let node = home.node(1, SealState::Open, always(|| Ok(1)));
    fs::write(home.path("letter"), "in confidence").unwrap();
    let done = home.run(&[&node], &["encrypt", "--key", "k", "letter", "-o", "letter"]);
    assert_eq!(code(&done), 0, "{}", err(&done));
    let done = home.run(&[&node], &["reencrypt", "--key", "k", "letter", "-o", "letter"]);
    assert_eq!(code(&done), 0, "a ciphertext takes the place of its older one: {}", err(&done));
    fs::write(home.path("out"), "of yesterday").unwrap();
    let done = home.run(&[&node], &["decrypt", "--key", "k", "letter", "-o", "out"]);
    assert_eq!((code(&done), &*fs::read(home.path("out")).unwrap()), (0, &b"in confidence"[..]), "as scripts do");
}

#[test]
fn ciphertexts_go_as_text_and_come_back() {
    let home = Home::new();
    let node = home.node(1, SealState::Open, always(|| Ok(1)));
    for bytes in [0, 13, 65_536, 200_000] {
        fs::write(home.path("plain"), vec![7; bytes]).unwrap();
        let sealed = home.run(&[&node], &["encrypt", "--key", "k", "--base64", "plain"]);
        assert!(code(&sealed) == 0 && out(&sealed).starts_with("Q0xBVgE"), "{}", err(&sealed));
        fs::write(home.path("mailed.txt"), format!("\u{feff}{}", out(&sealed).replace('\n', "\r\n"))).unwrap();
        let opened = home.run(&[&node], &["decrypt", "--key", "k", "--base64", "mailed.txt"]);
        assert_eq!((code(&opened), opened.stdout.len()), (0, bytes), "{}", err(&opened));
        let told = home.run(&[], &["inspect", "--base64", "mailed.txt"]);
        assert_eq!(code(&told), 0, "{}", err(&told));
        let before = node.calls().len();
        let mistaken = home.run(&[&node], &["decrypt", "--key", "k", "mailed.txt"]);
        assert!(code(&mistaken) == 1 && err(&mistaken).contains("as Base64 text\n  next: add --base64"));
        assert_eq!(node.calls().len(), before);
    }
}

#[test]
fn one_bad_file_does_not_hide_what_the_others_say() {
    let home = Home::new();
    let node = home.node(1, SealState::Open, always(|| Ok(1)));
    fs::write(home.path("plain"), "in confidence").unwrap();
    assert_eq!(code(&home.run(&[&node], &["encrypt", "--key", "k", "plain", "-o", "good.clav"])), 0);
    fs::write(home.path("cut.clav"), &fs::read(home.path("good.clav")).unwrap()[..100]).unwrap();
    fs::write(home.path("empty.clav"), "").unwrap();
    let files = ["inspect", "cut.clav", "good.clav", "empty.clav", "none.clav", "plain"];
    let told = home.bare(&files).output().unwrap();
    assert!(code(&told) == 1 && out(&told).contains("good.clav  00000000000000000000000000000000"), "{}", out(&told));
    for why in ["cut.clav: is cut off", "empty.clav: is empty", "none.clav: No such file", "plain: is not what"] {
        assert!(err(&told).contains(why), "{}", err(&told));
    }
    let json = home.bare(&["inspect", "good.clav", "cut.clav", "--output", "json"]).output().unwrap();
    let json: serde_json::Value = serde_json::from_slice(&json.stdout).unwrap();
    assert_eq!(json["ciphertexts"][0]["plaintext_bytes"], 13);
    assert!(json["ciphertexts"][1]["error"].as_str().unwrap().contains("is cut off"));
}

#[test]
fn refuses_to_call_it_done_when_the_reader_went_away() {
    let home = Home::new();
    let node = home.node(1, SealState::Open, always(|| Ok(1)));
    for bytes in [13, 200_000] {
        fs::write(home.path("plain"), vec![7; bytes]).unwrap();
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = home.command(&[&node], &["encrypt", "--key", "k", "plain"]);
        let ended = command.stdout(writer).stderr(Stdio::piped()).output().unwrap();
        assert!(code(&ended) == 1 && err(&ended).contains("Broken pipe"), "{bytes}: {}", err(&ended));
    }
}
