//! Approves calls that wait for custodians, with the command line.

use crate::cluster::Cluster;
use crate::error::{About, Result};
use crate::people::Custodian;
use crate::pki::path;
use crate::tool::Ran;

/// The request id in the error message of a call that waits for approval.
pub fn number_of(refused: &Ran) -> Result<String> {
    let words = refused.stderr.split_whitespace();
    let number = words.skip_while(|word| *word != "request").nth(1).unwrap_or_default().trim_end_matches(';');
    let good = refused.code == 1 && number.len() == 32;
    good.then(|| number.to_owned()).about(format!(
        "no call waits for approval: {} {}",
        refused.code,
        refused.stderr.trim()
    ))
}

/// A custodian reviews a call, and then approves it. Returns the result of the approval.
pub fn approve(cluster: &Cluster, who: &Custodian, number: &str) -> Result<Ran> {
    let tool = cluster.tool(&who.credentials);
    let words = ["--output", "json", "approval", "sign", number, "--identity", path(&who.private)];
    let shown = tool.must(&words)?.json()?;
    (shown["signed"] == false).then_some(()).about("`approval sign` signed without --yes")?;
    tool.run(&[&words[..], &["--yes"]].concat())
}

/// Runs a command that waits for approval, has these custodians approve it, and runs it again.
pub fn approved(cluster: &Cluster, who: &[Custodian], words: &[&str]) -> Result<Ran> {
    let administrator = cluster.tool(&cluster.administrator);
    let number = number_of(&administrator.run(words)?)?;
    for custodian in who {
        let signed = approve(cluster, custodian, &number)?;
        (signed.code == 0).then_some(()).about(format!("{} could not approve: {}", custodian.name, signed.stderr))?;
    }
    administrator.must(words)
}
