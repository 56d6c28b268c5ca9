//! Signatures, MACs, key agreement and public keys. Each call also returns the revision that its answer reflects.

use super::{ReadOptions, RequestContext, Service};
use crate::key_cache::{self, Decrypted, PublicKey, PublicKeySet, SignatureFormat, Signed};
use claviger_core::crypto::private::SignInput;
use claviger_core::error::Error;
use claviger_core::name::KeyName;

pub struct SignRequest {
    pub name: KeyName,
    pub input: SignInput,
    pub read: ReadOptions,
}

pub struct SignVersionRequest {
    pub sign: SignRequest,
    /// 0 for the primary one.
    pub version: u32,
    pub format: SignatureFormat,
}

pub struct KeyVersionRef {
    pub name: KeyName,
    /// 0 for the primary one.
    pub version: u32,
    pub read: ReadOptions,
}

pub struct DecapsulateRequest {
    pub key: KeyVersionRef,
    pub ciphertext: Vec<u8>,
}

impl Service {
    pub async fn sign(&self, ctx: &RequestContext, req: SignRequest) -> Result<(Signed, u64), Error> {
        ctx.about(&req.name);
        self.use_keys(ctx, req.read, move |access| {
            let permit = access.permit(req.name.clone())?;
            key_cache::sign(access.key_access()?, permit, &req.input)
        })
        .await
    }

    pub async fn sign_version(&self, ctx: &RequestContext, req: SignVersionRequest) -> Result<(Signed, u64), Error> {
        ctx.about(&req.sign.name);
        self.use_keys(ctx, req.sign.read, move |access| {
            let permit = access.permit(req.sign.name.clone())?;
            key_cache::sign_version(access.key_access()?, permit, &req.sign.input, req.version, req.format)
        })
        .await
    }

    pub async fn verify(
        &self,
        ctx: &RequestContext,
        (req, signed): (SignRequest, Signed),
    ) -> Result<(u32, u64), Error> {
        ctx.about(&req.name);
        self.use_keys(ctx, req.read, move |access| {
            let permit = access.permit(req.name.clone())?;
            key_cache::verify(access.key_access()?, permit, &req.input, &signed)
        })
        .await
    }

    pub async fn decapsulate(&self, ctx: &RequestContext, req: DecapsulateRequest) -> Result<(Decrypted, u64), Error> {
        ctx.about(&req.key.name);
        self.use_keys(ctx, req.key.read, move |access| {
            let permit = access.permit(req.key.name.clone())?;
            key_cache::decapsulate(access.key_access()?, permit, &req.ciphertext, req.key.version)
        })
        .await
    }

    pub async fn get_public_key(&self, ctx: &RequestContext, req: KeyVersionRef) -> Result<(PublicKey, u64), Error> {
        ctx.about(&req.name);
        self.use_keys(ctx, req.read, move |access| {
            let permit = access.permit(req.name.clone())?;
            key_cache::public_key(access.key_access()?, permit, req.version)
        })
        .await
    }

    pub async fn get_public_key_set(
        &self,
        ctx: &RequestContext,
        (name, read): (KeyName, ReadOptions),
    ) -> Result<(PublicKeySet, u64), Error> {
        ctx.about(&name);
        self.use_keys(ctx, read, move |access| {
            let permit = access.permit(name.clone())?;
            key_cache::public_key_set(access.key_access()?, permit)
        })
        .await
    }
}
