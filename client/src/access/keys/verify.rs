//! Checks that a recovery key decrypts an exported backup or a key bundle.

use std::io::Read;
use std::path::Path;

use bundle::{BundleExpectation, Keyring};
use proto::input_file::{self, InputLimit};
use proto_types::{BundleKind, Code, LEAD_BYTES, SignedHeader};
use serde::Serialize;

use crate::backup::{BackupKey, open_export_file};
use crate::keyring::recovery::LoadedRecoveryKey;
use crate::{Error, Result, Session};

/// A key bundle holds only a keyring and the sources' secrets, so a larger file cannot be one.
const KEY_BUNDLE_LIMIT: InputLimit = InputLimit::new(256 << 20, "a key bundle");

/// The keys that a recovery key decrypted.
#[derive(Debug, Serialize)]
pub struct KeyVerifyView {
    pub opened: bool,
    /// Fingerprint of the recovery key.
    pub fingerprint: String,
    /// The share set that reconstructed the key.
    pub set: Option<String>,
    pub fleet_id: String,
    pub cluster_id: String,
    /// The backup ID, if the file is an export.
    pub point: Option<String>,
    pub key_bundle: String,
    /// Fingerprint of the signing key, for the user to compare.
    pub signer: String,
    /// Number of KEKs in the bundle.
    pub keks: usize,
    pub deks: usize,
}

/// Decrypts the keys in `file`, which is an export or a key bundle. A key bundle needs the file
/// with its wrapped keys in `wraps`.
#[proto::boxed]
pub async fn verify_key(
    file: &Path,
    wraps: Option<&Path>,
    recovery: LoadedRecoveryKey,
    session: &Session,
) -> Result<KeyVerifyView> {
    let view = if is_bundle(file)? {
        open_bundle(file, wraps, &recovery)?
    } else if let Some(wraps) = wraps {
        let (file, wraps) = (backup::text::escape::path(file), backup::text::escape::path(wraps));
        let flags = format!("need --wraps: omit --wraps {wraps}");
        return Err(Error::usage(format!("{file} is not a key bundle (the file that holds a backup's keys), and only those {flags}")).with_flags_in(&flags));
    } else {
        open_export(file, recovery, session).await?
    };
    Ok(view)
}

async fn open_export(
    file: &Path,
    recovery: LoadedRecoveryKey,
    session: &Session,
) -> Result<KeyVerifyView> {
    let fingerprint = recovery.secret().public().fingerprint().to_string();
    let set = recovery.set().map(bundle::ShareSet::id);
    let found = open_export_file(session, file, false).await?;
    let opened = found.open_without_pinning(&BackupKey::from(recovery), session).await?;
    let info = opened.info();
    let view = KeyVerifyView {
        opened: true,
        fingerprint,
        set,
        fleet_id: info.fleet.to_string(),
        cluster_id: info.cluster.to_string(),
        point: Some(info.id().to_string()),
        key_bundle: info.key_bundle.to_string(),
        signer: opened.signer().fingerprint().to_string(),
        keks: opened.keyring().keks().count(),
        deks: opened.keyring().dek_ids().len(),
    };
    Ok(view)
}

fn open_bundle(
    file: &Path,
    wraps: Option<&Path>,
    recovery: &LoadedRecoveryKey,
) -> Result<KeyVerifyView> {
    let key_file = read(file)?;
    let wraps_path = wraps.ok_or_else(|| {
        Error::usage(format!(
            "cannot decrypt bundle {} without its wrapped keys (a separate file that holds its \
             encrypted key)",
            backup::text::escape::path(file)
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
            Error::new(error.code(), format!("{}: {error}", backup::text::escape::path(&path)))
        }
    };
    let signed = SignedHeader::of_file(&key_file).map_err(|error| opening(file)(error.into()))?;
    let header = signed.header();
    let expect = BundleExpectation::of(header.fleet, header.cluster).signed_by(header.signer);
    let names =
        bundle::read_wrapped_keys_info(&wraps_file, &expect).map_err(opening(wraps_path))?;
    recovery.check(names.recovery_key, &backup::text::escape::path(wraps_path))?;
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
            true => {
                Error::new(Code::TooLarge, format!("{}: {error}", backup::text::escape::path(path)))
            }
            false => Error::io("read", path, &error),
        })?;
    Ok(std::mem::take(&mut *bytes))
}
