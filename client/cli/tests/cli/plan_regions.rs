//! `claviger plan` with two and three regions.

use crate::home::{CallerHome, exit_code, stderr_text, stdout_text};
use crate::plan::run_plan;
use std::fs;

const PEOPLE: &str = r#"cluster = "acme"
domain = "example.org"
administrators = ["olga", "piet"]
custodians = ["ada", "ben", "cleo", "dan", "eve"]
services = ["app"]
open_by = "custodians"
notify = "cat"
"#;
const TWO_REGIONS: &str = r#"round_trip_ms = 80
voting_region = "north"
serve_cut_off = 12
[regions.north]
hosts = { 1 = "n1", 2 = "n2", 3 = "n3" }
backup = { host = "nb", to = "s3://north/acme" }
[regions.south]
hosts = { 4 = "s4", 5 = "s5", 6 = "s6" }
backup = { host = "sb", to = "s3://south/acme" }
"#;
const THREE_REGIONS: &str = r#"round_trip_ms = 20
[regions.north]
hosts = { 1 = "n1", 2 = "n2" }
backup = { host = "nb", to = "/srv/acme" }
[regions.south]
hosts = { 4 = "s4", 5 = "s5" }
backup = { host = "sb", to = "/srv/acme" }
[regions.third]
witness = true
hosts = { 7 = "w7" }
[hsm]
program = ["unwrap", "{region}"]
"#;

fn two_regions() -> String {
    format!("{PEOPLE}{TWO_REGIONS}")
}

fn three_regions() -> String {
    format!("{PEOPLE}{THREE_REGIONS}").replace("= \"custodians\"", "= \"program\"")
}

fn read(home: &CallerHome, file: &str) -> String {
    fs::read_to_string(home.path(&format!("acme/{file}"))).unwrap()
}

fn mark_installed(home: &CallerHome, nodes: &[u32]) {
    fs::copy(home.path("plan.toml"), home.path("acme/.initial-plan.toml")).unwrap();
    for node in nodes {
        fs::remove_file(home.path(&format!("acme/host-{node}/tls/peer.key"))).unwrap();
    }
}

#[test]
fn the_manuals_plans_have_no_warning() {
    let page = include_str!("../../../../docs/regions.md");
    let blocks = page.split("```toml\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let plans = Vec::from_iter(blocks.filter(|block| block.contains("[regions.")));
    assert_eq!(plans.len(), 2);

    for plan in plans {
        let ran = run_plan(&CallerHome::new(), plan);
        assert_eq!((exit_code(&ran), stderr_text(&ran)), (0, String::new()));
    }
}

#[test]
fn second_region_gets_learners_local_answers_and_its_own_backups() {
    let home = CallerHome::new();
    run_plan(&home, &two_regions());
    assert!(
        !read(&home, "host-4/clavigerd.toml").contains("allow_stale_ms"),
        "a node refuses that without another protocol"
    );

    let said = stdout_text(&run_plan(&home, &format!("{}[listen]\ngoogle = true", two_regions())));
    assert!(
        said.contains("If north is lost, programs keep using keys at nodes 4, 5 and 6 for up to 12 hours"),
        "{said}"
    );

    let far = read(&home, "host-4/clavigerd.toml");
    for line in ["location = \"south\"", "round_trip_ms = 100", "allow_stale_ms = 2000"] {
        assert!(far.contains(line), "{far}");
    }
    assert!(!read(&home, "host-1/clavigerd.toml").contains("allow_stale_ms"));

    let south_first = "s4:7001,s5:7001,s6:7001;n1:7001,n2:7001,n3:7001";
    assert!(read(&home, "service-app/config.toml").contains("n1:7001,n2:7001,n3:7001;s4:7001,s5:7001,s6:7001"));
    assert!(read(&home, "service-app/config-south.toml").contains(south_first));
    assert!(read(&home, "backup-south/env").contains(south_first));
    assert!(read(&home, "backup-south/claviger-serving.service").contains("doctor --serving --notify"));
    assert!(read(&home, "configure.sh").contains("ONLY_VOTERS=1,2,3\nSERVE_CUT_OFF=12\n"));
}

#[test]
fn witness_gets_no_way_to_the_root_key_and_no_programs() {
    let home = CallerHome::new();
    let said = stdout_text(&run_plan(&home, &three_regions()));
    assert_eq!(said.matches("is lost, the other nodes keep serving").count(), 3, "{said}");

    let witness = read(&home, "host-7/clavigerd.toml");
    assert!(witness.contains("witness = true") && !witness.contains("[hsm]"), "{witness}");
    assert!(read(&home, "host-4/clavigerd.toml").contains("[\"unwrap\", \"south\"]"));
    assert!(!read(&home, "configure.sh").contains("w7"));
    assert!(!read(&home, "service-app/config.toml").contains("w7"));
    assert!(read(&home, "operator-olga/config.toml").contains(";w7:7001"));

    mark_installed(&home, &[7]);
    let steps = stdout_text(&run_plan(&home, &three_regions().replace("= 20", "= 25")));
    assert!(steps.contains("Restart node 7, because its address or settings have changed. A witness never"), "{steps}");

    let changed = run_plan(&home, &three_regions().replace("witness = true", ""));
    assert!(stderr_text(&changed).contains("can neither become a witness nor stop being one"));
}

#[test]
fn steps_for_an_added_region_make_no_new_voter() {
    let home = CallerHome::new();
    run_plan(&home, &format!("{PEOPLE}[hosts]\n1 = 'n1'\n2 = 'n2'\n3 = 'n3'\n[backup]\nhost = 'nb'\nto = '/srv/acme'"));
    mark_installed(&home, &[1, 2, 3]);

    let ran = run_plan(&home, &two_regions());
    assert!(stderr_text(&ran).contains("After the last step, run `claviger role delete"), "{}", stderr_text(&ran));

    let steps = stdout_text(&ran);
    let promotions = Vec::from_iter(steps.lines().filter(|line| line.contains("operator promote")));
    assert_eq!(steps.matches("operator join").count(), 3, "{steps}");
    assert_eq!(promotions.len(), 1, "{steps}");
    assert!(promotions[0].contains("promote 1,2,3 --only"), "{steps}");
}

#[test]
fn plan_that_cannot_lose_a_region_says_so() {
    for (plan, warning) in [
        (two_regions().replace("= 12", "= 0"), "If north is lost, all programs stop until"),
        (three_regions().replace("2 = ", "3 = \"n3\", 2 = "), "If north is lost, every other location stops too"),
        (three_regions().replace("2 = ", "3 = \"n3\", 2 = "), "Give each region fewer than half of the hosts"),
        (three_regions().replace("south]", "south]\nwitness = true"), "Add a region that is not a witness"),
        (two_regions().replace("backup = { host = \"sb\"", "# "), "if north is lost, backups and rotations stop"),
        (two_regions().replace(", 3 = \"n3\"", ""), "three or five hosts in the voting region"),
    ] {
        let ran = run_plan(&CallerHome::new(), &plan);
        assert_eq!(exit_code(&ran), 0);
        assert!(stderr_text(&ran).contains(warning), "{}", stderr_text(&ran));
    }
}

#[test]
fn refuses_bad_regions_by_their_line() {
    let home = CallerHome::new();
    for (old, new, line, problem) in [
        ("serve_cut_off = 12", "", 9, "decide what the other regions do"),
        ("= 12", "= 13", 10, "12 hours"),
        ("= 12", "= true", 10, "whole number of hours"),
        ("voting_region = \"north\"", "", 11, "if two regions both vote"),
        ("= \"north\"", "= \"nord\"", 9, "no region nord. Name one of: north, south"),
        ("round_trip_ms = 80", "", 1, "longest round trip"),
        ("= 80", "= 0", 8, "1 to 800"),
        ("4 = ", "3 = ", 15, "node 3 is listed twice"),
        ("\"s4\"", "\"n1\"", 15, "n1 is listed twice"),
        ("s3://south", "s3://north", 16, "is listed twice"),
        ("s3://south/acme", "s3://north/acme/", 16, "Give each region its own folder"),
        ("hosts = { 4", "[regions.sotuh]\nhosts = { 4", 14, "list them under [regions.south.hosts]"),
        ("[regions.south]", "[regions.south]\nwitness = true", 14, "only if all regions vote"),
        ("[regions.south]", "[region.south]", 14, "with [regions.NAME] and [regions.NAME.hosts]"),
        ("[regions.south]", "[regions.south]\nwitnes = true", 15, "check the spelling"),
        ("[regions.north]", "[hosts]\n9 = \"n9\"\n[regions.north]", 11, "move these hosts"),
        ("{ 4 = \"s4\", 5 = \"s5\", 6 = \"s6\" }", "{}", 14, "has no hosts"),
    ] {
        let ran = run_plan(&home, &two_regions().replacen(old, new, 1));
        let said = stderr_text(&ran);
        assert!(said.contains(&format!("plan.toml:{line}: ")) && said.contains(problem), "{new}: {said}");
        assert!(!home.path("acme").exists(), "{new}");
    }
}

#[test]
fn only_a_new_custodian_gets_settings_that_an_older_release_refuses() {
    let home = CallerHome::new();
    run_plan(&home, &two_regions());
    fs::write(home.path("acme/custodian-ben/config.toml"), "addr = \"n1:7001\"").unwrap();
    run_plan(&home, &two_regions());

    assert!(read(&home, "custodian-ada/config.toml").contains("share_file = \"~/custodian-ada/ada.share\""));
    assert!(!read(&home, "custodian-ben/config.toml").contains("share_file"));
}
