//! A simulated FIDO2 key behind the real `ssh-keygen`.

use crate::disk::compile_shared_library;
use crate::error::{ErrorContext, Result};
use crate::folder::Folder;
use crate::tool::Tool;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

/// The PIN in `security_key.c`.
pub const PIN: &str = "4711";

/// The key, and a program that types a PIN for `ssh-keygen`.
pub struct FakeSecurityKey {
    provider: String,
    askpass: PathBuf,
    /// Where `claviger` looks for its key.
    ssh: PathBuf,
}

impl FakeSecurityKey {
    /// Compiles it. `folder` is the home folder of the tools that use it.
    pub fn new(folder: &Folder) -> Result<FakeSecurityKey> {
        let provider = compile_shared_library(folder, "security-key", include_str!("security_key.c"), "-lcrypto")?;
        let (askpass, ssh) = (folder.join("askpass"), folder.join(".ssh"));
        std::fs::write(&askpass, "#!/bin/sh\necho \"$TYPED_PIN\"\n")?;
        std::fs::set_permissions(&askpass, std::fs::Permissions::from_mode(0o700))?;
        std::fs::create_dir_all(&ssh)?;
        Ok(FakeSecurityKey { provider, askpass, ssh })
    }

    /// The tool with this key plugged in. The PIN must be typed at a terminal.
    pub fn plug_into(&self, tool: Tool) -> Tool {
        tool.with("SSH_SK_PROVIDER", &self.provider).with("SSH_ASKPASS_REQUIRE", "never")
    }

    /// The same, and this PIN is typed without a terminal.
    pub fn plug_into_with_pin(&self, tool: Tool, pin: &str) -> Tool {
        let tool = self.plug_into(tool).with("SSH_ASKPASS", &self.askpass);
        tool.with("SSH_ASKPASS_REQUIRE", "force").with("TYPED_PIN", pin)
    }

    /// Runs `ssh-keygen` with these options for `~/.ssh/{name}`, and returns the path of that file.
    pub fn generate_key(&self, name: &str, options: &str) -> Result<String> {
        let (file, mut command) = (self.ssh.join(name), Command::new("ssh-keygen"));
        command.args(["-q", "-N", "", "-f"]).arg(&file).args(options.split(' '));
        let made =
            self.plug_into_with_pin(Tool::default(), PIN).apply_env_to(&mut command).output().context("ssh-keygen")?;
        made.status.success().then(|| file.display().to_string()).context(String::from_utf8_lossy(&made.stderr))
    }
}
