//! Starts `clavigerd dev`, and configures the command line from its banner, as a new user would.

use crate::error::{HarnessError, Result};
use crate::folder::Folder;
use crate::ports;
use crate::process::{LOOK_EVERY, Process};
use crate::tool::{Tool, binary};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Longest that a node takes until it answers.
pub const READY_WITHIN: Duration = Duration::from_secs(30);

/// Starts `clavigerd dev` on a free port.
pub fn spawn_dev_node(folder: &Folder, data: &Path) -> Result<Process> {
    spawn_dev_node_with_options(folder, data, &[])
}

/// The same with further options.
pub fn spawn_dev_node_with_options(folder: &Folder, data: &Path, options: &[&str]) -> Result<Process> {
    let mut command = Command::new(binary("clavigerd")?);
    command.arg("dev").args(options).arg("--data").arg(data).arg("--listen").arg(ports::free()?.to_string());
    Process::start(folder, "dev", &mut command)
}

/// A development node's banner, and the two command line configurations that it prints.
pub struct DevBanner {
    /// The whole output.
    pub text: String,
    /// The command line with the administrator's variables.
    pub administrator: Tool,
    /// The command line with the application's variables.
    pub program: Tool,
}

/// Waits until the banner is printed and a status call with its settings finds the node open.
pub fn wait_until_open_and_parse_banner(folder: &Folder, process: &mut Process) -> Result<DevBanner> {
    let started = Instant::now();
    loop {
        let text = std::fs::read_to_string(process.log())?;
        if let Some((first, second)) = text.split_once("As a program") {
            let (administrator, program) = (tool_from_exports(folder, first), tool_from_exports(folder, second));
            if program.export_lines().count() == 4 && program.run(&["operator", "status"])?.code == 0 {
                return Ok(DevBanner { administrator, program, text });
            }
        }
        if process.exit_status()?.is_some() || started.elapsed() >= READY_WITHIN {
            return Err(HarnessError::new(format!("the development node exited, or did not open in time: {text}")));
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

/// The tool with every `export NAME=VALUE` of a part of the banner.
fn tool_from_exports(folder: &Folder, part: &str) -> Tool {
    let exports = part.lines().filter_map(|l| l.trim().strip_prefix("export ")?.split_once('='));
    exports.fold(Tool::at_home(folder.path()), |tool, (name, value)| tool.with(name, value.trim_matches(['"', '\''])))
}
