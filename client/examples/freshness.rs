//! A caller never reads an older state than it has seen, whichever node answers. The same is true for two programs that
//! hand work to each other, if they pass on the revision.
//!
//! ```sh
//! . dev/env
//! cargo run -p claviger-client --example freshness -- tenants/default/keys/invoices
//! ```

#![allow(clippy::print_stdout, reason = "an example shows what it does")]

mod shared;

use std::{env, error::Error};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let key = env::args().nth(1).ok_or("usage: freshness KEY-NAME")?;
    let writer = shared::client_from_env()?;
    writer.rotate_key(&key).await?;
    println!("the writer has seen revision {}", writer.revision());

    // The reader stands for a second program that shares no state with the writer. By default, its reads are linearizable. Given the
    // writer's revision, the reader is sure to see the rotation, even if it allows stale answers.
    let reader = shared::client_from_env()?;
    reader.at_least(writer.revision());
    let read = reader.get_key(&key).await?;
    println!("the reader's answer reflects revision {}", read.revision);
    assert!(read.revision >= writer.revision());

    // Ask each node separately. No node answers with a revision older than the newest one that the client has seen.
    for (node, alone) in reader.each() {
        println!("{node} answers with revision {}", alone.get_key(&key).await?.revision);
    }
    Ok(())
}
