//! Asks for confirmation before a command does damage that cannot be undone.

use crate::failure::Failure;
use std::io::{BufRead, IsTerminal, Write, stderr, stdin};

/// Asks at a terminal whether to go on. Without a terminal it fails, and the error names `--yes`.
///
/// `warning` is a sentence about what is at stake. `action` is a verb phrase, such as "retire node 2".
pub fn confirm_or_require_yes_flag(warning: &str, action: &str) -> Result<(), Failure> {
    if !is_interactive() {
        return Err(Failure::new(warning).with_next_step(format!("to {action} anyway, add --yes")));
    }
    prompt_for_yes(warning, action)
}

/// Like [`confirm_or_require_yes_flag`], but proceeds if there is no terminal: scripts already used these commands before the prompt was
/// added.
pub fn confirm_only_if_interactive(warning: &str, action: &str) -> Result<(), Failure> {
    if is_interactive() { prompt_for_yes(warning, action) } else { Ok(()) }
}

pub fn is_interactive() -> bool {
    stdin().is_terminal() && stderr().is_terminal()
}

fn prompt_for_yes(warning: &str, action: &str) -> Result<(), Failure> {
    let mut out = stderr().lock();
    write!(out, "{warning}\nTo {action}, type yes: ")?;
    out.flush()?;

    let mut answer = String::new();
    stdin().lock().read_line(&mut answer)?;
    match answer.trim() {
        "yes" => Ok(()),
        _ => Err(Failure::new("nothing was changed")),
    }
}
