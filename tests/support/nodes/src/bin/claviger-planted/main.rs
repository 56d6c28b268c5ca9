//! `clavigerd run` with the bug that the variable `PLANTED_BUG` names. It shows that the suites in `jepsen/` can fail.

mod disk;
mod network;
mod routes;

use claviger_test_nodes::{report_failure, run_node};
use clavigerd::Hooks;
use std::process::ExitCode;

fn main() -> ExitCode {
    let none = Hooks::default();
    run_node(match std::env::var("PLANTED_BUG").as_deref() {
        Ok("answer-before-sync") => Hooks { disk: disk::DelayedSyncDisk::wrap, ..none },
        Ok("no-read-index") => Hooks { network: network::wrap_to_replay_read_index, ..none },
        Ok("request-applied-twice") => Hooks { routes: routes::drop_rotate_key_request_ids, ..none },
        Ok("health-follows-seal") => Hooks { routes: routes::report_healthy_whenever_open, ..none },
        Ok("rotated-before-copy") => Hooks { routes: routes::force_every_rotation, ..none },
        _ => {
            return report_failure(
                "set PLANTED_BUG to answer-before-sync, no-read-index, request-applied-twice, health-follows-seal or rotated-before-copy",
            );
        }
    })
}
