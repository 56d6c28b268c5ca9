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

    // Another program, which this client does not know. By default its reads are as fresh as if there were only one
    // node. With the revision, it waits for exactly this rotation, even if it allowed stale answers.
    let reader = shared::client_from_env()?;
    reader.at_least(writer.revision());
    let read = reader.get_key(&key).await?;
    println!("the reader's answer reflects revision {}", read.revision);
    assert!(read.revision >= writer.revision());

    // Asks each node alone: none answers with an older revision than the client has seen.
    for (node, alone) in reader.each() {
        println!("{node} answers with revision {}", alone.get_key(&key).await?.revision);
    }
    Ok(())
}
