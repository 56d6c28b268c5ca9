//! The log of the process: structured lines on standard error, as text or JSON.

use crate::config::{LogFormat, LogSection};
use std::io::{IsTerminal, stderr};
use tracing_subscriber::EnvFilter;

/// Must be called once.
pub fn init_logging(log: &LogSection) {
    // At `debug`, these libraries log every frame, which may contain a secret: they stay at `warn`. openraft warns of
    // every heartbeat that fails or is slow; `discovery.rs` reports once which nodes do not answer.
    let filter =
        EnvFilter::new(format!("{0},h2=warn,hyper=warn,rustls=warn,tower=warn,tonic=warn,openraft=error", log.level));
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(stderr);
    match log.format {
        LogFormat::Text => lines.with_ansi(stderr().is_terminal() && !wants_no_color()).init(),
        LogFormat::Json => lines.json().flatten_event(true).init(),
    }
}

/// As https://no-color.org says.
fn wants_no_color() -> bool {
    std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
}
