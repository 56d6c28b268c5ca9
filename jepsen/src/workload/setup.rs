//! Creates the roles, the keys and the KMIP object that the workloads use.

use super::availability::writer_key;
use super::context::{WorkloadContext, create_key_request, key_name, short_name};
use super::{KEY_MATERIAL, Workload, cut_off, safe_rotation};
use claviger_client::{Error, v1};
use claviger_harness::{ErrorContext, Result};
use std::time::Duration;

/// `python/clients.py` reads the object's id from this file.
const OBJECT_ID_FILE: &str = "kmip-object-id";
const KMIP_ALGORITHM_AES: u32 = 3;
const ATTEMPTS_MAX: usize = 60;

pub async fn create_keys_and_roles(context: &WorkloadContext) -> Result<()> {
    let run = &context.run;
    let administrator = context.library_client(&run.keeper, &context.all_addresses())?;
    let writer_keys = run.clients.iter().map(|host| writer_key(&host.name));
    for key in ["probe", "library", "command", "grpcio", "transit"].map(String::from).into_iter().chain(writer_keys) {
        administrator.create_key(create_key_request(&key, 0)).await.context(format!("creating the key {key}"))?;
    }

    let use_keys = v1::KeyGrant { key: key_name("*"), encrypt: true, decrypt: true, ..Default::default() };
    let key = "tenants/default/objects/*".into();
    let use_objects = v1::KeyGrant { key, create_objects: true, export_objects: true, ..Default::default() };
    for (service, grant) in run.services.iter().zip([use_keys, use_objects]) {
        let kinds = vec![v1::RoleKind::KeyUser.into()];
        let role = v1::Role { identity: service.uri.clone(), kinds, keys: vec![grant], revision: 0 };
        retry_while_refused(|| administrator.set_role(role.clone()))
            .await
            .context(format!("giving {} its role", service.uri))?;
    }

    if run.workloads.contains(&Workload::SafeRotation) {
        safe_rotation::set_up(&administrator).await?;
    }
    if run.workloads.contains(&Workload::CutOff) {
        cut_off::set_up(&administrator, &run.services[1].uri).await?;
    }

    let kind = v1::ObjectKind::SymmetricKey.into();
    let object = v1::Object { kind, algorithm: KMIP_ALGORITHM_AES, length_bits: 256, ..Default::default() };
    let request = v1::RegisterObjectRequest {
        parent: "tenants/default".into(),
        object: Some(object),
        material: KEY_MATERIAL.into(),
        ..Default::default()
    };
    let owner = context.library_client(&run.services[1], &context.all_addresses())?;
    let object = owner.register_object(request).await.context("registering an object")?.object.context("no object")?;
    std::fs::write(run.folder.join(OBJECT_ID_FILE), short_name(&object.name)).context(OBJECT_ID_FILE)
}

/// Repeats a call while it is refused. A new cluster refuses rights to objects until it has raised its feature level,
/// and callers are not told when that happens.
async fn retry_while_refused<T, F: Future<Output = Result<T, Error>>>(call: impl Fn() -> F) -> Result<T, Error> {
    for _ in 1..ATTEMPTS_MAX {
        match call().await {
            Err(Error::Refused { .. }) => tokio::time::sleep(Duration::from_millis(500)).await,
            result => return result,
        }
    }
    call().await
}
