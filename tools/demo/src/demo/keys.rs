//! The lifecycle of a key: created, used on a real file, rotated, disabled.

use super::DemoState;
use claviger_harness::connection::error_code_and_reason;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::pki::path;
use claviger_proto::v1::EncryptRequest;
use std::path::{Path, PathBuf};
use tonic::Code;

/// The demo's key.
pub const INVOICES: &str = "tenants/default/keys/invoices";
/// The file that the demo encrypts: this project's licence.
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../LICENSE");

/// Grants the roles, and creates the key.
pub async fn grant_roles_and_create_key(demo: &mut DemoState) -> Result<()> {
    demo.narrator.begin_step("A key is created");
    demo.cluster.grant_default_roles().await?;
    demo.narrator.print_note("roles: one operator, one auditor, one program that may use the keys of a tenant");
    let tool = demo.cluster.cli_as(&demo.cluster.administrator);
    let made = tool.must(&["--output", "json", "key", "create", "invoices"])?.json()?;
    demo.narrator.check_eq_and_print(
        &string_field(&made["key"], "name")?,
        &INVOICES.to_owned(),
        format_args!("{INVOICES}, AES-256-GCM"),
    )
}

/// Encrypts a file through one node and decrypts it through the others.
pub fn encrypt_and_decrypt_file(demo: &mut DemoState) -> Result<()> {
    demo.narrator.begin_step("A file is encrypted");
    let plain = std::fs::read(FILE).context(FILE)?;
    let sealed = encrypt_file(demo, 1, "license.v1")?;
    let bytes = std::fs::read(&sealed)?;
    demo.narrator.check_eq_and_print(
        &bytes.len(),
        &(plain.len() + 128),
        format_args!("LICENSE, {} bytes, through node 1", plain.len()),
    )?;
    for node in [2, 3] {
        let opened = decrypt_file(demo, node, &sealed)?;
        demo.narrator
            .check_and_print(opened == plain, format_args!("decrypted through node {node}: the same bytes"))?;
    }
    Ok(())
}

/// Rotates the key. Ciphertexts of the old version still decrypt.
pub fn rotate_key_and_check_both_versions(demo: &mut DemoState) -> Result<()> {
    demo.narrator.begin_step("The key is rotated");
    let tool = demo.cluster.cli_as(&demo.cluster.administrator);
    let key = tool.must(&["--output", "json", "key", "rotate", "invoices"])?.json()?;
    let version = key["key"]["primary_version"].as_u64();
    demo.narrator.check_eq_and_print(&version, &Some(2), "version 2 encrypts from now on")?;
    let plain = std::fs::read(FILE).context(FILE)?;
    let old = decrypt_file(demo, 3, &demo.cluster.folder.join("license.v1"))?;
    demo.narrator.check_and_print(old == plain, "the ciphertext of version 1 still decrypts")?;
    let sealed = encrypt_file(demo, 2, "license.v2")?;
    let new = decrypt_file(demo, 1, &sealed)?;
    demo.narrator.check_and_print(new == plain, "a ciphertext of version 2 decrypts too")
}

/// Disables the key through one node; every node refuses it at once.
pub async fn disable_key_and_check_refusals(demo: &mut DemoState) -> Result<()> {
    demo.narrator.begin_step("The key is disabled");
    let through = demo.report.killed.node;
    // Connect first, so that the check shows how fast the nodes learn of the change, not how long a handshake takes.
    let mut connections = Vec::new();
    for node in &demo.cluster.nodes {
        connections.push((node.id(), demo.cluster.connect(node.id(), &demo.cluster.service).await?));
    }
    let tool = demo.cluster.cli_at_node_as(through, &demo.cluster.administrator)?;
    tool.must(&["key", "disable", "invoices"])?;
    for (id, connection) in connections {
        let request = EncryptRequest { name: INVOICES.into(), plaintext: "late".into(), ..Default::default() };
        let refused = error_code_and_reason(connection.crypto().encrypt(request).await);
        let wanted = Some((Code::FailedPrecondition, "disabled".to_owned()));
        demo.narrator.check_eq_and_print(
            &refused,
            &wanted,
            format_args!("disabled through node {through}: node {id} refuses it"),
        )?;
    }
    Ok(())
}

fn encrypt_file(demo: &DemoState, node: u64, name: &str) -> Result<PathBuf> {
    let out = demo.cluster.folder.join(name);
    let tool = demo.cluster.cli_at_node_as(node, &demo.cluster.service)?;
    tool.must(&["encrypt", "--key", "invoices", "-o", path(&out), FILE])?;
    Ok(out)
}

fn decrypt_file(demo: &DemoState, node: u64, sealed: &Path) -> Result<Vec<u8>> {
    let tool = demo.cluster.cli_at_node_as(node, &demo.cluster.service)?;
    Ok(tool.must(&["decrypt", "--key", "invoices", path(sealed)])?.stdout)
}

fn string_field(value: &serde_json::Value, field: &str) -> Result<String> {
    value[field].as_str().map(str::to_owned).context(format!("no {field} in {value}"))
}
