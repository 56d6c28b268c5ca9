//! An alias is a second name for a key. It can be changed to point to another key of the same tenant. An alias grants no rights.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::name::{AliasName, KeyName, ShortKeyName};
use crate::time::UnixMs;

const FORMAT: u16 = 1;

/// The plaintext of a record in the alias table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AliasRecord {
    pub name: AliasName,
    pub key: ShortKeyName,
    pub created: UnixMs,
    /// Time of the last update. It advances even if an update keeps the same target key, because SPIRE deletes the keys of aliases
    /// that look abandoned.
    pub updated: UnixMs,
}

impl AliasRecord {
    pub fn target(&self) -> KeyName {
        KeyName { tenant: self.name.tenant.clone(), key: self.key.clone() }
    }
}

impl Canonical for AliasRecord {
    fn write(&self, w: &mut Writer) {
        self.name.tenant.write(w.u16(FORMAT));
        self.name.alias.write(w);
        self.key.write(w);
        w.u64(self.created.0).u64(self.updated.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("an alias has an unknown format"));
        }
        let name = AliasName { tenant: Canonical::read(r)?, alias: Canonical::read(r)? };
        Ok(AliasRecord { name, key: Canonical::read(r)?, created: UnixMs(r.u64()?), updated: UnixMs(r.u64()?) })
    }
}
