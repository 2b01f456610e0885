//! Completes the commands in a finding's remedy, for the CLI and for notifications.

use proto::v1;
use proto_types::BackupId;
use proto_types::shell::quoted;

/// The words after which `NAME` is the finding's cluster.
const CLUSTER_COMMANDS: [&str; 7] = [
    "--cluster",
    "-lineage",
    "cluster revoke",
    "cluster show",
    "cluster enroll",
    "backup show",
    "backup hold",
];

/// The placeholders for the finding's subject, each with the word before it.
const SUBJECT_PLACEHOLDERS: [(&str, &str); 4] =
    [("--source", "SOURCE"), ("user revoke", "NAME"), ("approve", "ID"), ("cancel", "ID")];

/// Returns the command that clears a finding, in backticks.
pub fn clear_command(finding: &v1::Finding) -> String {
    let v1::Finding { kind, cluster_name: cluster, node_id, subject, .. } = finding;
    if let Some(loss) = &finding.loss {
        return format!("`strongroom finding clear {} --loss {}`", quoted(cluster), loss.id);
    }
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
    // Findings that earlier releases stored use these names.
    let mut remedy = finding
        .remedy
        .replace(" --point", " --backup")
        .replace("`strongroom operator ", "`strongroom user ")
        .replace("`strongroom backup history ", "`strongroom history ");
    let cluster = &finding.cluster_name;
    if !cluster.is_empty() {
        let name = quoted(cluster);
        for command in CLUSTER_COMMANDS {
            remedy = remedy.replace(&format!("{command} NAME"), &format!("{command} {name}"));
        }
    }
    for (word, placeholder) in SUBJECT_PLACEHOLDERS {
        let filled = format!("{word} {}", quoted(&finding.subject));
        remedy = remedy.replace(&format!("{word} {placeholder}"), &filled);
    }
    // They also leave these commands open. The oldest held backup precedes all of their losses.
    if let Some(held) = finding.held_points.iter().min() {
        let (backup, source) =
            (quoted(&BackupId::new(cluster, *held).to_string()), &finding.subject);
        let source =
            if source.is_empty() { String::new() } else { format!(" --source {}", quoted(source)) };
        let restore = format!("restore --backup {backup}{source} --to restored-{cluster}-{held}`");
        remedy = remedy.replace("restore --backup ID`", &restore);
        remedy =
            remedy.replace("backup diff`", &format!("backup diff {backup} {}`", quoted(cluster)));
    }
    remedy.replace("`strongroom finding clear`", &clear_command(finding))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_remedy_recommends_current_names() {
        for (stored, shown) in [
            ("`strongroom restore --point`", "`strongroom restore --backup`"),
            ("`strongroom operator revoke NAME`", "`strongroom user revoke ann`"),
            ("`strongroom backup history a.json`", "`strongroom history a.json`"),
        ] {
            let (remedy, subject) = (stored.to_owned(), "ann".to_owned());
            let finding = v1::Finding { remedy, subject, ..Default::default() };
            assert_eq!(completed_remedy(&finding), shown);
        }
    }
}
