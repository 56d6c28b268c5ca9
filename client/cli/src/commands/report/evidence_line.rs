//! One line of the report: a piece of evidence, what was found, and the controls that it relates to.

use claviger_core::time::UnixMs;
use serde_json::{Map, Value, json};

/// The JSON name and the title of each standard. The control numbers were checked against the copies of the standards that are listed in
/// `docs/report.md`.
pub const STANDARDS: [(&str, &str); 5] = [
    ("pci_dss", "PCI DSS 4.0.1"),
    ("iso_27001", "ISO/IEC 27001:2022"),
    ("soc_2", "SOC 2"),
    ("hipaa", "HIPAA (45 CFR)"),
    ("gdpr", "GDPR (article)"),
];

/// The control numbers for each of [`STANDARDS`], separated by spaces.
#[derive(Clone, Copy)]
pub struct Controls {
    pub pci_dss: &'static str,
    pub iso_27001: &'static str,
    pub soc_2: &'static str,
    pub hipaa: &'static str,
    pub gdpr: &'static str,
}

impl Controls {
    pub const NONE: Controls = Controls { pci_dss: "", iso_27001: "", soc_2: "", hipaa: "", gdpr: "" };

    /// Returns the control numbers in the order of [`STANDARDS`].
    pub fn to_array(self) -> [&'static str; STANDARDS.len()] {
        [self.pci_dss, self.iso_27001, self.soc_2, self.hipaa, self.gdpr]
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvidenceStatus {
    /// The cluster's data confirms the statement in the line's title.
    Shown,
    /// The cluster's data does not confirm the statement in the line's title.
    Missing,
    /// No key store can provide this evidence.
    NotFromHere,
}

impl EvidenceStatus {
    pub fn label(self) -> &'static str {
        match self {
            EvidenceStatus::Shown => "shown",
            EvidenceStatus::Missing => "missing",
            EvidenceStatus::NotFromHere => "not from here",
        }
    }
}

pub struct EvidenceLine {
    /// The line's name in JSON and in links. It never changes.
    pub id: &'static str,
    pub title: &'static str,
    pub controls: Controls,
    pub status: EvidenceStatus,
    pub finding: String,
    /// The start of the period that the finding covers. None if the finding is only about the present.
    pub since: Option<UnixMs>,
    /// Commands that reproduce the finding.
    pub commands: Vec<String>,
    /// The details, with a name for each column.
    pub columns: &'static [&'static str],
    pub rows: Vec<Vec<String>>,
}

impl EvidenceLine {
    pub fn new(id: &'static str, title: &'static str, controls: Controls) -> EvidenceLine {
        EvidenceLine {
            id,
            title,
            controls,
            status: EvidenceStatus::NotFromHere,
            finding: String::new(),
            since: None,
            commands: Vec::new(),
            columns: &[],
            rows: Vec::new(),
        }
    }

    pub fn with_status_and_finding(self, is_shown: bool, finding: impl Into<String>) -> EvidenceLine {
        EvidenceLine {
            status: if is_shown { EvidenceStatus::Shown } else { EvidenceStatus::Missing },
            finding: finding.into(),
            ..self
        }
    }

    pub fn with_since(self, since: impl Into<Option<UnixMs>>) -> EvidenceLine {
        EvidenceLine { since: since.into(), ..self }
    }

    pub fn with_command(mut self, command: impl Into<String>) -> EvidenceLine {
        self.commands.push(command.into());
        self
    }

    pub fn with_details_table(
        self,
        columns: &'static [&'static str],
        rows: impl IntoIterator<Item = Vec<String>>,
    ) -> EvidenceLine {
        EvidenceLine { columns, rows: rows.into_iter().collect(), ..self }
    }

    pub fn to_json(&self, area: &str) -> Value {
        let numbers = |((id, _), numbers): (&(&str, _), &str)| (id.to_string(), numbers.split_whitespace().collect());
        let controls: Map<_, _> = STANDARDS.iter().zip(self.controls.to_array()).map(numbers).collect();

        let cell = |(name, text): (&&str, &String)| (name.replace(' ', "_"), json!(text));
        let details: Vec<Map<_, _>> =
            self.rows.iter().map(|row| self.columns.iter().zip(row).map(cell).collect()).collect();

        json!({
            "id": self.id, "area": area, "title": self.title, "status": self.status.label().replace(' ', "_"),
            "finding": self.finding, "since": self.since.map(|since| since.to_string()), "commands": self.commands,
            "controls": controls, "details": details,
        })
    }
}
