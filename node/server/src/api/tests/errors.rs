//! Tests the messages of errors, and that reflection describes their details.

use super::*;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;

#[test]
fn a_denial_names_the_missing_right_whether_or_not_the_key_exists() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let (app, admin) = (&test_node.app, &test_node.admin);
        let denial_message = async |who: &TestPerson, name: &str| {
            let denied = test_node.crypto_client().encrypt(who.request(encrypt_request(name, b"m"))).await.unwrap_err();
            denied.message().replace(&who.identity.to_string(), "WHO").replace(&full_key_name(name), "KEY")
        };
        let wanted = "denied: WHO may not call Encrypt for KEY: that needs the right `encrypt` to the key";
        assert_eq!([denial_message(app, "secret").await, denial_message(app, "nowhere").await], [wanted; 2]);
        assert_eq!(denial_message(admin, "a").await, format!("{wanted}, and an administrator cannot use keys"));

        let roles =
            RolesClient::new(test_node.node.routes()).list_roles(app.request(v1::ListRolesRequest::default())).await;
        let denied = format_status(&roles.unwrap_err());
        assert!(denied.ends_with("ListRoles: that needs the role `administrator` or `auditor`"), "{denied}");

        let batch = v1::BatchEncryptRequest { requests: vec![encrypt_request("secret", b"m")], read: None };
        let mut results =
            test_node.crypto_client().batch_encrypt(app.request(batch)).await.unwrap().into_inner().results;
        let Some(v1::batch_encrypt_result::Outcome::Error(item)) = results.remove(0).outcome else { panic!("allowed") };
        assert_eq!(item.message, "denied: this item needs the right `encrypt` to the key");
    });
}

#[test]
fn reflection_describes_the_details_of_errors() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys_and_config(|mut config| {
            config.reflection = true;
            config
        })
        .await;
        for symbol in ["google.rpc.ErrorInfo", "google.rpc.BadRequest", "grpc.health.v1.Health"] {
            let message_request = Some(MessageRequest::FileContainingSymbol(symbol.into()));
            let requests =
                futures_util::stream::iter([ServerReflectionRequest { host: String::new(), message_request }]);
            let answers = ServerReflectionClient::new(test_node.node.routes()).server_reflection_info(requests).await;
            let answer = answers.unwrap().into_inner().message().await;
            assert!(matches!(answer, Ok(Some(_))), "{symbol}: {answer:?}");
        }
    });
}
