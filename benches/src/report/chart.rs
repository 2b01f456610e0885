//! Draws the README's SVG chart of the ratios to other tools.

use std::collections::BTreeMap;

/// The figures in the chart, with their labels.
const ROWS: [(&str, &str); 10] = [
    ("small_files_first_backup", "First backup of 10,000 files (restic)"),
    ("small_files_unchanged_backup", "Backup with no changes (restic)"),
    ("small_files_restore", "Restore of 10,000 files (restic)"),
    ("one_gib_first_backup", "First backup of 1 GiB, three copies (restic, one)"),
    ("kubernetes_backup", "Backup of 10,000 objects (only listing them)"),
    ("kubernetes_restore_beside_kubectl", "Restore of 10,000 objects (kubectl apply)"),
    ("kubernetes_restore", "The same restore (bare concurrent applies)"),
    ("kubernetes_stored_bytes", "Size of a kube-prometheus backup (tar.gz)"),
    ("leader_kill_to_next_write", "Failover from a killed leader (etcd)"),
    ("leader_freeze_to_next_write", "Failover from a frozen leader (etcd)"),
];
/// The figures that only guard against regressions. They are drawn in gray, under a heading.
const GUARD_ROWS: [(&str, &str); 4] = [
    ("unchanged_by_one_agent", "Unchanged backups per second, 1 agent (etcd puts)"),
    ("unchanged_by_64_agents", "Unchanged backups per second, 64 agents (etcd puts)"),
    ("commits_by_one_agent", "Small backups per second, 1 agent (etcd puts)"),
    ("commits_by_64_agents", "Small backups per second, 64 agents (etcd puts)"),
];
const GUARD_HEADING: &str =
    "Regression guards, not goals: unlike a put, a backup is signed and confirmed";
const ROW_HEIGHT: u32 = 24;
/// The x coordinate of a ratio of 1.
const AXIS: f64 = 560.0;
/// The length of the bar for a ratio of 10.
const DECADE: f64 = 120.0;

/// Returns a bar chart on a logarithmic scale. It omits the figures that have no ratio.
pub(crate) fn render(ratios: &BTreeMap<&str, f64>) -> String {
    let (mut bars, mut y) = (String::new(), 40);
    let mut heading = Some(GUARD_HEADING);
    for row @ (name, label) in ROWS.iter().chain(&GUARD_ROWS) {
        let Some(&ratio) = ratios.get(name) else { continue };
        let is_guard = GUARD_ROWS.contains(row);
        if let Some(heading) = heading.take_if(|_| is_guard) {
            bars += &format!(
                "<text x=\"12\" y=\"{}\" font-style=\"italic\">{heading}</text>\n",
                y + 13
            );
            y += ROW_HEIGHT;
        }
        let length = ratio.log10().clamp(-1.3, 1.8) * DECADE;
        let (x, width, end) = (AXIS + length.min(0.0), length.abs(), AXIS + length.max(0.0) + 6.0);
        let (color, digits) = if ratio < 1.0 { ("#bc4c00", 2) } else { ("#0969da", 1) };
        let color = if is_guard { "#8c959f" } else { color };
        bars += &format!(
            r#"<g transform="translate(0 {y})"><text x="12" y="13">{label}</text>
<rect x="{x:.0}" width="{width:.0}" height="16" fill="{color}"/><text x="{end:.0}" y="13">{ratio:.digits$}×</text></g>
"#
        );
        y += ROW_HEIGHT;
    }
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" width="840" height="{y}" viewBox="0 0 840 {y}" font-family="sans-serif" font-size="13">
<title>Performance of strongroom relative to other tools</title>
<rect width="100%" height="100%" fill="#fff"/>
<g font-weight="bold"><text x="12" y="22">Task (compared with)</text>
<text x="{AXIS}" dx="-8" y="22" text-anchor="end">← worse</text><text x="{AXIS}" dx="8" y="22">strongroom is better → (log scale)</text></g>
{bars}<path d="M{AXIS} 8V{y}" stroke="#57606a"/>
</svg>
"##
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn bars_point_away_from_the_axis() {
        let svg = super::render(&[("kubernetes_backup", 0.1), ("kubernetes_restore", 10.0)].into());
        assert!(svg.contains(r#"x="440" width="120""#) && svg.contains(r#"x="560" width="120""#));
        assert!(svg.contains("0.10×") && !svg.contains("restic"), "{svg}");
    }

    #[test]
    fn guards_are_gray_under_one_heading() {
        let ratios = ["kubernetes_backup", "commits_by_one_agent", "commits_by_64_agents"];
        let svg = super::render(&ratios.map(|name| (name, 0.5)).into());
        let counts = [super::GUARD_HEADING, "#8c959f", "#bc4c00"].map(|it| svg.matches(it).count());
        assert_eq!(counts, [1, 2, 1]);
    }
}
