//! States of versions, rotation by schedule, destruction, last use, and the policies of tenants.

use super::algorithms::{call, keys_doc_table_row, ok_or_bad_field_or_reason, proto_duration_of_days};
use super::*;
use crate::test_cluster::slow_heartbeats;
use claviger_core::feature_level::FeatureLevel;

const PERIOD: Duration = Duration::from_secs(60);

/// Starts a node that accepts short periods, and looks for keys that are due every ten seconds.
async fn node_with_short_periods() -> TestNode {
    let period_min = Duration::from_secs(10);
    TestNode::start_open_with_keys_and_config(|config| NodeConfig { period_min, timings: slow_heartbeats(), ..config })
        .await
}

impl TestNode {
    pub(super) async fn get_key(&self, name: &str) -> v1::Key {
        call!(self.admin, KeysClient.get_key(GetKeyRequest { name: full_key_name(name) })).unwrap().key.unwrap()
    }

    /// Changes version 1 of the key `absent`.
    async fn apply_verb_to_first_version(&self, verb: &str) -> String {
        let name = full_key_name("absent");
        match verb {
            "enable" => ok_or_bad_field_or_reason(&call!(
                self.admin,
                KeysClient.enable_key_version(EnableKeyVersionRequest { name, version: 1 })
            )),
            "disable" => ok_or_bad_field_or_reason(&call!(
                self.admin,
                KeysClient.disable_key_version(DisableKeyVersionRequest { name, version: 1 })
            )),
            "destroy" => ok_or_bad_field_or_reason(&call!(
                self.admin,
                KeysClient.destroy_key_version(DestroyKeyVersionRequest { name, version: 1 })
            )),
            _ => ok_or_bad_field_or_reason(&call!(
                self.admin,
                KeysClient.restore_key_version(RestoreKeyVersionRequest { name, version: 1 })
            )),
        }
    }

    async fn first_version_state(&self) -> String {
        self.get_key("absent").await.versions[0].state().as_str_name().replace("KEY_VERSION_STATE_", "").to_lowercase()
    }

    pub(super) async fn create_key_outcome(&self, name: &str, template: v1::CreateKeyRequest) -> String {
        ok_or_bad_field_or_reason(
            &KeysClient::new(self.node.routes())
                .create_key(self.admin.request(v1::CreateKeyRequest { name: full_key_name(name), ..template }))
                .await,
        )
    }
}

fn request_with_destroy_delay(wait: Option<prost_types::Duration>) -> v1::CreateKeyRequest {
    v1::CreateKeyRequest { destroy_scheduled_duration: wait, ..Default::default() }
}

pub(super) fn request_with_rotation_period(period: Option<prost_types::Duration>) -> v1::CreateKeyRequest {
    v1::CreateKeyRequest { rotation_period: period, ..Default::default() }
}

#[test]
fn key_version_state_transitions_match_the_table_in_the_docs() {
    for (state, reached_by, seconds) in [
        ("enabled", "enable", 0),
        ("disabled", "disable", 0),
        ("destroy_scheduled", "destroy", 59),
        ("destroyed", "destroy", 71),
    ] {
        for (verb, after) in
            ["enable", "disable", "destroy", "restore"].into_iter().zip(&keys_doc_table_row(state)[2..])
        {
            run_with_paused_clock(async {
                let node = node_with_short_periods().await;
                assert_eq!(
                    node.create_key_outcome("absent", request_with_destroy_delay(PERIOD.try_into().ok())).await,
                    "ok"
                );
                let sealed = node.encrypt("absent", b"text").await.ciphertext;
                node.rotate_key("absent").await;
                assert_eq!(node.apply_verb_to_first_version(reached_by).await, "ok");
                runtime::sleep(Duration::from_secs(seconds)).await;
                assert_eq!(node.first_version_state().await, state);
                let opened = node.crypto_client().decrypt(node.app.request(decrypt_request("absent", &sealed))).await;
                assert_eq!(
                    ok_or_bad_field_or_reason(&opened),
                    if keys_doc_table_row(state)[1] == "yes" { "ok" } else { state }
                );
                let (done, expected) = (
                    node.apply_verb_to_first_version(verb).await == "ok",
                    if *after == "refused" { state } else { after },
                );
                assert_eq!(
                    (done, node.first_version_state().await.as_str()),
                    (*after != "refused", expected),
                    "{verb} when {state}"
                );
                runtime::sleep(2 * PERIOD).await;
                assert_eq!(node.first_version_state().await, expected.replace("destroy_scheduled", "destroyed"));
            });
        }
    }
}

#[test]
fn refuses_to_destroy_by_mistake() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        node.create_key("absent").await;
        let destroy = async |version, all| {
            ok_or_bad_field_or_reason(&call!(
                node.admin,
                KeysClient.destroy_key_version(DestroyKeyVersionRequest {
                    name: full_key_name("absent"),
                    version,
                    all_versions: all
                })
            ))
        };
        let protect = async |on| {
            ok_or_bad_field_or_reason(&call!(
                node.admin,
                KeysClient.update_key(UpdateKeyRequest { name: full_key_name("absent"), deletion_protected: Some(on) })
            ))
        };
        for (version, all, expected) in
            [(0, false, "version"), (1, true, "version"), (1, false, "bad_request"), (2, false, "bad_version")]
        {
            assert_eq!(destroy(version, all).await, expected);
        }
        assert_eq!(
            [protect(true).await, destroy(0, true).await, node.first_version_state().await],
            ["ok", "protected", "enabled"]
        );
        assert_eq!([protect(false).await, destroy(0, true).await, protect(true).await], ["ok", "ok", "bad_request"]);
        node.rotate_key("absent").await;
        assert_eq!(node.encrypt("absent", b"").await.version, 2);
    });
}

#[test]
fn a_key_is_rotated_once_for_all_periods_that_it_has_missed() {
    run_with_paused_clock(async {
        let node = node_with_short_periods().await;
        assert_eq!(node.create_key_outcome("k", request_with_rotation_period(PERIOD.try_into().ok())).await, "ok");
        let after = async |seconds| {
            runtime::sleep(Duration::from_secs(seconds)).await;
            node.get_key("k").await.primary_version
        };
        assert_eq!([after(59).await, after(12).await], [1, 2]);
        node.disable_key("k").await;
        assert_eq!(after(600).await, 2);
        node.enable_key("k").await;
        assert_eq!([after(11).await, after(48).await], [3, 3]);
        assert_eq!(
            node.audit_record_summaries_from(0).iter().filter(|record| *record == "1 RotateKey of 1 ok").count(),
            2
        );
    });
}

#[test]
fn last_use_is_stored_for_the_version_that_was_used_and_changes_no_key() {
    run_with_paused_clock(async {
        let node = TestNode::start_with_all_crypto_rights().await;
        node.rotate_key("a").await;
        let before = node.get_key("a").await.revision;
        node.encrypt("a", b"x").await;
        runtime::sleep(Duration::from_secs(2)).await;
        let key = node.get_key("a").await;
        let today = key.create_time.unwrap().seconds / 86_400 * 86_400;
        let used: Vec<_> = key.versions.iter().map(|version| Some(version.last_use_time?.seconds)).collect();
        assert_eq!((used, key.revision), (vec![None, Some(today)], before));
    });
}

#[test]
fn tenant_policy_sets_defaults_and_limits_for_keys() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        let set = async |keys_max| {
            let req = v1::UpdateTenantRequest {
                name: "tenants/acme".into(),
                rotation_period: proto_duration_of_days(90),
                destroy_scheduled_duration: proto_duration_of_days(45),
                keys_max: Some(keys_max),
                ..Default::default()
            };
            ok_or_bad_field_or_reason(&KeysClient::new(node.node.routes()).update_tenant(node.admin.request(req)).await)
        };
        assert_eq!([set(2).await, set(100_001).await, set(6).await], ["keys_max", "keys_max", "ok"]);
        for period in [proto_duration_of_days(-1), PERIOD.try_into().ok(), proto_duration_of_days(40_000)] {
            assert_eq!(node.create_key_outcome("k", request_with_rotation_period(period)).await, "rotation_period");
        }
        for wait in [proto_duration_of_days(0), proto_duration_of_days(44)] {
            assert_eq!(
                node.create_key_outcome("k", request_with_destroy_delay(wait)).await,
                "destroy_scheduled_duration"
            );
        }
        for (name, requested, period) in
            [("usual", None, proto_duration_of_days(90)), ("never", proto_duration_of_days(0), None)]
        {
            assert_eq!(node.create_key_outcome(name, request_with_rotation_period(requested)).await, "ok");
            let key = node.get_key(name).await;
            assert_eq!((key.rotation_period, key.destroy_scheduled_duration), (period, proto_duration_of_days(45)));
        }
        let mut at_once = futures_util::future::join_all(
            ["x", "y", "z"].map(|name| node.create_key_outcome(name, request_with_rotation_period(None))),
        )
        .await;
        at_once.sort();
        assert_eq!(at_once, ["ok", "too_many", "too_many"]);

        let older = call!(
            node.admin,
            KeysClient.destroy_key_version(DestroyKeyVersionRequest { name: full_key_name("a"), all_versions: true })
        );
        let version = older.unwrap().key.unwrap().versions[0];
        assert_eq!((version.destroy_time.unwrap().seconds - version.create_time.unwrap().seconds) / 86_400, 45);
    });
}

#[test]
fn refuses_new_formats_while_a_member_cannot_read_them() {
    run_with_paused_clock(async {
        let node =
            TestNode::start_open_with_keys_and_config(|config| NodeConfig { feature_level: FeatureLevel(3), ..config })
                .await;
        node.create_key("absent").await;
        let signs = v1::CreateKeyRequest { algorithm: v1::Algorithm::EcSignEd25519.into(), ..Default::default() };
        let outcomes = [
            node.create_key_outcome("k", signs).await,
            node.create_key_outcome("k", request_with_rotation_period(proto_duration_of_days(1))).await,
            node.apply_verb_to_first_version("disable").await,
        ];
        assert_eq!(outcomes, ["bad_request"; 3]);
        let mut recorded = node.node.audit_records_from(0).into_iter().filter_map(|record| record.operation);
        assert!(recorded.all(|operation| operation.feature_level() <= FeatureLevel(3)));
    });
}

#[test]
fn a_change_whose_caller_hangs_up_is_recorded_with_its_outcome() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        node.create_key("k").await;
        let mut unanswered_rotations = 0;
        // The caller hangs up after 1, 2, 3, ... turns of the runtime, until the response arrives first.
        for turns in 1.. {
            let before = node.get_key("k").await.primary_version;
            let hang_up = async {
                for _ in 0..turns {
                    runtime::yield_now().await;
                }
            };
            let answered = tokio::select! {
                biased;
                () = node.rotate_key("k") => true,
                () = hang_up => false,
            };
            runtime::sleep(Duration::from_secs(1)).await;
            let after = node.get_key("k").await.primary_version;
            let recorded =
                node.audit_record_summaries_from(0).iter().filter(|record| *record == "1 RotateKey of 1 ok").count();
            assert_eq!(recorded, after as usize - 1, "after {turns} turns");
            unanswered_rotations += u32::from(!answered && after > before);
            if answered || turns == 100 {
                break;
            }
        }
        assert!(unanswered_rotations > 0);
    });
}

#[test]
fn refuses_rotation_by_key_manager_if_primary_is_disabled_or_being_destroyed() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        node.replace_app_rights_with_grant(v1::KeyGrant {
            key: full_key_name("*"),
            manage: true,
            ..Default::default()
        })
        .await;
        node.create_key("absent").await;
        let rotate = async || {
            ok_or_bad_field_or_reason(&call!(
                node.app,
                KeysClient.rotate_key(RotateKeyRequest { name: full_key_name("absent") })
            ))
        };
        assert_eq!([node.apply_verb_to_first_version("disable").await, rotate().await], ["ok", "bad_request"]);
        call!(
            node.admin,
            KeysClient
                .destroy_key_version(DestroyKeyVersionRequest { name: full_key_name("absent"), all_versions: true })
        )
        .unwrap();
        assert_eq!((rotate().await.as_str(), node.get_key("absent").await.versions.len()), ("bad_request", 1));
        node.rotate_key("absent").await;
        assert_eq!(rotate().await, "ok");
    });
}
