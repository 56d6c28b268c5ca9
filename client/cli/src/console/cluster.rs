//! The first page: the nodes, and the ceremony that opens them.

use super::layout::{cells, commands, section, table};
use crate::clock;
use crate::display::{aloud, counted, second, to_the_second};
use crate::failure::Failure;
use crate::html::facts;
use crate::members::member_state;
use crate::status::{Status, endpoint_row, version_and_commit};
use claviger_client::{Client, v1};
use maud::{Markup, html};

pub async fn page(client: &Client) -> Markup {
    html! {
        (live(client).await)
        p.unseen id="announced" role="status" {}
        p { "This page was loaded at " (to_the_second(clock::now())) ". " a href="./" { "Load it again" } }
        script src="./live.js" {}
    }
}

/// The part of the page that `live.js` replaces.
pub async fn live(client: &Client) -> Markup {
    let status = Status::gather(client).await;
    let (is_well, summary) = status.as_ref().map_or((false, "No node answers.".to_owned()), summary);
    let is_changing = !is_well || status.as_ref().is_ok_and(|status| status.ceremony().is_some());
    html! {
        div id="live" data-changing[is_changing] {
            p.summary.alert[!is_well] id="summary" { (summary) }
            @if let Ok(status) = &status && (status.ceremony().is_some() || sealed(status) > 0) {
                (section(Some("Ceremony"), Ok(ceremony(status.ceremony()))))
            }
            (section(Some("Nodes"), nodes(status)))
        }
    }
}

fn sealed(status: &Status) -> usize {
    status.members().filter(|node| node.reachable && node.state() == v1::SealState::Sealed).count()
}

/// True if every member can answer, and the state of the cluster in a few words.
fn summary(status: &Status) -> (bool, String) {
    let open = status.members().filter(|node| node.reachable && node.state() == v1::SealState::Open).count();
    let all = status.members().count();
    let mut text = match status.lost_majority() {
        _ if status.answers().all(|node| node.state() == v1::SealState::Uninitialized) => {
            "The cluster is not initialized.".to_owned()
        }
        Some((lost, voters)) => {
            format!("No majority: {lost} of {voters} voters cannot be reached. Nothing is encrypted or decrypted.")
        }
        None if !status.is_serving() && open > 0 => "No node can answer. Nothing is encrypted or decrypted.".to_owned(),
        None => format!("{open} of {} open, {} sealed.", counted(all, "node"), sealed(status)),
    };
    let is_stuck = status.members().any(|node| node.state() == v1::SealState::Open && node.serving == Some(false));
    if let Some(why) = status.not_serving().filter(|_| is_stuck) {
        text += &format!(" Not serving: {why}.");
    }
    for node in status.members().filter(|node| !node.reachable) {
        text += &format!(" Node {} cannot be reached.", node.node);
    }
    if let Some(ceremony) = status.ceremony() {
        text += &format!(" Ceremony: {} of {} shares.", ceremony.accepted.len(), ceremony.threshold);
    }
    (open == all && open > 0 && status.not_serving().is_none(), text)
}

fn ceremony(running: Option<&v1::Ceremony>) -> Markup {
    let offer = "claviger custodian offer SHARE_FILE --identity FILE";
    let Some(ceremony) = running else {
        return html! {
            p { "No ceremony runs that you may see: nodes show one only to custodians, operators and administrators. The first share begins one." }
            (commands(&[("Begin one", "claviger operator unseal".into()), ("Offer a share", offer.into())]))
        };
    };
    let came = ceremony
        .accepted
        .iter()
        .map(|share| cells([share.holder.clone(), "has come".into(), second(share.time.as_ref())]));
    let missing = ceremony.missing.iter().map(|holder| cells([holder.clone(), "missing".into(), String::new()]));
    let number = hex::encode(&ceremony.id);
    html! {
        (facts(&[
            ("Number", aloud(&number)),
            ("On node", ceremony.host.to_string()),
            ("Begun by", ceremony.opener.clone()),
            ("Ends", second(ceremony.expire_time.as_ref())),
        ]))
        (table("Custodians", &["custodian", "share", "time"], came.chain(missing), "No share has come yet."))
        (commands(&[("Offer a share", format!("{offer} --ceremony {number}"))]))
    }
}

fn nodes(status: Result<Status, Failure>) -> Result<Markup, Failure> {
    let status = status?;
    let first = status.answers().next().cloned().unwrap_or_default();
    let opened_by = match first.shares {
        0 => first.slot_kind,
        shares => format!("any {} of {shares} shares", first.threshold),
    };
    let member = |node: &v1::NodeStatus| {
        let (state, votes) = (member_state(node).to_owned(), if node.votes { "yes" } else { "no" }.to_owned());
        cells([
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
        (facts(&[
            ("Cluster", first.cluster),
            ("Opened by", opened_by),
            ("Lineage", hex::encode(first.lineage)),
        ]))
        (table("Members", &head, status.members().map(member), "No node knows of any members."))
        (table("Addresses that were asked", &["address", "node", "answer"], status.nodes.iter().map(endpoint_row).map(cells), ""))
        @for link in status.broken_links() { p.alert { (link) } }
        (commands(&[
            ("Add a node", "claviger operator join NUMBER --ticket FILE".into()),
            ("Replace a lost node", "claviger operator replace --help".into()),
            ("Stop all use of keys", "claviger operator seal --all".into()),
        ]))
    })
}
