//! The console's first page. It shows whether the cluster is serving, any running unseal ceremony, findings that need attention, and
//! the nodes.

use super::attention::render_checks;
use super::layout::{
    command_list, custodian_file_names, row_with_state, section_or_error, table_or_empty_note, text_cells,
};
use crate::clock;
use crate::commands::checks::Severity;
use crate::commands::checks::nodes::{check_restarts, find_rehearsals, next_node_number};
use crate::commands::members::table::member_state_label;
use crate::commands::status::{GatheredStatus, endpoint_row, version_and_commit};
use crate::display::{
    format_nodes, format_time_to_the_second, format_timestamp_seconds, group_digits_in_fours, pluralize,
};
use crate::failure::Failure;
use crate::html::{Tone, badge, definition_list, readable};
use crate::settings::CliSettings;
use claviger_client::{Client, v1};
use maud::{Markup, html};
use std::collections::BTreeSet;

pub async fn render_page(client: &Client, settings: &CliSettings) -> Markup {
    html! {
        (render_live_parts(client, settings, true).await)
        p.unseen id="announced" role="status" {}
        script src="./live.js" {}
    }
}

/// Renders the parts of the page that `live.js` replaces by id. The checks need many calls, so they run only twice: when the page is
/// first loaded, and in the final update after the cluster's state has stopped changing.
pub async fn render_live_parts(client: &Client, settings: &CliSettings, is_first: bool) -> Markup {
    let status = GatheredStatus::gather(client).await;
    let (is_healthy, summary) = status.as_ref().map_or((false, "No node answers.".to_owned()), summarize_health);
    let is_changing = !is_healthy || status.as_ref().is_ok_and(|status| status.running_ceremony().is_some());
    let warnings = status.as_ref().map(node_warnings).unwrap_or_default();

    let (tone, word) = match &status {
        Ok(_) if is_healthy && warnings.is_empty() => (Tone::Good, "Serving"),
        Ok(status) if status.is_serving() => (Tone::Warning, "Degraded"),
        Ok(status) if status.cut_off_members().next().is_some() => (Tone::Bad, "Cut off"),
        _ => (Tone::Bad, "Not serving"),
    };

    html! {
        div id="health" data-changing[is_changing] {
            div class={ "banner " (tone.class()) } { (badge(tone, word)) " " span id="summary" { (summary) } }
            @for warning in warnings { p.alert { (warning) } }
            @if let Ok(status) = &status && let Some(step) = status.next_takeover_step() {
                p.alert { (step.situation) @if status.node_that_asks_for_mandate().is_some() { " " a href="./ceremonies" { "Show who has signed" } } }
                (command_list(&[("Next", step.command)]))
            }
            @if let Ok(status) = &status && (status.running_ceremony().is_some() || sealed_node_count(status) > 0) {
                (section_or_error(Some("Ceremony"), Ok(ceremony_section(client, status.running_ceremony()))))
            }
        }
        @if is_first || !is_changing {
            div id="checks" {
                @if let Ok(status) = &status { (render_checks(client, settings, status).await) }
                p.note { "Checked at " (readable(&format_time_to_the_second(clock::now()))) ". " a href="./" { "Check again" } }
            }
        }
        div id="nodes" { (section_or_error(Some("Nodes"), nodes_section(status))) }
    }
}

/// Returns warnings about nodes. These problems can occur even while the nodes are serving.
fn node_warnings(status: &GatheredStatus) -> Vec<String> {
    let members: Vec<_> = status.members().cloned().collect();
    let restarts = check_restarts(status, &members).findings.into_iter().filter(|one| one.severity != Severity::Note);
    let findings = find_rehearsals(status).chain(restarts).map(|finding| finding.message);
    status.describe_broken_links().into_iter().chain(findings).collect()
}

fn sealed_node_count(status: &GatheredStatus) -> usize {
    status.members().filter(|node| node.reachable && !node.witness && node.state() == v1::SealState::Sealed).count()
}

/// Returns whether every member can answer, and a short summary of the cluster's state.
fn summarize_health(status: &GatheredStatus) -> (bool, String) {
    let open = status.members().filter(|node| node.reachable && node.state() == v1::SealState::Open).count();
    let all = status.members().filter(|node| !node.witness).count();
    let use_of_keys = status.describe_use_of_keys_without_leader();
    let mut text = match status.voter_counts_if_majority_lost() {
        _ if status.seal_statuses().all(|node| node.state() == v1::SealState::Uninitialized) => {
            "The cluster is not initialized.".to_owned()
        }
        Some((lost, voters)) => {
            format!("No majority: {lost} of {voters} voters cannot be reached. {use_of_keys}")
        }
        None if !status.is_serving() && status.cut_off_members().next().is_some() => {
            format!("No leader. {use_of_keys}")
        }
        None if !status.is_serving() && open > 0 => "No node can answer. Nothing is encrypted or decrypted.".to_owned(),
        None => format!("{open} of {} open, {} sealed.", pluralize(all, "node"), sealed_node_count(status)),
    };

    let is_stuck = status.members().any(|node| node.state() == v1::SealState::Open && node.serving == Some(false));
    if let Some(reason) = status.describe_not_serving().filter(|_| is_stuck) {
        text += &format!(" Not serving: {reason}.");
    }
    for node in status.members().filter(|node| !node.reachable) {
        text += &format!(" Node {} cannot be reached.", node.node);
    }
    if let Some(ceremony) = status.running_ceremony() {
        text += &format!(" Ceremony: {} of {} shares.", ceremony.accepted.len(), ceremony.threshold);
    }

    let are_all_reachable = status.members().all(|node| node.reachable);
    let is_healthy = open == all && open > 0 && are_all_reachable && status.describe_not_serving().is_none();
    (is_healthy, text)
}

fn ceremony_section(client: &Client, running: Option<&v1::Ceremony>) -> Markup {
    let [share, private] = custodian_file_names(client);
    let offer = format!("claviger custodian offer {share} --private-file {private}");
    let Some(ceremony) = running else {
        return html! {
            p { "No ceremony runs, or you may not see it: nodes show a ceremony only to custodians, operators and administrators. Offering the first share starts a ceremony." }
            (command_list(&[("Begin one", "claviger operator unseal".into()), ("Offer a share", offer)]))
        };
    };

    let accepted = ceremony.accepted.iter().map(|share| {
        row_with_state([share.holder.clone(), "offered".into(), format_timestamp_seconds(share.time.as_ref())], 1)
    });
    let missing =
        ceremony.missing.iter().map(|holder| row_with_state([holder.clone(), "missing".into(), String::new()], 1));

    let number = hex::encode(&ceremony.id);
    html! {
        (definition_list(&[
            ("Number", group_digits_in_fours(&number)),
            ("On node", ceremony.host.to_string()),
            ("Begun by", ceremony.opener.clone()),
            ("Ends", format_timestamp_seconds(ceremony.expire_time.as_ref())),
        ]))
        (table_or_empty_note("Custodians", &["custodian", "share", "time"], accepted.chain(missing), "No share was offered yet."))
        (command_list(&[("Offer a share", format!("{offer} --ceremony {number}"))]))
    }
}

fn describe_opening(status: &GatheredStatus, seal: &v1::GetSealStatusResponse) -> String {
    let nodes_in = |state: &str| {
        let asked = status.seal_statuses().filter(|node| node.auto_unseal == state).map(|node| node.node);
        BTreeSet::from_iter(
            status.members().filter(|node| node.auto_unseal == state).map(|node| node.node).chain(asked),
        )
    };

    let automatic = nodes_in("ready");
    let shares = format!("any {} of {} shares", seal.threshold, seal.shares);
    match seal.shares {
        0 => seal.slot_kind.clone(),
        _ if !nodes_in("with_custodians").is_empty() => format!("an HSM together with {shares}"),
        _ if automatic.is_empty() => shares,
        _ => format!("an HSM or a program, automatically, on {}; otherwise {shares}", format_nodes(automatic.iter())),
    }
}

fn nodes_section(status: Result<GatheredStatus, Failure>) -> Result<Markup, Failure> {
    let status = status?;
    let first = status.seal_statuses().next().cloned().unwrap_or_default();
    let opened_by = describe_opening(&status, &first);
    let next = next_node_number(&status);

    let member = |node: &v1::NodeStatus| {
        row_with_state(
            [
                node.node.to_string(),
                member_state_label(node).to_owned(),
                node.role.clone(),
                if node.votes { "yes" } else { "no" }.to_owned(),
                node.location.clone(),
                node.address.clone(),
                version_and_commit(node),
            ],
            1,
        )
    };

    let head = ["node", "state", "role", "votes", "location", "address for peers", "release"];
    Ok(html! {
        (table_or_empty_note("Members", &head, status.members().map(member), "No node knows of any members."))
        (definition_list(&[
            ("Cluster", first.cluster),
            ("Opened by", opened_by),
            ("Lineage", hex::encode(first.lineage)),
        ]))
        (table_or_empty_note("Addresses that were asked", &["address", "node", "answer"], status.nodes.iter().map(endpoint_row).map(text_cells), ""))
        // Show these commands only if the cluster has a majority, because they need one.
        @if status.voter_counts_if_majority_lost().is_none() {
            (command_list(&[
                ("Add a node", format!("claviger operator join {next} --ticket node{next}.ticket")),
                ("Replace a lost node", "claviger operator replace --help".into()),
                ("Stop all use of keys", "claviger operator seal --all".into()),
            ]))
        }
    })
}
