//! Shows the errors that a call can return, and who must act on each of them.
//!
//! ```sh
//! . dev/env-app
//! cargo run -p claviger-client --example errors -- tenants/default/keys/invoices
//! ```

#![allow(clippy::print_stdout, reason = "an example shows what it does")]

mod shared;

use claviger_client::{Error, Why};
use std::env;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let key = env::args().nth(1).ok_or("usage: errors KEY-NAME")?;
    let client = shared::client_from_env()?;
    print_result("a good call", client.encrypt(&key, b"x".to_vec(), &[]).await);
    print_result("a name that is none", client.encrypt("Invoices", b"x".to_vec(), &[]).await);
    print_result(
        "a key that is not there, or not ours",
        client.encrypt("tenants/default/keys/absent", b"x".to_vec(), &[]).await,
    );
    print_result("a ciphertext that is none", client.decrypt(&key, b"not a ciphertext".to_vec(), &[]).await);
    print_result("what only administrators may", client.rotate_key(&key).await);
    Ok(())
}

fn print_result<T>(what: &str, outcome: Result<T, Error>) {
    println!("{what}: {}", outcome.map_or_else(|error| advice_for(&error), |_| "done".into()));
}

/// Do not retry at once. The client has already retried on every node until its deadline, if the call was safe to retry. A `Refused` call
/// will be refused again.
fn advice_for(error: &Error) -> String {
    match error {
        Error::Refused { reason, message, .. } => format!("change the request ({reason}): {message}"),
        Error::Denied { message } => format!("ask an administrator for the right: {message}"),
        Error::Unavailable { why: Why::Sealed, .. } => "wait: custodians must open the cluster".into(),
        // This happens only for calls without a request id, such as `seal_node`. Check whether the call took effect before you repeat it.
        Error::Unavailable { why: Why::Unknown, .. } => {
            "the outcome is unknown: check whether the call took effect".into()
        }
        Error::Unavailable { why, message, tried } => {
            format!("try again later ({why}, {} attempts): {message}", tried.len())
        }
        Error::Broken { message } => format!("call an operator: {message}"),
        Error::Config(error) => format!("fix the configuration: {error}"),
    }
}
