//! The section `[hsm]`: a PKCS #11 module, or a program in its place.

use super::reader::ConfigReader;
use std::path::PathBuf;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HsmSection {
    Pkcs11(Pkcs11Section),
    Program(ProgramSection),
}

/// `[hsm] program`: it prints the key of the node's slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgramSection {
    /// A path, or a name that is looked up in `PATH`.
    pub program: String,
    pub arguments: Vec<String>,
    /// Where it runs: the folder of the configuration.
    pub folder: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pkcs11Section {
    /// The vendor's PKCS #11 library.
    pub module: PathBuf,
    /// The label of the token.
    pub token: String,
    /// The label of the key in it.
    pub key: String,
    /// File with the PIN of the token's user.
    pub pin_file: PathBuf,
    /// Whether the node seals itself while the HSM does not answer.
    pub needed: bool,
}

/// The outer `None`: a setting is wrong. The inner one: there is no HSM.
pub(super) fn read_hsm_section(r: &mut ConfigReader) -> Option<Option<HsmSection>> {
    if !r.declare_keys_and_check_if_any_set("hsm", &["module", "token", "key", "pin_file", "needed", "program"]) {
        return Some(None);
    }
    if r.is_set("hsm", "program") {
        return read_program_section(r).map(|program| Some(HsmSection::Program(program)));
    }
    let (module, pin_file) = (r.read_path("hsm", "module"), r.read_path("hsm", "pin_file"));
    let (token, key) = (r.read_string("hsm", "token"), r.read_string("hsm", "key"));
    let needed = r.read_bool("hsm", "needed", false);
    let hsm = Pkcs11Section { module: module?, token: token?, key: key?, pin_file: pin_file?, needed: needed? };
    Some(Some(HsmSection::Pkcs11(hsm)))
}

fn read_program_section(r: &mut ConfigReader) -> Option<ProgramSection> {
    for key in ["module", "token", "key", "pin_file", "needed"] {
        r.require_absent("hsm", key, "only a PKCS #11 module has this setting; remove it, or `program`");
    }
    let mut arguments = r.read_string_list("hsm", "program", None)?;
    if arguments
        .first()
        .is_none_or(|program| program.is_empty() || (program.contains(' ') && !program.starts_with('/')))
    {
        let wanted =
            "wanted the program and each argument as an item, such as [\"sh\", \"-c\", \"clevis decrypt < slot.jwe\"]";
        r.reject_value("hsm", "program", wanted);
        return None;
    }
    let (mut program, folder) = (arguments.remove(0), std::path::absolute(r.resolve_path(".")?).ok()?);
    if program.contains('/') {
        program = std::path::absolute(r.resolve_path(&program)?).ok()?.display().to_string();
    }
    Some(ProgramSection { program, arguments, folder })
}
