//! Programs and nodes of earlier releases go on working: no RPC, message, field or value of theirs is gone or changed.

use prost::Message;
use prost_types::field_descriptor_proto::Label;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet, ServiceDescriptorProto,
};
use std::collections::BTreeSet;

fn service(package: &str, service: &ServiceDescriptorProto, lines: &mut BTreeSet<String>) {
    for rpc in &service.method {
        let stream = |is: bool| if is { "stream " } else { "" };
        let (from, to) = (stream(rpc.client_streaming()), stream(rpc.server_streaming()));
        let (input, output) = (rpc.input_type(), rpc.output_type());
        lines.insert(format!("rpc {package}.{}/{} {from}{input} -> {to}{output}", service.name(), rpc.name()));
    }
}

fn field(field: &FieldDescriptorProto) -> String {
    let kind = field.r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase();
    let repeated = if field.label() == Label::Repeated { "repeated " } else { "" };
    // Whether it can be absent, and beside which others, is seen by programs too.
    let oneof = if field.oneof_index.is_some() && !field.proto3_optional() { " of one" } else { "" };
    let optional = if field.proto3_optional() { "optional " } else { "" };
    let of = field.type_name();
    format!("{} {} {repeated}{optional}{kind}{of}{oneof}", field.number(), field.name())
}

fn message(path: &str, message: &DescriptorProto, lines: &mut BTreeSet<String>) {
    let path = format!("{path}.{}", message.name());
    lines.insert(format!("message {path}"));
    lines.extend(message.field.iter().map(|one| format!("field {path} {}", field(one))));
    message.enum_type.iter().for_each(|one| values(&path, one, lines));
    message.nested_type.iter().for_each(|one| self::message(&path, one, lines));
}

fn values(path: &str, values: &EnumDescriptorProto, lines: &mut BTreeSet<String>) {
    lines.extend(values.value.iter().map(|v| format!("value {path}.{} {} {}", values.name(), v.number(), v.name())));
}

/// Today's RPCs, messages, fields and values, as lines of `interface.txt`.
pub fn interface() -> BTreeSet<String> {
    let (files, mut lines) = (FileDescriptorSet::decode(claviger_proto::DESCRIPTOR_SET).unwrap(), BTreeSet::new());
    for file in files.file.iter().filter(|file| file.package().starts_with("claviger.")) {
        file.service.iter().for_each(|one| service(file.package(), one, &mut lines));
        file.message_type.iter().for_each(|one| message(file.package(), one, &mut lines));
        file.enum_type.iter().for_each(|one| values(file.package(), one, &mut lines));
    }
    lines
}

#[test]
fn every_released_rpc_field_and_value_is_there() {
    claviger_compat::keeps_what_is_released(&["rpc", "message", "field", "value"], &interface());
}
