//! The build script of every crate whose programs or tests link RocksDB.
//!
//! With `ROCKSDB_LIB_DIR` they link the shared library in that folder, and must find it and its `libstdc++` there when they
//! start. Cargo applies a linker argument only to the crate whose script prints it, so each of these crates names this file.

#![allow(clippy::print_stdout, reason = "cargo reads a build script's standard output")]

pub fn main() {
    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    if let Ok(folder) = std::env::var("ROCKSDB_LIB_DIR") {
        println!("cargo:rustc-link-arg=-Wl,-rpath,{folder}");
    }
}
