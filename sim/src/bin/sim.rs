//! `sim`: runs a whole cluster in simulation, seed by seed. See `sim --help`, and the Makefile for the usual
//! invocations.

#![allow(clippy::print_stdout, reason = "a command line tool prints to standard output")]

use clap::Parser;
use claviger_sim::cli::{self, SimArgs};
use std::process::ExitCode;

fn main() -> ExitCode {
    cli::run_command(&SimArgs::parse())
}
