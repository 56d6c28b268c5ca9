//! A cluster may have no Prometheus. So each alert that means "data or keys will be lost" must also make `doctor` notify.

use super::backups::{BackupHistory, describe_gap, describe_late_region, judge_backups};
use super::destructions::{PendingDestruction, Refusals};
use super::{CheckFinding, Severity, custody, keys, nodes};
use crate::backup_status::BackupGap;
use crate::display::to_timestamp;
use claviger_client::v1;
use claviger_core::decide::{BackupProblem, subject};
use claviger_core::time::{DAY_MS, UnixMs};
use std::collections::BTreeMap;

const RULES: &str = include_str!("../../../../../deploy/prometheus/claviger.rules.yml");
const NOW: UnixMs = UnixMs(1_000 * DAY_MS);

fn days_ago(days: u64) -> Option<prost_types::Timestamp> {
    Some(to_timestamp(UnixMs(NOW.0 - days * DAY_MS)))
}

fn history_with_confirmation(days: u64, problem: Option<BackupProblem>) -> BackupHistory {
    let mut history = BackupHistory::default();
    history.add_record(&v1::AuditPage {
        operation: "ConfirmSnapshot".into(),
        outcome: "ok".into(),
        time: days_ago(days),
        destination_name: problem.map(subject::for_backup_problem).unwrap_or_default().into(),
        ..Default::default()
    });
    history
}

/// What `doctor` finds in the situation of an alert. None for an alert that this test does not know.
fn find_in_situation_of(alert: &str) -> Option<Vec<CheckFinding>> {
    let reported = |problem| history_with_confirmation(1, Some(problem)).list_reported_problems(NOW);

    Some(match alert {
        "ClavigerHsmKeysMissing" => {
            nodes::find_missing_hsm_keys(&[v1::NodeStatus { hsm_keys_missing: Some(1), ..Default::default() }])
                .collect()
        }
        "ClavigerRecordsUnreadable" | "ClavigerKeysUnreadable" => {
            Vec::from_iter(keys::find_unreadable_records(&v1::NodeStatus {
                unreadable_records: 1,
                ..Default::default()
            }))
        }
        "ClavigerKeysWithoutBackup" => vec![describe_gap(BackupGap::NewMaterial), describe_gap(BackupGap::NoBackup)],
        "ClavigerSharesWithoutBackup" => vec![describe_gap(BackupGap::OldShares(1)), describe_gap(BackupGap::OldSlots)],
        "ClavigerKeyPendingDestructionUsed" => {
            let pending = PendingDestruction::for_object(&v1::Object::default(), NOW.plus_ms(29 * DAY_MS));
            vec![pending.to_finding(&Refusals::from([Default::default()]), NOW)]
        }
        "ClavigerShareNotProven" => {
            let share = |days| v1::Share { proven_time: days_ago(days), ..Default::default() };
            custody::find_share_risks(&[400, 1, 1, 1, 1].map(share), 3, NOW)
        }
        "ClavigerPeerLate" => vec![describe_late_region()],
        "ClavigerDiverged" => vec![nodes::describe_diverged_node(1)],
        "ClavigerBackupOld" => judge_backups(&history_with_confirmation(3, None), None, &[], NOW).findings,
        "ClavigerBackupsMissing" => judge_backups(&BackupHistory::default(), None, &[], NOW).findings,
        "ClavigerBackupsGone" => reported(BackupProblem::EarlierBackupsGone),
        "ClavigerBackupWentBack" => reported(BackupProblem::LostChanges),
        _ => return None,
    })
}

#[test]
fn each_alert_about_a_loss_makes_doctor_notify() {
    let mut is_about_loss = BTreeMap::new();
    for rule in RULES.split("- alert: ").skip(1) {
        is_about_loss.insert(rule.lines().next().unwrap(), rule.contains("risk: data loss"));
    }
    assert!(is_about_loss.values().any(|is_about_loss| *is_about_loss));

    for (alert, is_about_loss) in is_about_loss {
        let findings = find_in_situation_of(alert);
        assert_eq!(
            findings.is_some(),
            is_about_loss,
            "{alert} needs both `risk: data loss` and a situation, or neither"
        );

        if let Some(findings) = findings {
            assert!(!findings.is_empty(), "{alert}");
            assert!(findings.iter().all(|finding| finding.severity != Severity::Note), "{alert}: {findings:?}");
        }
    }
}
