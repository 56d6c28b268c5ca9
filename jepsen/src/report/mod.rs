//! Writes a run's history for other tools and for people.

mod edn;
mod timeline;

pub use edn::format_edn;
pub use timeline::draw_timeline;
