//! Tests what a device can do for a node, with the calls that a node makes. Each test generates a key, and deletes it again.
#![allow(clippy::disallowed_methods, reason = "a PKCS #11 module is never used in the simulator")]

use crate::key::TokenKey;
use crate::login::{Login, ObjectQuery};
use crate::token::{KeyUsage, Pkcs11Library, SessionResult, destroy_objects, generate_and_test_key, load_tested_key};
use crate::{Pkcs11Settings, hmac_keys, signing_keys};
use claviger_core::algorithm::Algorithm::{self, *};
use claviger_core::crypto::hsm_key::{HsmKey, HsmKeyType, HsmSignRequest, hsm_label};
use claviger_core::name::MaterialId;
use claviger_core::secret::SecretBytes;
use claviger_env::entropy::{Entropy, draw_fresh};
use claviger_env::hsm::HsmKeyFailed;
use cryptoki::session::Session;
use std::time::{Duration, Instant};

/// The algorithms of one list share a key, because a small device needs minutes for an RSA key.
const ALGORITHMS: [&[Algorithm]; 9] = [
    &[Aes256Gcm],
    &[EcSignP256Sha256],
    &[EcSignP384Sha384],
    &[EcSignP521Sha512],
    &[EcSignSecp256k1Sha256],
    &[EcSignEd25519],
    &[RsaSignPkcs12048Sha256, RsaSignPss2048Sha256],
    &[RsaSignPkcs13072Sha256, RsaSignPss3072Sha256],
    &[RsaSignPkcs14096Sha256, RsaSignPss4096Sha256],
];
/// A call is repeated this often, but not for longer than `TIMING_MAX`.
const CALLS_MAX: u32 = 10;
const TIMING_MAX: Duration = Duration::from_secs(1);

/// One line of the result.
pub struct DeviceFinding {
    pub subject: String,
    /// What was seen, or why it does not work.
    pub outcome: Result<String, String>,
}

/// Returns the keys that it could not delete.
pub(crate) fn log_in_and_test(
    library: &Pkcs11Library,
    settings: &Pkcs11Settings,
    pin: &SecretBytes,
    entropy: &dyn Entropy,
    report: &mut dyn FnMut(DeviceFinding),
) -> SessionResult<Vec<MaterialId>> {
    let session = library.log_in(settings, pin)?;
    let login = library.share_login(settings)?;
    let new_id = || MaterialId(draw_fresh(entropy).into_bytes());

    let mut report_slot = |subject: String, outcome: SessionResult<String>| {
        report(DeviceFinding { subject, outcome: outcome.map_err(|why| why.to_string()) });
    };
    report_slot("login".into(), library.describe_token(&settings.token));

    if let Some(label) = &settings.key {
        let outcome = load_tested_key(&session, label, entropy).and_then(|key| time_slot_key(&session, &key));
        report_slot(format!("your key {label:?}"), outcome);
    }

    for usage in KeyUsage::ALL {
        let kind = match usage {
            KeyUsage::Encrypt => "AES-GCM".into(),
            KeyUsage::Wrap => "AES key wrap".into(),
            KeyUsage::RsaDecrypt(bits) => format!("RSA-{bits}"),
        };
        report_slot(format!("slot with {kind}"), test_slot_key(&session, &hsm_label(&new_id()), usage, entropy));
    }

    let mut undeleted = Vec::new();
    for algorithms in ALGORITHMS {
        let id = new_id();
        if test_key(&login, algorithms, id, report) {
            undeleted.push(id);
        }
    }
    Ok(undeleted)
}

fn test_slot_key(session: &Session, label: &str, usage: KeyUsage, entropy: &dyn Entropy) -> SessionResult<String> {
    let (key, objects) = generate_and_test_key(session, label, usage, entropy)?;
    let outcome = time_slot_key(session, &key);

    destroy_objects(session, &objects)?;
    outcome
}

fn time_slot_key(session: &Session, key: &TokenKey) -> SessionResult<String> {
    let each = time_calls(|| key.check_still_decrypts(session))?;
    Ok(format!("{each:.1?} to decrypt, with {}", key.cipher_name()))
}

/// True if the key could not be deleted.
fn test_key(login: &Login, algorithms: &[Algorithm], id: MaterialId, report: &mut dyn FnMut(DeviceFinding)) -> bool {
    let key_type = HsmKeyType::for_algorithm(algorithms[0]).expect("these algorithms are for HSMs");

    let began = Instant::now();
    let generated = signing_keys::generate(login, key_type, id);
    let generation = began.elapsed();

    for algorithm in algorithms {
        let timed = generated.clone().and_then(|key| match key_type {
            HsmKeyType::Hmac => time_hmacs(login, &key).map(|each| format!("{each:.1?} for an HMAC")),
            _ => time_signatures(login, key, *algorithm).map(|each| format!("{each:.1?} to sign")),
        });
        let outcome = timed.map(|speed| format!("{speed}, {generation:.1?} to generate"));
        report(DeviceFinding {
            subject: algorithm.as_str().to_lowercase(),
            outcome: outcome.map_err(|why| why.to_string()),
        });
    }

    // With `Doubled`, the objects are not ours.
    generated != Err(HsmKeyFailed::Doubled) && signing_keys::discard(login, id).is_err()
}

/// Call this after the module was finalized: tpm2-pkcs11 holds on to a key that has failed to sign.
pub(crate) fn log_in_and_delete(
    library: &Pkcs11Library,
    settings: &Pkcs11Settings,
    pin: &SecretBytes,
    ids: &[MaterialId],
    report: &mut dyn FnMut(DeviceFinding),
) -> SessionResult<()> {
    let _session = library.log_in(settings, pin)?;
    let login = library.share_login(settings)?;

    for id in ids {
        if let Err(why) = signing_keys::discard(&login, *id) {
            report(DeviceFinding { subject: format!("deleting {}", hsm_label(id)), outcome: Err(why.to_string()) });
        }
    }
    Ok(())
}

fn time_signatures(login: &Login, key: HsmKey, algorithm: Algorithm) -> Result<Duration, HsmKeyFailed> {
    let request = HsmSignRequest::for_test(key, algorithm, [0; 32]);
    let request = request.map_err(|error| HsmKeyFailed::Unsupported(error.to_string()))?;
    time_calls(|| signing_keys::sign(login, &request).map(drop))
}

fn time_hmacs(login: &Login, key: &HsmKey) -> Result<Duration, HsmKeyFailed> {
    let query = ObjectQuery::new(HsmKeyType::Hmac, key.id.clone(), key.export);

    time_calls(|| match signing_keys::use_key(login, &query, hmac_keys::read_check_value)? == key.public_key {
        true => Ok(()),
        false => Err(HsmKeyFailed::WrongCheckValue),
    })
}

/// The mean time of one call.
fn time_calls<E>(call: impl Fn() -> Result<(), E>) -> Result<Duration, E> {
    let began = Instant::now();
    let mut count = 0;

    while count == 0 || (count < CALLS_MAX && began.elapsed() < TIMING_MAX) {
        call()?;
        count += 1;
    }
    Ok(began.elapsed() / count)
}
