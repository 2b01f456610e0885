//! Translates the fixed phrases stored in backup manifests, such as why a source is incomplete,
//! into the wording shown to users.
//!
//! Manifests are signed, and agents parse this text and compare it between backups, so the stored
//! wording never changes.

use proto_types::count;

/// Stored reasons that apply to a whole source, and their displayed form.
const SOURCE_REASONS: [(&str, &str); 2] = [
    (
        "out of reach: as the last point has it",
        "could not be read (the backup keeps any data from the last successful read)",
    ),
    (
        "what a restore overwrote; not a recovery point",
        "a safety file contains only the data that a restore overwrote",
    ),
];

/// Stored reasons that follow a number, with the noun that is counted and the rest of the phrase.
const COUNTED_REASONS: [(&str, &str, &str); 7] = [
    ("unreadable", "item", "could not be read"),
    ("incomplete", "item", "could be read only in part"),
    ("changed while read", "file", "changed while being read"),
    ("with unreadable attributes", "item", "had unreadable extended attributes"),
    ("kinds forbidden", "kind", "could not be listed or watched (missing RBAC permissions)"),
    ("vanished with their kind", "resource", "disappeared because a CRD was deleted"),
    ("unreadable (API does not answer)", "Kubernetes API", "did not respond"),
];

/// Stored prefixes of record descriptions, and their displayed form. The first match applies.
const DESCRIPTIONS: [(&str, &str); 6] = [
    ("Vault, opened by ", "Vault, unsealed with "),
    ("mount of kv version ", "mount, type kv-v"),
    ("mount of ", "mount, type "),
    ("secrets of Vault that a restore overwrote", "Vault secrets overwritten by a restore"),
    ("Consul's keys that a restore overwrote", "Consul keys overwritten by a restore"),
    ("key of ", "KV entry, "),
];

/// Returns the displayed form of the reason why a source is incomplete or failed.
pub fn reason(stored: &str) -> String {
    if let Some((_, shown)) = SOURCE_REASONS.into_iter().find(|(text, _)| *text == stored) {
        return shown.to_owned();
    }
    let parts = stored.split(", ").map(|part| counted(part).unwrap_or_else(|| part.to_owned()));
    parts.collect::<Vec<_>>().join(", ")
}

fn counted(stored: &str) -> Option<String> {
    let (number, what) = stored.split_once(' ')?;
    let number: u64 = number.parse().ok()?;
    let (_, noun, rest) = COUNTED_REASONS.into_iter().find(|(text, ..)| *text == what)?;
    Some(format!("{} {rest}", count(number, noun)))
}

/// Returns the displayed form of the description of a Vault or Consul record.
pub fn description(stored: &str) -> String {
    let found = DESCRIPTIONS
        .into_iter()
        .find_map(|(prefix, shown)| Some(format!("{shown}{}", stored.strip_prefix(prefix)?)));
    found.as_deref().unwrap_or(stored).replace(" of generation ", ", key generation ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_reworded_and_keep_their_counts() {
        assert_eq!(
            reason("2 unreadable, 1 unreadable (API does not answer)"),
            "2 items could not be read, 1 Kubernetes API did not respond"
        );
        for unknown in ["", "3 new problems", "intact, but not decrypted"] {
            assert_eq!(reason(unknown), unknown);
        }
    }

    #[test]
    fn descriptions_are_reworded_and_keep_their_values() {
        for (stored, shown) in [
            (
                "Vault, opened by the key of a transit seal (auto-unseal) of generation ab12",
                "Vault, unsealed with the key of a transit seal (auto-unseal), key generation ab12",
            ),
            ("mount of kv version 2", "mount, type kv-v2"),
            ("mount of pki, 3 items", "mount, type pki, 3 items"),
            ("key of 2 bytes, flags 42", "KV entry, 2 bytes, flags 42"),
            ("secret, versions 1-2", "secret, versions 1-2"),
        ] {
            assert_eq!(description(stored), shown);
        }
    }
}
