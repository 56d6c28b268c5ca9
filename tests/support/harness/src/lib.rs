//! claviger-harness: starts real `clavigerd` processes, acts on them as operators, custodians and applications do, and
//! injects faults. The end-to-end tests, the demo, the benchmarks and `jepsen/` are built on it.
//!
//! Must not contain: anything that reaches into a node other than through its ports, its files and its process id. So it never
//! depends on the server, and a change of the server does not compile it again.

pub mod approval;
pub mod attempts;
pub mod audit_log;
pub mod backup;
pub mod baseline;
pub mod browser;
pub mod canaries;
pub mod ceremony;
pub mod cluster;
pub mod connection;
pub mod custodian;
pub mod dev_node;
pub mod disk;
pub mod error;
pub mod fixture;
pub mod flood;
pub mod folder;
pub mod forge;
pub mod grants;
pub mod hsm;
pub mod http;
pub mod issuer;
pub mod load;
pub mod memory;
pub mod mesh;
pub mod metrics;
pub mod narrator;
pub mod node;
pub mod openpgp;
pub mod pki;
pub mod ports;
pub mod process;
pub mod proxy;
pub mod recovery;
pub mod regions;
pub mod s3;
pub mod security_key;
pub mod token_caller;
pub mod tokens;
pub mod tool;

pub use cluster::ProcessCluster;
pub use error::{ErrorContext, HarnessError, Result};
