//! `claviger custodian rehearse` and `claviger operator shares`: check whether the custodians still have their shares.

use crate::clock;
use crate::commands::custody::cluster_proof::VerifiedCluster;
use crate::commands::custody::custodian_files::{self, CustodianPrivateKeys, DecryptedShare, ShareFileArgs};
use crate::commands::custody::offer_share::{self, check_caller_is_holder};
use crate::commands::custody::rollback_check::{ProvenClusterState, RollbackArgs};
use crate::display::format_timestamp;
use crate::failure::Failure;
use crate::files::file_error;
use crate::output::{CommandReport, format_table};
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::v1;
use claviger_core::cluster::member_list::Custodians;
use claviger_core::custody::share::ShareContext;
use claviger_core::custody::share_verification;
use claviger_core::name::Lineage;
use claviger_core::time::UnixMs;
use serde_json::{Value, json};
use std::path::Path;

pub const REHEARSE_EXAMPLES: &str = "\
Sends the cluster a signature that proves that you have your share. The share stays on this machine, and no node is \
opened or stopped. You must connect with your own custodian certificate.

Rehearse when you receive your share, and then once a year. Use the same files and the same machine that you would use \
in an emergency.

Examples:
  claviger custodian rehearse alice.share --private-file alice.custodian";
pub const SHARES_EXAMPLES: &str = "\
Shows who holds the current shares, and when each custodian last proved that they have their share. Custodians prove \
this when they rehearse, open the cluster, or accept a new share.

Examples:
  claviger operator shares
  claviger operator shares --output json";

/// The command refuses to sign if this machine's clock differs from the cluster's by more than this many milliseconds. Wrong
/// clocks are common, but a difference of days may be an attack.
const CLOCKS_MS_MAX: u64 = 86_400_000;

/// A share that is shown.
#[derive(Args)]
pub struct RehearseArgs {
    #[command(flatten)]
    files: ShareFileArgs,
    #[command(flatten)]
    trust: RollbackArgs,
}

/// Proves to the cluster that a custodian has their share.
pub async fn prove_share_to_cluster(args: &RehearseArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let files = args.files.resolve(settings)?;
    let private = custodian_files::read_private_key_file(&files.private)?;
    let opened = custodian_files::decrypt_and_verify_share_file(&files.share, &private)?;
    let client = settings.new_client()?;
    check_caller_is_holder(&client, &opened)?;

    let answer = client.shares().await?;
    let (state, custodians) = verify_share_list(&answer, opened.file.context.lineage())?;
    state.check_rollback_and_save(&files.private, args.trust, None)?;

    let holder = custodians.holders.iter().find(|holder| holder.index == opened.share.index());
    // Check which keys the share was dealt to. This is possible only for a current share, because the node lists these keys only for
    // the current shares.
    let present = opened.file.context.epoch() == custodians.epoch;
    if present && !custodian_files::is_dealt_to(holder.map(|holder| &holder.keys), &private) {
        return Err(Failure::new(format!("nothing is signed: {}", offer_share::SHARE_EXPOSED_WARNING)));
    }

    let proof = sign_share_proof(&files.share, &private, &opened, &custodians, UnixMs(answer.time_ms))?;
    let response = client.prove_share(v1::ProveShareRequest { time_ms: answer.time_ms, proof: Some(proof) }).await?;

    let index = opened.file.index;
    let count = response.shares.len();
    let text = format!(
        "your share, {index} of {count}, is one of those that open the cluster\n\n{}",
        shares_table(&response.shares)
    );
    Ok(CommandReport::new(
        json!({ "share": index, "shares": shares_json(&response.shares), "revision": response.revision }),
        text,
    ))
}

pub async fn show_shares(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let answer = settings.new_client()?.shares().await?;
    let opens = format!("any {} of these open the cluster", answer.threshold);
    let json = json!({ "threshold": answer.threshold, "shares": shares_json(&answer.shares) });
    Ok(CommandReport::new(json, format!("{opens}\n\n{}", shares_table(&answer.shares))))
}

/// Verifies the answer. Returns the proven state of the cluster, and the holders of its current shares.
fn verify_share_list(
    answer: &v1::ListSharesResponse,
    lineage: &Lineage,
) -> Result<(ProvenClusterState, Custodians), Failure> {
    let invalid_proof = || {
        Failure::new("nothing is signed: the node sent no valid proof of who holds the shares of your cluster")
            .with_next_step("check --addr, and ask the operators which nodes belong to the cluster")
    };

    let cluster = VerifiedCluster::from_proof(answer.proof.as_ref()).ok_or_else(invalid_proof)?;
    let custodians = cluster.current_custodians(&answer.custodians).ok_or_else(invalid_proof)?;
    let ours = cluster.chain.lineage() == Some(*lineage);
    let state = cluster.proven_state().filter(|_| ours).ok_or_else(invalid_proof)?;
    Ok((state, custodians))
}

fn sign_share_proof(
    path: &Path,
    private: &CustodianPrivateKeys,
    opened: &DecryptedShare,
    custodians: &Custodians,
    moment: UnixMs,
) -> Result<v1::ShareSignature, Failure> {
    let lineage = opened.file.context.lineage();
    let context = ShareContext::from_custodians(*lineage, custodians).ok();
    let counts = context.is_some_and(|context| opened.share.verify_digest(&context, &custodians.holders).is_ok());
    if opened.file.context.epoch() > custodians.epoch {
        return Err(file_error(path, "cannot open the cluster yet: the new shares have not replaced the old ones")
            .with_next_step(
                "keep this share, and rehearse with the old share; `claviger custodian accept` proves the new share",
            ));
    }
    if !counts {
        return Err(file_error(path, "can no longer open the cluster: newer shares have replaced it").with_next_step(
            "`claviger custodian verify SHARE_FILE --private-file FILE --online` shows whether a share file is current",
        ));
    }

    if clock::now().0.abs_diff(moment.0) > CLOCKS_MS_MAX {
        return Err(Failure::new(format!(
            "nothing is signed: the node's clock says {moment}, but this machine's clock says {}",
            clock::now()
        ))
        .with_next_step("correct the clock that is wrong"));
    }

    Ok(private.sign_consent(&share_verification::digest_to_sign(lineage, custodians, moment), opened))
}

fn shares_json(shares: &[v1::Share]) -> Vec<Value> {
    let one = |share: &v1::Share| {
        let last = share.proven_time.as_ref().map(|stamp| format_timestamp(Some(stamp)));
        json!({ "index": share.index, "holder": share.holder, "proven_time": last, "barred": share.barred })
    };
    shares.iter().map(one).collect()
}

const BARRED_NOTE: &str = "; does not count: its holder no longer has the custodian's role (`claviger role get URI`)";

/// Lists the holders who have not yet offered their shares to a ceremony, one per line. Marks each holder who is barred from offering
/// a share.
pub fn missing_holders_text(holders: &[String], shares: &[v1::Share]) -> String {
    let barred = |holder: &str| shares.iter().any(|share| share.barred && share.holder == holder);
    let line = |holder: &String| format!("\n  {holder}{}", if barred(holder) { BARRED_NOTE } else { "" });
    holders.iter().map(line).collect()
}

fn shares_table(shares: &[v1::Share]) -> String {
    let row = |share: &v1::Share| {
        let mut last =
            if share.proven_time.is_some() { format_timestamp(share.proven_time.as_ref()) } else { "never".to_owned() };
        if share.barred {
            last += BARRED_NOTE;
        }
        vec![share.index.to_string(), share.holder.clone(), last]
    };
    format_table(&["share", "holder", "last proven"], &shares.iter().map(row).collect::<Vec<_>>())
}
