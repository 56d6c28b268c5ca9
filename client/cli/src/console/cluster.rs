//! The first page: the nodes, and the ceremony that opens them.

use super::layout::{command_list, section_or_error, table_or_empty_note, text_cells};
use crate::clock;
use crate::display::{format_time_to_the_second, format_timestamp_seconds, group_digits_in_fours, pluralize};
use crate::failure::Failure;
use crate::html::definition_list;
use crate::members::member_state_label;
use crate::status::{GatheredStatus, endpoint_row, version_and_commit};
use claviger_client::{Client, v1};
use maud::{Markup, html};

pub async fn render_page(client: &Client) -> Markup {
    html! {
        (render_live_part(client).await)
        p.unseen id="announced" role="status" {}
        p { "This page was loaded at " (format_time_to_the_second(clock::now())) ". " a href="./" { "Load it again" } }
        script src="./live.js" {}
    }
}

/// The part of the page that `live.js` replaces.
pub async fn render_live_part(client: &Client) -> Markup {
    let status = GatheredStatus::gather(client).await;
    let (is_healthy, summary) = status.as_ref().map_or((false, "No node answers.".to_owned()), summarize_health);
    let is_changing = !is_healthy || status.as_ref().is_ok_and(|status| status.running_ceremony().is_some());
    html! {
        div id="live" data-changing[is_changing] {
            p.summary.alert[!is_healthy] id="summary" { (summary) }
            @if let Ok(status) = &status && (status.running_ceremony().is_some() || sealed_node_count(status) > 0) {
                (section_or_error(Some("Ceremony"), Ok(ceremony_section(status.running_ceremony()))))
            }
            (section_or_error(Some("Nodes"), nodes_section(status)))
        }
    }
}

fn sealed_node_count(status: &GatheredStatus) -> usize {
    status.members().filter(|node| node.reachable && node.state() == v1::SealState::Sealed).count()
}

/// True if every member can answer, and the state of the cluster in a few words.
fn summarize_health(status: &GatheredStatus) -> (bool, String) {
    let open = status.members().filter(|node| node.reachable && node.state() == v1::SealState::Open).count();
    let all = status.members().count();
    let mut text = match status.voter_counts_if_majority_lost() {
        _ if status.seal_statuses().all(|node| node.state() == v1::SealState::Uninitialized) => {
            "The cluster is not initialized.".to_owned()
        }
        Some((lost, voters)) => {
            format!("No majority: {lost} of {voters} voters cannot be reached. Nothing is encrypted or decrypted.")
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
    (open == all && open > 0 && status.describe_not_serving().is_none(), text)
}

fn ceremony_section(running: Option<&v1::Ceremony>) -> Markup {
    let offer = "claviger custodian offer SHARE_FILE --identity FILE";
    let Some(ceremony) = running else {
        return html! {
            p { "No ceremony runs that you may see: nodes show one only to custodians, operators and administrators. The first share begins one." }
            (command_list(&[("Begin one", "claviger operator unseal".into()), ("Offer a share", offer.into())]))
        };
    };
    let accepted = ceremony.accepted.iter().map(|share| {
        text_cells([share.holder.clone(), "has come".into(), format_timestamp_seconds(share.time.as_ref())])
    });
    let missing = ceremony.missing.iter().map(|holder| text_cells([holder.clone(), "missing".into(), String::new()]));
    let number = hex::encode(&ceremony.id);
    html! {
        (definition_list(&[
            ("Number", group_digits_in_fours(&number)),
            ("On node", ceremony.host.to_string()),
            ("Begun by", ceremony.opener.clone()),
            ("Ends", format_timestamp_seconds(ceremony.expire_time.as_ref())),
        ]))
        (table_or_empty_note("Custodians", &["custodian", "share", "time"], accepted.chain(missing), "No share has come yet."))
        (command_list(&[("Offer a share", format!("{offer} --ceremony {number}"))]))
    }
}

fn nodes_section(status: Result<GatheredStatus, Failure>) -> Result<Markup, Failure> {
    let status = status?;
    let first = status.seal_statuses().next().cloned().unwrap_or_default();
    let opened_by = match first.shares {
        0 => first.slot_kind,
        shares => format!("any {} of {shares} shares", first.threshold),
    };
    let member = |node: &v1::NodeStatus| {
        let (state, votes) = (member_state_label(node).to_owned(), if node.votes { "yes" } else { "no" }.to_owned());
        text_cells([
            node.node.to_string(),
            state,
            node.role.clone(),
            votes,
            node.location.clone(),
            node.address.clone(),
            version_and_commit(node),
        ])
    };
    let head = ["node", "state", "role", "votes", "location", "address for peers", "release"];
    Ok(html! {
        (definition_list(&[
            ("Cluster", first.cluster),
            ("Opened by", opened_by),
            ("Lineage", hex::encode(first.lineage)),
        ]))
        (table_or_empty_note("Members", &head, status.members().map(member), "No node knows of any members."))
        (table_or_empty_note("Addresses that were asked", &["address", "node", "answer"], status.nodes.iter().map(endpoint_row).map(text_cells), ""))
        @for link in status.describe_broken_links() { p.alert { (link) } }
        (command_list(&[
            ("Add a node", "claviger operator join NUMBER --ticket FILE".into()),
            ("Replace a lost node", "claviger operator replace --help".into()),
            ("Stop all use of keys", "claviger operator seal --all".into()),
        ]))
    })
}
