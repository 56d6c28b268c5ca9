//! Verifies and replaces shares under load, and has their holders approve a root key rotation.

use super::DrillState;
use claviger_harness::approval::{approve_as_custodian, parse_approval_id};
use claviger_harness::custodian::TestCustodian;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::fixture::{TEST_KEY, encrypt_as_service, ensure_key};
use claviger_harness::openpgp::GpgKeyring;
use claviger_harness::pki::path;
use serde_json::Value;
use std::path::Path;

/// Every custodian verifies their share, which unseals nothing. Initialization is complete only after that.
pub async fn rehearse_shares_and_create_first_key(drill: &mut DrillState) -> Result<()> {
    drill.narrator.begin_step("Custodians verify their shares");
    let early = drill.cluster.cli_as(&drill.cluster.administrator).run(&["key", "create", "early"])?;
    let refused = early.code == 1 && early.stderr.contains("not proven their share");
    drill
        .narrator
        .check_and_print(refused, "two custodians have not verified their shares yet, so no key can be created")?;
    for who in &drill.holders {
        let share = drill.share_path(who);
        let args = ["custodian", "rehearse", path(&share), "--identity", path(&who.private)];
        drill.cluster.cli_as(&who.credentials).must(&args)?;
    }
    let output =
        drill.cluster.cli_as(&drill.cluster.operator).must(&["--output", "json", "operator", "shares"])?.json()?;
    let shown = output["shares"].as_array().context("a list of shares")?;
    let proven = shown.iter().filter(|share| share["proven_time"].is_string()).count();
    let what = "every custodian has verified their share; no share left its holder";
    drill.narrator.check_eq_and_print(&proven, &drill.holders.len(), what)?;
    ensure_key(&drill.cluster, TEST_KEY).await?;
    drill.sealed = encrypt_as_service(&drill.cluster, 1, TEST_KEY, b"before").await?;
    drill.narrator.print_note("a key is created, and a message is encrypted");
    Ok(())
}

/// Rotates the root key once three of five custodians have approved, without a failed call.
pub async fn rotate_root_key_with_approvals(drill: &mut DrillState) -> Result<()> {
    drill.narrator.begin_step("The root key is rotated, which three of five custodians must approve");
    let administrator = drill.cluster.cli_as(&drill.cluster.administrator);
    let ticket = drill.cluster.folder.join("unwanted.ticket");
    let waits = parse_approval_id(&administrator.run(&["operator", "join", "9", "--ticket", path(&ticket)])?)?;
    drill.narrator.print_note("even in a new cluster, a join ticket needs the custodians' approval");
    let (ada, ben, cleo) = (&drill.holders[0], &drill.holders[1], &drill.holders[2]);
    drill.cluster.cli_as(&ben.credentials).must(&["approval", "withdraw", &waits])?;
    administrator.must(&["role", "set", &ada.uri(), "--kind", "administrator", "--kind", "custodian"])?;
    let listed = ["RotateRoot", "CreateJoinTicket", "AddSlot", "AllowCertificate"].map(|call| ["--operation", call]);
    administrator.must(&[&["approval", "policy", "--approvals", "3"], &listed.concat()[..]].concat())?;
    let theirs = parse_approval_id(&drill.cluster.cli_as(&ada.credentials).run(&["operator", "rotate-root"])?)?;
    let own = approve_as_custodian(&drill.cluster, ada, &theirs)?;
    drill.narrator.check_and_print(
        own.code == 1,
        format_args!("{} requests the rotation, and cannot approve her own request", ada.name),
    )?;
    drill.cluster.cli_as(&ben.credentials).must(&["approval", "withdraw", &theirs])?;

    let callers = drill.start_encrypt_worker_per_node("rotate")?;
    let number = parse_approval_id(&administrator.run(&["operator", "rotate-root"])?)?;
    drill
        .narrator
        .print_note(format_args!("an administrator requests the rotation: it waits for approval as request {number}"));
    for who in [ada, ben, cleo] {
        let signed = approve_as_custodian(&drill.cluster, who, &number)?;
        drill.narrator.check_and_print(signed.code == 0, format_args!("{} reads and signs it", who.name))?;
    }
    let output = administrator.must(&["--output", "json", "operator", "rotate-root"])?.json()?;
    drill.narrator.check_eq_and_print(
        &output["root"],
        &Value::from(2),
        "the repeated command succeeds: root key 2 is in place",
    )?;
    drill.stop_workers_and_check_no_failure(callers).await
}

/// The same people get new shares.
pub async fn refresh_shares(drill: &mut DrillState) -> Result<()> {
    drill.narrator.begin_step("New shares for the same five people");
    let (callers, dealt) = (drill.start_encrypt_worker_per_node("refresh")?, drill.cluster.folder.join("refreshed"));
    let args = ["--output", "json", "operator", "refresh", "--out", path(&dealt)];
    let output = drill.cluster.cli_as(&drill.cluster.administrator).must(&args)?.json()?;
    drill.accept_new_shares(&output, &drill.holders, &dealt)?;
    drill.shares = dealt;
    drill.stop_workers_and_check_no_failure(callers).await
}

/// Three of five become four of seven. The old shares open nothing from then on.
pub async fn rekey_to_four_of_seven(drill: &mut DrillState) -> Result<()> {
    drill.narrator.begin_step("Two more custodians: four of seven open the cluster from now on");
    let (tool, folder) = (drill.cluster.cli_as(&drill.cluster.administrator), drill.cluster.folder.join("custodians"));
    let (authority, keys) = (&drill.cluster.callers, GpgKeyring::create(drill.cluster.folder.path())?);
    keys.generate_key("gus")?;
    let gus = TestCustodian::create_with_args(&tool, authority, folder.clone(), "gus", &["--openpgp", "gus"])?;
    drill
        .narrator
        .print_note("gus has his private file encrypted to an OpenPGP key; gpg opens it whenever he needs it");
    let mut holders = vec![gus];
    holders.extend(drill.holders.clone());
    holders.push(TestCustodian::create(&tool, authority, folder.clone(), "fay")?);
    let callers = drill.start_encrypt_worker_per_node("rekey")?;
    let dealt = drill.cluster.folder.join("new-shares");
    let mut args = vec!["--output", "json", "operator", "rekey", "--threshold", "4", "--out", path(&dealt)];
    args.extend(holders.iter().flat_map(|who| ["--custodian", path(&who.public)]));
    let output = tool.must(&args)?.json()?;
    drill.accept_new_shares(&output, &holders, &dealt)?;
    drill.stop_workers_and_check_no_failure(callers).await?;
    let ada = drill.holders[0].clone();
    let old = drill.share_path(&ada);
    (drill.holders, drill.shares, drill.threshold, drill.openpgp) = (holders, dealt, 4, Some(keys));
    drill.cluster.cli_at_node_as(1, &drill.cluster.operator)?.must(&["operator", "seal"])?;
    let refused = ada.offer_share(drill.cluster.node(1)?.client_address(), &old)?;
    drill
        .narrator
        .check_and_print(refused.code == 1, format_args!("node 1 is sealed; {}'s old share is refused", ada.name))?;
    drill.offer_threshold_of_shares(1)?;
    drill.wait_until_no_node_sealed("four new shares open it").await
}

impl DrillState {
    /// Every holder verifies their new share, and consents with their old one if they have one. `output` is that of the
    /// administrator's command.
    fn accept_new_shares(&self, output: &Value, holders: &[TestCustodian], dealt: &Path) -> Result<()> {
        let digest = output["resharing"]["digest"].as_str().context("a digest")?;
        let mut done = Value::Bool(false);
        for who in holders {
            let (new, old) = (dealt.join(format!("{}.share", who.name)), self.share_path(who));
            let mut args = vec!["--output", "json", "custodian", "accept", path(&new)];
            if old.exists() {
                args.extend([path(&old), "--resharing", digest]);
            }
            args.extend(["--identity", path(&who.private)]);
            done = self.cluster.cli_as(&who.credentials).must(&args)?.json()?["progress"]["done"].clone();
            self.narrator.print_note(format_args!("{} verifies the new share", who.name));
        }
        self.narrator.check_eq_and_print(
            &done,
            &Value::Bool(true),
            "after the last custodian, the new shares are in place",
        )
    }
}
