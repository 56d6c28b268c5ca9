//! States of versions, rotation by schedule, destruction, last use, and the policies of tenants.

use super::algorithms::{call, days, outcome, row};
use super::*;
use claviger_core::feature_level::FeatureLevel;

const PERIOD: Duration = Duration::from_secs(60);

/// Starts a node that accepts short periods, and looks for keys that are due every ten seconds.
async fn hurried() -> TestNode {
    TestNode::found_with(|config| NodeConfig { period_min: Duration::from_secs(10), ..config }).await
}

impl TestNode {
    pub(super) async fn get(&self, name: &str) -> v1::Key {
        call!(self.admin, KeysClient.get_key(GetKeyRequest { name: key(name) })).unwrap().key.unwrap()
    }

    /// Changes version 1 of the key `absent`.
    async fn change(&self, verb: &str) -> String {
        let name = key("absent");
        match verb {
            "enable" => outcome(&call!(
                self.admin,
                KeysClient.enable_key_version(EnableKeyVersionRequest { name: name, version: 1 })
            )),
            "disable" => outcome(&call!(
                self.admin,
                KeysClient.disable_key_version(DisableKeyVersionRequest { name: name, version: 1 })
            )),
            "destroy" => outcome(&call!(
                self.admin,
                KeysClient.destroy_key_version(DestroyKeyVersionRequest { name: name, version: 1 })
            )),
            _ => outcome(&call!(
                self.admin,
                KeysClient.restore_key_version(RestoreKeyVersionRequest { name: name, version: 1 })
            )),
        }
    }

    async fn state(&self) -> String {
        self.get("absent").await.versions[0].state().as_str_name().replace("KEY_VERSION_STATE_", "").to_lowercase()
    }

    pub(super) async fn try_create(&self, name: &str, with: v1::CreateKeyRequest) -> String {
        outcome(
            &KeysClient::new(self.node.routes())
                .create_key(self.admin.asks(v1::CreateKeyRequest { name: key(name), ..with }))
                .await,
        )
    }
}

fn waiting(wait: Option<prost_types::Duration>) -> v1::CreateKeyRequest {
    v1::CreateKeyRequest { destroy_scheduled_duration: wait, ..Default::default() }
}

pub(super) fn rotating(period: Option<prost_types::Duration>) -> v1::CreateKeyRequest {
    v1::CreateKeyRequest { rotation_period: period, ..Default::default() }
}

#[test]
fn each_state_does_what_the_manual_says() {
    for (state, reached_by, seconds) in [
        ("enabled", "enable", 0),
        ("disabled", "disable", 0),
        ("destroy_scheduled", "destroy", 59),
        ("destroyed", "destroy", 71),
    ] {
        for (verb, after) in ["enable", "disable", "destroy", "restore"].into_iter().zip(&row(state)[2..]) {
            simulate(async {
                let node = hurried().await;
                assert_eq!(node.try_create("absent", waiting(PERIOD.try_into().ok())).await, "ok");
                let sealed = node.encrypt("absent", b"text").await.ciphertext;
                node.rotate("absent").await;
                assert_eq!(node.change(reached_by).await, "ok");
                runtime::sleep(Duration::from_secs(seconds)).await;
                assert_eq!(node.state().await, state);
                let opened = node.crypto().decrypt(node.app.asks(decrypt("absent", &sealed))).await;
                assert_eq!(outcome(&opened), if row(state)[1] == "yes" { "ok" } else { state });
                let (done, expected) =
                    (node.change(verb).await == "ok", if *after == "refused" { state } else { after });
                assert_eq!((done, node.state().await.as_str()), (*after != "refused", expected), "{verb} when {state}");
                runtime::sleep(2 * PERIOD).await;
                assert_eq!(node.state().await, expected.replace("destroy_scheduled", "destroyed"));
            });
        }
    }
}

#[test]
fn refuses_to_destroy_by_mistake() {
    simulate(async {
        let node = TestNode::found().await;
        node.create("absent").await;
        let destroy = async |version, all| {
            outcome(&call!(
                node.admin,
                KeysClient.destroy_key_version(DestroyKeyVersionRequest {
                    name: key("absent"),
                    version: version,
                    all_versions: all
                })
            ))
        };
        let protect = async |on| {
            outcome(&call!(
                node.admin,
                KeysClient.update_key(UpdateKeyRequest { name: key("absent"), deletion_protected: Some(on) })
            ))
        };
        for (version, all, told) in
            [(0, false, "version"), (1, true, "version"), (1, false, "bad_request"), (2, false, "bad_version")]
        {
            assert_eq!(destroy(version, all).await, told);
        }
        assert_eq!([protect(true).await, destroy(0, true).await, node.state().await], ["ok", "protected", "enabled"]);
        assert_eq!([protect(false).await, destroy(0, true).await, protect(true).await], ["ok", "ok", "bad_request"]);
        node.rotate("absent").await;
        assert_eq!(node.encrypt("absent", b"").await.version, 2);
    });
}

#[test]
fn a_key_is_rotated_once_for_all_periods_that_it_has_missed() {
    simulate(async {
        let node = hurried().await;
        assert_eq!(node.try_create("k", rotating(PERIOD.try_into().ok())).await, "ok");
        let after = async |seconds| {
            runtime::sleep(Duration::from_secs(seconds)).await;
            node.get("k").await.primary_version
        };
        assert_eq!([after(59).await, after(12).await], [1, 2]);
        node.disable("k").await;
        assert_eq!(after(600).await, 2);
        node.enable("k").await;
        assert_eq!([after(11).await, after(48).await], [3, 3]);
        assert_eq!(node.pages(0).iter().filter(|record| *record == "1 RotateKey of 1 ok").count(), 2);
    });
}

#[test]
fn last_use_is_stored_for_the_version_that_was_used_and_changes_no_key() {
    simulate(async {
        let node = TestNode::with_all_rights().await;
        node.rotate("a").await;
        let before = node.get("a").await.revision;
        node.encrypt("a", b"x").await;
        runtime::sleep(Duration::from_secs(2)).await;
        let key = node.get("a").await;
        let today = key.create_time.unwrap().seconds / 86_400 * 86_400;
        let used: Vec<_> = key.versions.iter().map(|version| Some(version.last_use_time?.seconds)).collect();
        assert_eq!((used, key.revision), (vec![None, Some(today)], before));
    });
}

#[test]
fn a_tenant_gives_defaults_and_limits() {
    simulate(async {
        let node = TestNode::found().await;
        let set = async |keys_max| {
            let req = v1::UpdateTenantRequest {
                name: "tenants/acme".into(),
                rotation_period: days(90),
                destroy_scheduled_duration: days(45),
                keys_max: Some(keys_max),
                ..Default::default()
            };
            outcome(&KeysClient::new(node.node.routes()).update_tenant(node.admin.asks(req)).await)
        };
        assert_eq!([set(2).await, set(100_001).await, set(6).await], ["keys_max", "keys_max", "ok"]);
        for period in [days(-1), PERIOD.try_into().ok(), days(40_000)] {
            assert_eq!(node.try_create("k", rotating(period)).await, "rotation_period");
        }
        for wait in [days(0), days(44)] {
            assert_eq!(node.try_create("k", waiting(wait)).await, "destroy_scheduled_duration");
        }
        for (name, asked, period) in [("usual", None, days(90)), ("never", days(0), None)] {
            assert_eq!(node.try_create(name, rotating(asked)).await, "ok");
            let key = node.get(name).await;
            assert_eq!((key.rotation_period, key.destroy_scheduled_duration), (period, days(45)));
        }
        let mut at_once =
            futures_util::future::join_all(["x", "y", "z"].map(|name| node.try_create(name, rotating(None)))).await;
        at_once.sort();
        assert_eq!(at_once, ["ok", "too_many", "too_many"]);

        let older = call!(
            node.admin,
            KeysClient.destroy_key_version(DestroyKeyVersionRequest { name: key("a"), all_versions: true })
        );
        let version = older.unwrap().key.unwrap().versions[0];
        assert_eq!((version.destroy_time.unwrap().seconds - version.create_time.unwrap().seconds) / 86_400, 45);
    });
}

#[test]
fn refuses_new_formats_while_a_member_cannot_read_them() {
    simulate(async {
        let node = TestNode::found_with(|config| NodeConfig { feature_level: FeatureLevel(3), ..config }).await;
        node.create("absent").await;
        let signs = v1::CreateKeyRequest { algorithm: v1::Algorithm::EcSignEd25519.into(), ..Default::default() };
        let told = [
            node.try_create("k", signs).await,
            node.try_create("k", rotating(days(1))).await,
            node.change("disable").await,
        ];
        assert_eq!(told, ["bad_request"; 3]);
        let mut recorded = node.node.audit_records_from(0).into_iter().filter_map(|record| record.operation);
        assert!(recorded.all(|operation| operation.feature_level() <= FeatureLevel(3)));
    });
}

#[test]
fn a_change_whose_caller_hangs_up_is_recorded_with_its_outcome() {
    simulate(async {
        let node = TestNode::found().await;
        node.create("k").await;
        let mut unanswered_rotations = 0;
        // The caller hangs up after 1, 2, 3, ... turns of the runtime, until the response arrives first.
        for turns in 1.. {
            let before = node.get("k").await.primary_version;
            let hang_up = async {
                for _ in 0..turns {
                    runtime::yield_now().await;
                }
            };
            let answered = tokio::select! {
                biased;
                () = node.rotate("k") => true,
                () = hang_up => false,
            };
            runtime::sleep(Duration::from_secs(1)).await;
            let after = node.get("k").await.primary_version;
            let recorded = node.pages(0).iter().filter(|record| *record == "1 RotateKey of 1 ok").count();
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
fn refuses_a_program_that_would_restart_a_stopped_key() {
    simulate(async {
        let node = TestNode::found().await;
        node.grant(v1::KeyGrant { key: key("*"), manage: true, ..Default::default() }).await;
        node.create("absent").await;
        let rotate =
            async || outcome(&call!(node.app, KeysClient.rotate_key(RotateKeyRequest { name: key("absent") })));
        assert_eq!([node.change("disable").await, rotate().await], ["ok", "bad_request"]);
        call!(
            node.admin,
            KeysClient.destroy_key_version(DestroyKeyVersionRequest { name: key("absent"), all_versions: true })
        )
        .unwrap();
        assert_eq!((rotate().await.as_str(), node.get("absent").await.versions.len()), ("bad_request", 1));
        node.rotate("absent").await;
        assert_eq!(rotate().await, "ok");
    });
}
