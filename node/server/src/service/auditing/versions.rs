//! Finds the key versions that produced an answer, for the answer's audit record.

use crate::key_cache::{
    DecryptOutput, EncryptOutput, ExportedKeyVersion, PublicKey, PublicKeySet, ReEncryptOutput, Signing,
    VersionedSignature,
};
use crate::service::crypto::data_keys::GeneratedDataKey;
use crate::service::crypto::pipeline::PipelineOutput;
use claviger_core::keys::ciphertext::StreamMessageKey;
use claviger_core::secret::SecretBytes;

/// The key version that was used and, for a re-encryption, the key version of the new ciphertext. 0 means none.
pub(crate) type UsedVersions = [u32; 2];

pub(crate) trait VersionedOutput {
    fn used_versions(&self) -> UsedVersions;
}

macro_rules! versioned_outputs {
    ($($output:ty => |$it:pat_param| $versions:expr;)+) => {$(
        impl VersionedOutput for $output {
            fn used_versions(&self) -> UsedVersions {
                let $it = self;
                $versions
            }
        }
    )+};
}

versioned_outputs! {
    EncryptOutput => |output| [output.version, 0];
    DecryptOutput => |output| [output.version, 0];
    ReEncryptOutput => |output| [output.source_version, output.version];
    GeneratedDataKey => |key| key.encrypted.used_versions();
    StreamMessageKey => |key| [key.header.header().version, 0];
    Signing => |signing| [signing.version, 0];
    VersionedSignature => |signed| [signed.version, 0];
    // The answer of `Verify`.
    u32 => |version| [*version, 0];
    PublicKey => |key| [key.version, 0];
    PublicKeySet => |_| [0, 0];
    ExportedKeyVersion => |exported| [exported.id.number, 0];
    // An unwrapped key that is being imported.
    SecretBytes => |_| [0, 0];
    PipelineOutput => |output| match output {
        PipelineOutput::Encrypted(output) => output.used_versions(),
        PipelineOutput::Decrypted(output) => output.used_versions(),
        PipelineOutput::ReEncrypted(output) => output.used_versions(),
    };
}
