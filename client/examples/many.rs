//! A thousand calls at once. They need no special code: while many calls are in flight in a client and its clones, they
//! share a stream. Calls that the stream does not answer are sent again one by one.
//!
//! ```sh
//! . dev/env-app
//! cargo run -p claviger-client --example many -- tenants/default/keys/invoices
//! ```

#![allow(clippy::print_stdout, reason = "an example shows what it does")]

mod shared;

use claviger_client::Client;
use std::{collections::VecDeque, env, error::Error, time::Instant};
use tokio::task::JoinHandle;

/// The total number of messages. `IN_FLIGHT_MAX` limits how many are in flight at once, as you would limit any queue.
const MESSAGES: usize = 1_000;
const IN_FLIGHT_MAX: usize = 64;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let key = env::args().nth(1).ok_or("usage: many KEY-NAME")?;
    let client = shared::client_from_env()?;

    let started = Instant::now();
    let mut in_flight = VecDeque::new();
    let mut bytes = 0;
    for number in 0..MESSAGES {
        if in_flight.len() == IN_FLIGHT_MAX {
            bytes += await_oldest(&mut in_flight).await?;
        }
        in_flight.push_back(spawn_encrypt(&client, &key, number));
    }
    while !in_flight.is_empty() {
        bytes += await_oldest(&mut in_flight).await?;
    }

    println!("{MESSAGES} messages, {bytes} bytes of ciphertext, in {:?}", started.elapsed());
    Ok(())
}

type EncryptTask = JoinHandle<Result<usize, claviger_client::Error>>;

fn spawn_encrypt(client: &Client, key: &str, number: usize) -> EncryptTask {
    // A clone shares connections, streams and the newest revision.
    let client = client.clone();
    let key = key.to_owned();

    tokio::spawn(async move {
        let sealed = client.encrypt(&key, format!("message {number}").into_bytes(), &[]).await?;
        Ok(sealed.ciphertext.len())
    })
}

async fn await_oldest(in_flight: &mut VecDeque<EncryptTask>) -> Result<usize, Box<dyn Error>> {
    let oldest = in_flight.pop_front().ok_or("nothing is in flight")?;
    Ok(oldest.await??)
}
