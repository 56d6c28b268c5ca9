//! Offers a share to a ceremony, after the cluster's signed genesis has proven that the ceremony is its own.

use crate::clock::now;
use crate::custodian::is_held;
use crate::custody::{self, Opened, Private};
use crate::display::{ceremony_json, ceremony_text};
use crate::failure::Failure;
use crate::known_clusters::{KnownCluster, Trust};
use crate::output::{Out, Report, warn};
use crate::proof::VerifiedCluster;
use crate::random;
use crate::settings::Settings;
use crate::status::{self, Status};
use claviger_client::{Client, Error, v1};
use claviger_core::codec::Canonical;
use claviger_core::custody::ceremony::{CeremonyKey, Distrust, Presence, SignedCeremonyKey};
use claviger_core::custody::key_transport::seal_share;
use claviger_core::custody::recovery_grant::SignedRecoveryGrant;
use claviger_core::drbg::Drbg;
use claviger_core::member_list::CustodianKeys;
use claviger_core::name::{CeremonyId, Identity, Lineage, Signature};
use claviger_core::time::UnixMs;
use serde_json::json;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// With `--stay`: pause between two checks whether the share is needed again.
const STAY_EVERY: Duration = Duration::from_secs(2);
/// How often to check whether the shares of others have opened the cluster, once every [`POLL_INTERVAL`].
const OPENS_WITHIN: u32 = 8;

/// A ceremony whose key is proven to be the cluster's own.
pub struct Trusted {
    /// Shares are encrypted to this key.
    pub key: CeremonyKey,
    /// The ceremony's progress, as the server says.
    pub ceremony: v1::Ceremony,
    /// The generation that begins when the host is opened, if custodians let it continue alone.
    pub begins: Option<u64>,
    /// True if the host only rehearses a restore.
    pub rehearsal: bool,
    /// The custodians to whom the first shares were dealt, in order of index.
    pub founders: Vec<CustodianKeys>,
    pub stand: KnownCluster,
}

/// Verifies a server's ceremony with the lineage in the share file.
pub fn trusted(begun: v1::BeginUnsealResponse, lineage: Option<&Lineage>, now: UnixMs) -> Result<Trusted, Failure> {
    let unread = |_| Failure::new("this release of claviger cannot read the ceremony that the node sent");
    let key = CeremonyKey::from_bytes(&begun.statement).map_err(unread)?;
    let signature = Signature::from_bytes(&begun.signature).map_err(unread)?;
    let signed = SignedCeremonyKey { key, signature };
    let lineage = lineage.copied().unwrap_or(signed.key.lineage);
    let mandate = match begun.mandate.is_empty() {
        true => None,
        false => Some(SignedRecoveryGrant::from_bytes(&begun.mandate).map_err(unread)?),
    };
    let proven = VerifiedCluster::read(begun.proof.as_ref()).and_then(|proven| Some((proven.stand()?, proven.chain)));
    let (stand, chain) = proven.ok_or_else(|| {
        Failure::new("your share was not sent: the node sent no valid proof of its cluster's state")
            .next("ask the operators which node they opened the ceremony on")
    })?;
    let begins = signed.trusted(&chain, mandate.as_ref(), &lineage, now).map_err(|why| {
        let told = Failure::new(format!("your share was not sent: {why}"))
            .next("check --addr, this machine's clock, and ask the operators which node they opened the ceremony on");
        // The host ends the ceremony moments later, by its own clock. Then another attempt can succeed.
        Failure { passes: why == Distrust::Expired, ..told }
    })?;
    let lets_rehearse = |signed: &SignedRecoveryGrant| begins.is_some() && signed.mandate.is_rehearsal();
    let rehearsal = chain.is_rehearsal() || mandate.as_ref().is_some_and(lets_rehearse);
    let ceremony = begun.ceremony.unwrap_or_default();
    if ceremony.id[..] != signed.key.id().0 {
        return Err(Failure::new(
            "your share was not sent: the node's key belongs to another ceremony than the one that it shows",
        ));
    }
    // The host has signed these four fields. The others are not verified.
    let ceremony = v1::Ceremony {
        host: signed.key.host.0,
        opener: signed.key.opener.to_string(),
        open_time: Some(stamp(signed.key.opened)),
        expire_time: Some(stamp(signed.key.expires)),
        ..ceremony
    };
    let founders = chain.signed_genesis().map(|founding| founding.genesis.custodians.clone()).unwrap_or_default();
    Ok(Trusted { key: signed.key, ceremony, begins, rehearsal, founders, stand: stand.of_rehearsal(rehearsal) })
}

fn stamp(at: UnixMs) -> prost_types::Timestamp {
    let seconds = i64::try_from(at.0 / 1_000).unwrap_or(i64::MAX);
    prost_types::Timestamp { seconds, nanos: i32::try_from(at.0 % 1_000 * 1_000_000).unwrap_or(0) }
}

/// Opens the share file, begins or finds the ceremony, and offers the share to it.
pub async fn offer(
    (share, identity): (&Path, &Path),
    (wanted, stays): (Option<CeremonyId>, bool),
    trust: Trust,
    settings: &Settings,
    out: &Out,
) -> Result<Report, Failure> {
    let private = custody::read_private(identity)?;
    let opened = custody::open_share(share, &private)?;
    let client = settings.client()?;
    let bearer = bearer(&client, &opened)?;
    let (file, context) = (&opened.file, &opened.file.context);
    out.progress(&format!(
        "share {} of {} of cluster {}: the file is good",
        file.index,
        context.count(),
        file.cluster
    ))?;
    if let Some(report) = status::nothing_to_open(&client).await {
        return Ok(report);
    }
    let other = match status::held(&client).await {
        Ok(held) => is_held(share, &opened, held).err(),
        Err(why) if stays && why.passes => None,
        Err(why) => return Err(why),
    };
    // Only one node says so, and another one may know better: offer the share anyway.
    if let Some(Failure { message, next, .. }) = &other {
        warn(&format!("{message}. It is offered anyway. Next: {}", next.as_deref().unwrap_or_default()));
    }
    let (met, memory) = (Cell::new(None), (identity, trust));
    let custodian = Custodian { private, opened, counts: other.is_none(), bearer, wanted, stays, memory, met };
    if stays { until_open(&client, &custodian, out).await } else { brought(&client, &custodian, out).await }
}

/// Offers the share, and offers it again if its ceremony is gone, until a node is open that was not open before. Then
/// the command ends: a node that is sealed later was probably sealed on purpose.
async fn until_open(client: &Client, custodian: &Custodian<'_>, out: &Out) -> Result<Report, Failure> {
    let (mut before, mut said) = (None, String::new());
    loop {
        if let Some(report) = status::nothing_to_open(client).await {
            return Ok(report);
        }
        if let Ok(status) = Status::gather_own(client).await {
            let open = status.open_nodes();
            let before = before.get_or_insert_with(|| open.clone());
            if !open.is_subset(before) {
                let json = json!({ "ceremony": null, "opened": true, "opened_nodes": open });
                let sealed = status.sealed_nodes();
                let told = match sealed.is_empty() {
                    true => "the cluster is open: your share is not needed any more".to_owned(),
                    false => format!("the cluster is open. {}", still_sealed(&sealed)),
                };
                return Ok(Report::new(json, told));
            }
        }
        let news = match brought(client, custodian, out).await {
            Ok(report) if report.json["opened"] == true => return Ok(report),
            Ok(report) => format!("{}\nleave this running until the cluster is open", report.text),
            // `--stay` is for exactly this: a lost node, or an election. Try again.
            Err(why) if why.passes => format!("not offered yet: {}. Trying again", why.message),
            Err(why) => return Err(why),
        };
        if news != said {
            out.progress(&news)?;
            said = news;
        }
        tokio::time::sleep(STAY_EVERY).await;
    }
}

async fn brought(client: &Client, custodian: &Custodian<'_>, out: &Out) -> Result<Report, Failure> {
    match attempt(client, custodian, out).await? {
        Ok(report) => Ok(report),
        // The ceremony ended after it was found, so another one runs now: try once more.
        Err(_) => attempt(client, custodian, out).await?.map_err(|why| Failure { passes: true, ..why.into() }),
    }
}

struct Custodian<'a> {
    private: Private,
    opened: Opened,
    /// False if a node has said that this share does not open the cluster now.
    counts: bool,
    bearer: Identity,
    /// The ceremony that the user named; None for any.
    wanted: Option<CeremonyId>,
    /// True if this command offers the share again when it is needed (`--stay`).
    stays: bool,
    /// The private file, beside which the cluster's last state is saved, and whether an older state is accepted.
    memory: (&'a Path, Trust),
    /// The ceremony that had the share last.
    met: Cell<Option<Met>>,
}

/// A ceremony, with the generation and the seal epoch of the cluster that it opens.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Met {
    id: CeremonyId,
    generation: u64,
    seal_epoch: u64,
}

impl Custodian<'_> {
    /// True if a first share was dealt to other keys than its holder's. Holders of later shares checked that when they
    /// proved them.
    fn was_dealt_to_another(&self, founders: &[CustodianKeys]) -> bool {
        let Opened { file, share } = &self.opened;
        let dealt = founders.get(usize::from(share.index()).saturating_sub(1));
        file.context.epoch() == 1 && !custody::is_meant(dealt, &self.private)
    }
}

/// When the share is offered, this is only a warning: withholding the share no longer protects anything, and the
/// cluster may need it.
pub const READ_BEFORE: &str = "your share was first encrypted to another person's keys, so that person can have read \
                               it: tell the other custodians, and ask for new shares (`claviger operator rekey`), \
                               dealt to public files that you have all checked";

/// The identity in the certificate, which must be that of the share's holder.
pub fn bearer(client: &Client, opened: &Opened) -> Result<Identity, Failure> {
    let (holder, told) = (&opened.file.holder, client.identity());
    let bearer = told.parse().ok().filter(|bearer| bearer == holder);
    bearer.ok_or_else(|| {
        Failure::new(format!("the share belongs to {holder}, but your certificate names {told}"))
            .next("use the custodian's own certificate")
    })
}

/// One attempt. The inner error says that the ceremony is over.
async fn attempt(client: &Client, custodian: &Custodian<'_>, out: &Out) -> Result<Result<Report, Error>, Failure> {
    let Custodian { opened, memory: (identity, trust), .. } = custodian;
    if let Some(wanted) = custodian.wanted {
        // `begin_unseal` would begin a ceremony if none runs, so look for the named one first.
        let said = client.ceremony(wanted.to_bytes()).await.map_err(|why| unnamed(why, wanted))?;
        if said.ceremony.is_some_and(|ceremony| ceremony.complete) {
            let late =
                || Failure::new("your share was not sent: the shares of others were enough, but no node is open yet");
            let open = opened_by_others(client).await;
            return open.map(Ok).ok_or_else(|| late().next("ask the operator who leads the ceremony"));
        }
    }
    let found = trusted(client.begin_unseal().await?, Some(opened.file.context.lineage()), now())?;
    if let Some(wanted) = custodian.wanted.filter(|wanted| *wanted != found.key.id()) {
        // Do not show the number that runs: the custodian must hear it from the operator who leads the ceremony.
        let host = found.key.host;
        return Err(Failure::new(format!(
            "your share was not sent: you named ceremony {wanted}, but another one runs on node {host}"
        ))
        .next("have the operator who leads it read out the whole number again"));
    }
    let met = Met { id: found.key.id(), generation: found.key.generation, seal_epoch: found.key.seal_epoch };
    let before = custodian.met.get();
    if before.is_some_and(|before| Met { id: met.id, ..before } != met) {
        let why = "your share was not sent: the cluster was sealed, or has begun another generation, since this \
                   command started";
        return Err(Failure::new(why).next("ask the operators why, before anybody opens it again"));
    }
    // `--rolled-back` counts for the first ceremony only: the user has not seen the later ones.
    found.stand.compare(identity, if before.is_none() { *trust } else { Trust::default() }, found.begins)?;
    custodian.met.set(Some(met));
    if before.is_some_and(|before| before.id != met.id) {
        out.progress(
            "the node that had your share has stopped, or has ended its ceremony: this command offers your share again",
        )?;
    }
    if before != Some(met) {
        about(&found, custodian, out)?;
    }
    let there = |one: &v1::AcceptedShare| one.holder == custodian.bearer.to_string();
    // If this share does not count, offer it all the same: the node refuses it, and says why.
    if custodian.counts && found.ceremony.accepted.iter().any(there) {
        return Ok(Ok(report(&v1::OfferShareResponse { ceremony: Some(found.ceremony), ..Default::default() })));
    }
    match client.offer_share(sealed(&found.key, custodian)?).await {
        Ok(answer) if answer.opened => {
            let sealed = Status::gather_own(client).await.map(|status| status.sealed_nodes()).unwrap_or_default();
            let Report { json, text, exit } = report(&answer);
            let text = if sealed.is_empty() { text } else { format!("{text}\n{}", still_sealed(&sealed)) };
            Ok(Ok(Report { json, text, exit }))
        }
        Ok(answer) => Ok(Ok(report(&answer))),
        Err(Error::Refused { code, reason, message }) if reason == "no_ceremony" => {
            Ok(Err(Error::Refused { code, reason, message }))
        }
        Err(Error::Refused { code, reason, message }) if reason == "share_not_needed" => {
            Ok(opened_by_others(client).await.ok_or(Error::Refused { code, reason, message }))
        }
        Err(error) => Err(error.into()),
    }
}

fn unnamed(why: Error, wanted: CeremonyId) -> Failure {
    match &why {
        Error::Refused { reason, .. } if reason == "no_ceremony" => Failure::new(format!(
            "your share was not sent: there is no ceremony {wanted}"
        ))
        .next(
            "have the operator who leads it read out the whole number again, or begin another one: `claviger operator unseal`",
        ),
        _ => why.into(),
    }
}

/// Waits until a node is open, since others have offered enough shares. None if that takes too long: then their shares are spent.
async fn opened_by_others(client: &Client) -> Option<Report> {
    for _ in 0..OPENS_WITHIN {
        let open = Status::gather_own(client).await.map(|status| status.open_nodes()).unwrap_or_default();
        if !open.is_empty() {
            let json = json!({ "ceremony": null, "opened": true, "opened_nodes": open });
            return Some(Report::new(
                json,
                "the cluster is open: the shares of others were enough, and yours was not used",
            ));
        }
        tokio::time::sleep(STAY_EVERY).await;
    }
    None
}

/// Shows what a custodian should know before the share is sent.
fn about(found: &Trusted, custodian: &Custodian<'_>, out: &Out) -> Result<(), Failure> {
    let (id, host) = (found.key.id(), found.key.host);
    out.progress(&format!("ceremony {id} on node {host}: its key is this cluster's"))?;
    if custodian.was_dealt_to_another(&found.founders) {
        warn(READ_BEFORE);
    }
    match found.begins {
        _ if found.rehearsal => out.progress(&format!(
            "node {host} only rehearses a restore: it gets a copy of all keys, and the cluster goes on without it"
        )),
        None => Ok(()),
        Some(generation) => out.progress(&format!(
            "opening node {host} begins generation {generation} of the cluster with this node alone: all other nodes are retired for ever"
        )),
    }
}

/// The encrypted share, with the proof that its bearer has it.
fn sealed(key: &CeremonyKey, custodian: &Custodian<'_>) -> Result<v1::OfferShareRequest, Failure> {
    let Custodian { private, opened, bearer, .. } = custodian;
    let index = opened.share.index();
    let mut drbg = Drbg::grow(random::fresh());
    let sealed = seal_share(key, bearer, &opened.share, &mut drbg);
    let sealed = sealed.ok_or_else(|| Failure::new("your share was not sent: the ceremony's key is damaged"))?;
    // The host may pass a share on to another ceremony. Not if the custodian named this one, or will offer it again.
    let stays = custodian.wanted.is_some() || custodian.stays;
    let presence = Presence::sign(key, (index, bearer), stays, |word| private.sign(word));
    Ok(v1::OfferShareRequest {
        ceremony: key.id().to_bytes().into(),
        index: index.into(),
        sealed_share: sealed.into(),
        proof: opened.share.prove(&key.challenge(index, bearer)).to_bytes().into(),
        presence: presence.signature.to_bytes().into(),
        stays,
    })
}

/// Names the nodes that did not open with the others: one may have been sealed just before the first share came.
fn still_sealed(nodes: &BTreeSet<u64>) -> String {
    let nodes: Vec<String> = nodes.iter().map(u64::to_string).collect();
    format!(
        "These nodes are still sealed: {}. If `claviger operator status` still says so in a minute, they need shares again",
        nodes.join(", ")
    )
}

fn report(answer: &v1::OfferShareResponse) -> Report {
    let ceremony = answer.ceremony.clone().unwrap_or_default();
    let json =
        json!({ "ceremony": ceremony_json(&ceremony), "opened": answer.opened, "opened_nodes": answer.opened_nodes });
    let nodes: Vec<String> = answer.opened_nodes.iter().map(u64::to_string).collect();
    let state = match answer.opened {
        true => format!("open: nodes {}", nodes.join(", ")),
        false => format!(
            "still needed: the shares of any {} of {}\nIf node {} stops before the cluster opens, offer your share again. With --stay that happens by \
             itself",
            wanting(&ceremony),
            ceremony.missing.join(", "),
            ceremony.host
        ),
    };
    Report::new(json, format!("accepted\n{}\n{state}", ceremony_text(&ceremony)))
}

/// The number of shares that are still missing.
pub fn wanting(ceremony: &v1::Ceremony) -> usize {
    usize::try_from(ceremony.threshold).unwrap_or_default().saturating_sub(ceremony.accepted.len())
}

#[cfg(test)]
mod tests;
