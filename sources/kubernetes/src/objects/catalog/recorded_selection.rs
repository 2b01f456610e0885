//! The agent's selection as each backup records it, so that a restore can tell an object that was
//! added later from one that the backup left out.

use serde::{Deserialize, Serialize};

use crate::objects::name::{ANY_KIND, KindName, ObjectName};

/// The settings that selected a backup's objects. Its JSON form is stored in manifests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RecordedSelection {
    /// The patterns, followed by the paths of the kinds that they name.
    pub(crate) include: Vec<String>,
    pub(crate) exclude: Vec<String>,
    pub(crate) labels: String,
    pub(crate) everything: bool,
    /// The kinds (`group/Kind`) and groups (`group/*`) that could not be listed.
    pub(crate) unlisted: Vec<String>,
}

impl RecordedSelection {
    /// Returns the exclude patterns, except those for a single Secret. The agent adds one for its own.
    pub(crate) fn notable_excludes(&self) -> impl Iterator<Item = &str> {
        let is_one_secret = |glob: &str| {
            let name = ObjectName::parse(glob.as_bytes()).filter(|_| !glob.contains('*'));
            name.is_some_and(|it| it.is_secret() && it.namespace.is_some())
        };
        self.exclude.iter().map(String::as_str).filter(move |glob| !is_one_secret(glob))
    }

    /// Returns whether the backup may lack objects of this kind that existed at its time.
    pub(crate) fn is_unlisted(&self, kind: &KindName) -> bool {
        let names = [kind.to_string(), KindName::new(&kind.group, ANY_KIND).to_string()];
        self.unlisted.iter().any(|unlisted| names.contains(unlisted))
    }
}
