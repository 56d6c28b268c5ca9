//! TLS configs that are reloaded when their files change.

use super::expiry_warnings::OwnExpiryWarnings;
use super::{KeyFileError, TlsConfigs};
use crate::config::DaemonConfig;
use arc_swap::ArcSwap;
use claviger_core::time::UnixMs;
use claviger_env::clock::Clock;
use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    time::Duration,
};

/// Time between two checks for changed files.
const FILE_CHECK_MS: u64 = 5_000;

pub struct LiveTls {
    current: ArcSwap<TlsConfigs>,
    generation: AtomicU64,
    config: DaemonConfig,
    clock: Arc<dyn Clock>,
    reload_failures: AtomicU64,
    reload_failed: AtomicBool,
    /// File stamps taken before the first read, so that a change during node startup is noticed.
    first_stamps: Vec<Option<FileStamp>>,
}

impl LiveTls {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// As [`TlsConfigs::load`].
    pub fn load(config: &DaemonConfig, clock: Arc<dyn Clock>) -> Result<Arc<LiveTls>, KeyFileError> {
        let first_stamps = file_stamps(config);
        let first = TlsConfigs::load(config, clock.now())?;

        Ok(Arc::new(LiveTls {
            current: ArcSwap::from_pointee(first),
            generation: AtomicU64::new(0),
            config: config.clone(),
            clock,
            reload_failures: AtomicU64::new(0),
            reload_failed: AtomicBool::new(false),
            first_stamps,
        }))
    }

    pub fn configs(&self) -> Arc<TlsConfigs> {
        self.current.load_full()
    }

    /// Returns how many times the TLS configs have been replaced. Call this before [`LiveTls::configs`], so that the configs that you
    /// get are at least as new as this generation number.
    pub fn reload_generation(&self) -> u64 {
        self.generation.load(Acquire)
    }

    /// Returns the seconds until each certificate expires, by setting name. The value is negative for an expired certificate.
    pub fn seconds_until_expiry(&self) -> Vec<(&'static str, i64)> {
        let now = self.clock.now();
        let left =
            |at: UnixMs| i64::try_from(at.0).unwrap_or(i64::MAX) / 1_000 - i64::try_from(now.0 / 1_000).unwrap_or(0);
        self.current.load().expiries.iter().map(|(section, period)| (*section, left(period.expires_at))).collect()
    }

    /// Reloads the files, and returns an error for each unusable file. The old content of an unusable file stays in use.
    pub fn reload(&self) -> Vec<KeyFileError> {
        let mut refused = Vec::new();
        match self.configs().load_again(&self.config, self.clock.now(), &mut refused) {
            Ok(next) => {
                self.current.store(Arc::new(next));
                self.generation.fetch_add(1, Release);
            }
            Err(error) => {
                let message = format!("{}; until this is fixed, no changed file takes effect", error.message);
                refused.push(KeyFileError { message, ..error });
            }
        }

        self.reload_failed.store(!refused.is_empty(), Relaxed);
        self.reload_failures.fetch_add(u64::from(!refused.is_empty()), Relaxed);
        refused
    }

    /// How many reloads have failed, and whether the last one succeeded.
    pub fn reload_failures_and_last_success(&self) -> (u64, bool) {
        (self.reload_failures.load(Relaxed), !self.reload_failed.load(Relaxed))
    }

    /// Reloads the files whenever one of them changes or SIGHUP arrives on `hangup`. After each reload, calls `reloaded` with true if
    /// the reload failed. Also logs certificates that expire soon. Never returns.
    pub async fn reload_on_file_change_or_sighup(
        self: Arc<Self>,
        mut hangup: tokio::signal::unix::Signal,
        reloaded: impl Fn(bool),
    ) {
        let mut seen = self.first_stamps.clone();
        let mut warnings = OwnExpiryWarnings::default();
        loop {
            for (setting, period) in &self.configs().expiries {
                warnings.warn_if_due(setting, *period, self.clock.now());
            }

            tokio::select! {
                biased;
                _ = hangup.recv() => {}
                () = tokio::time::sleep(Duration::from_millis(FILE_CHECK_MS)) => if file_stamps(&self.config) == seen { continue },
            }

            seen = file_stamps(&self.config);
            let refused = self.reload();
            reloaded(!refused.is_empty());
            if refused.is_empty() {
                tracing::info!("certificates were read again");
            }
            for error in refused {
                tracing::error!(%error, "certificates could not be read again; the node keeps the old ones from this file");
            }
        }
    }
}

/// File metadata that detects changes: at least one field differs after the file has changed.
#[derive(Clone, PartialEq, Eq)]
struct FileStamp {
    inode: u64,
    changed_seconds: i64,
    changed_nanos: i64,
    size: u64,
}

fn file_stamps(config: &DaemonConfig) -> Vec<Option<FileStamp>> {
    let DaemonConfig { tls_clients, tls_peers, tls_tokens, tls_kmip, tls_workloads, .. } = config;
    let files = [tls_clients, tls_peers].into_iter().flat_map(|t| [&t.ca, &t.cert, &t.key]);
    let files = files.chain(tls_tokens.iter().chain(tls_kmip).flat_map(|t| [&t.cert, &t.key]));
    files.chain(tls_workloads.values()).map(|f| file_stamp(f)).collect()
}

fn file_stamp(file: &Path) -> Option<FileStamp> {
    let metadata = fs::metadata(file).ok()?;
    Some(FileStamp {
        inode: metadata.ino(),
        changed_seconds: metadata.ctime(),
        changed_nanos: metadata.ctime_nsec(),
        size: metadata.size(),
    })
}
