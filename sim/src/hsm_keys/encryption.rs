//! Uses an AES key in the HSM. A node may refuse any call, but it must not encrypt with a wrong object, or blame a sound ciphertext.

use super::{HsmKeyWorkload, KnownKey};
use crate::invariants::Invariant;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::keys::ciphertext::EncryptionContext;
use claviger_core::name::NodeId;
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;
use claviger_server::service::{DecryptRequest, EncryptRequest, ReadOptions};
use futures_util::future::join_all;

/// An acknowledged encryption.
pub(super) struct KnownCiphertext {
    plaintext: [u8; 24],
    ciphertext: Vec<u8>,
}

impl HsmKeyWorkload {
    pub(super) async fn encrypt_and_decrypt(&self, nodes: &[NodeId], key: &mut KnownKey) {
        let encrypted = join_all(nodes.iter().map(|node| self.encrypt_on_node(*node, key))).await;
        key.ciphertexts.extend(encrypted.into_iter().flatten());

        join_all(nodes.iter().map(|node| self.decrypt_on_node(*node, key))).await;
    }

    async fn encrypt_on_node(&self, node: NodeId, key: &KnownKey) -> Option<KnownCiphertext> {
        let plaintext: [u8; 24] = self.prng.bytes();
        let request = EncryptRequest {
            name: key.name.clone(),
            plaintext: SecretBytes::from_vec(plaintext.to_vec()),
            version: 0,
            context: EncryptionContext::empty(),
            read: ReadOptions::default(),
        };

        let call = self.new_call_by_signer(Operation::Encrypt);
        let encrypted = call.run_key_use_on_node(
            node,
            |process, ctx| Box::pin(async move { process.node.service().encrypt(ctx, request).await }),
            |(output, _)| output.version,
        );
        let (output, _) = encrypted.await.answer?.ok()?;

        self.sim.violations.report_unless(Invariant::HsmKeys, !key.awaits_backup, || {
            format!("node {node} encrypts with {} before its backup is confirmed", key.name)
        });
        self.sim.invariants.hsm_keys.check_ciphertext(&key.objects[key.primary as usize - 1], &output.ciphertext);
        Some(KnownCiphertext { plaintext, ciphertext: output.ciphertext })
    }

    async fn decrypt_on_node(&self, node: NodeId, key: &KnownKey) -> Option<()> {
        let known = self.prng.pick(&key.ciphertexts)?;
        let request = DecryptRequest {
            name: key.name.clone(),
            ciphertext: known.ciphertext.clone(),
            version: 0,
            context: EncryptionContext::empty(),
            read: ReadOptions::default(),
        };

        let call = self.new_call_by_signer(Operation::Decrypt);
        let decrypted = call.run_key_use_on_node(
            node,
            |process, ctx| Box::pin(async move { process.node.service().decrypt(ctx, request).await }),
            |(output, _)| output.version,
        );
        let is_sound = match decrypted.await.answer? {
            Ok((output, _)) => output.plaintext.expose() == known.plaintext,
            Err(error) => error != Error::InvalidRequest(InvalidRequest::Undecryptable),
        };

        self.sim.violations.report_unless(Invariant::HsmKeys, is_sound, || {
            format!("node {node} calls a ciphertext of {} undecryptable, or decrypts it wrongly", key.name)
        });
        Some(())
    }
}
