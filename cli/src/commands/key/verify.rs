//! `strongroom key verify`: checks that shares decrypt a real key bundle, from an export or a
//! coordinator's disk. It writes nothing, not even pins.

use std::io::Read;
use std::path::{Path, PathBuf};

use bundle::{BundleExpectation, Keyring};
use clap::Args;
use client::backup::{PointKey, open_export_file};
use client::recovery::LoadedRecoveryKey;
use client::{Error, Result};
use proto::input_file::{self, InputLimit};
use proto_types::{BundleKind, Code, LEAD_BYTES, SignedHeader};
use serde::Serialize;

use super::super::key_args::RecoveryArgs;
use crate::context::Context;
use crate::output::count;

/// A key bundle holds only a keyring and the sources' secrets, so a larger file cannot be one.
const KEY_BUNDLE_LIMIT: InputLimit = InputLimit::new(256 << 20, "a key bundle");

/// Arguments of `key verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// Exported backup or key bundle to decrypt
    #[arg(long, value_name = "FILE")]
    pub file: PathBuf,
    /// File with the key bundle's wrapped keys. Required if --file is a key bundle
    #[arg(long, value_name = "FILE")]
    pub wraps: Option<PathBuf>,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

#[derive(Serialize)]
struct KeyVerifyView {
    opened: bool,
    /// Fingerprint of the recovery key.
    fingerprint: String,
    /// The share set that reconstructed the key.
    set: Option<String>,
    fleet_id: String,
    cluster_id: String,
    /// The backup ID, if the file is an export.
    point: Option<String>,
    key_bundle: String,
    /// Fingerprint of the signing key, for the user to compare.
    signer: String,
    /// Number of KEKs in the bundle.
    keks: usize,
    deks: usize,
}

pub(super) async fn run(arguments: &VerifyArgs, context: &Context) -> Result<()> {
    let recovery = arguments.recovery.require()?;
    let view = if is_bundle(&arguments.file)? {
        open_bundle(arguments, &recovery)?
    } else if let Some(wraps) = &arguments.wraps {
        return Err(Error::usage(format!(
            "{} is not a key bundle, so --wraps {} does not apply",
            agent::escape::path(&arguments.file),
            agent::escape::path(wraps)
        )));
    } else {
        open_export(&arguments.file, recovery, context).await?
    };
    context.screen.show(&view, KeyVerifyView::describe)
}

impl KeyVerifyView {
    fn describe(&self) -> String {
        let what = match &self.point {
            Some(point) => agent::escape::plain(point),
            None => format!("a key bundle of cluster {}", self.cluster_id),
        };
        let with = match &self.set {
            Some(set) => format!("The shares of set {set} decrypt"),
            None => "The recovery key decrypts".to_owned(),
        };
        format!(
            "{with} {what}\n\
             keys         {}, {}\n\
             fingerprint  {}\n\
             signer       {} (compare with `strongroom agent keys`)\n",
            count(self.keks as u64, "cluster key"),
            count(self.deks as u64, "data key"),
            self.fingerprint,
            self.signer
        )
    }
}

async fn open_export(
    file: &Path,
    recovery: LoadedRecoveryKey,
    context: &Context,
) -> Result<KeyVerifyView> {
    let fingerprint = recovery.secret().public().fingerprint().to_string();
    let set = recovery.set().map(bundle::ShareSet::id);
    let found = open_export_file(&context.session, file, false).await?;
    let opened = found.open_without_pinning(&PointKey::from(recovery), &context.session).await?;
    let info = opened.info();
    let view = KeyVerifyView {
        opened: true,
        fingerprint,
        set,
        fleet_id: info.fleet.to_string(),
        cluster_id: info.cluster.to_string(),
        point: Some(format!("{}@{}", info.cluster_name, info.sequence)),
        key_bundle: info.key_bundle.to_string(),
        signer: opened.signer().fingerprint().to_string(),
        keks: opened.keyring().keks().count(),
        deks: opened.keyring().dek_ids().len(),
    };
    opened.store().end().await;
    Ok(view)
}

fn open_bundle(arguments: &VerifyArgs, recovery: &LoadedRecoveryKey) -> Result<KeyVerifyView> {
    let (file, key_file) = (&arguments.file, read(&arguments.file)?);
    let wraps_path = arguments.wraps.as_ref().ok_or_else(|| {
        Error::usage(format!(
            "cannot decrypt bundle {} without its wrapped keys",
            agent::escape::path(file)
        ))
        .with_remedy(
            "pass the wrapped keys with --wraps, or use an exported backup, which contains \
                 both",
        )
    })?;
    let wraps_file = read(wraps_path)?;
    let opening = |path: &Path| {
        let path = path.to_owned();
        move |error: bundle::OpenError| {
            Error::new(error.code(), format!("{}: {error}", agent::escape::path(&path)))
        }
    };
    let signed = SignedHeader::of_file(&key_file).map_err(|error| opening(file)(error.into()))?;
    let header = signed.header();
    let expect = BundleExpectation::of(header.fleet, header.cluster).signed_by(header.signer);
    let names =
        bundle::read_wrapped_keys_info(&wraps_file, &expect).map_err(opening(wraps_path))?;
    recovery.check(names.recovery_key, &agent::escape::path(wraps_path))?;
    let wraps = bundle::open_wraps_with_recovery(&wraps_file, recovery.secret(), &expect)
        .map_err(opening(wraps_path))?;
    let expect = expect.of_kind(BundleKind::Key).with_id(names.key_bundle);
    let keys =
        bundle::open_key_bundle(&key_file, &wraps.content_key, &expect).map_err(opening(file))?;
    let keyring: &Keyring = &keys.keyring;
    Ok(KeyVerifyView {
        opened: true,
        fingerprint: names.recovery_key.to_string(),
        set: recovery.set().map(bundle::ShareSet::id),
        fleet_id: header.fleet.to_string(),
        cluster_id: header.cluster.to_string(),
        point: None,
        key_bundle: names.key_bundle.to_string(),
        signer: header.signer.fingerprint().to_string(),
        keks: keyring.keks().count(),
        deks: keyring.dek_ids().len(),
    })
}

/// Returns whether a file is a raw bundle, as coordinators store it, and not an export.
fn is_bundle(path: &Path) -> Result<bool> {
    let mut lead = Vec::with_capacity(LEAD_BYTES);
    input_file::open_regular(path)
        .and_then(|file| file.take(LEAD_BYTES as u64).read_to_end(&mut lead))
        .map_err(|error| Error::io("read", path, &error))?;
    Ok(BundleKind::from_lead(&lead).err().is_none_or(|error| error.is_newer()))
}

fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes =
        KEY_BUNDLE_LIMIT.read(path).map_err(|error| match input_file::is_too_large(&error) {
            true => Error::new(Code::TooLarge, format!("{}: {error}", agent::escape::path(path))),
            false => Error::io("read", path, &error),
        })?;
    Ok(std::mem::take(&mut *bytes))
}
