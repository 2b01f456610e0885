//! Object versions and Object Lock, on S3 only.

use jiff::Timestamp;
use object_store::path::Path;
use percent_encoding::percent_decode_str;
use proto_types::Code;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::error::xml_element;
use super::s3_client::AnyError;
use super::{Bucket, BucketError, BucketErrorCause, BucketOperation};

/// The directory of the coordinators' probes, which can have most of a bucket's versions.
const PROBES: &str = "signs";

/// A version of an object, or a delete marker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredVersion {
    /// The name, relative to the prefix.
    pub name: String,
    /// The version ID. It is `null` for an object that was written without versioning.
    pub id: String,
    /// The time of writing, by the store's clock.
    pub modified_ms: u64,
    pub bytes: u64,
    pub is_latest: bool,
    pub is_delete_marker: bool,
}

/// The lock that a bucket puts on every new version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefaultRetention {
    /// The period. A year counts as 365 days.
    pub days: u32,
    /// Whether the mode is compliance, and not governance.
    pub is_compliance: bool,
    /// Whether new versions also get a hold that lasts until someone releases it.
    pub has_event_hold: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct VersionPage {
    is_truncated: bool,
    encoding_type: Option<String>,
    next_key_marker: Option<String>,
    next_version_id_marker: Option<String>,
    /// One list keeps the order of versions and delete markers, whose times can be equal.
    #[serde(rename = "$value", default)]
    elements: Vec<PageElement>,
}

#[derive(Deserialize)]
enum PageElement {
    Version(VersionEntry),
    DeleteMarker(VersionEntry),
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct VersionEntry {
    key: String,
    version_id: String,
    is_latest: bool,
    last_modified: String,
    size: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RetentionRule {
    mode: Option<String>,
    days: Option<u32>,
    years: Option<u32>,
    default_event_hold: Option<IgnoredAny>,
}

pub(super) fn parse_millis(time: &str) -> Result<u64, AnyError> {
    Ok(time.parse::<Timestamp>()?.as_millisecond().try_into()?)
}

fn has_code(error: &AnyError, codes: &[&str]) -> bool {
    xml_element(&error.to_string(), "Code").is_some_and(|code| codes.contains(&code))
}

impl Bucket {
    fn s3_request(
        &self,
        path: &Path,
        query: &[(&str, &str)],
        body: Option<String>,
    ) -> Result<String, AnyError> {
        let s3 = self.client().s3.ok_or("this needs an s3:// bucket and credentials")?;
        self.waits.block_on(s3.request(path, query, body))
    }

    /// Lists all versions and delete markers except those of probes, in the store's order: by name,
    /// and then newest first.
    pub fn versions(&self) -> Result<Vec<StoredVersion>, BucketError> {
        self.list_versions().map_err(|error| self.failed(BucketOperation::ListVersions, "", error))
    }

    fn list_versions(&self) -> Result<Vec<StoredVersion>, AnyError> {
        let prefix = format!("{}/", self.prefix).trim_start_matches('/').to_owned();
        let probes = format!("{prefix}{PROBES}/");
        let (mut versions, mut after) = (Vec::new(), (String::new(), String::new()));
        loop {
            let mut query = vec![("versions", ""), ("encoding-type", "url"), ("prefix", &prefix)];
            let markers = [("key-marker", &*after.0), ("version-id-marker", &*after.1)];
            query.extend(markers.into_iter().filter(|(_, value)| !value.is_empty()));
            let page: VersionPage =
                quick_xml::de::from_str(&self.s3_request(&Path::default(), &query, None)?)?;
            let decode = |key: String| match page.encoding_type.as_deref() {
                Some("url") => {
                    percent_decode_str(&key.replace('+', " ")).decode_utf8_lossy().into()
                }
                _ => key,
            };
            for element in page.elements {
                let (entry, is_delete_marker) = match element {
                    PageElement::Version(entry) => (entry, false),
                    PageElement::DeleteMarker(entry) => (entry, true),
                    PageElement::Other => continue,
                };
                let key = decode(entry.key);
                if let Some(name) = key.strip_prefix(&prefix).filter(|_| !key.starts_with(&probes))
                {
                    versions.push(StoredVersion {
                        name: name.to_owned(),
                        id: entry.version_id,
                        modified_ms: parse_millis(&entry.last_modified)?,
                        bytes: entry.size.unwrap_or_default(),
                        is_latest: entry.is_latest,
                        is_delete_marker,
                    });
                }
            }
            if !page.is_truncated {
                return Ok(versions);
            }
            // Ceph 16 encodes the keys, but not this marker.
            let marker = page.next_key_marker.unwrap_or_default();
            let decoded = Some(decode(marker.clone())).filter(|it| it.starts_with(&prefix));
            let next = match decoded.unwrap_or(marker) {
                // `0` is the character after `/`.
                key if key.starts_with(&probes) => (format!("{prefix}{PROBES}0"), String::new()),
                key => (key, page.next_version_id_marker.unwrap_or_default()),
            };
            if next.0.is_empty() || next == after {
                return Err("the listing is truncated, but names no next page".into());
            }
            after = next;
        }
    }

    /// Returns the default retention, or `None` without Object Lock or a default rule.
    pub fn default_retention(&self) -> Result<Option<DefaultRetention>, BucketError> {
        let failed = |error| self.failed(BucketOperation::ReadLockSettings, "", error);
        let text = match self.s3_request(&Path::default(), &[("object-lock", "")], None) {
            Err(it) if has_code(&it, &["ObjectLockConfigurationNotFoundError"]) => return Ok(None),
            text => text.map_err(failed)?,
        };
        let Some(rule) = xml_element(&text, "Rule") else { return Ok(None) };
        let rule: RetentionRule = quick_xml::de::from_str(rule).map_err(|it| failed(it.into()))?;
        Ok(Some(DefaultRetention {
            days: rule.days.max(rule.years.map(|it| it.saturating_mul(365))).unwrap_or_default(),
            is_compliance: rule.mode.as_deref() == Some("COMPLIANCE"),
            has_event_hold: rule.default_event_hold.is_some(),
        }))
    }

    /// Locks a version until at least `until_ms`, and returns whether it is in compliance mode. It
    /// keeps its own mode if the store refuses the requested one, and a longer lock is left as it is.
    /// Use [`BucketError::is_not_found`] to detect a version that is gone.
    pub fn extend_lock(
        &self,
        version: &StoredVersion,
        until_ms: u64,
        is_compliance: bool,
    ) -> Result<bool, BucketError> {
        let (path, query) =
            (self.path(&version.name), [("retention", ""), ("versionId", &version.id)]);
        let put = |is_compliance: bool| {
            let mode = if is_compliance { "COMPLIANCE" } else { "GOVERNANCE" };
            let until = Timestamp::from_second(until_ms.div_ceil(1000).try_into()?)?;
            let body = format!(
                "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{mode}</Mode>\
                 <RetainUntilDate>{until}</RetainUntilDate></Retention>"
            );
            self.s3_request(&path, &query, Some(body))
        };
        let Err(mut error) = put(is_compliance) else { return Ok(is_compliance) };
        if has_code(&error, &["NoSuchVersion", "NoSuchKey"]) {
            let gone =
                BucketErrorCause::Own(Code::BundleNotFound, "the version is gone".to_owned());
            return Err(self.failed(BucketOperation::Lock, &version.name, gone));
        }
        // Stores refuse to shorten a lock, and AWS uses the same code as for a missing permission.
        if xml_element(&error.to_string(), "Code").is_some() {
            let lock = match self.s3_request(&path, &query, None) {
                Err(denied) if has_code(&denied, &["AccessDenied"]) => {
                    return Err(self.failed(BucketOperation::Lock, &version.name, denied));
                }
                lock => lock.unwrap_or_default(),
            };
            let until = xml_element(&lock, "RetainUntilDate").and_then(|it| parse_millis(it).ok());
            let own_mode =
                xml_element(&lock, "Mode").map_or(is_compliance, |it| it == "COMPLIANCE");
            if until >= Some(until_ms) {
                return Ok(own_mode);
            }
            if own_mode != is_compliance {
                let Err(again) = put(own_mode) else { return Ok(own_mode) };
                error = again;
            }
        }
        Err(self.failed(BucketOperation::Lock, &version.name, error))
    }
}
