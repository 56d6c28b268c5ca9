//! Generates `docs/api.md` from the `.proto` files and the policy, and checks that the page is current. `make generate` writes it.

use claviger_core::policy::{AccessRule, AllowedCallers, NodeSealState, Operation, Safeguard, describe_required_right};
use claviger_proto::rpc::RETRY_POLICIES;
use prost_reflect::{
    DescriptorPool, EnumDescriptor, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor,
};
use std::collections::{BTreeMap, BTreeSet};
use std::{env, fs};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/api.md");
const PACKAGE: &str = "claviger.v1";
/// Those for service developers come first.
const FIRST_SERVICES: [&str; 2] = ["Crypto", "Keys"];

const INTRODUCTION: &str = "\
# gRPC API reference

This page describes every RPC in the package `claviger.v1`. To connect, see [the client libraries](../client/README.md). To handle failed calls, see [errors](errors.md).
[Concepts](concepts.md) explains terms such as [tenant](concepts.md#tenant), [context](concepts.md#context), [revision](concepts.md#revision),
[custodian](concepts.md#custodian), [share](concepts.md#share), [ceremony](concepts.md#ceremony), [slot](concepts.md#slot),
[mandate](concepts.md#mandate) and [lineage](concepts.md#lineage).

Do not edit this page. `make generate` creates it from the [`.proto` files](../proto/proto/claviger/v1/) and the access rules in the code.

Each RPC has these entries:

| entry | meaning |
|---|---|
| Caller needs | The [role](concepts.md#role) or [right](concepts.md#right) that the caller must have. Administrators can never use keys. A [tenant administrator](teams.md) can view and manage the keys of that tenant. |
| While sealed | Whether a [sealed](concepts.md#sealed-and-open) node serves the call. |
| Feature level | The [feature level](concepts.md#feature-level) that introduced the call. |
| Retry | When a client [may retry the call](#retrypolicy). |
| Approval | Whether custodians must [approve](concepts.md#approval) the call. The entry also says if an administrator must confirm the call with a [security key](security-keys.md), in clusters that require security keys. |
| Number | The number that identifies the call in [stored records](formats.md#18-numbers-of-calls-and-reasons). |

**If a request has a `request_id` field, set it.** Otherwise, a retry can make the same change twice.
Creating an RSA key takes seconds, so the client libraries send such a request to only one node at a time.
";

#[test]
fn api_reference_is_current() {
    let page = render_page(&DescriptorPool::decode(claviger_proto::DESCRIPTOR_SET).unwrap());
    if env::var_os("CLAVIGER_GENERATE").is_some() {
        fs::write(PAGE, &page).unwrap();
    }
    assert!(fs::read_to_string(PAGE).unwrap() == page, "docs/api.md is out of date: run `make generate`");
}

fn render_page(pool: &DescriptorPool) -> String {
    let mut services: Vec<_> = pool.services().filter(|service| service.package_name() == PACKAGE).collect();
    services.sort_by_key(|service| (!FIRST_SERVICES.contains(&service.name()), service.name().to_owned()));
    let (mut index, mut sections) = ("\n| service | RPCs |\n|---|---|\n".to_owned(), String::new());
    for service in &services {
        let links: Vec<String> = service.methods().map(|method| link(method.name())).collect();
        index += &format!("| {} | {} |\n", service.name(), links.join(", "));
        sections += &format!("\n## Service {}\n", service.name());
        sections += &paragraph(&read_comment(&service.parent_file(), service.path()));
        sections.extend(service.methods().map(|method| render_method(&method)));
    }
    format!("{INTRODUCTION}{index}{sections}\n## Types\n{}", render_types(pool))
}

fn render_method(method: &MethodDescriptor) -> String {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let operation = Operation::from_rpc_path(&path).unwrap_or_else(|| panic!("{path} is no `Operation`"));
    let rule = AccessRule::for_operation(operation).unwrap_or_else(|| panic!("{path} has no rule"));
    let retry = RETRY_POLICIES.iter().find(|(known, _)| *known == path).unwrap().1;
    let purpose = read_comment(&method.parent_file(), method.path());
    assert!(!purpose.is_empty(), "{path} needs a comment that says what it is for");
    let is_allowed = |state| rule.check_allowed_in_seal_state(state).is_ok();
    let sealed = match (is_allowed(NodeSealState::Sealed), is_allowed(NodeSealState::Open)) {
        (true, _) => "yes",
        (false, true) => "no",
        (false, false) => "only on a node that does not belong to a cluster yet",
    };
    let mut text = format!("\n### {}\n\n{purpose}\n\n", method.name());
    text += &format!("- Caller needs: {}\n- While sealed: {sealed}\n", describe_callers(rule));
    text += &format!("- Feature level: {}\n", operation.feature_level().0);
    text += &format!("- Retry: `{}`\n", retry.as_str_name().trim_start_matches("RETRY_POLICY_"));
    text += &format!("- Approval: {}\n- Number: {}\n", describe_approval(operation), operation as u16);
    for (title, message, is_stream) in [
        ("Request", method.input(), method.is_client_streaming()),
        ("Response", method.output(), method.is_server_streaming()),
    ] {
        let stream = if is_stream { "a stream of " } else { "" };
        let empty = if message.fields().len() == 0 { ", without fields" } else { "" };
        text += &format!("\n{title}: {stream}`{}`{empty}\n{}", message.name(), render_message(&message));
    }
    text
}

/// Denials name only what the denied caller lacks, which is not the whole rule for these calls.
fn describe_callers(rule: &AccessRule) -> String {
    let denial = describe_required_right(rule.operation);
    match (rule.operation, rule.callers) {
        (Operation::ConsentToResharing, _) => {
            format!("a share to sign with. To set `unproven`, the caller needs {denial}")
        }
        (_, AllowedCallers::AnyCertificateOrToken) => "a certificate or a token that is not denied".into(),
        _ => denial,
    }
}

/// The named operations are the cases of `decide::approvals` that depend on the state.
fn describe_approval(operation: Operation) -> &'static str {
    match (operation, operation.safeguard()) {
        (Operation::AddGrants, _) => {
            "if the approval policy lists the call. A cluster administrator also needs approval if the policy lists `SetRole`. Needs a security key."
        }
        (Operation::RemoveGrants, _) => "no. Needs a security key if the call removes a person's security keys.",
        (Operation::RemoveSlot, _) => {
            "if the approval policy lists the call, if fewer than two slots would remain, or if both custodians and an HSM are required. Needs a security key."
        }
        (Operation::BeginResharing, _) => "no. Needs a security key if the call discards pending shares.",
        (Operation::ConsentToResharing, _) => "only if `unproven` is set",
        (Operation::SetApprovalPolicy, _) => "if the call makes the policy less strict. Needs a security key.",
        (Operation::ReplaceSecurityKeys, _) => "always",
        (Operation::SetSecurityKeyPolicy, _) => "only to turn the requirement off. Turning it on needs a security key.",
        (_, Safeguard::Unguarded) => "no",
        (_, Safeguard::SecurityKey) => "no, but needs a security key",
        (_, Safeguard::Approvable) => "if the approval policy lists the call. Needs a security key.",
        (_, Safeguard::AlwaysApproved) => "always. Also needs a security key.",
    }
}

/// All enums, and the messages that occur in a field, sorted by name.
fn render_types(pool: &DescriptorPool) -> String {
    let messages: Vec<_> = pool.all_messages().filter(|message| message.package_name() == PACKAGE).collect();
    let kinds = messages.iter().flat_map(|message| message.fields()).map(|field| field.kind());
    let used: BTreeSet<String> = kinds.filter_map(|kind| Some(kind.as_message()?.full_name().to_owned())).collect();
    let mut types = BTreeMap::new();
    for message in messages.iter().filter(|message| used.contains(message.full_name()) && !message.is_map_entry()) {
        types.insert(short_name(message.full_name()).to_owned(), render_message(message));
    }
    for values in pool.all_enums().filter(|values| values.package_name() == PACKAGE) {
        types.insert(short_name(values.full_name()).to_owned(), render_enum(&values));
    }
    types.iter().map(|(name, text)| format!("\n### {name}\n{text}")).collect()
}

fn render_message(message: &MessageDescriptor) -> String {
    let file = message.parent_file();
    let mut text = paragraph(&read_comment(&file, message.path()));
    if message.fields().len() > 0 {
        text += "\n| field | type | meaning |\n|---|---|---|\n";
    }
    for field in message.fields() {
        text +=
            &format!("| `{}` | {} | {} |\n", field.name(), describe_type(&field), read_comment(&file, field.path()));
    }
    text
}

fn render_enum(values: &EnumDescriptor) -> String {
    let file = values.parent_file();
    let mut text = paragraph(&read_comment(&file, values.path())) + "\n| value | meaning |\n|---|---|\n";
    text.extend(
        values.values().map(|value| format!("| `{}` | {} |\n", value.name(), read_comment(&file, value.path()))),
    );
    text
}

fn describe_type(field: &FieldDescriptor) -> String {
    let name = match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            let [key, value] =
                [entry.map_entry_key_field(), entry.map_entry_value_field()].map(|half| describe_type(&half));
            format!("map of {key} to {value}")
        }
        Kind::Message(message) if message.package_name() != PACKAGE => message.full_name().to_owned(),
        Kind::Message(message) => link(short_name(message.full_name())),
        Kind::Enum(values) => link(short_name(values.full_name())),
        _ => field.field_descriptor_proto().r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase(),
    };
    match field.containing_oneof() {
        Some(_) if field.field_descriptor_proto().proto3_optional() => format!("optional {name}"),
        Some(oneof) => format!("{name}, one of `{}`", oneof.name()),
        None if field.is_list() => format!("repeated {name}"),
        None => name,
    }
}

/// The comments above and after an element, as one line that is safe in a table.
fn read_comment(file: &FileDescriptor, path: &[i32]) -> String {
    let locations = &file.file_descriptor_proto().source_code_info.as_ref().unwrap().location;
    let location = locations.iter().find(|location| location.path == path).unwrap();
    let words = [location.leading_comments(), location.trailing_comments()].into_iter().flat_map(str::split_whitespace);
    words.collect::<Vec<_>>().join(" ").replace('|', "\\|")
}

fn paragraph(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("\n{text}\n") }
}

fn short_name(full_name: &str) -> &str {
    &full_name[PACKAGE.len() + 1..]
}

fn link(heading: &str) -> String {
    format!("[{heading}](#{})", heading.to_lowercase().replace('.', ""))
}
