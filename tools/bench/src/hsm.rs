//! Measures keys in a shared SoftHSM token: signatures and AES keys against the token's own rate and software keys, and encryptions while the HSM hangs.

use super::calls::{create_bench_key, encrypt_case};
use super::pkcs11_host::{DIGEST, HostKey, HostTask};
use super::table::BenchResults;
use super::{BenchCase, BenchPlan, BenchTarget, measure_alternately, prepare_cluster};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, HarnessError, Result};
use claviger_harness::hsm::{HsmToken, PIN, module_path};
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::tool::Tool;
use claviger_proto::v1::{DecryptRequest, EncryptRequest, SignRequest, crypto_client::CryptoClient};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tonic::transport::Channel;

const DEVICE_SOURCE: &str = include_str!("../../../node/hsm/tests/device.c");
/// Each key's name, algorithm and protection.
const KEYS: [[&str; 3]; 3] = [
    ["hsm-rsa", "rsa_sign_pkcs1_2048_sha256", "hsm"],
    ["hsm-p256", "ec_sign_p256_sha256", "hsm"],
    ["software-p256", "ec_sign_p256_sha256", "software"],
];
const HSM_AES_KEY: &str = "tenants/default/keys/hsm-aes";
const SOFTWARE_AES_KEY: &str = "tenants/default/keys/software-aes";
const HMACS_PER_DECRYPTION: f64 = 2.0;
const IN_FLIGHT: usize = 16;
/// As in a node.
const SIGNING_THREADS: u64 = 4;
/// Several election timeouts.
const LONG_HANG: Duration = Duration::from_secs(10);
const HANG_BEGINS_WITHIN: Duration = Duration::from_secs(10);

const TOKEN_ALONE: &str = "sign RSA-2048, SoftHSM alone";
const HMAC_ALONE: &str = "HMAC, SoftHSM alone";
const ENCRYPT_WITH_HSM: &str = "encrypt 32 B, key in the HSM";
const DECRYPT_WITH_HSM: &str = "decrypt 32 B, key in the HSM";
const DECRYPT: &str = "decrypt 32 B, key in software";
const ENCRYPT: &str = "encrypt 32 B, HSM works";
const ENCRYPT_DURING_HANG: &str = "encrypt 32 B, HSM hangs";

pub async fn measure_hsm_keys(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let mut cluster = prepare_cluster(3, "clavigerd", plan.threads)?;
    let hang_file = cluster.folder.join("hang");
    let softhsm_conf = share_token_of_first_node(&mut cluster)?;
    cluster
        .nodes
        .iter_mut()
        .for_each(|node| node.environment.push(("CLAVIGER_TEST_HANG_FILE".into(), path(&hang_file).into())));

    cluster.start_open_and_grant_roles().await?;
    create_bench_key(&cluster).await?;
    let administrator = cluster.cli_as(&cluster.administrator);
    administrator.must(&["role", "grant", &identity_uri("service", "billing"), "*=sign,encrypt,decrypt"])?;

    let leadership = cluster.wait_for_leader(None).await?;
    let target = BenchTarget::connect(&cluster, leadership.0, &cluster.service, plan.call_duration).await?;
    let mut cases = Vec::new();
    for [name, algorithm, protection] in KEYS {
        administrator.must(&["key", "create", name, "--algorithm", algorithm, "--protection", protection])?;
        cases.push(target.case(format!("sign {name}"), IN_FLIGHT, move |channel, _| sign(channel, name)));
    }

    administrator.must(&["key", "create", SOFTWARE_AES_KEY])?;
    administrator.must(&["key", "create", HSM_AES_KEY, "--protection", "hsm"])?;
    administrator.must(&["key", "confirm-backup", HSM_AES_KEY, "--version", "1"])?;
    cases.push(decrypt_case(&target, DECRYPT, SOFTWARE_AES_KEY, &administrator).await?);
    cases.push(decrypt_case(&target, DECRYPT_WITH_HSM, HSM_AES_KEY, &administrator).await?);

    let token = Tool::at_home(cluster.folder.path()).with("SOFTHSM2_CONF", softhsm_conf);
    for (name, key) in [(HMAC_ALONE, HostKey::Hmac), (TOKEN_ALONE, HostKey::RsaPkcs1)] {
        let alone = HostTask {
            module: module_path()?.into(),
            pin: Some(PIN.into()),
            key,
            threads: SIGNING_THREADS as usize,
            duration: plan.call_duration,
            servers: Vec::new(),
        };
        cases.push(alone.into_case(name, &token)?);
    }

    cases.push(
        target.case(ENCRYPT_WITH_HSM, IN_FLIGHT, |channel, _| async { encrypt(channel, HSM_AES_KEY).await.map(drop) }),
    );
    cases.extend([encrypt_case(&target, ENCRYPT, 32, IN_FLIGHT), encrypt_during_hang_case(&target, hang_file.clone())]);
    measure_alternately(plan, cases, results).await?;

    while_hsm_hangs(&target.channel, &hang_file, tokio::time::sleep(LONG_HANG)).await?;
    if cluster.wait_for_leader(None).await? != leadership {
        return Err(HarnessError::new("there was an election while the HSM hung"));
    }
    for (name, compared, aim, floor) in [
        ("hsm_rsa_vs_token", ["sign hsm-rsa", TOKEN_ALONE], 0.7, 0.6),
        ("hsm_p256_vs_software", ["sign hsm-p256", "sign software-p256"], 0.25, 0.1),
        ("hsm_encrypt_vs_software", [ENCRYPT_WITH_HSM, ENCRYPT], 0.8, 0.8),
        ("encrypt_with_hung_hsm", [ENCRYPT_DURING_HANG, ENCRYPT], 0.95, 0.9),
    ] {
        results.add_ratio(name, results.median_ratio(compared, |sample| sample.rate), Some(1.0), aim, floor);
    }

    // SoftHSM computes on the node's CPUs, so the costs of the call and of the HMACs add up.
    let share_of = |part| results.median_ratio([part, DECRYPT_WITH_HSM], |sample| sample.cpu_us);
    let parts = share_of(DECRYPT).zip(share_of(HMAC_ALONE)).map(|(call, hmac)| call + HMACS_PER_DECRYPTION * hmac);
    results.add_ratio("hsm_decrypt_cpu_vs_its_parts", Some(1.0), parts, 1.4, 2.0);
    Ok(())
}

/// Returns the request that decrypts the ciphertext.
async fn encrypt(channel: Channel, key: &str) -> Result<DecryptRequest> {
    let request = EncryptRequest { name: key.into(), plaintext: DIGEST.into(), ..Default::default() };
    let ciphertext = CryptoClient::new(channel).encrypt(request).await?.into_inner().ciphertext;
    Ok(DecryptRequest { name: key.into(), ciphertext, ..Default::default() })
}

/// Each call in flight has another salt. Any change of a key makes the node draw a new one.
async fn decrypt_case(target: &BenchTarget, name: &str, key: &str, administrator: &Tool) -> Result<BenchCase> {
    let mut requests = Vec::new();
    for round in 0..2 * IN_FLIGHT {
        administrator.must(&["key", "update", key, "--label", &format!("round={round}")])?;
        requests.push(encrypt(target.channel.clone(), key).await?);
    }

    let requests = Arc::new(requests);
    Ok(target.case(name, IN_FLIGHT, move |channel, number| {
        let request = requests[number as usize % requests.len()].clone();
        async move { Ok(CryptoClient::new(channel).decrypt(request).await.map(drop)?) }
    }))
}

/// The nodes reach the token through a module that can hang. Returns SoftHSM's configuration file.
fn share_token_of_first_node(cluster: &mut ProcessCluster) -> Result<String> {
    let source = cluster.folder.join("device.c");
    let device = cluster.folder.join("device.so");
    std::fs::write(&source, DEVICE_SOURCE)?;
    let compiled = std::process::Command::new("cc")
        .args(["-std=gnu23", "-shared", "-fPIC", "-o", path(&device), path(&source), "-ldl"])
        .status()?;
    compiled.success().then_some(()).context("cc cannot compile the test device")?;

    let first = cluster.node_mut(1)?;
    HsmToken::create_for_node(first, false)?;
    HsmToken::generate_key(first)?;

    let pin_file = first.config_path().with_file_name("hsm.pin");
    let section = first.settings.extra_toml.replace(&module_path()?, path(&device)).replace("hsm.pin", path(&pin_file));
    let mut environment = first.environment.clone();
    environment
        .extend([("CLAVIGER_TEST_DEVICE".into(), "hangs".into()), ("CLAVIGER_TEST_SOFTHSM".into(), module_path()?)]);

    for node in &mut cluster.nodes {
        node.settings.extra_toml = section.clone();
        node.environment = environment.clone();
        node.write_config()?;
    }
    environment.into_iter().find(|(name, _)| name == "SOFTHSM2_CONF").map(|(_, file)| file).context("no SOFTHSM2_CONF")
}

async fn sign(channel: Channel, key: &str) -> Result<()> {
    let request =
        SignRequest { name: format!("tenants/default/keys/{key}"), digest: Some(DIGEST.into()), ..Default::default() };
    Ok(CryptoClient::new(channel).sign(request).await.map(drop)?)
}

fn encrypt_during_hang_case(target: &BenchTarget, hang_file: PathBuf) -> BenchCase {
    let encrypt = Rc::new(encrypt_case(target, ENCRYPT_DURING_HANG, 32, IN_FLIGHT));
    let channel = target.channel.clone();
    BenchCase::new(ENCRYPT_DURING_HANG, move || {
        let encrypt = encrypt.clone();
        let channel = channel.clone();
        let hang_file = hang_file.clone();
        async move { while_hsm_hangs(&channel, &hang_file, (encrypt.run)()).await? }
    })
}

/// Runs `work` while all signing threads of the node hang in the device, and more signatures wait.
async fn while_hsm_hangs<T>(channel: &Channel, hang_file: &Path, work: impl Future<Output = T>) -> Result<T> {
    std::fs::write(hang_file, "")?;
    let signatures: JoinSet<_> = (0..IN_FLIGHT).map(|_| sign(channel.clone(), KEYS[1][0])).collect();
    let started = Instant::now();
    // The device appends a byte for each call that it holds.
    while std::fs::metadata(hang_file)?.len() < SIGNING_THREADS {
        (started.elapsed() < HANG_BEGINS_WITHIN).then_some(()).context("the signatures do not reach the device")?;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let output = work.await;
    std::fs::remove_file(hang_file)?;
    signatures.join_all().await;
    Ok(output)
}
