//! claviger-rocks: the node's disk on a real file system. One folder holds a RocksDB database for the tables, and the append-only
//! files. One process at a time locks the folder.
//!
//! This is the only crate that depends on RocksDB. It does not interpret what it stores. It never retries a failed sync, because the
//! content of the disk is uncertain after such a failure.

mod ballast;
mod compaction;
mod disk;
mod files;
mod folder;
mod pin;
mod sync_times;
mod tables;
mod torn_write;
mod writer;

#[cfg(test)]
mod tests;

pub use ballast::DiskSpace;
pub use disk::RocksDisk;
pub use folder::OpenFailed;
pub use sync_times::SyncTimes;
pub use writer::FatalHook;
