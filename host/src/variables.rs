//! Environment variables of options.

use clap::Command;
use clap::builder::Resettable;
use std::ffi::OsStr;

/// Ignores environment variables that are set but empty.
pub fn without_empty(command: Command) -> Command {
    without(command, &|name| std::env::var_os(name).is_some_and(|value| value.is_empty()))
}

/// Ignores the environment variables that `is_ignored` selects.
pub fn without(command: Command, gone: &dyn Fn(&OsStr) -> bool) -> Command {
    let of = |arg: clap::Arg| if arg.get_env().is_some_and(gone) { arg.env(Resettable::Reset) } else { arg };
    command.mut_args(of).mut_subcommands(|below| without(below, gone))
}
