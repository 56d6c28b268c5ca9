//! Commands that can say "good" or "none" do not say so when it is false.

use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::block_on_test_with_timeout;
use claviger_harness::folder::Folder;
use claviger_harness::pki::path;
use claviger_harness::tool::{Tool, binary};

#[test]
fn check_notices_what_would_stop_the_start() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_uninitialized(3, "check").await.unwrap();
        let config = cluster.nodes[0].config_path();
        let daemon = Tool::at_home(cluster.folder.path()).with_program(binary("clavigerd").unwrap());
        let check = |name: &str, value: &str| {
            daemon.clone().with(name, value).run(&["check", "--config", path(&config)]).unwrap()
        };

        let wildcard = format!("0.0.0.0:{}", cluster.nodes[0].client_address().port());
        assert!(check("CLAVIGERD_KMIP_LISTEN", &wildcard).stderr.contains("another listener"));

        let text = check("CLAVIGERD_NODE_DATA_DIR", path(&cluster.nodes[1].settings.data)).text();
        assert!(text.contains("belongs to node 2"), "{text}");
        assert!(!text.contains(": good"), "{text}");
    });
}

#[test]
fn share_of_a_holder_without_the_role_does_not_verify_online() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(1, "barred-share").await.unwrap();
        let administrator = cluster.cli_as(&cluster.administrator);
        let holder = &cluster.custodians[0];
        let share = cluster.share_path(holder);
        let verify = ["custodian", "verify", path(&share), "--private-file", path(&holder.private), "--online"];
        let tool = cluster.cli_as(&holder.credentials);
        tool.must(&verify).unwrap();

        administrator.must(&["role", "revoke", &holder.uri(), "custodian", "--drop-custodian"]).unwrap();
        assert!(tool.run(&verify).unwrap().stderr.contains("does not count"));

        administrator.must(&["role", "grant", &holder.uri(), "auditor"]).unwrap();
        assert!(tool.run(&verify).unwrap().stderr.contains("does not count"));
    });
}

#[test]
fn cert_show_mentions_a_certificate_that_is_cut_off() {
    let folder = Folder::new("cut-chain").unwrap();
    let tool = Tool::at_home(folder.path()).in_folder(folder.path());
    tool.must(&["cert", "create-ca", "--out", "ca"]).unwrap();
    let whole = std::fs::read_to_string(folder.join("ca/ca.crt")).unwrap();
    std::fs::write(folder.join("chain"), [&whole, &whole[..200]].concat()).unwrap();

    assert!(tool.must(&["cert", "show", "chain"]).unwrap().stderr.contains("is cut off"));
}

#[test]
fn backup_program_mentions_unchecked_and_compressed_backups() {
    let folder = Folder::new("backup-list").unwrap();
    let tool = Tool::at_home(folder.path()).with_program(binary("claviger-backup").unwrap()).in_folder(folder.path());
    let file = |extension: &str| folder.join(format!("2027-01-03T04-00-00Z.c8d2c5f0a.g1.r1.s1.{extension}"));
    let list = || tool.must(&["list", "--to", "."]).unwrap().stderr;

    std::fs::write(file("snapshot"), "").unwrap();
    assert_eq!(list(), "");

    std::fs::write(file("unchecked"), "").unwrap();
    assert!(list().contains("never read back"));

    std::fs::rename(file("snapshot"), file("snapshot.gz")).unwrap();
    assert!(list().contains("compressed or renamed"));
    assert!(
        tool.run(&["fetch", "latest", "--to", ".", "--out", "out"]).unwrap().stderr.contains("compressed or renamed")
    );
}
