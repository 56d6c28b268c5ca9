//! Parses Google's resource names. The project is the tenant, and the location is ignored. Google's key `k` in the ring `r` maps to
//! our key `r.k`. Keys whose names have no dot are in the ring `default`.

use claviger_core::error::InvalidRequest;
use claviger_core::name::{BadName, KeyName, Segment, ShortKeyName};

const DEFAULT_RING: &str = "default";

type NameResult<T> = Result<T, InvalidRequest>;

fn bad_name_error(form: &'static str) -> InvalidRequest {
    InvalidRequest::BadName(BadName(form))
}

/// Parses one ID in a resource name. An ID must not contain a dot, because one key could then be reached under two resource names.
fn parse_id(text: &str) -> NameResult<ShortKeyName> {
    text.parse().ok().filter(|_| !text.contains('.')).ok_or(bad_name_error(
        "1 to 128 characters from A-Z, a-z, 0-9, _ and -, starting with a letter or digit, for locations, key rings \
         and keys",
    ))
}

pub struct KeyRingPath {
    /// The resource name exactly as the caller wrote it.
    pub path: String,
    pub tenant: Segment,
    id: ShortKeyName,
}

impl KeyRingPath {
    pub fn parse(path: &str) -> NameResult<KeyRingPath> {
        let ["projects", project, "locations", location, "keyRings", ring] =
            path.splitn(7, '/').collect::<Vec<_>>()[..]
        else {
            return Err(bad_name_error("projects/{tenant}/locations/{location}/keyRings/{ring}"));
        };
        parse_id(location)?;

        Ok(KeyRingPath {
            tenant: project.parse().map_err(InvalidRequest::BadName)?,
            id: parse_id(ring)?,
            path: path.into(),
        })
    }

    pub fn key_path(&self, key: &str) -> NameResult<KeyPath> {
        let segment = if self.id.as_str() == DEFAULT_RING {
            Ok(parse_id(key)?)
        } else {
            format!("{}.{}", self.id, parse_id(key)?).parse()
        };
        let segment = segment.map_err(|_| {
            bad_name_error("at most 127 characters long, counting the key ring ID and the key ID together")
        })?;

        Ok(KeyPath {
            path: format!("{}/cryptoKeys/{key}", self.path),
            name: KeyName { tenant: self.tenant.clone(), key: segment },
        })
    }

    /// Returns None if the key `name` is not in this ring.
    pub fn path_if_in_ring(&self, name: &KeyName) -> Option<KeyPath> {
        self.key_path(name.key.as_str().rsplit('.').next()?).ok().filter(|found| found.name == *name)
    }
}

pub struct KeyPath {
    pub path: String,
    pub name: KeyName,
}

impl KeyPath {
    pub fn parse(path: &str) -> NameResult<KeyPath> {
        let parts = path.split_once("/cryptoKeys/").filter(|(_, key)| !key.contains('/'));
        let (ring, key) =
            parts.ok_or(bad_name_error("projects/{tenant}/locations/{location}/keyRings/{ring}/cryptoKeys/{key}"))?;
        KeyRingPath::parse(ring)?.key_path(key)
    }

    /// Parses the resource name of a key or of a key version.
    pub fn parse_with_optional_version(path: &str) -> NameResult<(KeyPath, Option<u32>)> {
        match path.split_once("/cryptoKeyVersions/") {
            None => Ok((KeyPath::parse(path)?, None)),
            Some((key, number)) => {
                let key = KeyPath::parse(key)?;
                let number = number.parse().map_err(|_| bad_name_error("a key version name that ends in a number"))?;
                Ok((key, Some(number)))
            }
        }
    }

    pub fn version_path(&self, number: u32) -> String {
        format!("{}/cryptoKeyVersions/{number}", self.path)
    }
}
