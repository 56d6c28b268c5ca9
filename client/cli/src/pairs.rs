//! Labels, claims and encryption contexts, as people type them: `NAME=VALUE`.

use claviger_client::v1;

/// Reads `name=value`.
pub fn parse_name_value_pair(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("write the pair as NAME=VALUE")?;
    if name.is_empty() { Err("the name is empty".into()) } else { Ok((name.into(), value.into())) }
}

pub fn to_context_pairs(given: &[(String, String)]) -> Vec<v1::ContextPair> {
    given.iter().map(|(name, value)| v1::ContextPair { name: name.clone(), value: value.clone() }).collect()
}
