//! Signatures, MACs, key agreement and public keys. Each call also returns the revision that its answer reflects.

use super::caller_access::CallerAccess;
use super::encryption::KeyOperation;
use crate::key_cache::{
    self, DecryptOutput, PublicKey, PublicKeySet, SignatureEncoding, Signing, SigningState, VersionedSignature,
};
use crate::service::auditing::items::KeyNames;
use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::crypto::private::SignInput;
use claviger_core::crypto::scheme::SignatureScheme;
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::keys::ciphertext::EncryptionContext;
use claviger_core::name::{KeyName, Revision};
use claviger_core::policy::Operation;
use std::sync::Arc;

#[derive(Clone)]
pub struct SignRequest {
    pub name: KeyName,
    pub input: SignInput,
    pub scheme: SignatureScheme,
    pub read: ReadOptions,
}

pub struct SignVersionRequest {
    pub sign: SignRequest,
    /// The key version, or 0 for the primary version.
    pub version: u32,
    pub format: SignatureEncoding,
}

/// Lets the request be an item of a batch.
impl KeyOperation for SignVersionRequest {
    type Output = VersionedSignature;
    const OPERATION: Operation = Operation::Sign;
    fn key_names(&self) -> KeyNames {
        KeyNames::single(&self.sign.name)
    }
    fn payload_bytes(&self) -> usize {
        let (SignInput::Data(bytes) | SignInput::Digest(bytes)) = &self.sign.input;
        bytes.len()
    }
    fn context(&self) -> &EncryptionContext {
        static NO_CONTEXT: EncryptionContext = EncryptionContext::empty();
        &NO_CONTEXT
    }
    fn read_options(&self) -> ReadOptions {
        self.sign.read
    }
    fn execute(&self, access: &CallerAccess<'_>) -> Result<VersionedSignature, Error> {
        let permit = access.authorize(self.sign.name.clone())?;
        let SignRequest { input, scheme, .. } = &self.sign;
        key_cache::sign_without_hsm(access.key_access()?, permit, input, *scheme, self.version, self.format)
    }
}

pub struct KeyVersionRef {
    pub name: KeyName,
    /// The key version, or 0 for the primary version.
    pub version: u32,
    pub read: ReadOptions,
}

pub struct DecapsulateRequest {
    pub key: KeyVersionRef,
    pub ciphertext: Vec<u8>,
}

impl Service {
    pub async fn sign(&self, ctx: &RequestContext, req: SignRequest) -> Result<(VersionedSignature, Revision), Error> {
        ctx.set_audited_key(&req.name);
        let signing = self.run_signing(ctx, req.read, SignatureEncoding::Der, move |access| {
            let permit = access.authorize(req.name.clone())?;
            key_cache::sign_with_primary_version(access.key_access()?, permit, &req.input, req.scheme)
        });
        signing.await
    }

    pub async fn sign_version(
        &self,
        ctx: &RequestContext,
        req: SignVersionRequest,
    ) -> Result<(VersionedSignature, Revision), Error> {
        ctx.set_audited_key(&req.sign.name);
        let SignVersionRequest { sign, version, format } = req;

        let signing = self.run_signing(ctx, sign.read, format, move |access| {
            let permit = access.authorize(sign.name.clone())?;
            key_cache::sign_with_chosen_version(access.key_access()?, permit, &sign.input, sign.scheme, version)
        });
        signing.await
    }

    /// After a slow signature in the HSM, `work` runs once more, to check the caller's right and the key's state again.
    async fn run_signing(
        &self,
        ctx: &RequestContext,
        read: ReadOptions,
        format: SignatureEncoding,
        work: impl Fn(&CallerAccess<'_>) -> Result<Signing, Error> + Send + Sync + 'static,
    ) -> Result<(VersionedSignature, Revision), Error> {
        let work = Arc::new(work);
        let run_work = || {
            let work = work.clone();
            self.run_key_operation(ctx, read, move |access| work(access))
        };

        let (Signing { algorithm, version, state }, revision) = run_work().await?;
        let (der, second_check) = match state {
            SigningState::Signed(der) => (der, None),
            SigningState::NeedsHsm(name, request) => {
                Box::pin(self.sign_in_hsm(ctx, &name, *request, run_work())).await?
            }
        };

        let revision = match second_check {
            None => revision,
            Some((again, revision)) if again.version == version => revision,
            // The key was rotated meanwhile, and the old version may be disabled.
            Some(_) => return Err(UnavailableReason::Contended.into()),
        };

        let signature = format.encode(algorithm, der)?;
        Ok((VersionedSignature { signature, version }, revision))
    }

    pub async fn verify(
        &self,
        ctx: &RequestContext,
        req: SignRequest,
        signed: VersionedSignature,
    ) -> Result<(u32, Revision), Error> {
        ctx.set_audited_key(&req.name);
        let names_version = signed.version != 0;
        let verified = self.run_key_operation(ctx, req.read, move |access| {
            let permit = access.authorize(req.name.clone())?;
            key_cache::verify(access.key_access()?, permit, &req.input, req.scheme, &signed)
        });

        match verified.await {
            // The newest primary version might be unknown to a cut-off node, so the signature could still be valid.
            Err(Error::InvalidRequest(InvalidRequest::BadSignature))
                if !names_version && self.cut_off_time_left().is_some() =>
            {
                Err(UnavailableReason::CutOff.into())
            }
            verified => verified,
        }
    }

    pub async fn decapsulate(
        &self,
        ctx: &RequestContext,
        req: DecapsulateRequest,
    ) -> Result<(DecryptOutput, Revision), Error> {
        ctx.set_audited_key(&req.key.name);
        self.run_key_operation(ctx, req.key.read, move |access| {
            let permit = access.authorize(req.key.name.clone())?;
            key_cache::decapsulate(access.key_access()?, permit, &req.ciphertext, req.key.version)
        })
        .await
    }

    pub async fn get_public_key(
        &self,
        ctx: &RequestContext,
        req: KeyVersionRef,
    ) -> Result<(PublicKey, Revision), Error> {
        ctx.set_audited_key(&req.name);
        self.run_key_operation(ctx, req.read, move |access| {
            let permit = access.authorize(req.name.clone())?;
            key_cache::public_key(access.key_access()?, permit, req.version)
        })
        .await
    }

    pub async fn get_public_key_set(
        &self,
        ctx: &RequestContext,
        name: KeyName,
        read: ReadOptions,
    ) -> Result<(PublicKeySet, Revision), Error> {
        ctx.set_audited_key(&name);
        self.run_key_operation(ctx, read, move |access| {
            let permit = access.authorize(name.clone())?;
            key_cache::build_jwks_of_usable_versions(access.key_access()?, permit)
        })
        .await
    }
}
