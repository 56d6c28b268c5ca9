//! claviger-rocks: the node's disk on a real file system. Tables in one RocksDB and append-only files beside it, in a
//! folder that one process locks.
//!
//! The only crate that depends on RocksDB. It does not interpret what it stores. It never retries a failed sync: after
//! that, the content of the disk is uncertain.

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
