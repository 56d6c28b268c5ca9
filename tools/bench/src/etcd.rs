//! The reference for durable writes and failovers: three etcd nodes with mutual TLS and default syncing. It is called
//! as by any etcd client, with `etcdserverpb.KV/Put`.

use bytes::Bytes;
use claviger_harness::error::{ErrorContext, HarnessError, Result};
use claviger_harness::folder::Folder;
use claviger_harness::ports;
use claviger_harness::process::{LOOK_EVERY, Process};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use tonic::Request;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic_prost::ProstCodec;

const PUT: &str = "/etcdserverpb.KV/Put";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";
/// etcd's default.
pub const ELECTION_TIMEOUT_NOTE: &str = "1000 to 2000 ms";
const READY_WITHIN: Duration = Duration::from_secs(20);

/// `etcdserverpb.PutRequest`, as far as it is used.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// `etcdserverpb.PutResponse`. Its fields are ignored.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct PutResponse {}

/// `etcdserverpb.StatusRequest`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct StatusRequest {}

/// `etcdserverpb.ResponseHeader`, as far as it is used.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

/// `etcdserverpb.StatusResponse`, as far as it is used.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// One node.
pub struct EtcdMember {
    /// Where clients reach it.
    pub clients: SocketAddrV4,
    peers: SocketAddrV4,
    name: String,
    process: Option<Process>,
}

/// Three etcd nodes, and the certificate that their clients present.
pub struct EtcdCluster {
    folder: Folder,
    /// The nodes.
    pub members: Vec<EtcdMember>,
    ca_pem: String,
    client: (String, String),
    threads: usize,
}

impl EtcdCluster {
    /// Starts three nodes with `threads` threads each (0 for etcd's default), and waits until they accept writes.
    pub async fn start(threads: usize) -> Result<EtcdCluster> {
        let folder = Folder::new("etcd")?;
        let ca = write_server_certificate(&folder)?;
        let ca_pem = ca.pem();
        let client = issue_certificate(&ca)?;

        let member = |n: usize| {
            Ok(EtcdMember { clients: ports::free()?, peers: ports::free()?, name: format!("etcd-{n}"), process: None })
        };
        let members = (1..=3).map(member).collect::<Result<Vec<_>>>()?;
        let mut etcd = EtcdCluster { folder, members, ca_pem, client, threads };

        for n in 0..3 {
            etcd.start_member(n)?;
        }
        etcd.wait_until_writable(0).await?;
        Ok(etcd)
    }

    fn file_path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Starts one node, for the first time or again.
    pub fn start_member(&mut self, n: usize) -> Result<()> {
        let all: Vec<_> = self.members.iter().map(|m| format!("{}=https://{}", m.name, m.peers)).collect();
        let member = &self.members[n];
        let clients = format!("https://{}", member.clients);
        let peers = format!("https://{}", member.peers);

        let mut command = Command::new("etcd");
        command.args(["--name", &member.name, "--data-dir"]).arg(self.file_path(&member.name));
        command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        command.args(["--initial-cluster", &all.join(","), "--log-level", "error"]);
        for (option, name) in [("trusted-ca-file", "ca.pem"), ("cert-file", "server.pem"), ("key-file", "server.key")] {
            command.arg(format!("--{option}")).arg(self.file_path(name));
            command.arg(format!("--peer-{option}")).arg(self.file_path(name));
        }
        command.args(["--client-cert-auth", "--peer-client-cert-auth"]);
        if self.threads > 0 {
            command.env("GOMAXPROCS", self.threads.to_string());
        }

        let name = member.name.clone();
        self.members[n].process = Some(Process::start(&self.folder, &name, &mut command)?);
        Ok(())
    }

    /// SIGKILL.
    pub fn kill_member(&mut self, n: usize) -> Result<()> {
        let process = self.members[n].process.as_mut().context("not running")?;
        process.kill().map(drop)
    }

    /// The process ids, in the order of the members.
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().filter_map(|m| m.process.as_ref().map(Process::pid)).collect()
    }

    /// A connection to one node.
    pub async fn connect_to_member(&self, n: usize) -> Result<Channel> {
        let tls = ClientTlsConfig::new()
            .domain_name("127.0.0.1")
            .ca_certificate(Certificate::from_pem(&self.ca_pem))
            .identity(Identity::from_pem(&self.client.0, &self.client.1));
        let endpoint = Endpoint::from_shared(format!("https://{}", self.members[n].clients))?.tls_config(tls)?;
        Ok(endpoint.tcp_nodelay(true).connect().await?)
    }

    /// Which node leads, by its own status.
    pub async fn find_leader(&self) -> Result<usize> {
        for n in 0..self.members.len() {
            let channel = self.connect_to_member(n).await?;
            let mut grpc = Grpc::new(channel);
            grpc.ready().await?;
            let codec = ProstCodec::<StatusRequest, StatusResponse>::default();
            let request = Request::new(StatusRequest {});
            let response = grpc.unary(request, PathAndQuery::from_static(STATUS), codec).await?.into_inner();
            if response.header.is_some_and(|header| header.member_id == response.leader) {
                return Ok(n);
            }
        }
        Err(HarnessError::new("no node of etcd leads"))
    }

    /// Waits until a node accepts writes.
    pub async fn wait_until_writable(&self, n: usize) -> Result<()> {
        let started = Instant::now();
        loop {
            let written = match self.connect_to_member(n).await {
                Ok(channel) => put(&channel, "ready".into(), Bytes::new()).await,
                Err(error) => Err(error),
            };
            match written {
                Ok(()) => return Ok(()),
                Err(_) if started.elapsed() < READY_WITHIN => tokio::time::sleep(LOOK_EVERY).await,
                Err(error) => return Err(HarnessError::new(format!("etcd accepts no writes: {error}"))),
            }
        }
    }
}

/// One durable write.
pub async fn put(channel: &Channel, key: String, value: Bytes) -> Result<()> {
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await?;
    let codec = ProstCodec::<PutRequest, PutResponse>::default();
    grpc.unary(Request::new(PutRequest { key: key.into(), value }), PathAndQuery::from_static(PUT), codec).await?;
    Ok(())
}

/// Creates a CA, and writes `ca.pem`, `server.pem` and `server.key` into `folder`.
pub fn write_server_certificate(folder: &Folder) -> Result<CertifiedIssuer<'static, KeyPair>> {
    let mut params = CertificateParams::new(Vec::new()).context("authority")?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "authority");
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().context("key")?).context("authority")?;
    let (cert, key) = issue_certificate(&ca)?;
    for (name, pem) in [("ca.pem", ca.pem()), ("server.pem", cert), ("server.key", key)] {
        std::fs::write(folder.join(name), pem).context(name)?;
    }
    Ok(ca)
}

/// A certificate for 127.0.0.1, and its key: for servers and clients alike.
fn issue_certificate(ca: &CertifiedIssuer<'static, KeyPair>) -> Result<(String, String)> {
    let key = KeyPair::generate().context("key")?;
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).context("certificate")?;
    params.distinguished_name.push(DnType::CommonName, "anyone");
    let cert = params.signed_by(&key, ca).context("certificate")?;
    Ok((cert.pem(), key.serialize_pem()))
}
