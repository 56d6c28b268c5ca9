//! Calls that manage keys, their versions and their aliases.

pub(super) mod aliases;
mod cut_off_learners;
pub(super) mod lifecycle;
pub(super) mod policy;
mod rotation;
pub(super) mod transfer;
pub(super) mod versions;
