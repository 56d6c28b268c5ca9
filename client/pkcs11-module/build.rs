//! Tells the linker to keep the library loaded until the process exits.
#![allow(clippy::print_stdout, reason = "cargo reads a build script's output")]

fn main() {
    println!("cargo::rerun-if-changed=no-destructors.ld");
    // The library must stay loaded after `dlclose`, because threads that have called it run its thread-local destructors when they exit.
    println!("cargo::rustc-link-arg-cdylib=-Wl,-z,nodelete");
    let folder = std::env::var("CARGO_MANIFEST_DIR").expect("cargo sets it");
    println!("cargo::rustc-link-arg-cdylib=-T{folder}/no-destructors.ld");
}
