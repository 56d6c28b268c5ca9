//! Programs that were written for a release still work, and data that a release stored still opens.

mod archives;
mod client;
mod phrases;
mod proto;
mod requests;
mod stored;
