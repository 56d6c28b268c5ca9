//! Reads the cluster's status after a revocation, as the command line does in `client/cli/src/revocation.rs`.

use super::calls::RegionCalls;
use crate::invariants::cut_off::LearnerWarnings;
use claviger_core::cluster::member_list::MemberRole;
use claviger_core::name::Revision;
use claviger_proto::peer::v1::PeerSeal;
use claviger_server::service::NodeStatusView;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const LOCAL_ANSWERS_LAPSE: Duration = Duration::from_millis(2_100);
const FIRST_POLL_DELAY: Duration = Duration::from_millis(25);

/// `None` if the command would warn that it could not check the nodes.
pub async fn await_all_nodes(calls: &RegionCalls<'_>, revision: Revision) -> Option<LearnerWarnings> {
    let lapse = Instant::now() + LOCAL_ANSWERS_LAPSE;
    let mut delay = FIRST_POLL_DELAY;

    loop {
        let status = calls.read_cluster_status().await;
        let status = status.filter(|status| status.raft_status.position.revision >= revision);
        let behind = status
            .map(|status| Vec::from_iter(status.nodes.into_iter().filter(|node| may_lack_revision(node, revision))));

        if behind.as_ref().is_some_and(Vec::is_empty) || Instant::now() >= lapse {
            return Some(behind?.iter().filter_map(|node| Some((node.node, cut_off_time_left(node)?))).collect());
        }
        sleep_until(lapse.min(Instant::now() + delay)).await;
        delay *= 2;
    }
}

fn may_lack_revision(node: &NodeStatusView, revision: Revision) -> bool {
    match &node.member {
        Some(member) if member.role == MemberRole::Retired => cut_off_time_left(node).is_some(),
        Some(member) if member.disk.is_witness() => false,
        _ => node.report.as_ref().is_none_or(|report| report.seal() == PeerSeal::Open && report.revision < revision.0),
    }
}

fn cut_off_time_left(node: &NodeStatusView) -> Option<Duration> {
    let reported = node.report.as_ref().and_then(|report| report.cut_off_ms_left);
    reported.or(node.lease_ms_left).filter(|ms| *ms > 0).map(Duration::from_millis)
}
