//! Refuses an option that the cluster does not know yet.

use crate::failure::Failure;
use claviger_client::Client;
use claviger_core::feature_level::FeatureLevel;

/// Fails if the cluster is below `level`. Use this for an option that an older node would ignore.
pub async fn require_feature_level(client: &Client, level: FeatureLevel, option: &str) -> Result<(), Failure> {
    if client.cluster_status().await?.feature_level >= level.0 {
        return Ok(());
    }
    Err(Failure::new(format!("{option} needs feature level {}, which this cluster has not reached", level.0))
        .with_reason("bad_request")
        .with_next_step("`claviger operator status` says what the level waits for"))
}
