//! `claviger report`: collects evidence about the cluster for an auditor. The report never claims that a standard is met.

mod access;
mod activity;
mod continuity;
mod credentials;
mod custody;
mod evidence_line;
mod facts;
mod key_policy;
mod keys;
mod logging;
mod organisation;
mod other_tenants;
pub mod page;

use crate::clock;
use crate::commands::audit::progress::ReadProgress;
use crate::commands::audit::search::parse_time;
use crate::display::{format_time_to_the_second, to_unix_ms};
use crate::failure::Failure;
use crate::files::{self, ReadableBy};
use crate::output::{CommandReport, Printer};
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::Client;
use claviger_core::time::UnixMs;
use evidence_line::EvidenceLine;
use facts::ClusterFacts;
use serde_json::{Value, json};
use std::path::PathBuf;

pub const EXAMPLES: &str = "\
You must be an auditor or an administrator. Each line of the report has a status: `shown`, `missing`, or \
`not from here` (you must supply that evidence yourself). The line also lists the related controls of PCI DSS, ISO \
27001, SOC 2, HIPAA and GDPR, and a command that reproduces the evidence.

The command reads the audit logs of all nodes in --addr. If a member's records are missing, the report says so, and \
the command exits 1.

Examples:
  claviger report
  claviger report --html report.html --since 2026-01-01
  claviger report --output json > report.json";

/// The first paragraph of every report.
const SCOPE: &str = "This is evidence that the cluster can give of itself. It does not say whether a standard is met: your auditor \
                     decides that. A control's number means that the line bears on that control, which usually asks for more.";

/// Which period, and where to.
#[derive(Args)]
pub struct ReportArgs {
    /// Also write the whole report to this file, as a printable HTML page.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Replace an existing file.
    #[arg(long, requires = "html")]
    force: bool,
    /// Read the audit logs from this time on. Pass a date, or an age such as 30d.
    #[arg(long, value_name = "TIME", default_value = "90d")]
    since: String,
}

/// A whole report.
pub struct EvidenceReport {
    cluster: String,
    lineage: String,
    made_by: String,
    since: UnixMs,
    created: UnixMs,
    /// Reasons why audit records of members are missing. Empty if no records are missing.
    incomplete: Vec<String>,
    areas: Vec<(&'static str, Vec<EvidenceLine>)>,
}

pub async fn run(args: &ReportArgs, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    if let Some(path) = &args.html {
        files::refuse_existing(&[path.as_path()], args.force)?;
    }

    let (evidence, complete) =
        EvidenceReport::gather(&settings.new_client()?, &args.since, ReadProgress::on_terminal()).await?;
    let mut text = evidence.to_text();
    if let Some(path) = &args.html {
        // Only the owner may read the file, because the report names people and keys.
        files::write_atomically(path, page::render_document(&evidence).as_bytes(), ReadableBy::Owner)?;
        text += &format!("\nwritten to {}", path.display());
    }

    out.print(&CommandReport::new(evidence.to_json(), text))?;
    complete.map(|()| CommandReport::silent())
}

impl EvidenceReport {
    /// Collects the report. The second return value is an error if the audit records of some member could not be read.
    pub async fn gather(
        client: &Client,
        since: &str,
        progress: ReadProgress,
    ) -> Result<(EvidenceReport, Result<(), Failure>), Failure> {
        let created = clock::now();
        if since.ends_with('m') {
            crate::output::warn(&format!(
                "--since {since} means minutes, not months; for a longer period give days, such as 180d"
            ));
        }
        let since = to_unix_ms(Some(&parse_time(since, "--since", created)?));
        if since >= created {
            return Err(Failure::new(format!("--since must be in the past; it is {created} now")));
        }

        let facts = ClusterFacts::gather(client, since, created, progress).await?;
        let areas = vec![
            ("Access", access::evidence_lines(&facts).into_iter().chain(credentials::evidence_lines(&facts)).collect()),
            ("Custody of the root key", custody::evidence_lines(&facts)),
            ("Keys", keys::evidence_lines(&facts)),
            ("Audit log", logging::evidence_lines(&facts)),
            ("Continuity", continuity::evidence_lines(&facts)),
            ("Your organisation", organisation::evidence_lines()),
        ];

        let complete = facts.gaps.check_complete();
        let report = EvidenceReport {
            cluster: facts.seal.cluster,
            lineage: hex::encode(facts.seal.lineage),
            made_by: client.identity().to_owned(),
            since,
            created,
            incomplete: facts.gaps.missing,
            areas,
        };
        Ok((report, complete))
    }

    fn evidence_lines(&self) -> impl Iterator<Item = &EvidenceLine> {
        self.areas.iter().flat_map(|(_, lines)| lines)
    }

    fn period_text(&self) -> String {
        format!("{} to {}", format_time_to_the_second(self.since), format_time_to_the_second(self.created))
    }

    fn to_json(&self) -> Value {
        let lines = self.areas.iter().flat_map(|(area, lines)| lines.iter().map(|line| line.to_json(area)));
        json!({
            "cluster": self.cluster, "lineage": self.lineage, "made_by": self.made_by, "since": self.since.to_string(),
            "time": self.created.to_string(), "scope": SCOPE, "incomplete": self.incomplete,
            "standards": evidence_line::STANDARDS.iter().map(|(id, name)| (id.to_string(), json!(name))).collect::<Value>(),
            "lines": lines.collect::<Vec<_>>(),
        })
    }

    fn to_text(&self) -> String {
        let mut text = format!("cluster {}, {}\n{SCOPE}\n", self.cluster, self.period_text());
        for (area, lines) in &self.areas {
            text += &format!("\n{area}\n");
            for line in lines {
                text += &format!("  {:<13}  {}\n", line.status.label(), line.title);
                let commands = line.commands.iter().map(|command| format!("$ {command}"));
                text.extend(
                    [line.finding.clone()].into_iter().chain(commands).map(|more| format!("{:17}{more}\n", "")),
                );
            }
        }
        text + "\n--html FILE and --output json add the controls, and the details of each line"
    }
}
