//! FIDO2 security keys, which are the administrators' second factor. Defines their record, and the statement that is signed to
//! confirm a call.

#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod samples;
pub(crate) mod ssh;

pub use ssh::{SIGNATURE_BYTES_MAX, SshPublicKey};

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::name::{Digest, Identity, Lineage};
use crate::policy::Operation;
use crate::record::{RecordKey, Table};
use crate::time::UnixMs;

/// The maximum number of security keys in a cluster, and per administrator.
pub const SECURITY_KEYS_MAX: usize = 1_024;
pub const SECURITY_KEYS_PER_HOLDER_MAX: usize = 8;
/// Releases at feature level 6 can read up to this many security keys.
pub(crate) const SECURITY_KEYS_BEFORE_TEAMS_MAX: usize = 256;
/// Maximum difference between the time in a signed statement and the node's clock, in milliseconds.
pub const CONFIRMATION_MS_MAX: u64 = 5 * 60 * 1_000;

const FORMAT: u16 = 1;

/// The registered security keys, stored as the only record of their table. Without this record, no keys are registered or required.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecurityKeys {
    /// The time since which dangerous calls need a security key. None if they do not need one.
    pub required: Option<UnixMs>,
    /// Oldest first. Each public key appears once.
    pub keys: Vec<SecurityKey>,
}

impl SecurityKeys {
    pub fn record_key() -> RecordKey {
        RecordKey::singleton(Table::SecurityKeys)
    }

    pub fn keys_of_holder<'a>(&'a self, holder: &'a Identity) -> impl Iterator<Item = &'a SshPublicKey> {
        self.keys.iter().filter(move |key| key.holder == *holder).map(|key| &key.public)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecurityKey {
    pub holder: Identity,
    pub public: SshPublicKey,
    pub added_by: Identity,
    pub added: UnixMs,
}

impl Canonical for SecurityKeys {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).option(self.required.as_ref()).list(&self.keys);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("the list of security keys has an unknown format"));
        }
        Ok(SecurityKeys { required: r.option()?, keys: r.list(SECURITY_KEYS_MAX)? })
    }
}

impl Canonical for SecurityKey {
    fn write(&self, w: &mut Writer) {
        self.holder.write(w);
        self.public.write(w);
        self.added_by.write(w);
        self.added.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(SecurityKey {
            holder: Identity::read(r)?,
            public: SshPublicKey::read(r)?,
            added_by: Identity::read(r)?,
            added: UnixMs::read(r)?,
        })
    }
}

/// The signature that came with a request, not verified yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confirmation {
    /// SHA-256 of the request as it arrived, with its request id.
    pub request: Digest,
    /// When it was signed, by the caller's clock.
    pub time: UnixMs,
    /// The output of `ssh-keygen -Y sign`, without its armor.
    pub signature: Vec<u8>,
}

impl Confirmation {
    /// Returns the text that the caller must have signed. Clients build this text themselves, and never sign a text that a node
    /// supplies.
    pub fn statement_to_sign(
        &self,
        lineage: &Lineage,
        generation: u64,
        caller: &Identity,
        operation: Operation,
    ) -> String {
        let rpc = operation.rpc_path();
        let request = self.request;
        let time = self.time.0;
        format!(
            "claviger/v1/confirmation\nlineage {lineage}\ngeneration {generation}\ncaller {caller}\ncall {rpc}\nrequest {request}\n\
             time {time}\n"
        )
    }
}
