//! Configuration of the directory source in `agent.toml`, including the conversion of absolute
//! patterns to relative ones.

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use backup::patterns::Patterns;
use backup::source::loss::FILE_RULES;
use backup::source::{
    SettingsFingerprint, Source, SourceConfig, SourceError, SourceKind, SourceOpenContext,
    SourceSettings, SourceTable,
};
use serde::Deserialize;
use toml::de::Error;

use super::{DirectorySource, finding_kinds, issues, links};

/// The registry entry for directory sources.
pub const KIND: SourceKind = SourceKind {
    name: "directory",
    read,
    source_issues: &issues::ALL,
    items: None,
    document_renderer: None,
    diff_renderer: None,
    identity: None,
    loss: FILE_RULES,
    findings: finding_kinds::ALL,
    validator: None,
};

/// Settings of a directory source. Patterns match paths relative to `path`.
#[derive(Debug, Clone)]
pub struct DirectoryConfig {
    /// The root of the tree.
    pub path: PathBuf,
    /// Files whose content goes into the key bundle.
    pub keys: Patterns,
    /// Patterns of paths to back up. If empty, all paths are included.
    pub include: Patterns,
    /// Patterns of paths to exclude.
    pub exclude: Patterns,
}

impl DirectoryConfig {
    /// Wraps the settings in a source configuration with this name.
    pub fn named(self, name: &str) -> SourceConfig {
        SourceConfig { name: name.to_owned(), kind: Some(&KIND), settings: Arc::new(self) }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawDirectoryConfig {
    path: Option<PathBuf>,
    #[serde(default)]
    keys: Vec<String>,
    #[serde(default)]
    include: Vec<String>,
    #[serde(default)]
    exclude: Vec<String>,
}

fn read(table: &mut SourceTable<'_>) -> Result<Arc<dyn SourceSettings>, Error> {
    let RawDirectoryConfig { path, keys, include, exclude } = table.deserialize()?;
    if path.is_none() {
        table.problem("path", "missing required key: set it to the directory to back up");
    }
    let path = table.base.join(path.unwrap_or_default());
    let root = canonical_path(&path);
    // A `state_dir` below the root is allowed, and is excluded from the backup.
    if canonical_path(table.state_dir) == root {
        table.problems.push(format!(
            "state_dir: same directory as source {}, and state_dir is never backed up: use \
             separate directories",
            backup::text::escape::path(&path)
        ));
    }
    let base = table.base;
    let beneath = |globs: Vec<String>| -> Vec<String> {
        globs.into_iter().map(|glob| relative_pattern(base, &root, glob)).collect()
    };
    Ok(Arc::new(DirectoryConfig {
        keys: table.patterns("keys", &beneath(keys)),
        include: table.patterns("include", &beneath(include)),
        exclude: table.checked("exclude", Patterns::for_exclusion(&beneath(exclude))),
        path,
    }))
}

impl SourceSettings for DirectoryConfig {
    fn fingerprint(&self, settings_hash: &mut SettingsFingerprint) {
        let Self { path, keys, include, exclude } = self;
        settings_hash.add("path", path);
        settings_hash.add_patterns("keys", keys);
        settings_hash.add_patterns("include", include);
        settings_hash.add_patterns("exclude", exclude);
    }

    fn open(
        &self,
        name: &str,
        opening: &SourceOpenContext<'_>,
    ) -> Result<Arc<dyn Source>, SourceError> {
        let source = DirectorySource::open(name, self)?.excluding_state_dir(opening.state_dir)?;
        let places = links::source_roots(opening.sources);
        Ok(Arc::new(source.with_source_roots(places).listed_at(opening.started)))
    }
}

/// Strips the source's root from a pattern that was written as a full path.
fn relative_pattern(base: &Path, root: &Path, glob: String) -> String {
    // Other patterns are already relative to the root.
    if !glob.starts_with('/') && !glob.starts_with("../") {
        return glob;
    }
    let whole = base.join(&glob);
    let above = whole.ancestors().skip(1).find(|above| canonical_path(above) == root);
    let Some(Ok(rest)) = above.map(|above| whole.strip_prefix(above)) else { return glob };
    let end = if glob.ends_with('/') { "/" } else { "" };
    format!("/{}{end}", rest.to_string_lossy())
}

/// Returns the canonical form of a path. If the path does not exist, it is normalized lexically.
pub(super) fn canonical_path(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| {
        let mut cleaned = PathBuf::new();
        let whole = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        for part in whole.components() {
            match part {
                Component::ParentDir => drop(cleaned.pop()),
                other => cleaned.push(other),
            }
        }
        cleaned
    })
}
