//! claviger-jepsen: faults under real nodes, and checks that nothing acknowledged is lost.
//!
//! Must not contain: anything that reaches into a node other than through its ports, its files and its process id.

pub mod power;
