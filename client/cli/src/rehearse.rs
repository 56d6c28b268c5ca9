//! `claviger custodian rehearse` and `claviger operator shares`: whether the custodians still have their shares.

use crate::clock;
use crate::custody::{self, Opened, Private};
use crate::display::time;
use crate::failure::Failure;
use crate::files::at;
use crate::known_clusters::{KnownCluster, Trust};
use crate::offer::{self, bearer};
use crate::output::{Report, table};
use crate::proof::VerifiedCluster;
use crate::settings::Settings;
use clap::Args;
use claviger_client::v1;
use claviger_core::custody::share::ShareContext;
use claviger_core::custody::share_verification;
use claviger_core::member_list::Custodians;
use claviger_core::name::Lineage;
use claviger_core::time::UnixMs;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

pub const REHEARSE_EXAMPLES: &str = "\
Proves to the cluster, with a signature, that you have your share. The share stays on this machine. This does not \
open or stop anything. Do it when you have received your share, and once a year: with the files and the machine that \
you would use in an emergency. Your certificate must be the custodian's own.

Examples:
  claviger custodian rehearse alice.share --identity alice.custodian";
pub const SHARES_EXAMPLES: &str = "\
Shows who holds the shares that open the cluster, and when each holder last proved theirs: in a rehearsal, at an \
opening, or when the share was new.

Examples:
  claviger operator shares
  claviger operator shares --output json";

/// Largest difference between this machine's clock and the cluster's at which a share signs, in milliseconds. Wrong
/// clocks are common, but a time that is days away may be an attack.
const CLOCKS_MS_MAX: u64 = 86_400_000;

/// A share that is shown.
#[derive(Args)]
pub struct Rehearse {
    /// The share file.
    #[arg(value_name = "SHARE_FILE")]
    share: PathBuf,
    /// The custodian's private file, NAME.custodian.
    #[arg(long, value_name = "FILE")]
    identity: PathBuf,
    #[command(flatten)]
    trust: Trust,
}

/// Proves to the cluster that a custodian has their share.
pub async fn rehearse(ask: &Rehearse, settings: &Settings) -> Result<Report, Failure> {
    let private = custody::read_private(&ask.identity)?;
    let opened = custody::open_share(&ask.share, &private)?;
    let client = settings.client()?;
    bearer(&client, &opened)?;
    let answer = client.shares().await?;
    let (stand, custodians) = proven(&answer, opened.file.context.lineage())?;
    stand.compare(&ask.identity, ask.trust, None)?;
    let holder = custodians.holders.iter().find(|holder| holder.index == opened.share.index());
    // The node lists the keys that shares were dealt to only for the current shares.
    let present = opened.file.context.epoch() == custodians.epoch;
    if present && !custody::is_meant(holder.map(|holder| &holder.keys), &private) {
        return Err(Failure::new(format!("nothing is signed: {}", offer::READ_BEFORE)));
    }
    let proof = signed(&ask.share, (&private, &opened), &custodians, UnixMs(answer.time_ms))?;
    let said = client.prove_share(v1::ProveShareRequest { time_ms: answer.time_ms, proof: Some(proof) }).await?;
    let (index, count) = (opened.file.index, said.shares.len());
    let text =
        format!("your share, {index} of {count}, is one of those that open the cluster\n\n{}", text(&said.shares));
    Ok(Report::new(json!({ "share": index, "shares": listed(&said.shares), "revision": said.revision }), text))
}

pub async fn show(settings: &Settings) -> Result<Report, Failure> {
    let answer = settings.client()?.shares().await?;
    let opens = format!("any {} of these open the cluster", answer.threshold);
    let json = json!({ "threshold": answer.threshold, "shares": listed(&answer.shares) });
    Ok(Report::new(json, format!("{opens}\n\n{}", text(&answer.shares))))
}

/// The proven state of the cluster, and the holders of its present shares.
fn proven(answer: &v1::ListSharesResponse, lineage: &Lineage) -> Result<(KnownCluster, Custodians), Failure> {
    let strange = || {
        Failure::new("nothing is signed: the node sent no valid proof of who holds the shares of your cluster")
            .next("check --addr, and ask the operators which nodes belong to the cluster")
    };
    let proven = VerifiedCluster::read(answer.proof.as_ref()).ok_or_else(strange)?;
    let custodians = proven.present_custodians(&answer.custodians).ok_or_else(strange)?;
    let ours = proven.chain.lineage() == Some(*lineage);
    let stand = proven.stand().filter(|_| ours).ok_or_else(strange)?;
    Ok((stand, custodians))
}

fn signed(
    path: &Path,
    (private, opened): (&Private, &Opened),
    custodians: &Custodians,
    moment: UnixMs,
) -> Result<v1::ShareSignature, Failure> {
    let lineage = opened.file.context.lineage();
    let context = ShareContext::of(*lineage, custodians).ok();
    let counts = context.is_some_and(|context| opened.share.check(&context, &custodians.holders).is_ok());
    if opened.file.context.epoch() > custodians.epoch {
        return Err(at(path, "opens nothing yet: the new shares have not replaced the old ones")
            .next("keep it, and rehearse with the old one; `claviger custodian accept` proves the new one"));
    }
    if !counts {
        return Err(at(path, "opens nothing now: newer shares have replaced it")
            .next("`claviger custodian verify SHARE_FILE --identity FILE --online` says which of your files counts"));
    }
    if clock::now().0.abs_diff(moment.0) > CLOCKS_MS_MAX {
        return Err(Failure::new(format!(
            "nothing is signed: the node's clock says {moment}, but this machine's clock says {}",
            clock::now()
        ))
        .next("correct the clock that is wrong"));
    }
    Ok(private.agree(&share_verification::matter(lineage, custodians, moment), opened))
}

fn listed(shares: &[v1::Share]) -> Vec<Value> {
    let one = |share: &v1::Share| {
        let last = share.proven_time.as_ref().map(|stamp| time(Some(stamp)));
        json!({ "index": share.index, "holder": share.holder, "proven_time": last, "barred": share.barred })
    };
    shares.iter().map(one).collect()
}

const BARRED: &str = "; does not count: its holder no longer has the custodian's role (`claviger role get URI`)";

/// The holders whose shares are missing in a ceremony, one a line. Marks those whose shares do not count.
pub fn missing(holders: &[String], shares: &[v1::Share]) -> String {
    let barred = |holder: &str| shares.iter().any(|share| share.barred && share.holder == holder);
    let line = |holder: &String| format!("\n  {holder}{}", if barred(holder) { BARRED } else { "" });
    holders.iter().map(line).collect()
}

fn text(shares: &[v1::Share]) -> String {
    let row = |share: &v1::Share| {
        let mut last = if share.proven_time.is_some() { time(share.proven_time.as_ref()) } else { "never".to_owned() };
        if share.barred {
            last += BARRED;
        }
        vec![share.index.to_string(), share.holder.clone(), last]
    };
    table(&["share", "holder", "last proven"], &shares.iter().map(row).collect::<Vec<_>>())
}
