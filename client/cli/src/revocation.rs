//! The last step of each command that revokes something: waits until every node has the change, or lists the nodes that do not.

use crate::output::{CommandReport, warn};
use crate::period;
use claviger_client::v1::{MemberRole, NodeStatus, SealState};
use claviger_client::{Client, Error};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The time after which a node without a lease has stopped answering from its local data. The node stops two seconds after it was last
/// up to date.
const LOCAL_ANSWERS_LAPSE: Duration = Duration::from_millis(2_100);
const FIRST_POLL_DELAY: Duration = Duration::from_millis(25);

/// Waits up to about `LOCAL_ANSWERS_LAPSE` for all nodes to get the change that `client` made. Adds the JSON field
/// `unconfirmed_learners` to the report. The field is null if the nodes could not be checked.
pub async fn await_all_nodes(client: &Client, mut report: CommandReport) -> CommandReport {
    let lapse = Instant::now() + LOCAL_ANSWERS_LAPSE;
    let has_token = client.identity().is_empty();
    let checked = if has_token { check_with_token(client, lapse).await } else { check_members(client, lapse).await };

    report.json["unconfirmed_learners"] = match checked {
        Ok(learners) => {
            for learner in &learners {
                let risk = describe_lease(learner);
                let seal = seal_command(client, learner);
                warn(&format!(
                    "warning: node {} has not confirmed this change. {risk} To stop it, run there: {seal}",
                    learner.node
                ));
            }
            let to_json = |one: &NodeStatus| json!({ "node": one.node, "seconds_left": period::to_seconds(one.cut_off_time_left) });
            learners.iter().map(to_json).collect()
        }
        Err(why) => {
            warn(&format!("warning: the change is made, but may not have reached every node yet: {why}"));
            json!(null)
        }
    };
    report
}

/// Like [`await_all_nodes`], with an extra warning if a learner lacks the change. A learner can get the new root key only from a node
/// that had the old root key in memory.
pub async fn await_new_root_key(client: &Client, report: CommandReport) -> CommandReport {
    let report = await_all_nodes(client, report).await;
    if report.json["unconfirmed_learners"].as_array().is_some_and(|learners| !learners.is_empty()) {
        warn(
            "warning: if all other nodes restart before a cut-off learner is back, that learner seals itself and needs custodians",
        );
    }
    report
}

/// Waits for a fixed time, because a node that has left the cluster cannot confirm anything.
pub async fn await_end_of_local_answers() {
    sleep(LOCAL_ANSWERS_LAPSE).await;
}

/// Returns the learners that may still be using keys without the client's newest revision.
async fn check_members(client: &Client, lapse: Instant) -> Result<Vec<NodeStatus>, String> {
    let revision = client.revision();
    let mut delay = FIRST_POLL_DELAY;

    loop {
        // Trust the status only if the answering node has the change. Only such a node knows every lease that was granted before the
        // change.
        let behind = match client.cluster_status().await {
            Ok(status) if status.revision >= revision => {
                Ok(Vec::from_iter(status.nodes.into_iter().filter(|node| may_lack_revision(node, revision))))
            }
            Ok(status) => Err(format!(
                "cannot check the other nodes, because node {}, which answered, does not have the change yet",
                status.node
            )),
            Err(Error::Denied { .. }) => return Err("cannot check the nodes, because they now deny your calls".into()),
            Err(error) => Err(error.to_string()),
        };

        if behind.as_ref().is_ok_and(Vec::is_empty) || Instant::now() >= lapse {
            return Ok(behind?.into_iter().filter(|node| node.cut_off_time_left.is_some()).collect());
        }
        sleep_until(lapse.min(Instant::now() + delay)).await;
        delay *= 2;
    }
}

/// Checks the nodes for a caller with a token. Such a caller cannot read the cluster's status.
async fn check_with_token(client: &Client, lapse: Instant) -> Result<Vec<NodeStatus>, String> {
    let caller = client.caller().await;
    sleep_until(lapse).await;

    match caller.map_err(|error| error.to_string())?.cut_off_time_left {
        None => Ok(Vec::new()),
        Some(time) => Err(format!(
            "a learner that is cut off uses keys for up to {}, and a caller with a token cannot check for such learners; \
             ask an operator to run `claviger doctor`",
            period::to_rounded_text(time)
        )),
    }
}

fn may_lack_revision(node: &NodeStatus, revision: u64) -> bool {
    if node.wanted() == MemberRole::Retired {
        return node.cut_off_time_left.is_some();
    }
    !node.witness && (!node.reachable || (node.state() == SealState::Open && node.revision < revision))
}

/// Returns a sentence that says how long a learner's lease lets it keep using keys.
pub fn describe_lease(learner: &NodeStatus) -> String {
    let time = period::to_rounded_text(learner.cut_off_time_left.unwrap_or_default());
    format!("It may keep using keys with its old rights and settings for up to {time}.")
}

/// Returns the command that seals a learner. The status has only the learner's peer address, so this function looks for an address with
/// the same host in the client's configuration.
pub fn seal_command(client: &Client, learner: &NodeStatus) -> String {
    let host_of = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_owned());
    let mut addresses = Vec::from_iter(client.each().into_iter().map(|(endpoint, _)| endpoint.to_string()));
    addresses.retain(|address| host_of(address) == host_of(&learner.address));

    match &addresses[..] {
        [address] => format!("claviger operator seal --addr {}", crate::display::shell_quote(address)),
        _ => format!("claviger operator seal --addr ADDRESS_OF_NODE_{}", learner.node),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_can_use_keys_holds_a_change_back() {
        let open = NodeStatus { reachable: true, state: SealState::Open.into(), revision: 6, ..Default::default() };
        assert!(may_lack_revision(&open, 7));
        assert!(!may_lack_revision(&open, 6));
        assert!(!may_lack_revision(&NodeStatus { state: SealState::Sealed.into(), ..open }, 7));

        let silent = NodeStatus::default();
        assert!(may_lack_revision(&silent, 7));
        assert!(!may_lack_revision(&NodeStatus { witness: true, ..silent }, 7));

        let retired = NodeStatus { wanted: MemberRole::Retired.into(), ..Default::default() };
        assert!(!may_lack_revision(&retired, 7));
        assert!(may_lack_revision(&NodeStatus { cut_off_time_left: Some(period::from_ms(9_000)), ..retired }, 7));
    }
}
