//! Verifies the audit logs. Then stops the cluster, or leaves it running and prints how to use it.

use super::{Scene, say};
use claviger_harness::book::verify;
use claviger_harness::error::Result;
use std::path::Path;
use std::time::Duration;

const STOP_WITHIN: Duration = Duration::from_secs(20);

/// Verifies every node's audit log offline, against the node's certificate.
pub fn books(scene: &mut Scene, keep: bool) -> Result<()> {
    scene.tale.step("The audit logs are verified");
    if !keep {
        for node in &mut scene.cluster.nodes {
            node.stop(STOP_WITHIN)?;
        }
        scene.tale.tell("all nodes stopped gracefully; their audit logs are read offline");
    }
    for id in 1..=3 {
        let pages = verify(&scene.cluster, id)?;
        scene.tale.check(pages > 0, format_args!("node {id}: {pages} records, none missing, none changed"))?;
    }
    Ok(())
}

/// Writes the report, and prints what to try next.
pub fn end(scene: &mut Scene, keep: bool) -> Result<()> {
    scene.report.seconds = scene.tale.seconds();
    let written = scene.report.write()?;
    let (gaps, seconds) = (&scene.report.gaps, scene.report.seconds);
    say(format_args!(
        "\nAll checks passed in {seconds:.0} s. After the leader was killed: {:.0} ms until the next encryption, {:.0} ms until the next new key. \
         Details: {}",
        gaps.encrypt_ms,
        gaps.create_ms,
        written.display()
    ));
    if keep { leave(scene) } else { farewell() }
}

fn farewell() -> Result<()> {
    say(
        "Nothing is left running. `KEEP=1 make demo` leaves the cluster for you; docs/tour.md walks through it step by step.",
    );
    Ok(())
}

fn leave(scene: &Scene) -> Result<()> {
    scene.cluster.folder.keep()?;
    say("\nKEEP=1: the nodes keep running. To use them:");
    for line in scene.cluster.tool(&scene.cluster.administrator).exports() {
        say(format_args!("  {line}"));
    }
    let binary = claviger_harness::tool::binary("claviger")?;
    say(format_args!("  export PATH={}:$PATH", binary.parent().unwrap_or(Path::new(".")).display()));
    say("  claviger operator status");
    say("  claviger console");
    let pids: Vec<_> = scene.report.nodes.iter().map(|n| n.pid.to_string()).collect();
    say(format_args!("To stop them: kill {}", pids.join(" ")));
    say(format_args!("and, when they have exited: rm -r {}", scene.cluster.folder.path().display()));
    Ok(())
}
