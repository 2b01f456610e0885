//! Assigns the sources of a backup to restore targets. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use bundle::Manifest;

use super::target::{RestoreTarget, TargetFit};

/// Returns the selected sources that each target restores. A source goes to the target with the
/// best fit for any of its items. On a tie, the first target wins.
pub fn assign_sources(
    manifest: &Manifest,
    chosen: Option<&BTreeSet<String>>,
    targets: &[Box<dyn RestoreTarget>],
) -> Vec<BTreeSet<String>> {
    let mut best: BTreeMap<&str, Vec<TargetFit>> = BTreeMap::new();
    for status in &manifest.source_statuses {
        best.insert(&status.source, vec![TargetFit::Never; targets.len()]);
    }
    for item in &manifest.items {
        let fits =
            best.entry(&item.key.source).or_insert_with(|| vec![TargetFit::Never; targets.len()]);
        for (fit, target) in fits.iter_mut().zip(targets) {
            if *fit < TargetFit::Home {
                *fit = target.fit(item).max(*fit);
            }
        }
    }
    // A source with no fitting items goes to the first target that accepts items of any kind.
    let is_general = |place: &usize| best.values().any(|fits| fits[*place] == TargetFit::Copy);
    let general = (0..targets.len()).find(is_general);
    let mut assignments = vec![BTreeSet::new(); targets.len()];
    for (source, fits) in best {
        if chosen.is_some_and(|chosen| !chosen.contains(source)) {
            continue;
        }
        let most = fits.iter().copied().max().unwrap_or(TargetFit::Never);
        let place = match most {
            TargetFit::Never => general,
            most => fits.iter().position(|fit| *fit == most),
        };
        if let Some(sources) = place.and_then(|place| assignments.get_mut(place)) {
            sources.insert(source.to_owned());
        }
    }
    assignments
}
