//! Encrypts a file of any size, in constant memory. `claviger decrypt` reads the result.
//!
//! ```sh
//! cargo run -p claviger-client --example file -- tenants/default/keys/invoices letter.pdf letter.clav
//! ```

mod shared;

use std::{env, error::Error};
use tokio::fs::File;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [key, from, to] = &env::args().skip(1).collect::<Vec<_>>()[..] else {
        return Err("usage: file KEY-NAME PLAINTEXT-FILE NEW-FILE".into());
    };
    let client = shared::client_from_env()?;

    let plaintext = File::open(from).await?;
    let mut ciphertext = File::create_new(to).await?;
    client.encrypt_stream(key, &[], plaintext, &mut ciphertext).await?;

    Ok(ciphertext.sync_all().await?)
}
