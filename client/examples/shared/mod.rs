//! The client of all examples. It reads the same environment variables as `claviger`.

use claviger_client::{Client, Config, Files, TokenConfig};
use std::{env, error::Error, time::Duration};

/// Longest time of one call, with retries on other nodes, in milliseconds.
const CALL_MS: u64 = 5_000;

/// A client of the nodes in `CLAVIGER_ADDR`, a list such as `127.0.0.1:7001,127.0.0.1:7011`. Does not connect yet.
pub fn client_from_env() -> Result<Client, Box<dyn Error>> {
    let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
    if is_set("CLAVIGER_TOKEN_FILE") {
        if is_set("CLAVIGER_CERT") {
            return Err("both CLAVIGER_TOKEN_FILE and CLAVIGER_CERT are set: unset one".into());
        }

        let ca = required_env_var("CLAVIGER_CA")?;
        let token_file = required_env_var("CLAVIGER_TOKEN_FILE")?;
        let mut config = TokenConfig::new(required_env_var("CLAVIGER_ADDR")?.parse()?, ca, token_file);
        config.deadline = Duration::from_millis(CALL_MS);
        return Ok(Client::with_token(&config)?);
    }

    let files = Files {
        ca: required_env_var("CLAVIGER_CA")?.into(),
        cert: required_env_var("CLAVIGER_CERT")?.into(),
        key: required_env_var("CLAVIGER_KEY_FILE")?.into(),
    };
    let mut config = Config::new(required_env_var("CLAVIGER_ADDR")?.parse()?, files);
    config.deadline = Duration::from_millis(CALL_MS);
    Ok(Client::new(&config)?)
}

fn required_env_var(name: &str) -> Result<String, String> {
    env::var(name).map_err(|_| {
        format!("{name} is not set; source the environment file that `clavigerd dev` writes: see client/README.md")
    })
}
