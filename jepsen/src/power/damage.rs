//! Disk faults under one node. The node must name the fault, unless no needed data was hit. The cluster must answer
//! correctly throughout. Once its disk is repaired, the node must come back with all data.

use super::grounds::{Grounds, named};
use super::history::Wrong;
use super::lots::Lots;
use super::rounds::tell_wrongs;
use super::writer::Crew;
use claviger_harness::disk::compile;
use claviger_harness::error::{About, Result};
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::tale::say;
use claviger_harness::wire::refusal;
use claviger_proto::v1::EncryptRequest;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const FAIL_ONCE: &str = include_str!("fail_once.c");
/// The node with the faulty disk.
const VICTIM: u64 = 3;
const NAMED_WITHIN: Duration = Duration::from_secs(30);
const WRITING: Duration = Duration::from_millis(1_500);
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
const WITNESS: &str = "tenants/default/keys/w1-1";

/// What happens to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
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
    Mark,
    /// The audit log.
    Book,
}

impl Damage {
    /// All faults, in the order in which they are injected.
    pub const ALL: [Damage; 8] = [
        Damage::SyncFails,
        Damage::Full,
        Damage::Torn,
        Damage::Flip(DamageTarget::Table),
        Damage::Flip(DamageTarget::WriteAhead),
        Damage::Flip(DamageTarget::Manifest),
        Damage::Flip(DamageTarget::Mark),
        Damage::Flip(DamageTarget::Book),
    ];

    fn name(self) -> &'static str {
        match self {
            Damage::SyncFails => "a sync that fails once",
            Damage::Full => "a full disk, freed again",
            Damage::Torn => "a last write that is torn at full length",
            Damage::Flip(DamageTarget::Table) => "a flipped byte in a table (SST)",
            Damage::Flip(DamageTarget::WriteAhead) => "a flipped byte in the write-ahead log",
            Damage::Flip(DamageTarget::Manifest) => "a flipped byte in the MANIFEST",
            Damage::Flip(DamageTarget::Mark) => "a flipped byte in the watermarks beside the tables",
            Damage::Flip(DamageTarget::Book) => "a flipped byte in the audit log",
        }
    }
}

/// Injects all faults into one cluster, one after another. Returns the anomalies.
pub async fn all(lots: &mut Lots) -> Result<Vec<Wrong>> {
    let mut flag = PathBuf::new();
    let mut grounds = Grounds::init(lots, |cluster| {
        flag = cluster.folder.join("fail-once");
        let library = compile(&cluster.folder, "fail_once", FAIL_ONCE)?;
        let node = cluster.node_mut(VICTIM)?;
        node.environment.push(("LD_PRELOAD".into(), library));
        node.environment.push(("CLAVIGER_FAIL_ONCE".into(), flag.to_string_lossy().into_owned()));
        Ok(())
    })
    .await?;
    let mut wrongs = Vec::new();
    for damage in Damage::ALL {
        let (seen, bad) = match damage {
            Damage::SyncFails => sync_fails(&mut grounds, &flag).await?,
            Damage::Full => full(&mut grounds).await?,
            Damage::Torn => torn(&mut grounds, lots).await?,
            Damage::Flip(place) => flip(&mut grounds, place, lots).await?,
        };
        say(format_args!("damage: {}: {seen}; {}", damage.name(), if bad.is_empty() { "good" } else { "NOT GOOD" }));
        tell_wrongs(&bad);
        let hopeless = !bad.is_empty();
        wrongs.extend(bad);
        if hopeless {
            break;
        }
    }
    Ok(wrongs)
}

/// A description of what happened, and the anomalies.
type Seen = (String, Vec<Wrong>);

async fn writing(grounds: &mut Grounds) -> Result<Crew> {
    let crew = grounds.write()?;
    tokio::time::sleep(WRITING).await;
    Ok(crew)
}

async fn sync_fails(grounds: &mut Grounds, flag: &Path) -> Result<Seen> {
    let crew = writing(grounds).await?;
    fs::write(flag, b"").about("flag")?;
    let ended = ends(grounds).await?;
    grounds.rest(crew).await?;
    let (seen, unnamed) = said_of(grounds, ended)?;
    let mut wrongs = grounds.come_back(&[VICTIM]).await?.wrongs;
    wrongs.extend(unnamed);
    if !ended {
        wrongs.push(Wrong::Stuck("the node went on after a sync that failed".into()));
    }
    Ok((seen, wrongs))
}

async fn full(grounds: &mut Grounds) -> Result<Seen> {
    let crew = writing(grounds).await?;
    grounds.volume(VICTIM)?.fill()?;
    let refused = refuses(grounds).await?;
    grounds.rest(crew).await?;
    let ended = grounds.cluster.node_mut(VICTIM)?.has_ended()?;
    let (seen, unnamed) =
        if refused && !ended { ("refused as book_full".into(), None) } else { said_of(grounds, ended)? };
    grounds.cluster.node_mut(VICTIM)?.kill()?;
    grounds.volume(VICTIM)?.free()?;
    let mut wrongs = grounds.come_back(&[VICTIM]).await?.wrongs;
    wrongs.extend(unnamed);
    if !refused && !ended {
        wrongs.push(Wrong::Stuck("the node went on with a full disk".into()));
    }
    Ok((seen, wrongs))
}

/// A torn write was never acknowledged, so the node must restart without an error.
async fn torn(grounds: &mut Grounds, lots: &mut Lots) -> Result<Seen> {
    let crew = writing(grounds).await?;
    grounds.rest(crew).await?;
    grounds.cluster.node_mut(VICTIM)?.kill()?;
    let file = newest_log(&grounds.cluster.node(VICTIM)?.settings.data.join("tables"))?;
    let length = fs::metadata(&file).about(file.display())?.len();
    let arrived = PAGE_BYTES * (1 + lots.below(TORN_BYTES / PAGE_BYTES - 1));
    let mut log = OpenOptions::new().append(true).open(&file).about(file.display())?;
    log.write_all(&half_written(length, arrived, lots)).and_then(|()| log.sync_all()).about(file.display())?;
    let seen = format!("{arrived} of {TORN_BYTES} bytes arrived");
    Ok((seen, grounds.come_back(&[VICTIM]).await?.wrongs))
}

/// The bytes of a torn write at the end of a log of this length. Only the first `arrived` bytes reached the disk: the
/// first fragment, which runs to the end of a block (`db/log_format.h` of RocksDB). The rest is zeroes.
fn half_written(length: u64, arrived: u64, lots: &mut Lots) -> Vec<u8> {
    let room = LOG_BLOCK_BYTES - length % LOG_BLOCK_BYTES;
    let (padding, room) = if room <= LOG_HEADER_BYTES { (room, LOG_BLOCK_BYTES) } else { (0, room) };
    let content = u16::try_from(room - LOG_HEADER_BYTES).expect("shorter than a block");
    let mut write = vec![0; padding as usize];
    write.extend((0..4).map(|_| lots.below(256) as u8));
    write.extend(content.to_le_bytes());
    write.push(FIRST_FRAGMENT);
    write.extend((write.len() as u64..arrived).map(|_| lots.below(256) as u8));
    write.resize(TORN_BYTES as usize, 0);
    write
}

/// The write-ahead log that was written last.
fn newest_log(tables: &Path) -> Result<PathBuf> {
    let listed = fs::read_dir(tables).about(tables.display())?.filter_map(|entry| Some(entry.ok()?.path()));
    let logs = listed.filter(|file| file.extension().is_some_and(|ending| ending == "log"));
    logs.filter(|file| fs::metadata(file).is_ok_and(|m| m.len() > 0)).max().about("no write-ahead log")
}

/// Waits until the victim has exited. False after the timeout.
async fn ends(grounds: &mut Grounds) -> Result<bool> {
    let (started, node) = (Instant::now(), grounds.cluster.node_mut(VICTIM)?);
    while !node.has_ended()? {
        if started.elapsed() > NAMED_WITHIN {
            return Ok(false);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(true)
}

/// Waits until the victim refuses a call as `book_full`. False if it exits first, or after the timeout.
async fn refuses(grounds: &mut Grounds) -> Result<bool> {
    let started = Instant::now();
    while started.elapsed() < NAMED_WITHIN && !grounds.cluster.node_mut(VICTIM)?.has_ended()? {
        let Ok(line) = grounds.cluster.line(VICTIM, &grounds.cluster.service).await else { continue };
        let ask = EncryptRequest { name: WITNESS.into(), ..Default::default() };
        if refusal(line.crypto().encrypt(ask).await).is_some_and(|(_, reason)| reason == "book_full") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Describes the victim's state and the cause in its log. Also returns an anomaly if it exited without logging a cause.
fn said_of(grounds: &Grounds, ended: bool) -> Result<(String, Option<Wrong>)> {
    let said = grounds.said(VICTIM)?;
    let line = named(&said);
    let unnamed = ended && line.is_none();
    let seen =
        format!("the node {}: {}", if ended { "ended" } else { "runs" }, line.unwrap_or("no known cause in its log"));
    Ok((seen, unnamed.then(|| Wrong::Stuck("the node exited without logging a known cause".into()))))
}

/// Flips one bit. In tables it flips further ones until the node notices, because a table may hold data that is no
/// longer read.
async fn flip(grounds: &mut Grounds, place: DamageTarget, lots: &mut Lots) -> Result<Seen> {
    for _ in 1..TABLE_FLIPS_MAX {
        let (seen, wrongs, noticed) = flip_once(grounds, place, lots).await?;
        if noticed || !wrongs.is_empty() || place != DamageTarget::Table {
            return Ok((seen, wrongs));
        }
        say(format_args!("damage: {seen}; another one"));
    }
    let (seen, mut wrongs, noticed) = flip_once(grounds, place, lots).await?;
    if !noticed {
        wrongs.push(Wrong::Stuck(format!("{TABLE_FLIPS_MAX} flipped bytes in tables, and none was noticed")));
    }
    Ok((seen, wrongs))
}

/// Flips a bit while the node is down, starts the node, and flips the bit back if the node reported it. The last value
/// is true if it did.
async fn flip_once(grounds: &mut Grounds, place: DamageTarget, lots: &mut Lots) -> Result<(String, Vec<Wrong>, bool)> {
    let crew = writing(grounds).await?;
    grounds.rest(crew).await?;
    grounds.cluster.node_mut(VICTIM)?.kill()?;
    let file = place.file(&grounds.cluster.node(VICTIM)?.settings.data)?;
    let offset = somewhere_early(&file, lots)?;
    flip_at(&file, offset)?;
    let verdict = grounds.come_back(&[VICTIM]).await?;
    let shown = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let Some(name) = place.named(&verdict.wrongs) else {
        let mut wrongs = place.unnamed(verdict.wrongs);
        wrongs.extend(unflip(grounds, place, &file, offset).await?);
        return Ok((format!("{shown} at {offset}: the node did not refuse"), wrongs, false));
    };
    let seen = format!("{shown} at {offset}: {name}");
    grounds.cluster.node_mut(VICTIM)?.kill()?;
    flip_at(&file, offset)?;
    Ok((seen, grounds.come_back(&[VICTIM]).await?.wrongs, true))
}

/// Reverts an unnoticed flip in a table, which might otherwise be noticed in place of the next one. The table may be
/// gone.
async fn unflip(grounds: &mut Grounds, place: DamageTarget, file: &Path, offset: u64) -> Result<Vec<Wrong>> {
    if place != DamageTarget::Table {
        return Ok(Vec::new());
    }
    grounds.cluster.node_mut(VICTIM)?.kill()?;
    if file.exists() {
        flip_at(file, offset)?;
    }
    Ok(grounds.come_back(&[VICTIM]).await?.wrongs)
}

impl DamageTarget {
    /// The largest file of this kind, which holds the most data.
    pub fn file(self, data: &Path) -> Result<PathBuf> {
        let (folder, mine): (_, fn(&str) -> bool) = match self {
            DamageTarget::Table => ("tables", |name| name.ends_with(".sst")),
            DamageTarget::WriteAhead => ("tables", |name| name.ends_with(".log")),
            DamageTarget::Manifest => ("tables", |name| name.starts_with("MANIFEST-")),
            DamageTarget::Mark => ("files", |name| name.starts_with("mark-")),
            DamageTarget::Book => ("files", |name| name.starts_with("audit")),
        };
        let listed = fs::read_dir(data.join(folder)).about(folder)?.filter_map(|entry| Some(entry.ok()?.path()));
        let files = listed.filter(|file| file.file_name().is_some_and(|name| mine(&name.to_string_lossy())));
        files.max_by_key(|file| fs::metadata(file).map_or(0, |m| m.len())).about(format!("no file for {self:?}"))
    }

    /// Adds an anomaly if the node reported nothing. Tables are exempt, because they may hold data that is no longer
    /// read. All other files are read completely at each start.
    fn unnamed(self, mut wrongs: Vec<Wrong>) -> Vec<Wrong> {
        match self {
            DamageTarget::Table => {}
            DamageTarget::WriteAhead | DamageTarget::Manifest | DamageTarget::Mark | DamageTarget::Book
                if !wrongs.is_empty() => {}
            DamageTarget::WriteAhead | DamageTarget::Manifest | DamageTarget::Mark | DamageTarget::Book => {
                wrongs.push(Wrong::Stuck(format!("node {VICTIM} did not notice")));
            }
        }
        wrongs
    }

    /// The message that reports the damage. None if there is none, or if there is a worse anomaly.
    fn named(self, wrongs: &[Wrong]) -> Option<String> {
        let book = format!("the audit log of node {VICTIM}");
        let mine = |line: &str| self == DamageTarget::Book && line.starts_with(&book);
        let mut name = None;
        for wrong in wrongs {
            match wrong {
                Wrong::Lost(_) => return None,
                Wrong::Twisted(line) if !mine(line) => return None,
                Wrong::Refused(line) | Wrong::Twisted(line) => name = name.or(Some(line.clone())),
                Wrong::Stuck(_) => {}
            }
        }
        name
    }
}

/// A random offset in the first half of a file.
pub fn somewhere_early(file: &Path, lots: &mut Lots) -> Result<u64> {
    let length = fs::metadata(file).about(file.display())?.len();
    Ok(length / 8 + lots.below(length * 3 / 8))
}

/// Flips one bit. A second call restores it.
pub fn flip_at(file: &Path, offset: u64) -> Result<()> {
    let opened = OpenOptions::new().read(true).write(true).open(file).about(file.display())?;
    let mut byte = [0];
    opened.read_exact_at(&mut byte, offset).about(file.display())?;
    opened.write_all_at(&[byte[0] ^ 0x10], offset).about(file.display())?;
    opened.sync_all().about(file.display())
}
