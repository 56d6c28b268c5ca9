//! `clavigerd run` with an empty call and an empty stream beside its own services: what encryption is measured against.
//! Nobody may run it for anything but `make bench`.

use clavigerd::Hooks;
use std::process::ExitCode;

/// As the daemon has it.
#[global_allocator]
static ALLOCATOR: zeroizing_alloc::ZeroAlloc<mimalloc::MiMalloc> = zeroizing_alloc::ZeroAlloc(mimalloc::MiMalloc);

fn main() -> ExitCode {
    claviger_test_nodes::run_node(Hooks {
        routes: |routes, _| claviger_harness::ceiling::beside(routes),
        ..Hooks::default()
    })
}
