//! The rule `serve_cut_off`: open learners keep using keys without a leader, and commands say where a change does not hold.

use claviger_client::Client;
use claviger_harness::approval::parse_approval_id;
use claviger_harness::cluster::{ProcessCluster, THRESHOLD};
use claviger_harness::connection::error_code_and_reason;
use claviger_harness::custodian::TestCustodian;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, decrypt_as, encrypt_as_service, ensure_key};
use claviger_harness::load::{LoadWorker, new_client_for_nodes, spawn_worker, stop_worker_expecting_no_failure};
use claviger_harness::metrics::{read_metric, wait_for_metric};
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::regions::SimulatedRegion::{First, Second};
use claviger_harness::regions::{Regions, allow_serving_when_cut_off};
use claviger_harness::tool::Tool;
use claviger_proto::headers;
use claviger_proto::v1::{CreateKeyRequest, EncryptRequest, EncryptResponse, ReadOptions, SealState};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tonic::{Code, Response, Status};
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus};

const SIGNING_KEY: &str = "tenants/default/keys/letters";
/// Its tenant opts out of the rule.
const CARD_KEY: &str = "tenants/cards/keys/numbers";
/// Is created during the cut.
const LATE_KEY: &str = "tenants/default/keys/late";
const MESSAGE: &[u8] = b"a message";

/// Node 1 votes in the first region, and `learners` are in the second.
async fn start_voter_and_learners(purpose: &str, learners: &[u64]) -> (ProcessCluster, Regions) {
    let (mut cluster, mut regions) = Regions::start_cluster(purpose, Vec::new(), [First]).await.unwrap();
    regions.join_and_open_learners(&mut cluster, Second, learners).await.unwrap();
    ensure_key(&cluster, TEST_KEY).await.unwrap();
    (cluster, regions)
}

async fn encrypt_at(
    cluster: &ProcessCluster,
    node: u64,
    key: &str,
    min_revision: u64,
) -> Result<Response<EncryptResponse>, Status> {
    let read = Some(ReadOptions { min_revision, ..Default::default() });
    let request = EncryptRequest { name: key.into(), read, ..Default::default() };
    cluster.connect(node, &cluster.service).await.unwrap().crypto().encrypt(request).await
}

#[track_caller]
fn assert_unavailable<T>(answer: Result<T, Status>, reason: &str) {
    assert_eq!(error_code_and_reason(answer), Some((Code::Unavailable, reason.to_owned())));
}

async fn check_health(cluster: &ProcessCluster, node: u64, service: &str) -> ServingStatus {
    let connection = cluster.connect(node, &cluster.service).await.unwrap();
    connection.health().check(HealthCheckRequest { service: service.into() }).await.unwrap().into_inner().status()
}

/// Returns the revision of the encryption.
async fn use_keys_in_every_way(client: Client) -> Result<u64> {
    let sealed = client.encrypt(TEST_KEY, MESSAGE, &[]).await.context("encrypt")?;
    let opened = client.decrypt(TEST_KEY, sealed.ciphertext, &[]).await.context("decrypt")?;
    (opened.plaintext == MESSAGE).then_some(()).context("another plaintext")?;

    client.sign(SIGNING_KEY, MESSAGE).await.context("sign")?;
    client.generate_data_key(TEST_KEY, &[]).await.context("a data key")?;

    let mut file = Vec::new();
    let mut plaintext = Vec::new();
    client.encrypt_stream(TEST_KEY, &[], MESSAGE, &mut file).await.context("encrypt a stream")?;
    client.decrypt_stream(TEST_KEY, &[], &file[..], &mut plaintext).await.context("decrypt a stream")?;
    (plaintext == MESSAGE).then_some(sealed.revision).context("another stream")
}

fn spawn_program(cluster: &ProcessCluster, name: &str, client: Client) -> LoadWorker {
    let journal = cluster.folder.join(format!("logs/{name}.jsonl"));
    spawn_worker(&journal, move |_| (TEST_KEY.to_owned(), use_keys_in_every_way(client.clone()))).unwrap()
}

#[test]
fn programs_keep_using_keys_at_a_cut_off_learner() {
    const FAR_VOTER: u64 = 3;
    const LEARNER: u64 = 4;

    block_on_test_with_timeout(async {
        let (mut cluster, mut regions) =
            Regions::start_cluster("cut-off", Vec::new(), [First, First, Second]).await.unwrap();
        regions.join_and_open_learners(&mut cluster, Second, &[LEARNER]).await.unwrap();
        allow_serving_when_cut_off(&cluster, "1").await.unwrap();

        let root = cluster.cli_as(&cluster.administrator);
        let service = identity_uri("service", "billing");
        for line in [
            format!("key create {TEST_KEY}"),
            format!("key create {CARD_KEY}"),
            format!("key create {SIGNING_KEY} --algorithm ec_sign_ed25519"),
            format!("role grant {service} {SIGNING_KEY}=sign {CARD_KEY}=encrypt"),
            "key policy --tenant cards --serve-cut-off 0".into(),
            "operator transfer-leader --to 1".into(),
        ] {
            root.must_line(&line).unwrap();
        }
        encrypt_at(&cluster, LEARNER, CARD_KEY, 0).await.unwrap();

        let local = new_client_for_nodes(&cluster, &[LEARNER], &cluster.service).unwrap();
        let roaming = new_client_for_nodes(&cluster, &[1, 2, FAR_VOTER, LEARNER], &cluster.service).unwrap();
        let programs = [spawn_program(&cluster, "local", local), spawn_program(&cluster, "roaming", roaming.clone())];
        programs[0].wait_for_more_successes(3).await.unwrap();

        regions.cut_off(&cluster, &[LEARNER]).await.unwrap();
        let creator = new_client_for_nodes(&cluster, &[1], &cluster.administrator).unwrap();
        let late = creator.create_key(CreateKeyRequest { name: LATE_KEY.into(), ..Default::default() }).await.unwrap();

        let answer = encrypt_at(&cluster, LEARNER, TEST_KEY, 0).await.unwrap();
        assert!(answer.metadata().contains_key(headers::CUT_OFF));
        assert_says_cut_off(&cluster, LEARNER).await;

        let learner = cluster.connect(LEARNER, &cluster.administrator).await.unwrap();
        let create = CreateKeyRequest { name: "tenants/default/keys/never".into(), ..Default::default() };
        let (change, too_new, missing_key, opted_out, at_voter) = tokio::join!(
            async { learner.keys().create_key(create).await },
            encrypt_at(&cluster, LEARNER, TEST_KEY, late.revision),
            encrypt_at(&cluster, LEARNER, LATE_KEY, 0),
            encrypt_at(&cluster, LEARNER, CARD_KEY, 0),
            encrypt_at(&cluster, FAR_VOTER, TEST_KEY, 0),
        );
        assert_unavailable(change, "no_quorum");
        assert_unavailable(too_new, "behind");
        assert_unavailable(missing_key, "no_quorum");
        assert_unavailable(opted_out, "no_quorum");
        assert_unavailable(at_voter, "no_quorum");

        // The client sees a revision that the learner lacks, and then loses every node that has it.
        roaming.each()[0].1.encrypt(LATE_KEY, MESSAGE, &[]).await.unwrap();
        assert!(roaming.revision() >= late.revision);
        for node in [1, 2] {
            cluster.node_mut(node).unwrap().kill().unwrap();
        }

        for program in programs {
            stop_worker_expecting_no_failure(program).await.unwrap();
        }
    });
}

async fn assert_says_cut_off(cluster: &ProcessCluster, node: u64) {
    assert_eq!(check_health(cluster, node, "claviger.v1.Crypto").await, ServingStatus::Serving);
    assert_eq!(check_health(cluster, node, "claviger.current").await, ServingStatus::NotServing);

    let seconds_left = read_metric(cluster, node, "claviger_cut_off_time_left_seconds").unwrap().unwrap();
    assert!((3_000.0..3_600.0).contains(&seconds_left), "{seconds_left}");

    let status = cluster.cli_at_node_as(node, &cluster.operator).unwrap().run_line("operator status").unwrap().text();
    assert!(status.contains("cut off: it uses keys without a leader"), "{status}");
}

/// The severities and messages of `doctor`'s check `regions`.
fn find_region_problems(tool: &Tool) -> Vec<String> {
    let report = tool.run_line("doctor --output json").unwrap().json().unwrap();
    let is_problem = |finding: &&Value| finding["check"] == "regions" && finding["severity"] != "note";
    let describe = |finding: &Value| {
        format!("{}: {}", finding["severity"].as_str().unwrap(), finding["message"].as_str().unwrap())
    };
    report["findings"].as_array().unwrap().iter().filter(is_problem).map(describe).collect()
}

#[test]
fn commands_name_a_cut_off_learner_and_it_catches_up_when_the_link_returns() {
    const LEARNER: u64 = 2;
    const RESTARTED: u64 = 3;

    block_on_test_with_timeout(async {
        let (mut cluster, regions) = start_voter_and_learners("cut-off-commands", &[LEARNER, RESTARTED]).await;
        allow_serving_when_cut_off(&cluster, "1").await.unwrap();
        let root = cluster.cli_at_node_as(1, &cluster.administrator).unwrap();
        root.must_line("key create retired").unwrap();
        let mut revocations = run_repeatable_revocations(&cluster, &root);

        let disabled = root.must_line(&format!("key disable {TEST_KEY} --output json")).unwrap();
        assert_eq!(disabled.stderr, "");
        assert_eq!(disabled.json().unwrap()["unconfirmed_learners"], json!([]));
        root.must_line(&format!("key enable {TEST_KEY}")).unwrap();
        encrypt_at(&cluster, LEARNER, TEST_KEY, 0).await.unwrap();
        assert_eq!(find_region_problems(&root), [""; 0]);

        regions.cut_off(&cluster, &[LEARNER, RESTARTED]).await.unwrap();
        let sealed = encrypt_as_service(&cluster, LEARNER, "tenants/default/keys/retired", MESSAGE).await.unwrap();

        let warning = root.must_line(&format!("key disable {TEST_KEY}")).unwrap().stderr;
        assert!(warning.contains("node 2 has not confirmed"), "{warning}");
        assert!(warning.contains("claviger operator seal --addr"), "{warning}");
        encrypt_at(&cluster, LEARNER, TEST_KEY, 0).await.expect("the warning is true");

        let problems = find_region_problems(&root);
        assert!(problems.iter().any(|problem| problem.starts_with("critical: Node 2 ")), "{problems:?}");

        root.must_line("key rotate retired").unwrap();
        let refused = root.run_line("key update retired --min-decrypt-version 2").unwrap();
        assert_eq!(refused.code, 1);
        assert!(refused.stderr.contains("--leaked"), "{}", refused.stderr);
        decrypt_as(&cluster, 1, &cluster.service, "tenants/default/keys/retired", &sealed).await.unwrap();

        // Unlike a retirement, this can be undone, and is not refused.
        assert_warns_about(LEARNER, &root, "key disable retired --version 1");
        let refused = decrypt_as(&cluster, 1, &cluster.service, "tenants/default/keys/retired", &sealed).await;
        assert!(refused.is_err(), "version 1 still decrypts at the voter");
        root.must_line("key update retired --min-decrypt-version 2 --leaked").unwrap();

        root.must_line("operator rotate-root").unwrap();
        restart_and_offer_shares_in_vain(&mut cluster, RESTARTED).await;

        let remove = format!("operator remove {RESTARTED} --yes");
        assert_warns_about(RESTARTED, &root, &remove);

        // A script that repeats a command until it prints no warning must not get an all-clear.
        revocations.extend([remove, format!("key disable {TEST_KEY}")]);
        std::thread::scope(|scope| {
            for line in &revocations {
                scope.spawn(|| assert_warns_about(LEARNER, &root, line));
            }
        });

        regions.reconnect(&cluster, &[LEARNER]).await.unwrap();
        let refused = error_code_and_reason(encrypt_at(&cluster, LEARNER, TEST_KEY, 0).await);
        assert_eq!(refused, Some((Code::FailedPrecondition, "disabled".into())));
        assert_eq!(read_metric(&cluster, LEARNER, "claviger_cut_off").unwrap(), Some(0.0));

        let auditor = cluster.cli_at_node_as(LEARNER, &cluster.auditor).unwrap();
        let log = auditor.run_line("audit search --operation Encrypt --output json").unwrap().text();
        let flags = Vec::from_iter(log.lines().map(|line| line.parse::<Value>().unwrap()["cut_off"] == true));
        assert_eq!(flags, [false, true, true, false], "{log}");
    });
}

/// Returns their command lines, which change nothing when they run again.
fn run_repeatable_revocations(cluster: &ProcessCluster, root: &Tool) -> Vec<String> {
    let access_file = cluster.folder.join("shop.toml");
    std::fs::write(&access_file, "tenant = \"shop\"\n[grants]\n").unwrap();

    let lines = vec![
        format!("role set {} --kind auditor", identity_uri("service", "reports")),
        format!("access apply {} --yes", path(&access_file)),
    ];
    for line in &lines {
        root.must_line(line).unwrap();
    }
    lines
}

#[track_caller]
fn assert_warns_about(learner: u64, tool: &Tool, line: &str) {
    let output = tool.must_line(&format!("{line} --output json")).unwrap();
    let warning = format!("node {learner} has not confirmed");
    assert!(output.stderr.contains(&warning), "{line}: {}", output.stderr);

    let report = output.json().unwrap();
    let unconfirmed = report["unconfirmed_learners"].as_array().unwrap();
    assert!(unconfirmed.iter().any(|one| one["node"] == learner), "{line}: {report}");
}

/// A sealed node needs a majority to open.
async fn restart_and_offer_shares_in_vain(cluster: &mut ProcessCluster, node: u64) {
    cluster.node_mut(node).unwrap().kill().unwrap();
    assert_eq!(cluster.start_stopped_node(node).await.unwrap(), SealState::Sealed);

    let address = cluster.node(node).unwrap().client_address();
    let spawn_offer = |who: &TestCustodian| who.spawn_offer_share(&[address], &cluster.share_path(who), &[]).unwrap();
    for offer in Vec::from_iter(cluster.custodians[..THRESHOLD].iter().map(spawn_offer)) {
        Tool::wait_for_output(offer).unwrap();
    }

    assert_unavailable(encrypt_at(cluster, node, TEST_KEY, 0).await, "sealed");
}

#[test]
fn rule_needs_approval_and_serving_ends_after_its_time() {
    const LEARNER: u64 = 2;
    const RULE_TIME: Duration = Duration::from_secs(12);

    block_on_test_with_timeout(async {
        let (cluster, regions) = start_voter_and_learners("cut-off-time", &[LEARNER]).await;
        cluster.wait_for_newest_feature_level().await.unwrap();
        let root = cluster.cli_as(&cluster.administrator);

        parse_approval_id(&root.run_line("key policy --serve-cut-off 1").unwrap()).unwrap();
        assert_eq!(cluster.status().await.unwrap().serve_cut_off, None);
        allow_serving_when_cut_off(&cluster, &format!("{}s", RULE_TIME.as_secs())).await.unwrap();

        let cut_at = Instant::now();
        regions.cut_off(&cluster, &[LEARNER]).await.unwrap();
        encrypt_at(&cluster, LEARNER, TEST_KEY, 0).await.unwrap();

        tokio::time::sleep(RULE_TIME.saturating_sub(cut_at.elapsed())).await;
        assert_unavailable(encrypt_at(&cluster, LEARNER, TEST_KEY, 0).await, "no_quorum");
        assert_eq!(check_health(&cluster, LEARNER, "claviger.v1.Crypto").await, ServingStatus::NotServing);
        wait_for_metric(&cluster, LEARNER, "claviger_cut_off", 0.0).await.unwrap();
    });
}
