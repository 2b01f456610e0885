//! `strongroom vault verify`: checks a Vault snapshot's integrity and whether the given keys
//! decrypt it.

use std::path::PathBuf;

use backup::text::escape::plain;
use clap::Args;
use client::backup::formats::archive::flaw_to_error;
use client::{Error, Result};
use proto_types::{Code, count};
use serde::Serialize;
use vault_format::vault::{DecryptedVault, UnsealKeySet, VaultSealConfig};

use super::keys::{KeyArgs, damage_message, decrypt_error};
use crate::commands::backup_sources::snapshot_summary::{ArchiveView, labeled_rows};
use crate::context::Context;

/// Arguments of `vault verify`.
#[derive(Debug, Args)]
#[command(mut_arg("keys", |keys| keys.help("File with unseal keys, in any format that `vault list` accepts [default: none; skip decryption]")))]
pub struct VerifyArgs {
    /// Vault snapshot file
    file: PathBuf,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Serialize)]
struct VaultVerifyView<'a> {
    #[serde(flatten)]
    archive: ArchiveView<'a>,
    seal: &'a VaultSealConfig,
    generation: &'a str,
    /// `proved` or `unproved`.
    #[serde(rename = "proof")]
    completeness: &'static str,
    /// The reason why verification is incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    opened: Option<DecryptedVaultView<'a>>,
}

#[derive(Serialize)]
struct DecryptedVaultView<'a> {
    entries: u64,
    terms: &'a [u32],
    mounts: usize,
    secrets: usize,
    /// Number of provided keys that belong to this snapshot.
    keys: usize,
    /// Locations of the provided keys that do not belong to this snapshot.
    other_keys: Vec<&'a str>,
    /// Paths of the namespaces that the provided keys do not unseal.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    sealed_namespaces: &'a [String],
}

impl<'a> DecryptedVaultView<'a> {
    fn of(
        DecryptedVault { catalog, shares, namespace_shares, .. }: &'a DecryptedVault,
        given: &'a UnsealKeySet,
    ) -> Self {
        let shares: Vec<_> = shares.iter().chain(namespace_shares).collect();
        let others =
            given.shares.iter().filter(|share| shares.iter().all(|own| own.hex() != share.hex()));
        Self {
            entries: catalog.opened,
            terms: &catalog.terms,
            mounts: catalog.mounts.len(),
            secrets: catalog.secrets.len(),
            keys: shares.len(),
            other_keys: others.map(|share| share.place.as_str()).collect(),
            sealed_namespaces: &catalog.sealed_namespaces,
        }
    }
}

pub(super) fn run(VerifyArgs { file, keys }: &VerifyArgs, context: &Context) -> Result<()> {
    let outline = keys.outline(file)?;
    let given = keys.read(std::slice::from_ref(&outline))?;
    let snapshot = outline.snapshot();
    snapshot.require_exact(snapshot.product).map_err(flaw_to_error(file))?;
    let opened = (keys.has_key_files() || given.seal.is_some())
        .then(|| outline.open(&given))
        .transpose()
        .map_err(decrypt_error(file))?;
    if let Some(opened) = opened.as_ref().filter(|it| !it.catalog.damaged.is_empty()) {
        return Err(Error::new(Code::Damaged, damage_message(file, &opened.catalog.damaged))
            .with_remedy(vault_format::vault::DamagedEntry::startup_advice(&opened.catalog.damaged).unwrap_or("the other entries can be read and restored; take the damaged ones from an earlier snapshot")));
    }
    let reason = match &opened {
        Some(opened) => (opened.catalog.unopened > 0)
            .then(|| "a namespace has its own seal: pass its unseal keys with --keys".to_owned()),
        None if outline.seal.is_shamir() => {
            Some("decryption was not checked: pass --keys to check it".to_owned())
        }
        None => Some(format!("decryption was not checked: {}", outline.seal.decryption_hint())),
    };
    let view = VaultVerifyView {
        archive: ArchiveView::of(file, snapshot),
        seal: &outline.seal,
        generation: &outline.generation,
        completeness: if reason.is_none() { "proved" } else { "unproved" },
        reason,
        opened: opened.as_ref().map(|opened| DecryptedVaultView::of(opened, &given)),
    };
    context.screen.show(&view, |view| {
        let mut rows = view.archive.rows(context);
        rows.push((
            "requires",
            plain(&format!("{}, generation {}", view.seal, outline.short_generation())),
        ));
        if let Some(opened) = &view.opened {
            let [mounts, secrets] = [(opened.mounts, "mount"), (opened.secrets, "secret")];
            let [mounts, secrets] =
                [mounts, secrets].map(|(number, what)| count(number as u64, what));
            let sums = if snapshot.product == vault_format::Product::Vault {
                ", the sealed checksums"
            } else {
                ""
            };
            rows.push((
                "decrypted",
                format!("the keyring{sums} and {} entries: {mounts}, {secrets}", opened.entries),
            ));
            rows.extend(opened.sealed_namespaces.iter().map(|path| ("sealed", plain(path))));
            rows.extend((!given.shares.is_empty()).then(|| {
                ("keys", format!("{} of the provided keys belong to this snapshot", opened.keys))
            }));
            rows.extend(
                opened
                    .other_keys
                    .iter()
                    .map(|place| ("", plain(&format!("{place} does not belong to it")))),
            );
        }
        let status = if view.reason.is_none() { "complete" } else { "incomplete" };
        rows.push((
            status,
            view.reason.as_deref().unwrap_or("these keys decrypt the entire snapshot").to_owned(),
        ));
        labeled_rows(&rows)
    })
}
