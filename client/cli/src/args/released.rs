//! Released scripts keep working: no released verb or option is removed or changed, and no released verb needs more
//! arguments than before.

use super::Cli;
use clap::{Arg, Command, CommandFactory};
use std::collections::BTreeSet;

/// The ways to type an argument, and whether a value follows.
fn spellings(arg: &Arg) -> Vec<String> {
    let takes = if arg.get_action().takes_values() { " VALUE" } else { "" };
    if let Some(place) = arg.get_index() {
        return vec![format!("{place}{takes}")];
    }
    let long = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
    let short = arg.get_short().into_iter().chain(arg.get_all_short_aliases().unwrap_or_default());
    let long = long.map(|name| format!("--{name}{takes}"));
    long.chain(short.map(|name| format!("-{name}{takes}"))).collect()
}

fn arguments(command: &Command, path: &str, lines: &mut BTreeSet<String>) {
    // Global options are listed once, at the top.
    let own = command.get_arguments().filter(|arg| !arg.is_global_set() || !path.contains(' '));
    for arg in own.filter(|arg| !matches!(arg.get_id().as_str(), "help" | "version")) {
        for spelling in spellings(arg) {
            lines.insert(format!("option {path} {spelling}"));
            // The values of a switch are `true` and `false`, which users never type.
            let values = arg.get_possible_values().into_iter().filter(|_| arg.get_action().takes_values());
            lines.extend(values.map(|value| format!("choice {path} {spelling} {}", value.get_name())));
        }
        lines.extend(arg.get_env().map(|name| format!("variable {path} {}", name.to_string_lossy())));
        if arg.is_required_set() {
            lines.insert(format!("required {path} {}", arg.get_id()));
        }
    }
}

fn verbs(command: &Command, above: &str, lines: &mut BTreeSet<String>) {
    for name in [command.get_name()].into_iter().chain(command.get_all_aliases()).filter(|name| *name != "help") {
        let path = format!("{above} {name}").trim().to_owned();
        lines.insert(format!("verb {path}"));
        arguments(command, &path, lines);
        command.get_subcommands().for_each(|below| verbs(below, &path, lines));
    }
}

fn today() -> BTreeSet<String> {
    let (mut lines, mut command) = (BTreeSet::new(), Cli::command());
    // Numbers the positional arguments.
    command.build();
    verbs(&command, "", &mut lines);
    lines
}

#[test]
fn every_released_verb_and_option_is_there() {
    claviger_compat::keeps_what_is_released(&["verb", "option", "choice", "variable"], &today());
}

#[test]
fn no_released_verb_asks_for_more_than_it_did() {
    let released: BTreeSet<&str> = claviger_compat::RELEASED.lines().collect();
    let was_there = |required: &str| {
        let verb = required.rsplit_once(' ').map(|(verb, _)| verb.replacen("required", "verb", 1));
        verb.is_some_and(|verb| released.contains(&*verb))
    };
    let today = today();
    let more = today.iter().filter(|line| line.starts_with("required ") && !released.contains(line.as_str()));
    let more: Vec<_> = more.filter(|line| was_there(line)).collect();
    assert!(more.is_empty(), "{more:#?}");
}
