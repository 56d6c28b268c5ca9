//! The build script of every crate whose programs or tests link RocksDB.
//!
//! If `ROCKSDB_LIB_DIR` is set, the programs and tests link the shared library in that folder. When they start, they must find the
//! library and its `libstdc++` there. Cargo applies a linker argument only to the crate whose script prints it, so each of these
//! crates uses this file as its build script.

#![allow(clippy::print_stdout, reason = "cargo reads a build script's standard output")]

pub fn main() {
    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    if let Ok(folder) = std::env::var("ROCKSDB_LIB_DIR") {
        println!("cargo:rustc-link-arg=-Wl,-rpath,{folder}");
    }
}
