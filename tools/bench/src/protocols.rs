//! Measures an encryption of 32 bytes through each protocol against our own gRPC, at the leader of three nodes. KMIP
//! and HTTP/1.1 need one connection per call in flight. Calls with tokens are compared with calls with a certificate.

use super::calls::{self, KEY};
use super::meter::{BenchSample, measure_calls};
use super::{BenchCase, BenchPlan, BenchResults, BenchTarget, aliases, measure_alternately};
use claviger_google::v1::{self as google, key_management_service_client::KeyManagementServiceClient};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::http::{aws_encrypt_request, transit_encrypt_request};
use claviger_harness::issuer::TestIssuer;
use claviger_harness::pki::{TestCredentials, identity_uri};
use claviger_harness::process::{LOOK_EVERY, Process};
use claviger_harness::tokens::{connect_to_token_port, create_access_key, with_token};
use claviger_harness::tool::binary;
use claviger_harness::{flood, ports};
use claviger_kmip::Tag;
use claviger_kmip::ttlv::TtlvItem;
use claviger_proto::v1::{self, crypto_client::CryptoClient};
use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Mutex;
use tonic::transport::{Channel, Endpoint};

const IN_FLIGHT: usize = 16;
const DATA: &[u8] = &[0; 32];
const SUBJECT: &str = "system:serviceaccount:shop:app";
/// Each ratio of the called node's CPU time: its name, the two cases, the aim and the floor.
const RATIOS: [(&str, [&str; 2], f64, f64); 5] = [
    ("transit_access_key_vs_certificate", ["Transit, access key", "Transit"], 1.1, 1.2),
    ("transit_jwt_vs_certificate", ["Transit, JWT", "Transit"], 1.1, 1.2),
    ("grpc_access_key_vs_certificate", ["gRPC, access key", "gRPC"], 1.1, 1.2),
    ("aws_vs_transit", ["AWS", "Transit"], 1.5, 1.7),
    ("alias_vs_key_name", ["AWS, alias", "AWS"], 1.2, 1.3),
];

pub async fn measure_protocols_against_grpc(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let mut cluster = ProcessCluster::prepare_without_starting(3, "protocols")?;
    let mut addresses = Vec::new();
    for node in &mut cluster.nodes {
        let kmip = ports::free()?;
        let transit = ports::free()?;
        let settings = [
            ("KMIP_LISTEN", kmip.to_string()),
            ("TRANSIT_LISTEN", transit.to_string()),
            ("LISTEN_GOOGLE", "true".into()),
            ("LIMITS_THREADS", plan.threads.to_string()),
        ];
        node.environment.extend(settings.map(|(name, value)| (format!("CLAVIGERD_{name}"), value)));
        node.enable_token_ports()?;
        addresses.push((kmip, transit));
    }

    cluster.start_open_and_grant_roles().await?;
    cluster.wait_for_newest_feature_level().await?;
    calls::create_bench_key(&cluster).await?;

    let identity = identity_uri("service", "billing");
    cluster.cli_as(&cluster.administrator).must(&["role", "grant", &identity, "--objects", "default=create,use"])?;
    let access_key = create_access_key(&cluster, &identity).await?;
    let issuer = TestIssuer::generate("bench")?;
    issuer.register_with_subject(&cluster, SUBJECT, &identity).await?;
    let object = cluster.cli_as(&cluster.service).must(&["object", "create", "bench", "--output", "json"])?.json()?;

    let (leader, _) = cluster.wait_for_leader(None).await?;
    let (kmip, transit) = addresses[leader as usize - 1];
    let target = BenchTarget::connect(&cluster, leader, &cluster.service, plan.call_duration).await?;

    let (plugin, channel) = start_kubernetes_plugin(&cluster, leader).await?;
    let mut through_plugin = BenchTarget { channel, ..target.clone() };
    through_plugin.servers.0.push(plugin.pid());

    let tokens = cluster.node(leader)?.token_addresses()?;
    let at_token_port =
        BenchTarget { channel: connect_to_token_port(&cluster, leader).await?.channel(), ..target.clone() };
    let raw_port = |address, who| RawTlsPort { target: target.clone(), address, ca: cluster.callers.cert_path(), who };
    let transit_case = |name: &str, port: RawTlsPort, token: Option<&str>| {
        let request = transit_encrypt_request(KEY, DATA, token).into_bytes();
        port.case(name, move || request.clone(), is_http_success)
    };

    let token = access_key.token();
    let certificate = || Some(cluster.service.clone());
    let administrator = cluster.connect(leader, &cluster.administrator).await?;
    aliases::create_alias(&administrator, "shop/bench", KEY).await?;

    let access_key = Arc::new(access_key);
    let aws_case = |name: &str, key: &'static str| {
        let access_key = access_key.clone();
        raw_port(tokens.aws, None).case(
            name,
            move || aws_encrypt_request(key, DATA, &access_key).into(),
            is_http_success,
        )
    };

    let kmip_request = kmip_encrypt_request(object["object"]["id"].as_str().context("no id")?);
    let grpc_request = || v1::EncryptRequest { name: KEY.into(), plaintext: DATA.into(), ..Default::default() };

    let cases = vec![
        target.case(case_name("gRPC"), IN_FLIGHT, move |channel, _| async move {
            Ok(CryptoClient::new(channel).encrypt(grpc_request()).await.map(drop)?)
        }),
        at_token_port.case(case_name("gRPC, access key"), IN_FLIGHT, move |channel, _| {
            let request = with_token(grpc_request(), &token);
            async move { Ok(CryptoClient::new(channel).encrypt(request?).await.map(drop)?) }
        }),
        target.case(case_name("Google"), IN_FLIGHT, |channel, _| async move {
            let name =
                KEY.replace("tenants/default/keys", "projects/default/locations/global/keyRings/default/cryptoKeys");
            let request = google::EncryptRequest { name, plaintext: DATA.into(), ..Default::default() };
            Ok(KeyManagementServiceClient::new(channel).encrypt(request).await.map(drop)?)
        }),
        transit_case("Transit", raw_port(transit, certificate()), None),
        transit_case("Transit, access key", raw_port(tokens.transit, None), Some(&access_key.token())),
        transit_case("Transit, JWT", raw_port(tokens.transit, None), Some(&issuer.sign_jwt(SUBJECT)?)),
        aws_case("AWS", KEY),
        aws_case("AWS, alias", "alias/shop/bench"),
        raw_port(kmip, certificate()).case("KMIP", move || kmip_request.clone(), is_kmip_success),
        through_plugin.case(case_name("the Kubernetes plugin"), IN_FLIGHT, |channel, _| async move {
            // prost writes bytes as a message with one field, which is the plaintext here.
            let mut grpc = tonic::client::Grpc::new(channel);
            let codec = tonic_prost::ProstCodec::<Vec<u8>, Vec<u8>>::default();
            grpc.ready().await.context("the plugin")?;
            let path = "/v2.KeyManagementService/Encrypt".parse().expect("a constant path");
            Ok(grpc.unary(tonic::Request::new(DATA.to_vec()), path, codec).await.map(drop)?)
        }),
    ];

    measure_alternately(plan, cases, results).await?;
    for (name, cases, aim, floor) in RATIOS {
        let [of, to] = cases.map(case_name);
        results.add_ratio(name, results.median_ratio([&of, &to], |sample| sample.target_cpu_us), Some(1.0), aim, floor);
    }

    aliases::measure_long_list(plan, &administrator, results).await
}

fn case_name(protocol: &str) -> String {
    format!("encrypt through {protocol}, {IN_FLIGHT}")
}

async fn start_kubernetes_plugin(cluster: &ProcessCluster, node: u64) -> Result<(Process, Channel)> {
    let socket = cluster.folder.join("kms.sock");
    let mut command = Command::new(binary("claviger-kms-plugin")?);
    cluster.cli_at_node_as(node, &cluster.service)?.apply_env_to(command.args(["--key", KEY, "--socket"]).arg(&socket));
    let mut plugin = Process::start(&cluster.folder, "plugin", &mut command)?;
    while !socket.exists() && plugin.exit_status()?.is_none() {
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok((plugin, Endpoint::from_shared(format!("unix://{}", socket.display())).context("the socket")?.connect_lazy()))
}

/// A port that gets the same request bytes again and again. Each response arrives in one TLS record.
#[derive(Clone)]
struct RawTlsPort {
    target: BenchTarget,
    address: SocketAddrV4,
    ca: PathBuf,
    who: Option<TestCredentials>,
}

impl RawTlsPort {
    /// Each round has its own request and connections, because signatures and unused connections expire.
    fn case(self, protocol: &str, request: impl Fn() -> Vec<u8> + 'static, is_success: fn(&[u8]) -> bool) -> BenchCase {
        BenchCase::new(case_name(protocol), move || self.clone().measure(request(), is_success))
    }

    async fn measure(self, request: Vec<u8>, is_success: fn(&[u8]) -> bool) -> Result<BenchSample> {
        let mut connections = Vec::new();
        for _ in 0..IN_FLIGHT {
            connections
                .push(Mutex::new(flood::connect_tls(self.address, &self.ca, self.who.as_ref(), b"http/1.1").await?));
        }

        let shared = Arc::new((connections, request));
        let exchange = move |worker: usize, _| {
            let shared = shared.clone();
            async move {
                let mut connection = shared.0[worker].lock().await;
                let mut answer = [0; 1_024];
                connection.write_all(&shared.1).await?;
                let length = connection.read(&mut answer).await?;
                is_success(&answer[..length]).then_some(()).context("the encryption failed")
            }
        };

        // The node finishes a handshake, and verifies a JWT, with the first request of a connection.
        futures_util::future::try_join_all((0..IN_FLIGHT).map(|worker| exchange(worker, 0))).await?;
        measure_calls(&self.target.servers, IN_FLIGHT, self.target.duration, exchange).await
    }
}

pub(super) fn is_http_success(answer: &[u8]) -> bool {
    answer.starts_with(b"HTTP/1.1 200") && answer.ends_with(b"}")
}

pub(super) fn is_kmip_success(answer: &[u8]) -> bool {
    TtlvItem::decode(answer).is_ok_and(|message| {
        message.fields_with_tag(Tag::BatchItem).any(|item| item.find_field(Tag::ResponsePayload).is_some())
    })
}

/// Encrypt with AES-GCM, in KMIP 1.4.
pub(super) fn kmip_encrypt_request(id: &str) -> Vec<u8> {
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
