//! Generates the Secrets in which Helm stores its releases. Each has the chart and the rendered
//! manifests as JSON, compressed with gzip and encoded with Base64.

use std::io::Write;

use anyhow::Result;
use flate2::Compression;
use flate2::write::GzEncoder;
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use super::load::NAMESPACE;
use crate::data::small_text;

pub(super) const REVISIONS: u64 = 10;
/// Number of templates in each chart.
const TEMPLATES: usize = 5;

/// Returns one Secret for each revision of each release.
pub(super) fn secrets(releases: usize) -> Result<Vec<Value>> {
    let revisions = |release| (1..=REVISIONS).map(move |revision| secret(release, revision));
    (0..releases).flat_map(revisions).collect()
}

/// Returns the Secret of one revision. Revisions differ in one value and in their metadata.
pub(super) fn secret(release: usize, revision: u64) -> Result<Value> {
    let name = format!("release-{release:03}");
    let status = if revision >= REVISIONS { "deployed" } else { "superseded" };
    let (mut templates, mut manifest) = (Vec::new(), format!("# image tag: 1.{revision}\n"));
    for number in release * TEMPLATES..(release + 1) * TEMPLATES {
        let (path, text) = (format!("templates/{number}.yaml"), small_text(number, 0));
        manifest.push_str(&format!("---\n# Source: {name}/{path}\n{text}\n"));
        templates.push(json!({"name": path, "data": ByteString(text.into_bytes())}));
    }
    let record = json!({"name": name, "namespace": NAMESPACE, "version": revision,
        "info": {"status": status, "last_deployed": format!("2026-01-{revision:02}T00:00:00Z")},
        "chart": {"metadata": {"name": name, "version": "1.0.0"}, "templates": templates},
        "config": {"image": {"tag": format!("1.{revision}")}}, "manifest": manifest});
    let mut gzip = GzEncoder::new(Vec::new(), Compression::best());
    gzip.write_all(record.to_string().as_bytes())?;
    // A `ByteString` is serialized as Base64, and the API server encodes `stringData` again.
    let encoded = ByteString(gzip.finish()?);
    Ok(json!({"apiVersion": "v1", "kind": "Secret", "type": "helm.sh/release.v1",
        "metadata": {"name": format!("sh.helm.release.v1.{name}.v{revision}"),
            "namespace": NAMESPACE,
            "labels": {"name": name, "owner": "helm", "status": status,
                "version": revision.to_string()}},
        "stringData": {"release": encoded}}))
}
