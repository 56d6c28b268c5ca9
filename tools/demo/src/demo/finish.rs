//! Verifies the audit logs. Then stops the cluster, or leaves it running and prints how to use it.

use super::{DemoState, print_line};
use claviger_harness::audit_log::verify_audit_log_of_node;
use claviger_harness::error::Result;
use std::path::Path;
use std::time::Duration;

const STOP_WITHIN: Duration = Duration::from_secs(20);

/// Verifies every node's audit log offline, against the node's certificate.
pub fn maybe_stop_nodes_and_verify_audit_logs(demo: &mut DemoState, keep: bool) -> Result<()> {
    demo.narrator.begin_step("The audit logs are verified");
    if !keep {
        for node in &mut demo.cluster.nodes {
            node.stop_gracefully(STOP_WITHIN)?;
        }
        demo.narrator.print_note("all nodes stopped gracefully; their audit logs are read offline");
    }
    for id in 1..=3 {
        let records = verify_audit_log_of_node(&demo.cluster, id)?;
        demo.narrator
            .check_and_print(records > 0, format_args!("node {id}: {records} records, none missing, none changed"))?;
    }
    Ok(())
}

/// Writes the report, and prints what to try next.
pub fn write_report_and_print_summary(demo: &mut DemoState, keep: bool) -> Result<()> {
    demo.report.seconds = demo.narrator.elapsed_seconds();
    let written = demo.report.write_json_file()?;
    let (gaps, seconds) = (&demo.report.gaps, demo.report.seconds);
    print_line(format_args!(
        "\nAll checks passed in {seconds:.0} s. After the leader was killed: {:.0} ms until the next encryption, {:.0} ms until the next new key. \
         Details: {}",
        gaps.encrypt_ms,
        gaps.create_ms,
        written.display()
    ));
    if keep { leave_cluster_running(demo) } else { print_next_steps() }
}

fn print_next_steps() -> Result<()> {
    print_line(
        "Nothing is left running. `KEEP=1 make demo` leaves the cluster for you; docs/tour.md walks through it step by step.",
    );
    Ok(())
}

fn leave_cluster_running(demo: &DemoState) -> Result<()> {
    demo.cluster.folder.disable_cleanup()?;
    print_line("\nKEEP=1: the nodes keep running. To use them:");
    for line in demo.cluster.cli_as(&demo.cluster.administrator).export_lines() {
        print_line(format_args!("  {line}"));
    }
    let binary = claviger_harness::tool::binary("claviger")?;
    print_line(format_args!("  export PATH={}:$PATH", binary.parent().unwrap_or(Path::new(".")).display()));
    print_line("  claviger operator status");
    print_line("  claviger console");
    let pids: Vec<_> = demo.report.nodes.iter().map(|n| n.pid.to_string()).collect();
    print_line(format_args!("To stop them: kill {}", pids.join(" ")));
    print_line(format_args!("and, when they have exited: rm -r {}", demo.cluster.folder.path().display()));
    Ok(())
}
