//! `strongroom neuvector verify`: checks that a NeuVector export is complete and can be decrypted.

use std::collections::BTreeMap;
use std::path::PathBuf;

use backup::text::escape::{self, plain};
use clap::Args;
use client::Result;
use client::backup::formats::neuvector::require_intact;
use neuvector_format::{
    ADVISORY, Export, ExportStatus, ExportValidation, FieldDecryptError, endpoint,
};
use proto_types::count;
use serde::Serialize;

use super::KeyArgs;
use crate::commands::backup_sources::snapshot_summary::labeled_rows;
use crate::context::Context;

/// Maximum number of undecryptable fields listed individually.
const FIELDS_LISTED_MAX: usize = 20;

/// Arguments of `neuvector verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// NeuVector export file, restored backup directory, or copy of the files on NeuVector's
    /// persistent volume
    file: PathBuf,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Serialize)]
struct NeuVectorVerifyView<'a> {
    file: String,
    verdict: ExportStatus,
    version: &'a str,
    created_at: &'a str,
    sections: &'a [String],
    /// Empty, `master` or `joint`.
    federation_role: &'a str,
    keys: usize,
    /// Number of keys per endpoint.
    endpoints: BTreeMap<&'a str, usize>,
    lacking: &'a [&'static str],
    /// Endpoints without keys. The export does not show whether they were empty or omitted.
    empty: Vec<&'static str>,
    /// Whether a store Secret was available.
    has_secret: bool,
    sealed_fields: usize,
    opened_fields: usize,
    /// Field counts by store Secret key number.
    fields_by_key: BTreeMap<u32, KeyView>,
    fields_under_fixed_key: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    advisory: Option<&'static str>,
    unopened: Vec<FieldView>,
    remarks: &'a [&'static str],
}

#[derive(Serialize)]
struct KeyView {
    sealed: usize,
    opened: usize,
}

#[derive(Serialize)]
struct FieldView {
    key: String,
    field: String,
    why: String,
}

pub(super) fn run(arguments: &VerifyArgs, context: &Context) -> Result<()> {
    let ([export], mut opener) = arguments.keys.open([&arguments.file])?;
    let (verdict, has_secret) = (ExportValidation::of(&export, &mut opener), !opener.is_empty());
    let mut endpoints = BTreeMap::new();
    export.pairs.keys().for_each(|key| *endpoints.entry(endpoint::split(key).0).or_default() += 1);
    let undecrypted = verdict.undecryptable_fields().filter(|(_, undecrypted)| {
        has_secret || !matches!(undecrypted, FieldDecryptError::KeyMissing(_))
    });
    let by_key = verdict.by_key().into_iter();
    let view = NeuVectorVerifyView {
        file: escape::path(&arguments.file),
        verdict: verdict.state(),
        version: &export.header.version,
        created_at: &export.header.created_at,
        sections: &export.header.sections,
        federation_role: &export.header.exported_from_role,
        keys: export.pairs.len(),
        endpoints,
        lacking: &verdict.lacking,
        empty: export.empty_endpoints(),
        has_secret,
        sealed_fields: verdict.fields.len(),
        opened_fields: verdict.fields.len() - verdict.undecryptable_fields().count(),
        fields_by_key: by_key
            .map(|(number, (sealed, opened))| (number, KeyView { sealed, opened }))
            .collect(),
        fields_under_fixed_key: verdict.fixed_key_field_count(),
        advisory: (verdict.fixed_key_field_count() > 0 || !export.header.has_own_key())
            .then_some(ADVISORY),
        unopened: undecrypted
            .map(|(field, why)| FieldView {
                key: format!("{}{}", endpoint::PREFIX, field.key),
                field: field.pointer.clone(),
                why: why.to_string(),
            })
            .collect(),
        remarks: &export.remarks,
    };
    context.screen.show(&view, |view| describe(view, &export))?;
    require_intact(&arguments.file, &verdict)
}

fn describe(view: &NeuVectorVerifyView<'_>, export: &Export) -> String {
    let role = match view.federation_role {
        "master" => ", primary cluster",
        "joint" => ", managed cluster",
        _ => "",
    };
    let sections = match view.sections {
        _ if export.header.has_all() => "all sections".to_owned(),
        [] => "no complete section, so importing it deletes nothing".to_owned(),
        some => format!("only these sections: {}", some.join(", ")),
    };
    let mut rows =
        vec![("file", format!("{} (NeuVector {} export{role})", view.file, view.version))];
    rows.extend((!view.created_at.is_empty()).then(|| ("taken", view.created_at.to_owned())));
    rows.push(("contents", format!("{}; {sections}", count(view.keys as u64, "key"))));
    rows.extend(
        (!view.lacking.is_empty())
            .then(|| ("missing", format!("all keys for {}", view.lacking.join(", ")))),
    );
    let empty = format!(
        "{} (the file does not show whether these were empty or omitted)",
        view.empty.join(", ")
    );
    rows.extend((!view.empty.is_empty()).then_some(("empty", empty)));
    for (number, KeyView { sealed, opened }) in &view.fields_by_key {
        let fields = count(*sealed as u64, "field");
        rows.push((
            "encrypted",
            match view.has_secret {
                true => {
                    format!("{fields} with store Secret key {number}: {opened} decrypted")
                }
                false => format!(
                    "{fields} with store Secret key {number}: pass --keys to check decryption"
                ),
            },
        ));
    }
    if view.fields_under_fixed_key > 0 {
        let fields = count(view.fields_under_fixed_key as u64, "field");
        rows.push((
            "encrypted",
            format!("{fields} with the vendor's hard-coded key, which is publicly known"),
        ));
    }
    rows.extend((view.sealed_fields == 0).then(|| ("encrypted", "no fields".to_owned())));
    rows.extend(view.advisory.map(|advisory| {
        ("advisory", format!("{advisory}: upgrade to 5.4.7 or later before you restore"))
    }));
    let listed = view.unopened.iter().take(FIELDS_LISTED_MAX);
    rows.extend(
        listed.map(|FieldView { key, field, why }| {
            ("cannot decrypt", format!("{key} {field}: {why}"))
        }),
    );
    let more = view.unopened.len().saturating_sub(FIELDS_LISTED_MAX);
    rows.extend(
        (more > 0)
            .then(|| ("cannot decrypt", format!("{more} more; pass --output json to list all"))),
    );
    let remark = |remark: &&str| {
        ("format", format!("{remark}; run `strongroom neuvector join` to rewrite the file"))
    };
    rows.extend(view.remarks.iter().map(remark));
    rows.push((
        "result",
        match view.verdict {
            ExportStatus::Whole if view.opened_fields < view.sealed_fields => {
                "intact; some fields were not decrypted"
            }
            ExportStatus::Whole if view.fields_under_fixed_key > 0 => {
                "intact, but encrypted with a publicly known key"
            }
            ExportStatus::Whole if view.sealed_fields > 0 => "intact; all fields decrypted",
            ExportStatus::Whole => "intact",
            ExportStatus::Incomplete => "incomplete",
            ExportStatus::Damaged => "damaged",
            ExportStatus::Unopened => {
                "nothing is missing, but these keys do not decrypt the export"
            }
        }
        .to_owned(),
    ));
    labeled_rows(&rows.into_iter().map(|(label, text)| (label, plain(&text))).collect::<Vec<_>>())
}
