//! Checks that every RPC has a rule in the policy matrix. Otherwise the node does not start.

use claviger_core::policy::{AccessRule, Operation};
use prost::Message;
use prost_types::FileDescriptorSet;

/// The package of the services for callers.
const PACKAGE: &str = "claviger.v1";

/// Paths of the RPCs with a streamed request. The caller decides how long such a request lasts. The first RPC exists only on the
/// benchmark node.
pub const REQUEST_STREAMS: [&str; 6] = [
    "/claviger.bench.Ceiling/Pass",
    "/claviger.v1.Cluster/RestoreSnapshot",
    "/claviger.v1.Crypto/DecryptStream",
    "/claviger.v1.Crypto/EncryptStream",
    "/claviger.v1.Crypto/Pipeline",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
];

/// Paths of the RPCs with a streamed response, whose reader may pause. The first RPC exists only on the benchmark node.
pub const RESPONSE_STREAMS: [&str; 9] = [
    "/claviger.bench.Ceiling/Pass",
    "/claviger.v1.Audit/ReadAudit",
    "/claviger.v1.Audit/TailAudit",
    "/claviger.v1.Cluster/SaveSnapshot",
    "/claviger.v1.Crypto/DecryptStream",
    "/claviger.v1.Crypto/EncryptStream",
    "/claviger.v1.Crypto/Pipeline",
    "/grpc.health.v1.Health/Watch",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
];

/// Checks the services of an encoded `FileDescriptorSet`.
///
/// # Errors
/// The path of the first RPC without a rule.
pub fn check_every_rpc_has_rule(descriptors: &[u8]) -> Result<(), String> {
    let set = FileDescriptorSet::decode(descriptors).map_err(|_| "a descriptor set that cannot be read")?;
    let ours = set.file.iter().filter(|file| file.package() == PACKAGE);

    for service in ours.flat_map(|file| &file.service) {
        for method in &service.method {
            let path = format!("{PACKAGE}.{}/{}", service.name(), method.name());
            Operation::from_rpc_path(&path).and_then(AccessRule::for_operation).ok_or(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_proto::DESCRIPTOR_SET;
    use prost_types::MethodDescriptorProto;

    #[test]
    fn every_rpc_has_a_policy_rule() {
        assert_eq!(check_every_rpc_has_rule(DESCRIPTOR_SET), Ok(()));
    }

    #[test]
    fn every_operation_has_an_rpc() {
        let set = FileDescriptorSet::decode(DESCRIPTOR_SET).unwrap();
        let ours = set.file.iter().filter(|file| file.package() == PACKAGE);
        let paths: Vec<String> = ours
            .flat_map(|file| &file.service)
            .flat_map(|s| s.method.iter().map(move |m| format!("{PACKAGE}.{}/{}", s.name(), m.name())))
            .collect();
        assert!(!paths.is_empty());
        for operation in Operation::ALL {
            assert!(
                paths.iter().any(|path| path == operation.rpc_path()),
                "{} is served by nobody",
                operation.rpc_path()
            );
        }
    }

    #[test]
    fn stream_path_lists_match_the_proto_files() {
        let set = FileDescriptorSet::decode(DESCRIPTOR_SET).unwrap();
        let streams = |is_stream: fn(&MethodDescriptorProto) -> bool| {
            let services = set.file.iter().filter(|file| file.package() == PACKAGE).flat_map(|file| &file.service);
            let of_service = |s: &prost_types::ServiceDescriptorProto| {
                let streams = s.method.iter().filter(|m| is_stream(m));
                streams.map(|m| format!("/{PACKAGE}.{}/{}", s.name(), m.name())).collect::<Vec<_>>()
            };
            let mut all: Vec<String> = services.flat_map(of_service).collect();
            all.sort();
            all
        };
        let known = |all: &[&'static str]| {
            all.iter().copied().filter(|path| path.starts_with("/claviger.v1.")).collect::<Vec<_>>()
        };
        assert_eq!(streams(MethodDescriptorProto::client_streaming), known(&REQUEST_STREAMS));
        assert_eq!(streams(MethodDescriptorProto::server_streaming), known(&RESPONSE_STREAMS));
    }

    #[test]
    fn refuses_an_rpc_without_a_policy_rule() {
        let mut set = FileDescriptorSet::decode(DESCRIPTOR_SET).unwrap();
        let file = set.file.iter_mut().find(|file| file.package() == PACKAGE && !file.service.is_empty()).unwrap();
        file.service[0].method.push(MethodDescriptorProto { name: Some("Export".into()), ..Default::default() });
        assert!(check_every_rpc_has_rule(&set.encode_to_vec()).unwrap_err().ends_with("/Export"));
    }
}
