//! The command line for workloads, patterns and tenant administrators, with a real node.

use claviger_harness::ProcessCluster;
use claviger_harness::approval::{approve_as_custodian, parse_approval_id};
use claviger_harness::pki::identity_uri;
use claviger_harness::security_key::{FakeSecurityKey, PIN};
use claviger_harness::tool::{Ran, Tool};
use serde_json::{Value, json};

const TINA: &str = "spiffe://example.org/claviger/operator/tina";
const API: &str = "spiffe://example.org/ns/shop/sa/api";
const SHOP: &str = "spiffe://example.org/ns/shop/*";

fn run_line(tool: &Tool, line: &str) -> Ran {
    tool.run(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

#[track_caller]
fn must(tool: &Tool, line: &str) -> Ran {
    tool.must(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

#[track_caller]
fn must_json(tool: &Tool, line: &str) -> Value {
    must(tool, &format!("{line} --output json")).json().unwrap()
}

#[track_caller]
fn assert_refused(tool: &Tool, line: &str, expected: &str) {
    let result = run_line(tool, line);
    assert!(result.code == 1 && result.stderr.contains(expected), "{line}: exit {}: {}", result.code, result.stderr);
}

/// The roles and grants in the first row of `role get`.
#[track_caller]
fn read_rights(tool: &Tool, grantee: &str) -> String {
    let table = must(tool, &format!("role get {grantee}")).text();
    table.lines().nth(1).unwrap().split_whitespace().skip(1).collect::<Vec<_>>().join(" ").replace("tenants/", "")
}

/// A cluster with its administrator, and Tina, who administers the tenant `shop`. Both have it in `CLAVIGER_TENANT`.
async fn start_with_tenant_administrator(purpose: &str) -> (ProcessCluster, Tool, Tool) {
    let cluster = ProcessCluster::start_open(1, purpose).await.unwrap();
    cluster.wait_for_newest_feature_level().await.unwrap();
    let in_shop = |who| cluster.cli_as(who).with("CLAVIGER_TENANT", "shop").in_folder(cluster.folder.path());
    let credentials = cluster.callers.issue("operator", "tina").unwrap();
    let (root, tina) = (in_shop(&cluster.administrator), in_shop(&credentials));
    must(&root, &format!("role grant {TINA} *=administer"));
    (cluster, root, tina)
}

#[tokio::test]
async fn tenant_administrator_and_workload_leave_no_refused_records() {
    let (cluster, root, tina) = start_with_tenant_administrator("roles-tenant").await;
    must(&root, &format!("role grant {API} tenants/hr/keys/pay=decrypt"));
    must(&root, &format!("role grant {} auditor", identity_uri("operator", "new")));
    must(&root, &format!("cert issue --ca ca-callers --out api --uri {API}"));
    let api = tina.clone().with("CLAVIGER_CERT", "api.crt").with("CLAVIGER_KEY_FILE", "api.key");
    std::fs::write(cluster.folder.join("order"), "two chairs").unwrap();
    for (tool, line) in [
        (&tina, "tenant get"),
        (&tina, "key create orders-eu"),
        (&tina, &format!("role grant {SHOP} orders-*=encrypt")),
        (&tina, &format!("role grant {API} orders-eu=reencrypt")),
        (&api, "encrypt --key orders-eu order -o order.clav"),
        (&tina, "key rotate orders-eu"),
        (&tina, &format!("role revoke {SHOP} orders-*=encrypt")),
        (&api, "reencrypt --key orders-eu order.clav -o new.clav"),
        (&api, "reencrypt --key orders-eu --in-place order.clav"),
        (&api, "key list"),
        (&tina, "key disable orders-eu"),
        (&tina, "key enable orders-eu"),
        (&tina, "key update orders-eu --min-decrypt-version 2"),
        (&tina, "key update orders-eu --min-decrypt-version 1"),
        (&tina, "key destroy orders-eu --version 1"),
        (&tina, "key restore orders-eu --version 1"),
        (&tina, "key enable orders-eu --version 1"),
        (&tina, "key list"),
        (&tina, "object list"),
        (&tina, "object list --destroyed"),
        (&tina, &format!("role grant {SHOP} orders-*=decrypt")),
    ] {
        let warnings = must(tool, line).stderr;
        // This cluster has no backups.
        assert_eq!(warnings.lines().find(|warning| !warning.contains("in no verified backup")), None, "{line}");
    }
    assert!(
        must(&tina, &format!("role grant {API} ordres=verify"))
            .stderr
            .contains("there is no key tenants/shop/keys/ordres")
    );
    let shown = must(&api, "whoami").text();
    assert!(shown.contains(&format!("tenants/shop/keys/orders-*=decrypt  through {SHOP}\n")), "{shown}");
    assert!(shown.contains("rights       tenants/hr/keys/pay=decrypt\n"), "{shown}");
    assert!(must(&tina, "whoami").text().contains("roles        tenant_administrator\n"));

    // Tina sees and changes only her tenant. The variable hides nothing from the cluster's administrator, but the option does.
    assert_eq!(
        (must(&tina, "tenant list").text(), must(&root, "tenant list").text()),
        ("shop\n".into(), "default\nhr\nshop\n".into())
    );
    let listed = must(&tina, "role list").text();
    assert!([TINA, API, SHOP].iter().all(|uri| listed.contains(uri)) && !listed.contains("/hr/"), "{listed}");
    assert_eq!(must(&root, "role list --tenant shop").text(), listed);
    assert!(must(&root, "role list").text().contains("/hr/keys/pay=decrypt tenants/shop/keys/orders-eu=reencrypt"));
    must(&tina, &format!("role set {API} --grant orders-eu=encrypt"));
    assert_eq!(read_rights(&root, API), "key_user hr/keys/pay=decrypt shop/keys/orders-eu=encrypt");
    assert!(must(&tina, &format!("role delete {API}")).stderr.contains(&format!("through {SHOP}")));
    assert_eq!(read_rights(&root, API), "key_user hr/keys/pay=decrypt");

    let refused = must(&cluster.cli_as(&cluster.auditor), "audit search --refused --output csv").text();
    let by_us =
        |line: &&str| line.contains(TINA) || line.contains(API) || line.contains("Role") || line.contains("GetKey");
    assert_eq!(refused.lines().filter(by_us).collect::<Vec<_>>(), [""; 0]);
    assert_refused(
        &tina,
        &format!("role revoke {API} tenants/hr/keys/pay=decrypt"),
        "but you administer the rights in the tenant shop",
    );
    assert_refused(&tina, &format!("role set {TINA} --kind auditor"), "replaces only the rights in the tenant shop");
    assert_refused(
        &tina,
        &format!("role revoke {TINA} *=administer"),
        "only a cluster administrator can grant or revoke",
    );
}

#[tokio::test]
async fn role_commands_keep_or_replace_the_new_rights_and_name_what_is_left() {
    let (cluster, root, _) = start_with_tenant_administrator("roles-rights").await;
    must(&root, &format!("role grant {TINA} auditor"));
    must(&root, &format!("role revoke {TINA} auditor"));
    assert_eq!(read_rights(&root, TINA), "tenant_administrator shop/keys/*=administer");

    must(&root, &format!("role grant {SHOP} orders-*=decrypt"));
    must(&root, &format!("role grant {API} orders-eu=decrypt,reencrypt o*=decrypt tenants/hr/keys/pay=encrypt"));
    let revoked = must_json(&root, &format!("role revoke {API} orders-eu=decrypt"));
    let still =
        |grantee, keys| json!({ "grantee": grantee, "right": format!("decrypt with tenants/shop/keys/{keys}") });
    assert_eq!(revoked["still_granted"], json!([still(API, "o*"), still(SHOP, "orders-*")]));
    must(&root, &format!("role revoke {API} o*=decrypt tenants/hr/keys/pay=encrypt"));
    assert_eq!(read_rights(&root, API), "key_user shop/keys/orders-eu=reencrypt");
    let hint = format!("`claviger role revoke '{SHOP}' 'tenants/shop/keys/orders-*=decrypt'`");
    assert_refused(&root, &format!("role revoke {API} orders-eu=decrypt"), &hint);

    let report = must_json(&cluster.cli_as(&cluster.auditor), "report");
    let line = |id: &str| report["lines"].as_array().unwrap().iter().find(|line| line["id"] == id).unwrap().to_string();
    for expected in ["1 tenant administrator", "1 workload and 1 pattern", "orders-eu=reencrypt"] {
        assert!(line("roles").contains(expected), "{}", line("roles"));
    }
    assert!(!line("named_keys").contains(TINA) && line("rights_changes").contains("RemoveGrants"), "{report}");

    let set =
        must_json(&root, &format!("role set {TINA} --grant orders-eu=encrypt --grant tenants/hr/keys/pay=reencrypt"));
    assert_eq!(set["removed"], json!(["administer with tenants/shop/keys/*"]));
    assert_eq!(read_rights(&root, TINA), "key_user hr/keys/pay=reencrypt shop/keys/orders-eu=encrypt");
    must(&root, &format!("role delete {TINA} --tenant shop"));
    assert_eq!(read_rights(&root, TINA), "key_user hr/keys/pay=reencrypt");
    for grantee in [TINA, SHOP, API] {
        must(&root, &format!("role delete {grantee}"));
        assert_refused(&root, &format!("role delete {grantee}"), "");
    }
    assert_refused(&root, &format!("role get {API}"), "has no rights");
}

#[tokio::test]
async fn grants_wait_for_one_approval_and_for_the_security_key_of_a_tenant_administrator() {
    let (cluster, root, tina) = start_with_tenant_administrator("roles-approval").await;
    let device = FakeSecurityKey::new(&cluster.folder).unwrap();
    let [own, hers] =
        ["claviger", "tina"].map(|name| device.generate_key(name, "-t ed25519-sk -O verify-required").unwrap());
    let root = device.plug_into_with_pin(root, PIN);
    let tina = device.plug_into_with_pin(tina, PIN).with("CLAVIGER_SECURITY_KEY", &hers);
    must(&root, &format!("security-key add {own}.pub"));
    assert_eq!(must_json(&root, "security-key list")["administrators_without_key"], json!([TINA]));
    must(&root, &format!("security-key add {hers}.pub --for {TINA}"));
    must(&root, "security-key require");
    assert!(must(&tina, "security-key test").text().starts_with("good: "));
    assert!(must(&tina, &format!("role grant {SHOP} a-*=encrypt")).stderr.contains("AddGrants needs the PIN"));

    must(&root, "approval policy --approvals 1 --operation AddGrants --operation SetRole --operation DeleteRole");
    for (tool, line, expected) in [
        (
            &tina,
            format!("role grant {SHOP} b-*=reencrypt"),
            "resource: \"tenants/shop/keys/b-*\"\n      rights: RIGHT_REENCRYPT",
        ),
        (&root, format!("role grant {API} c=encrypt tenants/hr/keys/d=decrypt"), "call         SetRole"),
    ] {
        let number = parse_approval_id(&run_line(tool, &line)).unwrap();
        let shown =
            must(&cluster.cli_as(&cluster.custodians[0].credentials), &format!("approval show {number}")).text();
        assert!(shown.contains(expected), "{shown}");
        assert_eq!(approve_as_custodian(&cluster, &cluster.custodians[0], &number).unwrap().code, 0);
        must(tool, &line);
    }
    assert!(must(&root, "approval list").text().contains(&format!("grantee: \"{SHOP}\"")));
    must(&tina, &format!("role revoke {SHOP} b-*=reencrypt"));

    // What a team grants or revokes meanwhile neither voids an approval, nor is undone by the approved call.
    let (auditor, custodian) = (identity_uri("operator", "audit"), &cluster.custodians[0]);
    let revoke = format!("role revoke {auditor} auditor");
    let number = parse_approval_id(&run_line(&root, &revoke)).unwrap();
    assert_eq!(approve_as_custodian(&cluster, custodian, &number).unwrap().code, 0);
    let unasked = format!("role grant {auditor} c=encrypt");
    let of_tina = parse_approval_id(&run_line(&tina, &unasked)).unwrap();
    assert_eq!(approve_as_custodian(&cluster, custodian, &of_tina).unwrap().code, 0);
    must(&tina, &unasked);
    let other = parse_approval_id(&run_line(&root, &format!("{revoke} c=encrypt"))).unwrap();
    assert_ne!(other, number, "another change needs another approval");
    must(&root, &revoke);
    assert_eq!(read_rights(&root, &auditor), "key_user shop/keys/c=encrypt");

    let [own, other] = [&tina, &root].map(|tool| {
        parse_approval_id(&run_line(tool, &format!("role grant {SHOP} tenants/shop/keys/e=encrypt"))).unwrap()
    });
    assert!(must(&tina, &format!("approval show {own}")).text().contains("tenants/shop/keys/e"));
    let listed = must(&tina, "approval list").text();
    assert!(listed.contains(&own) && !listed.contains(&other), "{listed}");
    assert_eq!(["show", "withdraw"].map(|verb| run_line(&tina, &format!("approval {verb} {other}")).code), [1, 1]);
    must(&tina, &format!("approval withdraw {own}"));
    let listed = must(&root, "approval list").text();
    assert!(!listed.contains(&own) && listed.contains(&other), "{listed}");
}
