//! `sim`: runs a whole cluster in simulation, seed by seed. See `sim --help`, and the Makefile for the usual
//! invocations.

#![allow(clippy::print_stdout, reason = "a command line tool prints to standard output")]

use clap::Parser;
use claviger_sim::command::{self, Asked};
use std::process::ExitCode;

fn main() -> ExitCode {
    command::obey(&Asked::parse())
}
