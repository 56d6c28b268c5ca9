//! The workload `truth`: encrypts at each node, and asks gRPC health and `operator status`. `python/observers.py` asks the rest.

use super::context::WorkloadContext;
use super::pinned::{DEADLINE, PinnedClient};
use crate::history::{ClientKind, Observation, ObservedSeal, Operation, Signal};
use crate::run_folder::{LabNode, now};
use claviger_harness::{ErrorContext, Result};
use futures_util::future::try_join_all;
use serde_json::Value;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

const PROBE_PERIOD_MS: u64 = 500;
const HEALTH_PERIOD_MS: u64 = 1_000;
const STATUS_PERIOD_MS: u64 = 2_000;
/// The exit status with which `operator status` reports that a node is sealed. It says nothing about the cluster.
const EXIT_SEALED: i32 = 2;

pub async fn run(context: &WorkloadContext, nodes: &[PinnedClient]) -> Result<()> {
    tokio::try_join!(
        try_join_all(nodes.iter().map(|node| probe_with_encrypts(context, node))),
        try_join_all(nodes.iter().map(|node| observe_grpc_health(context, node))),
        observe_status(context),
    )?;
    Ok(())
}

async fn probe_with_encrypts(context: &WorkloadContext, node: &PinnedClient) -> Result<()> {
    let mut ticker = context.ticker(PROBE_PERIOD_MS);
    while ticker.tick().await {
        node.call(context, context.begin_call(ClientKind::Probe, Operation::Encrypt, "probe")).await?;
    }
    Ok(())
}

async fn observe_grpc_health(context: &WorkloadContext, node: &PinnedClient) -> Result<()> {
    let mut client = HealthClient::new(node.service.clone());
    let mut ticker = context.ticker(HEALTH_PERIOD_MS);
    while ticker.tick().await {
        let began = now();
        let request = HealthCheckRequest { service: "claviger.v1.Crypto".into() };
        let (serving, detail) = match tokio::time::timeout(DEADLINE, client.check(request)).await {
            Ok(Ok(response)) => (response.into_inner().status() == ServingStatus::Serving, String::new()),
            Ok(Err(status)) => (false, status.message().into()),
            Err(_) => (false, "timed out".into()),
        };
        let (signal, node, serving) = (Signal::GrpcHealth, Some(node.node), Some(serving));
        let observation = Observation { signal, node, began, ended: now(), serving, detail, ..Observation::default() };
        context.record_observation(&observation)?;
    }
    Ok(())
}

async fn observe_status(context: &WorkloadContext) -> Result<()> {
    let mut ticker = context.scaled_ticker(STATUS_PERIOD_MS);
    while ticker.tick().await {
        let members = context.run.read_members()?.all();
        let members = members.into_iter().map(|id| context.run.node(id)).collect::<Result<Vec<&LabNode>>>()?;
        let addresses: Vec<String> = members.iter().map(|node| context.grpc_address(node)).collect();
        let mut command = context.cli_command(&context.run.administrator, &addresses.join(","));
        let began = now();
        let output = command.args(["--output", "json", "operator", "status"]).output().await.context("claviger")?;
        let template = Observation { began, ended: now(), ..Observation::default() };

        if output.status.code() != Some(EXIT_SEALED) {
            let (serving, detail) = (Some(output.status.success()), output.status.to_string());
            let observation = Observation { signal: Signal::ExitStatus, serving, detail, ..template.clone() };
            context.record_observation(&observation)?;
        }
        // Without any answer the command prints only an error.
        let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let endpoints = status["endpoints"].as_array().into_iter().flatten();
        for (node, address) in members.iter().zip(&addresses) {
            let endpoint = endpoints.clone().find(|endpoint| endpoint["endpoint"] == *address).unwrap_or(&Value::Null);
            context.record_observation(&Observation { node: Some(node.id), ..parse_endpoint(endpoint, &template) })?;
        }
        // A node that the reporting node cannot reach has no such field.
        for member in status["cluster"]["nodes"].as_array().into_iter().flatten() {
            if let serving @ Some(_) = member["serving"].as_bool() {
                let (signal, node) = (Signal::MemberStatus, member["node"].as_u64());
                context.record_observation(&Observation { signal, node, serving, ..template.clone() })?;
            }
        }
    }
    Ok(())
}

fn parse_endpoint(endpoint: &Value, template: &Observation) -> Observation {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let template = Observation { signal: Signal::NodeStatus, ..template.clone() };
    let Some(seal) = endpoint.get("seal") else {
        return Observation { serving: Some(false), detail: text(&endpoint["error"]), ..template };
    };
    let status = ObservedSeal {
        open: seal["state"] == "open",
        lineage: text(&seal["lineage"]),
        generation: seal["generation"].as_u64().unwrap_or(0),
    };
    let (serving, detail) = (seal["serving"].as_bool(), text(&seal["not_serving_reason"]));
    Observation { serving, detail, seal: Some(status), ..template }
}
