//! Requests that do not reach a handler.

use super::*;
use tonic::codegen::{Service as _, http};
use tonic_types::StatusExt;

impl TestNode {
    /// The status of a GetKey request with the body `message`, which begins with gRPC's prefix of five bytes.
    async fn send_raw_get_key(&self, message: &str) -> Status {
        let request = http::Request::post("/claviger.v1.Keys/GetKey").header("content-type", "application/grpc");
        let mut request = request.body(message.to_owned()).unwrap();
        request.extensions_mut().insert(ClientConnection::from_certificate(Some(&self.app.der)));
        let answer = self.node.routes().call(request).await.unwrap();
        Status::from_header_map(answer.headers()).expect("it is refused")
    }
}

#[test]
fn refuses_malformed_request_with_reason_and_audit_record() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let from = test_node.node.next_audit_record_number();
        // A field that ends before its length, and a prefix that announces one byte more than 4 MiB.
        for (message, expected, reason) in [
            ("\0\0\0\0\u{1}\n", "send a message that matches the .proto files of claviger.v1", "bad_request"),
            ("\0\0@\0\u{1}", "the request is too long; the limit is 4 MiB", "too_long"),
        ] {
            let refused = test_node.send_raw_get_key(message).await;
            assert!(
                refused.code() == tonic::Code::InvalidArgument && refused.message().ends_with(expected),
                "{refused}"
            );
            assert_eq!(refused.get_details_error_info().unwrap().reason, reason);
            let counted = format!("claviger_requests_total{{operation=\"GetKey\",outcome=\"{reason}\"}} 1\n");
            assert!(test_node.node.metrics_text().contains(&counted), "{counted}");
        }
        assert_eq!(
            test_node.audit_record_summaries_from(from),
            ["1 GetKey of 0 bad_request", "1 GetKey of 0 too_long"]
        );
        let req = v1::GetKeyRequest { name: full_key_name("a"), ..Default::default() };
        KeysClient::new(test_node.node.routes()).get_key(test_node.app.request(req)).await.unwrap();
    });
}
