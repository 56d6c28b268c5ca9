//! Shows the progress of a long audit log search on a terminal.

use crate::display::format_timestamp_seconds;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use prost_types::Timestamp;
use std::time::Duration;

const LINE: &str = "{spinner} {human_pos} audit records read in {elapsed_precise}{msg}";
/// Progress appears only after this delay, so a quick search shows none.
const SHOWN_AFTER: Duration = Duration::from_secs(1);

/// The progress line. Dropping this value clears the line.
#[derive(Clone)]
pub struct ReadProgress {
    bar: ProgressBar,
    is_wanted: bool,
}

impl ReadProgress {
    /// Shows nothing unless the standard error is a terminal.
    pub fn on_terminal() -> ReadProgress {
        let style = ProgressStyle::with_template(LINE).expect("a valid template");
        let bar = ProgressBar::hidden().with_style(style).with_finish(ProgressFinish::AndClear);
        ReadProgress { bar, is_wanted: true }
    }

    pub fn hidden() -> ReadProgress {
        ReadProgress { bar: ProgressBar::hidden(), is_wanted: false }
    }

    /// Adds `scanned` records to the progress count. `reached` is the time of the first matching record among them.
    pub(super) fn add(&self, scanned: u64, reached: Option<&Timestamp>) {
        if self.is_wanted && self.bar.is_hidden() && self.bar.elapsed() >= SHOWN_AFTER {
            self.bar.set_draw_target(ProgressDrawTarget::stderr_with_hz(4));
        }
        if reached.is_some() {
            self.bar.set_message(format!(", up to {}", format_timestamp_seconds(reached)));
        }
        self.bar.inc(scanned);
    }

    /// Removes the line while `print` writes to the terminal.
    pub fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }

    pub fn clear(&self) {
        self.bar.finish_and_clear();
    }
}
