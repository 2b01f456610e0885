//! Benchmark results. A figure has our value, a baseline (another tool or a fixed limit), and their
//! ratio, which is above 1 if strongroom is better. Figures are printed as JSON lines or as a
//! table.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::{Context, Result, bail};
use serde::Serialize;

/// Measured values, one per run.
#[derive(Debug, Default, Clone)]
pub(crate) struct RunSamples {
    /// Values for strongroom.
    pub(crate) ours: Vec<f64>,
    /// Values for the baseline. Empty if the baseline tool is not installed.
    pub(crate) peer: Vec<f64>,
}

/// Whether lower or higher values are better.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BetterDirection {
    /// Lower is better, as for durations and sizes.
    Less,
    /// Higher is better, as for rates.
    More,
}

/// Definition of a benchmark figure.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Figure {
    /// Stable name.
    pub(crate) name: &'static str,
    /// Unit of both values.
    pub(crate) unit: &'static str,
    /// Whether lower or higher values are better.
    pub(crate) better: BetterDirection,
    /// Minimum target ratio, if the project has one.
    pub(crate) target: Option<f64>,
    /// Name of the baseline.
    pub(crate) peer_name: &'static str,
    /// Installation hint, shown if the baseline tool is missing.
    pub(crate) how: &'static str,
    /// Description of the measurement.
    pub(crate) note: &'static str,
}

#[derive(Debug, Serialize)]
struct FigureJson<'a> {
    name: &'static str,
    ours: f64,
    peer: Option<f64>,
    unit: &'static str,
    ratio: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    how: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    target_ratio: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    meets_target: Option<bool>,
    peer_name: &'static str,
    ours_runs: Vec<f64>,
    peer_runs: Vec<f64>,
    note: &'a str,
    machine: &'a str,
}

/// Collects and prints figures.
#[derive(Debug)]
pub(crate) struct BenchmarkReport {
    json: bool,
    machine: String,
    rows: Vec<[String; 7]>,
    missed: Vec<&'static str>,
    /// The ratios so far, by figure name.
    pub(crate) ratios: BTreeMap<&'static str, f64>,
}

impl BenchmarkReport {
    /// Creates a report that prints JSON lines immediately, or a table at the end.
    pub(crate) fn new(json: bool, machine: String) -> Self {
        let heads = ["FIGURE", "OURS", "PEER", "UNIT", "RATIO", "TARGET", "COMPARED WITH"];
        Self {
            json,
            machine,
            rows: vec![heads.map(str::to_owned)],
            missed: Vec::new(),
            ratios: BTreeMap::new(),
        }
    }

    /// Adds a figure, using the medians of its runs.
    pub(crate) fn add(&mut self, figure: Figure, runs: &RunSamples) -> Result<()> {
        let line = line(figure, runs, &self.machine)?;
        self.ratios.extend(line.ratio.map(|ratio| (line.name, ratio)));
        if line.meets_target == Some(false) {
            self.missed.push(line.name);
        }
        if self.json {
            let mut out = std::io::stdout().lock();
            serde_json::to_writer(&mut out, &line)?;
            out.write_all(b"\n")?;
            return Ok(out.flush()?);
        }
        let target = line.target_ratio.map(|target| {
            let met = line.meets_target.map_or("", |met| if met { ", met" } else { ", missed" });
            format!("{target}{met}")
        });
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        self.rows.push([
            line.name.to_owned(),
            line.ours.to_string(),
            or_dash(line.peer.map(|peer| peer.to_string())),
            line.unit.to_owned(),
            or_dash(line.ratio.map(|ratio| ratio.to_string())),
            or_dash(target),
            match line.how {
                None => line.peer_name.to_owned(),
                Some(how) => format!("{}: {how}", line.peer_name),
            },
        ]);
        Ok(())
    }

    /// Prints the remaining output. With `check`, fails if any target was missed and names the
    /// figures.
    pub(crate) fn finish(self, check: bool) -> Result<()> {
        self.print()?;
        if check && !self.missed.is_empty() {
            bail!("missed: {}", self.missed.join(", "));
        }
        Ok(())
    }

    fn print(&self) -> Result<()> {
        if self.json {
            return Ok(());
        }
        let mut out = std::io::stdout().lock();
        out.write_all(table(&self.rows).as_bytes())?;
        writeln!(out, "\nRATIO is above 1 where strongroom is better.\n{}", self.machine)?;
        Ok(())
    }
}

fn line<'a>(figure: Figure, runs: &RunSamples, machine: &'a str) -> Result<FigureJson<'a>> {
    let ours = median(&runs.ours).with_context(|| format!("{} was not measured", figure.name))?;
    let peer = median(&runs.peer);
    // There is no ratio if either value was too small to measure.
    let ratio = peer.filter(|peer| ours > 0.0 && *peer > 0.0).map(|peer| match figure.better {
        BetterDirection::Less => peer / ours,
        BetterDirection::More => ours / peer,
    });
    Ok(FigureJson {
        name: figure.name,
        ours: rounded(ours),
        peer: peer.map(rounded),
        unit: figure.unit,
        ratio: ratio.map(rounded),
        how: peer.is_none().then_some(figure.how),
        target_ratio: figure.target,
        meets_target: figure.target.and_then(|target| Some(ratio? >= target)),
        peer_name: figure.peer_name,
        ours_runs: runs.ours.iter().copied().map(rounded).collect(),
        peer_runs: runs.peer.iter().copied().map(rounded).collect(),
        note: figure.note,
        machine,
    })
}

/// Rounds to four decimal places, which is 0.1 ms for durations.
fn rounded(value: f64) -> f64 {
    (value * 10_000.0).round() / 10_000.0
}

/// Returns the median, or `None` if there are no values.
pub(crate) fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let above = *sorted.get(sorted.len() / 2)?;
    let below = sorted[(sorted.len() - 1) / 2];
    Some(f64::midpoint(below, above))
}

fn table<const COLUMNS: usize>(rows: &[[String; COLUMNS]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let widths: [usize; COLUMNS] = std::array::from_fn(width);
    let mut text = String::new();
    for row in rows {
        let cells = row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}"));
        text.push_str(cells.collect::<Vec<_>>().join("  ").trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIGURE: Figure = Figure {
        name: "first_backup",
        unit: "s",
        better: BetterDirection::Less,
        target: Some(2.0),
        peer_name: "restic",
        how: "apt-get install restic",
        note: "n",
    };

    fn json(ours: &[f64], peer: &[f64]) -> String {
        let runs = RunSamples { ours: ours.to_vec(), peer: peer.to_vec() };
        serde_json::to_string(&line(FIGURE, &runs, "m").unwrap()).unwrap()
    }

    #[test]
    fn figure_ratio_exceeds_one_when_ours_is_better() {
        assert_eq!(
            json(&[0.5, 0.25, 9.0], &[1.25, 1.0, 7.0]),
            r#"{"name":"first_backup","ours":0.5,"peer":1.25,"unit":"s","ratio":2.5,"target_ratio":2.0,"meets_target":true,"peer_name":"restic","ours_runs":[0.5,0.25,9.0],"peer_runs":[1.25,1.0,7.0],"note":"n","machine":"m"}"#
        );
        assert!(json(&[1.0], &[1.9]).contains(r#""meets_target":false"#));
    }

    #[test]
    fn figure_without_baseline_shows_install_hint() {
        assert_eq!(
            json(&[0.5], &[]),
            r#"{"name":"first_backup","ours":0.5,"peer":null,"unit":"s","ratio":null,"how":"apt-get install restic","target_ratio":2.0,"peer_name":"restic","ours_runs":[0.5],"peer_runs":[],"note":"n","machine":"m"}"#
        );
    }

    #[test]
    fn figure_for_a_rate_prefers_higher_values() {
        let rate = Figure { better: BetterDirection::More, target: Some(0.5), ..FIGURE };
        let runs = RunSamples { ours: vec![60.0], peer: vec![100.0] };
        let line = line(rate, &runs, "m").unwrap();
        assert_eq!((line.ratio, line.meets_target), (Some(0.6), Some(true)));
    }

    #[test]
    fn figure_missing_its_target_fails_only_checked_runs() {
        let report = |ours: f64| {
            let mut report = BenchmarkReport::new(true, "m".to_owned());
            report.add(FIGURE, &RunSamples { ours: vec![ours], peer: vec![4.0] }).unwrap();
            report
        };
        assert!(report(2.1).finish(false).is_ok());
        let error = report(2.1).finish(true).unwrap_err();
        assert_eq!(error.to_string(), "missed: first_backup");
        assert!(report(1.9).finish(true).is_ok());
    }

    #[test]
    fn figure_line_needs_a_value_of_ours() {
        let runs = RunSamples { ours: Vec::new(), peer: vec![1.0] };
        assert!(line(FIGURE, &runs, "m").is_err());
    }

    #[test]
    fn figure_median_is_the_middle() {
        assert_eq!(median(&[]), None);
        assert_eq!(median(&[3.0]), Some(3.0));
        assert_eq!(median(&[9.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0, 2.0, 9.0]), Some(3.0));
    }

    #[test]
    fn figure_table_is_aligned() {
        let rows = [["A", "B"], ["long", "x"]].map(|row| row.map(str::to_owned));
        assert_eq!(table(&rows), "A     B\nlong  x\n");
    }
}
