//! A SoftHSM token for a node. It has the PKCS #11 interface of a real HSM, and stores its keys in files.

use crate::error::{ErrorContext, HarnessError, Result};
use crate::node::NodeProcess;
use crate::tool::binary;
use std::fs;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

pub const PIN: &str = "271828";

/// The path of SoftHSM's library.
pub fn module_path() -> Result<String> {
    claviger_needs::find_softhsm_module().map_err(HarnessError::new)
}

/// A token, and the folder with its files.
pub struct HsmToken {
    folder: PathBuf,
}

impl HsmToken {
    /// Creates a token for a node that is not running, and adds it to the node's configuration. It has no key yet.
    pub fn create_for_node(node: &mut NodeProcess, needed: bool) -> Result<HsmToken> {
        let home = node.config_path().parent().context("a file in a folder")?.to_owned();
        let (folder, conf) = (home.join("tokens"), home.join("softhsm2.conf"));
        fs::create_dir(&folder).context(folder.display())?;
        fs::write(&conf, format!("directories.tokendir = {}\nlog.level = ERROR\n", folder.display()))?;
        let label = format!("claviger-{}", node.id());
        initialize_token(&label, &conf)?;
        write_private_file(&home.join("hsm.pin"), PIN)?;

        let module = module_path()?;
        node.settings.extra_toml += &format!(
            "[hsm]\nmodule = {module:?}\ntoken = {label:?}\nkey = \"root\"\npin_file = \"hsm.pin\"\nneeded = {needed}\n\n"
        );
        node.environment.push(("SOFTHSM2_CONF".into(), conf.display().to_string()));
        node.write_config()?;
        Ok(HsmToken { folder })
    }

    /// Generates the token's key, as an operator does on the node's host.
    pub fn generate_key(node: &NodeProcess) -> Result<()> {
        let mut command = Command::new(binary("clavigerd")?);
        command.arg("hsm-key").arg("--config").arg(node.config_path());
        run_expecting_success(command.envs(node.environment.iter().cloned()))
    }

    /// Simulates removing the token from its host.
    pub fn unplug(&self) -> Result<()> {
        fs::rename(&self.folder, self.unplugged_path())?;
        Ok(fs::create_dir(&self.folder)?)
    }

    /// Puts a new token with the same label and another key in this one's place, while the node runs.
    pub fn replace(&self, node: &NodeProcess) -> Result<()> {
        self.unplug()?;
        initialize_token(&format!("claviger-{}", node.id()), &self.folder.with_file_name("softhsm2.conf"))?;
        HsmToken::generate_key(node)
    }

    /// Undoes `unplug`.
    pub fn plug_in(&self) -> Result<()> {
        fs::remove_dir(&self.folder)?;
        Ok(fs::rename(self.unplugged_path(), &self.folder)?)
    }

    fn unplugged_path(&self) -> PathBuf {
        self.folder.with_extension("away")
    }
}

fn initialize_token(label: &str, conf: &Path) -> Result<()> {
    let args = ["--init-token", "--free", "--label", label, "--so-pin", "31415926", "--pin", PIN];
    run_expecting_success(Command::new("softhsm2-util").args(args).env("SOFTHSM2_CONF", conf))
}

fn write_private_file(file: &Path, text: &str) -> Result<()> {
    let mut open = fs::OpenOptions::new();
    let mut file = open.write(true).create_new(true).mode(0o600).open(file)?;
    Ok(std::io::Write::write_all(&mut file, text.as_bytes())?)
}

fn run_expecting_success(command: &mut Command) -> Result<()> {
    let out = command.output().context(command.get_program().display())?;
    let output = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
    if out.status.success() { Ok(()) } else { Err(HarnessError::new(output)) }
}
