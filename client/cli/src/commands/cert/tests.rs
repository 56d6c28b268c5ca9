use super::*;
use crate::args::{Cli, Verb as Top};
use clap::Parser;
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// Runs a command line; `@` stands for the folder.
fn run_cert_command(folder: &Path, line: &str) -> Result<Value, Failure> {
    let line = line.replace('@', folder.to_str().unwrap());
    let cli = Cli::try_parse_from(line.split_whitespace()).map_err(|e| Failure::new(e.to_string()))?;
    let Top::Cert(verb) = cli.verb else { panic!("a cert verb") };
    run(verb).map(|report| report.json)
}

const ISSUE: &str = "claviger cert issue --ca @/ca --domain example.org";

fn temp_dir_with_ca() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    run_cert_command(folder.path(), "claviger cert create-ca --out @/ca --days 100").unwrap();
    folder
}

#[test]
fn node_certificate_has_its_identity_and_allows_client_and_server_auth() {
    let folder = temp_dir_with_ca();
    let issued = run_cert_command(
        folder.path(),
        &format!("{ISSUE} --out @/n/node.1 --kind node --name 1 --ip 127.0.0.1 --dns node1.test"),
    )
    .unwrap();
    assert_eq!(issued["uris"], json!(["spiffe://example.org/claviger/node/1"]));
    assert_eq!(issued["hosts"], json!(["node1.test", "127.0.0.1"]));
    let key_file = folder.path().join("n/node.1.key");
    assert_eq!(fs::metadata(&key_file).unwrap().permissions().mode() & 0o777, 0o600);
    let pem = pem::parse(fs::read(folder.path().join("n/node.1.crt")).unwrap()).unwrap();
    let (_, certificate) = x509_parser::parse_x509_certificate(pem.contents()).unwrap();
    let usage = certificate.extended_key_usage().unwrap().unwrap().value;
    assert!(usage.client_auth && usage.server_auth && !certificate.is_ca());
    assert_eq!(certificate.public_key().algorithm.algorithm.to_id_string(), "1.3.101.112", "Ed25519 (RFC 8410)");
    assert_eq!(issued["key_hash"], json!(claviger_core::crypto::sha256(&[certificate.public_key().raw]).to_string()));
    let days = (certificate.validity().not_after.timestamp() - certificate.validity().not_before.timestamp()) / 86_400;
    assert_eq!(days, 90);
}

#[test]
fn dns_splits_at_commas_and_refuses_names_that_no_client_matches() {
    let folder = temp_dir_with_ca();
    let issue =
        |dns: &str| run_cert_command(folder.path(), &format!("{ISSUE} --kind node --name 1 --out @/n --dns={dns}"));
    let too_long = format!("{}.org", "a".repeat(64));
    for (dns, hint) in [
        ("a.org:8443", "without a port"),
        ("https://a.org", "only the host"),
        ("a.org,", "is empty"),
        ("a..org", "between its dots"),
        ("a.org;b.org", "between its dots"),
        ("-a.org", "between its dots"),
        (&too_long, "between its dots"),
        ("a*.b.org", "wildcard"),
        ("*.org", "wildcard"),
        ("bücher.org", "xn--"),
        ("10.0.0.256", "not an IP address"),
    ] {
        let refused = format!("{:?}", issue(dns).unwrap_err());
        assert!(refused.contains(hint) && !folder.path().join("n.crt").exists(), "{dns}: {refused}");
    }
    let issued = issue("Keys.example.org.,*.b.org,0my_node,10.0.0.1").unwrap();
    assert_eq!(issued["hosts"], json!(["Keys.example.org", "*.b.org", "0my_node", "10.0.0.1"]));
    assert!(matches!(" 10.0.0.1".parse(), Ok(Host::Address(_))));
}

#[test]
fn bootstrap_gives_a_new_node_the_shared_names_but_not_those_of_another_pod() {
    for first in ["1", "1,2,3"] {
        let folder = tempfile::tempdir().unwrap();
        let run = |line: &str| run_cert_command(folder.path(), line).unwrap();
        let bootstrap = "claviger cert bootstrap --out @/pki --domain example.org --kubernetes ns/keys --nodes";
        run(&format!("{bootstrap} {first} --dns keys.example.org,10.0.0.9"));
        run(&format!("{bootstrap} 4"));
        let hosts = |node: u32| {
            let hosts = run(&format!("claviger cert show @/pki/node-{node}/server.pem"))[0]["hosts"].clone();
            let own = |host: &Value| host.as_str().unwrap().replace(&format!("keys-{node}-0"), "pod");
            let mut hosts: Vec<String> = hosts.as_array().unwrap().iter().map(own).collect();
            hosts.sort_unstable();
            hosts
        };
        assert!(hosts(4).contains(&"keys.example.org".to_owned()));
        assert_eq!(hosts(4), hosts(1));
    }
}

#[test]
fn bootstrap_adds_the_headless_service_to_new_and_renewed_certificates() {
    let folder = tempfile::tempdir().unwrap();
    let run = |line: &str| run_cert_command(folder.path(), line).unwrap();
    let count_headless = |file: &str| {
        let hosts = x509::read_certificates(&folder.path().join("pki").join(file)).unwrap().swap_remove(0).hosts;
        hosts.iter().filter(|host| host.starts_with("keys-nodes")).count()
    };
    let bootstrap = "claviger cert bootstrap --out @/pki --domain example.org";
    let old_names =
        ["", ".ns", ".ns.svc", ".ns.svc.cluster.local"].map(|end| format!("keys{end},keys-1-0.keys-nodes{end}"));
    run(&format!("{bootstrap} --nodes 1 --dns localhost,{}", old_names.join(",")));

    run(&format!("{bootstrap} --kubernetes ns/keys --nodes 2"));
    assert_eq!(count_headless("node-1/server.pem"), 0);
    assert_eq!(count_headless("node-2/server.pem"), 4);

    run(&format!("{bootstrap} --kubernetes ns/keys --nodes 3 --renew"));
    for node in 1..=3 {
        assert_eq!(count_headless(&format!("node-{node}/server.pem")), 4, "node {node}");
        assert_eq!(count_headless(&format!("node-{node}/peer.pem")), 0, "node {node}");
    }
}

#[test]
fn bootstrap_puts_a_regions_backup_identity_into_the_backup_secret() {
    let folder = tempfile::tempdir().unwrap();
    let line =
        "claviger cert bootstrap --out @/pki --domain example.org --kubernetes ns/keys --service app,backup-in-south";
    run_cert_command(folder.path(), line).unwrap();

    let kustomization = read_file(folder.path(), "pki/kustomization.yaml");
    assert!(kustomization.contains("name: keys-backup, files: [service-backup-in-south/tls.crt"), "{kustomization}");
}

#[test]
fn a_custodians_certificate_outlives_the_year_between_two_rehearsals() {
    let folder = tempfile::tempdir().unwrap();
    run_cert_command(folder.path(), "claviger cert create-ca --out @/ca").unwrap();
    run_cert_command(folder.path(), &format!("{ISSUE} --out @/ada --kind custodian --name ada")).unwrap();
    let pem = pem::parse(fs::read(folder.path().join("ada.crt")).unwrap()).unwrap();
    let (_, certificate) = x509_parser::parse_x509_certificate(pem.contents()).unwrap();
    let validity = certificate.validity();
    assert!((validity.not_after.timestamp() - validity.not_before.timestamp()) / 86_400 > 366);
}

#[test]
fn keys_are_written_as_pkcs8_version_1() {
    let folder = temp_dir_with_ca();
    run_cert_command(folder.path(), &format!("{ISSUE} --out @/app --kind service --name app")).unwrap();
    for file in ["app.key", "ca/ca.key"] {
        let der = pem::parse(fs::read(folder.path().join(file)).unwrap()).unwrap();
        assert_eq!((der.tag(), der.contents().len()), ("PRIVATE KEY", 48), "{file}");
        assert!(hex::encode(der.contents()).starts_with("302e020100300506032b657004220420"), "RFC 8410 §7");
        read_private_key(&folder.path().join(file)).unwrap();
    }
}

#[test]
fn an_authority_issues_for_keys_of_its_own_algorithm() {
    let folder = tempfile::tempdir().unwrap();
    run_cert_command(folder.path(), "claviger cert create-ca --out @/ca --algorithm p256").unwrap();
    run_cert_command(folder.path(), &format!("{ISSUE} --out @/app --kind service --name app")).unwrap();
    let pem = pem::parse(fs::read(folder.path().join("app.crt")).unwrap()).unwrap();
    let (_, certificate) = x509_parser::parse_x509_certificate(pem.contents()).unwrap();
    let oids =
        [&certificate.public_key().algorithm, &certificate.signature_algorithm].map(|of| of.algorithm.to_id_string());
    assert_eq!(
        oids,
        ["1.2.840.10045.2.1", "1.2.840.10045.4.3.2"],
        "id-ecPublicKey, ecdsa-with-SHA256 (RFC 5480, 5758)"
    );
    assert_eq!(read_private_key(&folder.path().join("app.key")).unwrap().algorithm(), &PKCS_ECDSA_P256_SHA256);
    let renewed =
        run_cert_command(folder.path(), &format!("{ISSUE} --out @/again --kind service --name app --key @/app.key"))
            .unwrap();
    run_cert_command(folder.path(), "claviger cert create-ca --out @/peers").unwrap();
    let other = run_cert_command(
        folder.path(),
        "claviger cert issue --ca @/peers --uri spiffe://d/claviger/node/1 --out @/n --key @/app.key",
    );
    assert!(other.unwrap_err().message.contains("differs from the CA's"));
    assert_eq!(renewed["public_key"], hex::encode(&*certificate.public_key().subject_public_key.data));
}

#[test]
fn caller_certificate_does_not_allow_server_auth() {
    let folder = temp_dir_with_ca();
    run_cert_command(folder.path(), &format!("{ISSUE} --out @/app --kind service --name app")).unwrap();
    let pem = pem::parse(fs::read(folder.path().join("app.crt")).unwrap()).unwrap();
    let (_, certificate) = x509_parser::parse_x509_certificate(pem.contents()).unwrap();
    let usage = certificate.extended_key_usage().unwrap().unwrap().value;
    assert!(usage.client_auth && !usage.server_auth);
}

#[test]
fn issue_with_an_existing_key_keeps_it_and_makes_another_serial_number() {
    let folder = temp_dir_with_ca();
    let first = run_cert_command(folder.path(), &format!("{ISSUE} --out @/a --kind node --name 1")).unwrap();
    let second =
        run_cert_command(folder.path(), &format!("{ISSUE} --out @/b --kind node --name 1 --key @/a.key")).unwrap();
    assert_eq!(first["key_hash"], second["key_hash"]);
    assert_ne!(first["serial"], second["serial"]);
    assert!(second["key_file"].is_null() && !folder.path().join("b.key").exists());
}

#[test]
fn refuses_to_overwrite_without_force() {
    let folder = temp_dir_with_ca();
    let before = fs::read(folder.path().join("ca/ca.key")).unwrap();
    let refused = run_cert_command(folder.path(), "claviger cert create-ca --out @/ca").unwrap_err();
    assert!(refused.message.contains("exists already") && refused.next.unwrap().contains("--force"));
    assert_eq!(fs::read(folder.path().join("ca/ca.key")).unwrap(), before);
    let issue = format!("{ISSUE} --out @/a --kind service --name a");
    run_cert_command(folder.path(), &issue).unwrap();
    let before = fs::read(folder.path().join("a.key")).unwrap();
    assert!(run_cert_command(folder.path(), &issue).is_err());
    assert_eq!(fs::read(folder.path().join("a.key")).unwrap(), before);
    run_cert_command(folder.path(), &format!("{issue} --force")).unwrap();
    assert_ne!(fs::read(folder.path().join("a.key")).unwrap(), before);
}

#[test]
fn refuses_identities_and_authorities_that_are_wrong() {
    let folder = temp_dir_with_ca();
    let issue_error = |tail: &str| {
        run_cert_command(folder.path(), &format!("claviger cert issue --ca @/ca --out @/x {tail}")).unwrap_err().message
    };
    assert!(issue_error("--domain d --kind node --name one").contains("number"));
    assert!(issue_error("--domain d --kind node --name 01").contains("number"));
    assert!(issue_error("--domain d --kind root --name x").contains("--kind"));
    assert!(issue_error("--uri https://example.org/x").contains("--uri"));
    assert!(issue_error("--domain d --kind node").contains("--name"));
    assert!(issue_error("--domain d --kind service --name x --days 101").contains("outlive"));
    assert!(!folder.path().join("x.crt").exists() && !folder.path().join("x.key").exists());
    run_cert_command(folder.path(), "claviger cert create-ca --out @/other").unwrap();
    fs::copy(folder.path().join("other/ca.key"), folder.path().join("ca/ca.key")).unwrap();
    assert!(issue_error("--domain d --kind service --name x").contains("is not the key of ca.crt"));
    fs::set_permissions(folder.path().join("ca/ca.key"), fs::Permissions::from_mode(0o644)).unwrap();
    assert!(issue_error("--domain d --kind service --name x").contains("other users can read"));
}

#[test]
fn authority_name_defaults_to_its_folder_name() {
    let folder = tempfile::tempdir().unwrap();
    let subject = |words: &str| run_cert_command(folder.path(), words).unwrap()["subject"].as_str().unwrap().to_owned();
    assert_eq!(subject("claviger cert create-ca --out @/pki/callers"), "CN=Claviger CA callers");
    assert_eq!(subject("claviger cert create-ca --out @/pki/peers"), "CN=Claviger CA peers");
    assert_eq!(subject("claviger cert create-ca --out @/other --name Payments"), "CN=Payments");
}

fn read_file(folder: &Path, name: &str) -> String {
    fs::read_to_string(folder.join(name)).unwrap()
}

#[test]
fn force_keeps_the_key_of_a_node_and_new_key_keeps_a_copy() {
    let folder = temp_dir_with_ca();
    let (folder, issue) = (folder.path(), format!("{ISSUE} --out @/peer --kind node --name 1"));
    let first = run_cert_command(folder, &issue).unwrap();
    let key = read_file(folder, "peer.key");
    assert!(
        run_cert_command(folder, &issue).unwrap_err().next.unwrap().starts_with("renew it with `claviger cert renew ")
    );
    let forced = run_cert_command(folder, &format!("{issue} --force")).unwrap();
    assert_eq!((&forced["key_hash"], &forced["key_file"]), (&first["key_hash"], &first["key_file"]));
    assert_ne!(forced["serial"], first["serial"]);

    run_cert_command(folder, "claviger cert create-ca --out @/callers --algorithm p256").unwrap();
    let wrong_authority =
        run_cert_command(folder, &format!("{issue} --force").replace("@/ca ", "@/callers ")).unwrap_err();
    assert!(wrong_authority.next.unwrap().contains("--new-key"));
    assert_eq!(read_file(folder, "peer.key"), key);

    for _ in 0..2 {
        assert_ne!(
            run_cert_command(folder, &format!("{issue} --force --new-key")).unwrap()["key_hash"],
            first["key_hash"]
        );
    }
    assert_eq!(read_file(folder, "peer.key.old-1"), key, "the second copy does not replace the first");
    assert_eq!(fs::metadata(folder.join("peer.key.old-2")).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn force_keeps_a_copy_when_it_overwrites_another_node_or_an_authority() {
    let folder = temp_dir_with_ca();
    let folder = folder.path();
    for (prefix, other) in [("a", "--kind node --name 2"), ("b", "--kind service --name app")] {
        run_cert_command(folder, &format!("{ISSUE} --out @/{prefix} --kind node --name 1")).unwrap();
        let key = read_file(folder, &format!("{prefix}.key"));
        run_cert_command(folder, &format!("{ISSUE} --out @/{prefix} {other} --force")).unwrap();
        assert_ne!(read_file(folder, &format!("{prefix}.key")), key, "two owners do not share a key");
        assert_eq!(read_file(folder, &format!("{prefix}.key.old-1")), key);
    }
    let before = [read_file(folder, "ca/ca.crt"), read_file(folder, "ca/ca.key")];
    run_cert_command(folder, "claviger cert create-ca --out @/ca --force").unwrap();
    assert_eq!([read_file(folder, "ca/ca.crt.old-1"), read_file(folder, "ca/ca.key.old-1")], before);
}

#[test]
fn renew_keeps_key_names_lifetime_and_the_rest_of_the_file() {
    let folder = temp_dir_with_ca();
    let folder = folder.path();
    let first =
        run_cert_command(folder, &format!("{ISSUE} --out @/n --kind node --name 1 --ip ::1 --dns n.test --days 30"))
            .unwrap();
    // Key and certificate in one file, as MongoDB wants them, saved on Windows.
    let key = format!("\u{feff}{}", read_file(folder, "n.key"));
    fs::write(folder.join("n.pem"), format!("{key}{}", read_file(folder, "n.crt").replace('\n', "\r\n"))).unwrap();
    fs::set_permissions(folder.join("n.pem"), fs::Permissions::from_mode(0o640)).unwrap();
    let renewed = run_cert_command(folder, "claviger cert renew @/n.pem --ca @/ca").unwrap();
    for same in ["key_hash", "uris", "hosts", "subject", "issuer"] {
        assert_eq!(renewed[same], first[same], "{same}");
    }
    assert_ne!(renewed["serial"], first["serial"]);
    let written = x509::read_certificates(&folder.join("n.pem")).unwrap().swap_remove(0);
    assert_eq!(
        (json!(written.serial), (written.not_after.0 - written.not_before.0) / 86_400_000),
        (renewed["serial"].clone(), 30)
    );
    assert!(read_file(folder, "n.pem").starts_with(&key));
    assert_eq!(fs::metadata(folder.join("n.pem")).unwrap().permissions().mode() & 0o777, 0o640);
}

#[test]
fn refuses_to_renew_what_the_authority_has_not_signed() {
    let folder = temp_dir_with_ca();
    let folder = folder.path();
    // The same name as ours: only the signature differs.
    run_cert_command(folder, "claviger cert create-ca --out @/other/ca").unwrap();
    run_cert_command(
        folder,
        "claviger cert issue --ca @/other/ca --out @/x --uri spiffe://example.org/claviger/operator/root",
    )
    .unwrap();
    let before = read_file(folder, "x.crt");
    for (words, expected) in [
        ("@/x.crt --ca @/ca", "was not signed by the CA"),
        ("@/x.crt --ca @/ca --old-ca @/x.crt", "was not signed by the CA"),
        ("@/x.key --ca @/ca", "holds no certificate"),
        ("@/ca/ca.crt --ca @/ca", "is the certificate of a CA"),
    ] {
        let refused = run_cert_command(folder, &format!("claviger cert renew {words}")).unwrap_err();
        assert!(refused.message.contains(expected), "{words}: {}", refused.message);
    }
    assert_eq!(read_file(folder, "x.crt"), before);
    run_cert_command(folder, "claviger cert renew @/x.crt --ca @/ca --old-ca @/other/ca").unwrap();
    run_cert_command(folder, "claviger cert renew @/x.crt --ca @/ca").expect("now it is ours");
}

#[test]
fn renew_restores_default_lifetime_if_the_authority_had_shortened_it() {
    let folder = temp_dir_with_ca();
    let folder = folder.path();
    run_cert_command(folder, "claviger cert create-ca --out @/old --days 5").unwrap();
    run_cert_command(
        folder,
        "claviger cert issue --ca @/old --out @/x --uri spiffe://example.org/claviger/service/app",
    )
    .unwrap();
    run_cert_command(folder, "claviger cert renew @/x.crt --ca @/ca --old-ca @/old").unwrap();
    let renewed = x509::read_certificates(&folder.join("x.crt")).unwrap().swap_remove(0);
    assert_eq!((renewed.not_after.0 - renewed.not_before.0) / 86_400_000, 90);
}
