//! Custodians appoint an administrator, and sign several requests at once.

use super::runbook_shell::RunbookShell;
use claviger_harness::approval::parse_approval_id;
use claviger_harness::fixture::block_on_test_with_timeout;
use claviger_harness::pki::{TestCredentials, identity_uri, path};

#[test]
fn exactly_a_threshold_of_custodians_appoints_an_administrator_on_record() {
    block_on_test_with_timeout(async {
        let nina = identity_uri("operator", "nina");
        let shell = RunbookShell::start_with_open_cluster("runbook-appoint").await;
        let mut shell = shell.with_variable("CA", "ca-callers").with_variable("NEW", &nina);
        shell.follow_runbook("no-administrator").await;

        let folder = &shell.cluster.folder;
        let files =
            TestCredentials { cert: folder.join("new-administrator.crt"), key: folder.join("new-administrator.key") };
        let new = shell.cluster.cli_as(&files);
        new.must_line(&format!("role delete {}", identity_uri("operator", "root"))).unwrap();

        let log = new.must_line("audit search --rights").unwrap().text();
        let is_appointment =
            |line: &str| [" ok ", "custodian/ada", &nina, "gave administrator"].iter().all(|part| line.contains(part));
        assert!(log.lines().any(is_appointment), "{log}");

        let list = new.must_line("approval list --output json").unwrap().json().unwrap();
        let number = list["requests"][0]["request"].as_str().unwrap();
        let shown = new.must_line(&format!("approval show {number} --output json")).unwrap().json().unwrap();
        assert_eq!(shown["verified"].as_array().unwrap().len(), 3);
    });
}

#[test]
fn custodian_signs_several_requests_but_none_unseen() {
    block_on_test_with_timeout(async {
        let shell = RunbookShell::start_with_open_cluster("sign-several").await;
        let root = shell.tool_for_person("administrator");
        root.must_line("approval policy --add SetRole --add DeleteRole").unwrap();
        let grant = |name| root.run_line(&format!("role grant {} auditor", identity_uri("operator", name))).unwrap();
        let numbers = ["one", "two"].map(|name| parse_approval_id(&grant(name)).unwrap());
        let line = |name: &str, options: &str| {
            format!(
                "approval sign {options} --private-file {}",
                path(&shell.cluster.folder.join(format!("{name}.custodian")))
            )
        };
        let sign = |name: &str, options: &str| {
            shell.tool_for_person(&format!("custodian {name}")).run_line(&line(name, options)).unwrap()
        };

        assert!(sign("ada", "--all --yes").stderr.contains("have not seen"));
        assert!(sign("ada", &format!("{} {} --yes", numbers[0], "0".repeat(32))).stderr.contains("nothing is signed"));
        let shown = sign("ada", "--all").text();
        assert_eq!(shown.matches("0 of 3 approvals").count(), 2, "{shown}");

        for name in ["ada", "ben"] {
            assert!(sign(name, &format!("{} --yes", numbers.join(" "))).text().contains("signed 2 of 2"));
        }
        assert!(sign("ada", "--all").text().contains("no request waits"));

        let command = format!("claviger {}", line("cleo", &numbers.join(" ")));
        shell.tool_for_person("custodian cleo").run_at_terminal(&command, "no\nyes\n").unwrap();
        assert_eq!(["one", "two"].map(|name| grant(name).code), [1, 0]);
    });
}
