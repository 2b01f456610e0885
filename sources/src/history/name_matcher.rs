//! Matches user-supplied names against backup items: files by path, and other items by the rules of
//! their source kind. Performs no I/O.

use std::sync::Arc;

use backup::patterns::Patterns;
use backup::source::ItemNameQuery;
use bundle::Item;
use icu_normalizer::ComposingNormalizerBorrowed;
use source_directory::restore::resolve_item;
use source_kubernetes::KindCatalog;

use crate::item_type_of;

/// Unicode normalization, because other systems may encode accented letters differently.
const NFC: ComposingNormalizerBorrowed<'static> = ComposingNormalizerBorrowed::new_nfc();

/// A user-supplied name or pattern for one or more items.
#[derive(Debug, Clone)]
pub struct ItemNameMatcher {
    text: String,
    /// The text as a glob, if it is a valid one. A literal name may look like a malformed glob.
    pattern: Patterns,
    source: Option<String>,
    namespaces: Vec<String>,
    kinds: Arc<KindCatalog>,
}

impl ItemNameMatcher {
    /// Creates a matcher, optionally limited to one source. With `namespaces`, only objects in them
    /// match.
    pub fn new(text: &str, source: Option<&str>, namespaces: &[String]) -> Self {
        let text = text.trim_start_matches("./");
        Self {
            text: text.trim_matches('/').to_owned(),
            pattern: Patterns::new(&[text]).unwrap_or_default(),
            source: source.map(str::to_owned),
            namespaces: namespaces.to_vec(),
            kinds: Arc::default(),
        }
    }

    /// Lets the name use the plurals, short names and categories of these Kubernetes kinds.
    #[must_use]
    pub fn with_kinds(self, kinds: Arc<KindCatalog>) -> Self {
        Self { kinds, ..self }
    }

    /// Returns whether the item matches.
    pub fn matches(&self, item: &Item) -> bool {
        let path = &item.key.path;
        if self.source.as_ref().is_some_and(|source| *source != item.key.source) {
            return false;
        }
        if let Some(items) = item_type_of(item) {
            let Self { text, pattern, namespaces, kinds, .. } = self;
            let kinds: &KindCatalog = kinds;
            return (items.is_called)(path, ItemNameQuery { text, pattern, namespaces, kinds });
        }
        let is_path = |path: &[u8]| path == self.text.as_bytes() || self.pattern.matches(path);
        // When several sources are restored into a directory, each is placed under its name.
        let in_source = || is_path(&[item.key.source.as_bytes(), b"/", path].concat());
        self.namespaces.is_empty()
            && (is_path(path)
                || source_neuvector::is_key_named(item, &self.text)
                || self.text.starts_with(&item.key.source) && in_source())
    }
}

/// Suggests the file that a user most likely meant by a name that matches nothing. Tries symbolic
/// links, a path that includes the source's directory, a different letter case and a different
/// Unicode normalization.
pub fn nearest<'m>(text: &str, items: &'m [Item]) -> Option<&'m Item> {
    let text = text.trim_end_matches('/');
    let is_end = |item: &&Item| {
        let before = text.as_bytes().strip_suffix(&item.key.path[..]);
        before.is_some_and(|before| before.ends_with(b"/"))
    };
    let folded = |text: &str| NFC.normalize(&NFC.normalize(text).to_lowercase()).into_owned();
    let wanted = folded(text.trim_start_matches("./").trim_start_matches('/'));
    let is_alike = |item: &&Item| {
        std::str::from_utf8(&item.key.path).is_ok_and(|path| {
            let name = path.rsplit('/').next().filter(|_| !wanted.contains('/'));
            folded(name.unwrap_or(path)) == wanted
        })
    };
    let is_file = |item: &&Item| item_type_of(item).is_none();
    let files = || items.iter().filter(is_file).filter(|item| !item.key.path.is_empty());
    let behind_links = resolve_item(text.trim_start_matches("./"), items);
    behind_links
        .filter(is_file)
        .or_else(|| files().filter(is_end).max_by_key(|item| item.key.path.len()))
        .or_else(|| files().find(is_alike))
}

#[cfg(test)]
mod tests {
    use backup::testing::item;
    use bundle::ItemKind;

    use super::*;

    #[test]
    fn kubernetes_objects_match_all_common_name_forms() {
        let secret = item("prod", "core/Secret/shop/db", ItemKind::Object, 1);
        let web = item("prod", "apps/Deployment/shop/web", ItemKind::Object, 1);
        let role = item("prod", "rbac.authorization.k8s.io/ClusterRole/ops", ItemKind::Object, 1);
        let shop = item("prod", "core/Namespace/shop", ItemKind::Object, 1);
        for (text, namespaces, found) in [
            ("core/Secret/shop/db", &[][..], [true, false, false, false]),
            ("/core/Secret/shop/db", &[], [true, false, false, false]),
            ("Secret/shop/db", &[], [true, false, false, false]),
            ("secret/db", &[], [true, false, false, false]),
            ("secrets/db", &["shop"], [true, false, false, false]),
            ("secret/db", &["till"], [false; 4]),
            ("secret/d*", &[], [true, false, false, false]),
            ("secrets", &[], [true, false, false, false]),
            ("shop/db", &[], [true, false, false, false]),
            ("db", &[], [true, false, false, false]),
            ("cm/db", &[], [false; 4]),
            ("deploy", &[], [false, true, false, false]),
            ("deploy/web", &[], [false, true, false, false]),
            ("deployments.apps/web", &["shop"], [false, true, false, false]),
            ("apps/Deployment", &[], [false, true, false, false]),
            ("clusterrole/ops", &[], [false, false, true, false]),
            ("rbac.authorization.k8s.io/ClusterRole/ops", &[], [false, false, true, false]),
            ("ns/shop", &[], [false, false, false, true]),
            ("*", &["shop"], [true, true, false, true]),
        ] {
            let namespaces: Vec<String> =
                namespaces.iter().map(|name| (*name).to_owned()).collect();
            let named = ItemNameMatcher::new(text, None, &namespaces);
            assert_eq!(
                [&secret, &web, &role, &shop].map(|item| named.matches(item)),
                found,
                "{text}"
            );
            assert!(!ItemNameMatcher::new(text, Some("test"), &namespaces).matches(&secret));
        }
    }

    #[test]
    fn files_match_by_path_even_with_glob_characters() {
        for (text, path, found) in [
            ("etc/app.yaml", "etc/app.yaml", true),
            ("./etc/app.yaml", "etc/app.yaml", true),
            ("/etc/app.yaml", "etc/app.yaml", true),
            ("app.yaml", "etc/app.yaml", true),
            ("/app.yaml", "etc/app.yaml", false),
            ("etc", "etc/app.yaml", true),
            ("*.yaml", "etc/app.yaml", true),
            ("files/etc/app.yaml", "etc/app.yaml", true),
            ("report[1].txt", "report[1].txt", true),
            ("half[", "half[", true),
            ("secrets", "etc/app.yaml", false),
        ] {
            let item = item("files", path, ItemKind::File, 1);
            assert_eq!(ItemNameMatcher::new(text, None, &[]).matches(&item), found, "{text}");
            assert!(
                !ItemNameMatcher::new(text, None, &["shop".to_owned()]).matches(&item),
                "{text}"
            );
        }
    }

    #[test]
    fn files_with_similar_names_are_suggested() {
        let files = ["a", "conf/db.yaml", "db.yaml", "Menü.txt", "README"];
        let mut items: Vec<Item> =
            files.iter().map(|path| item("etc", path, ItemKind::File, 1)).collect();
        items.push(item("etc", "", ItemKind::Directory, 1));
        items.push(item("prod", "core/Secret/shop/readme", ItemKind::Object, 1));
        let mut link = item("etc", "current", ItemKind::Symlink, 1);
        link.link_target = b"v2".to_vec();
        let directory = item("etc", "v2", ItemKind::Directory, 1);
        items.extend([link, directory, item("etc", "v2/hosts", ItemKind::File, 1)]);
        for (text, found) in [
            ("/srv/app/db.yaml", Some("db.yaml")),
            ("/srv/app/conf/db.yaml", Some("conf/db.yaml")),
            ("app/conf/", None),
            ("current/hosts", Some("v2/hosts")),
            // The decomposed form that macOS uses.
            ("Menu\u{308}.txt", Some("Menü.txt")),
            ("readme", Some("README")),
            ("CONF/DB.yaml", Some("conf/db.yaml")),
            ("banana", None),
        ] {
            let path = nearest(text, &items).map(|item| String::from_utf8_lossy(&item.key.path));
            assert_eq!(path.as_deref(), found, "{text}");
        }
    }
}
