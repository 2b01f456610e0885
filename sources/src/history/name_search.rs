//! Searches the names of backup items for words, ignoring case. Performs no I/O.

use backup::patterns::{PatternError, Patterns};
use bundle::{Item, ItemKind};
use source_kubernetes::{KindCatalog, ObjectName};

/// A substring, or a glob that matches whole path components. Both are lowercase.
#[derive(Debug, Clone)]
struct Fragment {
    text: String,
    glob: Option<Patterns>,
}

impl Fragment {
    fn parse(text: &str) -> Result<Self, PatternError> {
        let anywhere = || if text.contains('/') { format!("**/{text}") } else { text.to_owned() };
        let glob = text.contains(['*', '?', '[']).then(|| Patterns::new(&[anywhere()]));
        let glob = match glob {
            // A name such as `half[` is not meant as a glob.
            Some(Err(_)) if !text.contains(['*', '?']) => None,
            glob => glob.transpose()?,
        };
        Ok(Self { text: text.to_owned(), glob })
    }

    fn is_in(&self, text: &str) -> bool {
        text.contains(&self.text)
            || self.glob.as_ref().is_some_and(|glob| glob.matches(text.as_bytes()))
    }
}

#[derive(Debug, Clone)]
struct Word {
    whole: Fragment,
    /// The parts of a word that may have the form `KIND/NAME`.
    kind_and_name: Option<(String, Fragment)>,
}

/// A search for the items that match all of its words, and one of its kinds if it has any.
#[derive(Debug, Clone, Default)]
pub struct NameSearch {
    words: Vec<Word>,
    kinds: Vec<String>,
}

impl NameSearch {
    /// Parses words that are separated by spaces. Fails if one is an invalid glob.
    pub fn parse(pattern: &str, kinds: &[String]) -> Result<Self, PatternError> {
        let word = |text: &str| -> Result<Word, PatternError> {
            let text = text.trim_start_matches("./").trim_start_matches('/');
            let kind_and_name = text
                .split_once('/')
                .and_then(|(kind, name)| Some((kind.to_owned(), Fragment::parse(name).ok()?)));
            Ok(Word { whole: Fragment::parse(text)?, kind_and_name })
        };
        let words: Result<_, _> = pattern.to_lowercase().split_whitespace().map(word).collect();
        Ok(Self { words: words?, kinds: kinds.to_vec() })
    }

    /// Returns whether the search matches every item.
    pub fn is_empty(&self) -> bool {
        self.words.is_empty() && self.kinds.is_empty()
    }

    /// Returns whether the search may depend on the plural or short name of a custom resource.
    pub fn names_kinds(&self) -> bool {
        !self.kinds.is_empty() || self.words.iter().any(|word| word.kind_and_name.is_some())
    }

    /// Returns whether the item matches. A word without a slash is not searched in the API group or
    /// within the kind of an object, because `app` would then match every Deployment.
    pub fn matches(&self, item: &Item, catalog: &KindCatalog) -> bool {
        let path = lowercase_path(item);
        let object = (item.kind == ItemKind::Object).then(|| ObjectName::parse(&item.key.path));
        let Some(object) = object.flatten() else {
            return self.kinds.is_empty() && self.words.iter().all(|word| word.whole.is_in(&path));
        };
        let is_kind = |text: &str| catalog.matches_kind(&object.kind, text);
        let name = path.splitn(3, '/').last().unwrap_or_default();
        let has_word = |word: &Word| match &word.kind_and_name {
            Some((kind, part)) => word.whole.is_in(&path) || is_kind(kind) && part.is_in(name),
            None => word.whole.is_in(name) || is_kind(&word.whole.text),
        };
        (self.kinds.is_empty() || self.kinds.iter().any(|kind| is_kind(kind)))
            && self.words.iter().all(has_word)
    }

    /// Ranks a match: 0 if a word is the item's own name, 1 if it is part of it, and 2 otherwise.
    pub fn rank(&self, item: &Item) -> u8 {
        let path = lowercase_path(item);
        let name = path.rsplit('/').next().unwrap_or_default();
        let rank = |word: &Word| match word.whole.text.rsplit('/').next() {
            Some(last) if last == name => 0,
            _ if word.whole.is_in(name) => 1,
            _ => 2,
        };
        self.words.iter().map(rank).min().unwrap_or(2)
    }
}

/// Returns the lowercase path of an item. The root of a source has the source's name.
fn lowercase_path(item: &Item) -> String {
    match item.key.path.is_empty() {
        true => item.key.source.to_lowercase(),
        false => String::from_utf8_lossy(&item.key.path).to_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use backup::testing::item;

    use super::*;

    #[test]
    fn name_search_matches_substrings_globs_and_kinds() {
        let items = [
            item("prod", "core/Secret/shop/db-main", ItemKind::Object, 1),
            item("prod", "apps/Deployment/shop/web", ItemKind::Object, 1),
            item("files", "etc/App[1].YAML", ItemKind::File, 1),
        ];
        for (pattern, kinds, expected) in [
            ("DB", "", [true, false, false]),
            ("sho", "", [true, true, false]),
            ("app", "", [false, false, true]),
            ("app[1", "", [false, false, true]),
            ("*.yaml", "", [false, false, true]),
            ("db*", "", [true, false, false]),
            ("b*", "", [false; 3]),
            ("shop/w*", "", [false, true, false]),
            ("deploy/we", "", [false, true, false]),
            ("core/Secret/shop/db", "", [true, false, false]),
            ("secret shop", "", [true, false, false]),
            ("*", "cm deploy", [false, true, false]),
        ] {
            let kinds: Vec<String> = kinds.split_whitespace().map(str::to_owned).collect();
            let search = NameSearch::parse(pattern, &kinds).unwrap();
            let found = items.each_ref().map(|item| search.matches(item, &KindCatalog::default()));
            assert_eq!(found, expected, "{pattern}");
        }
        assert!(NameSearch::parse("*[", &[]).is_err());
    }
}
