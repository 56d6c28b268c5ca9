//! Approves calls that wait for custodians, with the command line.

use crate::cluster::ProcessCluster;
use crate::custodian::TestCustodian;
use crate::error::{ErrorContext, Result};
use crate::pki::path;
use crate::tool::Ran;

/// The request id in the error message of a call that waits for approval.
pub fn parse_approval_id(refused: &Ran) -> Result<String> {
    let tokens = refused.stderr.split_whitespace();
    let number = tokens.skip_while(|word| *word != "request").nth(1).unwrap_or_default().trim_end_matches(';');
    let good = refused.code == 1 && number.len() == 32;
    good.then(|| number.to_owned()).context(format!(
        "no call waits for approval: {} {}",
        refused.code,
        refused.stderr.trim()
    ))
}

/// A custodian reviews a call, and then approves it. Returns the result of the approval.
pub fn approve_as_custodian(cluster: &ProcessCluster, who: &TestCustodian, number: &str) -> Result<Ran> {
    let tool = cluster.cli_as(&who.credentials);
    let args = ["--output", "json", "approval", "sign", number, "--identity", path(&who.private)];
    let shown = tool.must(&args)?.json()?;
    (shown["signed"] == false).then_some(()).context("`approval sign` signed without --yes")?;
    tool.run(&[&args[..], &["--yes"]].concat())
}

/// Runs a command that waits for approval, has these custodians approve it, and runs it again.
pub fn run_with_approvals(cluster: &ProcessCluster, who: &[TestCustodian], args: &[&str]) -> Result<Ran> {
    let administrator = cluster.cli_as(&cluster.administrator);
    let number = parse_approval_id(&administrator.run(args)?)?;
    for custodian in who {
        let signed = approve_as_custodian(cluster, custodian, &number)?;
        (signed.code == 0).then_some(()).context(format!("{} could not approve: {}", custodian.name, signed.stderr))?;
    }
    administrator.must(args)
}
