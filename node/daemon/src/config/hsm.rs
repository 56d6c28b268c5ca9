//! The `[hsm]` section. It names either a PKCS #11 module, or an external program that is used instead of an HSM.

use super::reader::ConfigReader;
use std::path::{Path, PathBuf};

const SHELL_LINE_HINT: &str = "the program runs without a shell, so give it and each argument as an item of a list, or \
                               name a shell: [\"sh\", \"-c\", \"clevis decrypt < slot.jwe\"]";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HsmSection {
    Pkcs11(Pkcs11Section),
    Program(ProgramSection),
}

/// `[hsm] program`: an external program that prints the key for the node's slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgramSection {
    /// A path, or a name that is looked up in `PATH`.
    pub program: String,
    pub arguments: Vec<String>,
    /// The program's working directory, which is the folder of the configuration file.
    pub folder: PathBuf,
}

impl ProgramSection {
    /// Returns a hint if the `program` setting looks like a shell command line. This is only a hint and not an error, because the
    /// operator may really mean this program name and these arguments.
    pub fn shell_line_hint(&self) -> Option<&'static str> {
        let is_whole_line = self.program.contains([' ', '=', '~', '$']) && !Path::new(&self.program).exists();
        let is_syntax = |word: &str| word.starts_with(['<', '>', '|', '&', ';', '$', '~']);
        let names_shell = self.arguments.iter().any(|one| one.starts_with('-') && one.len() <= 4 && one.ends_with('c'));
        let has_syntax = self.arguments.iter().flat_map(|argument| argument.split_whitespace()).any(is_syntax);
        (is_whole_line || (has_syntax && !names_shell)).then_some(SHELL_LINE_HINT)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pkcs11Section {
    /// The vendor's PKCS #11 library.
    pub module: PathBuf,
    /// The label of the token.
    pub token: String,
    /// The label of the key in the token that encrypts key slots. None if the token holds only signing keys.
    pub key: Option<String>,
    /// File with the PIN of the token's user.
    pub pin_file: PathBuf,
    /// Whether the node seals itself while the HSM does not answer.
    pub needed: bool,
}

/// Returns `None` if a setting is invalid, and `Some(None)` if no HSM is configured.
pub(super) fn read_hsm_section(r: &mut ConfigReader) -> Option<Option<HsmSection>> {
    if !r.declare_keys_and_check_if_any_set("hsm", &["module", "token", "key", "pin_file", "needed", "program"]) {
        return Some(None);
    }
    if r.is_set("hsm", "program") {
        return read_program_section(r).map(|program| Some(HsmSection::Program(program)));
    }

    let module = r.read_path("hsm", "module");
    let pin_file = r.read_path("hsm", "pin_file");
    let token = r.read_string("hsm", "token");
    let needed = r.read_bool("hsm", "needed", false);

    // `needed` requires a key, because the node can only check that the HSM is available by using a key.
    let has_key = r.is_set("hsm", "key") || needed == Some(true);
    let key = if has_key { r.read_string("hsm", "key").map(Some) } else { Some(None) };

    let hsm = Pkcs11Section { module: module?, token: token?, key: key?, pin_file: pin_file?, needed: needed? };
    Some(Some(HsmSection::Pkcs11(hsm)))
}

fn read_program_section(r: &mut ConfigReader) -> Option<ProgramSection> {
    for key in ["module", "token", "key", "pin_file", "needed"] {
        r.require_absent("hsm", key, "only a PKCS #11 module has this setting; remove it, or `program`");
    }

    let mut arguments =
        r.read_described_string_list("hsm", "program", None, &format!("a list of strings; {SHELL_LINE_HINT}"))?;
    let is_program = |word: &String| !word.is_empty() && (!word.contains(' ') || word.starts_with('/'));
    if !arguments.first().is_some_and(is_program) {
        r.reject_value("hsm", "program", &format!("must have a program as the first item; {SHELL_LINE_HINT}"));
        return None;
    }

    let mut program = arguments.remove(0);
    let folder = std::path::absolute(r.resolve_path(".")?).ok()?;
    if program.contains('/') {
        program = std::path::absolute(r.resolve_path(&program)?).ok()?.display().to_string();
    }
    Some(ProgramSection { program, arguments, folder })
}
