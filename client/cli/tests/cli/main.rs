//! Runs the command line as a program, against fake nodes and files.

mod ciphertexts;
mod commands;
mod errors;
mod home;
mod openpgp;
mod plan;
mod plan_regions;
mod roles;
mod snapshot_decrypt;
mod unusual;
