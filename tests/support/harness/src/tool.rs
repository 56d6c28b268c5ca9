//! Runs the command line `claviger` as a user would, and locates our binaries.

use crate::disk::compile_preload_library;
use crate::error::{ErrorContext, HarnessError, Result};
use crate::folder::Folder;
use crate::openpgp;
use std::ffi::OsStr;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The exit status and output of a finished command.
#[derive(Debug)]
pub struct Ran {
    /// Exit status; -1 for a signal.
    pub code: i32,
    /// The standard output.
    pub stdout: Vec<u8>,
    /// The standard error.
    pub stderr: String,
}

impl Ran {
    /// The standard output as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// The standard output as JSON.
    pub fn json(&self) -> Result<serde_json::Value> {
        serde_json::from_slice(&self.stdout).context(format!("not JSON: {}", self.text()))
    }
}

/// The command line `claviger` with its environment: the cluster's addresses and the caller's identity.
#[derive(Clone, Default)]
pub struct Tool {
    variables: Vec<(String, String)>,
    folder: Option<PathBuf>,
    program: Option<PathBuf>,
}

impl Tool {
    /// The command line with no settings, and with `home` as its home folder, so that no real user's configuration
    /// applies.
    pub fn at_home(home: &Path) -> Tool {
        let tool = Tool::default().with("HOME", home).with("XDG_CONFIG_HOME", home.join(".config"));
        tool.with("GNUPGHOME", openpgp::gnupg_folder(home))
    }

    /// With one more environment variable.
    pub fn with(mut self, name: &str, value: impl AsRef<OsStr>) -> Tool {
        self.variables.push((name.into(), value.as_ref().to_string_lossy().into_owned()));
        self
    }

    /// Runs this build of `claviger`, such as that of an earlier release.
    pub fn with_program(mut self, program: PathBuf) -> Tool {
        self.program = Some(program);
        self
    }

    /// Sets the working directory.
    pub fn in_folder(mut self, folder: &Path) -> Tool {
        self.folder = Some(folder.to_owned());
        self
    }

    /// The `CLAVIGER_` variables as `export` lines for a shell.
    pub fn export_lines(&self) -> impl Iterator<Item = String> {
        let ours = self.variables.iter().filter(|(name, _)| name.starts_with("CLAVIGER_"));
        ours.map(|(name, value)| format!("export {name}={value}"))
    }

    /// Gives another command this environment, and removes inherited `CLAVIGER_` variables.
    pub fn apply_env_to<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("CLAVIGER_")) {
            command.env_remove(name);
        }
        command.envs(self.variables.iter().cloned())
    }

    /// Runs the command line, and waits for it to exit.
    pub fn run<A: AsRef<OsStr>>(&self, arguments: &[A]) -> Result<Ran> {
        self.run_with_input(arguments, b"")
    }

    /// Like `run`, with `input` on the standard input.
    pub fn run_with_input<A: AsRef<OsStr>>(&self, arguments: &[A], input: &[u8]) -> Result<Ran> {
        let mut child = self.spawn_piped(arguments)?;
        if let Some(mut stdin) = child.stdin.take() {
            // Ignore a failed write: if the command exits before it has read everything, its exit status decides.
            stdin.write_all(input).ok();
        }
        Tool::wait_for_output(child)
    }

    /// Runs a shell command at a terminal, and types `typed`. The terminal's contents are returned as the standard
    /// output.
    pub fn run_at_terminal(&self, line: &str, typed: &str) -> Result<Ran> {
        let mut child = self.start_at_terminal(line)?;
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(typed.as_bytes())?;
        }
        Tool::wait_for_output(child)
    }

    /// The same, but a line is typed only after `prompt` was shown: a prompt for a secret discards earlier input.
    pub fn run_and_type_after_prompt(&self, line: &str, prompt: &str, typed: &str) -> Result<Ran> {
        let mut child = self.start_at_terminal(line)?;
        let (mut stdin, mut stdout) = child.stdin.take().zip(child.stdout.take()).context("no pipes")?;
        let (mut shown, mut byte) = (Vec::new(), [0]);
        while !shown.ends_with(prompt.as_bytes()) {
            stdout.read_exact(&mut byte).context(format!("no prompt in {:?}", String::from_utf8_lossy(&shown)))?;
            shown.extend(byte);
        }
        writeln!(stdin, "{typed}")?;
        stdout.read_to_end(&mut shown)?;
        Ok(Ran { stdout: shown, ..Tool::wait_for_output(child)? })
    }

    fn start_at_terminal(&self, line: &str) -> Result<Child> {
        let mut command = Command::new("script");
        command.args(["--quiet", "--return", "--command", line, "/dev/null"]).env("SHELL", "/bin/bash");
        self.apply_env_to(&mut command).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().context("script")
    }

    /// Starts it, with pipes to its standard input, output and error.
    pub fn spawn_piped<A: AsRef<OsStr>>(&self, arguments: &[A]) -> Result<Child> {
        let mut command = Command::new(self.program.clone().map_or_else(|| binary("claviger"), Ok)?);
        self.apply_env_to(command.args(arguments));
        self.folder.iter().for_each(|folder| _ = command.current_dir(folder));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().context("claviger")
    }

    /// Waits for a command to exit, and collects its remaining output.
    pub fn wait_for_output(child: Child) -> Result<Ran> {
        let out = child.wait_with_output()?;
        let stderr = String::from_utf8_lossy(&out.stderr).into_owned();
        Ok(Ran { code: out.status.code().unwrap_or(-1), stdout: out.stdout, stderr })
    }

    /// Like `run`, but any exit status other than 0 is an error.
    pub fn must<A: AsRef<OsStr>>(&self, arguments: &[A]) -> Result<Ran> {
        let result = self.run(arguments)?;
        if result.code == 0 {
            return Ok(result);
        }
        let shown: Vec<_> = arguments.iter().map(|a| a.as_ref().to_string_lossy()).collect();
        Err(HarnessError::new(format!("claviger {}: exit {}: {}", shown.join(" "), result.code, result.stderr.trim())))
    }

    /// The same command line on a machine whose clock is this far ahead.
    pub fn with_shifted_clock(&self, folder: &Folder, seconds: i64) -> Result<Tool> {
        let library = compile_preload_library(folder, "shifted_clock", include_str!("shifted_clock.c"))?;
        Ok(self.clone().with("LD_PRELOAD", library).with("CLAVIGER_TEST_CLOCK_SHIFT", seconds.to_string()))
    }

    /// As [`Tool::run`], for arguments that are separated by spaces.
    pub fn run_line(&self, line: &str) -> Result<Ran> {
        self.run(&line.split(' ').collect::<Vec<_>>())
    }

    /// As [`Tool::must`], for arguments that are separated by spaces.
    pub fn must_line(&self, line: &str) -> Result<Ran> {
        self.must(&line.split(' ').collect::<Vec<_>>())
    }
}

/// The path of an example of the client library, which is built with its tests.
pub fn example_path(name: &str) -> Result<PathBuf> {
    let beside = binary("clavigerd")?.with_file_name("examples").join(name);
    let built = beside.is_file().then_some(beside);
    built.context(format!("{name} is not built; run `make build` first"))
}

/// The path of one of our binaries: beside the running executable, or in a folder above it. If `CLAVIGER_TEST_PROGRAMS` names a folder,
/// only that folder counts.
pub fn binary(name: &str) -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("CLAVIGER_TEST_PROGRAMS").map(|folder| Path::new(&folder).join(name)) {
        return path.is_file().then_some(path).context(format!("the folder in CLAVIGER_TEST_PROGRAMS has no {name}"));
    }
    let here = std::env::current_exe()?;
    // Cargo puts a test into `build/PACKAGE/HASH/out/`, below the folder of the programs.
    let found = here.ancestors().skip(1).take(5).map(|folder| folder.join(name)).find(|path| path.is_file());
    found.context(format!("{name} is not built; run `make build` first"))
}
