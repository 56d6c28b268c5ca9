//! Compares every format with the vectors in `docs/vectors/`.

mod sealed;
mod signed;
