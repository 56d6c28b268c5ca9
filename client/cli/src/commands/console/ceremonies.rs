//! The console's page about custodians: who holds a share, what they are asked to sign, and what they have done.

use super::layout::{
    command_list, custodian_file_names, row_with_state, section_or_error, table_or_empty_note, text_cells,
};
use crate::commands::audit::logs::OTHERS_WAIT;
use crate::commands::custody::transcripts::{self, describe_action, join_names};
use crate::commands::status::fetch_each_seal_status;
use crate::display::{format_time_to_the_second, format_timestamp_seconds};
use crate::failure::Failure;
use crate::html::{Tone, badge, readable};
use claviger_client::{Client, Error, v1};
use claviger_core::cluster::config_chain::compute_lineage;
use maud::{Markup, html};

pub async fn render_page(client: &Client) -> Markup {
    // Check the status first: asking for a resharing or a recovery that does not exist would leave a refusal in the audit log.
    // Nodes before 0.4.0 do not report whether a resharing or a recovery is in progress.
    let statuses = fetch_each_seal_status(client).await;
    let resharing = statuses.iter().filter_map(|(_, status)| status.as_ref().ok()?.has_resharing).max();

    let recovering = client.each().into_iter().zip(&statuses);
    let recovering =
        recovering.filter(|(_, (_, status))| status.as_ref().is_ok_and(|status| status.has_recovery != Some(false)));
    let recovering: Vec<Client> = recovering.map(|((_, node), _)| node).collect();

    html! {
        p { "The page " a href="./" { "Overview" } " shows the ceremony that opens sealed nodes." }
        (section_or_error(Some("Shares"), shares_section(client).await))
        (section_or_error(Some("New shares"), if resharing == Some(false) { Ok(render_no_resharing()) } else { resharing_section(client).await }))
        (section_or_error(Some("Recovery"), Ok(recovery_section(&recovering).await)))
        (section_or_error(Some("History"), history_section(client).await))
    }
}

async fn shares_section(client: &Client) -> Result<Markup, Failure> {
    if client.seal_status().await?.shares == 0 {
        return Ok(html! { p { "This cluster has no custodians." } });
    }

    let answer = client.shares().await?;
    let row = |share: &v1::Share| {
        let proven = share.proven_time.map(|time| readable(&format_timestamp_seconds(Some(&time))));
        let counts =
            if share.barred { badge(Tone::Bad, "no: its holder has lost the role") } else { badge(Tone::Good, "yes") };
        vec![readable(&share.holder), html! { (share.index) }, proven.unwrap_or(badge(Tone::Warning, "never")), counts]
    };

    let [share, private] = custodian_file_names(client);
    let caption = format!("Any {} of these open the cluster", answer.threshold);
    Ok(html! {
        (table_or_empty_note(&caption, &["custodian", "share", "last proven", "counts"], answer.shares.iter().map(row), ""))
        (command_list(&[("Prove a share", format!("claviger custodian rehearse {share} --private-file {private}"))]))
    })
}

fn signers_table(caption: &str, signed: &[v1::Signer], missing: &[String]) -> Markup {
    let signed = signed.iter().map(|one| {
        row_with_state([one.identity.clone(), "signed".into(), format_timestamp_seconds(one.time.as_ref())], 1)
    });
    let missing = missing.iter().map(|who| row_with_state([who.clone(), "missing".into(), String::new()], 1));
    table_or_empty_note(caption, &["custodian", "signature", "time"], signed.chain(missing), "")
}

fn render_no_resharing() -> Markup {
    html! { p { "No new shares are waiting." } (command_list(&[("Issue new shares", "claviger operator rekey --help".into())])) }
}

async fn resharing_section(client: &Client) -> Result<Markup, Failure> {
    let resharing = match client.resharing().await {
        Err(Error::Refused { reason, .. }) if reason == "no_ceremony" => {
            // A node also answers `no_ceremony` if the caller has no role. List the slots to detect that case: this call fails with a
            // permission error for such a caller.
            client.slots().await?;
            return Ok(render_no_resharing());
        }
        answer => answer?.resharing.unwrap_or_default(),
    };

    Ok(html! {
        p { "Keep your old share: only the old ones open the cluster until every new share is proven." }
        (signers_table("Holders who must prove their new share", &resharing.proven, &resharing.unproven))
        (signers_table(&format!("Present holders, of whom {} must agree", resharing.threshold), &resharing.agreed, &resharing.missing))
        (command_list(&[("Prove and agree", "claviger custodian accept --help".into())]))
    })
}

/// Renders the recoveries in progress. Asks each node, because a recovery is known only to the node that would continue alone.
async fn recovery_section(nodes: &[Client]) -> Markup {
    let mut results = Vec::new();
    for node in nodes {
        results.extend(node.ask_each(OTHERS_WAIT, |node| async move { node.recovery().await }).await);
    }

    let found: Vec<_> =
        results.into_iter().filter_map(|(address, result)| Some((address, result.ok()?.recovery?))).collect();
    html! {
        @if found.is_empty() { p { "No node that answers asks for a recovery." } }
        @for (address, recovery) in found {
            (signers_table(&format!("The node at {address} needs {} signatures", recovery.threshold), &recovery.signed, &recovery.missing))
            (command_list(&[("Before you sign", "claviger custodian consent --help".into())]))
        }
    }
}

async fn history_section(client: &Client) -> Result<Markup, Failure> {
    let all = transcripts::fetch_unverified(client).await?;
    let verified = all
        .verify_and_list_custodian_actions(&compute_lineage(&all.signed_genesis.genesis))
        .map_err(|error| Failure::new(error.to_string()))?;

    let rows = verified.actions.iter().rev().map(|done| {
        text_cells([format_time_to_the_second(done.time), describe_action(&done.action), join_names(&done.by)])
    });
    Ok(html! {
        @if !verified.unproven.is_empty() { p.alert { "Ceremonies whose signatures are not valid are left out: " (verified.unproven.len()) } }
        (table_or_empty_note("What custodians have signed, newest first", &["time", "what", "who"], rows, "Nothing was signed yet."))
        (command_list(&[("Keep the signatures", "claviger operator transcript save --out FILE".into())]))
    })
}
