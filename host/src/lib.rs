//! claviger-host: reads files, certificates, paths and environment variables, so that the node, the client library and every program accept
//! the same ones.
//!
//! Must not contain: anything about keys of the cluster, or the network.

pub mod expiry;
pub mod home;
pub mod pem_file;
pub mod private_file;
pub mod size;
#[cfg(feature = "variables")]
pub mod variables;
pub mod x509;
