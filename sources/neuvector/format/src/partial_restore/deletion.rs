//! Plans the deletion of the keys that a partial restore created. An import cannot delete single
//! keys, so this uses the REST API.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::references::{owning_group, references};
use crate::export::{LEARNED, cfg_type_of, order};
use crate::{Export, ExportPair, FieldDecryptor, KeyComparison, endpoint};

/// The endpoints whose keys can be deleted, with their API paths. An endpoint precedes those to
/// which it refers.
const DELETABLE: [(&str, &str); 12] = [
    ("policy", "policy/rule"),
    ("response_rule", "response/rule"),
    ("admission_control", "admission/rule"),
    ("group", "group"),
    ("dlp_rule", "dlp/sensor"),
    ("waf_rule", "waf/sensor"),
    ("sigstore_roots_of_trust", "scan/sigstore/root_of_trust"),
    ("registry", "scan/registry"),
    ("user", "user"),
    ("apikey", "api_key"),
    ("server", "server"),
    ("user_role", "user_role"),
];

/// Returns a key's position in the order of deletion, and the API path that deletes it.
fn request(export: &Export, key: &str) -> Option<(usize, String)> {
    let (endpoint, name) = endpoint::split(key);
    let position = DELETABLE.iter().position(|(known, _)| *known == endpoint)?;
    // The handlers of these names decode them a second time.
    let escaped = |name: &str| name.replace('%', "%25").replace('/', "%2F");
    let name = match endpoint {
        "policy" | "response_rule" | "admission_control" => order::list_of(key)?.1.to_string(),
        "sigstore_roots_of_trust" => name.replacen('/', "/verifier/", 1),
        "user" => escaped(export.value(key)["fullname"].as_str()?),
        "apikey" | "user_role" => escaped(name),
        _ => name.to_owned(),
    };
    Some((position, format!("/v1/{}/{name}", DELETABLE[position].1)))
}

/// The requests that delete a set of keys, and the keys that must stay.
pub struct DeletionPlan {
    /// Keys with the paths of their `DELETE` requests, in order. A group's profiles have no request,
    /// because NeuVector deletes them with the group.
    pub requests: Vec<(String, String)>,
    /// The reason for keeping each key that is not deleted.
    pub kept: BTreeMap<String, String>,
}

impl DeletionPlan {
    /// Plans to delete `keys`, which a restore wrote as they are in `side.wanted`. A key stays while
    /// another refers to it, because deleting a group, a server or a root of trust also deletes its
    /// rules, users or verifiers. The references of the `reverted` keys do not count.
    pub fn of(
        side: ExportPair<'_>,
        mut keys: BTreeSet<String>,
        reverted: &BTreeSet<String>,
        opener: &mut FieldDecryptor,
    ) -> Self {
        let (live, mut kept) = (side.found, BTreeMap::new());
        let mut referrers = BTreeMap::<String, Vec<&String>>::new();
        for key in live.pairs.keys().filter(|key| !reverted.contains(*key)) {
            for target in references(live, key).into_iter().filter(|it| keys.contains(it)) {
                referrers.entry(target).or_default().push(key);
            }
        }
        loop {
            // NeuVector adds the profiles that a restored group lacks.
            let mut is_deleted = |key: &String| {
                keys.contains(key)
                    || owning_group(key).is_some_and(|group| keys.contains(&group))
                        && side.compare_key(key, opener) == KeyComparison::Equal
            };
            let obstacle = |key: &String| {
                let mut others = referrers.get(key).into_iter().flatten();
                let reason = match (others.find(|other| !is_deleted(other)), owning_group(key)) {
                    (Some(other), _) => format!("{other} refers to it"),
                    (None, Some(group)) if keys.contains(&group) => return None,
                    (None, Some(group)) => format!("{group} is kept"),
                    (None, None) if request(live, key).is_some() => return None,
                    (None, None) => {
                        format!("the API cannot delete {} items", endpoint::split(key).0)
                    }
                };
                Some((key.clone(), reason))
            };
            let blocked: BTreeMap<String, String> = keys.iter().filter_map(obstacle).collect();
            if blocked.is_empty() {
                break;
            }
            keys.retain(|key| !blocked.contains_key(key));
            kept.extend(blocked);
        }
        // NeuVector refuses to delete a learned group that has members. Such a group therefore comes
        // first, and its rules are deleted only with it.
        let is_learned =
            |key: &&String| key.starts_with("group/") && cfg_type_of(&live.value(key)) == LEARNED;
        let learned: BTreeSet<String> = keys.iter().filter(is_learned).cloned().collect();
        keys.retain(|key| references(live, key).is_disjoint(&learned));
        let mut all =
            Vec::from_iter(keys.into_iter().filter_map(|key| Some((request(live, &key)?, key))));
        // A verifier's key extends the key of its root of trust, so it comes first.
        all.sort_by_cached_key(|((position, _), key)| {
            (!learned.contains(key), *position, Reverse(key.clone()))
        });
        Self { requests: all.into_iter().map(|((_, path), key)| (key, path)).collect(), kept }
    }
}
