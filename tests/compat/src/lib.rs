//! claviger-compat: compares today's interfaces with `interface.txt`, the list of what is released. Each crate's own test brings the
//! lines for its part.

use std::collections::BTreeSet;

pub const RELEASED: &str = include_str!("../interface.txt");

/// Panics if a released line of one of these kinds (the first word of a line) is gone. What is new goes to the standard error,
/// for the list of the next release.
pub fn keeps_what_is_released(kinds: &[&str], today: &BTreeSet<String>) {
    let is_ours = |line: &&str| kinds.contains(&line.split(' ').next().unwrap_or_default());
    let released: BTreeSet<String> = RELEASED.lines().filter(is_ours).map(str::to_owned).collect();
    today.difference(&released).for_each(|line| eprintln!("new: {line}"));
    let gone: Vec<_> = released.difference(today).collect();
    assert!(!released.is_empty() && gone.is_empty(), "released, and gone or changed: {gone:#?}");
}
