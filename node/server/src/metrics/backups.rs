//! Metrics about the data that the confirmed backups do not cover yet. They are set at each scrape.

use super::state::OptionalGauge;
use claviger_core::decide::BackupCoverage;
use claviger_core::name::Revision;
use prometheus_client::registry::Registry;

pub(crate) struct CoverageMetrics {
    confirmed_revision: OptionalGauge,
    material_without_backup: OptionalGauge,
    shares_without_backup: OptionalGauge,
}

impl CoverageMetrics {
    pub fn register(registry: &mut Registry) -> CoverageMetrics {
        let mut register = |name, help| {
            let gauge = OptionalGauge::default();
            registry.register(name, help, gauge.clone());
            gauge
        };

        CoverageMetrics {
            confirmed_revision: register(
                "confirmed_backup_revision",
                "The revision in the newest confirmed backup; 0 for none",
            ),
            material_without_backup: register(
                "key_material_without_backup",
                "1 while a key version or an object is in no confirmed backup",
            ),
            shares_without_backup: register(
                "shares_without_backup",
                "1 while no confirmed backup has the current shares and slots",
            ),
        }
    }

    /// `coverage` is None below feature level 9. The metrics are then left out.
    pub fn update(&self, coverage: Option<BackupCoverage>) {
        let Some(coverage) = coverage else { return };
        *self.confirmed_revision.0.lock() = Some(coverage.confirmed.map_or(0, |backup| backup.revision.0) as f64);
        *self.material_without_backup.0.lock() = Some(coverage.lacks_material().into());

        let opens_no_backup = coverage.restorable_revision() == Revision::ZERO || coverage.lacks_slots();
        *self.shares_without_backup.0.lock() = Some(opens_no_backup.into());
    }
}
