//! Converts NeuVector keys to lines of a restore plan and report. Performs no I/O.

use agent_neuvector::{Export, Likeness, Opener, changes, endpoint};

use super::super::items::SECRET;
use crate::archives::Line;
use crate::restore::{Action, Difference, ItemReport, Outcome};

const VALUE_CHARS_MAX: usize = 200;

pub(super) const LOGGED_OUT: &str =
    "the import logs all users out of the NeuVector console; API keys keep working";

/// Returns the plan line for a key. `in_the_way` is the action to take if the live value differs.
pub(super) fn of_key(key: &str, wanted: &Export, likeness: &Likeness, in_the_way: Action) -> Line {
    let line = |action, reason| Line {
        bytes: wanted.pairs.get(key).map_or(0, |value| value.len() as u64),
        ..Line::new(&endpoint::path_of(key), "key", action, reason)
    };
    match likeness {
        Likeness::Equal => line(Action::Unchanged, "matches the backup"),
        Likeness::Own(why) => line(Action::Unchanged, why),
        Likeness::Missing => line(Action::Create, "missing"),
        Likeness::Differs(fields) => {
            Line { changes: fields.clone(), ..line(in_the_way, "differs") }
        }
        Likeness::Unopened(fields) => {
            Line { changes: fields.clone(), ..line(in_the_way, "may differ") }
        }
    }
}

pub(super) fn of_secret(action: Action, reason: &str) -> Line {
    Line { is_companion: true, ..Line::new(SECRET, "secret", action, reason) }
}

/// Returns the report for a line that the verification export did not confirm, or `None` if it did.
pub(super) fn unlike(line: &Line, likeness: &Likeness) -> Option<ItemReport> {
    Some(match likeness {
        Likeness::Equal | Likeness::Own(_) => return None,
        Likeness::Missing => line.ended(Outcome::NotEqual, "missing from the verification export"),
        Likeness::Differs(fields) => {
            line.ended(Outcome::NotEqual, format!("differs: {}", fields.join(", ")))
        }
        Likeness::Unopened(fields) => {
            line.ended(Outcome::NotCompared, format!("cannot decrypt: {}", fields.join(", ")))
        }
    })
}

/// Returns the difference for a line. Values are shown only for policy keys, because others contain
/// password hashes and tokens.
pub(super) fn difference(
    line: &Line,
    [live, wanted]: [&Export; 2],
    opener: &mut Opener,
) -> Option<Difference> {
    let mut difference = line.difference()?;
    let key = endpoint::key_of(&line.path).unwrap_or_default();
    let is_open = endpoint::of_key(&key).is_some_and(|of| of.is_open());
    if let (true, Some(old), Some(new)) = (is_open, live.pairs.get(&key), wanted.pairs.get(&key)) {
        let short = |value: &serde_json::Value| {
            value.to_string().chars().take(VALUE_CHARS_MAX).collect::<String>()
        };
        for change in changes(&key, old, new, opener) {
            if let Some(field) = difference.changes.iter_mut().find(|field| **field == change.field)
            {
                *field = format!("{field}: {} -> {}", short(&change.old), short(&change.new));
            }
        }
    }
    Some(difference)
}
