//! Errors as people and scripts read them.

use crate::home::{Home, code, err, out};
use crate::stories::unavailable;
use claviger_client::v1::SealState;
use claviger_fake_node::always;
use serde_json::Value;
use std::process::Output;
use tonic::Status;

#[test]
fn with_json_an_error_is_one_value_on_the_standard_error() {
    let home = Home::new();
    let sealed = home.node(1, SealState::Sealed, always(|| Err(unavailable("sealed"))));
    let denies = home.node(2, SealState::Open, always(|| Err(Status::permission_denied("denied: no"))));
    let told = |ended: Output| {
        assert_eq!(out(&ended), "", "scripts take the standard output for the result");
        let error: Value = serde_json::from_str(&err(&ended)).unwrap_or_else(|_| panic!("{}", err(&ended)));
        assert!(error["error"]["message"].is_string(), "{error}");
        format!("{} {}", code(&ended), error["error"]["reason"].as_str().unwrap())
    };
    let rotate = ["key", "rotate", "k", "--output", "json"];
    assert_eq!(told(home.run(&[&sealed], &rotate)), "2 sealed");
    assert_eq!(told(home.run(&[&denies], &rotate)), "1 denied");
    assert_eq!(told(home.run(&[], &rotate)), "1 config");
    assert_eq!(told(home.run(&[], &["cert", "show", "absent", "--output", "json"])), "1 failed");
    assert_eq!(told(home.run(&[], &["key", "turn", "--output=json"])), "1 usage");
    assert_eq!(told(home.bare(&["key", "rotate"]).env("CLAVIGER_OUTPUT", "json").output().unwrap()), "1 usage");
}

#[test]
fn one_sealed_node_is_not_called_the_cluster() {
    let home = Home::new();
    let sealed = home.node(1, SealState::Sealed, always(|| Err(unavailable("sealed"))));
    let gone = home.node(2, SealState::Open, always(|| Ok(1))).address;
    let ended = home.run(&[], &["key", "rotate", "k", "--addr", &format!("{},{gone}", sealed.address)]);
    let wanted = format!("claviger: the node at {} is sealed, and no other could answer: {gone} (", sealed.address);
    assert!(code(&ended) == 2 && err(&ended).starts_with(&wanted), "{}", err(&ended));
}

#[test]
fn a_file_in_place_of_a_key_hash_gets_the_command_for_it() {
    let home = Home::new();
    for verb in ["deny", "allow"] {
        let told = err(&home.run(&[], &["role", verb, "caller.crt"]));
        assert!(told.contains(&format!("`claviger role {verb} --file caller.crt`")), "{told}");
    }
}
