//! Keys in an HSM, and the state of this node's HSM.

pub(super) mod derivation;
pub(super) mod inventory;
pub(super) mod signing;
pub(super) mod status;
pub(super) mod versions;
