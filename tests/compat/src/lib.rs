//! claviger-compat: compares today's interfaces with `interface.txt`, the list of what is released. Each crate's own test brings the
//! lines for its part.

pub mod command_line;

use std::collections::BTreeSet;

pub const RELEASED: &str = include_str!("../interface.txt");

/// Panics if a released line that begins with one of these words, or groups of words, is gone. Writes new lines to the standard
/// error, for the list of the next release.
pub fn keeps_what_is_released(prefixes: &[&str], today: &BTreeSet<String>) {
    let is_ours = |line: &&str| prefixes.iter().any(|words| format!("{line} ").starts_with(&format!("{words} ")));
    let released: BTreeSet<String> = RELEASED.lines().filter(is_ours).map(str::to_owned).collect();
    today.difference(&released).for_each(|line| eprintln!("new: {line}"));
    let gone: Vec<_> = released.difference(today).collect();
    assert!(!released.is_empty() && gone.is_empty(), "released, and gone or changed: {gone:#?}");
}
