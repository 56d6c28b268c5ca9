//! claviger-demo: the demo and the drills. Each runs real nodes on this machine, and checks every step before it prints it.

pub mod demo;
pub mod drill;
