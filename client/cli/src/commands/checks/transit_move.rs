//! Checks the tenants and keys that came from Vault or OpenBao.

use super::finding::CheckFinding;
use super::finding::Severity::Note;
use super::rotation_age::is_transit_cipher;
use crate::commands::key::{format_share_command, has_imported_version, is_import_wrapping_key};
use crate::display::{is_in_hsm, primary_version, shell_quote, version_state_label};
use claviger_client::v1;
use claviger_core::algorithm::{Algorithm, Family, TransitMode};

/// The signs that `claviger key import-transit` was run in a tenant: a wrapping key, or an imported key.
#[derive(Default)]
pub struct ImportTraces {
    has_wrapping_key: bool,
    has_imported_key: bool,
}

impl ImportTraces {
    pub fn add_key(&mut self, key: &v1::Key) {
        self.has_wrapping_key |= is_import_wrapping_key(key);
        self.has_imported_key |= has_imported_version(key);
    }

    pub fn describe_move(&self, tenant: &str, transit_move: v1::TransitMove) -> Option<CheckFinding> {
        match transit_move {
            v1::TransitMove::Shared => {
                let message = format!(
                    "The tenant {tenant} is shared with the old server, so programs cannot create keys in it through Transit, and its \
                     imported keys do not rotate."
                );
                Some(Note.finding(message, suggest_end_of_sharing(tenant)))
            }
            v1::TransitMove::Unspecified if self.has_wrapping_key && self.has_imported_key => {
                let message = format!(
                    "The tenant {tenant} has keys from Vault or OpenBao, but is not marked as shared with the old server. If that \
                     server still serves programs, mark the tenant, so that Claviger writes nothing that the old server cannot read."
                );
                let fix = format!(
                    "{}  # if the move is over, add =false; new Transit keys then get Vault's format",
                    format_share_command(&shell_quote(tenant))
                );
                Some(Note.finding(message, fix))
            }
            v1::TransitMove::Unspecified | v1::TransitMove::Finished => None,
        }
    }
}

/// Returns true if the key does not rotate because its tenant is still shared with Vault or OpenBao. This mirrors `is_shared_key` in
/// the nodes.
pub fn is_rotation_paused(key: &v1::Key, transit_move: v1::TransitMove) -> bool {
    let exists_in_vault = Algorithm::from_number(key.algorithm).is_some_and(Algorithm::exists_in_vault);
    transit_move == v1::TransitMove::Shared && exists_in_vault && !is_in_hsm(key)
}

pub fn is_convergent(key: &v1::Key) -> bool {
    let family = Algorithm::from_number(key.algorithm).map(Algorithm::family);
    matches!(family, Some(Family::Transit(_, TransitMode::Convergent)))
}

/// Suggests a rotation if the key still encrypts with an imported version. Returns None for a convergent key: programs use its
/// ciphertexts for lookups, and a rotation would break these lookups.
pub fn find_imported_primary(key: &v1::Key, short: &str) -> Option<CheckFinding> {
    let primary = primary_version(key).filter(|primary| version_state_label(primary) == "enabled")?;
    if !primary.imported || !is_transit_cipher(key) || is_convergent(key) {
        return None;
    }

    let message = format!(
        "{short} still encrypts with a version from Vault or OpenBao, and Claviger does not know how that version was used before. Rotate the key after the old \
         server has stopped serving it. If programs look up rows by its HMACs, do not rotate it until they send key_version."
    );
    Some(Note.finding(message, format!("claviger key rotate {}", shell_quote(&key.name))))
}

/// Takes a finding that asks to rotate an imported key, and adds that the key cannot rotate while its tenant is shared with the old
/// server.
pub fn explain_pause(finding: CheckFinding, key: &v1::Key) -> CheckFinding {
    let tenant = key.name.split('/').nth(1).unwrap_or_default();
    let message = format!("{} It cannot rotate while its tenant is shared with the old server.", finding.message);

    CheckFinding { message, fix: suggest_end_of_sharing(tenant), ..finding }
}

fn suggest_end_of_sharing(tenant: &str) -> String {
    format!("{}=false  # when no program uses the old server", format_share_command(&shell_quote(tenant)))
}
