//! The workload `durable`: creates keys, rotates them, and encrypts with each version.

use super::PLAINTEXT;
use super::context::{Context, classify, create_request, key_name};
use crate::history::{ClientKind, Operation, Outcome};
use claviger_harness::Result;

const PERIOD_MS: u64 = 1_000;

pub async fn run(context: &Context) -> Result<()> {
    let administrator = context.library(&context.run.administrator, &context.all_addresses())?;
    let service = context.library(&context.run.services[0], &context.all_addresses())?;
    let mut pace = context.scaled_pace(PERIOD_MS);
    let (mut number, mut rotates) = (0, false);
    while pace.tick().await {
        number += u32::from(!rotates);
        let key = format!("durable-{number}");
        let operation = if rotates { Operation::RotateKey } else { Operation::CreateKey };
        let call = context.begin(ClientKind::Durable, operation, &key);
        let result = match rotates {
            true => classify(administrator.rotate_key(&key_name(&key)).await),
            false => classify(administrator.create_key(create_request(&key, 0)).await),
        };
        let succeeded = context.finish(call, result)?.outcome == Outcome::Ok;
        if succeeded {
            let call = context.begin(ClientKind::Durable, Operation::Encrypt, &key);
            context.finish(call, classify(service.encrypt(&key_name(&key), PLAINTEXT, &[]).await))?;
        }
        rotates = succeeded && !rotates;
    }
    Ok(())
}
