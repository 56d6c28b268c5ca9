//! `claviger operator recover` and `claviger custodian consent`: let a cluster that has lost its majority continue. The custodians
//! must allow this by signing a mandate.

mod restart;
mod survivor;

use crate::clock;
use crate::commands::custody::cluster_proof::VerifiedCluster;
use crate::commands::custody::custodian_files::{self, CustodianFiles, DecryptedShare};
use crate::commands::custody::offer_share::{OfferOptions, check_caller_is_holder, offer_decrypted_share};
use crate::confirm::{confirm_only_if_interactive, is_interactive};
use crate::display::{format_expiry, format_nodes, format_timestamp, matches_typed_digest, signers_json, signers_text};
use crate::failure::Failure;
use crate::output::{CommandReport, Printer, warn};
use crate::revocation;
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::{Error, v1};
use claviger_core::cluster::config_chain::{ConfigChain, spoken_fingerprint};
use claviger_core::cluster::member_list::MemberRole;
use claviger_core::codec::Canonical;
use claviger_core::crypto::sha256;
use claviger_core::custody::mandate::{Mandate, RecoverySource};
use claviger_core::name::{Lineage, NodeId};
use claviger_core::snapshot::SnapshotHeader;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use survivor::Survivor;

pub const EXAMPLES: &str = "\
Use this command when a majority of the voters is permanently lost, such as with a whole region. One node, the survivor, \
asks the custodians for a mandate to continue the cluster with the data that it has. Changes that it never received are \
lost. The lost nodes leave the cluster permanently, and shut down if they come back.

With several addresses, the command proposes the node with the longest log, and all other nodes that respond stay as \
learners. To choose yourself, name the survivor in --addr, and the nodes that stay with --with. The command refuses to \
run while a majority of the voters responds.

A node that continues from a restored snapshot first checks that no member of that snapshot is still running. This \
prevents two clusters with the same keys. Put the members' addresses under [peers] in the node's configuration. If a \
member is permanently lost and has no address, list it with --unasked. The mandate tells the custodians that these \
members were not checked.

Use --rehearsal to practice restoring a snapshot. No node leaves the cluster. Rehearse on a host that cannot reach the \
cluster, because the rehearsing node shuts down if it reaches a member.

To see who has agreed, run the command again with the same options. When enough custodians have agreed, the node \
exits. Start it again.

Examples:
  claviger operator recover
  claviger operator recover --addr 10.0.0.4:7001 --with 5,6
  claviger operator recover --addr 10.0.0.9:7001 --unasked 1,2,3
  claviger operator recover --addr 10.0.0.9:7001 --rehearsal";
pub const CONSENT_EXAMPLES: &str = "\
Signs a mandate that lets one node continue the cluster, alone or with the other nodes that the mandate lists. The \
command signs with your share, which stays on this machine.

At a terminal, the command shows the mandate and asks you. Check which nodes stay and what data they have: all other \
nodes will leave the cluster. The command then waits until the node has restarted, and offers your share to it, for \
this mandate only.

Without a terminal, the command signs only with --mandate, and waits only with --stay.

Examples:
  claviger custodian consent --mandate $DIGEST
  claviger custodian consent ada.share --private-file ada.custodian --addr node3:7001";

/// What a node that goes on without a majority is told.
#[derive(Args)]
pub struct RecoverArgs {
    /// The snapshot's members that are permanently lost and have no address under `[peers]`, such as 1,2,3.
    #[arg(long, value_name = "N", value_delimiter = ',')]
    unasked: Vec<u64>,
    /// Only rehearse the restore of the node's snapshot. The mandate tells the custodians that this is a rehearsal.
    #[arg(long, conflicts_with_all = ["unasked", "with"])]
    rehearsal: bool,
    /// All other members that still respond, such as 5,6. They stay as learners.
    #[arg(long, value_name = "N", value_delimiter = ',', conflicts_with = "unasked")]
    with: Vec<u64>,
}

/// Asks for a mandate, or shows its progress.
pub async fn begin_recovery(args: &RecoverArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let (Survivor { endpoint, client: node }, with) = choose_survivor(args, settings).await?;
    let answer = match (args.rehearsal, with.is_empty()) {
        (true, _) => node.begin_restore_rehearsal().await?,
        (false, true) => node.begin_recovery_without(args.unasked.clone()).await?,
        (false, false) => node.begin_recovery_with(with.clone()).await?,
    };

    let (mandate, cluster) = verify_mandate(&answer, None)?;
    if args.rehearsal && !mandate.is_rehearsal() {
        let message =
            "the node's release does not support rehearsals, and has asked for a real mandate: do not sign it";
        return Err(
            Failure::new(message).with_next_step("stop the node, and install the same release as this tool on it")
        );
    }
    let stay: BTreeSet<NodeId> = with.iter().copied().map(NodeId).collect();
    if mandate.stay != stay {
        let message = "the node's release does not support --with: do not sign the mandate that it asks for";
        return Err(Failure::new(message).with_next_step("install this release on the node, or leave --with out"));
    }

    let recovery = answer.recovery.unwrap_or_default();
    let status = node.cluster_status().await.unwrap_or_default();
    warn_about_omitted_nodes(&mandate, &status);

    let description = describe_mandate(&mandate, &cluster.chain, &recovery, &status)?;
    let text = format!(
        "{}\n{}\neach custodian: claviger custodian consent --addr {endpoint} --mandate {}\n  \
         (add SHARE_FILE --private-file FILE, unless config.toml names them)\n\
         node {} exits after the last signature; then start it again: sudo systemctl start clavigerd",
        description.text,
        progress_text(&recovery),
        mandate.digest(),
        mandate.survivor.node
    );
    let json =
        json!({ "mandate": description.json, "recovery": progress_json(&recovery), "address": endpoint.to_string() });
    Ok(CommandReport::new(json, text))
}

/// Returns the survivor, which is the node that continues the cluster, and the other nodes that remain members.
async fn choose_survivor(args: &RecoverArgs, settings: &CliSettings) -> Result<(Survivor, Vec<u64>), Failure> {
    let client = settings.new_client()?;
    let is_slow = !args.with.is_empty() || client.each().len() > 1;
    let client = if is_slow { settings.client_for_slow_calls()? } else { client };

    match survivor::from_single_address(&client) {
        Some(survivor) => Ok((survivor, args.with.clone())),
        None if args.with.is_empty() && args.unasked.is_empty() && !args.rehearsal => survivor::propose(&client).await,
        None => {
            Err(Failure::new("this command needs the address of one node")
                .with_next_step("name it with --addr HOST:PORT"))
        }
    }
}

/// Warns about reachable nodes that the mandate removes, because programs may depend on them.
fn warn_about_omitted_nodes(mandate: &Mandate, status: &v1::GetClusterStatusResponse) {
    let is_omitted = |node: &u64| NodeId(*node) != mandate.survivor.node && !mandate.stay.contains(&NodeId(*node));
    let running = status.nodes.iter().filter(|node| survivor::has_its_data(node)).map(|node| node.node);

    let omitted = Vec::from_iter(running.filter(is_omitted));
    if !omitted.is_empty() {
        warn(&format!(
            "warning: this mandate removes and shuts down {}, which can still be reached",
            format_nodes(omitted.iter())
        ));
    }
}

pub struct ConsentOptions {
    pub typed_digest: Option<String>,
    pub only_rehearsal: bool,
    pub stays: bool,
}

/// Shows the mandate, and signs it if the custodian agrees. Can then keep running to offer the custodian's share.
pub async fn consent_to_mandate(
    files: &CustodianFiles,
    options: &ConsentOptions,
    settings: &CliSettings,
    out: &Printer,
) -> Result<CommandReport, Failure> {
    let node = survivor::find_node_that_asks(&settings.new_client()?).await?.client;
    let identity = &files.private;
    let private = custodian_files::read_private_key_file(identity)?;
    let opened = custodian_files::decrypt_and_verify_share_file(&files.share, &private)?;
    check_caller_is_holder(&node, &opened)?;

    let v1::GetRecoveryResponse { recovery, proof } = node.recovery().await.map_err(recovery_failure)?;
    let response = v1::BeginRecoveryResponse { recovery, proof };
    let (mandate, cluster) = verify_mandate(&response, Some(&opened))?;
    if options.only_rehearsal && !mandate.is_rehearsal() {
        return Err(Failure::new("nothing is signed: this is a real mandate, which would replace the running cluster")
            .with_next_step(
                "ask the operator to start again on an empty node, with `claviger operator recover --rehearsal`",
            ));
    }

    let status = node.cluster_status().await.unwrap_or_default();
    let mut description = describe_mandate(&mandate, &cluster.chain, &response.recovery.unwrap_or_default(), &status)?;
    // Skip the warning about lost changes for a rehearsal, because a rehearsal loses no data.
    if !mandate.is_rehearsal()
        && cluster.proven_state().map_or(Ok(true), |state| state.is_behind_saved_state(identity))?
    {
        description.text += BEHIND_WARNING;
        description.json["behind"] = json!(true);
    }

    let state = cluster.proven_state().filter(|_| !mandate.is_rehearsal());
    if let Some(state) = &state
        && state.has_signed_other_mandate(identity, mandate.generation, &mandate.digest())?
    {
        description.text += SIGNED_ANOTHER_WARNING;
        description.json["signed_another"] = json!(true);
    }

    match &options.typed_digest {
        Some(typed_digest) => check_typed_digest(&mandate, typed_digest)?,
        None if is_interactive() => {
            description.text += "\nSign only if the operator reads out the same digest as in the first line."
        }
        None => {
            let how = "nothing is signed yet. If all of this is right, and the operator reads out the same digest, run \
                       the command again with --mandate DIGEST";
            let text = format!("{}\n{how}", description.text);
            return Ok(CommandReport::new(json!({ "mandate": description.json, "signed": false }), text));
        }
    }
    if is_interactive() {
        confirm_only_if_interactive(&description.text, "sign this mandate")?;
    } else {
        out.print_progress(&description.text)?;
    }

    // Save the mandate before the signature is sent: the signature counts even if the answer is lost.
    if let Some(state) = state {
        state.remember_signed_mandate(identity, mandate.generation, Some(&mandate.digest()));
    }
    let digest = mandate.digest();
    let consent = private.sign_consent(&digest, &opened);
    let request = v1::ConsentToRecoveryRequest { mandate: digest.to_bytes().into(), consent: Some(consent) };
    let recovery = node.consent_to_recovery(request).await.map_err(recovery_failure)?.recovery.unwrap_or_default();

    let survivor = mandate.survivor.node;
    let next = match (recovery.given, options.stays) {
        (true, true) => {
            format!("enough custodians have signed: node {survivor} now exits; tell the operator to start it again")
        }
        (true, false) => format!(
            "enough custodians have signed: node {survivor} now exits; start it again, then open it with `claviger custodian offer`"
        ),
        (false, _) => progress_text(&recovery),
    };

    let mut json = json!({ "mandate": description.json, "signed": true, "recovery": progress_json(&recovery) });
    if !options.stays {
        return Ok(CommandReport::new(json, format!("signed\n{next}")));
    }

    out.print_progress(&format!("signed\n{next}"))?;
    if restart::await_need_for_share(&node, &mandate, out).await? {
        let offer = OfferOptions { mandate: Some(digest), stays: true, ..Default::default() };
        offer_decrypted_share(&node, files, private, opened, offer, out).await?;
    }
    json["opened"] = json!(true);
    Ok(CommandReport::new(json, format!("node {survivor} is open, and continues the cluster: you are done")))
}

/// The warning for a custodian who has seen a newer state of the cluster than the state from which the recovery would continue.
const BEHIND_WARNING: &str = "\nATTENTION   you have seen a newer state of this cluster: this mandate loses the later changes, \
                      including the revoking of rights and the disabling of keys. Ask the others whether a newer copy of the data exists";

const SIGNED_ANOTHER_WARNING: &str = "\nATTENTION   you have signed another mandate for this generation. If the other mandate is carried out too, there will be two \
                              clusters with the same keys. Do not sign before you know that the other mandate will never be carried out";

/// The first lines of a mandate that is only for a rehearsal.
const REHEARSAL_NOTICE: &str = "\
REHEARSAL   this node only shows that the backup can be restored and opened. It gets a copy of all keys: make sure \
that its disk is destroyed afterwards
";

/// Converts an error into a failure for the user. The reason `no_ceremony` means that the node has not asked for a mandate.
fn recovery_failure(error: Error) -> Failure {
    match &error {
        Error::Refused { reason, .. } if reason == "no_ceremony" => Failure::new("this node asks for no mandate now")
            .with_next_step("if a mandate is still needed, ask the operator to run `claviger operator recover` again"),
        _ => error.into(),
    }
}

/// Fails unless `typed_digest` matches the mandate. This ensures that custodians sign only the mandate whose digest the operator has
/// read out to them.
fn check_typed_digest(mandate: &Mandate, typed_digest: &str) -> Result<(), Failure> {
    let digest = mandate.digest();
    if matches_typed_digest(&digest, typed_digest) {
        return Ok(());
    }
    Err(Failure::new(
        "nothing is signed: --mandate is not the digest of the mandate that the node asks for; it is mistyped, or \
         names another mandate",
    )
    .with_next_step("ask the operator to read the digest out again; `claviger operator recover` shows it"))
}

/// Maximum validity of a mandate, in milliseconds. A node asks for a validity of one hour. The limit is two hours to allow for clock
/// skew.
const MANDATE_MS_MAX: u64 = 2 * 3_600_000;

/// Verifies the mandate against the node's proof. The mandate must be for this cluster and for the cluster's next generation. The
/// node that the mandate names must either be in the member list, or be a non-member that has a snapshot.
fn verify_mandate(
    answer: &v1::BeginRecoveryResponse,
    opened: Option<&DecryptedShare>,
) -> Result<(Mandate, VerifiedCluster), Failure> {
    let bytes = answer.recovery.as_ref().map(|recovery| &recovery.mandate[..]).unwrap_or_default();
    let unread = |_| Failure::new("this release of claviger cannot read the mandate that the node sent");
    let mandate = Mandate::from_bytes(bytes).map_err(unread)?;

    let cluster = VerifiedCluster::from_proof(answer.proof.as_ref())
        .ok_or_else(|| Failure::new("nothing is signed: the node sent no valid proof of its cluster's state"))?;
    let chain = &cluster.chain;

    let lineage: Lineage = opened.map_or(mandate.lineage, |opened| *opened.file.context.lineage());
    if chain.lineage() != Some(lineage) || mandate.lineage != lineage {
        return Err(Failure::new("nothing is signed: the mandate is for another cluster, not for the share's cluster"));
    }
    if !matches_chain(&mandate, chain) {
        return Err(Failure::new(
            "nothing is signed: the mandate does not match this node and the data that the node reports",
        ));
    }

    let now = clock::now();
    if mandate.expires <= now || mandate.expires > now.plus_ms(MANDATE_MS_MAX) {
        return Err(Failure::new(
            "nothing is signed: the mandate has expired, or is valid for too long, or this machine's clock is wrong",
        ));
    }
    Ok((mandate, cluster))
}

fn matches_chain(mandate: &Mandate, chain: &ConfigChain) -> bool {
    let head = chain.newest_config().filter(|head| sha256(&[&head.to_bytes()]) == mandate.head);
    let follows_head = head.is_some_and(|head| head.config.generation + 1 == mandate.generation);

    let survivor = &mandate.survivor;
    let member = chain.member_list().and_then(|member_list| member_list.member(survivor.node));
    let is_survivor_valid = match mandate.source {
        RecoverySource::Survivor(_) => member.is_some_and(|entry| {
            entry.key == survivor.key && entry.disk == survivor.disk && entry.role != MemberRole::Retired
        }),
        RecoverySource::Restored(_) | RecoverySource::Rehearsed(_) => member.is_none(),
    };

    let members = chain.member_list().map(|member_list| member_list.voters_and_learners()).unwrap_or_default();
    let only_other_members_stay = mandate.stay.is_subset(&members) && !mandate.stay.contains(&survivor.node);

    follows_head && is_survivor_valid && only_other_members_stay
}

struct MandateDescription {
    json: Value,
    text: String,
}

fn describe_mandate(
    mandate: &Mandate,
    chain: &ConfigChain,
    recovery: &v1::Recovery,
    status: &v1::GetClusterStatusResponse,
) -> Result<MandateDescription, Failure> {
    // Take the location from the node's status, because the `region` in the genesis is the same for all nodes.
    let location = status.nodes.iter().find(|one| one.node == status.node).map_or("", |own| &own.location);
    let genesis = chain.signed_genesis().map(|founding| &founding.genesis);
    let (cluster, region) = genesis.map(|g| (g.cluster.to_string(), g.region.to_string())).unwrap_or_default();

    let survivor = &mandate.survivor;
    let leave = chain
        .member_list()
        .filter(|_| !mandate.is_rehearsal())
        .map(|member_list| member_list.voters_and_learners())
        .unwrap_or_default();
    let leaves = |node: &NodeId| *node != survivor.node && !mandate.stay.contains(node);
    let leave: Vec<u64> = leave.into_iter().filter(leaves).map(|node| node.0).collect();
    let purpose = if mandate.is_rehearsal() { REHEARSAL_NOTICE } else { "" };
    let left = if mandate.is_rehearsal() {
        "no node: the cluster goes on without this one".to_owned()
    } else {
        format!("nodes {}, permanently", join_node_ids(&leave))
    };

    let stay: Vec<u64> = mandate.stay.iter().map(|node| node.0).collect();
    let beside = match &stay[..] {
        [] => "alone".to_owned(),
        [one] => format!("with node {one}"),
        nodes => format!("with nodes {}", join_node_ids(nodes)),
    };

    let (state, source) = match &mandate.source {
        RecoverySource::Survivor(end) => (
            format!("its own disk: log up to entry {} of term {}{}", end.index, end.term, describe_data_loss(recovery)),
            json!({ "survivor": { "term": end.term, "index": end.index } }),
        ),
        RecoverySource::Restored(image) | RecoverySource::Rehearsed(image) => {
            let header =
                SnapshotHeader::from_bytes(&recovery.snapshot).ok().filter(|header| header.snapshot_id() == *image);
            let header = header.ok_or_else(|| {
                Failure::new("nothing is signed: the node does not say which snapshot it continues from")
            })?;
            let time = header.time.to_string();
            let revision = header.revision;
            let state = format!("the snapshot {image},\n            as the cluster was {time}, at revision {revision}");
            (state, json!({ "restored": image.to_string(), "time": time, "revision": revision }))
        }
    };

    let unasked = match &recovery.unasked[..] {
        [] => String::new(),
        nodes => format!(
            "\nNOT ASKED   nodes {}: this node has no address for them. If one of them still runs, there will be two clusters with \
             the same keys. Do not sign before you know that their disks are lost",
            join_node_ids(nodes)
        ),
    };
    let still_serve = status.nodes.iter().filter(|node| leave.contains(&node.node) && node.cut_off_time_left.is_some());
    let still_serve = String::from_iter(still_serve.map(|node| {
        let risk = revocation::describe_lease(node);
        format!("\nATTENTION   node {} may still run. {risk} Seal it or shut it down first", node.node)
    }));

    let asked = |one: &v1::MemberAnswer| {
        format!("\nasked       node {} at {}: {}", one.node, one.address.escape_debug(), one.answer.escape_debug())
    };
    let asked: String = recovery.answers.iter().map(asked).collect();
    let answers: Vec<Value> = recovery
        .answers
        .iter()
        .map(|one| json!({ "node": one.node, "address": one.address, "answer": one.answer }))
        .collect();

    let place = match location {
        "" => String::new(),
        location => format!("\nlocation    {}, as the node says", location.escape_debug()),
    };

    let text = format!(
        "{purpose}mandate     {}\ncluster     {cluster}\nlineage     {}\n            read aloud {}\nasked by    {}\ngeneration  {}\ncontinues   node {} {beside}, disk {}{place}\n\
         data        {state}\nremoves     {left}\nuntil       {}{asked}{unasked}{still_serve}",
        mandate.digest(),
        mandate.lineage,
        spoken_fingerprint(&mandate.lineage),
        mandate.opener,
        mandate.generation,
        survivor.node,
        survivor.disk,
        format_expiry(mandate.expires),
    );

    let json = json!({
        "digest": mandate.digest().to_string(), "lineage": mandate.lineage.to_string(), "opener": mandate.opener.to_string(), "cluster": cluster, "region": region,
        "generation": mandate.generation, "node": survivor.node.0, "disk": survivor.disk.to_string(), "ground": source,
        "leave": leave, "stay": stay, "unasked": recovery.unasked, "expires_ms": mandate.expires.0, "rehearsal": mandate.is_rehearsal(),
        "revision": recovery.revision, "missing_entries": recovery.missing_entries, "answers": answers, "location": location,
    });
    Ok(MandateDescription { json, text })
}

/// Describes how much data the survivor has, and what is known to be lost. Returns an empty string if the node does not report this.
fn describe_data_loss(recovery: &v1::Recovery) -> String {
    let Some(at) = recovery.time.as_ref() else { return String::new() };
    let has = format!(
        ",\n            at least revision {}, of {}; what came later is lost",
        recovery.revision,
        format_timestamp(Some(at))
    );
    let missing = match recovery.missing_entries {
        0 => String::new(),
        count => format!("\nMISSING     log entries that most voters had confirmed: {count}, perhaps more"),
    };
    has + &missing
}

fn join_node_ids(nodes: &[u64]) -> String {
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

fn progress_text(recovery: &v1::Recovery) -> String {
    let needed = usize::try_from(recovery.threshold).unwrap_or_default().saturating_sub(recovery.signed.len());
    let signed = if recovery.signed.is_empty() { " nobody".to_owned() } else { signers_text(&recovery.signed) };
    format!("agreed:{signed}\nstill needed: any {needed} of\n  {}", recovery.missing.join("\n  "))
}

fn progress_json(recovery: &v1::Recovery) -> Value {
    json!({
        "threshold": recovery.threshold, "signed": signers_json(&recovery.signed), "missing": recovery.missing, "given": recovery.given,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::cluster::member_list::Member;
    use claviger_core::name::{Digest, DiskId, VerifyingKey};
    use claviger_core::time::UnixMs;

    #[test]
    fn mandate_is_signed_only_if_its_whole_digest_is_typed() {
        let key = VerifyingKey([1; 32]);
        let mandate = |nonce| Mandate {
            lineage: Lineage([1; 32]),
            generation: 2,
            survivor: Member { node: NodeId(1), key, disk: DiskId([1; 16]), role: MemberRole::Voter },
            source: RecoverySource::Restored(Digest([2; 32])),
            head: Digest([3; 32]),
            nonce: [nonce; 16],
            expires: UnixMs(1),
            opener: "spiffe://example.org/claviger/operator/root".parse().unwrap(),
            stay: BTreeSet::new(),
        };
        let digest = mandate(1).digest().to_string();
        assert!(check_typed_digest(&mandate(1), &digest).is_ok());
        assert!(
            check_typed_digest(&mandate(1), &format!(" {}\n", digest.to_uppercase())).is_ok(),
            "as it was read out"
        );
        for other in ["", &digest[..8], "yes"] {
            assert!(check_typed_digest(&mandate(1), other).is_err(), "{other}");
        }
        let refused = check_typed_digest(&mandate(2), &digest).err().map(|error| error.message).unwrap_or_default();
        assert!(refused.contains("names another mandate"), "{refused}");
        assert!(
            !refused.contains(&mandate(2).digest().to_string()),
            "the error must not show the digest: the operator reads it out"
        );
    }

    #[test]
    fn data_loss_text_names_revision_and_missing_entries() {
        let time = Some(prost_types::Timestamp { seconds: 951_782_400, nanos: 0 });
        let describe = |missing_entries| {
            describe_data_loss(&v1::Recovery { revision: 7, time, missing_entries, ..Default::default() })
        };
        assert!(
            describe(0).contains("at least revision 7, of 2000-02-29T00:00:00") && !describe(0).contains("MISSING")
        );
        assert!(describe(12).ends_with("MISSING     log entries that most voters had confirmed: 12, perhaps more"));
        assert_eq!(describe_data_loss(&v1::Recovery::default()), "", "an older node does not say");
    }
}
