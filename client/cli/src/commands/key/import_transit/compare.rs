//! Compares the keys of the old mount with the tenant's keys. It exports no secret.

use super::drift::{self, MaterialMatches};
use super::mark::{find_earlier_import, has_imported_version, is_import_wrapping_key};
use super::outcome::{KeyOutcome, KeyState};
use super::plan::OldKey;
use crate::display::to_unix_ms;
use crate::failure::Failure;
use claviger_client::{Client, Error, v1};
use claviger_core::algorithm::{Algorithm, Purpose};
use data_encoding::BASE64;

pub struct KeyComparer<'a> {
    pub client: &'a Client,
    /// The tenant's keys, sorted by name.
    pub keys: &'a [v1::Key],
    pub is_whole_mount: bool,
}

/// Finds the key with the short name `name`. `keys` must hold the keys of one tenant, sorted by name.
pub fn find_key<'a>(keys: &'a [v1::Key], name: &str) -> Option<&'a v1::Key> {
    keys.binary_search_by_key(&name, short_name).ok().map(|at| &keys[at])
}

fn short_name(key: &v1::Key) -> &str {
    key.name.rsplit('/').next().unwrap_or_default()
}

impl KeyComparer<'_> {
    pub async fn compare_key(&self, mut outcome: KeyOutcome) -> Result<KeyOutcome, Failure> {
        let here = find_key(self.keys, &outcome.name);
        if outcome.is_absent {
            outcome.set_drift(Vec::from_iter(here.and_then(drift::find_key_only_here)));
        }
        if !outcome.is_read() {
            return Ok(outcome);
        }

        let old = &outcome.old;
        // Compare only with a key that was imported, or that both servers already share. Any other key with this name is unrelated, and
        // the import skips the old key because of the name conflict.
        let here = here.filter(|key| has_imported_version(key) || outcome.state == KeyState::Unchanged);
        let found = match here {
            Some(here) => {
                self.compare_public_keys(old, here, &mut outcome.matches).await?;
                drift::compare_key(old, here, &outcome.matches)
            }
            None if outcome.state == KeyState::Planned && self.expects_all_keys() => {
                Vec::from_iter(drift::find_missing_versions(old, None))
            }
            None => Vec::new(),
        };

        outcome.missing_versions = drift::list_missing_versions(old, here);
        outcome.set_drift(found);
        Ok(outcome)
    }

    /// Returns true if the tenant should already have every key of the mount. That is not the case for a first import, or for an import
    /// of selected keys.
    fn expects_all_keys(&self) -> bool {
        self.is_whole_mount && find_earlier_import(self.keys).is_some()
    }

    /// Returns the keys that are missing from the old server, except keys that the tenant had before its first import. `compared` is
    /// sorted by name.
    pub fn list_keys_only_here(&self, compared: &[KeyOutcome]) -> Vec<KeyOutcome> {
        let Some(wrapping_key) = find_earlier_import(self.keys).filter(|_| self.is_whole_mount) else {
            return Vec::new();
        };
        let import_start = to_unix_ms(wrapping_key.create_time.as_ref());

        let mut outcomes = Vec::new();
        for key in self.keys.iter().filter(|key| !is_import_wrapping_key(key)) {
            let name = short_name(key);
            let is_listed = compared.binary_search_by_key(&name, |outcome| &outcome.name).is_ok();
            if is_listed || to_unix_ms(key.create_time.as_ref()) < import_start {
                continue;
            }

            if let Some(found) = drift::find_key_only_here(key) {
                outcomes.push(KeyOutcome { drift: vec![found], ..KeyOutcome::absent(name, KeyState::Drifted) });
            }
        }
        outcomes
    }

    /// Compares the public keys of the versions that are not in `matches` yet, and adds the results to `matches`.
    async fn compare_public_keys(
        &self,
        old: &OldKey,
        here: &v1::Key,
        matches: &mut MaterialMatches,
    ) -> Result<(), Failure> {
        if Algorithm::from_number(here.algorithm).is_none_or(|known| known.check_purpose(Purpose::PublicKey).is_err()) {
            return Ok(());
        }

        for version in here.versions.iter().filter(|version| drift::is_working(here, version)) {
            let number = version.number;
            let there = old.public_key(number).filter(|_| !matches.contains_key(&number));
            let Some(there) = there.and_then(decode_public_key) else { continue };

            match self.client.get_public_key(&here.name, number).await {
                Ok(answer) => {
                    matches.extend(decode_public_key(&answer.pem).map(|der| (number, der.ends_with(&there))));
                }
                // The node refuses, for example, if the version is waiting for a backup. Such a version is compared by date and origin.
                Err(Error::Refused { .. } | Error::Denied { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// Decodes a SubjectPublicKeyInfo in PEM. For Ed25519, the old server shows only the last 32 bytes of that structure, in Base64.
fn decode_public_key(text: &str) -> Option<Vec<u8>> {
    let der = pem::parse(text).map(pem::Pem::into_contents);
    der.ok().or_else(|| BASE64.decode(text.as_bytes()).ok()).filter(|bytes| !bytes.is_empty())
}
