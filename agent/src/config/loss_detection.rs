//! `[loss_detection]`: the thresholds for mass deletion and mass overwrite.

use point::source::SourceConfig;
use serde::Deserialize;

/// Thresholds for the findings `source-mass-deletion` and `source-mass-overwrite`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LossDetectionConfig {
    /// Share of a source's items that must be deleted or corrupted.
    pub threshold_percent: u64,
    /// Number of items that must be lost.
    pub min_items: u64,
    /// Period over which losses add up.
    pub window_days: u64,
    /// Names of the sources that are not checked.
    pub skip_sources: Vec<String>,
}

impl Default for LossDetectionConfig {
    fn default() -> Self {
        Self { threshold_percent: 30, min_items: 5, window_days: 14, skip_sources: Vec::new() }
    }
}

impl LossDetectionConfig {
    pub(crate) const fn window_millis(&self) -> u64 {
        self.window_days * 86_400_000
    }

    pub(super) fn check(&self, sources: &[SourceConfig], problems: &mut Vec<String>) {
        for (key, value, max) in [
            ("threshold_percent", self.threshold_percent, 100),
            ("min_items", self.min_items, 1_000_000),
            ("window_days", self.window_days, 90),
        ] {
            if !(1..=max).contains(&value) {
                problems.push(format!("loss_detection.{key}: {value}: use 1 to {max}"));
            }
        }
        let names: Vec<&str> = sources.iter().map(|source| source.name.as_str()).collect();
        for name in self.skip_sources.iter().filter(|name| !names.contains(&name.as_str())) {
            problems.push(format!(
                "loss_detection.skip_sources: no source is named {name:?}: use one of {}",
                names.join(", ")
            ));
        }
    }
}
