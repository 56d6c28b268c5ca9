//! The workload `availability`: steady calls with the Rust library and the command line. `python/clients.py` has the others.

use super::PLAINTEXT;
use super::context::{Answer, CallFailure, WorkloadContext, classify_client_result, key_name, update_key_request};
use crate::history::{Call, ClientKind, Operation, Outcome};
use claviger_harness::{ErrorContext, Result};
use std::io::Write;

/// A measured gap can be one period shorter than the real one. The tightest bound is 500 ms.
const ENCRYPT_PERIOD_MS: u64 = 200;
const WRITE_PERIOD_MS: u64 = 300;
/// Starting a process and a TLS connection costs as much as many calls.
const COMMAND_PERIOD_MS: u64 = 1_500;

pub async fn run(context: &WorkloadContext) -> Result<()> {
    tokio::try_join!(encrypt_with_library(context), write_with_library(context), encrypt_with_command(context))?;
    Ok(())
}

/// The key that only the writer on `host` updates.
pub fn writer_key(host: &str) -> String {
    format!("writer-{host}")
}

async fn encrypt_with_library(context: &WorkloadContext) -> Result<()> {
    let client = context.library_client(&context.run.services[0], &context.all_addresses())?;
    let mut ticker = context.ticker(ENCRYPT_PERIOD_MS);
    while ticker.tick().await {
        let call = context.begin_call(ClientKind::LibraryEncrypt, Operation::Encrypt, "library");
        let result = classify_client_result(client.encrypt(&key_name(&call.key), PLAINTEXT, &[]).await);
        context.finish_call(call, result)?;
    }
    Ok(())
}

async fn write_with_library(context: &WorkloadContext) -> Result<()> {
    let client = context.library_client(&context.run.administrator, &context.all_addresses())?;
    let (key, mut label) = (writer_key(&context.host.name), 0);
    let mut ticker = context.ticker(WRITE_PERIOD_MS);
    while ticker.tick().await {
        label += 1;
        let call = Call { label, ..context.begin_call(ClientKind::LibraryWrite, Operation::UpdateKey, &key) };
        context.finish_call(call, classify_client_result(client.update_key(update_key_request(&key, label)).await))?;
    }
    Ok(())
}

async fn encrypt_with_command(context: &WorkloadContext) -> Result<()> {
    let mut ticker = context.scaled_ticker(COMMAND_PERIOD_MS);
    while ticker.tick().await {
        let (stdin, mut plaintext) = std::io::pipe()?;
        plaintext.write_all(PLAINTEXT.as_bytes())?;
        drop(plaintext);
        let call = context.begin_call(ClientKind::Command, Operation::Encrypt, "command");
        let mut command = context.cli_command(&context.run.services[0], &context.all_addresses());
        let output = command.args(["encrypt", "--key", &call.key]).stdin(stdin).output().await.context("claviger")?;
        let result = if output.status.success() {
            Ok(Answer { ciphertext: hex::encode(output.stdout), ..Answer::default() })
        } else {
            let reason = String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or_default().into();
            Err(CallFailure { outcome: Outcome::Failed, reason })
        };
        context.finish_call(call, result)?;
    }
    Ok(())
}
