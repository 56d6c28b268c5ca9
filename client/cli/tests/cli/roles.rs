//! `claviger role`, `whoami` and `--tenant` where no real node is needed, and at nodes that do not know grants yet.

use crate::commands::unavailable_status;
use crate::home::{CallerHome, exit_code, stderr_text, stdout_text};
use claviger_client::v1::SealState;
use claviger_fake_node::pod::{PKCS_ECDSA_P256_SHA256, POD_URI};
use claviger_fake_node::{FakeNode, Script, constant_script};
use std::process::Output;
use std::sync::Arc;
use tonic::Status;

const APP: &str = "spiffe://example.org/claviger/service/app";

fn run_line(home: &CallerHome, nodes: &[&FakeNode], line: &str) -> Output {
    home.run_cli(nodes, &line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn assert_fails_with(output: &Output, expected: &str) {
    assert!(exit_code(output) == 1 && stderr_text(output).contains(expected), "{}", stderr_text(output));
}

#[test]
fn below_level_7_role_uses_the_old_calls_and_refuses_new_rights_with_the_cause() {
    let not_upgraded: Script = Arc::new(|call, _| match call.rpc {
        "GetCaller" => Err(Status::failed_precondition("refused: this needs a higher feature level")),
        _ => Ok(5),
    });
    for script in [constant_script(|| Ok(5)), not_upgraded] {
        let home = CallerHome::new();
        let node = home.start_fake_node(1, SealState::Open, script);
        let sealed = home.start_fake_node(2, SealState::Sealed, constant_script(|| Err(unavailable_status("sealed"))));
        let run = |line: &str| run_line(&home, &[&node, &sealed], line);
        for line in [
            format!("role grant {APP} k=reencrypt"),
            format!("role grant {APP} k=manage *=administer"),
            format!("role set {APP} --grant orders-*=encrypt"),
            format!("role delete {APP} --tenant shop"),
            format!("role grant {POD_URI} k=encrypt"),
            "role get spiffe://example.org/ns/shop/*".to_owned(),
        ] {
            assert_fails_with(&run(&line), "needs feature level 7");
        }
        let granted = run(&format!("role grant {APP} k=encrypt"));
        assert!(stdout_text(&granted).contains("auditor key_user  tenants/default/keys/k=encrypt"), "{granted:?}");
        assert_eq!((node.count_calls("SetRole"), node.count_calls("AddGrants")), (1, 0));
        assert!(stdout_text(&run("whoami")).ends_with("roles        auditor\nrights       none\n"));
    }
}

#[test]
fn whoami_shows_the_certificate_at_a_sealed_node_and_without_a_node() {
    let home = CallerHome::new();
    let script: Script =
        Arc::new(|call, _| if call.rpc == "GetSealStatus" { Ok(0) } else { Err(unavailable_status("sealed")) });
    let sealed = home.start_fake_node(1, SealState::Sealed, script);
    for (nodes, expected) in [(&[&sealed][..], "is sealed"), (&[], "no node address is set")] {
        let shown = run_line(&home, nodes, "whoami");
        assert!(exit_code(&shown) == 0 && stdout_text(&shown).contains(APP), "{shown:?}");
        assert!(stdout_text(&shown).contains(expected), "{shown:?}");
    }
}

#[test]
fn refuses_rights_that_cannot_exist_before_it_asks_a_node() {
    let home = CallerHome::new();
    for (line, expected) in [
        // The words that a shell makes of `*`.
        (format!("role grant {APP} ca.crt caller.crt"), "put it in quotes"),
        ("role grant ca.crt caller.crt k=encrypt".to_owned(), "put it in quotes"),
        (format!("role set {APP} --grant ca.crt caller.crt"), "put it in quotes"),
        (format!("role grant {POD_URI} auditor"), "hold only rights to keys and objects"),
        (
            format!("role grant {POD_URI} k=encrypt tenants/hr/keys/*=administer"),
            "hold only rights to keys and objects",
        ),
        (format!("role grant {APP} administrator *=administer"), "cannot also have"),
        ("role grant spiffe://example.org/ns/sh* k=encrypt".to_owned(), "the identity: "),
        ("role grant spiffe://example.org/clavger/operator/olga auditor".to_owned(), "did you mean /claviger/?"),
        (format!("role grant {APP} k=encrypt --tenant Shop"), "--tenant: "),
        (format!("role grant {APP} administrator --tenant shop"), "applies to the whole cluster"),
        (format!("role grant {APP} auditor k=encrypt *=administer"), "cannot also have the right encrypt"),
        ("operator seal --all --tenant shop".to_owned(), "cannot be limited to a tenant"),
    ] {
        assert_fails_with(&run_line(&home, &[], &line), expected);
    }
}

#[test]
fn tenant_comes_from_the_option_then_the_variable_then_the_file() {
    let home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    std::fs::write(home.path("config"), "tenant = \"file\"").unwrap();
    for (line, variable, tenant) in [
        ("key rotate k", "", "file"),
        ("key rotate k", "variable", "variable"),
        ("key rotate k --tenant option", "variable", "option"),
        ("--tenant tenants/option key rotate k", "variable", "option"),
    ] {
        let mut command = home.cli_command_for_nodes(&[&node], &line.split(' ').collect::<Vec<_>>());
        let output = command.env("CLAVIGER_TENANT", variable).env("CLAVIGER_CONFIG", "config").output().unwrap();
        assert!(stdout_text(&output).contains(&format!("tenants/{tenant}/keys/k ")), "{line}: {output:?}");
    }
    assert_fails_with(&run_line(&home, &[&node], "tenant set shop --tenant hr --keys 1"), "two tenants are named");
}

#[test]
fn certificate_of_a_pod_causes_warnings_only_when_it_is_overdue_or_denied() {
    let mut home = CallerHome::new();
    let node = home.start_fake_node(1, SealState::Open, constant_script(|| Ok(1)));
    home.caller = home.pki.update_pod_volume(&PKCS_ECDSA_P256_SHA256, 40);
    for line in ["whoami", "cert show tls.crt"] {
        let shown = run_line(&home, &[&node], line);
        assert!(stdout_text(&shown).contains(POD_URI) && shown.stderr.is_empty(), "{shown:?}");
    }
    let denied = run_line(&home, &[&node], "role deny --file tls.crt");
    assert!(exit_code(&denied) == 0 && stderr_text(&denied).contains("the new key is not denied"), "{denied:?}");
    assert_eq!(stderr_text(&run_line(&home, &[&node], "role deny --file caller.crt")), "");
    home.pki.update_pod_volume(&PKCS_ECDSA_P256_SHA256, 51);
    assert!(stderr_text(&run_line(&home, &[&node], "whoami")).contains("its issuer should have renewed it"));

    for line in ["cert create-ca --out pki", &format!("cert issue --ca pki --out api --uri {POD_URI}")] {
        assert_eq!(exit_code(&run_line(&home, &[], line)), 0, "{line}");
    }
    assert!(stdout_text(&run_line(&home, &[], "cert renew api.crt --ca pki")).contains(POD_URI));
    assert_fails_with(&run_line(&home, &[], "cert renew tls.crt --ca pki"), "is renewed by that issuer");
}
