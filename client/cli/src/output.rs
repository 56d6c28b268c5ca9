//! Results of commands, as tables for people or as JSON for programs.

use crate::failure::Failure;
use crate::output_format::OutputFormat;
use serde_json::Value;
use std::io::{BufRead, ErrorKind, IsTerminal, Write};

pub struct CommandReport {
    /// The result for programs. It is null if the command's output cannot be JSON, such as a ciphertext or a completion script.
    pub json: Value,
    /// The result as text, for people.
    pub text: String,
    /// The exit code. A report can have a non-zero code, for example if a status shows that the cluster is sealed.
    pub exit: u8,
}

impl CommandReport {
    /// The result of a command that has succeeded.
    pub fn new(json: Value, text: impl Into<String>) -> Self {
        CommandReport { json, text: text.into(), exit: 0 }
    }

    /// The result of a command that has written its output already.
    pub fn silent() -> Self {
        CommandReport::new(Value::Null, "")
    }
}

pub struct Printer {
    format: OutputFormat,
}

impl Printer {
    pub fn new(format: OutputFormat) -> Self {
        Printer { format }
    }

    /// Prints a report. It is no error if the reader closes the pipe early (`| head`).
    pub fn print(&self, report: &CommandReport) -> Result<(), Failure> {
        let text = match self.format {
            OutputFormat::Table | OutputFormat::Csv if report.text.is_empty() => return Ok(()),
            OutputFormat::Json if report.json.is_null() => {
                return write_stdout_ignoring_broken_pipe(report.text.as_bytes());
            }
            OutputFormat::Table | OutputFormat::Csv => format!("{}\n", report.text.trim_end()),
            OutputFormat::Json => format!("{}\n", report.json),
        };
        write_stdout_ignoring_broken_pipe(text.as_bytes())
    }

    /// Prints a line of progress, for people only.
    pub fn print_progress(&self, line: &str) -> Result<(), Failure> {
        match self.format {
            OutputFormat::Table => write_stdout_ignoring_broken_pipe(format!("{line}\n").as_bytes()),
            OutputFormat::Json | OutputFormat::Csv => Ok(()),
        }
    }
}

/// Prints a warning to standard error, whatever the output format.
pub fn warn(line: &str) {
    let _ = writeln!(std::io::stderr().lock(), "claviger: {line}"); // ignored: there is no other place to report it
}

/// Asks the user to type yes. Returns None if there is no terminal, so programs are never asked.
pub fn prompt_yes_or_no(question: &str) -> Option<bool> {
    let stdin = std::io::stdin();
    let mut stderr = std::io::stderr();
    if !stdin.is_terminal() || !stderr.is_terminal() {
        return None;
    }
    Some(ask_yes_or_no(question, &mut stdin.lock(), &mut stderr))
}

/// Returns true only if the user types `yes`. After a bare `y`, which users may type from habit, it asks again.
fn ask_yes_or_no(question: &str, input: &mut impl BufRead, output: &mut impl Write) -> bool {
    let _ = write!(output, "claviger: {question} Type yes or no: "); // read_line fails, too, if the terminal is gone
    loop {
        let mut answer = String::new();
        if input.read_line(&mut answer).is_err() {
            return false;
        }
        if !answer.trim().eq_ignore_ascii_case("y") {
            return answer.trim().eq_ignore_ascii_case("yes");
        }

        let _ = write!(output, "Type the whole word, yes or no: ");
    }
}

/// Writes bytes to standard output. It is no error if the reader closes the pipe early.
pub fn write_stdout_ignoring_broken_pipe(bytes: &[u8]) -> Result<(), Failure> {
    write_stdout_unless_closed(bytes).map(drop)
}

/// Writes bytes to standard output. Returns false if the reader has closed the pipe.
pub fn write_stdout_unless_closed(bytes: &[u8]) -> Result<bool, Failure> {
    match write_and_flush(bytes) {
        Err(e) if e.kind() != ErrorKind::BrokenPipe => Err(stdout_error(&e)),
        written => Ok(written.is_ok()),
    }
}

/// Writes bytes to standard output, and fails unless all are written. Use this if partial output is useless.
pub fn write_all_to_stdout_or_fail(bytes: &[u8]) -> Result<(), Failure> {
    write_and_flush(bytes).map_err(|e| stdout_error(&e).with_next_step("the output is incomplete: delete it"))
}

fn write_and_flush(bytes: &[u8]) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush())
}

fn stdout_error(error: &std::io::Error) -> Failure {
    Failure::new(format!("the standard output: {error}"))
}

/// Pads the columns to equal width, except the last one.
pub fn format_table(head: &[&str], rows: &[Vec<String>]) -> String {
    let mut widths: Vec<usize> = head.iter().map(|h| h.chars().count()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }

    let line = |cells: &mut dyn Iterator<Item = &str>| {
        let padded: Vec<String> = cells.zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        padded.join("  ").trim_end().to_owned()
    };
    let mut lines = vec![line(&mut head.iter().copied())];
    lines.extend(rows.iter().map(|row| line(&mut row.iter().map(String::as_str))));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_y_is_neither_yes_nor_no() {
        for (typed, expected) in
            [("yes\n", true), ("y\nyes\n", true), ("Y\nno\n", false), ("y\n", false), ("\nyes\n", false)]
        {
            assert_eq!(ask_yes_or_no("Sign it?", &mut typed.as_bytes(), &mut Vec::new()), expected, "{typed:?}");
        }
    }

    #[test]
    fn table_columns_are_aligned() {
        let rows = [
            vec!["a".to_owned(), "long name".to_owned(), "x".to_owned()],
            vec!["bb".into(), "n".into(), String::new()],
        ];
        assert_eq!(format_table(&["id", "name", "y"], &rows), "id  name       y\na   long name  x\nbb  n");
    }
}
