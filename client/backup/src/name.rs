//! The names of backups. A name contains everything that a schedule, a retention rule or a person needs to know.

use claviger_client::{message, v1};
use claviger_core::name::Lineage;
use claviger_core::snapshot::file::VerifiedSnapshotFile;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const EXTENSION: &str = "snapshot";
/// Marks the name of a copy on change (an unscheduled backup). Release 0.4.0 does not recognize names with this marker, so its retention
/// rules neither count nor delete these copies.
const ON_CHANGE: &str = "change.";
/// How many hex digits of the lineage appear in a name.
const CLUSTER_DIGITS: usize = 8;
/// Length in bytes of a timestamp such as `2027-01-03T04-00-00Z`.
const TIME_BYTES: usize = 20;

/// A backup's file name, such as `2027-01-03T04-00-00Z.c8d2c5f0a.g1.r123456.s2.snapshot`. Names sort by time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupName {
    /// When the snapshot began to arrive, in seconds since 1970, by the clock of the host that saved it.
    pub seconds: u64,
    /// The first digits of the cluster's lineage.
    pub cluster: String,
    /// The cluster's generation: one higher after each recovery.
    pub generation: u64,
    pub revision: u64,
    /// The epoch of the shares that open this backup, or 0 if a key file opens it.
    pub share_epoch: u64,
    /// True for a copy on change: an unscheduled backup that is made when the cluster changes. Its name ends in `.change.snapshot`.
    pub on_change: bool,
}

impl BackupName {
    /// The name of a snapshot that began to arrive at `time`.
    pub fn from_snapshot(snapshot: &VerifiedSnapshotFile, time: SystemTime) -> BackupName {
        BackupName {
            seconds: time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
            cluster: lineage_prefix(&snapshot.header.lineage),
            generation: snapshot.header.generation,
            revision: snapshot.header.revision,
            share_epoch: snapshot.share_epoch().into(),
            on_change: false,
        }
    }

    pub fn point(&self) -> v1::BackupPoint {
        let share_epoch = self.share_epoch.try_into().unwrap_or(u32::MAX);
        message!(v1::BackupPoint { generation: self.generation, revision: self.revision, share_epoch })
    }

    pub fn time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.seconds)
    }

    /// Returns the name of the marker file that is stored beside this backup if the backup was not read back.
    pub fn unchecked_marker(&self) -> String {
        format!("{}unchecked", self.to_string().trim_end_matches(EXTENSION))
    }

    /// Returns the name of the marker file that is stored beside this backup if the backup holds changes that the cluster has lost.
    pub fn lost_changes_marker(&self) -> String {
        format!("{}keep", self.to_string().trim_end_matches(EXTENSION))
    }

    /// Returns a pair that orders the states of a cluster. The pair increases with every change and every recovery.
    pub fn generation_and_revision(&self) -> (u64, u64) {
        (self.generation, self.revision)
    }
}

/// Returns the first digits of a lineage, as they appear in backup names.
fn lineage_prefix(lineage: &Lineage) -> String {
    lineage.to_string()[..CLUSTER_DIGITS].to_owned()
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = humantime::format_rfc3339_seconds(self.time()).to_string().replace(':', "-");
        let BackupName { cluster, generation, revision, share_epoch, .. } = self;
        let kind = if self.on_change { ON_CHANGE } else { "" };
        write!(f, "{time}.c{cluster}.g{generation}.r{revision}.s{share_epoch}.{kind}{EXTENSION}")
    }
}

impl FromStr for BackupName {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<BackupName, &'static str> {
        parse_name(text).filter(|name| name.to_string() == text).ok_or("it is not the name of a backup")
    }
}

fn parse_name(text: &str) -> Option<BackupName> {
    let (time, rest) = text.split_at_checked(TIME_BYTES)?;
    let (date, clock) = time.split_at_checked("2027-01-03T".len())?;
    let time = humantime::parse_rfc3339(&format!("{date}{}", clock.replace('-', ":"))).ok()?;
    let mut parts = rest.strip_prefix('.')?.split('.');
    let mut part = |mark: char| parts.next()?.strip_prefix(mark);
    Some(BackupName {
        seconds: time.duration_since(UNIX_EPOCH).ok()?.as_secs(),
        cluster: part('c')?.to_owned(),
        generation: part('g')?.parse().ok()?,
        revision: part('r')?.parse().ok()?,
        share_epoch: part('s')?.parse().ok()?,
        on_change: text.strip_suffix(EXTENSION)?.ends_with(ON_CHANGE),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_round_trips_and_sorts_by_time() {
        let text = "2027-01-03T04-00-00Z.c8d2c5f0a.g1.r123456.s2.snapshot";
        let name: BackupName = text.parse().unwrap();
        assert_eq!(
            (name.cluster.as_str(), name.generation_and_revision(), name.share_epoch),
            ("8d2c5f0a", (1, 123_456), 2)
        );
        assert_eq!(name.to_string(), text);
        assert!(name < "2027-01-03T05-00-00Z.c00000000.g1.r1.s1.snapshot".parse().unwrap());
    }

    #[test]
    fn refuses_names_of_other_files() {
        for other in [
            "",
            "claviger.snapshot",
            "2027-01-03T04-00-00Z.c8d2c5f0a.g1.r123456.s2.snapshot#1",
            "2027-01-03T04-00-00Z.c8d2c5f0a.g1.r0123.s2.snapshot",
            "2027-13-03T04-00-00Z.c8d2c5f0a.g1.r123456.s2.snapshot",
            "2027-01-03T04-00-00Z.c8d2c5f0a.g1.r123456.snapshot",
            "2027-01-03T04-00-0é.c8d2c5f0a.g1.r123456.s2.snapshot",
        ] {
            assert!(other.parse::<BackupName>().is_err(), "{other}");
        }
    }
}
