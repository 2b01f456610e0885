//! Recognizes selections of data that only a full restore can write, such as transit keys.

use backup::patterns::escaped;
use backup::restore::{FailureReason, RestoreAction};
use source_http::{BackedUpSource, ServerPlanEntry};
use vault_format::vault::VaultCatalog;

use crate::records;

/// Returns the remainders of the `--include` patterns that start with the path `mount`.
fn patterns_below<'s>(source: &'s BackedUpSource<'_>, mount: &str) -> Vec<&'s str> {
    let sources = &source.backup.manifest().source_statuses;
    let (mut found, mount) = (Vec::new(), escaped(mount.trim_end_matches('/').as_bytes()));
    let below = |path: &'s str| {
        let rest = path.strip_prefix(mount.as_str())?;
        if rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
    };
    for glob in source.request.choice.include.globs() {
        let path = glob.trim_start_matches("./").trim_start_matches('/');
        // With several sources, a pattern may start with the name of one.
        let in_source = path.split_once('/').filter(|(first, _)| {
            sources.len() > 1 && sources.iter().any(|status| status.source == *first)
        });
        found.extend(below(path).or_else(|| below(in_source?.1)));
    }
    found
}

/// Returns whether a pattern points into a mount of the backup that is not a KV engine.
pub(super) fn is_in_other_engine(source: &BackedUpSource<'_>) -> bool {
    let mut mounts =
        source.backup.manifest().items.iter().filter(|it| records::is_other_engine(it));
    mounts
        .any(|mount| !patterns_below(source, &String::from_utf8_lossy(&mount.key.path)).is_empty())
}

/// Refuses the selected entries that need a full restore. Only a pattern that spells out their mount
/// selects them, so `**` or `db` does not fail a restore of secrets.
pub(super) fn refused_lines(
    source: &BackedUpSource<'_>,
    catalog: &VaultCatalog,
) -> Vec<ServerPlanEntry> {
    let refuse = |path: &str, reason: &str| {
        ServerPlanEntry::new(path, "entry", RestoreAction::Refused, reason)
            .because(FailureReason::Unrestorable)
    };
    let (is_chosen, selector) = (source.path_filter(), source.selector());
    let named = catalog.mounts.iter().map(|mount| (mount, patterns_below(source, &mount.path)));
    let named = Vec::from_iter(named.filter(|(_, patterns)| !patterns.is_empty()));
    let entries = catalog.configured.entries().filter(|(path, _)| {
        is_chosen(path.as_bytes())
            && (named.iter().any(|(mount, _)| path.starts_with(&mount.path))
                || !patterns_below(source, path).is_empty())
    });
    let reason =
        format!("only a full restore of {selector} returns it, into this or a spare Vault");
    let mut lines = Vec::from_iter(entries.map(|(path, item)| match &*item.description {
        "transit entry" => {
            refuse(path, &format!("{reason}; see docs/vault.md#recover-one-transit-key"))
        }
        _ => refuse(path, &format!("{reason}; see docs/vault.md#items-that-need-a-full-restore")),
    }));
    // The snapshot may have entries that are not listed, such as issued certificates.
    for (mount, patterns) in &named {
        for pattern in patterns.iter().filter(|it| !it.is_empty() && mount.needs_full_restore(it)) {
            let path = format!("{}{pattern}", mount.path);
            let literal = path.split(['*', '?', '[', '{', '\\']).next().unwrap_or_default();
            if !lines.iter().any(|line| line.path.starts_with(literal)) {
                let reason = "it needs a full restore, and this backup does not list it; \
                              `strongroom history` shows the backups that do";
                lines.push(refuse(&path, reason));
            }
        }
    }
    lines
}
