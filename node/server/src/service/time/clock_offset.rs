//! Measures how far this node's clock is from the clocks of the other voters.

use crate::service::Service;
use crate::service::cluster::node_status::STATUS_WAIT;
use crate::service::peer_calls::STATUS_REQUEST;
use claviger_core::name::NodeId;
use claviger_env::network::FrameKind;
use claviger_proto::peer::v1::StatusResponse;
use futures_util::future::join_all;

impl Service {
    /// Asks the other voters for their clocks, and sets `claviger_clock_offset_seconds`.
    pub async fn update_clock_offset_metric(&self) {
        let members = self.ledger.status().members;
        let others = members.iter().filter(|(node, votes)| *votes && *node != self.config.node);
        let offsets = join_all(others.map(|(node, _)| self.measure_clock_offset_ms(*node))).await;

        self.metrics.set_clock_offset_ms(choose_median_offset(offsets.into_iter().flatten().collect()));
    }

    /// Returns the offset from the peer's clock, which is positive if this node is ahead. The offset is 0 if the peer reports any time
    /// between the start and the end of the call, so a slow answer does not distort the result.
    async fn measure_clock_offset_ms(&self, peer: NodeId) -> Option<i64> {
        let before = self.env.clock.now();
        let (_, report): (_, StatusResponse) =
            self.call_peer(peer, FrameKind::Status, &STATUS_REQUEST, STATUS_WAIT).await.ok()?;
        let after = self.env.clock.now();

        let closest = report.clock_ms.max(before.0).min(after.0);
        closest.checked_signed_diff(report.clock_ms).filter(|_| report.clock_ms > 0)
    }
}

/// Returns the median offset by absolute value. Of two middle values, picks the smaller one, so that a node reports no offset if it
/// belongs to a majority of correct clocks.
fn choose_median_offset(mut offsets: Vec<i64>) -> Option<i64> {
    offsets.sort_unstable_by_key(|offset| offset.unsigned_abs());
    offsets.get(offsets.len().checked_sub(1)? / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clock_in_the_minority_has_an_offset() {
        assert_eq!(choose_median_offset(vec![-420, 0]), Some(0));
        assert_eq!(choose_median_offset(vec![420, 0, 420, 0]), Some(0));
        assert_eq!(choose_median_offset(vec![-420, 0, -420, -420]), Some(-420));
        assert_eq!(choose_median_offset(vec![]), None);
    }
}
