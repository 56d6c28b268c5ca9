//! Lists in variables and files, with commas or in brackets.

use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::block_on_test_with_timeout;
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::tool::{Tool, binary};

#[test]
fn node_reads_a_list_in_a_variable_or_refuses_it() {
    let cluster = ProcessCluster::prepare_without_starting(1, "list-variables").unwrap();
    let config = cluster.nodes[0].config_path();
    let daemon = Tool::at_home(cluster.folder.path()).with_program(binary("clavigerd").unwrap());
    let check = |name: &str, value: &str| {
        daemon.clone().with(&format!("CLAVIGERD_{name}"), value).run(&["check", "--config", path(&config)]).unwrap()
    };

    for list in [r#"["table", "row"]"#, " ['table','row',]\n", "table, row"] {
        assert!(check("AUDIT_CONTEXT", list).text().contains(r#"context = ["table", "row"]"#), "{list}");
    }
    let administrators = format!("{:?}", [identity_uri("operator", "x"), identity_uri("operator", "y")]);
    for (name, list) in
        [("AUDIT_CONTEXT", "[]"), ("FOUNDERS_ADMINISTRATORS", &administrators), ("HSM_PROGRAM", r#"["cut", "-f1,2"]"#)]
    {
        assert!(check(name, list).text().contains(&format!(" = {list}\n")), "{list}");
    }

    for bad in
        ["[table row]", "[table, row]", r#"["table""#, r#"["table"], "row""#, r#""table,row""#, "[1]", "{table,row}"]
    {
        assert!(check("AUDIT_CONTEXT", bad).stderr.contains("must be a list such as"), "{bad}");
    }
    assert!(check("AUDIT_CONTEXT", "table row").text().contains("list each name by itself"));
}

#[test]
fn command_line_reads_a_list_of_addresses() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(1, "list-addresses").await.unwrap();
        let list = format!("{:?}", [cluster.nodes[0].client_address().to_string()]);
        cluster.cli_as(&cluster.auditor).with("CLAVIGER_ADDR", &list).must(&["whoami"]).unwrap();

        let config = cluster.folder.join("cli.toml");
        std::fs::write(&config, format!("addr = {list}")).unwrap();
        cluster
            .cli_as(&cluster.auditor)
            .with("CLAVIGER_ADDR", "")
            .must(&["whoami", "--config", path(&config)])
            .unwrap();
    });
}
