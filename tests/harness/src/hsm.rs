//! A SoftHSM token for a node. It has the PKCS #11 interface of a real HSM, and stores its keys in files.

use crate::error::{About, HarnessError, Result};
use crate::node::Node;
use crate::tool::binary;
use std::fs;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Where Debian has the library.
pub const MODULE: &str = "/usr/lib/softhsm/libsofthsm2.so";
const PIN: &str = "271828";

/// A token, and the folder with its files.
pub struct Token {
    folder: PathBuf,
}

impl Token {
    /// Creates a token for a node that is not running, and adds it to the node's configuration. It has no key yet.
    pub fn give(node: &mut Node, needed: bool) -> Result<Token> {
        let home = node.config().parent().about("a file in a folder")?.to_owned();
        let (folder, conf) = (home.join("tokens"), home.join("softhsm2.conf"));
        fs::create_dir(&folder).about(folder.display())?;
        fs::write(&conf, format!("directories.tokendir = {}\nlog.level = ERROR\n", folder.display()))?;
        let label = format!("claviger-{}", node.id());
        let words = ["--init-token", "--free", "--label", &label, "--so-pin", "31415926", "--pin", PIN];
        must(Command::new("softhsm2-util").args(words).env("SOFTHSM2_CONF", &conf))?;
        private(&home.join("hsm.pin"), PIN)?;
        node.settings.more += &format!(
            "[hsm]\nmodule = {MODULE:?}\ntoken = {label:?}\nkey = \"root\"\npin_file = \"hsm.pin\"\nneeded = {needed}\n\n"
        );
        node.environment.push(("SOFTHSM2_CONF".into(), conf.display().to_string()));
        node.write_config()?;
        Ok(Token { folder })
    }

    /// Generates the token's key, as an operator does on the node's host.
    pub fn make_key(node: &Node) -> Result<()> {
        let mut command = Command::new(binary("clavigerd")?);
        command.arg("hsm-key").arg("--config").arg(node.config());
        must(command.envs(node.environment.iter().cloned()))
    }

    /// Simulates removing the token from its host.
    pub fn take_out(&self) -> Result<()> {
        fs::rename(&self.folder, self.drawer())?;
        Ok(fs::create_dir(&self.folder)?)
    }

    /// Undoes `unplug`.
    pub fn put_back(&self) -> Result<()> {
        fs::remove_dir(&self.folder)?;
        Ok(fs::rename(self.drawer(), &self.folder)?)
    }

    fn drawer(&self) -> PathBuf {
        self.folder.with_extension("away")
    }
}

fn private(file: &Path, text: &str) -> Result<()> {
    let mut open = fs::OpenOptions::new();
    let mut file = open.write(true).create_new(true).mode(0o600).open(file)?;
    Ok(std::io::Write::write_all(&mut file, text.as_bytes())?)
}

fn must(command: &mut Command) -> Result<()> {
    let out = command.output().about(command.get_program().display())?;
    let said = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
    if out.status.success() { Ok(()) } else { Err(HarnessError::new(said)) }
}
