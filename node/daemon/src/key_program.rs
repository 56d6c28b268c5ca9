//! Uses an external program instead of an HSM. The program in `[hsm] program` prints a key that a TPM or another key store has
//! unwrapped. That key locks the node's slot, and is wiped after each use.

mod output;
mod process;
#[cfg(test)]
mod tests;

use crate::config::ProgramSection;
use claviger_core::crypto::kdf::{self, KdfContext, label};
use claviger_core::crypto::sha256_of_secret;
use claviger_core::secret::{Secret32, SecretBytes};
use claviger_env::disk::BoxFuture;
use claviger_env::entropy::{Entropy, draw_fresh};
use claviger_env::hsm::{Hsm, HsmFailed};
use claviger_server::NodeHsm;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Time limit for one run of the program. A hardware TPM can need many seconds to derive its primary key.
pub const RUN_TIME_MAX: Duration = Duration::from_secs(30);
/// After a successful run, probes wait this long before they rerun the program. The external key store may bill and log each run.
const RECHECK_AFTER: Duration = Duration::from_secs(300);
/// The first and the longest pause before a retry. The pause doubles with each retry.
const RETRY_AFTER: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));
const LOCK_RETRY_AFTER: Duration = Duration::from_secs(15);
/// `slot add` may rerun a failing program this many times in a row before it must wait for the retry pause. This lets an operator try
/// a repaired program at once.
const LOCK_FAILURES_MAX: u32 = 3;
const KEY_ID_DOMAIN: &[u8] = b"claviger/v1/program-key-id\0";

/// Identifies a key without revealing it. Each slot stores the ID, so slots for other keys can be skipped without running the program.
type KeyId = [u8; 8];

#[derive(Clone)]
pub struct KeyProgram(Arc<Shared>);

struct Shared {
    settings: ProgramSection,
    time_limit: Duration,
    entropy: Arc<dyn Entropy>,
    /// Held while the program runs, because a TPM supports only a few sessions at a time.
    running: tokio::sync::Mutex<()>,
    last_run: Mutex<Option<LastRun>>,
    /// The key that most recently unlocked a slot.
    slot_key: Mutex<Option<KeyId>>,
}

struct LastRun {
    result: Result<KeyId, HsmFailed>,
    ended: Instant,
    /// True if a slot was rejected after this run because the slot needs a different key than the program printed.
    is_other_key_wanted: bool,
    retry_after: Duration,
    /// Failed runs for `slot add` since the program last worked.
    lock_failures: u32,
}

impl LastRun {
    fn needs_retry(&self) -> bool {
        self.result.is_err() || self.is_other_key_wanted
    }

    fn is_outdated(&self) -> bool {
        self.ended.elapsed() >= if self.needs_retry() { self.retry_after } else { RECHECK_AFTER }
    }
}

impl KeyProgram {
    pub fn new(settings: ProgramSection, time_limit: Duration, entropy: Arc<dyn Entropy>) -> KeyProgram {
        KeyProgram(Arc::new(Shared {
            settings,
            time_limit,
            entropy,
            running: tokio::sync::Mutex::new(()),
            last_run: Mutex::new(None),
            slot_key: Mutex::new(None),
        }))
    }

    /// Runs the program twice, and checks that it prints the same key both times.
    ///
    /// # Errors
    /// Fails if a run fails, or if the two keys differ.
    pub async fn check_prints_one_key(&self) -> Result<(), HsmFailed> {
        if key_id(&self.fetch_key().await?) == key_id(&self.fetch_key().await?) {
            return Ok(());
        }
        let why = "the program prints another key each time; it must unwrap a stored key, and not generate one";
        Err(HsmFailed::NeedsOperator(why.into()))
    }

    async fn fetch_key(&self) -> Result<Secret32, HsmFailed> {
        let _alone = self.0.running.lock().await;
        let printed = process::run_and_read_stdout(&self.0.settings, self.0.time_limit).await;
        let key = printed.and_then(|printed| output::parse_key(&printed));
        let key = key.map_err(|why| {
            let hint = self.0.settings.shell_line_hint().map(|hint| format!("; {hint}")).unwrap_or_default();
            HsmFailed::Unavailable(format!("the program `{}` {why}{hint}", self.0.settings.program))
        });

        self.record_run(key.as_ref().map(key_id).map_err(Clone::clone));
        key
    }

    /// Limits how often `slot add` runs a failing program. Older clients repeat `slot add` five times per second, and each run may
    /// count as a failed login at the external key store.
    fn limit_runs_of_failing_program(&self) -> Result<(), HsmFailed> {
        let mut last_run = self.0.last_run.lock();
        let Some(last) = last_run.as_mut().filter(|last| last.result.is_err()) else { return Ok(()) };
        if last.lock_failures >= LOCK_FAILURES_MAX && last.ended.elapsed() < LOCK_RETRY_AFTER {
            return last.result.clone().map(drop);
        }
        last.lock_failures = last.lock_failures.saturating_add(1);
        Ok(())
    }

    fn record_run(&self, result: Result<KeyId, HsmFailed>) {
        let mut last_run = self.0.last_run.lock();
        if let Some(LastRun { result: Ok(before), .. }) = &*last_run
            && let Ok(now) = &result
            && before != now
        {
            tracing::warn!(
                "the program of [hsm] prints a different key than before; a slot opens only with the key that locked it"
            );
        }

        let retried = last_run.as_ref().filter(|last| last.needs_retry());
        let (first_pause, longest_pause) = RETRY_AFTER;
        let retry_after = retried.map_or(first_pause, |last| longest_pause.min(last.retry_after * 2));
        let lock_failures = last_run.as_ref().filter(|_| result.is_err()).map_or(0, |last| last.lock_failures);
        *last_run =
            Some(LastRun { result, ended: Instant::now(), is_other_key_wanted: false, retry_after, lock_failures });
    }

    /// Returns true if the program's last run printed a key other than `wanted`. In that case, a probe soon runs the program again.
    fn note_if_other_key_is_wanted(&self, wanted: &KeyId) -> bool {
        let mut last_run = self.0.last_run.lock();
        let Some(last) = last_run.as_mut() else { return false };

        let is_other = last.result.as_ref().is_ok_and(|printed| printed != wanted);
        if is_other {
            last.is_other_key_wanted = true;
        }
        is_other
    }
}

impl Hsm for KeyProgram {
    fn lock(&self, secret: SecretBytes, context: Vec<u8>) -> BoxFuture<'static, Result<Vec<u8>, HsmFailed>> {
        let program = self.clone();
        Box::pin(async move {
            program.limit_runs_of_failing_program()?;
            let key = program.fetch_key().await?;

            let ctx = KdfContext::new().len_prefixed(&context);
            let salt = draw_fresh(&*program.0.entropy);
            let sealed = kdf::seal_with_single_use_key(&key, label::SLOT_LOCK, &ctx, secret.expose(), salt);
            Ok([NodeHsm::LOCKED_BY_PROGRAM, &key_id(&key), &sealed].concat())
        })
    }

    fn unlock(&self, locked: Vec<u8>, context: Vec<u8>) -> BoxFuture<'static, Result<SecretBytes, HsmFailed>> {
        let program = self.clone();
        Box::pin(async move {
            let parts = locked.strip_prefix(NodeHsm::LOCKED_BY_PROGRAM).and_then(<[u8]>::split_first_chunk);
            let (wanted, sealed) = parts.ok_or(HsmFailed::CannotDecrypt)?;
            if program.note_if_other_key_is_wanted(wanted) {
                return Err(HsmFailed::CannotDecrypt);
            }

            let key = program.fetch_key().await?;
            let ctx = KdfContext::new().len_prefixed(&context);
            let secret = kdf::open_with_single_use_key(&key, label::SLOT_LOCK, &ctx, sealed);
            let secret = secret.filter(|_| key_id(&key) == *wanted).ok_or(HsmFailed::CannotDecrypt)?;

            *program.0.slot_key.lock() = Some(*wanted);
            Ok(secret)
        })
    }

    fn probe(&self) -> BoxFuture<'static, Result<(), HsmFailed>> {
        let program = self.clone();
        let known = self.0.last_run.lock().as_ref().filter(|last| !last.is_outdated()).map(|last| last.result.clone());

        Box::pin(async move {
            match known {
                Some(result) => result.map(drop)?,
                None => program.fetch_key().await.map(drop)?,
            }

            let slot_key = *program.0.slot_key.lock();
            if slot_key.is_some_and(|wanted| program.note_if_other_key_is_wanted(&wanted)) {
                let why = "the program prints a key that does not unlock the node's slot; put the old wrapped key \
                     back, or run `claviger operator slot add`";
                return Err(HsmFailed::NeedsOperator(why.into()));
            }
            Ok(())
        })
    }
}

fn key_id(key: &Secret32) -> KeyId {
    *sha256_of_secret(&[KEY_ID_DOMAIN, key.expose()]).0.first_chunk().expect("a digest has 32 bytes")
}
