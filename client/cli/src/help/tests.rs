//! Checks the groups of the help, and generates `docs/commands.md` from it.

mod manual;

use super::{GROUPS, group_commands};
use crate::args::Cli;
use clap::builder::StyledStr;
use clap::{Arg, ArgAction, Command, CommandFactory};
use std::fs;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/commands.md");

const INTRODUCTION: &str = "\
# Command reference

<!-- `make generate` writes this page from the help texts in client/cli/src. -->

This page lists every command of `claviger`, with the same text as `claviger COMMAND --help`. To connect to a cluster, see
[the command line's configuration](command-line.md). The [concepts](concepts.md) page explains words such as custodian, share and slot.
";

#[test]
fn every_command_is_in_one_group() {
    let root = Cli::command();
    let mut commands: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
    let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    commands.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, commands);
}

#[test]
fn commands_come_before_the_configuration() {
    let help = group_commands(Cli::command()).render_long_help().to_string();
    let parts = ["Commands for developers:\n  encrypt ", "  completions ", "--addr", "addr = ", "Exit codes:"];
    let places = parts.map(|part| help.find(part).unwrap_or_else(|| panic!("{part} is missing in {help}")));
    assert!(places.is_sorted(), "{help}");
}

#[test]
fn command_reference_is_current() {
    let page = render_page();
    if std::env::var_os("CLAVIGER_GENERATE").is_some() {
        fs::write(PAGE, &page).unwrap();
    }
    assert!(fs::read_to_string(PAGE).unwrap() == page, "docs/commands.md is out of date: run `make generate`");
}

fn render_page() -> String {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let (mut index, mut sections) = (String::new(), String::new());
    for (heading, names) in GROUPS {
        let links: Vec<String> = names.iter().map(|name| format!("[`{name}`](#claviger-{name})")).collect();
        index += &format!("| {} | {} |\n", heading.trim_start_matches("Commands for "), links.join(", "));
        sections += &format!("\n## {heading}\n");
        for name in *names {
            sections += &render_command(root.find_subcommand(name).unwrap(), "###");
        }
    }
    let shared = render_arguments(root.get_arguments());
    format!("{INTRODUCTION}\n| for | commands |\n|---|---|\n{index}\n## Options of every command\n{shared}{sections}")
}

fn render_command(command: &Command, level: &str) -> String {
    let about = text(command.get_long_about().or(command.get_about()));
    let mut section = format!("\n{level} {}\n{}", command.get_bin_name().unwrap(), render_help_text(&about));
    if !command.has_subcommands() {
        let usage = command.clone().render_usage().to_string();
        section += &format!("\n```text\n{}\n```\n", usage.replace("Usage: ", "").replace("\n       ", "\n"));
    }
    section += &render_arguments(command.get_arguments().filter(|argument| !argument.is_global_set()));
    section += &render_help_text(&text(command.get_after_long_help().or(command.get_after_help())));
    for below in command.get_subcommands().filter(|below| !below.is_hide_set() && below.get_name() != "help") {
        section += &render_command(below, "####");
    }
    section
}

/// A paragraph with indented lines keeps its layout.
fn render_help_text(help: &str) -> String {
    let render = |paragraph: &str| match paragraph.split_once(":\n  ") {
        Some((title, lines)) if !title.starts_with(' ') => {
            format!("\n{}:\n\n```text\n{}\n```\n", escape(title), lines.replace("\n  ", "\n"))
        }
        _ if paragraph.lines().any(|line| line.starts_with(' ')) => format!("\n```text\n{paragraph}\n```\n"),
        _ => format!("\n{}\n", escape(&with_full_stop(paragraph))),
    };
    help.split("\n\n").filter(|paragraph| !paragraph.is_empty()).map(render).collect()
}

fn render_arguments<'a>(arguments: impl Iterator<Item = &'a Arg>) -> String {
    let is_listed = |argument: &&Arg| {
        !argument.is_hide_set() && !matches!(argument.get_action(), ArgAction::Help | ArgAction::Version)
    };
    let rows: String = arguments.filter(is_listed).map(render_argument).collect();
    if rows.is_empty() { rows } else { format!("\n| argument | meaning |\n|---|---|\n{rows}") }
}

fn render_argument(argument: &Arg) -> String {
    let short = argument.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let mut meaning = with_full_stop(&text(argument.get_long_help().or(argument.get_help())).replace('\n', " "));
    let mut add = |label: &str, values: Vec<String>| {
        if !values.is_empty() {
            meaning += &format!(" {label}: `{}`.", values.join("`, `"));
        }
    };
    if argument.get_action().takes_values() {
        let choices = argument.get_possible_values().into_iter().filter(|choice| !choice.is_hide_set());
        add("Values", choices.map(|choice| choice.get_name().to_owned()).collect());
        add("Default", argument.get_default_values().iter().map(|value| value.display().to_string()).collect());
    }
    add("Variable", argument.get_env().iter().map(|name| name.display().to_string()).collect());
    add("Alias", argument.get_visible_aliases().unwrap_or_default().iter().map(|name| format!("--{name}")).collect());
    format!("| `{short}{argument}` | {} |\n", escape(&meaning).replace('|', "\\|"))
}

fn text(help: Option<&StyledStr>) -> String {
    help.map(ToString::to_string).unwrap_or_default()
}

/// clap removes the full stop of a text with one paragraph.
fn with_full_stop(text: &str) -> String {
    if text.ends_with(['.', ':']) { text.to_owned() } else { format!("{text}.") }
}

/// Outside of backquotes, Markdown would take `*`, `~` and `<` as markup.
fn escape(text: &str) -> String {
    let escape_prose = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace('*', "\\*").replace('~', "\\~").replace('<', "\\<"),
        _ => part.to_owned(),
    };
    text.split('`').enumerate().map(escape_prose).collect::<Vec<_>>().join("`")
}
