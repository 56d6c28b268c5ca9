//! Verifies and replaces shares under load, and has their holders approve a root key rotation.

use super::DrillState;
use claviger_harness::approval::{approve, parse_approval_id};
use claviger_harness::custodian::TestCustodian;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::fixture::{TEST_KEY, encrypt, ensure_key};
use claviger_harness::openpgp::GpgKeyring;
use claviger_harness::pki::path;
use serde_json::Value;
use std::path::Path;

/// Every custodian verifies their share, which unseals nothing. Initialization is complete only after that.
pub async fn verify_shares(drill: &mut DrillState) -> Result<()> {
    drill.narrator.begin_step("Custodians verify their shares");
    let early = drill.cluster.tool(&drill.cluster.administrator).run(&["key", "create", "early"])?;
    let refused = early.code == 1 && early.stderr.contains("not proven their share");
    drill.narrator.check(refused, "two custodians have not verified their shares yet, so no key can be created")?;
    for who in &drill.holders {
        let share = drill.share_path(who);
        let args = ["custodian", "rehearse", path(&share), "--identity", path(&who.private)];
        drill.cluster.tool(&who.credentials).must(&args)?;
    }
    let output =
        drill.cluster.tool(&drill.cluster.operator).must(&["--output", "json", "operator", "shares"])?.json()?;
    let shown = output["shares"].as_array().context("a list of shares")?;
    let proven = shown.iter().filter(|share| share["proven_time"].is_string()).count();
    let what = "every custodian has verified their share; no share left its holder";
    drill.narrator.check_eq(&proven, &drill.holders.len(), what)?;
    ensure_key(&drill.cluster, TEST_KEY).await?;
    drill.sealed = encrypt(&drill.cluster, 1, TEST_KEY, b"before").await?;
    drill.narrator.note("a key is created, and a message is encrypted");
    Ok(())
}

/// Rotates the root key once three of five custodians have approved, without a failed call.
pub async fn rotate_root_key(drill: &mut DrillState) -> Result<()> {
    drill.narrator.begin_step("The root key is rotated, which three of five custodians must approve");
    let administrator = drill.cluster.tool(&drill.cluster.administrator);
    let ticket = drill.cluster.folder.join("unwanted.ticket");
    let waits = parse_approval_id(&administrator.run(&["operator", "join", "9", "--ticket", path(&ticket)])?)?;
    drill.narrator.note("even in a new cluster, a join ticket needs the custodians' approval");
    let (ada, ben, cleo) = (&drill.holders[0], &drill.holders[1], &drill.holders[2]);
    drill.cluster.tool(&ben.credentials).must(&["approval", "withdraw", &waits])?;
    administrator.must(&["role", "set", &ada.uri(), "--kind", "administrator", "--kind", "custodian"])?;
    let listed = ["RotateRoot", "CreateJoinTicket", "AddSlot", "AllowCertificate"].map(|call| ["--operation", call]);
    administrator.must(&[&["approval", "policy", "--approvals", "3"], &listed.concat()[..]].concat())?;
    let theirs = parse_approval_id(&drill.cluster.tool(&ada.credentials).run(&["operator", "rotate-root"])?)?;
    let own = approve(&drill.cluster, ada, &theirs)?;
    drill
        .narrator
        .check(own.code == 1, format_args!("{} requests the rotation, and cannot approve her own request", ada.name))?;
    drill.cluster.tool(&ben.credentials).must(&["approval", "withdraw", &theirs])?;

    let callers = drill.start_workers("rotate")?;
    let number = parse_approval_id(&administrator.run(&["operator", "rotate-root"])?)?;
    drill
        .narrator
        .note(format_args!("an administrator requests the rotation: it waits for approval as request {number}"));
    for who in [ada, ben, cleo] {
        let signed = approve(&drill.cluster, who, &number)?;
        drill.narrator.check(signed.code == 0, format_args!("{} reads and signs it", who.name))?;
    }
    let output = administrator.must(&["--output", "json", "operator", "rotate-root"])?.json()?;
    drill.narrator.check_eq(
        &output["root"],
        &Value::from(2),
        "the repeated command succeeds: root key 2 is in place",
    )?;
    drill.check_no_call_failed(callers).await
}

/// The same people get new shares.
pub async fn refresh_shares(drill: &mut DrillState) -> Result<()> {
    drill.narrator.begin_step("New shares for the same five people");
    let (callers, dealt) = (drill.start_workers("refresh")?, drill.cluster.folder.join("refreshed"));
    let args = ["--output", "json", "operator", "refresh", "--out", path(&dealt)];
    let output = drill.cluster.tool(&drill.cluster.administrator).must(&args)?.json()?;
    drill.accept_new_shares(&output, &drill.holders, &dealt)?;
    drill.shares = dealt;
    drill.check_no_call_failed(callers).await
}

/// Three of five become four of seven. The old shares open nothing from then on.
pub async fn rekey_to_four_of_seven(drill: &mut DrillState) -> Result<()> {
    drill.narrator.begin_step("Two more custodians: four of seven open the cluster from now on");
    let (tool, folder) = (drill.cluster.tool(&drill.cluster.administrator), drill.cluster.folder.join("custodians"));
    let (authority, keys) = (&drill.cluster.callers, GpgKeyring::create(drill.cluster.folder.path())?);
    keys.generate_key("gus")?;
    let gus = TestCustodian::create_with_args(&tool, authority, folder.clone(), "gus", &["--openpgp", "gus"])?;
    drill.narrator.note("gus has his private file encrypted to an OpenPGP key; gpg opens it whenever he needs it");
    let mut holders = vec![gus];
    holders.extend(drill.holders.clone());
    holders.push(TestCustodian::create(&tool, authority, folder.clone(), "fay")?);
    let callers = drill.start_workers("rekey")?;
    let dealt = drill.cluster.folder.join("new-shares");
    let mut args = vec!["--output", "json", "operator", "rekey", "--threshold", "4", "--out", path(&dealt)];
    args.extend(holders.iter().flat_map(|who| ["--custodian", path(&who.public)]));
    let output = tool.must(&args)?.json()?;
    drill.accept_new_shares(&output, &holders, &dealt)?;
    drill.check_no_call_failed(callers).await?;
    let ada = drill.holders[0].clone();
    let old = drill.share_path(&ada);
    (drill.holders, drill.shares, drill.threshold, drill.openpgp) = (holders, dealt, 4, Some(keys));
    drill.cluster.tool_at(1, &drill.cluster.operator)?.must(&["operator", "seal"])?;
    let refused = ada.offer_share(drill.cluster.node(1)?.address(), &old)?;
    drill.narrator.check(refused.code == 1, format_args!("node 1 is sealed; {}'s old share is refused", ada.name))?;
    drill.offer_shares(1)?;
    drill.check_all_open("four new shares open it").await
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
            done = self.cluster.tool(&who.credentials).must(&args)?.json()?["progress"]["done"].clone();
            self.narrator.note(format_args!("{} verifies the new share", who.name));
        }
        self.narrator.check_eq(&done, &Value::Bool(true), "after the last custodian, the new shares are in place")
    }
}
