//! The description and the tags of a key, in `key create`, `key update` and `key get`.

use crate::display::quote_unless_plain;
use crate::failure::Failure;
use crate::output::CommandReport;
use crate::pairs::parse_name_value_pair;
use clap::Args;
use claviger_client::v1;
use serde_json::json;
use std::collections::BTreeMap;

/// Information for people and tools.
#[derive(Args)]
pub struct AnnotationArgs {
    /// A description of the key, of up to 8,192 characters.
    #[arg(long, value_name = "TEXT")]
    pub description: Option<String>,
    /// Set a tag, and keep the other tags. Unlike a label, a tag can be any text, and the AWS KMS API shows it. Can be
    /// repeated.
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = parse_name_value_pair)]
    tags: Vec<(String, String)>,
}

impl AnnotationArgs {
    pub fn is_empty(&self) -> bool {
        self.description.is_none() && self.tags.is_empty()
    }

    pub fn unique_tags(&self) -> Result<BTreeMap<String, String>, Failure> {
        let tags = BTreeMap::from_iter(self.tags.clone());
        if tags.len() == self.tags.len() { Ok(tags) } else { Err(Failure::new("a tag is given twice")) }
    }
}

/// Adds the annotations to the report. Escapes control characters, because other callers wrote these texts.
pub fn add_to_report(mut report: CommandReport, annotations: Option<v1::KeyAnnotations>) -> CommandReport {
    let v1::KeyAnnotations { description, tags, aliases } = annotations.unwrap_or_default();
    let mut lines = Vec::from_iter((!description.is_empty()).then(|| format!("description  {description:?}")));
    lines.extend(aliases.iter().map(|alias| format!("alias        {alias}")));
    lines.extend(
        tags.iter()
            .map(|(name, value)| format!("tag          {}={}", quote_unless_plain(name), quote_unless_plain(value))),
    );
    report.text = format!("{}\n\n{}", report.text.trim_end(), lines.join("\n"));
    report.json["annotations"] = json!({ "description": description, "tags": tags, "aliases": aliases });
    report
}
