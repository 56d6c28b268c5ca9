//! Disk faults under one node. The node must name the fault, unless no needed data was hit. The cluster must answer
//! correctly throughout. Once its disk is repaired, the node must come back with all data.

use super::history::PowerCutAnomaly;
use super::prng::Prng;
use super::rounds::print_anomalies;
use super::testbed::{Testbed, find_disk_fault_line};
use super::writer::WriterPool;
use claviger_harness::connection::error_code_and_reason;
use claviger_harness::disk::compile_preload_library;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::narrator::print_line;
use claviger_harness::process::LOOK_EVERY;
use claviger_proto::v1::EncryptRequest;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const FAIL_ONCE: &str = include_str!("fail_once.c");
/// The node with the faulty disk.
const VICTIM: u64 = 3;
const REACTION_TIMEOUT: Duration = Duration::from_secs(30);
const WRITE_PHASE: Duration = Duration::from_millis(1_500);
/// Most bytes of tables that are flipped, one after another, until the node notices one.
const TABLE_FLIPS_MAX: usize = 8;
/// Length of a write that is torn, in bytes.
const TORN_BYTES: u64 = 64 << 10;
/// The unit that a disk writes atomically, in bytes.
const PAGE_BYTES: u64 = 4 << 10;
/// Blocks and headers of RocksDB's log, in bytes, and the type of a write's first fragment of several.
const LOG_BLOCK_BYTES: u64 = 32 << 10;
const LOG_HEADER_BYTES: u64 = 7;
const FIRST_FRAGMENT: u8 = 2;
/// The first key of the first writer. It exists from the start.
const PROBE_KEY: &str = "tenants/default/keys/w1-1";

/// What happens to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskDamage {
    /// One sync fails with EIO. The next one would succeed.
    SyncFails,
    /// The file system is full for a while.
    Full,
    /// The power failed during a write: the log has its full length, but some pages of the write are missing.
    Torn,
    /// One bit of a file is flipped.
    Flip(DamageTarget),
}

/// The kind of file in which a bit is flipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageTarget {
    /// A sorted table of RocksDB.
    Table,
    /// Its write-ahead log.
    WriteAhead,
    /// Its list of files.
    Manifest,
    /// The watermarks, which record how far the log was durable.
    Watermark,
    /// The audit log.
    AuditLog,
}

impl DiskDamage {
    /// All faults, in the order in which they are injected.
    pub const ALL: [DiskDamage; 8] = [
        DiskDamage::SyncFails,
        DiskDamage::Full,
        DiskDamage::Torn,
        DiskDamage::Flip(DamageTarget::Table),
        DiskDamage::Flip(DamageTarget::WriteAhead),
        DiskDamage::Flip(DamageTarget::Manifest),
        DiskDamage::Flip(DamageTarget::Watermark),
        DiskDamage::Flip(DamageTarget::AuditLog),
    ];

    fn description(self) -> &'static str {
        match self {
            DiskDamage::SyncFails => "a sync that fails once",
            DiskDamage::Full => "a full disk, freed again",
            DiskDamage::Torn => "a last write that is torn at full length",
            DiskDamage::Flip(DamageTarget::Table) => "a flipped byte in a table (SST)",
            DiskDamage::Flip(DamageTarget::WriteAhead) => "a flipped byte in the write-ahead log",
            DiskDamage::Flip(DamageTarget::Manifest) => "a flipped byte in the MANIFEST",
            DiskDamage::Flip(DamageTarget::Watermark) => "a flipped byte in the watermarks beside the tables",
            DiskDamage::Flip(DamageTarget::AuditLog) => "a flipped byte in the audit log",
        }
    }
}

/// Injects all faults into one cluster, one after another. Returns the anomalies.
pub async fn run_all(prng: &mut Prng) -> Result<Vec<PowerCutAnomaly>> {
    let mut flag = PathBuf::new();
    let mut testbed = Testbed::init(prng, |cluster| {
        flag = cluster.folder.join("fail-once");
        let library = compile_preload_library(&cluster.folder, "fail_once", FAIL_ONCE)?;
        let node = cluster.node_mut(VICTIM)?;
        node.environment.push(("LD_PRELOAD".into(), library));
        node.environment.push(("CLAVIGER_FAIL_ONCE".into(), flag.to_string_lossy().into_owned()));
        Ok(())
    })
    .await?;
    let mut anomalies = Vec::new();
    for damage in DiskDamage::ALL {
        let (observation, found) = match damage {
            DiskDamage::SyncFails => inject_sync_failure(&mut testbed, &flag).await?,
            DiskDamage::Full => inject_full_disk(&mut testbed).await?,
            DiskDamage::Torn => inject_torn_write(&mut testbed, prng).await?,
            DiskDamage::Flip(target) => inject_bit_flip(&mut testbed, target, prng).await?,
        };
        print_line(format_args!(
            "damage: {}: {observation}; {}",
            damage.description(),
            if found.is_empty() { "good" } else { "NOT GOOD" }
        ));
        print_anomalies(&found);
        let has_failed = !found.is_empty();
        anomalies.extend(found);
        if has_failed {
            break;
        }
    }
    Ok(anomalies)
}

/// A description of what happened, and the anomalies.
type DamageOutcome = (String, Vec<PowerCutAnomaly>);

async fn start_writing(testbed: &mut Testbed) -> Result<WriterPool> {
    let writer_pool = testbed.start_writers()?;
    tokio::time::sleep(WRITE_PHASE).await;
    Ok(writer_pool)
}

async fn inject_sync_failure(testbed: &mut Testbed, flag: &Path) -> Result<DamageOutcome> {
    let writer_pool = start_writing(testbed).await?;
    fs::write(flag, b"").context("flag")?;
    let ended = wait_for_exit(testbed).await?;
    testbed.stop_writers(writer_pool).await?;
    let (observation, unexplained) = describe_victim(testbed, ended)?;
    let mut anomalies = testbed.restart_and_check(&[VICTIM]).await?.anomalies;
    anomalies.extend(unexplained);
    if !ended {
        anomalies.push(PowerCutAnomaly::Stuck("the node went on after a sync that failed".into()));
    }
    Ok((observation, anomalies))
}

async fn inject_full_disk(testbed: &mut Testbed) -> Result<DamageOutcome> {
    let writer_pool = start_writing(testbed).await?;
    testbed.volume(VICTIM)?.fill()?;
    let refused = wait_for_disk_full_refusal(testbed).await?;
    testbed.stop_writers(writer_pool).await?;
    let ended = testbed.cluster.node_mut(VICTIM)?.has_exited()?;
    let (observation, unexplained) =
        if refused && !ended { ("refused as book_full".into(), None) } else { describe_victim(testbed, ended)? };
    testbed.cluster.node_mut(VICTIM)?.kill()?;
    testbed.volume(VICTIM)?.free()?;
    let mut anomalies = testbed.restart_and_check(&[VICTIM]).await?.anomalies;
    anomalies.extend(unexplained);
    if !refused && !ended {
        anomalies.push(PowerCutAnomaly::Stuck("the node went on with a full disk".into()));
    }
    Ok((observation, anomalies))
}

/// A torn write was never acknowledged, so the node must restart without an error.
async fn inject_torn_write(testbed: &mut Testbed, prng: &mut Prng) -> Result<DamageOutcome> {
    let writer_pool = start_writing(testbed).await?;
    testbed.stop_writers(writer_pool).await?;
    testbed.cluster.node_mut(VICTIM)?.kill()?;
    let file = newest_wal_file(&testbed.cluster.node(VICTIM)?.settings.data.join("tables"))?;
    let length = fs::metadata(&file).context(file.display())?.len();
    let arrived = PAGE_BYTES * (1 + prng.below(TORN_BYTES / PAGE_BYTES - 1));
    let mut log = OpenOptions::new().append(true).open(&file).context(file.display())?;
    log.write_all(&torn_write_bytes(length, arrived, prng)).and_then(|()| log.sync_all()).context(file.display())?;
    let observation = format!("{arrived} of {TORN_BYTES} bytes arrived");
    Ok((observation, testbed.restart_and_check(&[VICTIM]).await?.anomalies))
}

/// The bytes of a torn write at the end of a log of this length. Only the first `arrived` bytes reached the disk: the
/// first fragment, which runs to the end of a block (`db/log_format.h` of RocksDB). The rest is zeroes.
fn torn_write_bytes(length: u64, arrived: u64, prng: &mut Prng) -> Vec<u8> {
    let room = LOG_BLOCK_BYTES - length % LOG_BLOCK_BYTES;
    let (padding, room) = if room <= LOG_HEADER_BYTES { (room, LOG_BLOCK_BYTES) } else { (0, room) };
    let content = u16::try_from(room - LOG_HEADER_BYTES).expect("shorter than a block");
    let mut write = vec![0; padding as usize];
    write.extend((0..4).map(|_| prng.below(256) as u8));
    write.extend(content.to_le_bytes());
    write.push(FIRST_FRAGMENT);
    write.extend((write.len() as u64..arrived).map(|_| prng.below(256) as u8));
    write.resize(TORN_BYTES as usize, 0);
    write
}

/// The write-ahead log that was written last.
fn newest_wal_file(tables: &Path) -> Result<PathBuf> {
    let listed = fs::read_dir(tables).context(tables.display())?.filter_map(|entry| Some(entry.ok()?.path()));
    let logs = listed.filter(|file| file.extension().is_some_and(|ending| ending == "log"));
    logs.filter(|file| fs::metadata(file).is_ok_and(|m| m.len() > 0)).max().context("no write-ahead log")
}

/// Waits until the victim has exited. False after the timeout.
async fn wait_for_exit(testbed: &mut Testbed) -> Result<bool> {
    let (started, node) = (Instant::now(), testbed.cluster.node_mut(VICTIM)?);
    while !node.has_exited()? {
        if started.elapsed() > REACTION_TIMEOUT {
            return Ok(false);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(true)
}

/// Waits until the victim refuses a call as `book_full`. False if it exits first, or after the timeout.
async fn wait_for_disk_full_refusal(testbed: &mut Testbed) -> Result<bool> {
    let started = Instant::now();
    while started.elapsed() < REACTION_TIMEOUT && !testbed.cluster.node_mut(VICTIM)?.has_exited()? {
        let Ok(connection) = testbed.cluster.connect(VICTIM, &testbed.cluster.service).await else { continue };
        let request = EncryptRequest { name: PROBE_KEY.into(), ..Default::default() };
        if error_code_and_reason(connection.crypto().encrypt(request).await)
            .is_some_and(|(_, reason)| reason == "book_full")
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Describes the victim's state and the cause in its log. Also returns an anomaly if it exited without logging a cause.
fn describe_victim(testbed: &Testbed, ended: bool) -> Result<(String, Option<PowerCutAnomaly>)> {
    let log = testbed.log_since_start(VICTIM)?;
    let line = find_disk_fault_line(&log);
    let unexplained = ended && line.is_none();
    let observation =
        format!("the node {}: {}", if ended { "ended" } else { "runs" }, line.unwrap_or("no known cause in its log"));
    Ok((
        observation,
        unexplained.then(|| PowerCutAnomaly::Stuck("the node exited without logging a known cause".into())),
    ))
}

/// Flips one bit. In tables it flips further ones until the node notices, because a table may hold data that is no
/// longer read.
async fn inject_bit_flip(testbed: &mut Testbed, target: DamageTarget, prng: &mut Prng) -> Result<DamageOutcome> {
    for _ in 1..TABLE_FLIPS_MAX {
        let (observation, anomalies, noticed) = flip_once(testbed, target, prng).await?;
        if noticed || !anomalies.is_empty() || target != DamageTarget::Table {
            return Ok((observation, anomalies));
        }
        print_line(format_args!("damage: {observation}; another one"));
    }
    let (observation, mut anomalies, noticed) = flip_once(testbed, target, prng).await?;
    if !noticed {
        anomalies
            .push(PowerCutAnomaly::Stuck(format!("{TABLE_FLIPS_MAX} flipped bytes in tables, and none was noticed")));
    }
    Ok((observation, anomalies))
}

/// Flips a bit while the node is down, starts the node, and flips the bit back if the node reported it. The last value
/// is true if it did.
async fn flip_once(
    testbed: &mut Testbed,
    target: DamageTarget,
    prng: &mut Prng,
) -> Result<(String, Vec<PowerCutAnomaly>, bool)> {
    let writer_pool = start_writing(testbed).await?;
    testbed.stop_writers(writer_pool).await?;
    testbed.cluster.node_mut(VICTIM)?.kill()?;
    let file = target.largest_file(&testbed.cluster.node(VICTIM)?.settings.data)?;
    let offset = random_early_offset(&file, prng)?;
    flip_bit_at(&file, offset)?;
    let verdict = testbed.restart_and_check(&[VICTIM]).await?;
    let file_name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let Some(name) = target.find_damage_report(&verdict.anomalies) else {
        let mut anomalies = target.add_anomaly_if_unnoticed(verdict.anomalies);
        anomalies.extend(revert_table_flip(testbed, target, &file, offset).await?);
        return Ok((format!("{file_name} at {offset}: the node did not refuse"), anomalies, false));
    };
    let observation = format!("{file_name} at {offset}: {name}");
    testbed.cluster.node_mut(VICTIM)?.kill()?;
    flip_bit_at(&file, offset)?;
    Ok((observation, testbed.restart_and_check(&[VICTIM]).await?.anomalies, true))
}

/// Reverts an unnoticed flip in a table, which might otherwise be noticed in place of the next one. The table may be
/// gone.
async fn revert_table_flip(
    testbed: &mut Testbed,
    target: DamageTarget,
    file: &Path,
    offset: u64,
) -> Result<Vec<PowerCutAnomaly>> {
    if target != DamageTarget::Table {
        return Ok(Vec::new());
    }
    testbed.cluster.node_mut(VICTIM)?.kill()?;
    if file.exists() {
        flip_bit_at(file, offset)?;
    }
    Ok(testbed.restart_and_check(&[VICTIM]).await?.anomalies)
}

impl DamageTarget {
    /// The largest file of this kind, which holds the most data.
    pub fn largest_file(self, data: &Path) -> Result<PathBuf> {
        let (folder, is_match): (_, fn(&str) -> bool) = match self {
            DamageTarget::Table => ("tables", |name| name.ends_with(".sst")),
            DamageTarget::WriteAhead => ("tables", |name| name.ends_with(".log")),
            DamageTarget::Manifest => ("tables", |name| name.starts_with("MANIFEST-")),
            DamageTarget::Watermark => ("files", |name| name.starts_with("mark-")),
            DamageTarget::AuditLog => ("files", |name| name.starts_with("audit")),
        };
        let listed = fs::read_dir(data.join(folder)).context(folder)?.filter_map(|entry| Some(entry.ok()?.path()));
        let files = listed.filter(|file| file.file_name().is_some_and(|name| is_match(&name.to_string_lossy())));
        files.max_by_key(|file| fs::metadata(file).map_or(0, |m| m.len())).context(format!("no file for {self:?}"))
    }

    /// Adds an anomaly if the node reported nothing. Tables are exempt, because they may hold data that is no longer
    /// read. All other files are read completely at each start.
    fn add_anomaly_if_unnoticed(self, mut anomalies: Vec<PowerCutAnomaly>) -> Vec<PowerCutAnomaly> {
        match self {
            DamageTarget::Table => {}
            DamageTarget::WriteAhead | DamageTarget::Manifest | DamageTarget::Watermark | DamageTarget::AuditLog
                if !anomalies.is_empty() => {}
            DamageTarget::WriteAhead | DamageTarget::Manifest | DamageTarget::Watermark | DamageTarget::AuditLog => {
                anomalies.push(PowerCutAnomaly::Stuck(format!("node {VICTIM} did not notice")));
            }
        }
        anomalies
    }

    /// The message that reports the damage. None if there is none, or if there is a worse anomaly.
    fn find_damage_report(self, anomalies: &[PowerCutAnomaly]) -> Option<String> {
        let audit_log_prefix = format!("the audit log of node {VICTIM}");
        let is_expected = |line: &str| self == DamageTarget::AuditLog && line.starts_with(&audit_log_prefix);
        let mut name = None;
        for anomaly in anomalies {
            match anomaly {
                PowerCutAnomaly::Lost(_) => return None,
                PowerCutAnomaly::Inconsistent(line) if !is_expected(line) => return None,
                PowerCutAnomaly::DiskFaultReported(line) | PowerCutAnomaly::Inconsistent(line) => {
                    name = name.or(Some(line.clone()))
                }
                PowerCutAnomaly::Stuck(_) => {}
            }
        }
        name
    }
}

/// A random offset in the first half of a file.
pub fn random_early_offset(file: &Path, prng: &mut Prng) -> Result<u64> {
    let length = fs::metadata(file).context(file.display())?.len();
    Ok(length / 8 + prng.below(length * 3 / 8))
}

/// Flips one bit. A second call restores it.
pub fn flip_bit_at(file: &Path, offset: u64) -> Result<()> {
    let opened = OpenOptions::new().read(true).write(true).open(file).context(file.display())?;
    let mut byte = [0];
    opened.read_exact_at(&mut byte, offset).context(file.display())?;
    opened.write_all_at(&[byte[0] ^ 0x10], offset).context(file.display())?;
    opened.sync_all().context(file.display())
}
