//! Counts and names the sealed records that this node has skipped because it cannot read them.

use claviger_core::encrypted_records::UnreadableRecordObserver;
use claviger_core::record::{RecordKey, RecordView, Version};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Maximum number of unreadable records that are logged. Further records are only counted.
const LOGGED_RECORDS_MAX: usize = 100;

#[derive(Default)]
pub(crate) struct UnreadableRecords(Mutex<BTreeMap<RecordKey, Version>>);

impl UnreadableRecords {
    /// Returns the number of unreadable records, without those that have since been replaced or deleted.
    pub fn count(&self, view: &dyn RecordView) -> usize {
        self.0.lock().iter().filter(|(key, version)| view.version(key) == **version).count()
    }
}

impl UnreadableRecordObserver for UnreadableRecords {
    fn on_unreadable_record(&self, key: &RecordKey, version: Version) {
        let mut known = self.0.lock();
        if known.insert(*key, version) != Some(version) && known.len() <= LOGGED_RECORDS_MAX {
            tracing::error!(
                record = ?key,
                revision = version,
                "a stored record cannot be decrypted, and is skipped; keep every backup, because one may hold a good copy"
            );
        }
    }
}
