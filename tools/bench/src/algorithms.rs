//! Measures each operation of each algorithm family at the leader, against the same operation in this process.

use super::bulk::measure_on_this_thread;
use super::{BenchCase, BenchTarget};
use claviger_core::algorithm::Algorithm::{self, *};
use claviger_core::algorithm::Purpose;
use claviger_core::crypto::private::{self, PrivateKey, SignInput};
use claviger_core::crypto::scheme::{OaepHash, SignatureScheme};
use claviger_core::drbg::{Drbg, Fresh};
use claviger_core::secret::SecretBytes;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::pki::identity_uri;
use claviger_proto::v1::{self, crypto_client::CryptoClient};
use std::rc::Rc;
use std::time::Duration;

const MEASURED_ALGORITHMS: [Algorithm; 12] = [
    HmacSha256,
    EcSignEd25519,
    EcSignP256Sha256,
    EcSignP384Sha384,
    PqSignMlDsa65,
    RsaSignPss2048Sha256,
    RsaSignPkcs14096Sha256,
    RsaDecryptOaep3072Sha256,
    MlKem768,
    KemXwing,
    EcdhX25519,
    EcdhP256,
];
const DATA: &[u8] = &[7; 32];
const IN_FLIGHT: usize = 16;

/// A case that repeats this request at a node.
macro_rules! at_node {
    ($target:expr, $word:expr, $method:ident, $request:expr) => {{
        let request = $request;
        $target.case(format!("{} {}, leader, {IN_FLIGHT}", stringify!($method), $word), IN_FLIGHT, move |channel, _| {
            let request = request.clone();
            async move { Ok(CryptoClient::new(channel).$method(request).await.map(drop)?) }
        })
    }};
}

pub async fn build_cases(cluster: &ProcessCluster, duration: Duration) -> Result<Vec<BenchCase>> {
    let administrator = cluster.cli_as(&cluster.administrator);
    administrator.must(&["role", "grant", &identity_uri("service", "billing"), "*=sign,verify"])?;
    let target =
        BenchTarget::connect(cluster, cluster.wait_for_leader(None).await?.0, &cluster.service, duration).await?;
    let data_key = v1::GenerateDataKeyRequest { name: super::calls::KEY.into(), ..Default::default() };
    let mut cases = vec![at_node!(target, "aes_256_gcm", generate_data_key, data_key)];
    for algorithm in MEASURED_ALGORITHMS {
        let algorithm_name = algorithm.as_str().to_lowercase();
        administrator.must(&["key", "create", &algorithm_name, "--algorithm", &algorithm_name])?;
        cases.extend(node_and_local_cases_for_algorithm(&target, algorithm, &algorithm_name).await?);
    }
    Ok(cases)
}

async fn node_and_local_cases_for_algorithm(
    target: &BenchTarget,
    algorithm: Algorithm,
    algorithm_name: &str,
) -> Result<Vec<BenchCase>> {
    let secret = private::generate_non_rsa_secret(algorithm, &mut Drbg::from_seed(Fresh::from_entropy([1; 32])));
    let secret = secret.or_else(|| private::generate_rsa(algorithm).ok()).context("no key")?;
    let key = Rc::new(PrivateKey::parse(algorithm, &secret).context("no key")?);
    let duration = target.duration / 5;

    let local_case = |verb: &str, work: Box<dyn Fn(&PrivateKey) -> bool>| {
        let key = key.clone();
        BenchCase::new(format!("{verb} {algorithm_name} alone"), move || {
            std::future::ready(work(&key).then(|| measure_on_this_thread(duration, || work(&key))).context("it fails"))
        })
    };

    let name = format!("tenants/default/keys/{algorithm_name}");
    let mut node = CryptoClient::new(target.channel.clone());

    if algorithm.check_purpose(Purpose::Sign).is_ok() {
        let scheme = SignatureScheme::default_for(algorithm);
        let data = Some(DATA.into());
        let input = || SignInput::Data(DATA.into());
        let sign = v1::SignRequest { name: name.clone(), data: data.clone(), ..Default::default() };
        let signature = node.sign(sign.clone()).await?.into_inner().signature;
        let own = key.sign(&input(), scheme).context(algorithm_name)?;

        return Ok(vec![
            at_node!(target, algorithm_name, sign, sign),
            local_case("sign", Box::new(move |key| key.sign(&input(), scheme).is_ok())),
            at_node!(target, algorithm_name, verify, v1::VerifyRequest { name, data, signature, ..Default::default() }),
            local_case("verify", Box::new(move |key| key.verify(&input(), scheme, &own).is_ok())),
        ]);
    }

    if algorithm.check_purpose(Purpose::Encrypt).is_ok() {
        let encrypt = v1::EncryptRequest { name: name.clone(), plaintext: DATA.into(), ..Default::default() };
        let input = SecretBytes::from_vec(DATA.into());
        let ciphertext = node.encrypt(encrypt.clone()).await?.into_inner().ciphertext;
        let own = key.encrypt(&input, OaepHash::KeyDefault).context(algorithm_name)?;

        return Ok(vec![
            at_node!(target, algorithm_name, encrypt, encrypt),
            local_case("encrypt", Box::new(move |key| key.encrypt(&input, OaepHash::KeyDefault).is_ok())),
            at_node!(target, algorithm_name, decrypt, v1::DecryptRequest { name, ciphertext, ..Default::default() }),
            local_case("decrypt", Box::new(move |key| key.decrypt(&own, OaepHash::KeyDefault).is_ok())),
        ]);
    }

    // ML-KEM takes the same time for any bytes of the right length.
    let theirs = match algorithm {
        MlKem768 => vec![7; 1_088],
        KemXwing => vec![7; 1_120],
        _ => key.public_key().to_vec(),
    };
    Ok(vec![
        at_node!(
            target,
            algorithm_name,
            decapsulate,
            v1::DecapsulateRequest { name, ciphertext: theirs.clone().into(), ..Default::default() }
        ),
        local_case("decapsulate", Box::new(move |key| key.decapsulate(&theirs).is_ok())),
    ])
}
