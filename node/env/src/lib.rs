//! claviger-env: the node's environment as traits, each with a contract test: clocks, randomness, disk, network, HSM;
//! and the async runtime.
//!
//! The daemon implements the traits with the operating system. The simulator has seeded implementations. The node's code is the same
//! for both.

pub mod clock;
pub mod contract;
pub mod disk;
pub mod entropy;
pub mod fakes;
pub mod hsm;
pub mod memory_disk;
pub mod network;
pub mod runtime;
pub mod watch;
