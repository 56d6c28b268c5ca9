//! Reads this machine's clock. The clock may be wrong, so errors about expired or future times include the current time.

use claviger_core::time::UnixMs;
use std::time::SystemTime;

pub fn now() -> UnixMs {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    UnixMs(since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX)))
}
