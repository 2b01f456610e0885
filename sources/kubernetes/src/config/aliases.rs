//! Lets include and exclude patterns name kinds as `kubectl` does: `secrets`, `deploy/web`,
//! `core/cm/shop/**`. Such a pattern keeps its literal meaning, and also matches the paths of those
//! kinds.

use std::collections::BTreeSet;

use backup::patterns::Patterns;
use proto_types::check_cluster_name;

use super::select::KubeSelectionPolicy;
use crate::api::{ApiFailure, KubeApi, RequestDescription};
use crate::objects::catalog::KindCatalog;
use crate::objects::name::KindName;

impl KindCatalog {
    /// Returns the path globs that a pattern expands to if it names kinds as `kubectl` does.
    pub fn aliases(&self, glob: &str) -> Vec<String> {
        let terms = self.split_list(glob);
        if !terms.is_empty() {
            // If one kind is mistyped, the whole list matches nothing, so that the typo is
            // reported.
            let each: Vec<_> = terms.iter().map(|term| self.aliases(term)).collect();
            return if each.iter().any(Vec::is_empty) { Vec::new() } else { each.concat() };
        }
        let parts: Vec<&str> = glob.trim_start_matches("./").trim_matches('/').split('/').collect();
        let mut aliases = Vec::new();
        for (kind, resource) in self.iter() {
            let is_named = |length: usize| match parts.get(..length) {
                Some([group]) if self.has_group(group) => false,
                Some(["*", name]) => self.matches_kind(kind, name),
                Some(prefix) => self.matches_kind(kind, &prefix.join("/")),
                None => false,
            };
            // TYPE, GROUP/TYPE or GROUP/VERSION/TYPE.
            let Some(length) = (1..=3).find(|length| is_named(*length)) else { continue };
            aliases.push(match &parts[length..] {
                [] | ["*" | "**"] => kind.to_string(),
                [name] if length == 1 && resource.namespaced => format!("{kind}/*/{name}"),
                rest => format!("{kind}/{}", rest.join("/")),
            });
        }
        aliases
    }
}

/// Strips a trailing `/`, `/*` or `/**` from a pattern.
fn word_of(glob: &str) -> &str {
    ["/**", "/*", "/"].iter().find_map(|end| glob.strip_suffix(end)).unwrap_or(glob)
}

/// Returns whether a pattern could also be the name of a namespace.
fn is_ambiguous(glob: &str) -> bool {
    // Cluster names follow the same syntax as namespace names.
    check_cluster_name(word_of(glob)).is_ok()
}

impl KubeSelectionPolicy {
    fn patterns(&self) -> [&Patterns; 4] {
        [&self.selection.include, &self.selection.exclude, &self.keys, &self.status]
    }

    /// Resolves the kinds that the patterns name. A word that is also the name of an existing
    /// namespace, such as `ingress`, refers only to that namespace.
    #[proto::boxed]
    pub async fn resolve(&self, api: &KubeApi, kinds: &KindCatalog) -> Result<Self, ApiFailure> {
        let mut literal_words = BTreeSet::new();
        let looked_up_namespaces = self.ambiguous_words(kinds);
        for word in &looked_up_namespaces {
            let operation =
                RequestDescription { verb: "get", resource: format!("namespaces ({word})") };
            match api.get(&operation, "/api/v1/namespaces", word).await {
                Err(ApiFailure::NotFound) => {}
                Ok(_) | Err(ApiFailure::Forbidden { .. }) => {
                    literal_words.insert(word.clone());
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(Self { literal_words, looked_up_namespaces, ..self.clone() }.with_kinds(kinds))
    }

    /// Returns the patterns that name a kind and could also name a namespace.
    fn ambiguous_words(&self, kinds: &KindCatalog) -> BTreeSet<String> {
        let globs = self.patterns().into_iter().flat_map(Patterns::globs);
        let words = globs.filter(|glob| is_ambiguous(glob) && !kinds.aliases(glob).is_empty());
        words.map(|word| word_of(word).to_owned()).collect()
    }

    /// Returns a copy of the policy whose patterns also match the aliases of these kinds.
    pub(crate) fn with_kinds(&self, kinds: &KindCatalog) -> Self {
        let mut policy = self.clone();
        let Self { selection, keys, status, .. } = &mut policy;
        for patterns in [&mut selection.include, &mut selection.exclude, keys, status] {
            *patterns = patterns.with_aliases(|_, glob| {
                let mut aliases = kinds.aliases(glob);
                // A pattern that already spells the kind as paths do keeps exactly its meaning.
                let is_path = |alias: &String| {
                    let kind = alias.split('/').nth(1);
                    kind == Some(glob) || kind == glob.split('/').nth(1) && glob.starts_with('*')
                };
                aliases.retain(|alias| !is_path(alias) && alias != glob);
                if self.literal_words.contains(word_of(glob)) { Vec::new() } else { aliases }
            });
        }
        policy
    }

    /// Returns whether both policies resolve their patterns in the same way.
    pub(crate) fn has_same_aliases(&self, other: &Self) -> bool {
        self.patterns()
            .into_iter()
            .zip(other.patterns())
            .all(|(a, b)| a.expanded().eq(b.expanded()))
    }

    /// Returns the ambiguous word in `exclude` that excludes this whole kind, if there is one.
    pub(crate) fn word_excluding(&self, kind: &KindName) -> Option<&String> {
        let exclude = &self.selection.exclude;
        let (numbers, _) = exclude.find(kind.to_string().as_bytes());
        let mut globs = numbers.into_iter().map(|number| &exclude.globs()[number]);
        globs.find(|glob| {
            is_ambiguous(glob) && !kind.to_string().starts_with(&format!("{}/", word_of(glob)))
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::objects::catalog::tests::catalog;

    #[test]
    fn kubectl_spellings_expand_to_paths() {
        for (glob, expected) in [
            ("secrets", &["core/Secret"][..]),
            ("cm,Secrets", &["core/ConfigMap", "core/Secret"]),
            ("cm,typo", &[]),
            ("secret/db-*", &["core/Secret/*/db-*"]),
            ("secret/shop/db", &["core/Secret/shop/db"]),
            ("ns/shop", &["core/Namespace/shop"]),
            ("core/cm/shop/**", &["core/ConfigMap/shop/**"]),
            ("*/mice/shop", &["zoo.example.com/Mouse/shop"]),
            ("apps/v1/sts", &["apps/StatefulSet"]),
            ("apps", &[]),
            ("**/secrets/**", &[]),
            ("apps/**", &[]),
            ("*/*/secrets/**", &[]),
        ] {
            assert_eq!(catalog().aliases(glob), expected, "{glob}");
        }
    }
}
