//! Completes the commands in a finding's remedy, for the CLI and for notifications.

use proto::v1;
use proto_types::shell::quoted;

/// Returns the command that clears a finding, in backticks.
pub fn clear_command(finding: &v1::Finding) -> String {
    let v1::Finding { kind, cluster_name: cluster, node_id, subject, .. } = finding;
    let node = Some(node_id).filter(|id| **id != 0).map(u64::to_string).unwrap_or_default();
    let flags = [("kind", kind), ("cluster", cluster), ("node", &node), ("subject", subject)];
    let flags = flags.into_iter().filter(|(_, value)| !value.is_empty());
    let flags = flags.map(|(flag, value)| match value.starts_with('-') {
        true => format!(" --{flag}={}", quoted(value)),
        false => format!(" --{flag} {}", quoted(value)),
    });
    format!("`strongroom finding clear{}`", flags.collect::<String>())
}

/// Returns the remedy with this finding's values in its commands, so that users can paste them.
pub fn completed_remedy(finding: &v1::Finding) -> String {
    let (mut remedy, cluster) = (finding.remedy.clone(), &finding.cluster_name);
    if !cluster.is_empty() {
        remedy = remedy.replace("--cluster NAME", &format!("--cluster {}", quoted(cluster)));
        remedy = remedy.replace("-lineage NAME`", &format!("-lineage {}`", quoted(cluster)));
    }
    // A loss can span several backups. The oldest held one precedes all of it.
    if let Some(held) = finding.held_points.iter().min() {
        let backup = quoted(&format!("{cluster}@{held}"));
        remedy = remedy.replace("--point ID`", &format!("--point {backup}`"));
    }
    remedy.replace("`strongroom finding clear`", &clear_command(finding))
}
