//! `strongroom neuvector verify`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use agent::shown::{self, plain};
use agent_neuvector::{ADVISORY, Export, Shut, State, Verdict, endpoint};
use clap::Args;
use proto_types::{Code, count};
use serde::Serialize;

use super::KeyArgs;
use crate::context::Context;
use crate::error::{CliError, Result};
use crate::verbs::archive::sheet;

/// Fields that are named one by one.
const FIELDS_TOLD_MAX: usize = 20;

/// Arguments of `neuvector verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// The export, or a directory with the files of the controllers' volume or of a restored point
    file: PathBuf,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Serialize)]
struct View<'a> {
    file: String,
    verdict: State,
    version: &'a str,
    created_at: &'a str,
    sections: &'a [String],
    /// Empty, `master` or `joint`.
    federation_role: &'a str,
    keys: usize,
    /// How many keys each has.
    endpoints: BTreeMap<&'a str, usize>,
    lacking: &'a [&'static str],
    /// Endpoints without a key, of which nobody can tell whether they had one.
    empty: Vec<&'static str>,
    /// Whether a store Secret was at hand.
    has_secret: bool,
    sealed_fields: usize,
    opened_fields: usize,
    /// By the numbers of the store Secret's keys.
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
    let (verdict, has_secret) = (Verdict::of(&export, &mut opener), !opener.is_empty());
    let mut endpoints = BTreeMap::new();
    export.pairs.keys().for_each(|key| *endpoints.entry(endpoint::split(key).0).or_default() += 1);
    let shut =
        verdict.shut().filter(|(_, shut)| has_secret || !matches!(shut, Shut::KeyMissing(_)));
    let by_key = verdict.by_key().into_iter();
    let view = View {
        file: shown::path(&arguments.file),
        verdict: verdict.state(),
        version: &export.header.version,
        created_at: &export.header.created_at,
        sections: &export.header.sections,
        federation_role: &export.header.exported_from_role,
        keys: export.pairs.len(),
        endpoints,
        lacking: &verdict.lacking,
        empty: export.empty(),
        has_secret,
        sealed_fields: verdict.fields.len(),
        opened_fields: verdict.fields.len() - verdict.shut().count(),
        fields_by_key: by_key
            .map(|(number, (sealed, opened))| (number, KeyView { sealed, opened }))
            .collect(),
        fields_under_fixed_key: verdict.under_fixed_key(),
        advisory: (verdict.under_fixed_key() > 0 || !export.header.has_own_key())
            .then_some(ADVISORY),
        unopened: shut
            .map(|(field, why)| FieldView {
                key: format!("{}{}", endpoint::PREFIX, field.key),
                field: field.pointer.clone(),
                why: why.to_string(),
            })
            .collect(),
        remarks: &export.remarks,
    };
    context.screen.show(&view, |view| describe(view, &export))?;
    require(&arguments.file, &verdict)
}

/// Refuses an export that is not whole.
pub(super) fn require(file: &Path, verdict: &Verdict) -> Result<()> {
    let example = |is_it: fn(&Shut) -> bool| {
        let first = verdict.shut().find(|(_, shut)| is_it(shut)).or(verdict.shut().next());
        first.map(|(field, why)| (format!("{} {}: {why}", field.key, field.pointer), why))
    };
    let (code, words, remedy) = match verdict.state() {
        State::Whole => return Ok(()),
        State::Incomplete => (
            Code::Partial,
            format!("is incomplete: it lacks all of {}", verdict.lacking.join(", ")),
            "export again: a controller that misses a lock leaves an endpoint out, and says that all went well. An import \
             of this file would purge what it lacks",
        ),
        State::Damaged => (
            Code::Damaged,
            format!(
                "is damaged: {}",
                example(|shut| *shut == Shut::Wrapped).map(|(words, _)| words).unwrap_or_default()
            ),
            "take an export from before the store Secret was another, or type those secrets in again",
        ),
        State::Unopened => {
            let (words, why) = example(|shut| *shut != Shut::OtherBuild).unzip();
            (
                if matches!(why, Some(Shut::KeyMissing(_))) {
                    Code::KeyMissing
                } else {
                    Code::WrongKey
                },
                format!("does not open with these keys: {}", words.unwrap_or_default()),
                "give the store Secret of the same installation, as it was then or later; every installation calls its \
                 first key 1",
            )
        }
    };
    Err(CliError::new(code, format!("{} {}", shown::path(file), plain(&words))).with_remedy(remedy))
}

fn describe(view: &View<'_>, export: &Export) -> String {
    let role = match view.federation_role {
        "master" => ", the primary of a federation",
        "joint" => ", a managed cluster",
        _ => "",
    };
    let sections = match view.sections {
        _ if export.header.has_all() => "all sections".to_owned(),
        [] => "no section whole: an import of it purges nothing".to_owned(),
        some => format!("only the section {}", some.join(", ")),
    };
    let mut rows =
        vec![("file", format!("{}, an export of NeuVector {}{role}", view.file, view.version))];
    rows.extend((!view.created_at.is_empty()).then(|| ("taken", view.created_at.to_owned())));
    rows.push(("holds", format!("{}; {sections}", count(view.keys as u64, "key"))));
    rows.extend(
        (!view.lacking.is_empty())
            .then(|| ("lacks", format!("all of {}", view.lacking.join(", ")))),
    );
    let empty = format!("{}: a file cannot show whether these had keys", view.empty.join(", "));
    rows.extend((!view.empty.is_empty()).then_some(("empty", empty)));
    for (number, KeyView { sealed, opened }) in &view.fields_by_key {
        let fields = count(*sealed as u64, "field");
        rows.push((
            "sealed",
            match view.has_secret {
                true => {
                    format!("{fields} under key {number} of the store Secret, which opens {opened}")
                }
                false => format!(
                    "{fields} under key {number} of the store Secret: not opened, give --keys"
                ),
            },
        ));
    }
    if view.fields_under_fixed_key > 0 {
        let fields = count(view.fields_under_fixed_key as u64, "field");
        rows.push(("sealed", format!("{fields} under the vendor's fixed key: open to anybody")));
    }
    rows.extend((view.sealed_fields == 0).then(|| ("sealed", "no field".to_owned())));
    rows.extend(view.advisory.map(|advisory| {
        ("advisory", format!("{advisory}: upgrade to 5.4.7 or later first, then restore"))
    }));
    let told = view.unopened.iter().take(FIELDS_TOLD_MAX);
    rows.extend(
        told.map(|FieldView { key, field, why }| ("unopened", format!("{key} {field}: {why}"))),
    );
    let more = view.unopened.len().saturating_sub(FIELDS_TOLD_MAX);
    rows.extend((more > 0).then(|| ("unopened", format!("{more} more; --output json has all"))));
    let remark =
        |remark: &&str| ("form", format!("{remark}; `strongroom neuvector join` writes it anew"));
    rows.extend(view.remarks.iter().map(remark));
    rows.push((
        "verdict",
        match view.verdict {
            State::Whole if view.opened_fields < view.sealed_fields => {
                "whole; not every field was opened"
            }
            State::Whole if view.fields_under_fixed_key > 0 => "whole, and open to anybody",
            State::Whole if view.sealed_fields > 0 => "whole, and every field opens",
            State::Whole => "whole",
            State::Incomplete => "incomplete",
            State::Damaged => "damaged",
            State::Unopened => "nothing is missing, and these keys do not open it",
        }
        .to_owned(),
    ));
    sheet(&rows.into_iter().map(|(label, text)| (label, plain(&text))).collect::<Vec<_>>())
}
