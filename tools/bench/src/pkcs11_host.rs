//! Measures `C_Sign` of a PKCS #11 module. Modules take their settings from the environment, once. So each measurement starts this
//! program again as the module's host.

use super::BenchCase;
use super::meter::{BenchSample, ServerPids, summarize_into_sample};
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::tool::{Tool, binary};
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::mechanism::Mechanism;
use cryptoki::object::{Attribute, KeyType, ObjectClass};
use cryptoki::session::UserType;
use cryptoki::types::AuthPin;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub const DIGEST: &[u8] = &[7; 32];
/// These come before the measurement, and open the connection.
const WARM_UP_SIGNATURES: usize = 20;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum HostKey {
    Ecdsa,
    RsaPkcs1,
    Hmac,
}

impl HostKey {
    fn template(self) -> [Attribute; 2] {
        match self {
            HostKey::Ecdsa => [Attribute::Class(ObjectClass::PRIVATE_KEY), Attribute::KeyType(KeyType::EC)],
            HostKey::RsaPkcs1 => [Attribute::Class(ObjectClass::PRIVATE_KEY), Attribute::KeyType(KeyType::RSA)],
            HostKey::Hmac => [Attribute::Class(ObjectClass::SECRET_KEY), Attribute::KeyType(KeyType::GENERIC_SECRET)],
        }
    }

    fn mechanism(self) -> Mechanism<'static> {
        match self {
            HostKey::Ecdsa => Mechanism::Ecdsa,
            HostKey::RsaPkcs1 => Mechanism::RsaPkcs,
            HostKey::Hmac => Mechanism::Sha256Hmac,
        }
    }
}

/// The host signs with the first token's only key of this type.
#[derive(Serialize, Deserialize)]
pub struct HostTask {
    pub module: PathBuf,
    pub pin: Option<String>,
    pub key: HostKey,
    pub threads: usize,
    pub duration: Duration,
    /// The processes whose CPU time is counted.
    pub servers: Vec<u32>,
}

impl HostTask {
    /// `environment` holds the module's variables.
    pub fn into_case(self, name: &str, environment: &Tool) -> Result<BenchCase> {
        let host = environment.clone().with_program(binary("bench")?);
        let task = serde_json::json!(self).to_string();
        Ok(BenchCase::new(name, move || {
            let printed = host.must(&["--pkcs11-host", &task]).and_then(|ran| ran.json());
            std::future::ready(printed.and_then(|json| serde_json::from_value(json).context("the host's output")))
        }))
    }
}

/// `task` is a [`HostTask`] in JSON.
pub fn run_host(task: &str) -> Result<BenchSample> {
    let HostTask { module, pin, key: kind, threads, duration, servers } =
        serde_json::from_str(task).context("the task")?;
    let module = Pkcs11::new(module).context("loading the module")?;
    module.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)).context("C_Initialize")?;

    let slot = *module.get_slots_with_initialized_token().context("C_GetSlotList")?.first().context("no token")?;
    let session = module.open_ro_session(slot).context("C_OpenSession")?;
    session.login(UserType::User, pin.map(|pin| AuthPin::new(pin.into())).as_ref()).context("C_Login")?;
    let key = *session.find_objects(&kind.template()).context("C_FindObjects")?.first().context("no key")?;

    // Without servers, the module does the work in this process.
    let servers = ServerPids(if servers.is_empty() { vec![std::process::id()] } else { servers });
    let mut signers = Vec::new();
    for _ in 0..threads {
        let session = module.open_ro_session(slot).context("C_OpenSession")?;
        let sign = move || session.sign(&kind.mechanism(), key, DIGEST).map(drop).context("C_Sign");
        (0..WARM_UP_SIGNATURES.div_ceil(threads)).try_for_each(|_| sign())?;
        signers.push(sign);
    }

    let before = servers.cpu_times_us()?;
    let started = Instant::now();
    let mut latencies = Vec::new();
    std::thread::scope(|scope| {
        let spawn = |sign| scope.spawn(move || repeat_until(started + duration, sign));
        let workers: Vec<_> = signers.into_iter().map(spawn).collect();
        for worker in workers {
            latencies.extend(worker.join().ok().context("a thread panicked")??);
        }
        Ok(summarize_into_sample(latencies, started.elapsed(), &servers.cpu_times_since_us(&before)?))
    })
}

/// Returns the latencies.
fn repeat_until(end: Instant, operation: impl Fn() -> Result<()>) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let sent_at = Instant::now();
        operation()?;
        latencies.push(sent_at.elapsed());
    }
    Ok(latencies)
}
