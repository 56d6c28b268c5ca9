//! A small cluster of ledgers without the server on top, for tests that call the ledger directly.

pub mod cluster;
