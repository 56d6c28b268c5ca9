//! `clavigerd run` with an empty call and an empty stream beside its own services: the baseline that encryption is
//! measured against. Only for `make bench`.

use clavigerd::Hooks;
use std::process::ExitCode;

/// The same allocator as the daemon's.
#[global_allocator]
static ALLOCATOR: zeroizing_alloc::ZeroAlloc<mimalloc::MiMalloc> = zeroizing_alloc::ZeroAlloc(mimalloc::MiMalloc);

fn main() -> ExitCode {
    claviger_test_nodes::run_node(Hooks {
        routes: |routes, _| claviger_harness::baseline::add_baseline_service(routes),
        ..Hooks::default()
    })
}
