//! Which messages are *extensible*: the request messages that are newer than 0.3.0, and the new messages inside them.
//!
//! An extensible message may gain fields. So `build.rs` makes it `#[non_exhaustive]`, and a node refuses a field of it that the node does
//! not know: a dropped option could give a weaker key. Rust programs may write out every field of a message of 0.3.0, so those
//! messages never get the attribute.

use prost_types::{DescriptorProto, FileDescriptorSet};
use std::collections::BTreeMap;

/// The full name of each message of `claviger.v1` in 0.3.0, one per line.
pub const MESSAGES_OF_0_3_0: &str = include_str!("../messages-0.3.0.txt");

const PACKAGE: &str = "claviger.v1";

/// The path of each RPC of `claviger.v1`, such as `/claviger.v1.Keys/GetKey`, and the full name of its request message.
pub fn requests_by_path(descriptors: &FileDescriptorSet) -> BTreeMap<String, &str> {
    let mut requests = BTreeMap::new();
    for service in descriptors.file.iter().filter(|file| file.package() == PACKAGE).flat_map(|file| &file.service) {
        for rpc in &service.method {
            let path = format!("/{PACKAGE}.{}/{}", service.name(), rpc.name());
            requests.insert(path, rpc.input_type().trim_start_matches('.'));
        }
    }
    requests
}

/// The request messages and the messages inside them, by full name, without those on a line of `except`.
pub fn request_messages<'a>(descriptors: &'a FileDescriptorSet, except: &str) -> BTreeMap<String, &'a DescriptorProto> {
    let mut unvisited = BTreeMap::new();
    for file in descriptors.file.iter().filter(|file| file.package() == PACKAGE) {
        collect_messages(PACKAGE, &file.message_type, &mut unvisited);
    }

    let mut pending: Vec<&str> = requests_by_path(descriptors).into_values().collect();
    let mut found = BTreeMap::new();
    while let Some(name) = pending.pop() {
        if let Some((name, message)) = unvisited.remove_entry(name) {
            pending.extend(message.field.iter().map(|field| field.type_name().trim_start_matches('.')));
            found.insert(name, message);
        }
    }

    for name in except.lines() {
        found.remove(name);
    }
    found
}

fn collect_messages<'a>(scope: &str, messages: &'a [DescriptorProto], all: &mut BTreeMap<String, &'a DescriptorProto>) {
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        collect_messages(&name, &message.nested_type, all);
        all.insert(name, message);
    }
}
