//! Calls that wait for custodians, as people deal with them.

use crate::cluster::Cluster;
use crate::error::{About, Result};
use crate::people::Custodian;
use crate::pki::path;
use crate::tool::Ran;

/// The number that custodians find a refused call by.
pub fn number_of(refused: &Ran) -> Result<String> {
    let words = refused.stderr.split_whitespace();
    let number = words.skip_while(|word| *word != "request").nth(1).unwrap_or_default().trim_end_matches(';');
    let good = refused.code == 1 && number.len() == 32;
    good.then(|| number.to_owned()).about(format!("nothing waits: {} {}", refused.code, refused.stderr.trim()))
}

/// A custodian looks at a call, and then approves it. What came of the latter.
pub fn approve(cluster: &Cluster, who: &Custodian, number: &str) -> Result<Ran> {
    let tool = cluster.tool(&who.credentials);
    let words = ["--output", "json", "approval", "sign", number, "--identity", path(&who.private)];
    let shown = tool.must(&words)?.json()?;
    (shown["signed"] == false).then_some(()).about("who only looks signs nothing")?;
    tool.run(&[&words[..], &["--yes"]].concat())
}

/// Gives a command that waits for approvals, has those custodians give theirs, and gives it again.
pub fn approved(cluster: &Cluster, who: &[Custodian], words: &[&str]) -> Result<Ran> {
    let administrator = cluster.tool(&cluster.administrator);
    let number = number_of(&administrator.run(words)?)?;
    for custodian in who {
        let signed = approve(cluster, custodian, &number)?;
        (signed.code == 0).then_some(()).about(format!("{} approves: {}", custodian.name, signed.stderr))?;
    }
    administrator.must(words)
}
