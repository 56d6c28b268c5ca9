//! Measures how long it takes to list many aliases. Each has its own key, which is the slowest case.

use super::teams::measure_list_ms;
use super::{BenchPlan, BenchResults};
use claviger_client::{message, v1};
use claviger_harness::connection::NodeConnection;
use claviger_harness::error::Result;
use futures_util::{StreamExt, TryStreamExt, stream};

const ALIASES: usize = 10_000;
const TENANT: &str = "tenants/aliased";

/// `key` is a full name. The alias goes into its tenant.
pub async fn create_alias(administrator: &NodeConnection, alias: &str, key: &str) -> Result<()> {
    let name = format!("{}/aliases/{alias}", key.split("/keys/").next().unwrap_or_default());
    Ok(administrator
        .keys()
        .create_alias(message!(v1::CreateAliasRequest { name: name, key: key.into() }))
        .await
        .map(drop)?)
}

pub async fn measure_long_list(
    plan: &BenchPlan,
    administrator: &NodeConnection,
    results: &mut BenchResults,
) -> Result<()> {
    let create = |number: usize| async move {
        let key = format!("{TENANT}/keys/key-{number}");
        let algorithm = v1::Algorithm::Aes256Gcm.into();
        administrator
            .keys()
            .create_key(v1::CreateKeyRequest { name: key.clone(), algorithm, ..Default::default() })
            .await?;
        create_alias(administrator, &format!("alias-{number}"), &key).await
    };
    stream::iter(0..ALIASES).map(Ok).try_for_each_concurrent(32, create).await?;

    let slowest_ms = measure_list_ms(plan.long_rounds(), ALIASES, async || count_aliases(administrator).await).await?;
    results.add_ratio("list_aliases_vs_a_second", Some(slowest_ms), Some(1e3), 1.0, 2.0);
    Ok(())
}

async fn count_aliases(connection: &NodeConnection) -> Result<usize> {
    let mut request = message!(v1::ListAliasesRequest { parent: TENANT.into() });
    let mut count = 0;
    loop {
        let page = connection.keys().list_aliases(request.clone()).await?.into_inner();
        count += page.aliases.len();
        if page.next_page_token.is_empty() {
            return Ok(count);
        }
        request.page_token = page.next_page_token;
    }
}
