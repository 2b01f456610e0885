//! `[loss_detection]`: the thresholds for mass deletion and mass overwrite.

use std::sync::OnceLock;

use backup::patterns::Patterns;
use backup::source::SourceConfig;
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
    /// Name patterns of the namespaces whose losses are routine.
    pub temporary_namespaces: Vec<String>,
    /// Whether findings, and so the coordinators and notifications, name the affected namespaces.
    pub disclose_namespaces: bool,
    #[serde(skip)]
    temporary_patterns: OnceLock<Patterns>,
}

impl Default for LossDetectionConfig {
    fn default() -> Self {
        Self {
            threshold_percent: 30,
            min_items: 5,
            window_days: 14,
            skip_sources: Vec::new(),
            temporary_namespaces: Vec::new(),
            disclose_namespaces: false,
            temporary_patterns: OnceLock::new(),
        }
    }
}

impl LossDetectionConfig {
    pub(crate) const fn window_millis(&self) -> u64 {
        self.window_days * 86_400_000
    }

    pub(crate) fn is_temporary(&self, namespace: &str) -> bool {
        let compile = || Patterns::new(&self.temporary_namespaces).unwrap_or_default();
        self.temporary_patterns.get_or_init(compile).matches(namespace.as_bytes())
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
        for pattern in &self.temporary_namespaces {
            let is_allowed =
                |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-*?[]{},".contains(c);
            if !pattern.chars().all(is_allowed) || Patterns::new(&[pattern]).is_err() {
                problems.push(format!(
                    "loss_detection.temporary_namespaces: {pattern:?} cannot match a namespace: use a \
                     lowercase name or glob, such as \"preview-*\""
                ));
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
