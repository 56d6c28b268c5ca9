//! Creates a key, rotates it and reads it. The create request is sent twice, to show that only one key is created.
//!
//! ```sh
//! . dev/env                                   # an administrator's certificate: only they can create keys
//! cargo run -p claviger-client --example keys -- invoices
//! ```
//!
//! The key is `tenants/default/keys/invoices`. `claviger role set` allows a certificate to encrypt with it.

#![allow(clippy::print_stdout, reason = "an example shows what it does")]

mod shared;

use claviger_client::{Client, Error, v1};
use std::{
    env,
    time::{SystemTime, UNIX_EPOCH},
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let name = format!("tenants/default/keys/{}", env::args().nth(1).ok_or("usage: keys KEY")?);
    let client = shared::client_from_env()?;

    // One logical call has one request id. The client makes one for each call, and keeps it while it tries several
    // nodes. Pass your own id if the call must not be made twice after a restart of your program: save it with your
    // record of the job before you call.
    let request_id = SystemTime::now().duration_since(UNIX_EPOCH)?.as_nanos().to_be_bytes();
    let first = create_key_with_request_id(&client, &name, &request_id).await?;
    let again = create_key_with_request_id(&client, &name, &request_id).await?;
    println!("made at revision {}, and asked again: still revision {}", first.revision, again.revision);

    let rotated = client.rotate_key(&name).await?;
    println!("rotated: version {} encrypts now", rotated.key.map_or(0, |key| key.primary_version));

    let key = client.get_key(&name).await?.key.ok_or("the response contains no key")?;
    println!("{} has {} versions, of which all decrypt", key.name, key.versions.len());

    match client.create_key(v1::CreateKeyRequest { name, ..Default::default() }).await {
        Err(Error::Refused { reason, .. }) if reason == "already_exists" => println!("another call for it: {reason}"),
        other => println!("another call for it: {other:?}"),
    }
    Ok(())
}

async fn create_key_with_request_id(
    client: &Client,
    name: &str,
    request_id: &[u8],
) -> Result<v1::CreateKeyResponse, Error> {
    let labels = [("env".to_owned(), "example".to_owned())].into();
    let request_id = request_id.to_vec().into();
    client.create_key(v1::CreateKeyRequest { name: name.into(), labels, request_id, ..Default::default() }).await
}
