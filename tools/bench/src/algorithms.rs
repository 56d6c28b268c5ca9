//! Measures each operation of each algorithm family at the leader, against the same operation in this process.

use super::bulk::on_this_thread;
use super::{Case, Target};
use claviger_core::algorithm::Algorithm::{self, *};
use claviger_core::algorithm::Purpose;
use claviger_core::crypto::private::{self, PrivateKey, SignInput};
use claviger_core::drbg::{Drbg, Fresh};
use claviger_core::secret::SecretBytes;
use claviger_harness::cluster::Cluster;
use claviger_harness::error::{About, Result};
use claviger_harness::pki::uri;
use claviger_proto::v1::{self, crypto_client::CryptoClient};
use std::rc::Rc;
use std::time::Duration;

const MEASURED: [Algorithm; 12] = [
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

pub async fn cases(cluster: &Cluster, lasts: Duration) -> Result<Vec<Case>> {
    let administrator = cluster.tool(&cluster.administrator);
    administrator.must(&["role", "grant", &uri("service", "billing"), "*=sign,verify"])?;
    let target = Target::node(cluster, cluster.leader(None).await?.0, &cluster.service, lasts).await?;
    let data_key = v1::GenerateDataKeyRequest { name: super::calls::KEY.into(), ..Default::default() };
    let mut cases = vec![at_node!(target, "aes_256_gcm", generate_data_key, data_key)];
    for algorithm in MEASURED {
        let word = algorithm.word().to_lowercase();
        administrator.must(&["key", "create", &word, "--algorithm", &word])?;
        cases.extend(operations(&target, algorithm, &word).await?);
    }
    Ok(cases)
}

async fn operations(target: &Target, algorithm: Algorithm, word: &str) -> Result<Vec<Case>> {
    let secret = private::generate(algorithm, &mut Drbg::grow(Fresh::drawn([1; 32])));
    let secret = secret.or_else(|| private::generate_rsa(algorithm).ok()).about("no key")?;
    let (key, lasts) = (Rc::new(PrivateKey::parse(algorithm, &secret).about("no key")?), target.lasts / 5);
    let alone = |verb: &str, work: Box<dyn Fn(&PrivateKey) -> bool>| {
        let key = key.clone();
        Case::new(format!("{verb} {word} alone"), move || {
            std::future::ready(work(&key).then(|| on_this_thread(lasts, || work(&key))).about("it fails"))
        })
    };
    let (name, mut node) = (format!("tenants/default/keys/{word}"), CryptoClient::new(target.channel.clone()));
    if algorithm.check(Purpose::Sign).is_ok() {
        let (data, input) = (Some(DATA.into()), || SignInput::Data(DATA.into()));
        let sign = v1::SignRequest { name: name.clone(), data: data.clone(), ..Default::default() };
        let (signature, own) = (node.sign(sign.clone()).await?.into_inner().signature, key.sign(&input()).about(word)?);
        return Ok(vec![
            at_node!(target, word, sign, sign),
            alone("sign", Box::new(move |key| key.sign(&input()).is_ok())),
            at_node!(target, word, verify, v1::VerifyRequest { name, data, signature, ..Default::default() }),
            alone("verify", Box::new(move |key| key.verify(&input(), &own).is_ok())),
        ]);
    }
    if algorithm.check(Purpose::Encrypt).is_ok() {
        let (encrypt, input) = (
            v1::EncryptRequest { name: name.clone(), plaintext: DATA.into(), ..Default::default() },
            SecretBytes::take(DATA.into()),
        );
        let (ciphertext, own) =
            (node.encrypt(encrypt.clone()).await?.into_inner().ciphertext, key.encrypt(&input).about(word)?);
        return Ok(vec![
            at_node!(target, word, encrypt, encrypt),
            alone("encrypt", Box::new(move |key| key.encrypt(&input).is_ok())),
            at_node!(target, word, decrypt, v1::DecryptRequest { name, ciphertext, ..Default::default() }),
            alone("decrypt", Box::new(move |key| key.decrypt(&own).is_ok())),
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
            word,
            decapsulate,
            v1::DecapsulateRequest { name, ciphertext: theirs.clone().into(), ..Default::default() }
        ),
        alone("decapsulate", Box::new(move |key| key.decapsulate(&theirs).is_ok())),
    ])
}
