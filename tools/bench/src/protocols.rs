//! Measures an encryption of 32 bytes through each protocol against our own gRPC, at the leader of three nodes. KMIP
//! and HTTP/1.1 need one connection per call in flight.

use super::calls::{self, KEY};
use super::meter::measure_calls;
use super::{BenchCase, BenchPlan, BenchResults, BenchTarget, measure_alternately};
use claviger_google::v1::{self as google, key_management_service_client::KeyManagementServiceClient};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::pki::identity_uri;
use claviger_harness::process::{LOOK_EVERY, Process};
use claviger_harness::tool::binary;
use claviger_harness::{flood, ports};
use claviger_kmip::Tag;
use claviger_kmip::ttlv::TtlvItem;
use claviger_proto::v1::{self, crypto_client::CryptoClient};
use std::net::SocketAddrV4;
use std::process::Command;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Mutex;
use tonic::transport::{Channel, Endpoint};

const IN_FLIGHT: usize = 16;
const DATA: &[u8] = &[0; 32];

pub async fn measure_protocols_against_grpc(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let (mut cluster, mut addresses) = (ProcessCluster::prepare_without_starting(3, "protocols")?, Vec::new());
    for node in &mut cluster.nodes {
        let (kmip, transit) = (ports::free()?, ports::free()?);
        let settings = [
            ("KMIP_LISTEN", kmip.to_string()),
            ("TRANSIT_LISTEN", transit.to_string()),
            ("LISTEN_GOOGLE", "true".into()),
            ("LIMITS_THREADS", plan.threads.to_string()),
        ];
        node.environment.extend(settings.map(|(name, value)| (format!("CLAVIGERD_{name}"), value)));
        addresses.push((kmip, transit));
    }
    cluster.start_open_and_grant_roles().await?;
    calls::create_bench_key(&cluster).await?;
    cluster.cli_as(&cluster.administrator).must(&[
        "role",
        "grant",
        &identity_uri("service", "billing"),
        "--objects",
        "default=create,use",
    ])?;
    let object = cluster.cli_as(&cluster.service).must(&["object", "create", "bench", "--output", "json"])?.json()?;
    let (leader, _) = cluster.wait_for_leader(None).await?;
    let ((kmip, transit), target) = (
        addresses[leader as usize - 1],
        BenchTarget::connect(&cluster, leader, &cluster.service, plan.call_duration).await?,
    );
    let (plugin, channel) = start_kubernetes_plugin(&cluster, leader).await?;
    let mut through_plugin = BenchTarget { channel, ..target.clone() };
    through_plugin.servers.0.push(plugin.pid());
    let cases = vec![
        target.case(case_name("gRPC"), IN_FLIGHT, |channel, _| async move {
            let request = v1::EncryptRequest { name: KEY.into(), plaintext: DATA.into(), ..Default::default() };
            Ok(CryptoClient::new(channel).encrypt(request).await.map(drop)?)
        }),
        target.case(case_name("Google"), IN_FLIGHT, |channel, _| async move {
            let name =
                KEY.replace("tenants/default/keys", "projects/default/locations/global/keyRings/default/cryptoKeys");
            let request = google::EncryptRequest { name, plaintext: DATA.into(), ..Default::default() };
            Ok(KeyManagementServiceClient::new(channel).encrypt(request).await.map(drop)?)
        }),
        raw_tls_case(&cluster, &target, "Transit", transit, transit_encrypt_request(), |answer| {
            answer.starts_with(b"HTTP/1.1 200") && answer.ends_with(b"}")
        })
        .await?,
        raw_tls_case(
            &cluster,
            &target,
            "KMIP",
            kmip,
            kmip_encrypt_request(object["object"]["id"].as_str().context("no id")?),
            |answer| {
                TtlvItem::decode(answer).is_ok_and(|message| {
                    message.fields_with_tag(Tag::BatchItem).any(|item| item.find_field(Tag::ResponsePayload).is_some())
                })
            },
        )
        .await?,
        through_plugin.case(case_name("the Kubernetes plugin"), IN_FLIGHT, |channel, _| async move {
            // prost writes bytes as a message with one field, which is the plaintext here.
            let (mut grpc, codec) =
                (tonic::client::Grpc::new(channel), tonic_prost::ProstCodec::<Vec<u8>, Vec<u8>>::default());
            grpc.ready().await.context("the plugin")?;
            let path = "/v2.KeyManagementService/Encrypt".parse().expect("a constant path");
            Ok(grpc.unary(tonic::Request::new(DATA.to_vec()), path, codec).await.map(drop)?)
        }),
    ];
    measure_alternately(plan, cases, results).await
}

fn case_name(protocol: &str) -> String {
    format!("encrypt through {protocol}, {IN_FLIGHT}")
}

async fn start_kubernetes_plugin(cluster: &ProcessCluster, node: u64) -> Result<(Process, Channel)> {
    let (socket, mut command) = (cluster.folder.join("kms.sock"), Command::new(binary("claviger-kms-plugin")?));
    cluster.cli_at_node_as(node, &cluster.service)?.apply_env_to(command.args(["--key", KEY, "--socket"]).arg(&socket));
    let mut plugin = Process::start(&cluster.folder, "plugin", &mut command)?;
    while !socket.exists() && plugin.exit_status()?.is_none() {
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok((plugin, Endpoint::from_shared(format!("unix://{}", socket.display())).context("the socket")?.connect_lazy()))
}

/// A case that repeats the same request bytes. Each response arrives in one TLS record.
async fn raw_tls_case(
    cluster: &ProcessCluster,
    target: &BenchTarget,
    protocol: &str,
    address: SocketAddrV4,
    request: Vec<u8>,
    is_success: fn(&[u8]) -> bool,
) -> Result<BenchCase> {
    let mut connections = Vec::new();
    for _ in 0..IN_FLIGHT {
        connections.push(Mutex::new(
            flood::connect_tls(address, &cluster.callers.cert_path(), &cluster.service, b"http/1.1").await?,
        ));
    }
    let (shared, target) = (Arc::new((connections, request)), target.clone());
    let exchange = move |worker: usize, _| {
        let shared = shared.clone();
        async move {
            let (mut connection, mut answer) = (shared.0[worker].lock().await, [0; 1_024]);
            connection.write_all(&shared.1).await?;
            let length = connection.read(&mut answer).await?;
            is_success(&answer[..length]).then_some(()).context("the encryption failed")
        }
    };
    Ok(BenchCase::new(case_name(protocol), move || {
        let (target, exchange) = (target.clone(), exchange.clone());
        async move { measure_calls(&target.servers, IN_FLIGHT, target.duration, exchange).await }
    }))
}

fn transit_encrypt_request() -> Vec<u8> {
    let (path, body) = (
        KEY.replace("tenants/default/keys", "/v1/default/encrypt"),
        format!(r#"{{"plaintext":"{}="}}"#, "A".repeat(43)),
    );
    format!("PUT {path} HTTP/1.1\r\nHost: node\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into()
}

/// Encrypt with AES-GCM, in KMIP 1.4.
fn kmip_encrypt_request(id: &str) -> Vec<u8> {
    let version =
        Tag::ProtocolVersion.structure([Tag::ProtocolVersionMajor.integer(1), Tag::ProtocolVersionMinor.integer(4)]);
    let payload = [
        Tag::UniqueIdentifier.text(id),
        Tag::CryptographicParameters.structure([Tag::BlockCipherMode.enumeration(9)]),
        Tag::Data.bytes(DATA),
    ];
    let item = Tag::BatchItem.structure([Tag::Operation.enumeration(0x1f), Tag::RequestPayload.structure(payload)]);
    Tag::RequestMessage.structure([Tag::RequestHeader.structure([version, Tag::BatchCount.integer(1)]), item]).encode()
}
