//! Passes the result of `doctor` to the `--notify` command, which the operator provides to alert a person.

use crate::failure::{EXIT_FAILED, Failure};
use crate::output::{CommandReport, warn};
use crate::output_format::OutputFormat;
use clap::Args;
use std::io::{self, Write};
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

/// The time limit for the `--notify` command. If the command hung, the systemd timer would never start `doctor` again.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(120);
const TEST_HEADING: &str = "This is a test of the notifications of claviger doctor.";

#[derive(Args)]
pub struct NotifyArgs {
    /// Run this shell command unless all is well, also if no node responds. It gets the report on standard input.
    #[arg(long, value_name = "COMMAND", value_parser = parse_command)]
    notify: Option<String>,
    /// Run the --notify command even if all is well, and exit 0 if that command succeeds.
    #[arg(long, requires = "notify")]
    notify_test: bool,
}

fn parse_command(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() {
        Err("the command is empty, so it cannot send a notification")
    } else {
        Ok(text.to_owned())
    }
}

impl NotifyArgs {
    pub fn command(&self) -> Option<&str> {
        self.notify.as_deref()
    }

    /// Sends a notification if `result` has problems, or with `--notify-test`. Returns `result` with the final exit status of
    /// `doctor`. Calls `on_delivered` unless sending the notification failed.
    pub fn deliver(
        &self,
        result: Result<CommandReport, Failure>,
        format: OutputFormat,
        on_delivered: impl FnOnce(),
    ) -> Result<CommandReport, Failure> {
        if result.as_ref().is_ok_and(|report| report.exit == 0) && !self.notify_test {
            on_delivered();
            return result;
        }
        self.send(result, format, on_delivered)
    }

    /// Like [`NotifyArgs::deliver`], but notifies even if there are no problems.
    pub fn send(
        &self,
        result: Result<CommandReport, Failure>,
        format: OutputFormat,
        on_delivered: impl FnOnce(),
    ) -> Result<CommandReport, Failure> {
        let Some(command) = &self.notify else { return result };
        let exit = result.as_ref().map_or_else(|failure| failure.exit, |report| report.exit);

        let exit = match run_with_input(command, self.format_message(&result, format)).inspect(|()| on_delivered()) {
            Ok(()) if self.notify_test => 0,
            Ok(()) => exit,
            // Do not print the command: it may contain a secret webhook URL.
            Err(error) => {
                warn(&format!("the --notify command failed, so the notification may be lost: {error}"));
                EXIT_FAILED
            }
        };
        result.map(|report| CommandReport { exit, ..report }).map_err(|failure| Failure { exit, ..failure })
    }

    fn format_message(&self, result: &Result<CommandReport, Failure>, format: OutputFormat) -> String {
        let text = match (result, format) {
            (Ok(report), OutputFormat::Json) => return format!("{}\n", report.json),
            (Err(failure), OutputFormat::Json) => return format!("{}\n", failure.to_text(format)),
            (Ok(report), _) => report.text.trim_end().to_owned(),
            (Err(failure), _) => format!("The cluster cannot be checked.\n\n{}", failure.to_text(format)),
        };
        if self.notify_test { format!("{TEST_HEADING}\n\n{text}\n") } else { format!("{text}\n") }
    }
}

fn run_with_input(command: &str, input: String) -> io::Result<()> {
    // Redirect the command's output, so that our standard output holds only the report.
    let mut child = claviger_host::os::shell_command(command).stdin(Stdio::piped()).stdout(io::stderr()).spawn()?;

    // Ignore write errors: the command is not required to read its input, so only its exit status counts.
    let mut stdin = child.stdin.take().expect("a piped input");
    thread::spawn(move || stdin.write_all(input.as_bytes()));

    let started = Instant::now();
    while started.elapsed() < COMMAND_TIME_MAX {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(io::Error::other(status.to_string())),
            None => thread::sleep(Duration::from_millis(20)),
        }
    }

    child.kill()?;
    child.wait()?;
    Err(io::Error::other(format!("it was stopped after {} seconds", COMMAND_TIME_MAX.as_secs())))
}
