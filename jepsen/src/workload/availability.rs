//! The workload `availability`: steady calls with the Rust library and the command line. `python/clients.py` has the others.

use super::PLAINTEXT;
use super::context::{Answer, Context, Failure, classify, key_name, update_request};
use crate::history::{Call, ClientKind, Operation, Outcome};
use claviger_harness::{About, Result};
use std::io::Write;

/// A measured gap can be one period shorter than the real one. The tightest bound is 500 ms.
const ENCRYPT_PERIOD_MS: u64 = 200;
const WRITE_PERIOD_MS: u64 = 300;
/// Starting a process and a TLS connection costs as much as many calls.
const COMMAND_PERIOD_MS: u64 = 1_500;

pub async fn run(context: &Context) -> Result<()> {
    tokio::try_join!(encrypt_with_library(context), write_with_library(context), encrypt_with_command(context))?;
    Ok(())
}

/// The key that only the writer on `host` updates.
pub fn writer_key(host: &str) -> String {
    format!("writer-{host}")
}

async fn encrypt_with_library(context: &Context) -> Result<()> {
    let client = context.library(&context.run.services[0], &context.all_addresses())?;
    let mut pace = context.pace(ENCRYPT_PERIOD_MS);
    while pace.tick().await {
        let call = context.begin(ClientKind::LibraryEncrypt, Operation::Encrypt, "library");
        let result = classify(client.encrypt(&key_name(&call.key), PLAINTEXT, &[]).await);
        context.finish(call, result)?;
    }
    Ok(())
}

async fn write_with_library(context: &Context) -> Result<()> {
    let client = context.library(&context.run.administrator, &context.all_addresses())?;
    let (key, mut label) = (writer_key(&context.host.name), 0);
    let mut pace = context.pace(WRITE_PERIOD_MS);
    while pace.tick().await {
        label += 1;
        let call = Call { label, ..context.begin(ClientKind::LibraryWrite, Operation::UpdateKey, &key) };
        context.finish(call, classify(client.update_key(update_request(&key, label)).await))?;
    }
    Ok(())
}

async fn encrypt_with_command(context: &Context) -> Result<()> {
    let mut pace = context.scaled_pace(COMMAND_PERIOD_MS);
    while pace.tick().await {
        let (stdin, mut plaintext) = std::io::pipe()?;
        plaintext.write_all(PLAINTEXT.as_bytes())?;
        drop(plaintext);
        let call = context.begin(ClientKind::Command, Operation::Encrypt, "command");
        let mut command = context.claviger(&context.run.services[0], &context.all_addresses());
        let output = command.args(["encrypt", "--key", &call.key]).stdin(stdin).output().await.about("claviger")?;
        let result = if output.status.success() {
            Ok(Answer { ciphertext: hex::encode(output.stdout), ..Answer::default() })
        } else {
            let reason = String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or_default().into();
            Err(Failure { outcome: Outcome::Failed, reason })
        };
        context.finish(call, result)?;
    }
    Ok(())
}
