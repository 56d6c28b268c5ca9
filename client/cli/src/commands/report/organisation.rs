//! Evidence that auditors also ask for, but that the organisation must supply because no key store can provide it.

use super::evidence_line::{Controls, EvidenceLine};

pub fn evidence_lines() -> Vec<EvidenceLine> {
    let line = |id, title, what: &str, controls: Controls| EvidenceLine {
        finding: format!("Show {what}."),
        ..EvidenceLine::new(id, title, controls)
    };

    vec![
        line(
            "training",
            "Training",
            "that administrators and custodians were trained",
            Controls { pci_dss: "12.6", iso_27001: "A.6.3", soc_2: "CC2.2", hipaa: "164.308(a)(5)", ..Controls::NONE },
        ),
        line(
            "premises",
            "Premises",
            "who can enter the rooms of nodes, HSMs and shares",
            Controls {
                pci_dss: "9.2",
                iso_27001: "A.7.1 A.7.2",
                soc_2: "CC6.4",
                hipaa: "164.310(a)",
                ..Controls::NONE
            },
        ),
        line(
            "risk_analysis",
            "Risk analysis",
            "your assessment of the risks",
            Controls {
                pci_dss: "12.3",
                iso_27001: "6.1.2",
                soc_2: "CC3.2",
                hipaa: "164.308(a)(1)(ii)(A)",
                gdpr: "32(2) 35",
            },
        ),
        line(
            "legal_basis",
            "Legal basis",
            "why you may process the data that these keys protect",
            Controls { gdpr: "6", ..Controls::NONE },
        ),
        line(
            "incidents",
            "Incident handling",
            "your plan for incidents, and its use",
            Controls {
                pci_dss: "12.10",
                iso_27001: "A.5.24 A.5.26",
                soc_2: "CC7.4",
                hipaa: "164.308(a)(6)",
                gdpr: "33",
            },
        ),
        line(
            "restore_tests",
            "Tests of recovery",
            "the notes of a rehearsed restore",
            Controls {
                iso_27001: "A.5.30",
                soc_2: "A1.3",
                hipaa: "164.308(a)(7)(ii)(D)",
                gdpr: "32(1)(d)",
                ..Controls::NONE
            },
        ),
        line(
            "suppliers",
            "Suppliers",
            "your agreements with hosts and other suppliers",
            Controls { pci_dss: "12.8", iso_27001: "A.5.19", soc_2: "CC9.2", hipaa: "164.308(b)", gdpr: "28" },
        ),
    ]
}
