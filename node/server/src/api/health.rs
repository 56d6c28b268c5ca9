//! `grpc.health.v1`: services that need keys report SERVING only while the node can answer their calls. The other
//! services always report SERVING.

use crate::service::Service;
use claviger_proto::v1::{
    approvals_server::ApprovalsServer, audit_server::AuditServer, cluster_server::ClusterServer,
    credentials_server::CredentialsServer, crypto_server::CryptoServer, keys_server::KeysServer,
    objects_server::ObjectsServer, roles_server::RolesServer, seal_server::SealServer,
    security_keys_server::SecurityKeysServer,
};
use std::sync::Arc;
use tonic::server::NamedService;
use tonic::{Request, Response, Status};
use tonic_health::ServingStatus;
use tonic_health::pb::health_check_response::ServingStatus as WireStatus;
use tonic_health::pb::health_server::{self, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_health::server::{HealthReporter, HealthService};

/// The services that need keys.
const DATA_PLANE: [&str; 7] = [
    <CredentialsServer<super::GrpcApi> as NamedService>::NAME,
    <KeysServer<super::GrpcApi> as NamedService>::NAME,
    <ObjectsServer<super::GrpcApi> as NamedService>::NAME,
    <CryptoServer<super::GrpcApi> as NamedService>::NAME,
    <RolesServer<super::GrpcApi> as NamedService>::NAME,
    <ApprovalsServer<super::GrpcApi> as NamedService>::NAME,
    <SecurityKeysServer<super::GrpcApi> as NamedService>::NAME,
];

/// A health check name, not a real service. It reports whether the node can sign with every key in the HSM.
const HSM: &str = "claviger.hsm";
/// Reports the same status as the services that need keys, except that it also fails on a node that is cut off from the cluster.
const CURRENT: &str = "claviger.current";
/// A health check name that reports whether a call is waiting for an HSM signature. Only `Check` supports it. If a signing call is slow,
/// the client checks this name before it treats the node as unresponsive.
const WAITS_FOR_HSM: &str = "claviger.hsm.waiting";

/// Which health checks pass.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct HealthReport {
    data_plane: bool,
    hsm: bool,
    current: bool,
}

impl HealthReport {
    pub(crate) fn of(service: &Service) -> HealthReport {
        HealthReport {
            data_plane: service.check_health().is_ok(),
            hsm: service.check_hsm_health().is_ok(),
            current: service.check_health_with_current_data().is_ok(),
        }
    }
}

#[derive(Clone)]
pub struct GrpcHealth {
    reporter: HealthReporter,
}

impl GrpcHealth {
    /// Services that need keys start as not serving.
    pub async fn new_with_data_plane_not_serving() -> Self {
        let health = GrpcHealth { reporter: HealthReporter::new() };
        let always = [
            <SealServer<super::GrpcApi> as NamedService>::NAME,
            <ClusterServer<super::GrpcApi> as NamedService>::NAME,
            <AuditServer<super::GrpcApi> as NamedService>::NAME,
            "",
        ];
        for name in always {
            health.reporter.set_service_status(name, ServingStatus::Serving).await;
        }

        health.publish(HealthReport::default()).await;
        health
    }

    pub(crate) async fn publish(&self, report: HealthReport) {
        for name in DATA_PLANE {
            self.reporter.set_service_status(name, serving_status(report.data_plane)).await;
        }
        self.reporter.set_service_status(HSM, serving_status(report.hsm)).await;
        self.reporter.set_service_status(CURRENT, serving_status(report.current)).await;
    }

    pub(super) fn health_server(&self, service: Arc<Service>) -> HealthServer<LiveHealth> {
        HealthServer::new(LiveHealth { reported: HealthService::from_health_reporter(self.reporter.clone()), service })
    }
}

/// Answers `Check` from the node's current health. The last report is not used, because it is out of date if the process was paused.
pub(super) struct LiveHealth {
    reported: HealthService,
    service: Arc<Service>,
}

#[tonic::async_trait]
impl health_server::Health for LiveHealth {
    type WatchStream = <HealthService as health_server::Health>::WatchStream;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let is_serving = match request.get_ref().service.as_str() {
            HSM => self.service.check_hsm_health().is_ok(),
            CURRENT => self.service.check_health_with_current_data().is_ok(),
            WAITS_FOR_HSM => self.service.is_waiting_for_hsm(),
            name if DATA_PLANE.contains(&name) => self.service.check_health().is_ok(),
            _ => return self.reported.check(request).await,
        };

        let status = WireStatus::from(serving_status(is_serving));
        let response = Response::new(HealthCheckResponse { status: status.into() });
        super::headers::flag_if_cut_off(Ok(response), self.service.cut_off_time_left().is_some())
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        self.reported.watch(request).await
    }
}

fn serving_status(serving: bool) -> ServingStatus {
    if serving { ServingStatus::Serving } else { ServingStatus::NotServing }
}
