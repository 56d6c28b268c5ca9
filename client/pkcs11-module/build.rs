//! Keeps the library usable until the process has ended.
#![allow(clippy::print_stdout, reason = "cargo reads a build script's output")]

fn main() {
    println!("cargo::rerun-if-changed=no-destructors.ld");
    // After `dlclose`, threads that have called the library still run its thread-local destructors.
    println!("cargo::rustc-link-arg-cdylib=-Wl,-z,nodelete");
    let folder = std::env::var("CARGO_MANIFEST_DIR").expect("cargo sets it");
    println!("cargo::rustc-link-arg-cdylib=-T{folder}/no-destructors.ld");
}
