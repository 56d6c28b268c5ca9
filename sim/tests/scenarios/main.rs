//! Hand-written scenarios that run in the simulator.

mod interrupted;
mod proposals;
mod refusals;
mod rollback;
mod slow;
mod transfer;
mod world;
