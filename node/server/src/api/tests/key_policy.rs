//! What the schedule does with keys that are older than a rule.

use super::algorithms::call;
use super::*;
use crate::test_cluster::slow_heartbeats;
use claviger_core::algorithm::Algorithm;

const PERIOD: Duration = Duration::from_secs(600);

#[test]
fn a_rule_rotates_an_old_aes_key_and_leaves_an_hmac_key_alone() {
    run_with_paused_clock(async {
        let period_min = Duration::from_secs(10);
        let configure = |config| NodeConfig { period_min, timings: slow_heartbeats(), ..config };
        let node = TestNode::start_with_all_crypto_rights_and_config(configure).await;
        node.create_key("old").await;
        node.create_key_with_algorithm("mac", Algorithm::HmacSha256).await;
        let ciphertext = node.encrypt("old", b"text").await.ciphertext;

        runtime::sleep(3 * PERIOD).await;
        assert_eq!(node.get_key("old").await.primary_version, 1, "no rule is set yet");

        let request =
            claviger_proto::message!(v1::UpdateKeyPolicyRequest { max_rotation_period: PERIOD.try_into().ok() });
        KeysClient::new(node.node.routes()).update_key_policy(node.admin.request(request)).await.unwrap();
        runtime::sleep(3 * period_min).await;
        assert_eq!(node.get_key("old").await.primary_version, 2);

        runtime::sleep(PERIOD).await;
        assert_eq!(node.get_key("old").await.primary_version, 3);
        assert_eq!(node.get_key("mac").await.primary_version, 1);
        assert!(
            call!(node.app, CryptoClient.decrypt(DecryptRequest { name: full_key_name("old"), ciphertext })).is_ok()
        );
    });
}
