//! The forms in which results and errors are printed.

use clap::ValueEnum;
use serde::Deserialize;

/// How to answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OutputFormat {
    /// For people. The layout may change between versions.
    #[default]
    Table,
    /// For programs: one JSON value, in a stable format.
    Json,
    /// For spreadsheets. Only `audit search` supports it.
    Csv,
}
