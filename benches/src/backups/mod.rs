//! Helpers shared by the benchmarks that compare strongroom's backups with restic's. The two tools
//! run one after the other in each run, in alternating order and from the same machine state.

pub(crate) mod large_file;
pub(crate) mod restic;
pub(crate) mod small_files;

use std::path::Path;

use anyhow::Result;

use crate::backups::restic::Restic;
use crate::files;
use crate::report::figure::{BenchmarkReport, BetterDirection, Figure, RunSamples};

/// Runs our step and the baseline's step, if there is one. The order alternates between runs.
pub(crate) fn alternate(
    run: usize,
    source: &Path,
    mut ours: impl FnMut() -> Result<()>,
    peer: Option<impl FnMut() -> Result<()>>,
) -> Result<()> {
    let Some(mut peer) = peer else {
        files::sync_and_warm_cache(source)?;
        return ours();
    };
    let sides: [&mut dyn FnMut() -> Result<()>; 2] =
        if run.is_multiple_of(2) { [&mut ours, &mut peer] } else { [&mut peer, &mut ours] };
    for side in sides {
        files::sync_and_warm_cache(source)?;
        side()?;
    }
    Ok(())
}

/// Defines a benchmark figure with restic as the baseline.
pub(crate) const fn versus_restic(
    name: &'static str,
    unit: &'static str,
    target: Option<f64>,
    note: &'static str,
) -> Figure {
    Figure {
        name,
        unit,
        better: BetterDirection::Less,
        target,
        peer_name: "restic",
        how: restic::INSTALL_HINT,
        note,
    }
}

/// Looks for restic, and prints its version or installation instructions.
pub(crate) fn find_restic() -> Result<Option<Restic>> {
    let restic = Restic::find()?;
    match &restic {
        Some(restic) => {
            crate::progress::print_progress(&format!("comparing with {}", restic.version))
        }
        None => crate::progress::print_progress(&format!("restic is {}", restic::INSTALL_HINT)),
    }
    Ok(restic)
}

/// Adds several figures to the report.
pub(crate) fn report_all(
    report: &mut BenchmarkReport,
    figures: &[(Figure, &RunSamples)],
) -> Result<()> {
    figures.iter().try_for_each(|(figure, runs)| report.add(*figure, runs))
}

/// Converts a byte count to a figure value.
#[allow(clippy::cast_precision_loss)] // far below the 2^53 up to which a float counts every byte
pub(crate) const fn bytes(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn backups_alternate_their_order() {
        let source = tempfile::tempdir().unwrap();
        let order = RefCell::new(String::new());
        for run in 0..3 {
            let step = |name| {
                let order = &order;
                move || {
                    order.borrow_mut().push(name);
                    Ok(())
                }
            };
            alternate(run, source.path(), step('o'), Some(step('p'))).unwrap();
        }
        assert_eq!(order.into_inner(), "oppoop");
    }
}
