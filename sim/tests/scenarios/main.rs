//! Scenarios that are written by hand, in the simulated world.

mod interrupted;
mod proposals;
mod refusals;
mod rollback;
mod slow;
mod transfer;
mod world;
