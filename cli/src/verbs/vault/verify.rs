//! `strongroom vault verify`.

use std::path::PathBuf;

use agent::shown::plain;
use agent_archive::vault::{Keys, Opened, Seal};
use clap::Args;
use proto_types::count;
use serde::Serialize;

use super::keys::{KeyArgs, read_all, shut};
use crate::context::Context;
use crate::error::Result;
use crate::verbs::archive::{ArchiveView, flawed, sheet};

/// Arguments of `vault verify`.
#[derive(Debug, Args)]
#[command(mut_arg("keys", |keys| keys.help("Unseal keys, in any form that `vault list` takes [default: none; nothing is opened]")))]
pub struct VerifyArgs {
    /// The snapshot
    file: PathBuf,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Serialize)]
struct VerifyView<'a> {
    #[serde(flatten)]
    archive: ArchiveView<'a>,
    seal: &'a Seal,
    generation: &'a str,
    /// `proved` or `unproved`.
    proof: &'static str,
    /// Why it is not proved.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    opened: Option<OpenedView<'a>>,
}

#[derive(Serialize)]
struct OpenedView<'a> {
    entries: u64,
    terms: &'a [u32],
    mounts: usize,
    secrets: usize,
    /// How many of the keys are its.
    keys: usize,
    /// The places of the others.
    other_keys: Vec<&'a str>,
}

impl<'a> OpenedView<'a> {
    fn of(Opened { catalog, shares, .. }: &'a Opened, given: &'a Keys) -> Self {
        let others =
            given.shares.iter().filter(|share| shares.iter().all(|own| own.hex() != share.hex()));
        Self {
            entries: catalog.opened,
            terms: &catalog.terms,
            mounts: catalog.mounts.len(),
            secrets: catalog.secrets.len(),
            keys: shares.len(),
            other_keys: others.map(|share| share.place.as_str()).collect(),
        }
    }
}

pub(super) fn run(VerifyArgs { file, keys }: &VerifyArgs, context: &Context) -> Result<()> {
    let (given, outline) = (read_all(&keys.keys)?, keys.outline(file)?);
    let snapshot = outline.snapshot();
    snapshot.require_exact(snapshot.product).map_err(flawed(file))?;
    let opened =
        (!keys.keys.is_empty()).then(|| outline.open(&given)).transpose().map_err(shut(file))?;
    let reason = match &opened {
        Some(opened) => {
            (opened.catalog.unopened > 0).then_some("a namespace has a seal of its own")
        }
        None if outline.seal.is_shamir() => Some("no keys were given: --keys opens it"),
        None => Some("auto-unseal: only a Vault that reaches that key opens it"),
    };
    let view = VerifyView {
        archive: ArchiveView::of(file, snapshot),
        seal: &outline.seal,
        generation: &outline.generation,
        proof: if reason.is_none() { "proved" } else { "unproved" },
        reason,
        opened: opened.as_ref().map(|opened| OpenedView::of(opened, &given)),
    };
    context.screen.show(&view, |view| {
        let mut rows = view.archive.rows(context);
        rows.push((
            "wants",
            plain(&format!("{}, generation {}", view.seal, outline.short_generation())),
        ));
        if let Some(opened) = &view.opened {
            let [mounts, secrets] = [(opened.mounts, "mount"), (opened.secrets, "secret")];
            let [mounts, secrets] =
                [mounts, secrets].map(|(number, what)| count(number as u64, what));
            let sums = if snapshot.product == agent_archive::Product::Vault {
                ", the sealed sums"
            } else {
                ""
            };
            rows.push((
                "opened",
                format!("the keyring{sums} and {} entries: {mounts}, {secrets}", opened.entries),
            ));
            rows.push(("keys", format!("{} of those given are its", opened.keys)));
            rows.extend(
                opened.other_keys.iter().map(|place| ("", plain(&format!("{place} is not")))),
            );
        }
        rows.push((view.proof, view.reason.unwrap_or("these keys open all of it").to_owned()));
        sheet(&rows)
    })
}
