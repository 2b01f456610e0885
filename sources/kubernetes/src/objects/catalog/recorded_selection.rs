//! The agent's selection as each backup records it, so that a restore can tell an object that was
//! added later from one that the backup left out.

use serde::{Deserialize, Serialize};

use crate::objects::name::{ANY_KIND, KindName};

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
    /// Returns whether the backup may lack objects of this kind that existed at its time.
    pub(crate) fn is_unlisted(&self, kind: &KindName) -> bool {
        let names = [kind.to_string(), KindName::new(&kind.group, ANY_KIND).to_string()];
        self.unlisted.iter().any(|unlisted| names.contains(unlisted))
    }
}
