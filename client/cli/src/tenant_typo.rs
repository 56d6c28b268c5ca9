//! Warns if a tenant name may be a typo. The cluster cannot detect typos: it accepts every name, because tenants need not be created.
//!
//! Warnings are best effort. If a lookup fails, no warning is printed.

use crate::failure::Failure;
use crate::output::warn;
use crate::rights::read::OwnRights;
use claviger_client::{Client, v1};

/// Two names count as similar if their edit distance is at most this.
const EDITS_MAX: usize = 2;

/// Warns if the tenant has neither keys nor objects. `name` is the full name of a tenant, key or grant that was just used.
pub async fn warn_if_tenant_is_empty(client: &Client, name: &str) {
    let Some(tenant) = non_default_tenant(name) else { return };
    if has_at_most_keys(client, tenant, 0).await
        && may_name_any_tenant(client).await
        && !has_objects(client, tenant).await
    {
        warn(&format!(
            "the tenant {tenant} has no keys or objects yet{}",
            suggest_similar_tenant(client, tenant).await
        ));
    }
}

/// `name` is the full name of a key that was just created.
pub async fn warn_if_first_key_of_tenant(client: &Client, name: &str) {
    let Some(tenant) = non_default_tenant(name) else { return };
    if has_at_most_keys(client, tenant, 1).await && may_name_any_tenant(client).await {
        warn(&format!(
            "this is the first key of a new tenant, {tenant}{}",
            suggest_similar_tenant(client, tenant).await
        ));
    }
}

/// Extracts the tenant from a full name. Returns None for the tenant `default`, because users do not type it and so cannot mistype it.
fn non_default_tenant(name: &str) -> Option<&str> {
    name.split('/').nth(1).filter(|tenant| *tenant != "default")
}

/// True if the caller may read the whole cluster. Other callers need no warning, because a node denies their call if they mistype the
/// tenant. They are also not allowed to list the tenants.
async fn may_name_any_tenant(client: &Client) -> bool {
    OwnRights::fetch(client).await.is_ok_and(|caller| caller.may_read_cluster())
}

async fn has_at_most_keys(client: &Client, tenant: &str, keys: u32) -> bool {
    let request =
        v1::ListKeysRequest { parent: format!("tenants/{tenant}"), page_size: keys + 1, ..Default::default() };
    client
        .list_keys(request)
        .await
        .is_ok_and(|page| page.keys.len() <= keys as usize && page.next_page_token.is_empty())
}

async fn has_objects(client: &Client, tenant: &str) -> bool {
    let request = v1::ListObjectsRequest { parent: format!("tenants/{tenant}"), page_size: 1, ..Default::default() };
    client.list_objects(request).await.is_ok_and(|page| !page.objects.is_empty() || !page.next_page_token.is_empty())
}

async fn suggest_similar_tenant(client: &Client, typed: &str) -> String {
    let Ok(known) = list_all_tenants(client).await else { return String::new() };
    let others = known.iter().map(|name| (strsim::osa_distance(typed, name), name)).filter(|(edits, _)| *edits > 0);
    match others.min() {
        Some((..=EDITS_MAX, name)) => format!("; did you mean {name}?"),
        Some(_) => "; `claviger tenant list` shows the others".to_owned(),
        None => String::new(),
    }
}

/// The short names of all tenants that have keys or objects, sorted.
pub async fn list_all_tenants(client: &Client) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    let mut token = bytes::Bytes::new();

    loop {
        let page = client.list_tenants(token).await?;
        let full_names = page.names.iter().chain(&page.names_with_only_objects);
        names.extend(full_names.map(|name| name.strip_prefix("tenants/").unwrap_or(name).to_owned()));

        token = page.next_page_token;
        if token.is_empty() {
            names.sort();
            return Ok(names);
        }
    }
}
