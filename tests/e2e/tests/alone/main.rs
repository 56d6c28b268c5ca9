//! Suites that measure how long callers wait. They are a program of their own, so that `cargo test` runs no other suite beside them.

mod fairness;
