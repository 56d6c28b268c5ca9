//! Gives the linker its arguments for `clavigerd`.

#![allow(clippy::print_stdout, reason = "cargo reads a build script's standard output")]

#[path = "../rocks/rpath.rs"]
mod rpath;

fn main() {
    rpath::main();

    // See src/allocator.rs.
    println!("cargo:rustc-link-arg-bins=-Wl,--wrap=madvise");
}
