//! The custodians: who holds a share, what they are asked to sign, and what they have done.

use super::layout::{cells, commands, section, table};
use crate::display::{second, to_the_second};
use crate::failure::Failure;
use crate::status::OTHERS_WAIT;
use crate::transcripts::{self, deed_words, named};
use claviger_client::{Client, Error, v1};
use claviger_core::config_chain::lineage_of;
use maud::{Markup, html};

pub async fn page(client: &Client) -> Markup {
    html! {
        p { "The page " a href="./" { "Cluster" } " shows the ceremony that opens sealed nodes." }
        (section(Some("Shares"), shares(client).await))
        (section(Some("New shares"), resharing(client).await))
        (section(Some("Recovery"), Ok(recovery(client).await)))
        (section(Some("History"), history(client).await))
    }
}

async fn shares(client: &Client) -> Result<Markup, Failure> {
    if client.seal_status().await?.shares == 0 {
        return Ok(html! { p { "This cluster has no custodians." } });
    }
    let answer = client.shares().await?;
    let row = |share: &v1::Share| {
        let proven = share.proven_time.map_or("never".to_owned(), |time| second(Some(&time)));
        let counts = if share.barred { "no: its holder has lost the role" } else { "yes" };
        cells([share.holder.clone(), share.index.to_string(), proven, counts.to_owned()])
    };
    let caption = format!("Any {} of these open the cluster", answer.threshold);
    Ok(html! {
        (table(&caption, &["custodian", "share", "last proven", "counts"], answer.shares.iter().map(row), ""))
        (commands(&[("Prove yours", "claviger custodian rehearse SHARE_FILE --identity FILE".into())]))
    })
}

fn signers(caption: &str, signed: &[v1::Signer], missing: &[String]) -> Markup {
    let signed = signed.iter().map(|one| cells([one.identity.clone(), "signed".into(), second(one.time.as_ref())]));
    let missing = missing.iter().map(|who| cells([who.clone(), "missing".into(), String::new()]));
    table(caption, &["custodian", "signature", "time"], signed.chain(missing), "")
}

async fn resharing(client: &Client) -> Result<Markup, Failure> {
    let resharing = match client.resharing().await {
        Err(Error::Refused { reason, .. }) if reason == "no_ceremony" => {
            // A node also answers `no_ceremony` to callers without a role. This call gives them a permission error
            // instead.
            client.slots().await?;
            return Ok(
                html! { p { "No new shares are on their way." } (commands(&[("Deal some", "claviger operator rekey --help".into())])) },
            );
        }
        answer => answer?.resharing.unwrap_or_default(),
    };
    Ok(html! {
        p { "Keep your old share: only the old ones open the cluster until every new share is proven." }
        (signers("Holders who must prove their new share", &resharing.proven, &resharing.unproven))
        (signers(&format!("Present holders, of whom {} must agree", resharing.threshold), &resharing.agreed, &resharing.missing))
        (commands(&[("Prove and agree", "claviger custodian accept --help".into())]))
    })
}

/// Only the node that would go on alone knows of a recovery.
async fn recovery(client: &Client) -> Markup {
    let asked = client.ask_each(OTHERS_WAIT, |node| async move { node.recovery().await }).await;
    let found: Vec<_> = asked.into_iter().filter_map(|(address, said)| Some((address, said.ok()?.recovery?))).collect();
    html! {
        @if found.is_empty() { p { "No node that answers asks for a recovery." } }
        @for (address, recovery) in found {
            (signers(&format!("The node at {address} needs {} signatures", recovery.threshold), &recovery.signed, &recovery.missing))
            (commands(&[("Before you sign", "claviger custodian consent --help".into())]))
        }
    }
}

async fn history(client: &Client) -> Result<Markup, Failure> {
    let all = transcripts::asked(client).await?;
    let verified = all.verify(&lineage_of(&all.founding.genesis)).map_err(|why| Failure::new(why.to_string()))?;
    let rows = verified
        .deeds
        .iter()
        .rev()
        .map(|done| cells([to_the_second(done.time), deed_words(&done.deed), named(&done.by)]));
    Ok(html! {
        @if !verified.unproven.is_empty() { p.alert { "Ceremonies whose signatures are not valid are left out: " (verified.unproven.len()) } }
        (table("What custodians have signed, newest first", &["time", "what", "who"], rows, "Nothing was signed yet."))
        (commands(&[("Keep the signatures", "claviger operator transcript save --out FILE".into())]))
    })
}
