//! Remembers the content of the last notification. If the file is missing, the only effect is extra notifications.

use crate::files::{self, ReadableBy};
use crate::output::warn;
use claviger_core::crypto::sha256;
use claviger_host::home::find_home_folder;
use std::path::PathBuf;
use std::{env, fs};

pub struct StateFile(PathBuf);

impl StateFile {
    /// Returns the state file whose name is made of `prefix` and a hash of `parts`. Returns None if the user has no state directory.
    pub fn named_after(prefix: &str, parts: &[&[u8]]) -> Option<StateFile> {
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let of_user = || variable("XDG_STATE_HOME").or(find_home_folder().map(|home| home.join(".local/state")));
        // systemd sets STATE_DIRECTORY. Without that variable, use the user's state directory.
        let folder = variable("STATE_DIRECTORY").or_else(|| Some(of_user()?.join("claviger")))?;

        Some(StateFile(folder.join(format!("{prefix}-{}", hex::encode(&sha256(parts).0[..8])))))
    }

    pub fn read(&self) -> Option<String> {
        fs::read_to_string(&self.0).ok()
    }

    /// Saves `text` for the next run. Call this only after the notification was delivered.
    pub fn write(&self, text: &str) {
        let created = self.0.parent().map_or(Ok(()), files::create_private_dir);
        if let Err(failure) =
            created.and_then(|()| files::write_atomically(&self.0, text.as_bytes(), ReadableBy::Owner))
        {
            warn(&format!("the next notification cannot say which problems are new: {}", failure.message));
        }
    }
}
