//! One target under libFuzzer: `FUZZ_TARGET` names it, `FUZZ_SEEDS` is the folder that its first inputs are written to.
#![no_main]

use claviger_fuzz::{FuzzTarget, seeds_from_vectors};
use libfuzzer_sys::fuzz_target;
use std::{
    env, fs,
    io::{self, Write},
    path::Path,
    sync::OnceLock,
};

static TARGET: OnceLock<fn(&[u8])> = OnceLock::new();

fuzz_target!(
    init: select_target(),
    |input: &[u8]| TARGET.get().expect("a target was selected")(input)
);

/// All targets, each with its crate's seeds.
fn all_targets() -> [(&'static [FuzzTarget], Vec<Vec<u8>>); 9] {
    [
        (claviger_core::fuzz::TARGETS, claviger_core::fuzz::seeds()),
        (claviger_ledger::fuzz::TARGETS, claviger_ledger::fuzz::seeds()),
        (claviger_server::fuzz::TARGETS, claviger_server::fuzz::seeds()),
        (claviger_kmip::fuzz::TARGETS, claviger_kmip::fuzz::seeds()),
        (claviger_transit::fuzz::TARGETS, claviger_transit::fuzz::seeds()),
        (claviger_google::fuzz::TARGETS, claviger_google::fuzz::seeds()),
        (claviger_aws::fuzz::TARGETS, claviger_aws::fuzz::seeds()),
        (clavigerd::fuzz::TARGETS, clavigerd::fuzz::seeds()),
        (claviger_pkcs11_module::fuzz::TARGETS, claviger_pkcs11_module::fuzz::seeds()),
    ]
}

/// Selects the target that `FUZZ_TARGET` names, and writes its seeds. Without a known name, lists all targets and
/// exits.
fn select_target() {
    let wanted = env::var("FUZZ_TARGET").unwrap_or_default();
    let found = all_targets().into_iter().find_map(|(targets, seeds)| {
        targets.iter().find(|(name, _)| *name == wanted).map(|(_, target)| (*target, seeds))
    });
    let Some((target, seeds)) = found else {
        let names: Vec<&str> =
            all_targets().into_iter().flat_map(|(targets, _)| targets).map(|(name, _)| *name).collect();
        writeln!(io::stdout(), "{}", names.join("\n")).expect("standard output is open");
        std::process::exit(if wanted.is_empty() { 0 } else { 2 });
    };
    if let Ok(folder) = env::var("FUZZ_SEEDS") {
        for (number, seed) in seeds.into_iter().chain(seeds_from_vectors()).enumerate() {
            fs::write(Path::new(&folder).join(format!("seed-{number}")), seed).expect("the folder can be written");
        }
    }
    TARGET.set(target).expect("the target is selected only once");
}
