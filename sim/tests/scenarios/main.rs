//! Hand-written scenarios that run in the simulator.

mod disk_rollback;
mod environment;
mod interrupted;
mod leader_transfer;
mod proposals;
mod refusals;
mod short_runs;
mod slow_disks_and_links;
