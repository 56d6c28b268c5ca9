//! Offers a share to a ceremony, after verifying against the signed genesis that the ceremony belongs to this cluster.

use crate::clock::now;
use crate::commands::custody::cluster_proof::VerifiedCluster;
use crate::commands::custody::custodian_files::{self, CustodianFiles, CustodianPrivateKeys, DecryptedShare};
use crate::commands::custody::rollback_check::{ProvenClusterState, RollbackArgs};
use crate::commands::status::{self, CallerShareStatus, GatheredStatus};
use crate::display::{ceremony_json, ceremony_text, format_nodes};
use crate::failure::Failure;
use crate::files::file_error;
use crate::output::{CommandReport, Printer, warn};
use crate::random;
use crate::settings::CliSettings;
use claviger_client::{Client, Error, v1};
use claviger_core::cluster::config_chain::spoken_fingerprint;
use claviger_core::cluster::member_list::CustodianKeys;
use claviger_core::codec::Canonical;
use claviger_core::custody::ceremony::{CeremonyKey, PresenceProof, SignedCeremonyKey, UntrustedCeremony};
use claviger_core::custody::key_transport::seal_share_to_ceremony_key;
use claviger_core::custody::mandate::{Mandate, SignedMandate};
use claviger_core::drbg::Drbg;
use claviger_core::name::{CeremonyId, Digest, Identity, Lineage, Signature};
use claviger_core::time::UnixMs;
use serde_json::json;
use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// With `--stay`, how long to wait between checks of whether the share is needed again.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How many times to check whether other custodians' shares have opened the cluster. The checks are [`POLL_INTERVAL`] apart.
const OPEN_POLLS_MAX: u32 = 8;
const STAY_HINT: &str = "With --stay that happens by itself";

/// A ceremony whose key has been verified to belong to this cluster.
pub struct VerifiedCeremony {
    /// Shares are encrypted to this key.
    pub key: CeremonyKey,
    /// The ceremony's progress, as reported by the server.
    pub ceremony: v1::Ceremony,
    /// Set if the custodians have allowed the ceremony's host to continue alone. This is the generation that begins when the host is
    /// opened.
    pub next_generation: Option<u64>,
    /// The custodians' mandate for `next_generation`.
    pub mandate: Option<Mandate>,
    /// True if the ceremony's host is only rehearsing a restore.
    pub rehearsal: bool,
    /// The custodians who received the cluster's first shares, ordered by share index.
    pub founders: Vec<CustodianKeys>,
    pub cluster_state: ProvenClusterState,
}

/// Verifies that the ceremony in `response` belongs to the cluster with `lineage`, which comes from the share file.
pub fn verify_ceremony(
    response: v1::BeginUnsealResponse,
    lineage: Option<&Lineage>,
    now: UnixMs,
) -> Result<VerifiedCeremony, Failure> {
    let unread = |_| Failure::new("this release of claviger cannot read the ceremony that the node sent");
    let key = CeremonyKey::from_bytes(&response.statement).map_err(unread)?;
    let signature = Signature::from_bytes(&response.signature).map_err(unread)?;
    let signed = SignedCeremonyKey { key, signature };
    let lineage = lineage.copied().unwrap_or(signed.key.lineage);
    let mandate = if response.mandate.is_empty() {
        None
    } else {
        Some(SignedMandate::from_bytes(&response.mandate).map_err(unread)?)
    };

    let proven = VerifiedCluster::from_proof(response.proof.as_ref())
        .and_then(|proven| Some((proven.proven_state()?, proven.chain)));
    let (cluster_state, chain) = proven.ok_or_else(|| {
        Failure::new("your share was not sent: the node sent no valid proof of its cluster's state")
            .with_next_step("ask the operators on which node they started the ceremony")
    })?;

    let next_generation = signed.verify_against_chain(&chain, mandate.as_ref(), &lineage, now).map_err(|error| {
        let failure = Failure::new(format!("your share was not sent: {error}")).with_next_step(
            "check --addr and this machine's clock, and ask the operators on which node they started the ceremony",
        );
        // An expired ceremony is a transient error. The host will soon end the ceremony by its own clock, and a retry can then
        // succeed.
        Failure { is_transient: error == UntrustedCeremony::Expired, ..failure }
    })?;

    let lets_rehearse = |signed: &SignedMandate| next_generation.is_some() && signed.mandate.is_rehearsal();
    let rehearsal = chain.is_rehearsal() || mandate.as_ref().is_some_and(lets_rehearse);

    let ceremony = response.ceremony.unwrap_or_default();
    if ceremony.id[..] != signed.key.ceremony_id().0 {
        return Err(Failure::new(
            "your share was not sent: the key that the node sent belongs to another ceremony, not to the ceremony that the node reports",
        ));
    }

    // Take these four fields from the statement that the host has signed. The remaining fields of the ceremony are not verified.
    let ceremony = v1::Ceremony {
        host: signed.key.host.0,
        opener: signed.key.opener.to_string(),
        open_time: Some(to_timestamp(signed.key.opened)),
        expire_time: Some(to_timestamp(signed.key.expires)),
        ..ceremony
    };

    let founders = chain.signed_genesis().map(|founding| founding.genesis.custodians.clone()).unwrap_or_default();
    Ok(VerifiedCeremony {
        key: signed.key,
        ceremony,
        next_generation,
        mandate: mandate.filter(|_| next_generation.is_some()).map(|signed| signed.mandate),
        rehearsal,
        founders,
        cluster_state: cluster_state.with_rehearsal(rehearsal),
    })
}

fn to_timestamp(at: UnixMs) -> prost_types::Timestamp {
    let seconds = i64::try_from(at.0 / 1_000).unwrap_or(i64::MAX);
    prost_types::Timestamp { seconds, nanos: i32::try_from(at.0 % 1_000 * 1_000_000).unwrap_or(0) }
}

#[derive(Clone, Copy, Default)]
pub struct OfferOptions {
    /// The ceremony that the user named. If this is None, the share may be offered to any ceremony.
    pub ceremony: Option<CeremonyId>,
    /// Offer the share only to a node that continues under this mandate.
    pub mandate: Option<Digest>,
    /// True with `--stay`: the command keeps running, and offers the share again whenever it is needed.
    pub stays: bool,
    pub trust: RollbackArgs,
}

/// Opens the share file, begins or finds the ceremony, and offers the share to it.
pub async fn offer_share(
    files: &CustodianFiles,
    options: OfferOptions,
    settings: &CliSettings,
    out: &Printer,
) -> Result<CommandReport, Failure> {
    let private = custodian_files::read_private_key_file(&files.private)?;
    let opened = custodian_files::decrypt_and_verify_share_file(&files.share, &private)?;
    offer_decrypted_share(&settings.new_client()?, files, private, opened, options, out).await
}

pub async fn offer_decrypted_share(
    client: &Client,
    files: &CustodianFiles,
    private: CustodianPrivateKeys,
    opened: DecryptedShare,
    options: OfferOptions,
    out: &Printer,
) -> Result<CommandReport, Failure> {
    let bearer = check_caller_is_holder(client, &opened)?;
    let file = &opened.file;
    let share_count = file.context.share_count();
    out.print_progress(&format!(
        "share {} of {share_count} of cluster {}: the file is good",
        file.index, file.cluster
    ))?;

    if let Some(report) = status::report_if_all_open(client).await {
        return Ok(report);
    }

    let mismatch = match status::fetch_caller_share_status(client).await {
        Ok(held) => check_share_is_current(&files.share, &opened, held).err(),
        Err(error) if options.stays && error.is_transient => None,
        Err(error) => return Err(error),
    };
    // Only one node has reported the mismatch, and that node may be wrong. Offer the share anyway.
    if let Some(Failure { message, next, .. }) = &mismatch {
        warn(&format!("{message}. It is offered anyway. Next: {}", next.as_deref().unwrap_or_default()));
    }

    let offer = PendingShareOffer {
        private,
        opened,
        is_current: mismatch.is_none(),
        bearer,
        options,
        private_file: &files.private,
        last_ceremony: Cell::new(None),
        open_before: OnceCell::new(),
    };
    if options.stays {
        offer_until_open(client, &offer, out).await
    } else {
        offer_with_one_retry(client, &offer, out).await
    }
}

/// Offers the share, and offers it again whenever the ceremony disappears. Stops as soon as a previously sealed node is open. It must not
/// continue after that, because a node that becomes sealed later was probably sealed on purpose by an operator.
async fn offer_until_open(
    client: &Client,
    offer: &PendingShareOffer<'_>,
    out: &Printer,
) -> Result<CommandReport, Failure> {
    let mut last_progress = String::new();
    let mut opening_polls = 0;
    loop {
        // Do not ask for a ceremony while the last one is still opening the nodes: the request would start a new ceremony.
        let is_opening = offer.is_last_ceremony_complete(client).await;
        if let Some(report) = offer.report_if_opened(client).await {
            return Ok(report);
        }
        opening_polls = if is_opening { opening_polls + 1 } else { 0 };
        if (1..=OPEN_POLLS_MAX).contains(&opening_polls) {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }

        let news = match offer_with_one_retry(client, offer, out).await {
            Ok(report) if report.json["opened"] == true => return Ok(report),
            Ok(report) => {
                let text = report.text.lines().filter(|line| !line.ends_with(STAY_HINT));
                format!("{}\nleave this running until the cluster is open", Vec::from_iter(text).join("\n"))
            }
            // Retry: `--stay` exists to survive transient errors such as a lost node or an election.
            Err(error) if error.is_transient => format!("not offered yet: {}. Trying again", error.message),
            Err(error) => return Err(error),
        };
        if news != last_progress {
            out.print_progress(&news)?;
            last_progress = news;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn offer_with_one_retry(
    client: &Client,
    offer: &PendingShareOffer<'_>,
    out: &Printer,
) -> Result<CommandReport, Failure> {
    match try_offer(client, offer, out).await? {
        Ok(report) => Ok(report),
        // The ceremony ended after we found it, and a new one has replaced it. Try once more.
        Err(_) => try_offer(client, offer, out).await?.map_err(|error| Failure { is_transient: true, ..error.into() }),
    }
}

struct PendingShareOffer<'a> {
    private: CustodianPrivateKeys,
    opened: DecryptedShare,
    /// False if a node has reported that this share is not one of the cluster's current shares.
    is_current: bool,
    bearer: Identity,
    options: OfferOptions,
    /// The cluster's last known state is saved next to this file.
    private_file: &'a Path,
    /// The ceremony to which the share was last offered.
    last_ceremony: Cell<Option<CeremonyIdentity>>,
    open_before: OnceCell<BTreeSet<u64>>,
}

/// A ceremony, with the generation and the seal epoch of the cluster that it opens.
#[derive(Clone, Copy, PartialEq, Eq)]
struct CeremonyIdentity {
    id: CeremonyId,
    generation: u64,
    seal_epoch: u64,
}

impl PendingShareOffer<'_> {
    async fn is_last_ceremony_complete(&self, client: &Client) -> bool {
        let Some(last) = self.last_ceremony.get() else { return false };
        let answer = client.ceremony(last.id.to_bytes()).await;
        answer.is_ok_and(|answer| answer.ceremony.is_some_and(|ceremony| ceremony.complete))
    }

    /// Returns a report if all nodes are open, or if a node has opened since this method was first called.
    async fn report_if_opened(&self, client: &Client) -> Option<CommandReport> {
        if let Some(report) = status::report_if_all_open(client).await {
            return Some(report);
        }

        let status = GatheredStatus::gather_seal_statuses(client).await.ok()?;
        let open = status.open_nodes();
        // With a mandate, the survivor was sealed a moment ago, so any open node counts as newly opened.
        let before = self
            .open_before
            .get_or_init(|| if self.options.mandate.is_some() { BTreeSet::new() } else { open.clone() });
        if open.is_subset(before) {
            return None;
        }

        let sealed = status.sealed_nodes();
        let text = if sealed.is_empty() {
            "the cluster is open: your share is not needed any more".to_owned()
        } else {
            format!("the cluster is open. {}", still_sealed_text(&sealed))
        };
        Some(CommandReport::new(json!({ "ceremony": null, "opened": true, "opened_nodes": open }), text))
    }

    /// Returns true if this is an initial share (epoch 1) that was dealt to keys other than its holder's. Shares of later epochs need
    /// no check here, because each holder checked the keys when accepting the new share.
    fn was_dealt_to_other_keys(&self, founders: &[CustodianKeys]) -> bool {
        let DecryptedShare { file, share } = &self.opened;
        let dealt = founders.get(usize::from(share.index()).saturating_sub(1));
        file.context.epoch() == 1 && !custodian_files::is_dealt_to(dealt, &self.private)
    }
}

/// The warning for a share that another person may have read. It does not stop an offer: withholding an exposed share protects
/// nothing, and the cluster may need the share.
pub const SHARE_EXPOSED_WARNING: &str = "your share was first encrypted to another person's keys, so that person may have read \
                               it: tell the other custodians, and ask for new shares (`claviger operator rekey`), \
                               using public files that all custodians have checked";

/// Returns the identity in the caller's certificate. Fails if the caller is not the share's holder.
pub fn check_caller_is_holder(client: &Client, opened: &DecryptedShare) -> Result<Identity, Failure> {
    let holder = &opened.file.holder;
    let caller = client.identity();
    let bearer = caller.parse().ok().filter(|bearer| bearer == holder);
    bearer.ok_or_else(|| {
        Failure::new(format!("the share belongs to {holder}, but your certificate names {caller}"))
            .with_next_step("use the custodian's own certificate")
    })
}

/// Fails if the share is not one of the cluster's current shares.
pub fn check_share_is_current(
    path: &Path,
    opened: &DecryptedShare,
    CallerShareStatus { lineage, epoch, share: held }: CallerShareStatus,
) -> Result<(), Failure> {
    let file = &opened.file;
    if lineage.is_some_and(|cluster_lineage| cluster_lineage != *file.context.lineage()) {
        let theirs = spoken_fingerprint(file.context.lineage());
        return Err(file_error(
            path,
            format!(
                "is a share of cluster {} ({theirs}), but the nodes that were asked belong to another cluster",
                file.cluster
            ),
        )
        .with_next_step("keep the share, and set --addr to the nodes of the share's cluster"));
    }

    if epoch == 0 {
        return Err(file_error(
            path,
            "cannot be compared with its cluster, because the nodes that were asked are not initialized",
        )
        .with_next_step("keep it, and check --addr"));
    }

    if file.context.epoch() > epoch {
        return Err(file_error(
            path,
            format!(
                "does not open the cluster now: it is a new share, of epoch {}, and only shares of epoch {epoch} are in force",
                file.context.epoch()
            ),
        )
        .with_next_step(
            "offer your old share, and keep both. `claviger custodian accept` proves the new share, or tells you if it was \
             discarded. The new share opens the cluster once every holder has proven theirs",
        ));
    }

    let held = held.ok_or_else(|| {
        file_error(path, format!("cannot open the cluster: {} does not currently hold a share", file.holder))
            .with_next_step("ask the administrators; keep the file until they have answered")
    })?;
    if held.checksum[..] == file.checksum.0 {
        return Ok(());
    }

    let theirs = hex::encode(&held.checksum);
    Err(file_error(
        path,
        format!("can no longer open the cluster: your current share has epoch {epoch}, checksum {theirs}"),
    )
    .with_next_step(
        "find the file with that checksum (`claviger custodian show FILE`), and do not destroy any other share file before you \
         have it",
    ))
}

/// Makes one attempt to offer the share. The inner error means that the ceremony has ended.
async fn try_offer(
    client: &Client,
    offer: &PendingShareOffer<'_>,
    out: &Printer,
) -> Result<Result<CommandReport, Error>, Failure> {
    let PendingShareOffer { opened, private_file, options, .. } = offer;

    if let Some(wanted) = options.ceremony {
        // Look up the named ceremony first, because `begin_unseal` would start a new ceremony if none is running.
        let response =
            client.ceremony(wanted.to_bytes()).await.map_err(|error| ceremony_lookup_failure(error, wanted))?;
        if response.ceremony.is_some_and(|ceremony| ceremony.complete) {
            let Some(report) = wait_until_opened_by_others(client).await else {
                let message =
                    "your share was not sent: other custodians have offered enough shares, but no node is open yet";
                return Err(Failure::new(message).with_next_step("ask the operator who leads the ceremony"));
            };
            return Ok(Ok(report));
        }
    }

    let verified = verify_ceremony(begin_ceremony(client).await?, Some(opened.file.context.lineage()), now())?;
    if options.mandate.is_some() && options.mandate != verified.mandate.as_ref().map(Mandate::digest) {
        if let Some(report) = wait_until_opened_by_others(client).await {
            return Ok(Ok(report));
        }
        return Err(Failure::new(
            "your share was not sent: the node has started without the mandate that you have signed",
        )
        .with_next_step("ask the operator whether a mandate is still needed"));
    }

    if let Some(wanted) = options.ceremony.filter(|wanted| *wanted != verified.key.ceremony_id()) {
        // Do not show the number of the running ceremony: the custodian must get it from the operator who leads the ceremony.
        let host = verified.key.host;
        return Err(Failure::new(format!(
            "your share was not sent: you named ceremony {wanted}, but another one runs on node {host}"
        ))
        .with_next_step("ask the operator who leads the ceremony to read out the whole number again"));
    }

    let current = CeremonyIdentity {
        id: verified.key.ceremony_id(),
        generation: verified.key.generation,
        seal_epoch: verified.key.seal_epoch,
    };
    let before = offer.last_ceremony.get();
    let is_another_ceremony = before.is_some_and(|before| before.id != current.id);
    if options.stays
        && is_another_ceremony
        && let Some(report) = offer.report_if_opened(client).await
    {
        return Ok(Ok(report));
    }
    if before.is_some_and(|before| before.generation != current.generation || before.seal_epoch != current.seal_epoch) {
        let message = "your share was not sent: the cluster was sealed, or has begun another generation, since this \
                   command started";
        return Err(Failure::new(message)
            .with_next_step("ask the operators for the reason, and do not open the cluster until you know it"));
    }

    // Apply `--rolled-back` only to the first ceremony. The user gave the option without having seen any later ceremony.
    let trust = if before.is_none() { options.trust } else { RollbackArgs::default() };
    verified.cluster_state.check_rollback_and_save(private_file, trust, verified.next_generation)?;
    offer.last_ceremony.set(Some(current));

    if is_another_ceremony {
        out.print_progress(
            "the node that had your share has stopped, or has ended its ceremony: this command offers your share again",
        )?;
    }
    if before != Some(current) {
        print_ceremony_notes(&verified, offer, out)?;
    }

    let is_own = |one: &v1::AcceptedShare| one.holder == offer.bearer.to_string();
    // If this share is not current, offer it anyway: the node refuses it and gives the reason.
    if offer.is_current && verified.ceremony.accepted.iter().any(is_own) {
        return Ok(Ok(offer_report(&v1::OfferShareResponse {
            ceremony: Some(verified.ceremony),
            ..Default::default()
        })));
    }

    match client.offer_share(build_offer_request(&verified.key, offer)?).await {
        Ok(answer) if answer.opened => {
            let sealed = GatheredStatus::gather_seal_statuses(client)
                .await
                .map(|status| status.sealed_nodes())
                .unwrap_or_default();
            let CommandReport { json, text, exit } = offer_report(&answer);
            let text = if sealed.is_empty() { text } else { format!("{text}\n{}", still_sealed_text(&sealed)) };
            Ok(Ok(CommandReport { json, text, exit }))
        }
        Ok(answer) => Ok(Ok(offer_report(&answer))),
        Err(Error::Refused { code, reason, message }) if reason == "no_ceremony" => {
            Ok(Err(Error::Refused { code, reason, message }))
        }
        Err(Error::Refused { code, reason, message }) if reason == "share_not_needed" => {
            Ok(wait_until_opened_by_others(client).await.ok_or(Error::Refused { code, reason, message }))
        }
        Err(error) => Err(error.into()),
    }
}

/// Begins a ceremony, or finds the running one. Prefers a restarted node as the host, because a ceremony on such a node does not open
/// the nodes that an operator has sealed.
pub async fn begin_ceremony(client: &Client) -> Result<v1::BeginUnsealResponse, Error> {
    let nodes = client.each();
    if nodes.len() > 1 {
        let statuses =
            Vec::from_iter(status::fetch_each_seal_status(client).await.into_iter().map(|(_, seal)| seal.ok()));
        let has_restarted = |seal: &v1::GetSealStatusResponse| {
            seal.state() == v1::SealState::Sealed && !seal.witness && !seal.sealed_by_operator
        };
        let restarted = nodes.iter().zip(&statuses).find(|(_, seal)| seal.as_ref().is_some_and(has_restarted));

        let is_any_sealed_by_operator = statuses.iter().flatten().any(|seal| seal.sealed_by_operator);
        if is_any_sealed_by_operator && let Some(((_, host), _)) = restarted {
            return host.begin_unseal().await;
        }
    }
    client.begin_unseal().await
}

fn ceremony_lookup_failure(error: Error, wanted: CeremonyId) -> Failure {
    match &error {
        Error::Refused { reason, .. } if reason == "no_ceremony" => Failure::new(format!(
            "your share was not sent: there is no ceremony {wanted}"
        ))
        .with_next_step(
            "ask the operator who leads the ceremony to read out the whole number again, or begin a new ceremony: `claviger operator unseal`",
        ),
        _ => error.into(),
    }
}

/// Waits for a node to open after other custodians have offered enough shares. Returns None on timeout, which means that their shares
/// were consumed without opening a node.
async fn wait_until_opened_by_others(client: &Client) -> Option<CommandReport> {
    for _ in 0..OPEN_POLLS_MAX {
        let open =
            GatheredStatus::gather_seal_statuses(client).await.map(|status| status.open_nodes()).unwrap_or_default();
        if !open.is_empty() {
            let json = json!({ "ceremony": null, "opened": true, "opened_nodes": open });
            return Some(CommandReport::new(
                json,
                "the cluster is open: the shares of others were enough, and yours was not used",
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    None
}

/// Shows what a custodian should know before the share is sent.
fn print_ceremony_notes(
    verified: &VerifiedCeremony,
    offer: &PendingShareOffer<'_>,
    out: &Printer,
) -> Result<(), Failure> {
    let id = verified.key.ceremony_id();
    let host = verified.key.host;
    out.print_progress(&format!("ceremony {id} on node {host}: its key is this cluster's"))?;
    if offer.was_dealt_to_other_keys(&verified.founders) {
        warn(SHARE_EXPOSED_WARNING);
    }

    match &verified.mandate {
        _ if verified.rehearsal => out.print_progress(&format!(
            "node {host} only rehearses a restore: it gets a copy of all keys, and the cluster goes on without it"
        )),
        None => Ok(()),
        Some(mandate) => out.print_progress(&describe_next_generation(mandate)),
    }
}

fn describe_next_generation(mandate: &Mandate) -> String {
    let stay = Vec::from_iter(mandate.stay.iter().map(|node| node.0));
    let members = match &stay[..] {
        [] => "with this node alone: all other nodes are retired permanently".to_owned(),
        stay => {
            format!("together with {}: only the nodes that the mandate removes are retired", format_nodes(stay.iter()))
        }
    };
    format!("opening node {} begins generation {} of the cluster {members}", mandate.survivor.node, mandate.generation)
}

/// Builds a request with the encrypted share and the proof that the caller holds it.
fn build_offer_request(key: &CeremonyKey, offer: &PendingShareOffer<'_>) -> Result<v1::OfferShareRequest, Failure> {
    let PendingShareOffer { private, opened, bearer, .. } = offer;
    let index = opened.share.index();
    let mut drbg = Drbg::from_seed(random::fresh_random_bytes());
    let sealed = seal_share_to_ceremony_key(key, bearer, &opened.share, &mut drbg);
    let sealed = sealed.ok_or_else(|| Failure::new("your share was not sent: the ceremony's key is damaged"))?;

    // The host may forward a share to another ceremony. Forbid forwarding if the custodian named this specific ceremony, or if this
    // command will offer the share again by itself.
    let stays = offer.options.ceremony.is_some() || offer.options.stays;
    let presence = PresenceProof::sign(key, (index, bearer), stays, |message| private.sign(message));
    Ok(v1::OfferShareRequest {
        ceremony: key.ceremony_id().to_bytes().into(),
        index: index.into(),
        sealed_share: sealed.into(),
        proof: opened.share.sign_challenge(&key.possession_challenge(index, bearer)).to_bytes().into(),
        presence: presence.signature.to_bytes().into(),
        stays,
    })
}

/// Names the nodes that are still sealed. Such a node may have been sealed just before the first share arrived.
fn still_sealed_text(nodes: &BTreeSet<u64>) -> String {
    let nodes: Vec<String> = nodes.iter().map(u64::to_string).collect();
    format!(
        "These nodes are still sealed: {}. If `claviger operator status` still says so in a minute, they need shares again",
        nodes.join(", ")
    )
}

fn offer_report(answer: &v1::OfferShareResponse) -> CommandReport {
    let ceremony = answer.ceremony.clone().unwrap_or_default();
    let json =
        json!({ "ceremony": ceremony_json(&ceremony), "opened": answer.opened, "opened_nodes": answer.opened_nodes });

    let state = if answer.opened {
        let nodes: Vec<String> = answer.opened_nodes.iter().map(u64::to_string).collect();
        format!("open: nodes {}", nodes.join(", "))
    } else {
        format!(
            "still needed: the shares of any {} of {}\nIf node {} stops before the cluster opens, offer your share again. {STAY_HINT}",
            missing_share_count(&ceremony),
            ceremony.missing.join(", "),
            ceremony.host
        )
    };
    CommandReport::new(json, format!("accepted\n{}\n{state}", ceremony_text(&ceremony)))
}

/// Returns the number of shares that the ceremony still needs.
pub fn missing_share_count(ceremony: &v1::Ceremony) -> usize {
    usize::try_from(ceremony.threshold).unwrap_or_default().saturating_sub(ceremony.accepted.len())
}

#[cfg(test)]
mod tests;
