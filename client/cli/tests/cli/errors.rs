//! Errors as people and scripts read them.

use crate::commands::unavailable_status;
use crate::home::{CallerHome, exit_code, stderr_text, stdout_text};
use claviger_client::v1::SealState;
use claviger_fake_node::constant_script;
use serde_json::Value;
use std::process::Output;
use tonic::Status;

#[test]
fn with_json_an_error_is_one_value_on_the_standard_error() {
    let home = CallerHome::new();
    let sealed = home.start_fake_node(1, SealState::Sealed, constant_script(|| Err(unavailable_status("sealed"))));
    let denies =
        home.start_fake_node(2, SealState::Open, constant_script(|| Err(Status::permission_denied("denied: no"))));
    let code_and_reason = |ended: Output| {
        assert_eq!(stdout_text(&ended), "", "scripts take the standard output for the result");
        let error: Value =
            serde_json::from_str(&stderr_text(&ended)).unwrap_or_else(|_| panic!("{}", stderr_text(&ended)));
        assert!(error["error"]["message"].is_string(), "{error}");
        format!("{} {}", exit_code(&ended), error["error"]["reason"].as_str().unwrap())
    };
    let rotate = ["key", "rotate", "k", "--output", "json"];
    assert_eq!(code_and_reason(home.run_cli(&[&sealed], &rotate)), "2 sealed");
    assert_eq!(code_and_reason(home.run_cli(&[&denies], &rotate)), "1 denied");
    assert_eq!(code_and_reason(home.run_cli(&[], &rotate)), "1 config");
    assert_eq!(code_and_reason(home.run_cli(&[], &["cert", "show", "absent", "--output", "json"])), "1 failed");
    assert_eq!(code_and_reason(home.run_cli(&[], &["key", "turn", "--output=json"])), "1 usage");
    assert_eq!(
        code_and_reason(
            home.cli_command_with_empty_env(&["key", "rotate"]).env("CLAVIGER_OUTPUT", "json").output().unwrap()
        ),
        "1 usage"
    );
}

#[test]
fn sealed_error_names_the_sealed_node_and_the_unreachable_ones() {
    let home = CallerHome::new();
    let sealed = home.start_fake_node(1, SealState::Sealed, constant_script(|| Err(unavailable_status("sealed"))));
    let gone = home.start_fake_node(2, SealState::Open, constant_script(|| Ok(1))).address;
    let ended = home.run_cli(&[], &["key", "rotate", "k", "--addr", &format!("{},{gone}", sealed.address)]);
    let wanted = format!("claviger: the node at {} is sealed, and no other could answer: {gone} (", sealed.address);
    assert!(exit_code(&ended) == 2 && stderr_text(&ended).starts_with(&wanted), "{}", stderr_text(&ended));
}

#[test]
fn file_name_given_as_key_hash_suggests_the_file_option() {
    let home = CallerHome::new();
    for verb in ["deny", "allow"] {
        let stderr = stderr_text(&home.run_cli(&[], &["role", verb, "caller.crt"]));
        assert!(stderr.contains(&format!("`claviger role {verb} --file caller.crt`")), "{stderr}");
        let stderr = stderr_text(&home.run_cli(&[], &["role", verb, "claviger_CLAVMFRGGZDFMZTWQ2LK_hidden"]));
        assert!(stderr.contains("not a whole token") && !stderr.contains("hidden"), "{stderr}");
    }
}
