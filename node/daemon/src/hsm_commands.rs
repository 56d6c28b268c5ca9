//! The commands that use the node's HSM without a running node: `hsm-key` and `check --hsm`.

use crate::config::{DaemonConfig, HsmSection, Pkcs11Section, ProgramSection};
use crate::entropy::MachineEntropy;
use crate::key_program::{KeyProgram, RUN_TIME_MAX};
use crate::pin::{self, PinSource};
use crate::{CommandResult, hardening, tls};
use claviger_core::crypto::SigningKey;
use claviger_pkcs11::{DeviceFinding, Pkcs11Settings};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

/// Creates the key named in `[hsm]` inside the token, and returns a report. `pin_file` overrides the configured PIN file; `-` means
/// standard input. If `[hsm]` names a program, this function only tests the program.
///
/// # Errors
/// Fails if the `[hsm]` section or the PIN is missing, if the token refuses, or if the new key cannot decrypt its own ciphertext.
pub fn generate_hsm_key(file: &Path, pin_file: Option<&Path>) -> CommandResult<String> {
    let (config, section) = load_config(file)?;
    let hsm = match section {
        HsmSection::Pkcs11(hsm) => hsm,
        HsmSection::Program(program) => return test_program(program, pin_file),
    };

    let cipher = claviger_pkcs11::generate_key(build_settings(&config, &hsm, pin_file)?, Arc::new(MachineEntropy))?;
    let label = hsm.key.unwrap_or_default();
    Ok(format!(
        "the token {:?} has created the key {label:?}. The key was tested with {cipher}, and cannot leave the token\n",
        hsm.token
    ))
}

/// Tests the HSM, and prints each result as soon as it is known, because a slow device takes minutes. The results are printed as TOML
/// comments, because they appear after the settings in the same output.
///
/// # Errors
/// Fails if the login fails. It is not an error if the device lacks a mechanism.
pub fn test_hsm(file: &Path, pin_file: Option<&Path>) -> CommandResult {
    let (config, section) = load_config(file)?;
    let hsm = match section {
        HsmSection::Pkcs11(hsm) => hsm,
        HsmSection::Program(program) => {
            return Ok(write!(io::stdout(), "# hsm: {}", test_program(program, pin_file)?)?);
        }
    };

    // Continue the test even if printing fails, so that the test deletes its keys.
    let mut written = Ok(());
    let mut print = |DeviceFinding { subject, outcome }| {
        let line = match outcome {
            Ok(seen) => writeln!(io::stdout(), "# hsm: {subject:<26}  works  {seen}"),
            Err(why) => writeln!(io::stdout(), "# hsm: {subject:<26}  FAILS  {why}"),
        };
        if line.is_err() {
            written = line;
        }
    };

    claviger_pkcs11::test_device(build_settings(&config, &hsm, pin_file)?, Arc::new(MachineEntropy), &mut print)?;
    Ok(written?)
}

fn load_config(file: &Path) -> CommandResult<(DaemonConfig, HsmSection)> {
    let config = DaemonConfig::load(file)?;
    hardening::harden_process()?;

    let section = config.hsm.clone().ok_or_else(|| format!("{}: the section [hsm] is missing", file.display()))?;
    Ok((config, section))
}

fn test_program(section: ProgramSection, pin_file: Option<&Path>) -> CommandResult<String> {
    if pin_file.is_some() {
        return Err("--pin-file does not apply: [hsm] names a program, which has no PIN".into());
    }

    let report = format!("the program `{}` has printed the same key twice\n", section.program);
    let program = KeyProgram::new(section, RUN_TIME_MAX, Arc::new(MachineEntropy));

    // The program runs in its own process group, so Ctrl-C does not reach it. Dropping the future kills the program.
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Err("interrupted".to_owned()),
            checked = program.check_prints_one_key() => checked.map_err(|why| why.to_string()),
        }
    })?;
    Ok(report)
}

fn build_settings(
    config: &DaemonConfig,
    hsm: &Pkcs11Section,
    pin_file: Option<&Path>,
) -> CommandResult<Pkcs11Settings> {
    let pin = match pin_file {
        Some(file) if file == "-" => PinSource::from_stdin()?,
        Some(file) => PinSource::from_file(file.to_owned()),
        None => PinSource::from_file(hsm.pin_file.clone()),
    };
    pin.read().map(drop).map_err(|error| {
        format!("{error}; name another file with --pin-file, or use `--pin-file -` to read standard input")
    })?;

    let identity = SigningKey::from_seed(tls::read_identity_seed(&config.tls_peers)?);
    Ok(pin::pkcs11_settings_with_pin_guard(hsm, pin, &config.node.data_dir, identity))
}
