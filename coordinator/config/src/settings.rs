//! The config sections shared by all coordinators. A new coordinator inherits them as written,
//! along with the files that they name.

use std::path::Path;

use proto::ApiError;
use proto::input_file::InputLimit;
use proto_types::Code;
use serde::Deserialize;
use toml::de::{DeTable, Deserializer};

use super::validation::RawCoordinatorConfig;
use super::{Config, describe_toml_error, line_label};

/// Sections that apply to the whole fleet.
const SECTIONS: [&str; 12] = [
    "membership",
    "raft",
    "limits",
    "scrub",
    "bucket",
    "snapshots",
    "certificates",
    "sso",
    "findings",
    "notify",
    "heartbeat",
    "retention",
];
/// Sections whose feature is off without them.
const FEATURE_SECTIONS: [&str; 3] = ["sso", "notify", "heartbeat"];
/// A valid value for each key that is not inherited, and a bucket, which `fleet recover` can add.
const PLACEHOLDERS: &str = r#"
node_id = 1
name = "a"
data_dir = "a"
listen = "a:1"
external_address = "a:1"
metrics_listen = "a:1"
join = true
members = []
upgrade = {}
tls = { ca = "a", certificate = "a", key = "a" }
authority = { certificate = "a", key = "a" }
bucket = { url = "s3://placeholder" }
[fleet]
name = "a"
id = "00000000000000000000000000000001"
recovery_hpke = "0000000000000000000000000000000000000000000000000000000000000000"
recovery_signing = "0000000000000000000000000000000000000000000000000000000000000000"
"#;
/// Keys in those sections whose values are file paths.
const FILE_KEYS: [&str; 5] = ["ca", "credentials", "url_file", "secret_file", "routing_key_file"];
/// Directory, next to a new coordinator's config, that holds the inherited files.
const DIRECTORY: &str = "settings";
/// Maximum file size, enough for several certificates.
const FILE_BYTES_MAX: usize = 256 << 10;
const FILE_LIMIT: InputLimit = InputLimit::new(FILE_BYTES_MAX, "a file in shared settings");

/// The shared config sections as written, and the files that they name.
#[derive(Clone, Default, PartialEq)]
pub struct SharedFleetSettings {
    table: toml::Table,
    files: Vec<SettingsFile>,
}

impl std::fmt::Debug for SharedFleetSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.table.keys()).entries(&self.files).finish()
    }
}

/// The shared sections as written. They may contain secrets, so `Debug` shows only their names.
#[derive(Clone)]
pub(super) struct SharedSections(pub(super) toml::Table);

impl std::fmt::Debug for SharedSections {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

/// A file that a shared section names.
#[derive(Clone, PartialEq, Eq)]
pub struct SettingsFile {
    /// Path relative to the config file.
    pub path: String,
    /// File contents, which may include credentials.
    pub content: Vec<u8>,
}

impl std::fmt::Debug for SettingsFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, {} bytes", self.path, self.content.len())
    }
}

fn refused(what: impl Into<String>) -> ApiError {
    ApiError::new(Code::InvalidConfig, what)
}

/// Returns the sections of a config that apply to the whole fleet. Fails for a trial fleet, which would
/// otherwise act as the fleet that it was copied from, and take over its bucket.
pub(super) fn sections_of(table: &toml::Table) -> Result<toml::Table, String> {
    if table.contains_key("trial") {
        return Err("[trial]: trial fleets are no longer supported, because their admins can act in \
            the original fleet. Erase the trial's coordinators and logins, and run `strongroom fleet \
            authority rotate` in the original fleet. Do not just remove the section, or this copy \
            can take over the bucket"
            .to_owned());
    }
    let sections = table.iter().filter(|(name, _)| SECTIONS.contains(&name.as_str()));
    // An empty list has no header, and would become part of the table that it is written after.
    let sections = sections.filter(|(_, section)| !section.as_array().is_some_and(Vec::is_empty));
    Ok(sections.map(|(name, section)| (name.clone(), section.clone())).collect())
}

/// Returns the table of each section with its name. The tables of a list are named `SECTION.INDEX`.
fn tables_of(sections: &mut toml::Table) -> Vec<(String, &mut toml::Table)> {
    let mut tables = Vec::new();
    for (name, value) in sections.iter_mut() {
        match value {
            toml::Value::Table(table) => tables.push((name.clone(), table)),
            toml::Value::Array(list) => {
                for (index, item) in list.iter_mut().enumerate() {
                    tables.extend(item.as_table_mut().map(|it| (format!("{name}.{index}"), it)));
                }
            }
            _ => {}
        }
    }
    tables
}

/// Validates a partial config as a coordinator would, and returns its shared sections. The parsed
/// document is completed instead of the text, so that errors have the user's line numbers.
fn validate(text: &str, directory: &Path) -> Result<toml::Table, String> {
    let describe = |error| describe_toml_error(text, &error, line_label);
    let mut document = DeTable::parse(text).map_err(describe)?;
    let sections = sections_of(&toml::from_str(text).map_err(describe)?)?;
    let placeholders = DeTable::parse(PLACEHOLDERS).map_err(describe)?.into_inner().into_iter();
    document
        .get_mut()
        .extend(placeholders.filter(|(key, _)| !sections.contains_key(&**key.get_ref())));
    let file = RawCoordinatorConfig::deserialize(Deserializer::from(document)).map_err(describe)?;
    Config::check(file, toml::Table::new(), directory).map_err(|problems| problems.join("; "))?;
    Ok(sections)
}

impl SharedFleetSettings {
    /// Loads the shared sections from a full or partial coordinator config. Fails with
    /// `INVALID_CONFIG` if the file is unreadable or invalid, or has none of them.
    pub fn load(path: &Path) -> Result<Self, ApiError> {
        let bad = |what: String| refused(format!("{}: {what}", path.display()));
        let text = InputLimit::CONFIG.read_text(path).map_err(|error| bad(error.to_string()))?;
        let directory = path.parent().unwrap_or(Path::new(""));
        let sections = validate(&text, directory).map_err(bad)?;
        if sections.is_empty() {
            return Err(bad(format!("the file has none of the sections {}", SECTIONS.join(", "))));
        }
        Ok(Self::read(sections, directory))
    }

    /// Reads the files that the sections name, relative to `directory`. An unreadable file stays
    /// referenced by its absolute path, and the code that needs it reports the error.
    pub(crate) fn read(mut table: toml::Table, directory: &Path) -> Self {
        let mut files = Vec::new();
        for (section, section_table) in tables_of(&mut table) {
            for key in FILE_KEYS {
                let Some(toml::Value::String(named)) = section_table.get_mut(key) else { continue };
                let from = directory.join(&*named);
                let content = FILE_LIMIT.read(&from).ok().map(|bytes| bytes.to_vec());
                *named = match content {
                    Some(content) => {
                        let path = format!("{DIRECTORY}/{section}.{key}");
                        files.push(SettingsFile { path: path.clone(), content });
                        path
                    }
                    None => std::path::absolute(&from).unwrap_or(from).display().to_string(),
                };
            }
        }
        Self { table, files }
    }

    /// Parses settings received from a coordinator. Fails with `INVALID_CONFIG` on invalid TOML or
    /// an unexpected file path.
    pub fn received(text: &str, files: Vec<SettingsFile>) -> Result<Self, ApiError> {
        let table: toml::Table = toml::from_str(text).map_err(|error| {
            refused(format!("invalid shared fleet settings: {}", error.message()))
        })?;
        let mut table = sections_of(&table).map_err(refused)?;
        let sections: Vec<String> = tables_of(&mut table).into_iter().map(|it| it.0).collect();
        let belongs = |file: &SettingsFile| {
            let mut names = sections.iter().flat_map(|section| {
                FILE_KEYS.iter().map(move |key| format!("{DIRECTORY}/{section}.{key}"))
            });
            names.any(|name| name == file.path)
        };
        match files.iter().find(|file| !belongs(file)) {
            Some(file) => Err(refused(format!(
                "the shared fleet settings include an unexpected file {:?}",
                file.path
            ))),
            None => Ok(Self { table, files }),
        }
    }

    /// Enables the automatic promotion of joined coordinators if `enable` is set.
    #[must_use]
    pub fn with_auto_promotion(mut self, enable: bool) -> Self {
        if enable {
            self.table.insert("membership".to_owned(), toml::toml! { auto_promote = true }.into());
        }
        self
    }

    /// Describes the files that the sections name, but that could not be read.
    pub fn unreadable_files(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (section, table) in tables_of(&mut self.table.clone()) {
            for key in FILE_KEYS {
                if let Some(path) = table.get(key).and_then(toml::Value::as_str)
                    && self.files.iter().all(|file| file.path != path)
                    && let Err(error) = FILE_LIMIT.read(Path::new(path))
                {
                    problems.push(format!("{section}.{key}: cannot read {path}: {error}"));
                }
            }
        }
        problems
    }

    /// Returns the headers of the shared sections that `config` lacks: those whose feature is therefore
    /// off, and those that have defaults.
    pub fn absent_sections(config: &toml::Table) -> (Vec<String>, Vec<String>) {
        let absent = SECTIONS.into_iter().filter(|it| !config.contains_key(*it));
        let headers =
            absent.map(|it| if it == "notify" { format!("[[{it}]]") } else { format!("[{it}]") });
        headers.partition(|it| FEATURE_SECTIONS.contains(&it.trim_matches(['[', ']'])))
    }

    /// Returns the sections.
    pub const fn table(&self) -> &toml::Table {
        &self.table
    }

    /// Returns the sections as TOML.
    pub fn text(&self) -> String {
        self.table.to_string()
    }

    /// Returns the files that the sections name.
    pub fn files(&self) -> &[SettingsFile] {
        &self.files
    }

    /// Returns a section that is a single table.
    pub fn section(&self, name: &str) -> Option<&toml::Table> {
        self.table.get(name)?.as_table()
    }

    /// Returns the section names.
    pub fn sections(&self) -> Vec<String> {
        self.table.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "node_id = 3\nname = \"c\"\n[limits]\nuploads_max = 7\n\
        [bucket]\nurl = \"s3://b/p\"\ncredentials = \"bucket.env\"\nca = \"gone.pem\"\n\
        [snapshots]\nschedule = \"30 2 * * *\"\nto = \"file:///backups\"\n[tls]\nca = \"ca.pem\"\n";

    #[test]
    fn what_new_node_inherits_is_only_shared_sections() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("coordinator.toml");
        std::fs::write(&path, CONFIG).unwrap();
        std::fs::write(directory.path().join("bucket.env"), "AWS_ACCESS_KEY_ID=x\n").unwrap();
        let settings = SharedFleetSettings::load(&path).unwrap();
        assert_eq!(settings.sections(), ["bucket", "limits", "snapshots"]);
        let [file] = settings.files() else { panic!("{settings:?}") };
        assert_eq!(
            (&*file.path, &*file.content),
            ("settings/bucket.credentials", &b"AWS_ACCESS_KEY_ID=x\n"[..])
        );
        assert!(!format!("{settings:?}").contains("AWS"), "it may be logged");
        let text = settings.text();
        let gone = directory.path().join("gone.pem").display().to_string();
        for part in [
            "credentials = \"settings/bucket.credentials\"",
            &gone,
            "30 2 * * *",
            "uploads_max = 7",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert_eq!(
            SharedFleetSettings::received(&text, settings.files().to_vec()).unwrap(),
            settings
        );
        // The sender chooses which files the new coordinator writes, so paths are validated.
        let stranger = SettingsFile { path: "../../etc/passwd".to_owned(), content: vec![] };
        assert!(SharedFleetSettings::received(&text, vec![stranger]).is_err());
        std::fs::write(&path, "node_id = 3\n").unwrap();
        assert!(SharedFleetSettings::load(&path).is_err());
    }
}
