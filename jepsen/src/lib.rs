//! claviger-jepsen: faults under real nodes, and checks that nothing acknowledged is lost.
//!
//! Must not contain: anything that reaches into a node other than through its ports, its files and its process id.

pub mod checker;
pub mod history;
pub mod lab;
pub mod nemesis;
pub mod power;
pub mod report;
pub mod run;
pub mod run_folder;
pub mod workload;
