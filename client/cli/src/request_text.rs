//! Formats a call for the people who approve or confirm it. Shows every field, and adds facts that are not obvious from the fields.

use crate::failure::Failure;
use crate::key_set;
use claviger_client::v1;
use claviger_core::policy::Operation;
use claviger_core::security_key::SshPublicKey;
use claviger_proto::DESCRIPTOR_SET;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, MapKey, Value};

/// Formats the request message field by field. Fails if this release does not know all of its fields.
pub fn format_request_body(operation: Operation, body: &[u8]) -> Result<String, Failure> {
    let unreadable = || {
        Failure::new("this release of claviger does not know every field of the call, so it cannot show all of it")
            .with_next_step("install the nodes' release of claviger on this machine")
    };

    let pool = DescriptorPool::decode(DESCRIPTOR_SET).map_err(|_| unreadable())?;
    let (service, method) = operation.rpc_path().split_once('/').ok_or_else(unreadable)?;
    let service = pool.get_service_by_name(service).ok_or_else(unreadable)?;
    let descriptor = service.methods().find(|one| one.name() == method).ok_or_else(unreadable)?.input();
    let message = DynamicMessage::decode(descriptor, body).map_err(|_| unreadable())?;

    let mut lines = Vec::new();
    append_field_lines(&message, "    ", &mut lines).ok_or_else(unreadable)?;
    Ok(lines.join("\n"))
}

/// Adds a line for each field that is set. Returns None if the message has a field that this release does not know.
fn append_field_lines(message: &DynamicMessage, margin: &str, lines: &mut Vec<String>) -> Option<()> {
    if message.unknown_fields().next().is_some() {
        return None;
    }

    for (field, value) in message.fields() {
        if let Value::Map(entries) = value {
            let value_field = field.kind().as_message()?.map_entry_value_field();
            let row = |(key, value): (&MapKey, &Value)| {
                Some(format!("{margin}{}[{:?}]: {}", field.name(), key.as_str()?, format_scalar(&value_field, value)?))
            };
            let mut rows = entries.iter().map(row).collect::<Option<Vec<_>>>()?;
            rows.sort();
            lines.extend(rows);
            continue;
        }

        let all = match value {
            Value::List(all) => &all[..],
            one => std::slice::from_ref(one),
        };
        for one in all {
            match one {
                Value::Message(inner) => {
                    lines.push(format!("{margin}{}:", field.name()));
                    append_field_lines(inner, &format!("{margin}  "), lines)?;
                }
                one => lines.push(format!("{margin}{}: {}", field.name(), format_scalar(&field, one)?)),
            }
        }
    }

    Some(())
}

/// Formats bytes in hexadecimal. Quotes text, so that a line break in it cannot imitate another field.
fn format_scalar(field: &FieldDescriptor, value: &Value) -> Option<String> {
    Some(match value {
        Value::Bool(yes) => yes.to_string(),
        Value::I32(n) => n.to_string(),
        Value::I64(n) => n.to_string(),
        Value::U32(n) => n.to_string(),
        Value::U64(n) => n.to_string(),
        Value::String(text) => format!("{text:?}"),
        Value::Bytes(bytes) => hex::encode(bytes),
        Value::EnumNumber(n) => field.kind().as_enum()?.get_value(*n)?.name().to_owned(),
        // No call that needs approvals has fields of these types.
        Value::F32(_) | Value::F64(_) | Value::Message(_) | Value::List(_) | Value::Map(_) => return None,
    })
}

/// Returns one fingerprint line for each public key that the call registers. The call may register a security key or an issuer's keys.
pub fn fingerprint_lines(operation: Operation, body: &[u8]) -> String {
    let line = match operation {
        Operation::AddSecurityKey => v1::AddSecurityKeyRequest::decode(body).ok().map(|request| request.public_key),
        Operation::ReplaceSecurityKeys => {
            v1::ReplaceSecurityKeysRequest::decode(body).ok().map(|request| request.public_key)
        }
        Operation::SetIssuer => {
            let keys = v1::SetIssuerRequest::decode(body).unwrap_or_default().keys;
            return key_set::describe_keys(&keys).iter().flat_map(|key| ["\n    ", key.as_str()]).collect();
        }
        _ => None,
    };

    let key = line.and_then(|line| line.parse::<SshPublicKey>().ok());
    key.map(|key| format!("\n    fingerprint: {}", key.fingerprint())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_body_is_shown_in_full_or_not_at_all() {
        let role = v1::Role { identity: "spiffe://a/claviger/operator/b".into(), kinds: vec![2], ..Default::default() };
        let mut body = v1::SetRoleRequest { role: Some(role), ..Default::default() }.encode_to_vec();
        let text = format_request_body(Operation::SetRole, &body).unwrap();
        assert!(text.contains("spiffe://a/claviger/operator/b") && text.contains("ROLE_KIND_OPERATOR"), "{text}");
        body.extend([0xf8, 0x01, 1]);
        assert!(format_request_body(Operation::SetRole, &body).unwrap_err().message.contains("does not know"));
        assert!(format_request_body(Operation::SetRole, &[1]).is_err());
    }

    #[test]
    fn request_body_shows_bytes_as_hex_and_one_label_per_line() {
        let allow = v1::AllowCertificateRequest { key_hash: vec![0x6b; 32].into(), ..Default::default() };
        assert_eq!(
            format_request_body(Operation::AllowCertificate, &allow.encode_to_vec()).unwrap(),
            format!("    key_hash: {}", "6b".repeat(32))
        );
        let labels = [("b", "2"), ("a", "1\n    c")].map(|(name, value)| (name.into(), value.into()));
        let labels = Some(v1::Labels { labels: labels.into() });
        let update = v1::UpdateKeyRequest { name: "k".into(), labels, ..Default::default() };
        let text = format_request_body(Operation::UpdateKey, &update.encode_to_vec()).unwrap();
        assert!(text.ends_with("labels[\"a\"]: \"1\\n    c\"\n      labels[\"b\"]: \"2\""), "{text}");
    }

    #[test]
    fn every_operation_that_can_need_approval_can_be_shown() {
        for operation in Operation::all_approvable() {
            assert!(format_request_body(operation, &[]).is_ok(), "{operation:?}");
        }
    }
}
