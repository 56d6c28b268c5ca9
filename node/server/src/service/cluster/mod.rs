//! The state of this node and its cluster: health, status, feature level and backups.

pub(super) mod backups;
pub(super) mod certificates;
pub(super) mod copy_lag;
pub(super) mod cut_off;
pub(super) mod feature_level;
pub(super) mod health;
pub(super) mod lease;
pub(super) mod node_status;
pub(super) mod second_region;
pub(super) mod snapshot;
