//! The log of the process: structured lines on standard error, as text or JSON.

use crate::config::{LogFormat, LogSection};
use std::io::{IsTerminal, stderr};
use std::sync::atomic::{AtomicBool, Ordering};
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

static IS_RAFT_MUTED: AtomicBool = AtomicBool::new(false);

/// Call this before stopping Raft on purpose. Otherwise openraft logs an error for each message that still arrives, and `ERROR`
/// lines trigger alerts. The ledger reports real failures itself.
pub fn mute_raft() {
    IS_RAFT_MUTED.store(true, Ordering::Relaxed);
}

struct RaftMuter;

impl<S: Subscriber> Layer<S> for RaftMuter {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        !(IS_RAFT_MUTED.load(Ordering::Relaxed) && event.metadata().target().starts_with("openraft"))
    }
}

/// Sets up logging. Call this exactly once.
pub fn init_logging(log: &LogSection) {
    // Keep the network libraries at `warn`: at `debug` they log every frame, and a frame may contain a secret. Keep openraft at
    // `error`: it warns about every failed or slow heartbeat, and `discovery.rs` already reports unresponsive nodes once.
    let filter =
        EnvFilter::new(format!("{0},h2=warn,hyper=warn,rustls=warn,tower=warn,tonic=warn,openraft=error", log.level));
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(stderr);
    match log.format {
        LogFormat::Text => lines.with_ansi(stderr().is_terminal() && !wants_no_color()).finish().with(RaftMuter).init(),
        LogFormat::Json => lines.json().flatten_event(true).finish().with(RaftMuter).init(),
    }
}

/// Returns true if `NO_COLOR` is set and not empty, as specified at https://no-color.org.
fn wants_no_color() -> bool {
    std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
}
