//! Runs the command line as a program: checks its output, its files and its exit codes.

use crate::home::{Home, code, err, out};
use claviger_client::v1::SealState;
use claviger_fake_node::{Node, Pki, Script, always};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use tonic::Status;

#[test]
fn status_ends_with_0_when_open_2_when_sealed_1_when_nobody_answers() {
    let home = Home::new();
    let open = home.node(1, SealState::Open, always(|| Ok(1)));
    let sealed = home.node(2, SealState::Sealed, always(|| Ok(1)));
    let unfounded = home.node(3, SealState::Uninitialized, always(|| Ok(1)));
    let status = ["operator", "status"];
    assert_eq!(code(&home.run(&[&open], &status)), 0);
    assert_eq!(code(&home.run(&[&sealed], &status)), 2);
    assert_eq!(code(&home.run(&[&unfounded], &status)), 2);
    assert_eq!(code(&home.run(&[&open, &sealed], &status)), 2);
    let (address, gone) = (sealed.address, sealed);
    drop(gone);
    let mut command = home.bare(&["operator", "status", "--addr", &format!("{},{address}", open.address)]);
    command
        .env("CLAVIGER_CA", home.pki.ca())
        .env("CLAVIGER_CERT", &home.caller.0)
        .env("CLAVIGER_KEY_FILE", &home.caller.1);
    let partly = command.output().unwrap();
    assert_eq!(code(&partly), 0, "{}", err(&partly));
    assert!(out(&partly).contains("cannot be reached"));
    drop(open);
    let nobody = command.output().unwrap();
    assert_eq!(code(&nobody), 1);
    assert!(err(&nobody).contains("next: check --addr"), "{}", err(&nobody));
}

/// Scripts depend on exit codes.
#[test]
fn every_released_exit_status_means_what_it_did() {
    let home = Home::new();
    let says = |number, state, said: fn() -> Status| home.node(number, state, always(move || Err(said())));
    let open = home.node(1, SealState::Open, always(|| Ok(1)));
    let alone = home.node(1, SealState::Open, always(|| Ok(claviger_fake_node::WITHOUT_MAJORITY)));
    let sealed = says(2, SealState::Sealed, || unavailable("sealed"));
    let bare = says(3, SealState::Uninitialized, || unavailable("not_founded"));
    let lost = says(4, SealState::Open, || unavailable("no_quorum"));
    let refuses = says(5, SealState::Open, || Status::failed_precondition("refused: the key is disabled"));
    let denies = says(6, SealState::Open, || Status::permission_denied("denied"));
    let gone = home.node(7, SealState::Open, always(|| Ok(1)));
    let address = gone.address.to_string();
    drop(gone);
    let (rotate, status) = (["key", "rotate", "invoices"], ["operator", "status"]);
    let ended = [
        ("done", home.run(&[&open], &rotate)),
        ("usage", home.run(&[&open], &["key", "rotate"])),
        ("refused", home.run(&[&refuses], &rotate)),
        ("denied", home.run(&[&denies], &rotate)),
        ("unreachable", home.run(&[], &[&rotate[..], &["--addr", &address]].concat())),
        ("no_quorum", home.run(&[&lost], &rotate)),
        ("sealed", home.run(&[&sealed], &rotate)),
        ("uninitialized", home.run(&[&bare], &rotate)),
        ("operator status: open", home.run(&[&open], &status)),
        ("operator status: unreachable", home.run(&[], &[&status[..], &["--addr", &address]].concat())),
        ("operator status: sealed", home.run(&[&sealed], &status)),
        ("operator status: uninitialized", home.run(&[&bare], &status)),
        ("operator status: no majority", home.run(&[&alone], &status)),
    ];
    let lines = ended.iter().map(|(what, ended)| format!("exit-claviger {} {what}", code(ended)));
    claviger_compat::keeps_what_is_released(&["exit-claviger"], &lines.collect());
}

#[test]
fn status_as_json_is_one_value() {
    let home = Home::new();
    let node = home.node(1, SealState::Open, always(|| Ok(4)));
    let told: serde_json::Value =
        serde_json::from_slice(&home.run(&[&node], &["operator", "status", "--output", "json"]).stdout).unwrap();
    assert_eq!(told["endpoints"][0]["seal"]["state"], "open");
    assert_eq!(told["cluster"]["nodes"][0]["role"], "leader");
    assert_eq!(told["cluster"]["revision"], 4);
}

/// A ciphertext as the fake node makes it, for this many bytes.
fn ciphertext(bytes: usize) -> Vec<u8> {
    [&b"CLAV\x01\x01\0\0"[..], &vec![0; 120 + bytes]].concat()
}

#[test]
fn a_file_goes_there_and_back() {
    let home = Home::new();
    let node = home.node(1, SealState::Open, always(|| Ok(1)));
    std::fs::write(home.path("letter"), b"in confidence").unwrap();
    let sealed = home.run(&[&node], &["encrypt", "--key", "invoices", "letter", "-o", "letter.clav"]);
    assert_eq!((code(&sealed), out(&sealed)), (0, String::new()), "{}", err(&sealed));
    assert_eq!(std::fs::metadata(home.path("letter.clav")).unwrap().len(), 13 + 128);
    let opened = home.run(&[&node], &["decrypt", "--key", "invoices", "letter.clav", "-o", "back"]);
    assert_eq!(code(&opened), 0);
    assert_eq!(std::fs::read(home.path("back")).unwrap(), b"in confidence");
    assert_eq!(mode(&home.path("back")), 0o600);
    let piped = home.run(&[&node], &["decrypt", "--key", "invoices", "letter.clav"]);
    assert_eq!(piped.stdout, b"in confidence");
}

#[test]
fn files_are_encrypted_anew_in_place_and_a_bad_one_is_named() {
    use std::os::unix::fs::PermissionsExt;
    let home = Home::new();
    let node = home.node(1, SealState::Open, always(|| Ok(1)));
    let old = |n: u8| [ciphertext(72), vec![n]].concat();
    for n in 0..120 {
        std::fs::write(home.path(&format!("{n}.clav")), old(n)).unwrap();
    }
    std::fs::set_permissions(home.path("0.clav"), PermissionsExt::from_mode(0o600)).unwrap();
    let names: Vec<String> = (0..120).map(|n| format!("{n}.clav")).collect();
    let words = |more: &[&'static str]| -> Vec<&str> {
        let start = ["reencrypt", "--key", "k", "--in-place"].into_iter();
        start.chain(names.iter().map(String::as_str)).chain(more.iter().copied()).collect()
    };
    let done = home.run(&[&node], &words(&[]));
    assert_eq!((code(&done), out(&done).trim()), (0, "120 files re-encrypted"), "{}", err(&done));
    assert_eq!(node.count("BatchReEncrypt"), 2);
    assert_eq!(std::fs::read(home.path("119.clav")).unwrap(), [&old(119)[..], b" new"].concat());
    assert_eq!(mode(&home.path("0.clav")), 0o600);
    std::fs::write(home.path("bad.clav"), [&ciphertext(72)[..], b"damaged"].concat()).unwrap();
    std::fs::write(home.path("letter"), b"a letter").unwrap();
    let some = home.run(&[&node], &words(&["absent.clav", "bad.clav", "letter"]));
    assert_eq!(code(&some), 1);
    for wanted in [
        "3 of 123 files",
        "absent.clav: No such file",
        "bad.clav: refused: the ciphertext does not open",
        "letter: is not what claviger encrypt made",
    ] {
        assert!(err(&some).contains(wanted), "{}", err(&some));
    }
    assert_eq!(std::fs::read(home.path("letter")).unwrap(), b"a letter");
    assert_eq!(std::fs::read(home.path("7.clav")).unwrap(), [&old(7)[..], b" new new"].concat());
    std::fs::write(home.path("1.clav"), ciphertext(72)).unwrap();
    let one = home.run(&[&node], &["reencrypt", "--key", "k", "1.clav", "-o", "one.clav"]);
    assert_eq!((code(&one), node.count("ReEncrypt")), (0, 1), "{}", err(&one));
    assert!(home.path("one.clav").exists());
    assert_eq!(out(&home.run(&[&node], &["reencrypt", "--key", "k", "--in-place", "1.clav"])), "1 file re-encrypted\n");
}

fn mode(path: &Path) -> u32 {
    use std::os::unix::fs::PermissionsExt;
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// Temporary files in a home.
fn parts(home: &Home) -> Vec<String> {
    let names = std::fs::read_dir(home.pki.folder.path()).unwrap();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(".part")).collect()
}

#[test]
fn what_is_longer_than_a_message_goes_as_a_stream() {
    let home = Home::new();
    let node = home.node(1, SealState::Open, always(|| Ok(1)));
    for (bytes, rpc, more) in
        [(65_536, "Encrypt", 128), (65_537, "EncryptStream", 112), (1_000_000, "EncryptStream", 112)]
    {
        let before = node.count(rpc);
        std::fs::write(home.path("long"), vec![1; bytes]).unwrap();
        let sealed = home.run(&[&node], &["encrypt", "--key", "k", "long", "-o", "long.clav"]);
        assert_eq!((code(&sealed), err(&sealed)), (0, String::new()), "no progress bar without a terminal");
        assert_eq!(node.count(rpc), before + 1);
        assert_eq!(std::fs::metadata(home.path("long.clav")).unwrap().len(), (bytes + more) as u64);
        assert_eq!(code(&home.run(&[&node], &["decrypt", "--key", "k", "long.clav", "-o", "back"])), 0);
        assert_eq!(std::fs::read(home.path("back")).unwrap(), vec![1; bytes]);
        assert_eq!(mode(&home.path("back")), 0o600);
        let piped = home.run(&[&node], &["decrypt", "--key", "k", "--quiet", "long.clav"]);
        assert_eq!((code(&piped), piped.stdout.len()), (0, bytes));
    }
    assert_eq!(parts(&home), [""; 0]);
}

#[test]
fn a_bar_tells_whoever_looks_how_far_it_is() {
    let home = Home::new();
    let node = home.node(1, SealState::Open, always(|| Ok(1)));
    std::fs::write(home.path("long"), vec![1; 8 << 20]).unwrap();
    let encrypt = ["encrypt", "--key", "k", "long", "-o", "long.clav"];
    let (shown, code) = home.shown(&[&node], &encrypt);
    assert!(code == 0 && shown.contains("/8.00 MiB"), "{shown:?}");
    assert_eq!(home.shown(&[&node], &[&encrypt[..], &["--quiet"]].concat()), (String::new(), 0));
    let (shown, code) = home.shown(&[&node], &["encrypt", "--key", "k", "letter", "-o", "letter.clav"]);
    assert!(code == 1 && shown.contains("letter"), "the terminal shows errors too: {shown:?}");
}

#[test]
fn a_stream_that_breaks_off_leaves_what_was_there() {
    let home = Home::new();
    let node = home.node(1, SealState::Open, always(|| Ok(1)));
    std::fs::write(home.path("long"), [vec![1; 655_360], vec![b'!']].concat()).unwrap();
    std::fs::write(home.path("out"), b"before").unwrap();
    let failed = home.run(&[&node], &["encrypt", "--key", "k", "long", "-o", "out"]);
    assert_eq!(code(&failed), 1);
    assert!(err(&failed).contains("the key is disabled") && err(&failed).contains("start again"), "{}", err(&failed));
    assert_eq!(std::fs::read(home.path("out")).unwrap(), b"before");
    assert_eq!(parts(&home), [""; 0]);
    let piped = home.run(&[&node], &["encrypt", "--key", "k", "long"]);
    assert_eq!(code(&piped), 1);
    assert!(err(&piped).contains("the output is incomplete"), "{}", err(&piped));
}

/// Waits until a child has made a temporary file.
fn until_a_part_is_there(home: &Home) {
    let started = std::time::Instant::now();
    while parts(home).is_empty() {
        assert!(started.elapsed().as_secs() < 20, "no temporary file appeared in time");
        std::thread::yield_now();
    }
}

#[test]
fn whoever_is_interrupted_clears_away() {
    let home = Home::new();
    let node = home.node(1, SealState::Open, always(|| Ok(1)));
    for signal in ["-INT", "-TERM"] {
        let mut command = home.bare(&["encrypt", "--key", "k", "-o", "out"]);
        command.env("CLAVIGER_ADDR", node.address.to_string()).env("CLAVIGER_CA", home.pki.ca());
        command.env("CLAVIGER_CERT", &home.caller.0).env("CLAVIGER_KEY_FILE", &home.caller.1);
        command.stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // The pipe stays open, so the input does not end.
        let mut stdin = child.stdin.take().unwrap();
        std::io::Write::write_all(&mut stdin, &[1; 100_000]).unwrap();
        until_a_part_is_there(&home);
        assert!(Command::new("kill").args([signal, &child.id().to_string()]).status().unwrap().success());
        let ended = child.wait_with_output().unwrap();
        assert_eq!(code(&ended), 1, "{}", err(&ended));
        assert_eq!((parts(&home).len(), home.path("out").exists()), (0, false));
    }
}

#[test]
fn refuses_to_encrypt_anew_what_is_longer_than_a_message() {
    let home = Home::new();
    let node = home.node(1, SealState::Open, always(|| Ok(1)));
    std::fs::write(home.path("long"), ciphertext(65_537)).unwrap();
    let refused = home.run(&[&node], &["reencrypt", "--key", "k", "long", "-o", "new"]);
    assert_eq!((code(&refused), home.path("new").exists()), (1, false));
    assert!(err(&refused).contains("decrypt it and encrypt it again"), "{}", err(&refused));
    let no_such_thing = home.run(&[&node], &["decrypt", "--key", "k", "long", "-o", "new"]);
    assert!(err(&no_such_thing).contains("is not what claviger encrypt made"), "{}", err(&no_such_thing));
    assert!(node.calls().is_empty());
}

#[test]
fn a_failed_decryption_leaves_what_was_there() {
    let home = Home::new();
    let refused: Script = Arc::new(|_, _| {
        Err(Status::invalid_argument("refused: the ciphertext cannot be decrypted with this key and context"))
    });
    let node = home.node(1, SealState::Open, refused);
    std::fs::write(home.path("in"), ciphertext(72)).unwrap();
    std::fs::write(home.path("out"), b"before").unwrap();
    let failed = home.run(&[&node], &["decrypt", "--key", "k", "in", "-o", "out"]);
    assert_eq!(code(&failed), 1);
    assert_eq!(err(&failed), "claviger: refused: the ciphertext cannot be decrypted with this key and context\n");
    assert_eq!(std::fs::read(home.path("out")).unwrap(), b"before");
    assert_eq!(node.calls().len(), 1);
}

#[test]
fn a_sealed_cluster_ends_with_2_and_says_who_must_act() {
    let home = Home::new();
    let node = home.node(1, SealState::Sealed, always(|| Err(unavailable("sealed"))));
    let refused = home.run(&[&node], &["key", "rotate", "invoices"]);
    assert_eq!(code(&refused), 2, "{}", err(&refused));
    assert!(err(&refused).contains("custodian offer"), "{}", err(&refused));
}

#[test]
fn a_node_without_a_cluster_names_every_way_to_one() {
    let home = Home::new();
    let node = home.node(1, SealState::Uninitialized, always(|| Err(unavailable("not_founded"))));
    let refused = err(&home.run(&[&node], &["key", "rotate", "invoices"]));
    for way in ["`claviger operator init`", "`claviger operator snapshot restore FILE`", "--join TICKET"] {
        assert!(refused.contains(way), "{refused}");
    }
}

#[test]
fn refuses_the_nodes_of_another_cluster_and_says_which_settings_do_not_fit() {
    let (home, other) = (Home::new(), Home::new());
    let node = other.node(1, SealState::Open, always(|| Ok(1)));
    let refused = err(&home.run(&[&node], &["key", "list"]));
    assert!(
        refused.contains("--addr (CLAVIGER_ADDR) and --tls-ca (CLAVIGER_CA) must belong to the same cluster"),
        "{refused}"
    );
}

/// UNAVAILABLE with `google.rpc.ErrorInfo { reason }`, encoded by hand.
pub fn unavailable(reason: &str) -> Status {
    let url = b"type.googleapis.com/google.rpc.ErrorInfo";
    let info = [&[0x0a, reason.len() as u8][..], reason.as_bytes()].concat();
    let any = [&[0x0a, url.len() as u8][..], url, &[0x12, info.len() as u8], &info].concat();
    let details = [&[0x08, 14, 0x1a, any.len() as u8][..], &any].concat();
    Status::with_details(tonic::Code::Unavailable, format!("unavailable: {reason}"), details.into())
}

#[test]
fn sealing_wants_one_node_or_all() {
    let home = Home::new();
    let (one, two) = (home.node(1, SealState::Open, always(|| Ok(1))), home.node(2, SealState::Open, always(|| Ok(1))));
    let vague = home.run(&[&one, &two], &["operator", "seal"]);
    assert_eq!(code(&vague), 1);
    assert!(err(&vague).contains("which node?") && one.calls().is_empty() && two.calls().is_empty());
    assert_eq!(code(&home.run(&[&two], &["operator", "seal"])), 0);
    assert_eq!(two.calls()[0].rpc, "SealNode");
    let all = home.run(&[&one, &two], &["operator", "seal", "--all"]);
    assert!(code(&all) == 1 && out(&all).contains("may still hold the keys"), "both still say that they are open");
}

#[test]
fn the_environment_and_the_file_are_read() {
    let home = Home::new();
    let node = home.node(1, SealState::Open, always(|| Ok(1)));
    let lines = format!(
        "addr = \"{}\"\nca = \"ca.crt\"\ncert = \"caller.crt\"\nkey_file = \"caller.key\"\nkey = \"k\"\n",
        node.address
    );
    std::fs::create_dir_all(home.path(".config/claviger")).unwrap();
    let config = home.path(".config/claviger/config.toml");
    std::fs::write(&config, lines.replace("\"c", "\"../../c")).unwrap();
    std::fs::write(home.path("x"), b"x").unwrap();
    let from_file = home.bare(&["encrypt", "x", "-o", "y"]).output().unwrap();
    assert_eq!(code(&from_file), 0, "{}", err(&from_file));
    let environment_first =
        home.bare(&["encrypt", "x", "-o", "y"]).env("CLAVIGER_ADDR", "127.0.0.1:1").output().unwrap();
    assert_eq!(code(&environment_first), 1);
    assert!(err(&environment_first).contains("127.0.0.1:1"));
    let option_first = home.bare(&["--addr", &node.address.to_string(), "encrypt", "x", "-o", "y"]);
    let option_first = { option_first }.env("CLAVIGER_ADDR", "127.0.0.1:1").output().unwrap();
    assert_eq!(code(&option_first), 0, "{}", err(&option_first));
    std::fs::write(&config, "adr = \"x\"\n").unwrap();
    let mistaken = home.bare(&["version"]).output().unwrap();
    assert_eq!(code(&mistaken), 1);
    assert!(err(&mistaken).contains("config.toml:1: `adr`"), "{}", err(&mistaken));
}

#[test]
fn a_usage_error_ends_with_1_and_help_with_0() {
    let home = Home::new();
    assert_eq!(code(&home.bare(&["no-such-verb"]).output().unwrap()), 1);
    assert_eq!(code(&home.bare(&["key", "create"]).output().unwrap()), 1);
    assert_eq!(code(&home.bare(&["--help"]).output().unwrap()), 0);
    let version = home.bare(&["version", "--output", "json"]).output().unwrap();
    let printed: serde_json::Value = serde_json::from_slice(&version.stdout).unwrap();
    assert_eq!(
        printed,
        serde_json::json!({ "version": env!("CARGO_PKG_VERSION"), "commit": claviger_version::COMMIT })
    );
    for shell in ["bash", "zsh", "fish"] {
        let script = home.bare(&["completions", shell]).output().unwrap();
        assert!(code(&script) == 0 && out(&script).contains("claviger"));
    }
}

#[test]
fn refuses_an_init_whose_administrators_may_all_be_mistyped() {
    let home = Home::new();
    let node = home.node(1, SealState::Uninitialized, always(|| Ok(1)));
    let init = |administrator: &str, more: &[&str]| {
        let words = ["operator", "init", "--static-slot", "--administrator", administrator];
        err(&home.run(&[&node], &[&words, more].concat()))
    };
    let (me, typo) = ("spiffe://example.org/claviger/service/app", "spiffe://example.org/claviger/service/ap");
    let refused = init(typo, &[]);
    assert!(refused.contains("you are not among the administrators: your certificate names"), "{refused}");
    assert!(refused.contains(&format!("--administrator {me}")) && refused.contains("--without-me"), "{refused}");
    for said in [init(me, &[]), init(typo, &["--without-me"])] {
        assert!(said.contains("fake"), "the node is asked: {said}");
    }
}

/// Makes certificates and custodians' files as a new user does, and asks a node that has one of these certificates.
#[test]
fn certificates_made_here_serve_here() {
    let home = Home::new();
    let ok = |line: &str| {
        let output = home.bare(&line.split(' ').collect::<Vec<_>>()).output().unwrap();
        assert_eq!(code(&output), 0, "{line}: {}", err(&output));
        out(&output)
    };
    ok("cert create-ca --out pki");
    ok("cert issue --ca pki --out pki/node1 --domain example.org --kind node --name 1 --ip 127.0.0.1");
    ok("cert issue --ca pki --out pki/me --domain example.org --kind operator --name me");
    let made = ok("custodian keygen --name spiffe://example.org/claviger/custodian/alice --out keys");
    assert!(!made.contains("AGE-SECRET-KEY"), "no secret is printed");
    assert_eq!(mode(&home.path("keys/alice.custodian")), 0o600);
    assert!(ok("custodian show keys/alice.custodian.pub").contains("age1"));
    assert!(!ok("custodian show keys/alice.custodian").contains("AGE-SECRET-KEY"));
    let pki = Pki { folder: tempfile::tempdir().unwrap(), ..Pki::new() };
    std::fs::copy(home.path("pki/ca.crt"), pki.ca()).unwrap();
    let node =
        Node::start(&pki, &(home.path("pki/node1.crt"), home.path("pki/node1.key")), SealState::Open, always(|| Ok(1)));
    let address = node.address.to_string();
    let tls = ["--tls-ca", "pki/ca.crt", "--tls-cert", "pki/me.crt", "--tls-key", "pki/me.key", "--addr", &address];
    let status = home.bare(&[&["operator", "status"][..], &tls].concat()).output().unwrap();
    assert_eq!(code(&status), 0, "{}", err(&status));
}
