//! A caller's home folder, for tests that run the command line as a program.

use claviger_client::v1::SealState;
use claviger_fake_node::{FakeNode, Script, TestPki};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use std::io::Read;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

/// A caller's home: certificate, configuration, and nodes to ask.
pub struct CallerHome {
    pub pki: TestPki,
    pub caller: (PathBuf, PathBuf),
}

impl CallerHome {
    pub fn new() -> Self {
        let pki = TestPki::new();
        let caller = pki.issue_valid_until("caller", &["spiffe://example.org/claviger/service/app"], 4000);
        CallerHome { pki, caller }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.pki.folder.path().join(name)
    }

    pub fn start_fake_node(&self, number: u64, state: SealState, script: Script) -> FakeNode {
        let uri = format!("spiffe://example.org/claviger/node/{number}");
        FakeNode::start(&self.pki, &self.pki.issue_valid_until(&format!("node{number}"), &[&uri], 4000), state, script)
    }

    /// A command without the tester's own environment.
    pub fn cli_command_with_empty_env(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_claviger"));
        command.args(arguments).env_clear().env("HOME", self.pki.folder.path()).current_dir(self.pki.folder.path());
        command
    }

    pub fn run_cli(&self, nodes: &[&FakeNode], arguments: &[&str]) -> Output {
        self.cli_command_for_nodes(nodes, arguments).output().unwrap()
    }

    /// What a command prints to a terminal, and its exit code.
    pub fn run_cli_with_terminal_stderr(&self, nodes: &[&FakeNode], arguments: &[&str]) -> (String, i32) {
        let ours = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&ours).unwrap();
        unlockpt(&ours).unwrap();
        let name = ptsname(&ours, Vec::new()).unwrap().into_string().unwrap();
        let terminal = std::fs::OpenOptions::new().read(true).write(true).open(name).unwrap();
        let mut command = self.cli_command_for_nodes(nodes, arguments);
        let mut child = command.env("TERM", "xterm").stderr(terminal).spawn().unwrap();
        // The read below ends only after every copy of the terminal is closed.
        drop(command);
        let (mut shown, mut ours) = (Vec::new(), std::fs::File::from(ours));
        let _closed = ours.read_to_end(&mut shown);
        (String::from_utf8(shown).unwrap(), child.wait().unwrap().code().unwrap())
    }

    pub fn cli_command_for_nodes(&self, nodes: &[&FakeNode], arguments: &[&str]) -> Command {
        let addresses: Vec<String> = nodes.iter().map(|n| n.address.to_string()).collect();
        let mut command = self.cli_command_with_empty_env(arguments);
        command.env("CLAVIGER_ADDR", addresses.join(",")).env("CLAVIGER_CA", self.pki.ca_path());
        command.env("CLAVIGER_CERT", &self.caller.0).env("CLAVIGER_KEY_FILE", &self.caller.1);
        command.env("CLAVIGER_DEADLINE_MS", "2000").stdin(Stdio::null());
        command
    }
}

pub fn exit_code(output: &Output) -> i32 {
    output.status.code().unwrap()
}

pub fn stdout_text(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

pub fn stderr_text(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}
