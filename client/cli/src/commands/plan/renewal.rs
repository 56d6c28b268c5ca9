//! The warnings and the remaining steps of a renewal, a change of the CAs and a takeover.

use super::cluster_plan::{ClusterPlan, host_folder};
use super::folders::PlannedFolder;
use super::steps::{PlanStep, delete_keys_step, new_step, script_command};
use crate::clock;
use crate::commands::cert::authority::{AuthorityFolders, CaChangeStep, CallersCa};
use crate::commands::cert::directory::CertificateState;
use crate::commands::cert::lifetime::RENEWED_DAYS_MAX;
use crate::display::pluralize;
use crate::failure::Failure;
use crate::files::file_error;
use crate::x509;
use claviger_core::time::DAY_MS;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// A CA should be changed when it has fewer days left than this. Otherwise, next year's renewal could not issue certificates with their
/// full lifetime.
const CA_CHANGE_DUE_DAYS: u64 = RENEWED_DAYS_MAX + 365;

fn change_command(out: &Path, step: CaChangeStep) -> String {
    let name = match step {
        CaChangeStep::Trust => "trust",
        CaChangeStep::Switch => "switch",
        CaChangeStep::Retire => "retire",
    };
    format!("{} --change-ca {name}", script_command(out, "renew.sh"))
}

/// Refuses a renewal if a CA has expired, or has lost its key.
pub fn check_can_sign(out: &Path) -> Result<(), Failure> {
    for authority in AuthorityFolders::both(out) {
        let problem = match authority.has_key() {
            false => "has no key",
            true if authority.read_expiry()? <= clock::now() => "has expired",
            true => continue,
        };

        let next = change_command(out, authority.pending_step().unwrap_or(CaChangeStep::Trust));
        return Err(Failure::new(format!(
            "the CA in {} {problem}, so it cannot renew certificates",
            authority.current.display()
        ))
        .with_next_step(format!("change the CAs with `{next}`")));
    }
    Ok(())
}

/// Fails if the folder of a host or caller is missing. Its owner has no certificate from the new CA, so retiring the old CA would lock
/// the owner out.
pub fn check_no_folder_is_missing(plan: &ClusterPlan, out: &Path) -> Result<(), Failure> {
    let mut names: Vec<String> = plan.nodes().map(|(number, _)| host_folder(number)).collect();
    names.extend(plan.callers().into_iter().map(|caller| caller.folder));

    let Some(missing) = names.iter().map(|name| out.join(name)).find(|folder| !folder.exists()) else { return Ok(()) };
    Err(file_error(&missing, "is missing, so its owner may still need the old CA").with_next_step(format!(
        "put a copy back without its private keys, run `{}`, and send the owner the new files",
        change_command(out, CaChangeStep::Switch)
    )))
}

/// Returns a renewal step if a certificate expires before next year's renewal. This applies to the 90-day certificates of release 0.4.0.
pub fn overdue_renewal_step(out: &Path, folders: &[PlannedFolder]) -> Option<PlanStep> {
    let first_expiry = folders.iter().filter_map(|folder| folder.certificate_expiry).min()?;
    let days = first_expiry.ms_since(clock::now()) / DAY_MS;

    let text = format!(
        "Renew the certificates now, and follow the script's steps. The first certificate to expire has {} left.",
        pluralize(days, "day")
    );
    (days < 365).then(|| new_step(text, [script_command(out, "renew.sh")]))
}

pub fn list_warnings(out: &Path, folders: &[PlannedFolder], renews: bool) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    if folders.iter().any(|folder| folder.certificate == Some(CertificateState::Expired)) {
        warnings.push(format!("warning: certificates have expired. Run `{}`", script_command(out, "renew.sh")));
    }
    for folder in folders.iter().filter(|folder| renews && folder.certificate.is_none()) {
        warnings.push(format!(
            "warning: {} was moved away, so it is not renewed. Put a copy back, without its private keys, and renew again",
            folder.path.display()
        ));
    }

    if renews {
        let describe = |path: &PathBuf| {
            format!("warning: {} is not in the plan, so it is not renewed. You can delete it", path.display())
        };
        warnings.extend(list_unplanned_folders(out, folders).iter().map(describe));
    }

    let [callers, peers] = AuthorityFolders::both(out);
    let days = callers.read_expiry()?.min(peers.read_expiry()?).ms_since(clock::now()) / DAY_MS;
    if days < CA_CHANGE_DUE_DAYS && callers.pending_step().is_none() {
        warnings.push(format!(
            "warning: a CA has {} left, and a certificate cannot be valid for longer than its CA. Start to change the CAs with `{}`",
            pluralize(days, "day"),
            change_command(out, CaChangeStep::Trust)
        ));
    }
    Ok(warnings)
}

/// Lists the manual steps that switch an existing directory to RSA keys, for appliances that accept only RSA. The steps are manual
/// because `claviger plan` never replaces a key.
pub fn list_rsa_warnings(plan: &ClusterPlan, out: &Path) -> Result<Vec<String>, Failure> {
    let callers = AuthorityFolders::callers(out);
    if plan.callers_ca != Some(CallersCa::Rsa3072) || callers.pending_step().is_some() {
        return Ok(Vec::new());
    }

    if !callers.has_rsa_key() {
        let change = change_command(out, CaChangeStep::Trust);
        return Ok(vec![format!(
            "warning: callers_ca applies only to a new CA. Start to change the CAs with `{change}`"
        )]);
    }

    let mut warnings = Vec::new();
    for (number, _) in plan.nodes() {
        let file = out.join(host_folder(number)).join("tls/server.pem");
        if file.exists() && !x509::read_certificates(&file)?[0].has_rsa_key() {
            warnings.push(format!(
                "warning: {} has no RSA key yet. Delete it and server.key, run this command again, and then deploy.sh",
                file.display()
            ));
        }
    }
    Ok(warnings)
}

fn list_unplanned_folders(out: &Path, planned: &[PlannedFolder]) -> BTreeSet<PathBuf> {
    let all = std::fs::read_dir(out).into_iter().flatten().flatten().map(|entry| entry.path());
    let certified = all.filter(|path| path.join("tls.crt").exists() || path.join("tls/peer.pem").exists());
    certified.filter(|path| planned.iter().all(|folder| folder.path != *path)).collect()
}

fn deploy_step(out: &Path) -> PlanStep {
    new_step("Install the new files on all hosts. The nodes keep running.", [script_command(out, "deploy.sh")])
}

fn continue_change_step(out: &Path) -> Option<PlanStep> {
    let step = AuthorityFolders::callers(out).pending_step()?;
    let text = "Continue the change of the CAs, but only when every host, person and program uses its new files.";
    Some(new_step(text, [change_command(out, step)]))
}

pub fn list_renewal_steps(out: &Path, folders: &[PlannedFolder], changes_cas: bool) -> Vec<PlanStep> {
    let is_renewed = |folder: &&PlannedFolder| folder.certificate == Some(CertificateState::Renewed);
    let by_hand = folders.iter().filter(is_renewed).filter(|folder| !folder.path.join("install.sh").exists());
    let files: String = by_hand.map(|folder| format!("\n  {}", folder.path.join("tls.crt").display())).collect();

    let mut steps = vec![deploy_step(out)];
    if changes_cas {
        let text = "Send each person and program the files ca.crt and tls.crt from their directory. Neither is secret.\n\
                    Include the custodians, and programs that use tokens and need only ca.crt.";
        steps.push(new_step(text, []));
    } else if !files.is_empty() {
        steps.push(new_step(
            format!("Send these files to their owners, and replace your own copy. They are not secret.{files}"),
            [],
        ));
    }

    steps.extend(continue_change_step(out));
    steps
}

pub fn list_takeover_steps(out: &Path) -> Vec<PlanStep> {
    let hand_out = "Give each person and program the files of their new directory, over a private channel. Their roles stay.\n\
                    Custodians keep their share and their private file, and skip their STEPS.txt.";

    let mut steps = vec![deploy_step(out), new_step(hand_out, []), delete_keys_step(out)];
    steps.extend(continue_change_step(out));
    steps
}
