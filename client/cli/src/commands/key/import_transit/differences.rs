//! Finds the settings and uses of the old mount that are not migrated.

use super::old_server::{OldServer, OldServerError};
use super::outcome::KeyOutcome;
use super::plan::OldKey;
use crate::display::quote_unless_plain;
use claviger_core::algorithm::{Algorithm, Family, TransitMode};
use claviger_core::name::Segment;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// The default TTL of a mount: 32 days. Vault's `tune` path shows this value unless the mount or the server configures another TTL.
const USUAL_TTL_SECONDS: u64 = 2_764_800;
const NAMES_SHOWN_MAX: usize = 5;

const ALWAYS: [&str; 4] = [
    "policies, tokens and AppRole secrets",
    "plaintexts, inputs and stored ciphertexts over 1 MiB, and contexts over 6 KiB",
    "hashes other than sha2-256, sha2-384 and sha2-512",
    "the export of secret keys, response wrapping, and the paths hash, trim, backup and restore",
];

/// The settings of the mount. If the old server does not have a setting or does not show it, the field holds the default value.
pub struct MountSettings {
    keys: KeysConfig,
    cache: CacheConfig,
    tuning: Tuning,
    /// The paths that the old server did not show.
    pub unread: Vec<String>,
    /// True if the mount has a wrapping key. The old server creates that key when a client first reads the path `wrapping_key`.
    has_wrapping_key: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct KeysConfig {
    disable_upsert: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct CacheConfig {
    size: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Tuning {
    default_lease_ttl: u64,
    max_lease_ttl: u64,
    audit_non_hmac_request_keys: Vec<String>,
    audit_non_hmac_response_keys: Vec<String>,
    passthrough_request_headers: Vec<String>,
    allowed_response_headers: Vec<String>,
    allowed_managed_keys: Vec<String>,
}

impl MountSettings {
    /// Reads the mount's settings. This never fails, because the import can continue without them.
    pub async fn read(server: &OldServer, has_wrapping_key: bool) -> MountSettings {
        let mount = server.mount();
        let mut unread = Vec::new();

        let keys = read_setting(server, format!("{mount}/config/keys"), &mut unread).await;
        let cache = read_setting(server, format!("{mount}/cache-config"), &mut unread).await;
        let tuning = read_setting(server, format!("sys/mounts/{mount}/tune"), &mut unread).await;
        MountSettings { keys, cache, tuning, unread, has_wrapping_key }
    }

    fn list_differences(&self) -> Vec<String> {
        let mut differences = Vec::new();
        if self.keys.disable_upsert {
            differences.push(
                "disable_upsert: after the sharing ends, `encrypt` creates a missing key for a caller with the right manage; do \
                 not grant that right to programs"
                    .into(),
            );
        }
        if self.cache.size > 0 {
            differences.push(format!("the cache size of {} keys: a tenant has no cache-config", self.cache.size));
        }
        if self.has_wrapping_key {
            differences.push("wrapping_key and keys/KEY/import: use `claviger key import` instead".into());
        }

        let tuning = &self.tuning;
        for (name, seconds) in
            [("default_lease_ttl", tuning.default_lease_ttl), ("max_lease_ttl", tuning.max_lease_ttl)]
        {
            if ![0, USUAL_TTL_SECONDS].contains(&seconds) {
                differences.push(format!("the mount's {name} of {seconds} seconds: a tenant has no leases"));
            }
        }

        let audit = "the audit log records no fields, except those that `[audit] context` names";
        for (name, values, remark) in [
            ("audit_non_hmac_request_keys", &tuning.audit_non_hmac_request_keys, audit),
            ("audit_non_hmac_response_keys", &tuning.audit_non_hmac_response_keys, audit),
            ("passthrough_request_headers", &tuning.passthrough_request_headers, "a tenant has no such setting"),
            ("allowed_response_headers", &tuning.allowed_response_headers, "a tenant has no such setting"),
            ("allowed_managed_keys", &tuning.allowed_managed_keys, "see `claviger key attach`"),
        ] {
            if !values.is_empty() {
                differences.push(format!("the mount's {name} ({}): {remark}", join_names(values.iter())));
            }
        }
        differences
    }
}

async fn read_setting<T: DeserializeOwned + Default>(server: &OldServer, path: String, unread: &mut Vec<String>) -> T {
    match server.read_outside_mount(&path).await {
        Ok(setting) => setting,
        // Old releases have no such path.
        Err(OldServerError::NotFound(_) | OldServerError::NoRoute(_)) => T::default(),
        Err(_) => {
            unread.push(path);
            T::default()
        }
    }
}

/// Lists what programs can do on the old server, but not in this cluster.
pub fn list_differences(
    server: &OldServer,
    tenant: &Segment,
    settings: &MountSettings,
    outcomes: &[KeyOutcome],
) -> Vec<String> {
    let mut differences = Vec::from(ALWAYS.map(String::from));
    differences.extend(list_key_differences(outcomes));
    differences.extend(settings.list_differences());

    if let Some(namespace) = server.namespace() {
        differences.push(format!("the namespace {}: programs must stop sending it", quote_unless_plain(namespace)));
    }
    if server.mount() != tenant.as_str() {
        differences.push(format!(
            "the path: programs must use the mount {tenant} instead of {}",
            quote_unless_plain(server.mount())
        ));
    }
    differences
}

/// Returns one line per kind of loss, not per key, because a mount can have thousands of keys.
fn list_key_differences(outcomes: &[KeyOutcome]) -> Vec<String> {
    let describe = |lost: &str, applies: fn(&KeyOutcome) -> bool| {
        let names = Vec::from_iter(outcomes.iter().filter(|key| key.can_move() && applies(key)).map(|key| &key.name));
        (!names.is_empty()).then(|| format!("{lost} ({})", join_names(names.into_iter())))
    };

    let found = [
        describe("HMACs of asymmetric keys", |key| key.old.is_asymmetric()),
        describe("the second use of each RSA key, and padding_scheme=pkcs1v15", |key| key.old.is_rsa()),
        describe("certificate chains; save them from keys/KEY", |key| key.old.has_certificate_chain()),
        describe("encryption with associated_data by convergent keys", is_convergent),
        describe("allow_plaintext_backup; only snapshots hold the keys here", |key| key.old.allow_plaintext_backup),
        describe("auto_rotate_period; set it again after the sharing ends", |key| key.old.auto_rotate_period > 0),
        describe("allow_rotation=false of imported keys", |key| forbids_rotation(&key.old)),
    ];
    found.into_iter().flatten().collect()
}

fn is_convergent(key: &KeyOutcome) -> bool {
    matches!(key.algorithm.map(Algorithm::family), Some(Family::Transit(_, TransitMode::Convergent)))
}

fn forbids_rotation(old: &OldKey) -> bool {
    old.imported_key_allow_rotation == Some(false)
}

fn join_names<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let more = names.len().saturating_sub(NAMES_SHOWN_MAX);
    let shown = Vec::from_iter(names.take(NAMES_SHOWN_MAX).map(|name| quote_unless_plain(name))).join(", ");
    if more == 0 { shown } else { format!("{shown} and {more} more") }
}
