//! `claviger report`: what the cluster can show of itself to an auditor. It lists evidence, and never says that a standard is met.

mod access;
mod activity;
mod continuity;
mod custody;
mod facts;
mod keys;
mod line;
mod logging;
mod organisation;
pub mod page;

use crate::audit::search::instant;
use crate::clock;
use crate::display::{to_the_second, unix_ms};
use crate::failure::Failure;
use crate::files::{self, Readers};
use crate::output::{Out, Report};
use crate::settings::Settings;
use clap::Args;
use claviger_client::Client;
use claviger_core::time::UnixMs;
use facts::Facts;
use line::Line;
use serde_json::{Value, json};
use std::path::PathBuf;

pub const EXAMPLES: &str = "\
For an auditor or an administrator. Each line is `shown`, `missing` or `not from here`, names the controls of PCI DSS, \
ISO 27001, SOC 2, HIPAA and GDPR that it bears on, and has the command that shows it again. The report reads the audit \
logs of all nodes in --addr. If records of a member are missing, it says so, and the exit status is 1.

Examples:
  claviger report
  claviger report --html report.html --since 2026-01-01
  claviger report --output json > report.json";

/// The first paragraph of every report.
const SCOPE: &str = "This is evidence that the cluster can give of itself. It does not say whether a standard is met: your auditor \
                     decides that. A control's number means that the line bears on that control, which usually asks for more.";

/// Which period, and where to.
#[derive(Args)]
pub struct Options {
    /// Also write the whole report to this file, as a page that prints well.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Replace a file that is there.
    #[arg(long, requires = "html")]
    force: bool,
    /// The start of the period that is read from the audit logs: a date, or how long ago.
    #[arg(long, value_name = "TIME", default_value = "90d")]
    since: String,
}

/// A whole report.
pub struct Evidence {
    cluster: String,
    lineage: String,
    made_by: String,
    since: UnixMs,
    made: UnixMs,
    /// Why audit records of members are missing; empty if none are.
    incomplete: Vec<String>,
    areas: Vec<(&'static str, Vec<Line>)>,
}

pub async fn run(ask: &Options, settings: &Settings, out: &Out) -> Result<Report, Failure> {
    ask.html.as_deref().map_or(Ok(()), |path| files::refuse_existing(&[path], ask.force))?;
    let (evidence, complete) = Evidence::gather(&settings.client()?, &ask.since).await?;
    let mut text = evidence.text();
    if let Some(path) = &ask.html {
        // It names people and keys.
        files::replace(path, page::document(&evidence).as_bytes(), Readers::Owner)?;
        text += &format!("\nwritten to {}", path.display());
    }
    out.show(&Report::new(evidence.json(), text))?;
    complete.map(|()| Report::silent())
}

impl Evidence {
    /// Also returns whether the audit records of all members were read.
    pub async fn gather(client: &Client, since: &str) -> Result<(Evidence, Result<(), Failure>), Failure> {
        let made = clock::now();
        if since.ends_with('m') {
            crate::output::warn(&format!(
                "--since {since} means minutes, not months; for a longer period give days, such as 180d"
            ));
        }
        let since = unix_ms(Some(&instant(since, "--since", made)?));
        if since >= made {
            return Err(Failure::new(format!("--since must be in the past; it is {made} now")));
        }
        let facts = Facts::gather(client, since, made).await?;
        let areas = vec![
            ("Access", access::lines(&facts)),
            ("Custody of the root key", custody::lines(&facts)),
            ("Keys", keys::lines(&facts)),
            ("Audit log", logging::lines(&facts)),
            ("Continuity", continuity::lines(&facts)),
            ("Your organisation", organisation::lines()),
        ];
        let (cluster, lineage) = (facts.seal.cluster, hex::encode(facts.seal.lineage));
        let (made_by, complete) = (client.identity().to_owned(), facts.uncovered.check());
        Ok((Evidence { cluster, lineage, made_by, since, made, incomplete: facts.uncovered.missing, areas }, complete))
    }

    fn lines(&self) -> impl Iterator<Item = &Line> {
        self.areas.iter().flat_map(|(_, lines)| lines)
    }

    fn period(&self) -> String {
        format!("{} to {}", to_the_second(self.since), to_the_second(self.made))
    }

    fn json(&self) -> Value {
        let lines = self.areas.iter().flat_map(|(area, lines)| lines.iter().map(|line| line.json(area)));
        json!({
            "cluster": self.cluster, "lineage": self.lineage, "made_by": self.made_by, "since": self.since.to_string(),
            "time": self.made.to_string(), "scope": SCOPE, "incomplete": self.incomplete,
            "standards": line::STANDARDS.iter().map(|(id, name)| (id.to_string(), json!(name))).collect::<Value>(),
            "lines": lines.collect::<Vec<_>>(),
        })
    }

    fn text(&self) -> String {
        let mut text = format!("cluster {}, {}\n{SCOPE}\n", self.cluster, self.period());
        for (area, lines) in &self.areas {
            text += &format!("\n{area}\n");
            for line in lines {
                text += &format!("  {:<13}  {}\n", line.status.word(), line.title);
                let commands = line.commands.iter().map(|command| format!("$ {command}"));
                text.extend(
                    [line.finding.clone()].into_iter().chain(commands).map(|more| format!("{:17}{more}\n", "")),
                );
            }
        }
        text + "\n--html FILE and --output json add the controls, and the details of each line"
    }
}
