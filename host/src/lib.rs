//! claviger-host: reads files, certificates, paths and environment variables, so that the node, the client library and every program
//! accept the same input. It also holds everything that differs between Unix and Windows.
//!
//! This crate must not contain code for the cluster's keys or for the network.

pub mod data_folder;
pub mod expiry;
pub mod home;
pub mod os;
pub mod pem_file;
pub mod private_file;
#[cfg(feature = "signals")]
pub mod signals;
pub mod size;
pub mod utf16;
#[cfg(feature = "variables")]
pub mod variables;
pub mod x509;
