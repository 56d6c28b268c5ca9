//! The command line `claviger`, run as a person would run it, and where our binaries are.

use crate::error::{About, HarnessError, Result};
use crate::openpgp;
use std::ffi::OsStr;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// What a run of the tool left.
#[derive(Debug)]
pub struct Ran {
    /// Exit status; -1 for a signal.
    pub code: i32,
    /// What it wrote.
    pub stdout: Vec<u8>,
    /// What it said beside.
    pub stderr: String,
}

impl Ran {
    /// The standard output as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// The standard output as JSON.
    pub fn json(&self) -> Result<serde_json::Value> {
        serde_json::from_slice(&self.stdout).about(format!("not JSON: {}", self.text()))
    }
}

/// `claviger` with its surroundings: which cluster, who asks.
#[derive(Clone, Default)]
pub struct Tool {
    variables: Vec<(String, String)>,
    folder: Option<PathBuf>,
}

impl Tool {
    /// The tool with nothing set, and a home folder without anybody's configuration.
    pub fn at_home(home: &Path) -> Tool {
        let tool = Tool::default().with("HOME", home).with("XDG_CONFIG_HOME", home.join(".config"));
        tool.with("GNUPGHOME", openpgp::folder(home))
    }

    /// With one more environment variable.
    pub fn with(mut self, name: &str, value: impl AsRef<OsStr>) -> Tool {
        self.variables.push((name.into(), value.as_ref().to_string_lossy().into_owned()));
        self
    }

    /// Run in that folder, where relative paths begin.
    pub fn in_folder(mut self, folder: &Path) -> Tool {
        self.folder = Some(folder.to_owned());
        self
    }

    /// The environment as lines for a shell.
    pub fn exports(&self) -> impl Iterator<Item = String> {
        let ours = self.variables.iter().filter(|(name, _)| name.starts_with("CLAVIGER_"));
        ours.map(|(name, value)| format!("export {name}={value}"))
    }

    /// Another program in the same surroundings, with nothing of ours from outside.
    pub fn surround<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("CLAVIGER_")) {
            command.env_remove(name);
        }
        command.envs(self.variables.iter().cloned())
    }

    /// Runs it to its end.
    pub fn run<A: AsRef<OsStr>>(&self, arguments: &[A]) -> Result<Ran> {
        self.run_with(arguments, b"")
    }

    /// Runs it to its end with something on its standard input.
    pub fn run_with<A: AsRef<OsStr>>(&self, arguments: &[A], input: &[u8]) -> Result<Ran> {
        let mut child = self.start(arguments)?;
        if let Some(mut stdin) = child.stdin.take() {
            // A tool that ends before it has read everything is judged by its exit status.
            stdin.write_all(input).ok();
        }
        Tool::ended(child)
    }

    /// Runs a line for a shell at a terminal, where `typed` is typed. What the terminal shows is the standard output.
    pub fn run_at_terminal(&self, line: &str, typed: &str) -> Result<Ran> {
        let mut child = self.start_at_terminal(line)?;
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(typed.as_bytes())?;
        }
        Tool::ended(child)
    }

    /// The same, but a line is typed only after `prompt` was shown: a prompt for a secret discards earlier input.
    pub fn type_at_prompt(&self, line: &str, prompt: &str, typed: &str) -> Result<Ran> {
        let mut child = self.start_at_terminal(line)?;
        let (mut stdin, mut stdout) = child.stdin.take().zip(child.stdout.take()).about("no pipes")?;
        let (mut shown, mut byte) = (Vec::new(), [0]);
        while !shown.ends_with(prompt.as_bytes()) {
            stdout.read_exact(&mut byte).about(format!("no prompt in {:?}", String::from_utf8_lossy(&shown)))?;
            shown.extend(byte);
        }
        writeln!(stdin, "{typed}")?;
        stdout.read_to_end(&mut shown)?;
        Ok(Ran { stdout: shown, ..Tool::ended(child)? })
    }

    fn start_at_terminal(&self, line: &str) -> Result<Child> {
        let mut command = Command::new("script");
        command.args(["--quiet", "--return", "--command", line, "/dev/null"]).env("SHELL", "/bin/bash");
        self.surround(&mut command).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().about("script")
    }

    /// Starts it, with pipes to its standard input, output and error.
    pub fn start<A: AsRef<OsStr>>(&self, arguments: &[A]) -> Result<Child> {
        let mut command = Command::new(binary("claviger")?);
        self.surround(command.args(arguments));
        self.folder.iter().for_each(|folder| _ = command.current_dir(folder));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().about("claviger")
    }

    /// Waits for its end, and takes what is left of its output.
    pub fn ended(child: Child) -> Result<Ran> {
        let out = child.wait_with_output()?;
        let stderr = String::from_utf8_lossy(&out.stderr).into_owned();
        Ok(Ran { code: out.status.code().unwrap_or(-1), stdout: out.stdout, stderr })
    }

    /// Runs it; anything but exit status 0 is trouble.
    pub fn must<A: AsRef<OsStr>>(&self, arguments: &[A]) -> Result<Ran> {
        let ran = self.run(arguments)?;
        if ran.code == 0 {
            return Ok(ran);
        }
        let shown: Vec<_> = arguments.iter().map(|a| a.as_ref().to_string_lossy()).collect();
        Err(HarnessError::new(format!("claviger {}: exit {}: {}", shown.join(" "), ran.code, ran.stderr.trim())))
    }
}

/// An example of the client library, built with its tests.
pub fn example(name: &str) -> Result<PathBuf> {
    let beside = binary("clavigerd")?.with_file_name("examples").join(name);
    let built = beside.is_file().then_some(beside);
    built.about(format!("{name} is not built; run `cargo build -p claviger-client --examples --profile ci` first"))
}

/// One of our binaries: beside the running executable, or one folder up, where tests run.
pub fn binary(name: &str) -> Result<PathBuf> {
    let here = std::env::current_exe()?;
    let found = here.ancestors().skip(1).take(2).map(|folder| folder.join(name)).find(|path| path.is_file());
    found.about(format!("{name} is not built; run `cargo build --workspace --bins --profile ci` first"))
}
