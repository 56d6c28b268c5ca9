//! `claviger operator refresh`, `rekey` and `resharing`, and `claviger custodian accept`: new shares replace the old ones.

mod progress;

use crate::clock;
use crate::commands::custody::cluster_proof::VerifiedCluster;
use crate::commands::custody::custodian_files::{self, CustodianPrivateKeys, DecryptedShare, SparesArgs};
use crate::commands::custody::dealt_shares;
use crate::commands::custody::offer_share::check_caller_is_holder;
use crate::commands::custody::rollback_check::{ProvenClusterState, RollbackArgs};
use crate::commands::status;
use crate::display::{format_time_left, group_digits_in_fours, join_short_names, matches_typed_digest};
use crate::failure::Failure;
use crate::files::file_error;
use crate::output::{CommandReport, Printer, prompt_yes_or_no, warn};
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::{Client, Error, v1};
use claviger_core::cluster::member_list::Custodians;
use claviger_core::codec::Canonical;
use claviger_core::custody::resharing::Resharing;
use claviger_core::custody::share::ShareContext;
use claviger_core::name::{Identity, Lineage};
use progress::Audience;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

pub const REFRESH_EXAMPLES: &str = "\
Writes a new share file for every current custodian. Each custodian then runs `claviger custodian accept`, to prove \
that they have the new share and to agree to the change.

The new shares take effect when every custodian has proven theirs and a threshold of custodians has agreed. The \
cluster then replaces all old shares and the root key in one step. Open nodes keep serving. If this does not happen \
within one day, the old shares stay in force.

A snapshot opens only with the shares of its own epoch. After the change, save a new snapshot before you destroy the \
old share files.

Old shares still open older snapshots and older copies of a node's disk. The nodes remove the old keys from their own \
disks within minutes. If an attacker may have such a copy and enough old shares, rotate the keys too.

Examples:
  claviger operator refresh --out new-shares";
pub const REKEY_EXAMPLES: &str = "\
Works like `claviger operator refresh`, but also changes the custodians or the threshold. List every person who should \
hold a share, including current custodians. Custodians that you leave out lose their shares.

Examples:
  claviger operator rekey --threshold 2 --custodian alice.custodian.pub \\
      --custodian dave.custodian.pub --custodian erin.custodian.pub \\
      --custodian frank.custodian.pub --out new-shares";
pub const RESHARING_EXAMPLES: &str = "\
Shows the progress of `refresh` or `rekey`: which custodians have proven their new shares, and which have agreed to \
the change.

--without puts the new shares in force even though some custodians cannot prove theirs. Use it only if the old shares \
are lost and the cluster is still open. The number of old custodians who agreed must reach the old threshold. The \
number of proven new shares must reach the new threshold. Custodians must also approve the request. Afterwards, issue \
new shares to all custodians again.

Examples:
  claviger operator resharing
  claviger operator resharing --without spiffe://example.org/claviger/custodian/dave";
pub const ACCEPT_EXAMPLES: &str = "\
The command signs with your shares, which stay on this machine. If you have both a new and an old share, pass both \
files.

With the new share, you prove that you have received it. With the old share, you agree that the new shares replace the \
old ones. Run the command first without --resharing, and check who will hold the new shares. To agree, run it again \
with --resharing and the digest that the operator reads aloud.

Examples:
  claviger custodian accept new-shares/alice.share alice.share --private-file alice.custodian
  claviger custodian accept new-shares/alice.share alice.share --private-file alice.custodian \\
      --resharing $DIGEST";

/// What happens to an unfinished resharing.
#[derive(Args, Clone, Copy)]
pub struct DiscardArgs {
    /// Discard the shares of an unfinished `refresh` or `rekey`, and start again. All custodians must then prove the
    /// newest shares.
    #[arg(long)]
    discard: bool,
}

/// New shares for those who hold one.
#[derive(Args)]
pub struct RefreshArgs {
    #[command(flatten)]
    discard_args: DiscardArgs,
    /// The directory for the new share files. It is created if needed.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// New shares for the listed custodians.
#[derive(Args)]
pub struct RekeyArgs {
    #[command(flatten)]
    discard_args: DiscardArgs,
    /// The new number of shares needed to open the cluster, from 2 to the number of custodians.
    #[arg(long, value_name = "N")]
    threshold: u32,
    /// A custodian's public file. Repeat this option for each custodian.
    #[arg(long = "custodian", value_name = "FILE", required = true)]
    custodians: Vec<PathBuf>,
    #[command(flatten)]
    spares: SparesArgs,
    /// The directory for the new share files. It is created if needed.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// New shares that were dealt.
#[derive(Args)]
pub struct ResharingArgs {
    /// Put the new shares in force without this custodian's proof. Repeat this option for each missing proof. Use it
    /// only if the old shares are lost.
    #[arg(long, value_name = "URI")]
    without: Vec<Identity>,
}

/// Shares that sign.
#[derive(Args)]
pub struct AcceptArgs {
    /// The new share file, the old one, or both.
    #[arg(value_name = "SHARE_FILE", required = true, num_args = 1..=2)]
    shares: Vec<PathBuf>,
    /// The custodian's private file, NAME.custodian.
    #[arg(long = "private-file", visible_alias = "identity", value_name = "FILE")]
    identity: PathBuf,
    /// Use your old share to agree to the resharing with this digest, which the operator reads aloud. Without this
    /// option, the command only shows the resharing.
    #[arg(long, value_name = "DIGEST")]
    resharing: Option<String>,
    #[command(flatten)]
    trust: RollbackArgs,
}

/// Deals new shares to the current holders.
pub async fn deal_new_shares_to_same_holders(
    args: &RefreshArgs,
    settings: &CliSettings,
) -> Result<CommandReport, Failure> {
    dealt_shares::prepare_output_folder(&args.out, &[])?;
    begin_resharing(v1::BeginResharingRequest::default(), args.discard_args, &args.out, settings).await
}

/// Deals new shares to the custodians that the user names.
pub async fn deal_shares_to_named_custodians(
    args: &RekeyArgs,
    settings: &CliSettings,
) -> Result<CommandReport, Failure> {
    let custodians =
        custodian_files::read_custodians_and_check_threshold(&args.custodians, args.threshold, args.spares)?;
    dealt_shares::prepare_output_folder(&args.out, &custodians.iter().map(|keys| &keys.identity).collect::<Vec<_>>())?;
    let custodians = custodians.iter().map(custodian_files::keys_to_proto).collect();

    let request =
        v1::BeginResharingRequest { threshold: args.threshold, custodians, few_spares: args.spares.few_spares };
    begin_resharing(request, args.discard_args, &args.out, settings).await
}

async fn begin_resharing(
    request: v1::BeginResharingRequest,
    discard_args: DiscardArgs,
    folder: &Path,
    settings: &CliSettings,
) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let pending = match client.resharing().await {
        Ok(answer) => answer.resharing,
        Err(error) if is_no_resharing_error(&error) => None,
        // Stop if we cannot tell whether a resharing is pending. New shares may already have been dealt, and custodians may have
        // signed for them.
        Err(error) => return Err(error.into()),
    };

    match pending {
        Some(pending) if discard_args.discard => confirm_discard(&pending, prompt_yes_or_no)?,
        Some(pending) if has_expired(&parse_resharing(&pending)?) => {
            return Err(Failure::new(
                "new shares were dealt earlier, and enough holders agreed to them, but they have expired",
            )
            .with_next_step("`claviger operator resharing` shows the expired shares, and says when to discard them"));
        }
        Some(pending) => {
            let when = progress::describe_remaining_steps(&pending);
            return Err(Failure::new(format!("new shares were dealt already: they replace the old ones when {when}"))
                .with_next_step(
                    "`claviger operator resharing` shows them; --discard makes them worthless, and deals another set",
                ));
        }
        None => {}
    }

    let answer = client.begin_resharing(request).await?;
    let state = answer.resharing.unwrap_or_default();
    let resharing = parse_resharing(&state)?;
    let holders: Vec<&Identity> = resharing.next.holders.iter().map(|holder| &holder.keys.identity).collect();
    let written = dealt_shares::write_share_files(folder, &answer.shares, &holders, &resharing.lineage.0)?;

    let description = describe_resharing(&resharing);
    let digest = resharing.digest();
    let how = format!(
        "new share files, one for each holder to take away:{}\n\
         with a new and an old share: claviger custodian accept NEW_SHARE_FILE OLD_SHARE_FILE --private-file FILE --resharing {digest}\n\
         with a new share alone:      claviger custodian accept NEW_SHARE_FILE --private-file FILE\n\
         with an old share alone:     claviger custodian accept OLD_SHARE_FILE --private-file FILE --resharing {digest}\n\
         Everybody must KEEP their old share until all new ones are proven: `claviger operator resharing` shows who is missing.",
        dealt_shares::format_paths(&written)
    );

    let json = json!({ "resharing": description.json, "shares": written, "progress": progress::to_json(&state) });
    Ok(CommandReport::new(json, format!("{}\n{how}", description.text)))
}

/// Asks for confirmation before the pending shares are discarded. Discarding is risky, because the shares that replace them take effect
/// only if enough holders sign with their old shares. If the old shares are lost, the pending shares are the only ones that could still
/// open the cluster.
fn confirm_discard(pending: &v1::Resharing, prompt: impl FnOnce(&str) -> Option<bool>) -> Result<(), Failure> {
    let Some(lost) = progress::describe_discard_loss(pending) else { return Ok(()) };
    warn(&format!("this discards the new shares that were dealt already: {lost}"));

    let holders: Vec<String> =
        pending.agreed.iter().map(|one| one.identity.clone()).chain(pending.missing.clone()).collect();
    let question = format!(
        "The next shares take effect only if {} of {} still have their OLD share and sign with it. Have they confirmed that they still have it?",
        pending.threshold,
        join_short_names(&holders)
    );

    match prompt(&question) {
        Some(false) => Err(Failure::new(
            "nothing has changed: the new shares that were dealt already may be the last that can open the cluster",
        )
        .with_next_step(
            "`claviger operator resharing` shows what the new shares still need; deploy/runbooks/shares-lost.md says what to do",
        )),
        Some(true) | None => Ok(()),
    }
}

/// Returns true if the holders' deadline for proving their new shares has passed, according to this machine's clock.
fn has_expired(resharing: &Resharing) -> bool {
    resharing.expires <= clock::now()
}

/// Shows the progress of a resharing. With `--without`, activates the new shares even though the named holders have not proven
/// their shares.
pub async fn show_or_force_finish_resharing(
    args: &ResharingArgs,
    settings: &CliSettings,
) -> Result<CommandReport, Failure> {
    let client = settings.client_for_slow_calls()?;
    let answer = client.resharing().await.map_err(resharing_failure)?;
    let VerifiedResharing { resharing, .. } = verify_resharing(&answer, None)?;

    let mut state = answer.resharing.unwrap_or_default();
    let description = describe_resharing(&resharing);
    let reader = if has_expired(&resharing) { Audience::TooLate } else { Audience::Operator };
    let mut text = description.text;

    if !args.without.is_empty() {
        let without: Vec<String> = args.without.iter().map(Identity::to_string).collect();
        text = format!(
            "{} never proved their new share: deal new shares to all custodians now, before another share is lost (`claviger operator refresh`, `rekey`)",
            join_short_names(&without)
        );
        client.finish_resharing_without(resharing.digest().to_bytes(), without).await?;
        state.done = true;
    }

    let json = json!({ "resharing": description.json, "progress": progress::to_json(&state) });
    Ok(CommandReport::new(json, format!("{text}\n{}", progress::to_text(&state, reader))))
}

pub async fn accept_new_shares(
    args: &AcceptArgs,
    settings: &CliSettings,
    out: &Printer,
) -> Result<CommandReport, Failure> {
    let private = custodian_files::read_private_key_file(&args.identity)?;
    let opened = args
        .shares
        .iter()
        .map(|path| Ok((path.as_path(), custodian_files::decrypt_and_verify_share_file(path, &private)?)));
    let opened = opened.collect::<Result<Vec<_>, Failure>>()?;

    let client = settings.new_client()?;
    for (_, opened) in &opened {
        check_caller_is_holder(&client, opened)?;
    }

    let answer = match client.resharing().await {
        Ok(answer) => answer,
        Err(error) => return report_no_resharing(error, &opened, &client).await,
    };
    let verified = verify_resharing(&answer, opened.first().map(|(_, opened)| opened.file.context.lineage()))?;
    verified.cluster_state.check_rollback_and_save(&args.identity, args.trust, None)?;

    let description = describe_resharing(&verified.resharing);
    let given = verified.classify_shares_as_new_or_old(&opened)?;
    if let Some(new) = given.new {
        verified.check_dealt_to_own_keys(new, &private)?;
    }

    if let Some(typed_digest) = &args.resharing {
        verified.check_typed_digest(typed_digest)?;
    } else if given.old.is_some() {
        let how = "nothing is signed yet. If all of this is right, and the operator reads out the same digest, run the command again with \
                   --resharing DIGEST";
        return Ok(CommandReport::new(
            json!({ "resharing": description.json, "signed": false }),
            format!("{}\n{how}", description.text),
        ));
    }

    out.print_progress(&description.text)?;
    let state = match client.consent_to_resharing(verified.build_consent_request(&private, &given)).await {
        Ok(answer) => answer.resharing.unwrap_or_default(),
        Err(error) => return report_no_resharing(error, &opened, &client).await,
    };

    let json = json!({ "resharing": description.json, "signed": true, "progress": progress::to_json(&state) });
    let holds = verified.custodians.holders.iter().any(|holder| holder.keys.identity == private.keys.identity);
    let reader = if holds { Audience::Holder } else { Audience::NewHolder };
    let agree =
        if given.old.is_none() { progress::consent_reminder(&state, &private.keys.identity.to_string()) } else { "" };
    Ok(CommandReport::new(json, format!("signed\n{}{agree}", progress::to_text(&state, reader))))
}

/// Returns true if the error means that no resharing is in progress. The node reports this as `no_ceremony`.
fn is_no_resharing_error(error: &Error) -> bool {
    matches!(error, Error::Refused { reason, .. } if reason == "no_ceremony")
}

fn resharing_failure(error: Error) -> Failure {
    if !is_no_resharing_error(&error) {
        return error.into();
    }
    Failure::new("no new shares wait for signatures: they are in force already, were discarded, or have expired")
        .with_next_step("to find out which share file is current, each custodian runs `claviger custodian verify SHARE_FILE --private-file FILE --online`")
}

/// Handles the case that no resharing is pending. Succeeds if one of the given shares is current, and fails otherwise.
async fn report_no_resharing(
    error: Error,
    given_files: &[(&Path, DecryptedShare)],
    client: &Client,
) -> Result<CommandReport, Failure> {
    let held =
        if is_no_resharing_error(&error) { status::fetch_caller_share_status(client).await?.share } else { None };
    let counts = |(_, opened): &&(&Path, DecryptedShare)| {
        held.as_ref().is_some_and(|held| held.checksum[..] == opened.file.checksum.0)
    };
    match given_files.iter().find(counts) {
        Some((path, _)) => {
            let text = format!("you have nothing left to sign: {} opens the cluster now", path.display());
            Ok(CommandReport::new(json!({ "signed": false, "counts": path }), text))
        }
        None => Err(resharing_failure(error)),
    }
}

fn parse_resharing(state: &v1::Resharing) -> Result<Resharing, Failure> {
    Resharing::from_bytes(&state.resharing)
        .map_err(|_| Failure::new("this release cannot read the node's description of the new shares"))
}

/// A pending resharing that was verified against the node's proof of the cluster's state.
struct VerifiedResharing {
    resharing: Resharing,
    /// The holders of the shares that open the cluster now.
    custodians: Custodians,
    cluster_state: ProvenClusterState,
}

/// The share files that a custodian has given.
struct GivenShares<'a> {
    new: Option<&'a DecryptedShare>,
    old: Option<&'a DecryptedShare>,
}

/// Verifies a node's answer against the config chain, and verifies the chain against the lineage in the share file.
fn verify_resharing(
    answer: &v1::GetResharingResponse,
    lineage: Option<&Lineage>,
) -> Result<VerifiedResharing, Failure> {
    let resharing = parse_resharing(&answer.resharing.clone().unwrap_or_default())?;
    let cluster = VerifiedCluster::from_proof(answer.proof.as_ref())
        .ok_or_else(|| Failure::new("nothing is signed: the node sent no valid proof of its cluster's state"))?;

    let mismatch =
        || Failure::new("nothing is signed: the new shares were not dealt to replace this cluster's current shares");
    if lineage.is_some_and(|lineage| *lineage != resharing.lineage) {
        return Err(Failure::new(
            "nothing is signed: your share belongs to another cluster, not to the nodes in --addr",
        )
        .with_next_step("keep the share, and set --addr to the nodes of the share's cluster"));
    }

    let head = cluster.chain.newest_config().map(|signed_config| &signed_config.config).ok_or_else(mismatch)?;
    let custodians = cluster.current_custodians(&answer.custodians).ok_or_else(mismatch)?;
    let ours = resharing.lineage == head.lineage
        && resharing.generation == head.generation
        && custodians.epoch.checked_add(1) == Some(resharing.next.epoch);
    let cluster_state = cluster.proven_state().filter(|_| ours).ok_or_else(mismatch)?;
    Ok(VerifiedResharing { resharing, custodians, cluster_state })
}

impl VerifiedResharing {
    /// Tells new shares from old ones by their content, not by their file names.
    fn classify_shares_as_new_or_old<'a>(
        &self,
        given_files: &'a [(&Path, DecryptedShare)],
    ) -> Result<GivenShares<'a>, Failure> {
        let mut given = GivenShares { new: None, old: None };
        for (path, opened) in given_files {
            let fits = |custodians: &Custodians| {
                let context = ShareContext::from_custodians(self.resharing.lineage, custodians);
                context.is_ok_and(|context| opened.share.verify_digest(&context, &custodians.holders).is_ok())
            };

            let place = match (fits(&self.resharing.next), fits(&self.custodians)) {
                (true, _) => &mut given.new,
                (false, true) => &mut given.old,
                (false, false) => {
                    let message = "is neither your current share nor the new share that was dealt most recently";
                    let next = "ask the administrator for the newest file; `claviger operator resharing` shows what was dealt last";
                    return Err(file_error(path, message).with_next_step(next));
                }
            };

            if place.replace(opened).is_some() {
                return Err(file_error(path, "holds the same share as the other file"));
            }
        }
        Ok(given)
    }

    /// Signs with the new share to prove that the custodian has it. Signs with the old share to agree to the resharing.
    fn build_consent_request(
        &self,
        private: &CustodianPrivateKeys,
        given: &GivenShares<'_>,
    ) -> v1::ConsentToResharingRequest {
        let digest = self.resharing.digest();
        let proof = given.new.map(|new| private.sign_consent(&digest, new));
        let consent = given.old.map(|old| private.sign_consent(&digest, old));
        v1::ConsentToResharingRequest { resharing: digest.to_bytes().into(), proof, consent, ..Default::default() }
    }

    /// Refuses a new share that was first encrypted to another person's keys. The person who begins a resharing chooses the keys to
    /// which the shares are encrypted. That person could choose their own keys, read the share, and re-encrypt it to its holder. Only
    /// the holder can detect this attack, and the new shares do not take effect without the holder's proof.
    fn check_dealt_to_own_keys(&self, new: &DecryptedShare, private: &CustodianPrivateKeys) -> Result<(), Failure> {
        let holder = self.resharing.next.holders.iter().find(|holder| holder.index == new.share.index());
        if custodian_files::is_dealt_to(holder.map(|holder| &holder.keys), private) {
            return Ok(());
        }
        Err(Failure::new(
            "nothing is signed: your new share was first encrypted to another person's keys, so that person may have \
             read it",
        )
        .with_next_step(
            "tell the other custodians, and ask for new shares (`claviger operator rekey`), using public files that all \
             custodians have checked",
        ))
    }

    /// Fails unless `typed_digest` matches the resharing. This ensures that custodians sign only the resharing whose digest the
    /// operator has read out to them.
    fn check_typed_digest(&self, typed_digest: &str) -> Result<(), Failure> {
        let digest = self.resharing.digest();
        if matches_typed_digest(&digest, typed_digest) {
            return Ok(());
        }
        // Do not show the right digest: the user would copy it instead of comparing it.
        Err(Failure::new(
            "nothing is signed: --resharing is not the digest of these new shares; it is mistyped, or belongs to another resharing",
        )
        .with_next_step("ask the operator to read the digest out again: `claviger operator resharing` shows it"))
    }
}

struct ResharingDescription {
    json: Value,
    text: String,
}

fn describe_resharing(resharing: &Resharing) -> ResharingDescription {
    let Resharing { lineage, next, expires, opener, .. } = resharing;
    let holders: Vec<String> = next.holders.iter().map(|holder| holder.keys.identity.to_string()).collect();

    let text = format!(
        "new shares  {}\n read aloud {}\nlineage     {lineage}\ndealt by    {opener}\nregion      {}, epoch {}\nuntil       {expires} ({})\n\
         opened by   any {} of\n  {}",
        resharing.digest(),
        group_digits_in_fours(&resharing.digest().to_string()),
        next.region,
        next.epoch,
        format_time_left(*expires, clock::now()),
        next.threshold,
        holders.join("\n  "),
    );

    let json = json!({
        "digest": resharing.digest().to_string(), "lineage": lineage.to_string(), "region": next.region.as_str(),
        "opener": opener.to_string(), "epoch": next.epoch, "threshold": next.threshold, "holders": holders,
        "expires_ms": expires.0,
    });
    ResharingDescription { json, text }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::custody::custodian_files::tests::{create_custodian_with_shares, custodian_identity};
    use claviger_core::cluster::member_list::{CustodianKeys, ShareHolder};
    use claviger_core::custody::key_slot::{KeySlot, RootKey, SlotKek, SlotKind};
    use claviger_core::drbg::{Drbg, Fresh};
    use claviger_core::secret::Secret32;
    use claviger_core::time::UnixMs;

    /// New shares of which the second is dealt to these keys.
    fn resharing_dealt_to(to: CustodianKeys, new: &DecryptedShare) -> VerifiedResharing {
        let (lineage, mut drbg) = (*new.file.context.lineage(), Drbg::from_seed(Fresh::from_entropy([1; 32])));
        let (root, slot_kek) =
            (Secret32::from_fresh(Fresh::from_entropy([2; 32])), Secret32::from_fresh(Fresh::from_entropy([3; 32])));
        let slot_kek = SlotKek::from_static_key(slot_kek);
        let slot = KeySlot::generate(1, SlotKind::Static, &slot_kek, &RootKey::new(1, root), &lineage, &mut drbg);
        let holder = |index| ShareHolder {
            keys: CustodianKeys { identity: custodian_identity(&format!("c{index}")), ..to.clone() },
            index,
            digest: new.share.digest(),
            proof_key: new.share.public_proof_key(),
        };
        let holders = vec![holder(1), ShareHolder { keys: to.clone(), ..holder(2) }, holder(3)];
        let next = Custodians { region: "main".parse().unwrap(), epoch: 1, threshold: 3, holders };
        let (expires, opener) = (UnixMs(1), custodian_identity("root"));
        let resharing = Resharing { lineage, generation: 1, next: next.clone(), slot, expires, opener };
        VerifiedResharing { resharing, custodians: next, cluster_state: ProvenClusterState::empty(lineage) }
    }

    #[test]
    fn refuses_to_discard_new_shares_when_a_person_says_that_the_old_ones_are_gone() {
        let signer = |name| v1::Signer { identity: custodian_identity(name).to_string(), time: None };
        let pending = v1::Resharing {
            proven: vec![signer("ada"), signer("ben")],
            unproven: vec![custodian_identity("cleo").to_string()],
            threshold: 2,
            agreed: vec![signer("ada"), signer("ben")],
            missing: vec![custodian_identity("cleo").to_string()],
            ..Default::default()
        };
        let refused = confirm_discard(&pending, |question| {
            assert!(question.contains("2 of ada, ben and cleo still have their OLD share"), "{question}");
            Some(false)
        });
        assert!(refused.unwrap_err().message.contains("may be the last"));
        assert_eq!(confirm_discard(&pending, |_| Some(true)), Ok(()));
        assert_eq!(confirm_discard(&pending, |_| None), Ok(()), "programs are not asked");
        let nobody = v1::Resharing { proven: Vec::new(), agreed: Vec::new(), ..pending };
        assert_eq!(confirm_discard(&nobody, |_| panic!("nothing is lost")), Ok(()));
    }

    /// The person who has new shares dealt could name their own keys, read a share, and encrypt it again to its holder.
    #[test]
    fn refuses_to_sign_with_a_share_that_was_dealt_to_other_keys() {
        let (folder, stranger) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (private_file, shares) = create_custodian_with_shares(folder.path());
        let private = custodian_files::read_private_key_file(&private_file).unwrap();
        let path = folder.path().join("bob.share");
        std::fs::write(&path, shares[1].to_string()).unwrap();
        let new = custodian_files::decrypt_and_verify_share_file(&path, &private).unwrap();
        assert!(resharing_dealt_to(private.keys.clone(), &new).check_dealt_to_own_keys(&new, &private).is_ok());
        let (_, _, theirs) =
            custodian_files::generate_and_write_key_files(custodian_identity("bob"), stranger.path(), false, None)
                .unwrap();
        for keys in [
            CustodianKeys { recipient: theirs.recipient.clone(), ..private.keys.clone() },
            CustodianKeys { signing: theirs.signing, ..private.keys.clone() },
            theirs,
        ] {
            let refused = resharing_dealt_to(keys, &new).check_dealt_to_own_keys(&new, &private);
            assert!(refused.is_err_and(|error| error.message.contains("that person may have read it")));
        }
    }
}
