//! Released scripts keep working: no released verb or option is removed or changed, and no released verb needs more
//! arguments than before.

use crate::{RELEASED, keeps_what_is_released};
use clap::{Arg, ArgAction, Command};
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
    // Global options are listed at the top, and for the verbs that had them before they became global.
    let had =
        |arg: &Arg| spellings(arg).iter().any(|spelling| RELEASED.contains(&format!("option {path} {spelling}\n")));
    let own = command.get_arguments().filter(|arg| !arg.is_global_set() || !path.contains(' ') || had(arg));
    // By action, not by name: some verbs have a `--version` of their own, for the version of a key.
    for arg in own.filter(|arg| !matches!(arg.get_action(), ArgAction::Help | ArgAction::Version)) {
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

fn interface(mut command: Command) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    // Numbers the positional arguments.
    command.build();
    verbs(&command, "", &mut lines);
    lines
}

/// Panics if a released verb, option, choice or variable of this program is gone.
pub fn keeps_verbs_and_options(command: Command) {
    let prefixes = ["verb", "option", "choice", "variable"].map(|kind| format!("{kind} {}", command.get_name()));
    keeps_what_is_released(&prefixes.each_ref().map(String::as_str), &interface(command));
}

/// Panics if a released verb of this program requires an argument that it did not require.
pub fn requires_nothing_new(command: Command) {
    let released: BTreeSet<&str> = RELEASED.lines().collect();
    let was_there = |required: &str| {
        let verb = required.rsplit_once(' ').map(|(verb, _)| verb.replacen("required", "verb", 1));
        verb.is_some_and(|verb| released.contains(&*verb))
    };
    let mut more = interface(command);
    more.retain(|line| line.starts_with("required ") && !released.contains(line.as_str()) && was_there(line));
    assert!(more.is_empty(), "{more:#?}");
}
