//! The transactions of custody. Callers find them in [`crate::decide`], beside all others.

pub(crate) mod init;
pub(crate) mod reshare;
pub(crate) mod root_key;
pub(crate) mod seal;
pub(crate) mod slots;
pub(crate) mod terms;
pub(crate) mod verify_share;
