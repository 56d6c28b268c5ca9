//! One item of a batch or a pipeline, and the request that carries it.

use super::encryption_context;
use crate::history::Timestamp;
use crate::invariants::ciphertexts::IssuedCiphertext;
use claviger_core::name::KeyName;
use claviger_core::secret::SecretBytes;
use claviger_server::service::{DecryptRequest, EncryptRequest, PipelineRequest, ReEncryptRequest, ReadOptions};

/// One item of a batch or pipeline, as the client remembers it.
#[derive(Clone)]
pub(super) struct WorkItem {
    /// The key's number in this run.
    pub key: u64,
    pub name: KeyName,
    pub action: ItemAction,
    pub invoked: Timestamp,
    pub read: ReadOptions,
}

#[derive(Clone)]
pub(super) enum ItemAction {
    Encrypt {
        plaintext: Vec<u8>,
        context_value: Option<String>,
    },
    Decrypt {
        stored: IssuedCiphertext,
        wrong_context: bool,
    },
    ReEncrypt {
        stored: IssuedCiphertext,
        context_value: Option<String>,
    },
    /// Encrypts with a key that does not exist, or decrypts garbage. The node must refuse this item, and only this one.
    Invalid {
        decrypts: bool,
    },
}

impl WorkItem {
    pub fn to_encrypt_request(&self) -> EncryptRequest {
        let (plaintext, context_value) = match &self.action {
            ItemAction::Encrypt { plaintext, context_value } => (plaintext.clone(), context_value.as_deref()),
            ItemAction::Decrypt { .. } | ItemAction::ReEncrypt { .. } | ItemAction::Invalid { .. } => {
                (Vec::new(), None)
            }
        };
        let plaintext = SecretBytes::from_vec(plaintext);
        EncryptRequest {
            name: self.name.clone(),
            version: 0,
            plaintext,
            context: encryption_context(context_value),
            read: self.read,
        }
    }

    pub fn to_decrypt_request(&self) -> DecryptRequest {
        let (ciphertext, context_value) = match &self.action {
            ItemAction::Decrypt { stored, wrong_context: false } => {
                (stored.ciphertext.clone(), stored.context.as_deref())
            }
            ItemAction::Decrypt { stored, wrong_context: true } => (stored.ciphertext.clone(), Some("another context")),
            ItemAction::Encrypt { .. } | ItemAction::ReEncrypt { .. } | ItemAction::Invalid { .. } => {
                (vec![7; 200], None)
            }
        };
        DecryptRequest {
            name: self.name.clone(),
            ciphertext,
            version: 0,
            context: encryption_context(context_value),
            read: self.read,
        }
    }

    pub fn to_re_encrypt_request(&self) -> ReEncryptRequest {
        let (ciphertext, old, new) = match &self.action {
            ItemAction::ReEncrypt { stored, context_value } => {
                (stored.ciphertext.clone(), stored.context.as_deref(), context_value.as_deref())
            }
            ItemAction::Encrypt { .. } | ItemAction::Decrypt { .. } | ItemAction::Invalid { .. } => {
                (vec![7; 200], None, None)
            }
        };
        let (name, context, new_context) = (self.name.clone(), encryption_context(old), Some(encryption_context(new)));
        ReEncryptRequest {
            name,
            new_version: 0,
            ciphertext,
            version: 0,
            context,
            destination: None,
            new_context,
            read: self.read,
        }
    }

    pub fn to_pipeline_request(&self) -> PipelineRequest {
        match &self.action {
            ItemAction::Encrypt { .. } | ItemAction::Invalid { decrypts: false } => {
                PipelineRequest::Encrypt(Ok(self.to_encrypt_request()))
            }
            ItemAction::Decrypt { .. } | ItemAction::Invalid { decrypts: true } => {
                PipelineRequest::Decrypt(Ok(self.to_decrypt_request()))
            }
            ItemAction::ReEncrypt { .. } => PipelineRequest::ReEncrypt(Ok(self.to_re_encrypt_request())),
        }
    }
}
