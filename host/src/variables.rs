//! Environment variables that set command-line options.

use clap::Command;
use clap::builder::Resettable;
use std::ffi::OsStr;

/// Ignores environment variables that are set but empty.
pub fn ignore_empty(command: Command) -> Command {
    ignore_matching(command, &|name| std::env::var_os(name).is_some_and(|value| value.is_empty()))
}

/// Ignores the environment variables that `is_ignored` selects.
pub fn ignore_matching(command: Command, is_ignored: &dyn Fn(&OsStr) -> bool) -> Command {
    let reset_env =
        |arg: clap::Arg| if arg.get_env().is_some_and(is_ignored) { arg.env(Resettable::Reset) } else { arg };
    command.mut_args(reset_env).mut_subcommands(|below| ignore_matching(below, is_ignored))
}
