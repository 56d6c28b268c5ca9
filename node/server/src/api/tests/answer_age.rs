//! Answers whose read index round took almost as long as an answer may be old, as happens on slow disks.

use super::*;
use crate::service::{EncryptRequest, ReadOptions};
use claviger_core::keys::ciphertext::EncryptionContext;
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;

#[test]
fn answer_that_would_expire_during_its_audit_record_is_computed_again() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let service = test_node.node.service();
        let ctx = service.begin_request_for_certificate(Some(&test_node.app.der), Operation::Encrypt);
        let request = EncryptRequest {
            name: full_key_name("a").parse().unwrap(),
            version: 0,
            plaintext: SecretBytes::from_vec(b"slow".to_vec()),
            context: EncryptionContext::empty(),
            read: ReadOptions::default(),
        };

        let mut encryption = Box::pin(service.encrypt(&ctx, request));
        assert!(futures_util::poll!(&mut encryption).is_pending());
        runtime::sleep(Duration::from_millis(1_995)).await;
        let answer = encryption.await;

        runtime::sleep(Duration::from_millis(20)).await;
        assert_eq!(ctx.audit_answer(answer).await.into_inner().err(), None);
    });
}
