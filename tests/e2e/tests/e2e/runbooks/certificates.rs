//! The runbooks on certificates and tokens.

use super::runbook_shell::RunbookShell;
use claviger_harness::fixture::{
    TEST_KEY, block_on_test_with_timeout, check_all_open_nodes_decrypt, decrypt_as, encrypt_as_service,
};
use claviger_harness::pki::{TestCredentials, identity_uri, path};
use claviger_harness::tokens::create_access_key;
use claviger_harness::{attempts, load};
use std::fs;

#[test]
fn all_certificates_are_renewed_and_both_authorities_changed_without_a_failed_call() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-certificates").await;
        let (cluster, folder) = (&shell.cluster, shell.cluster.folder.path().to_owned());
        let [service, administrator] =
            [&cluster.service, &cluster.administrator].map(|who| load::new_client(cluster, who).unwrap());
        let workers = [
            load::spawn_encrypt_worker(service, TEST_KEY, &folder.join("encrypt")).unwrap(),
            load::spawn_create_key_worker(administrator, "tenants/default/keys/made-", &folder.join("create")).unwrap(),
        ];
        for (name, algorithm) in [("callers", "p256"), ("peers", "ed25519")] {
            // The nodes trust the authority's own ca.crt, so the old authority moves to another folder.
            let (issued, old) = (folder.join(format!("ca-{name}")), folder.join(format!("old-{name}")));
            fs::create_dir(&old).unwrap();
            fs::copy(issued.join("ca.crt"), old.join("ca.crt")).unwrap();
            fs::rename(issued.join("ca.key"), old.join("ca.key")).unwrap();
            shell = shell
                .with_variable("CA", path(&old))
                .with_variable("NEW_CA", format!("new-{name}"))
                .with_variable("ALGORITHM", algorithm);
            shell = shell
                .with_variable("CERTIFICATES", format!("ca-{name}/*-*.crt"))
                .with_variable("TRUSTED", format!("ca-{name}/ca.crt"));
            shell.follow_runbook("renew-certificates").await;
            shell.follow_runbook("change-authority").await;
            for worker in &workers {
                worker.wait_for_more_successes(20).await.unwrap();
            }
            assert_eq!(
                fs::read(issued.join("ca.crt")).unwrap(),
                fs::read(folder.join(format!("new-{name}/ca.crt"))).unwrap()
            );
        }
        for worker in workers {
            let failed = attempts::read_journal(&worker.stop_and_get_journal_path().await.unwrap())
                .unwrap()
                .into_iter()
                .find(|attempt| !attempt.ok);
            assert_eq!(failed.map(|attempt| attempt.why), None);
        }
        shell.cluster.node_mut(2).unwrap().kill().unwrap();
        shell.cluster.start_stopped_node(2).await.unwrap();
        shell.cluster.open_with_shares().await.unwrap();
        check_all_open_nodes_decrypt(&shell.cluster).await.unwrap();
    });
}

#[test]
fn leaked_certificate_is_denied_and_its_owner_gets_a_new_key() {
    block_on_test_with_timeout(async {
        let shell = RunbookShell::start_with_open_cluster("runbook-leaked")
            .await
            .with_variable("CA", "ca-callers")
            .with_variable("OWNER", identity_uri("service", "billing"));
        let mut shell = shell.with_variable("PREFIX", "ca-callers/service-billing");
        let sealed = encrypt_as_service(&shell.cluster, 1, TEST_KEY, b"before").await.unwrap();
        let stolen = TestCredentials {
            cert: shell.cluster.folder.join("stolen.crt"),
            key: shell.cluster.folder.join("stolen.key"),
        };
        fs::copy(&shell.cluster.service.cert, &stolen.cert).unwrap();
        fs::copy(&shell.cluster.service.key, &stolen.key).unwrap();
        decrypt_as(&shell.cluster, 2, &stolen, TEST_KEY, &sealed).await.unwrap();
        shell.follow_runbook("certificate-leaked").await;
        decrypt_as(&shell.cluster, 2, &stolen, TEST_KEY, &sealed).await.expect_err("it is denied");
        check_all_open_nodes_decrypt(&shell.cluster).await.unwrap();
    });
}

#[test]
fn leaked_token_loses_its_credential() {
    block_on_test_with_timeout(async {
        let (shell, owner) =
            (RunbookShell::start_with_open_cluster("runbook-token").await, identity_uri("service", "billing"));
        shell.cluster.wait_for_newest_feature_level().await.unwrap();
        let id = create_access_key(&shell.cluster, &owner).await.unwrap().id;
        let mut shell = shell.with_variable("ID", &id).with_variable("OWNER", owner);
        shell.follow_runbook("token-leaked").await;
        assert!(!shell.tool_for_person("auditor").must(&["credential", "list"]).unwrap().text().contains(&id));
    });
}
