//! `claviger console` in headless Chromium, on real clusters.

use claviger_harness::approval::parse_approval_id;
use claviger_harness::browser::{Browser, ENTER, TAB, send_http_request, wait_until};
use claviger_harness::folder::Folder;
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::process::Process;
use claviger_harness::proxy::MitmProxy;
use claviger_harness::tool::{Tool, binary};
use claviger_harness::{ProcessCluster, ports};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::SocketAddrV4;
use std::process::Command;

pub struct ConsoleProcess {
    process: Process,
    address: SocketAddrV4,
}

impl ConsoleProcess {
    pub fn start(folder: &Folder, tool: &Tool) -> ConsoleProcess {
        let (address, mut command) = (ports::free().unwrap(), Command::new(binary("claviger").unwrap()));
        tool.apply_env_to(command.args(["console", "--port", &address.port().to_string()]));
        let console = ConsoleProcess {
            process: Process::start(folder, &format!("console-{}", address.port()), &mut command).unwrap(),
            address,
        };
        wait_until("the console prints its address", || console.url().is_some()).unwrap();
        console
    }

    /// The last URL that the console has printed.
    fn url(&self) -> Option<String> {
        let printed = std::fs::read_to_string(self.process.log()).unwrap();
        printed.lines().rfind(|line| line.starts_with("http://")).map(str::to_owned)
    }

    pub fn open_in_new_browser(&self, folder: &Folder, scripts: bool) -> Browser {
        let browser = Browser::start(folder, scripts).unwrap();
        browser.go_to_url(&self.url().unwrap()).unwrap();
        browser
    }
}

fn run_line_expecting_success(tool: &Tool, command_line: &str) -> String {
    tool.must(&command_line.split(' ').collect::<Vec<_>>()).unwrap().text()
}

/// Follows a link or presses a button by keyboard, and checks that the new page contains `expected`. Returns its text.
#[track_caller]
fn follow_link_and_assert_page(browser: &Browser, name: &str, expected: &str) -> String {
    browser.evaluate_javascript("document.body.dataset.left = 1").unwrap();
    browser.tab_to(name).unwrap();
    browser.press_keys(ENTER).unwrap();
    let is_new = "document.readyState == 'complete' && !document.body.dataset.left";
    wait_until("another page", || browser.evaluate_javascript(is_new).is_ok_and(|new| new == true)).unwrap();
    let text = browser.page_text().unwrap();
    assert!(text.contains(expected), "no {expected:?} in:\n{text}");
    assert_accessible(browser);
    text
}

/// Checks what a person with a screen reader needs: landmarks, headings in order, real tables, and names for everything that takes the focus.
#[track_caller]
fn assert_accessible(browser: &Browser) {
    let tree = browser.accessibility_tree().unwrap();
    let header = browser.evaluate_javascript("document.title + document.querySelector('header').textContent").unwrap();
    assert_eq!(header.as_str().unwrap().matches("demo").count(), 2, "every page names its cluster");
    let count = |role: &str| tree.iter().filter(|(found, _)| found == role).count();
    assert_eq!((count("main"), count("navigation"), count("LayoutTable")), (1, 1, 0));
    assert_eq!(
        Value::from(count("table")),
        browser.evaluate_javascript("document.querySelectorAll('table').length").unwrap()
    );
    assert!(count("columnheader") >= 2 * count("table") && count("rowheader") >= count("table"));
    for (role, name) in &tree {
        let needs_name = ["link", "button", "textbox", "checkbox", "table", "heading", "region", "columnheader"]
            .contains(&role.as_str());
        assert!(!needs_name || !name.trim().is_empty(), "a {role} has no name");
    }
    let levels = browser
        .evaluate_javascript("[...document.querySelectorAll('h1,h2,h3,h4')].map(one => +one.tagName[1])")
        .unwrap();
    let levels: Vec<u8> = serde_json::from_value(levels).unwrap();
    assert!(levels[0] == 1 && levels.windows(2).all(|pair| (2..=pair[0] + 1).contains(&pair[1])), "{levels:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: make test-external"]
async fn console_shows_ceremony_progress_while_the_cluster_is_sealed() {
    let cluster = ProcessCluster::start_uninitialized(3, "console-ceremony").await.unwrap();
    cluster.initialize().unwrap();
    let console = ConsoleProcess::start(&cluster.folder, &cluster.cli_as(&cluster.custodians[4].credentials));
    let browser = console.open_in_new_browser(&cluster.folder, true);
    assert!(browser.wait_for_text("0 of 3 nodes open, 3 sealed.").unwrap().contains("No ceremony runs"));
    let ada = &cluster.custodians[0];
    ada.offer_share(cluster.node(1).unwrap().client_address(), &cluster.share_path(ada)).unwrap();
    let text = browser.wait_for_text("Ceremony: 1 of 3 shares.").unwrap();
    assert!(text.contains("custodian/ada\toffered") && text.contains("custodian/ben\tmissing"), "{text}");
    assert_accessible(&browser);
    cluster.open_with_shares().await.unwrap();
    // The checks come with the last update, once every node answers.
    assert!(
        browser.wait_for_text("can destroy keys without approval").unwrap().contains("3 of 3 nodes open, 0 sealed.")
    );
    assert_eq!(
        browser.evaluate_javascript("document.querySelector('[role=status]').textContent").unwrap(),
        "3 of 3 nodes open, 0 sealed."
    );
    follow_link_and_assert_page(
        &browser,
        "Ceremonies",
        "claviger custodian rehearse eve.share --private-file eve.custodian",
    );
    assert!(browser.page_text().unwrap().contains("ada, ben, cleo"));
    let text = follow_link_and_assert_page(&browser, "Access", "No call waits.");
    assert!(
        text.contains("custodian/eve may not call ListRoles"),
        "the node checks the role of the console's owner: {text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: make test-external"]
async fn every_page_works_by_keyboard_without_scripts_and_changes_nothing() {
    let mut cluster = ProcessCluster::start_open(3, "console-pages").await.unwrap();
    let (root, service) = (cluster.cli_as(&cluster.administrator), cluster.cli_as(&cluster.service));
    for line in [
        "key create invoices",
        "key create tenants/acme/keys/orders",
        "key rotate tenants/acme/keys/orders",
        "key disable tenants/acme/keys/orders --version 1",
        "key destroy tenants/acme/keys/orders --version 1 --yes",
        "approval policy --approvals 2 --operation RotateRoot",
    ] {
        run_line_expecting_success(&root, line);
    }
    let sealed = service.run_with_input(&["encrypt", "--key", "invoices"], b"x").unwrap().stdout;
    assert_eq!(service.run_with_input(&["decrypt", "--key", "invoices"], &sealed).unwrap().stdout, b"x");
    let number = parse_approval_id(&root.run(&["operator", "rotate-root"]).unwrap()).unwrap();
    // An administrator, who could change everything, under a name that makes no other call.
    let viewer = identity_uri("operator", "viewer");
    run_line_expecting_success(&root, &format!("role grant {viewer} administrator"));
    let console =
        ConsoleProcess::start(&cluster.folder, &cluster.cli_as(&cluster.callers.issue("operator", "viewer").unwrap()));
    let browser = console.open_in_new_browser(&cluster.folder, false);
    let text = browser.wait_for_text("3 of 3 nodes open").unwrap();
    for expected in [
        "Version 1 of acme/orders will be destroyed in 29 days",
        "RotateRoot by operator/root: needs 2 more approvals",
        "The audit logs show no verified backup in the last 7 days.",
        "claviger key restore tenants/acme/keys/orders --version 1",
    ] {
        assert!(text.contains(expected), "no {expected:?} in:\n{text}");
    }
    assert_accessible(&browser);
    assert_eq!(browser.evaluate_javascript("matchMedia('(scripting: none)').matches").unwrap(), true);
    browser.press_keys(&format!("{TAB}{ENTER}")).unwrap();
    assert_eq!(
        browser.evaluate_javascript("document.activeElement.tagName").unwrap(),
        "MAIN",
        "the first link skips to the content"
    );

    follow_link_and_assert_page(&browser, "Ceremonies", "Any 3 of these open the cluster");
    follow_link_and_assert_page(&browser, "Keys", "invoices\tenabled\taes_256_gcm");
    follow_link_and_assert_page(&browser, "acme", "orders\tenabled 1 version scheduled for destruction");
    browser.tab_to("Tenant").unwrap();
    browser.press_keys("default").unwrap();
    follow_link_and_assert_page(&browser, "Show keys", "Tenant default");
    let text = follow_link_and_assert_page(&browser, "invoices", "service/billing\tencrypt,decrypt");
    assert!(text.contains("Calls: 2") && text.contains("service/billing\tDecrypt, Encrypt\t2\t0\t"), "{text}");
    let disable = text.lines().find(|line| line.starts_with("claviger key disable")).unwrap().to_owned();
    let text = follow_link_and_assert_page(&browser, "Calls about this key in the last 7 days", "CreateKey");
    assert!(text.find("\tDecrypt\t").unwrap() < text.find("\tCreateKey\t").unwrap(), "newest first: {text}");
    browser.tab_to("Call (decrypt, RotateKey, …)").unwrap();
    browser.press_keys("decrypt").unwrap();
    assert!(!follow_link_and_assert_page(&browser, "Search", "1 record, newest first").contains("CreateKey"));
    browser.tab_to("Until").unwrap();
    browser.press_keys("soon").unwrap();
    follow_link_and_assert_page(&browser, "Search", "\"soon\" is not a time");
    follow_link_and_assert_page(&browser, "Access", &format!("claviger approval sign {number}"));
    follow_link_and_assert_page(&browser, "Report", "On a busy cluster");
    follow_link_and_assert_page(&browser, "Make the report", "2 approvals of each call of RotateRoot");

    let calls = run_line_expecting_success(&root, &format!("audit search --caller {viewer} --output csv"));
    assert!(!calls.contains("no_ceremony") && !calls.contains("denied"), "looking causes no refusal: {calls}");
    let calls: BTreeSet<&str> = calls.lines().skip(1).filter_map(|line| line.split(',').nth(3)).collect();
    assert!(
        calls.len() > 10
            && calls.iter().all(|call| call.starts_with("Get") || call.starts_with("List") || *call == "TailAudit"),
        "{calls:?}"
    );
    run_line_expecting_success(&root, disable.strip_prefix("claviger ").unwrap());
    let snapshot = cluster.folder.join("snapshot");
    run_line_expecting_success(&root, &format!("operator snapshot save --out {}", path(&snapshot)));
    follow_link_and_assert_page(&browser, "Overview", "A snapshot was stored and read back");
    let text = follow_link_and_assert_page(&browser, "Audit log", "reads of your own");
    assert!(text.contains("\tDisableKey\tok\toperator/root") && !text.contains("\toperator/viewer\t"), "{text}");
    cluster.node_mut(3).unwrap().kill().unwrap();
    follow_link_and_assert_page(&browser, "Keys", "invoices\tdisabled");
    follow_link_and_assert_page(&browser, "Audit log", "reads of your own");
    follow_link_and_assert_page(&browser, "Search", "records of node 3 are missing");
    let text = follow_link_and_assert_page(&browser, "Overview", "2 of 3 nodes open");
    assert!(text.contains("Degraded") && text.contains("3\tunreachable"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: make test-external"]
async fn console_escapes_html_and_refuses_requests_without_a_session() {
    const HTML: &str = "\"><img src=x onerror=alert(1)>';<b>";
    let cluster = ProcessCluster::start_open(1, "console-html").await.unwrap();
    let (root, name) = (cluster.cli_as(&cluster.administrator), "x".repeat(HTML.len()));
    run_line_expecting_success(&root, &format!("key create {name} --label note={name}"));
    run_line_expecting_success(&root, &format!("role grant {} {name}=decrypt", identity_uri("service", &name)));
    run_line_expecting_success(&root, "approval policy --approvals 2 --operation UpdateKey");
    parse_approval_id(&root.run(&["key", "update", &name, "--no-labels"]).unwrap()).unwrap();
    let proxy =
        MitmProxy::start(cluster.node(1).unwrap().client_address(), &cluster.callers, &cluster.auditor).await.unwrap();
    proxy.replace_in_responses(&name, HTML);
    let auditor = cluster.cli_as(&cluster.auditor).with("CLAVIGER_ADDR", proxy.address.to_string());
    let console = ConsoleProcess::start(&cluster.folder, &auditor);

    let first = console.url().unwrap();
    let get = |path: &str, more: &str| {
        send_http_request(console.address, &format!("GET {path} HTTP/1.1\r\n{more}"), "").unwrap().0
    };
    let (login, local) = (&first[first.find("/login/").unwrap()..], "Host: 127.0.0.1");
    assert!(get(login, "Host: rebound.example").starts_with("HTTP/1.1 403"));
    let begun = get(login, local);
    let header = |name| begun.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    let (home, (cookie, rest)) = (header("location: "), header("set-cookie: ").split_once("; ").unwrap());
    assert_eq!(rest, format!("Path={home}; HttpOnly; SameSite=Strict"));
    assert!(get(home, &format!("{local}\r\nCookie: other=1; {cookie}")).starts_with("HTTP/1.1 200"));
    for (path, headers) in [
        (login, local.to_owned()),
        (home, local.to_owned()),
        (home, format!("{local}\r\nCookie: claviger=")),
        (home, format!("Host: 127.0.0.1.rebound.example\r\nCookie: {cookie}")),
        ("/", format!("{local}\r\nCookie: {cookie}")),
    ] {
        assert!(get(path, &headers).starts_with("HTTP/1.1 403"), "{path} {headers}");
    }
    let posted =
        send_http_request(console.address, &format!("POST {home} HTTP/1.1\r\n{local}\r\nCookie: {cookie}"), "")
            .unwrap()
            .0;
    assert!(posted.starts_with("HTTP/1.1 405"));

    let (browser, file) = (console.open_in_new_browser(&cluster.folder, true), cluster.folder.join("report.html"));
    let assert_escaped = |url: &str, expected: &str| {
        browser.go_to_url(url).unwrap();
        assert!(browser.page_text().unwrap().contains(expected), "{url}: {}", browser.page_text().unwrap());
        assert_eq!(browser.evaluate_javascript("document.querySelectorAll('img, b, hr').length").unwrap(), 0, "{url}");
    };
    let page = |page: &str| format!("http://{}{home}{page}", console.address);
    for one in ["keys", &format!("key?name=tenants/default/keys/{name}"), "access", "audit?since=1h", "report?since=1h"]
    {
        assert_escaped(&page(one), HTML);
    }
    for typed in ["keys?tenant=", "audit?since=", "report?since="] {
        assert_escaped(&page(&format!("{typed}%22%3E%3Cb%3E")), "><b>");
    }
    let json = run_line_expecting_success(&auditor, &format!("report --output json --html {}", path(&file)));
    assert!(serde_json::from_str::<Value>(&json).unwrap().to_string().contains(&HTML.replace('"', "\\\"")));
    assert_escaped(&format!("file://{}", file.display()), HTML);
    proxy.replace_in_responses("demo", "<hr>");
    assert_escaped(&page(""), "Cluster\n<hr>");
    proxy.replace_in_responses("cleo", "<hr>");
    assert_escaped(&page("ceremonies"), "custodian/<hr>");
}
