//! Converts NeuVector keys to lines of a restore plan and report. Performs no I/O.

use backup::restore::{ItemDifference, ItemOutcome, ItemReport, RestoreAction, ReviewedState};
use neuvector_format::{
    Export, FieldDecryptor, KeyComparison, changes, configured_value, endpoint, is_public_field,
};
use source_http::ServerPlanEntry;
use zeroize::Zeroizing;

use super::super::items::SECRET;

const VALUE_CHARS_MAX: usize = 200;

/// The reason on the plan line of a key that a custom resource manages.
pub(super) const SET_BY_RESOURCE: &str = "set by a custom resource, and differs";

pub(super) const LOGGED_OUT: &str =
    "the import logs all users out of the NeuVector console; API keys keep working";

/// Returns the plan line for a key. `in_the_way` is the action to take if the live value differs.
pub(super) fn key_line(
    key: &str,
    wanted: &Export,
    comparison: &KeyComparison,
    in_the_way: RestoreAction,
) -> ServerPlanEntry {
    let line = |action, reason| ServerPlanEntry {
        bytes: wanted.pairs.get(key).map_or(0, |value| value.len() as u64),
        ..ServerPlanEntry::new(&endpoint::path_of(key), "key", action, reason)
    };
    match comparison {
        KeyComparison::Equal => line(RestoreAction::Unchanged, "matches the backup"),
        KeyComparison::Own(cause) => line(RestoreAction::Unchanged, cause),
        KeyComparison::Missing => line(RestoreAction::Create, "missing"),
        KeyComparison::Differs(fields) => {
            ServerPlanEntry { changes: fields.clone(), ..line(in_the_way, "differs") }
        }
        KeyComparison::Unopened(fields) => {
            ServerPlanEntry { changes: fields.clone(), ..line(in_the_way, "may differ") }
        }
    }
}

pub(super) fn secret_line(action: RestoreAction, reason: &str) -> ServerPlanEntry {
    ServerPlanEntry { is_companion: true, ..ServerPlanEntry::new(SECRET, "secret", action, reason) }
}

/// Returns the paths of the lines that change something.
pub(super) fn written_paths<'a>(
    lines: impl IntoIterator<Item = &'a ServerPlanEntry>,
) -> impl Iterator<Item = &'a [u8]> {
    let is_write = |action: RestoreAction| action.writes() || action == RestoreAction::Adjust;
    lines.into_iter().filter(move |line| is_write(line.action)).map(|line| line.path.as_bytes())
}

/// Returns whether the line writes a user, a role or an API key.
pub(super) fn grants_access(line: &ServerPlanEntry) -> bool {
    let key = endpoint::key_of(&line.path).unwrap_or_default();
    line.action.writes() && matches!(endpoint::split(&key).0, "user" | "user_role" | "apikey")
}

/// Returns the live values of the keys that `lines` overwrite or remove.
pub(super) fn reviewed_state(
    lines: &[ServerPlanEntry],
    live: &Export,
    opener: &mut FieldDecryptor,
) -> ReviewedState {
    let mut state = ReviewedState::default();
    for line in lines.iter().filter(|line| line.action == RestoreAction::Overwrite) {
        let key = endpoint::key_of(&line.path).unwrap_or_default();
        if let Some(text) = live.pairs.get(&key) {
            let value = Zeroizing::new(configured_value(&key, text, opener).to_string());
            state.insert(line.path.as_bytes(), value.as_bytes());
        }
    }
    state
}

/// Returns the report for a line that the verification export did not confirm, or `None` if it did.
pub(super) fn mismatch_report(
    line: &ServerPlanEntry,
    comparison: &KeyComparison,
) -> Option<ItemReport> {
    Some(match comparison {
        KeyComparison::Equal | KeyComparison::Own(_) => return None,
        KeyComparison::Missing => {
            line.report_with(ItemOutcome::NotEqual, "missing from the verification export")
        }
        KeyComparison::Differs(fields) => {
            line.report_with(ItemOutcome::NotEqual, format!("differs: {}", fields.join(", ")))
        }
        KeyComparison::Unopened(fields) => line.report_with(
            ItemOutcome::NotCompared,
            format!("cannot decrypt: {}", fields.join(", ")),
        ),
    })
}

/// Returns the difference for a line. Values are shown only for policy keys and known settings,
/// because others contain password hashes and tokens.
pub(super) fn difference(
    line: &ServerPlanEntry,
    [live, wanted]: [&Export; 2],
    opener: &mut FieldDecryptor,
) -> Option<ItemDifference> {
    let mut difference = line.difference()?;
    let key = endpoint::key_of(&line.path).unwrap_or_default();
    let is_open = endpoint::of_key(&key).is_some_and(|of| of.has_no_secrets());
    if let (Some(old), Some(new)) = (live.pairs.get(&key), wanted.pairs.get(&key)) {
        let short = |value: &serde_json::Value| {
            value.to_string().chars().take(VALUE_CHARS_MAX).collect::<String>()
        };
        for change in changes(&key, old, new, opener) {
            if let Some(field) = difference.changes.iter_mut().find(|field| **field == change.field)
                && (is_open || is_public_field(&key, field))
            {
                *field = format!("{field}: {} -> {}", short(&change.old), short(&change.new));
            }
        }
    }
    Some(difference)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_written_users_roles_and_api_keys_grant_access() {
        for (key, action, expected) in [
            ("user/ann", RestoreAction::Create, true),
            ("user_role/ops", RestoreAction::Overwrite, true),
            ("apikey/ci", RestoreAction::Create, true),
            ("user/ann", RestoreAction::Conflict, false),
            ("user/ann", RestoreAction::Unchanged, false),
            ("group/user", RestoreAction::Create, false),
        ] {
            let line = ServerPlanEntry::new(&endpoint::path_of(key), "key", action, "");
            assert_eq!(grants_access(&line), expected, "{key} {action:?}");
        }
    }
}
