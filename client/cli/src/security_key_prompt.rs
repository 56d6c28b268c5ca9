//! Signs with a security key, through `ssh-keygen -Y sign`. `ssh-keygen` asks for the PIN itself, so this program never sees the PIN.

use crate::output::warn;
use crate::request_text::{fingerprint_lines, format_request_body};
use claviger_client::Unconfirmed;
use claviger_core::policy::Operation;
use std::fs;
use std::io::{IsTerminal, stderr, stdin};
use std::path::Path;
use std::process::{Command, Stdio};

/// The maximum length of a line when a call is shown, in characters. Without a limit, a wrapped key would print thousands of characters.
const LINE_CHARS_MAX: usize = 200;

/// Shows the call, and signs its statement.
pub fn show_and_sign_call(key: Option<&Path>, call: &Unconfirmed) -> Result<Vec<u8>, String> {
    let operation = Operation::from_rpc_path(&call.rpc).ok_or("this release of claviger does not know the call")?;
    let fields = format_request_body(operation, &call.request).map_err(|failure| failure.message)?;
    let fields = fields + &fingerprint_lines(operation, &call.request);

    let shown = fields.lines().filter(|line| !line.trim_start().starts_with("request_id:"));
    let shown: String = shown.flat_map(|line| "\n".chars().chain(line.chars().take(LINE_CHARS_MAX))).collect();
    warn(&format!("{} needs the PIN and a touch of your security key{shown}", operation.as_str()));
    sign_with_ssh_keygen(key, &call.statement)
}

/// Returns the signature without its armor.
pub fn sign_with_ssh_keygen(key: Option<&Path>, message: &str) -> Result<Vec<u8>, String> {
    let key = key.ok_or("no security key is named: give --security-key FILE")?;
    fs::metadata(key).map_err(|error| format!("your security key's file {}: {error}", key.display()))?;

    // The message is in a file, because ssh-keygen asks for the PIN only if its standard input is a terminal.
    let folder = tempfile::tempdir().map_err(|error| format!("cannot create a temporary directory: {error}"))?;
    let statement = folder.path().join("statement");
    fs::write(&statement, message).map_err(|error| format!("{}: {error}", statement.display()))?;

    let mut command = Command::new("ssh-keygen");
    command.args(["-q", "-Y", "sign", "-n", "claviger", "-f"]).arg(key).arg(&statement);
    // Bypass the SSH agent, because an agent cannot ask for a PIN at this terminal.
    command.env_remove("SSH_AUTH_SOCK").stdin(terminal_stdin()).stdout(stderr());
    let ended = command.status().map_err(|error| format!("ssh-keygen of OpenSSH 8.4 or newer is needed: {error}"))?;

    let armored = fs::read(statement.with_extension("sig")).ok().filter(|_| ended.success());
    let signature = armored.and_then(|armored| pem::parse(armored).ok()).map(pem::Pem::into_contents);
    signature.ok_or_else(|| {
        "ssh-keygen did not produce a signature; check that the security key is plugged in, and that the PIN is right".into()
    })
}

/// Returns the user's terminal, even if data is piped to this program. A script has no terminal: ssh-keygen then runs `SSH_ASKPASS`,
/// or fails.
fn terminal_stdin() -> Stdio {
    match (stdin().is_terminal(), stderr().is_terminal()) {
        (true, _) => Stdio::inherit(),
        (false, true) => claviger_host::os::open_terminal().map_or_else(|_| Stdio::null(), Stdio::from),
        (false, false) => Stdio::null(),
    }
}
