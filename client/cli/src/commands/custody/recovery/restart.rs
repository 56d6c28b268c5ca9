//! After a custodian has signed the mandate, waits until the survivor has restarted and needs shares.

use crate::clock;
use crate::failure::Failure;
use crate::output::Printer;
use claviger_client::Client;
use claviger_client::v1::SealState;
use claviger_core::codec::Canonical;
use claviger_core::custody::mandate::{MANDATE_MS, Mandate};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until the survivor needs this custodian's share, and then returns true. Returns false if the survivor has opened without the
/// share.
pub async fn await_need_for_share(survivor: &Client, mandate: &Mandate, out: &Printer) -> Result<bool, Failure> {
    let node = mandate.survivor.node;
    let mut shown = String::new();

    while clock::now() < mandate.expires.plus_ms(MANDATE_MS) {
        let progress = match survivor.seal_status().await {
            Ok(seal) if seal.state() == SealState::Open && seal.generation >= mandate.generation => return Ok(false),
            Ok(seal) if seal.has_recovery == Some(true) => {
                check_still_asks_for(survivor, mandate).await?;
                "leave this running: it offers your share when the other custodians have signed".to_owned()
            }
            Ok(seal) if seal.state() == SealState::Open => return Err(withdrawn_error()),
            Ok(seal) if seal.state() == SealState::Sealed => return Ok(true),
            Ok(_) | Err(_) => {
                format!("leave this running: it offers your share when the operator has started node {node}")
            }
        };

        if progress != shown {
            out.print_progress(&progress)?;
            shown = progress;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    Err(Failure::new(format!(
        "your share was not sent: the mandate has expired, and node {node} has not restarted under that mandate"
    ))
    .with_next_step("ask the operator"))
}

/// Fails if the survivor now asks for a different mandate. It is not an error if the survivor does not answer, because it may be
/// exiting after it received the last signature.
async fn check_still_asks_for(survivor: &Client, mandate: &Mandate) -> Result<(), Failure> {
    let asked = survivor.recovery().await.ok().and_then(|answer| answer.recovery);
    if asked.is_some_and(|asked| asked.mandate != mandate.to_bytes()) { Err(withdrawn_error()) } else { Ok(()) }
}

fn withdrawn_error() -> Failure {
    Failure::new("your share was not sent: the node no longer asks for the mandate that you have signed")
        .with_next_step("ask the operator whether a mandate is still needed")
}
