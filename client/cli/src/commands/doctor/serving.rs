//! `claviger doctor --serving`: a check to run every minute. It notifies once when the cluster stops serving, and once when the
//! cluster recovers.

use super::notify::NotifyArgs;
use super::state_file::StateFile;
use crate::commands::audit::logs::OTHERS_WAIT;
use crate::commands::status::GatheredStatus;
use crate::failure::{EXIT_FAILED, EXIT_NOT_SERVING, EXIT_SEALED, Failure};
use crate::output::CommandReport;
use crate::settings::CliSettings;
use serde_json::json;
use std::time::{Duration, Instant};

/// An outage is reported only after it has lasted this long, so that an election or the restart of one node does not wake anyone.
const OUTAGE_CONFIRMED_AFTER: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const SERVING: &str = "serving";

const OFFER_ADVICE: &str = "If no person has sealed the cluster on purpose, each custodian runs:\n\n    \
    claviger custodian offer --stay\n\n\
    A custodian whose config.toml does not name the two files adds: NAME.share --private-file NAME.custodian";

struct ServingCheck {
    /// The `state` field of the JSON output. Scripts rely on its values, so do not change them.
    state: &'static str,
    text: String,
    exit: u8,
}

pub async fn run(notify: &NotifyArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    // Identify the cluster by its addresses: nothing else is known about a cluster that does not answer.
    let addresses = settings.addresses().as_bytes();
    let file = notify.command().and_then(|command| StateFile::named_after("serving", &[addresses, command.as_bytes()]));
    let notified = file.as_ref().and_then(StateFile::read).unwrap_or_else(|| SERVING.into());

    let started = Instant::now();
    let mut check = examine(settings).await;
    while file.is_some() && ![SERVING, &notified].contains(&check.state) && started.elapsed() < OUTAGE_CONFIRMED_AFTER {
        tokio::time::sleep(RETRY_DELAY).await;
        check = examine(settings).await;
    }

    let json = json!({ "state": check.state, "message": check.text });
    let report = Ok(CommandReport { json, text: check.text, exit: check.exit });
    if check.state == notified {
        return report;
    }
    notify.send(report, settings.output, || file.iter().for_each(|file| file.write(check.state)))
}

async fn examine(settings: &CliSettings) -> ServingCheck {
    let status = match fetch_status_unless_serving(settings).await {
        Ok(Some(status)) if !status.is_serving() => status,
        Ok(_) => return ServingCheck { state: SERVING, text: "Claviger serves calls.".into(), exit: 0 },
        Err(failure) => {
            let text = format!("Claviger does not answer.\n\n{}", failure.to_text(Default::default()));
            return ServingCheck { state: "unreachable", text, exit: EXIT_FAILED };
        }
    };

    let details = status.to_text();
    if status.cut_off_members().next().is_some() {
        let text = format!("Claviger has lost its voters, but keys still work.\n\n{details}");
        ServingCheck { state: "cut_off", text, exit: EXIT_NOT_SERVING }
    } else if status.voter_counts_if_majority_lost().is_none() && !status.sealed_nodes().is_empty() {
        let text = format!("Claviger is sealed, and no key works. {OFFER_ADVICE}\n\n{details}");
        ServingCheck { state: "sealed", text, exit: EXIT_SEALED }
    } else {
        let text = format!("Claviger has stopped serving calls.\n\n{details}");
        ServingCheck { state: "stopped", text, exit: EXIT_NOT_SERVING }
    }
}

/// Returns the cluster's status, or None if a node is serving. Tries a health check first, because a health check writes no audit
/// record.
async fn fetch_status_unless_serving(settings: &CliSettings) -> Result<Option<GatheredStatus>, Failure> {
    let client = settings.new_client()?;
    let answers = client.ask_each(OTHERS_WAIT, |node| async move { node.is_serving_current_data().await }).await;
    if answers.iter().any(|(_, answer)| matches!(answer, Ok(true))) {
        return Ok(None);
    }
    GatheredStatus::gather(&client).await.map(Some)
}
