//! The `--state` file stores what earlier runs have counted and shown. If the file is lost, the next run counts the logs again.

use super::{UsageHistory, to_hour};
use crate::failure::Failure;
use crate::files::{self, ReadableBy, file_error};
use claviger_client::v1;
use claviger_core::time::UnixMs;
use claviger_unusual::{Day, Finding, Rule};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

const FORMAT: u32 = 1;
const START_OVER_HINT: &str = "name another file, or delete this one: the next run then reads the last 29 days again";

#[derive(Default, Serialize, Deserialize)]
pub struct UnusualState {
    format: u32,
    /// The cluster's lineage and generation. The generation matters because a node's log may restart after a recovery.
    cluster: Option<(String, u64)>,
    /// The start of the last run that read the logs of all members, in milliseconds since 1970.
    read_until: Option<u64>,
    pub history: UsageHistory,
    /// The last warning that was printed about retired nodes.
    pub retired: Option<String>,
    shown: BTreeSet<(Day, Rule, String, Option<String>)>,
}

impl UnusualState {
    /// Returns an empty state if the file does not exist.
    pub fn read(path: &Path) -> Result<UnusualState, Failure> {
        let bytes = match std::fs::read(path) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(UnusualState::default()),
            read => read.map_err(|e| file_error(path, e))?,
        };
        let state = serde_json::from_slice::<UnusualState>(&bytes).ok().filter(|state| state.format == FORMAT);
        state.ok_or_else(|| {
            file_error(path, "is not a file that `audit unusual --state` wrote").with_next_step(START_OVER_HINT)
        })
    }

    /// Saves the state. `read_until` is the start time of this run, or None if this run did not read all logs. Drops old counts, but
    /// keeps all counts that the next run needs to compute the findings since `from`.
    pub fn write(&mut self, path: &Path, read_until: Option<UnixMs>, from: UnixMs) -> Result<(), Failure> {
        (self.format, self.read_until) = (FORMAT, read_until.map(|until| until.0).or(self.read_until));
        let day = to_hour(self.read_until().map_or(from, |until| until.min(from))) / 24;
        self.history.usage.drop_counts_not_needed_from_day(day);
        self.shown.retain(|(shown, ..)| *shown >= day);
        files::write_atomically(path, &serde_json::to_vec(self).map_err(|e| file_error(path, e))?, ReadableBy::Owner)
    }

    pub fn read_until(&self) -> Option<UnixMs> {
        self.read_until.map(UnixMs)
    }

    /// Fails if the saved counts belong to another cluster.
    pub fn remember_or_check_cluster(&mut self, status: &v1::GetSealStatusResponse) -> Result<(), Failure> {
        let current = (hex::encode(&status.lineage), status.generation);
        match status.lineage.is_empty() || *self.cluster.get_or_insert_with(|| current.clone()) == current {
            true => Ok(()),
            false => Err(Failure::new("the --state file belongs to another cluster, or is from before a recovery")
                .with_next_step(START_OVER_HINT)),
        }
    }

    /// Marks the finding as shown. Returns false if the same finding was already shown for that day.
    pub fn mark_shown_if_new(&mut self, finding: &Finding) -> bool {
        self.shown.insert((finding.hour / 24, finding.rule, finding.caller.clone(), finding.key.clone()))
    }
}
