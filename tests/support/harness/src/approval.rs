//! Approves calls that wait for custodians, with the command line.

use crate::cluster::ProcessCluster;
use crate::custodian::TestCustodian;
use crate::error::{ErrorContext, Result};
use crate::pki::path;
use crate::tool::Ran;

/// The request id in the error message of a call that waits for approval.
pub fn parse_approval_id(refused: &Ran) -> Result<String> {
    let number = find_approval_id(&refused.stderr).filter(|_| refused.code == 1);
    number.map(str::to_owned).context(format!("no call waits for approval: {} {}", refused.code, refused.stderr.trim()))
}

pub(crate) fn find_approval_id(message: &str) -> Option<&str> {
    let number = message.split_whitespace().skip_while(|word| *word != "request").nth(1)?.trim_end_matches(';');
    (number.len() == 32).then_some(number)
}

/// A custodian reviews a call, and then approves it. Returns the result of the approval.
pub fn approve_as_custodian(cluster: &ProcessCluster, who: &TestCustodian, number: &str) -> Result<Ran> {
    let tool = cluster.cli_as(&who.credentials);
    let args = ["--output", "json", "approval", "sign", number, "--identity", path(&who.private)];
    let shown = tool.must(&args)?.json()?;
    (shown["signed"] == false).then_some(()).context("`approval sign` signed without --yes")?;
    tool.run(&[&args[..], &["--yes"]].concat())
}

/// Has each of these custodians approve a call.
pub fn approve_as_custodians(cluster: &ProcessCluster, who: &[TestCustodian], number: &str) -> Result<()> {
    for custodian in who {
        let signed = approve_as_custodian(cluster, custodian, number)?;
        (signed.code == 0).then_some(()).context(format!("{} could not approve: {}", custodian.name, signed.stderr))?;
    }
    Ok(())
}

/// Runs a command that waits for approval, has these custodians approve it, and runs it again.
pub fn run_with_approvals(cluster: &ProcessCluster, who: &[TestCustodian], args: &[&str]) -> Result<Ran> {
    let administrator = cluster.cli_as(&cluster.administrator);
    let number = parse_approval_id(&administrator.run(args)?)?;
    approve_as_custodians(cluster, who, &number)?;
    administrator.must(args)
}
