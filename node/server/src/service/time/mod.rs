//! Cluster time, and the checks of this node's clock.

mod clock_offset;
pub(super) mod clock_watch;
pub(super) mod cluster_time;
