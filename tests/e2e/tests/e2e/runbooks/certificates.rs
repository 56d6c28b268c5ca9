//! The runbooks on certificates.

use super::desk::Desk;
use claviger_harness::pki::{Credentials, path, uri};
use claviger_harness::stage::{WITNESS, alone, decrypt_as, encrypt, valid_calls};
use claviger_harness::{attempts, load};
use std::fs;

#[test]
fn all_certificates_are_renewed_and_both_authorities_changed_without_a_failed_call() {
    alone(async {
        let mut desk = Desk::open("runbook-certificates").await;
        let (cluster, folder) = (&desk.cluster, desk.cluster.folder.path().to_owned());
        let [service, administrator] =
            [&cluster.service, &cluster.administrator].map(|who| load::client(cluster, who).unwrap());
        let workers = [
            load::keep_encrypting(service, WITNESS, &folder.join("encrypt")).unwrap(),
            load::keep_creating(administrator, "tenants/default/keys/made-", &folder.join("create")).unwrap(),
        ];
        for (name, algorithm) in [("callers", "p256"), ("peers", "ed25519")] {
            // The nodes trust the authority's own ca.crt, so the old authority moves to another folder.
            let (issued, old) = (folder.join(format!("ca-{name}")), folder.join(format!("old-{name}")));
            fs::create_dir(&old).unwrap();
            fs::copy(issued.join("ca.crt"), old.join("ca.crt")).unwrap();
            fs::rename(issued.join("ca.key"), old.join("ca.key")).unwrap();
            desk = desk.with("CA", path(&old)).with("NEW_CA", format!("new-{name}")).with("ALGORITHM", algorithm);
            desk = desk.with("CERTIFICATES", format!("ca-{name}/*-*.crt")).with("TRUSTED", format!("ca-{name}/ca.crt"));
            desk.follow("renew-certificates").await;
            desk.follow("change-authority").await;
            for worker in &workers {
                worker.more(20).await.unwrap();
            }
            assert_eq!(
                fs::read(issued.join("ca.crt")).unwrap(),
                fs::read(folder.join(format!("new-{name}/ca.crt"))).unwrap()
            );
        }
        for worker in workers {
            let failed = attempts::read(&worker.stop().await.unwrap()).unwrap().into_iter().find(|attempt| !attempt.ok);
            assert_eq!(failed.map(|attempt| attempt.why), None);
        }
        desk.cluster.node_mut(2).unwrap().kill().unwrap();
        desk.cluster.restart(2).await.unwrap();
        desk.cluster.open().await.unwrap();
        valid_calls(&desk.cluster).await.unwrap();
    });
}

#[test]
fn a_leaked_certificate_is_denied_and_its_owner_goes_on_with_a_new_key() {
    alone(async {
        let desk = Desk::open("runbook-leaked").await.with("CA", "ca-callers").with("OWNER", uri("service", "billing"));
        let mut desk = desk.with("PREFIX", "ca-callers/service-billing");
        let sealed = encrypt(&desk.cluster, 1, WITNESS, b"before").await.unwrap();
        let stolen =
            Credentials { cert: desk.cluster.folder.join("stolen.crt"), key: desk.cluster.folder.join("stolen.key") };
        fs::copy(&desk.cluster.service.cert, &stolen.cert).unwrap();
        fs::copy(&desk.cluster.service.key, &stolen.key).unwrap();
        decrypt_as(&desk.cluster, 2, &stolen, WITNESS, &sealed).await.unwrap();
        desk.follow("certificate-leaked").await;
        decrypt_as(&desk.cluster, 2, &stolen, WITNESS, &sealed).await.expect_err("it is denied");
        valid_calls(&desk.cluster).await.unwrap();
    });
}
