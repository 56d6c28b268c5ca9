//! `grpc.health.v1`: services that need keys report that they serve while the node can answer them, the others always do.

use claviger_proto::v1::{
    approvals_server::ApprovalsServer, audit_server::AuditServer, cluster_server::ClusterServer,
    crypto_server::CryptoServer, keys_server::KeysServer, objects_server::ObjectsServer, roles_server::RolesServer,
    seal_server::SealServer, security_keys_server::SecurityKeysServer,
};
use tonic::server::NamedService;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};

#[derive(Clone)]
pub struct Health {
    reporter: HealthReporter,
}

impl Health {
    /// Services that need keys start as not serving.
    pub async fn sealed() -> Self {
        let health = Health { reporter: HealthReporter::new() };
        let always = [
            <SealServer<super::GrpcApi> as NamedService>::NAME,
            <ClusterServer<super::GrpcApi> as NamedService>::NAME,
            <AuditServer<super::GrpcApi> as NamedService>::NAME,
            "",
        ];
        for name in always {
            health.reporter.set_service_status(name, ServingStatus::Serving).await;
        }
        health.set_serving(false).await;
        health
    }

    /// Sets the status of the services that need keys.
    pub async fn set_serving(&self, serving: bool) {
        let status = if serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        let data_plane = [
            <KeysServer<super::GrpcApi> as NamedService>::NAME,
            <ObjectsServer<super::GrpcApi> as NamedService>::NAME,
            <CryptoServer<super::GrpcApi> as NamedService>::NAME,
            <RolesServer<super::GrpcApi> as NamedService>::NAME,
            <ApprovalsServer<super::GrpcApi> as NamedService>::NAME,
            <SecurityKeysServer<super::GrpcApi> as NamedService>::NAME,
        ];
        for name in data_plane {
            self.reporter.set_service_status(name, status).await;
        }
    }

    pub(super) fn server(&self) -> HealthServer<HealthService> {
        HealthServer::new(HealthService::from_health_reporter(self.reporter.clone()))
    }
}
