//! Measures a node that many teams share: how long a program takes to list its keys and a tenant administrator to list
//! the tenant's grants, and what an encryption costs through a pattern.

use super::{BenchPlan, BenchResults, BenchTarget, calls, prepare_cluster};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::connection::NodeConnection;
use claviger_harness::error::{ErrorContext, HarnessError, Result};
use claviger_harness::grants::TenantGrants;
use claviger_harness::mesh::{MeshAuthority, MeshProduct};
use claviger_harness::pki::{DOMAIN, TestCredentials, identity_uri};
use claviger_proto::v1::{CreateKeyRequest, ListKeysRequest, Right};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::time::Instant;

const TENANTS: u64 = 50;
const KEYS_PER_GRANTEE: u64 = 20;
/// Keys whose names have the same prefix.
const KEYS_PER_GROUP: u64 = 100;
/// Changes in flight while the node is filled.
const CHANGES_IN_FLIGHT: usize = 128;
/// The tenant that is listed. It holds the first group of keys.
const TENANT: &str = "t0";

/// Spreads the keys and grantees over fifty tenants. Then does the same with one tenant, on another node.
pub async fn measure_many_tenants(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let enough = plan.keys.last().filter(|keys| **keys >= KEYS_PER_GROUP);
    let keys = *enough.context(format!("--keys must end with {KEYS_PER_GROUP} or more"))?;

    let mut slowest_ms = 0.0_f64;
    for tenants in [TENANTS, 1] {
        let node = SharedNode::start(plan, tenants, keys).await?;
        for (list, ms) in node.measure_lists(plan.long_rounds()).await? {
            results.add_figure(format!("{keys} keys, tenants: {tenants}: {list}"), ms, "ms");
            slowest_ms = slowest_ms.max(ms);
        }
        if tenants == TENANTS {
            node.measure_encryption_through_pattern(plan, results).await?;
        }
    }

    results.add_ratio("slowest_list_vs_a_second", Some(slowest_ms), Some(1e3), 0.5, 1.0);
    Ok(())
}

/// A cluster of one node that trusts a mesh, and is filled with keys and grantees.
struct SharedNode {
    cluster: ProcessCluster,
    mesh: MeshAuthority,
    administrator: NodeConnection,
}

impl SharedNode {
    async fn start(plan: &BenchPlan, tenants: u64, keys: u64) -> Result<SharedNode> {
        let mut cluster = prepare_cluster(1, &plan.clavigerd, plan.threads)?;
        let mesh = MeshAuthority::create(MeshProduct::Spire, DOMAIN)?;
        cluster.nodes[0].settings.extra_toml = mesh.write_root_and_get_toml(&cluster.folder.join("mesh-ca.pem"))?;
        cluster.nodes[0].write_config()?;

        cluster.start_open_and_grant_roles().await?;
        cluster.wait_for_newest_feature_level().await?;
        let administrator = cluster.connect(1, &cluster.administrator).await?;

        let add_key_and_grantee = async |number: u64| {
            let group = number / KEYS_PER_GROUP;
            let tenant = format!("t{}", group % tenants);
            let key = format!("g{group}-{number}");
            let request = CreateKeyRequest { name: format!("tenants/{tenant}/keys/{key}"), ..Default::default() };
            administrator.keys().create_key(request).await?;
            if number.is_multiple_of(KEYS_PER_GRANTEE) {
                let grantee = workload_id(&tenant, &format!("w{number}"));
                TenantGrants::new(&administrator, &tenant).add(&grantee, &key, &[Right::Encrypt]).await?;
            }
            Ok::<_, HarnessError>(())
        };

        let changes = stream::iter(0..keys).map(&add_key_and_grantee).buffer_unordered(CHANGES_IN_FLIGHT);
        changes.try_collect::<()>().await?;
        Ok(SharedNode { cluster, mesh, administrator })
    }

    /// The slowest of `rounds` times of each list, in milliseconds.
    async fn measure_lists(&self, rounds: usize) -> Result<[(&'static str, f64); 3]> {
        let grants = TenantGrants::new(&self.administrator, TENANT);
        grants.add(&format!("spiffe://{DOMAIN}/ns/group/*"), "g0-*", &[Right::Encrypt]).await?;
        grants.add(&identity_uri("operator", "tina"), "*", &[Right::Administer]).await?;
        let grantees = grants.list().await?.len();

        let with_key = self.cluster.connect(1, &self.issue_workload(TENANT, "w0")?).await?;
        let with_prefix = self.cluster.connect(1, &self.issue_workload("group", "api")?).await?;
        let tina = self.cluster.connect(1, &self.cluster.callers.issue("operator", "tina")?).await?;
        let count_grantees = async || Ok(TenantGrants::new(&tina, TENANT).list().await?.len());
        let group = KEYS_PER_GROUP as usize;

        Ok([
            ("list own key", measure_list_ms(rounds, 1, async || count_keys(&with_key).await).await?),
            ("list own prefix", measure_list_ms(rounds, group, async || count_keys(&with_prefix).await).await?),
            ("list the tenant's grants", measure_list_ms(rounds, grantees, count_grantees).await?),
        ])
    }

    /// A workload with a prefix through a pattern, against an identity with all keys of the tenant.
    async fn measure_encryption_through_pattern(&self, plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
        calls::create_bench_key(&self.cluster).await?;
        let pattern = format!("spiffe://{DOMAIN}/ns/bench/*");
        TenantGrants::new(&self.administrator, "default").add(&pattern, "ben*", &[Right::Encrypt]).await?;
        let pod = self.issue_workload("bench", "api")?;
        let workload = BenchTarget::connect(&self.cluster, 1, &pod, plan.call_duration).await?;
        let identity = BenchTarget::connect(&self.cluster, 1, &self.cluster.service, plan.call_duration).await?;
        let targets = [("through a pattern", &workload), ("by an identity", &identity)];
        let [call, item] = calls::compare_encryption_cost(plan, targets, results).await?;
        results.add_ratio("encrypt_unary_pattern_vs_identity", call, Some(1.0), 1.05, 1.2);
        results.add_ratio("encrypt_stream_pattern_vs_identity", item, Some(1.0), 1.1, 1.3);
        Ok(())
    }

    fn issue_workload(&self, namespace: &str, account: &str) -> Result<TestCredentials> {
        self.mesh
            .issue(&[&workload_id(namespace, account)], &self.cluster.folder.join(format!("{namespace}-{account}")))
    }
}

fn workload_id(namespace: &str, account: &str) -> String {
    format!("spiffe://{DOMAIN}/ns/{namespace}/sa/{account}")
}

/// The longest of `rounds` runs of `list`, in milliseconds. Each must find `expected` entries.
pub(crate) async fn measure_list_ms(
    rounds: usize,
    expected: usize,
    list: impl AsyncFn() -> Result<usize>,
) -> Result<f64> {
    let mut slowest_ms = 0.0_f64;
    for _ in 0..rounds {
        let began = Instant::now();
        let found = list().await?;
        slowest_ms = slowest_ms.max(began.elapsed().as_secs_f64() * 1e3);
        (found == expected).then_some(()).context(format!("a list has {found} entries instead of {expected}"))?;
    }
    Ok(slowest_ms)
}

/// Reads all pages of the tenant's keys, of the default size.
async fn count_keys(connection: &NodeConnection) -> Result<usize> {
    let mut request = ListKeysRequest { parent: format!("tenants/{TENANT}"), ..Default::default() };
    let mut count = 0;
    loop {
        let page = connection.keys().list_keys(request.clone()).await?.into_inner();
        count += page.keys.len();
        if page.next_page_token.is_empty() {
            return Ok(count);
        }
        request.page_token = page.next_page_token;
    }
}
