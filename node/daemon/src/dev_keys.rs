//! The keys that a development node creates when it starts.

use claviger_core::{
    algorithm::Algorithm,
    decide::KeyOptions,
    error::{Error, InvalidRequest},
    keys::key::Labels,
    name::{KeyName, Segment, ShortKeyName},
};
use claviger_server::{
    ServiceError, Session, call,
    service::{CreateKeyParams, ReadOptions},
};
use std::str::FromStr;

/// The value of `--key`: `NAME` or `NAME=ALGORITHM`.
#[derive(Clone, Debug)]
pub struct DevKey {
    name: ShortKeyName,
    algorithm: Algorithm,
}

impl FromStr for DevKey {
    type Err = String;

    fn from_str(text: &str) -> Result<DevKey, String> {
        let (name, algorithm) = match text.split_once('=') {
            Some((name, algorithm)) => (name, parse_algorithm(algorithm)?),
            None => (text, Algorithm::Aes256Gcm),
        };
        let name =
            name.parse::<ShortKeyName>().map_err(|bad| format!("give a short key name, such as `orders`: {bad}"))?;

        Ok(DevKey { name, algorithm })
    }
}

/// Accepts the names that `claviger key create --algorithm` accepts.
fn parse_algorithm(name: &str) -> Result<Algorithm, String> {
    if name == "ed25519" {
        return Ok(Algorithm::EcSignEd25519);
    }

    let can_be_created = |algorithm: &Algorithm| !algorithm.is_transit();
    Algorithm::from_label(&name.to_uppercase()).filter(can_be_created).ok_or_else(|| {
        let known: Vec<String> = Algorithm::ALL.iter().copied().filter(can_be_created).map(lower_case_name).collect();
        format!("the algorithm is unknown; use one of {}", known.join(", "))
    })
}

fn lower_case_name(algorithm: Algorithm) -> String {
    algorithm.as_str().to_lowercase()
}

impl DevKey {
    /// Creates the key, unless it exists from an earlier start.
    ///
    /// # Errors
    /// The node refuses, or the key exists with another algorithm.
    pub(crate) async fn create_if_absent(&self, administrator: &Session, tenant: Segment) -> Result<(), String> {
        let name = KeyName { tenant, key: self.name.clone() };
        let describe = |failed: ServiceError| format!("--key {}: {}", self.name, failed.message());

        let params = CreateKeyParams {
            name: name.clone(),
            algorithm: self.algorithm,
            labels: Labels::new(),
            options: KeyOptions::default(),
            idempotency_key: None,
        };
        match call!(administrator, CreateKey, |service, ctx| service.create_key(ctx, params).await) {
            Err(failed) if failed.error == Error::from(InvalidRequest::AlreadyExists) => {}
            created => return created.map(drop).map_err(describe),
        }

        let found =
            call!(administrator, GetKey, |service, ctx| service.get_key(ctx, name, ReadOptions::default()).await);
        let algorithm = found.map_err(describe)?.key.algorithm;
        if algorithm != self.algorithm {
            return Err(format!(
                "--key {}: the key already exists as {}; use another name, or start with a new folder",
                self.name,
                lower_case_name(algorithm)
            ));
        }
        Ok(())
    }
}
