//! Verifies and replaces shares under load, and has their holders approve a root key rotation.

use super::Drill;
use claviger_harness::approval::{approve, number_of};
use claviger_harness::error::{About, Result};
use claviger_harness::openpgp::Keys;
use claviger_harness::people::Custodian;
use claviger_harness::pki::path;
use claviger_harness::stage::{WITNESS, create, encrypt};
use serde_json::Value;
use std::path::Path;

/// Every custodian verifies their share, which unseals nothing. Initialization is complete only after that.
pub async fn rehearse(drill: &mut Drill) -> Result<()> {
    drill.tale.step("Custodians verify their shares");
    let early = drill.cluster.tool(&drill.cluster.administrator).run(&["key", "create", "early"])?;
    let refused = early.code == 1 && early.stderr.contains("not proven their share");
    drill.tale.check(refused, "two custodians have not verified their shares yet, so no key can be created")?;
    for who in &drill.holders {
        let share = drill.share(who);
        let words = ["custodian", "rehearse", path(&share), "--identity", path(&who.private)];
        drill.cluster.tool(&who.credentials).must(&words)?;
    }
    let said = drill.cluster.tool(&drill.cluster.operator).must(&["--output", "json", "operator", "shares"])?.json()?;
    let shown = said["shares"].as_array().about("a list of shares")?;
    let proven = shown.iter().filter(|share| share["proven_time"].is_string()).count();
    let what = "every custodian has verified their share; no share left its holder";
    drill.tale.same(&proven, &drill.holders.len(), what)?;
    create(&drill.cluster, WITNESS).await?;
    drill.sealed = encrypt(&drill.cluster, 1, WITNESS, b"before").await?;
    drill.tale.tell("a key is created, and a message is encrypted");
    Ok(())
}

/// Rotates the root key once three of five custodians have approved, without a failed call.
pub async fn rotate_the_root_key(drill: &mut Drill) -> Result<()> {
    drill.tale.step("The root key is rotated, which three of five custodians must approve");
    let administrator = drill.cluster.tool(&drill.cluster.administrator);
    let ticket = drill.cluster.folder.join("unwanted.ticket");
    let waits = number_of(&administrator.run(&["operator", "join", "9", "--ticket", path(&ticket)])?)?;
    drill.tale.tell("even in a new cluster, a join ticket needs the custodians' approval");
    let (ada, ben, cleo) = (&drill.holders[0], &drill.holders[1], &drill.holders[2]);
    drill.cluster.tool(&ben.credentials).must(&["approval", "withdraw", &waits])?;
    administrator.must(&["role", "set", &ada.uri(), "--kind", "administrator", "--kind", "custodian"])?;
    let listed = ["RotateRoot", "CreateJoinTicket", "AddSlot", "AllowCertificate"].map(|call| ["--operation", call]);
    administrator.must(&[&["approval", "policy", "--approvals", "3"], &listed.concat()[..]].concat())?;
    let theirs = number_of(&drill.cluster.tool(&ada.credentials).run(&["operator", "rotate-root"])?)?;
    let own = approve(&drill.cluster, ada, &theirs)?;
    drill
        .tale
        .check(own.code == 1, format_args!("{} requests the rotation, and cannot approve her own request", ada.name))?;
    drill.cluster.tool(&ben.credentials).must(&["approval", "withdraw", &theirs])?;

    let callers = drill.callers("rotate")?;
    let number = number_of(&administrator.run(&["operator", "rotate-root"])?)?;
    drill.tale.tell(format_args!("an administrator requests the rotation: it waits for approval as request {number}"));
    for who in [ada, ben, cleo] {
        let signed = approve(&drill.cluster, who, &number)?;
        drill.tale.check(signed.code == 0, format_args!("{} reads and signs it", who.name))?;
    }
    let said = administrator.must(&["--output", "json", "operator", "rotate-root"])?.json()?;
    drill.tale.same(&said["root"], &Value::from(2), "the repeated command succeeds: root key 2 is in place")?;
    drill.nobody_noticed(callers).await
}

/// The same people get new shares.
pub async fn refresh(drill: &mut Drill) -> Result<()> {
    drill.tale.step("New shares for the same five people");
    let (callers, dealt) = (drill.callers("refresh")?, drill.cluster.folder.join("refreshed"));
    let words = ["--output", "json", "operator", "refresh", "--out", path(&dealt)];
    let said = drill.cluster.tool(&drill.cluster.administrator).must(&words)?.json()?;
    drill.all_accept(&said, &drill.holders, &dealt)?;
    drill.shares = dealt;
    drill.nobody_noticed(callers).await
}

/// Three of five become four of seven. The old shares open nothing from then on.
pub async fn rekey(drill: &mut Drill) -> Result<()> {
    drill.tale.step("Two more custodians: four of seven open the cluster from now on");
    let (tool, folder) = (drill.cluster.tool(&drill.cluster.administrator), drill.cluster.folder.join("custodians"));
    let (authority, keys) = (&drill.cluster.callers, Keys::at(drill.cluster.folder.path())?);
    keys.make("gus")?;
    let gus = Custodian::create_with(&tool, authority, folder.clone(), "gus", &["--openpgp", "gus"])?;
    drill.tale.tell("gus has his private file encrypted to an OpenPGP key; gpg opens it whenever he needs it");
    let mut holders = vec![gus];
    holders.extend(drill.holders.clone());
    holders.push(Custodian::create(&tool, authority, folder.clone(), "fay")?);
    let callers = drill.callers("rekey")?;
    let dealt = drill.cluster.folder.join("new-shares");
    let mut words = vec!["--output", "json", "operator", "rekey", "--threshold", "4", "--out", path(&dealt)];
    words.extend(holders.iter().flat_map(|who| ["--custodian", path(&who.public)]));
    let said = tool.must(&words)?.json()?;
    drill.all_accept(&said, &holders, &dealt)?;
    drill.nobody_noticed(callers).await?;
    let ada = drill.holders[0].clone();
    let old = drill.share(&ada);
    (drill.holders, drill.shares, drill.threshold, drill.openpgp) = (holders, dealt, 4, Some(keys));
    drill.cluster.tool_at(1, &drill.cluster.operator)?.must(&["operator", "seal"])?;
    let refused = ada.offer(drill.cluster.node(1)?.address(), &old)?;
    drill.tale.check(refused.code == 1, format_args!("node 1 is sealed; {}'s old share is refused", ada.name))?;
    drill.bring_shares(1)?;
    drill.all_are_open("four new shares open it").await
}

impl Drill {
    /// Every holder verifies their new share, and consents with their old one if they have one. `output` is that of the
    /// administrator's command.
    fn all_accept(&self, said: &Value, holders: &[Custodian], dealt: &Path) -> Result<()> {
        let digest = said["resharing"]["digest"].as_str().about("a digest")?;
        let mut done = Value::Bool(false);
        for who in holders {
            let (new, old) = (dealt.join(format!("{}.share", who.name)), self.share(who));
            let mut words = vec!["--output", "json", "custodian", "accept", path(&new)];
            if old.exists() {
                words.extend([path(&old), "--resharing", digest]);
            }
            words.extend(["--identity", path(&who.private)]);
            done = self.cluster.tool(&who.credentials).must(&words)?.json()?["progress"]["done"].clone();
            self.tale.tell(format_args!("{} verifies the new share", who.name));
        }
        self.tale.same(&done, &Value::Bool(true), "after the last custodian, the new shares are in place")
    }
}
