//! Google's resource names. The project is the tenant, and the location is ignored. The key `k` in the ring `r` is our key `r.k`; the
//! ring `default` holds the keys without a dot.

use claviger_core::error::InvalidRequest;
use claviger_core::name::{BadName, KeyName, Segment};

const DEFAULT_RING: &str = "default";

type Parsed<T> = Result<T, InvalidRequest>;

fn wanted(form: &'static str) -> InvalidRequest {
    InvalidRequest::BadName(BadName(form))
}

/// An ID must not contain a dot, so that no key has two names.
fn id(text: &str) -> Parsed<Segment> {
    text.parse()
        .ok()
        .filter(|_| !text.contains('.'))
        .ok_or(wanted("[a-z0-9][a-z0-9_-]{0,62} for locations, key rings and keys"))
}

pub struct Ring {
    /// As the caller wrote it.
    pub path: String,
    pub tenant: Segment,
    id: Segment,
}

impl Ring {
    pub fn parse(path: &str) -> Parsed<Ring> {
        let ["projects", project, "locations", location, "keyRings", ring] =
            path.splitn(7, '/').collect::<Vec<_>>()[..]
        else {
            return Err(wanted("projects/{tenant}/locations/{location}/keyRings/{ring}"));
        };
        id(location)?;
        Ok(Ring { tenant: project.parse().map_err(InvalidRequest::BadName)?, id: id(ring)?, path: path.into() })
    }

    pub fn key(&self, key: &str) -> Parsed<KeyPath> {
        let ours =
            if self.id.as_str() == DEFAULT_RING { Ok(id(key)?) } else { format!("{}.{}", self.id, id(key)?).parse() };
        let ours = ours.map_err(|_| wanted("at most 62 characters for key ring and key together"))?;
        Ok(KeyPath {
            path: format!("{}/cryptoKeys/{key}", self.path),
            name: KeyName { tenant: self.tenant.clone(), key: ours },
        })
    }

    /// None if that key is not in this ring.
    pub fn find(&self, name: &KeyName) -> Option<KeyPath> {
        self.key(name.key.as_str().rsplit('.').next()?).ok().filter(|found| found.name == *name)
    }
}

pub struct KeyPath {
    pub path: String,
    pub name: KeyName,
}

impl KeyPath {
    pub fn parse(path: &str) -> Parsed<KeyPath> {
        let parts = path.split_once("/cryptoKeys/").filter(|(_, key)| !key.contains('/'));
        let (ring, key) =
            parts.ok_or(wanted("projects/{tenant}/locations/{location}/keyRings/{ring}/cryptoKeys/{key}"))?;
        Ring::parse(ring)?.key(key)
    }

    /// The name of a key, or of one of its versions.
    pub fn with_version(path: &str) -> Parsed<(KeyPath, Option<u32>)> {
        match path.split_once("/cryptoKeyVersions/") {
            None => Ok((KeyPath::parse(path)?, None)),
            Some((key, number)) => {
                Ok((KeyPath::parse(key)?, Some(number.parse().map_err(|_| wanted("a number for the version"))?)))
            }
        }
    }

    pub fn version(&self, number: u32) -> String {
        format!("{}/cryptoKeyVersions/{number}", self.path)
    }
}
