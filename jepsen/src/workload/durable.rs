//! The workload `durable`: creates keys, rotates them, and encrypts with each version.

use super::PLAINTEXT;
use super::context::{WorkloadContext, classify_client_result, create_key_request, key_name};
use crate::history::{ClientKind, Operation, Outcome};
use claviger_harness::Result;

const PERIOD_MS: u64 = 1_000;

pub async fn run(context: &WorkloadContext) -> Result<()> {
    let administrator = context.library_client(&context.run.administrator, &context.all_addresses())?;
    let service = context.library_client(&context.run.services[0], &context.all_addresses())?;
    let mut ticker = context.scaled_ticker(PERIOD_MS);
    let (mut number, mut rotates) = (0, false);
    while ticker.tick().await {
        number += u32::from(!rotates);
        let key = format!("durable-{number}");
        let operation = if rotates { Operation::RotateKey } else { Operation::CreateKey };
        let call = context.begin_call(ClientKind::Durable, operation, &key);
        let result = match rotates {
            true => classify_client_result(administrator.rotate_key(&key_name(&key)).await),
            false => classify_client_result(administrator.create_key(create_key_request(&key, 0)).await),
        };
        let succeeded = context.finish_call(call, result)?.outcome == Outcome::Ok;
        if succeeded {
            let call = context.begin_call(ClientKind::Durable, Operation::Encrypt, &key);
            context
                .finish_call(call, classify_client_result(service.encrypt(&key_name(&key), PLAINTEXT, &[]).await))?;
        }
        rotates = succeeded && !rotates;
    }
    Ok(())
}
