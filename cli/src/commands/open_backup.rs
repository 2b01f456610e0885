//! Locates a backup on the coordinators or in an export file and decrypts it, for `restore` and the
//! `backup` commands. Also defines the key arguments that these commands share.

use std::path::PathBuf;
use std::sync::Arc;

use agent::escape::{self, plain};
use agent::export::{ExportError, ExportPointStore};
use agent::opened::PointError;
use agent::pin_store::KnownHeads;
use agent::point_store::{FleetPointStore, PointSelector, RecencyClaim, SharedStore, read_small};
use agent::{DecryptionKey, OpenedPoint};
use bundle::{BundleExpectation, BundleOrigin, Freshness};
use clap::Args;
use client::datetime::TimeArgument;
use client::{Client, Config, Error, Result};
use proto::v1::ReadPurpose;
use proto_types::{BundleKind, Code, PointName, Sequence};
use serde::Serialize;

use crate::context::Context;
use crate::output::{Screen, count};
use crate::recovery::{LoadedRecoveryKey, ShareArgs};

/// The key that decrypts a backup: the cluster key or the recovery key.
#[derive(Debug, Args)]
#[group(skip)]
pub struct KeyArgs {
    #[command(flatten)]
    key: OptionalKeyArgs,
}

/// The same key, for commands where it is optional.
#[derive(Debug, Args)]
#[group(skip)]
pub struct OptionalKeyArgs {
    /// Cluster key (state/kek.key in the agent's directory)
    #[arg(long, value_name = "FILE", conflicts_with_all = ["recovery_key", "share", "shares"])]
    pub kek: Option<PathBuf>,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

/// The keys that decrypt the backups of several clusters: their cluster keys or the recovery key.
#[derive(Debug, Args)]
#[group(skip)]
pub struct SeveralKeyArgs {
    /// Cluster key (state/kek.key in the agent's directory); repeat for each cluster, in any order
    #[arg(long, value_name = "FILE", conflicts_with_all = ["recovery_key", "share", "shares"])]
    kek: Vec<PathBuf>,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

/// The fleet's recovery key, for when the cluster is gone.
#[derive(Debug, Args)]
#[group(skip)]
pub struct RecoveryArgs {
    /// Recovery key, if you saved it as a single file
    #[arg(long, value_name = "FILE", conflicts_with_all = ["share", "shares"])]
    recovery_key: Option<PathBuf>,
    #[command(flatten)]
    shares: ShareArgs,
}

/// A key that decrypts backups, and the remedy to show if it is the wrong one.
pub(crate) struct PointKey {
    opener: DecryptionKey,
    remedy: Option<&'static str>,
}

impl RecoveryArgs {
    /// Reads the recovery key, if one was given.
    pub(crate) fn read(&self) -> Result<Option<LoadedRecoveryKey>> {
        LoadedRecoveryKey::read(self.recovery_key.as_deref(), &self.shares)
    }

    /// Like [`RecoveryArgs::read`], but fails if no key was given.
    pub(crate) fn require(&self) -> Result<LoadedRecoveryKey> {
        self.read()?.ok_or_else(|| {
            Error::usage("the recovery key is missing")
                .with_remedy("pass its shares with --share or --shares")
        })
    }
}

impl KeyArgs {
    /// Returns the arguments that pass the same key to another command.
    pub(crate) fn to_args(&self) -> Vec<String> {
        let OptionalKeyArgs { kek, recovery } = &self.key;
        let files = kek.iter().map(|file| ("--kek", file));
        let files = files.chain(recovery.recovery_key.iter().map(|file| ("--recovery-key", file)));
        let files = files.chain(recovery.shares.share.iter().map(|file| ("--share", file)));
        let words =
            files.flat_map(|(option, file)| [option.to_owned(), file.display().to_string()]);
        words.chain(recovery.shares.shares.then(|| "--shares".to_owned())).collect()
    }

    pub(crate) fn read(&self) -> Result<PointKey> {
        self.key.read()?.ok_or_else(no_key)
    }
}

impl SeveralKeyArgs {
    /// Reads the keys. Fails if none was given.
    pub(crate) fn read(&self) -> Result<Vec<PointKey>> {
        Some(self.read_optional()?).filter(|keys| !keys.is_empty()).ok_or_else(no_key)
    }

    /// Reads the keys. The result is empty if none was given.
    pub(crate) fn read_optional(&self) -> Result<Vec<PointKey>> {
        if self.kek.is_empty() {
            return Ok(self.recovery.read()?.into_iter().map(PointKey::from).collect());
        }
        let read = |path: &PathBuf| {
            Ok(PointKey { opener: DecryptionKey::from_kek_file(path)?, remedy: None })
        };
        self.kek.iter().map(read).collect()
    }
}

fn no_key() -> Error {
    Error::usage("the key is missing: pass --kek, --share, --shares or --recovery-key")
}

impl OptionalKeyArgs {
    pub(crate) fn read(&self) -> Result<Option<PointKey>> {
        if let Some(path) = &self.kek {
            return Ok(Some(PointKey {
                opener: DecryptionKey::from_kek_file(path)?,
                remedy: None,
            }));
        }
        Ok(self.recovery.read()?.map(PointKey::from))
    }
}

impl From<LoadedRecoveryKey> for PointKey {
    fn from(recovery: LoadedRecoveryKey) -> Self {
        let (secret, remedy) = recovery.into_parts();
        Self { opener: DecryptionKey::Recovery(secret), remedy: Some(remedy) }
    }
}

impl PointKey {
    pub(crate) const fn opener(&self) -> &DecryptionKey {
        &self.opener
    }

    /// Converts a decryption error, adding a remedy that fits how the key was provided.
    pub(crate) fn explain(&self, error: PointError) -> Error {
        let error = Error::from(error);
        match self.remedy {
            Some(remedy) if error.code() == Code::WrongKey => error.with_remedy(remedy),
            _ => error,
        }
    }
}

/// Value parser for `CLUSTER@NUMBER`.
pub(crate) fn point_name(text: &str) -> std::result::Result<PointName, String> {
    text.parse().map_err(|error: proto_types::PointNameError| error.to_string())
}

/// Rewrites a not-found error to include the requested point in time as it was interpreted.
pub(crate) fn point_not_found_at(error: Error, cluster: &str, at: Option<&TimeArgument>) -> Error {
    match at {
        Some(at) if error.code() == Code::PointNotFound => Error::new(
            Code::PointNotFound,
            format!("cluster {cluster} has no backup at or before {}", at.said),
        ),
        _ => error,
    }
}

/// A located backup that is not decrypted yet, and this machine's pins.
pub(crate) struct LocatedPoint {
    /// Access to the backup's encrypted bundles.
    pub(crate) store: SharedStore,
    /// The pins. Empty if there is no operator directory.
    pub(crate) heads: KnownHeads,
    /// Whether the backup is an export file, which needs no coordinator.
    from_file: bool,
}

/// Remedy for an export that is entirely unusable.
const UNUSABLE_EXPORT_REMEDY: &str = "use another copy of the file, or another backup";
/// Remedy for a file that is not an export.
const NOT_AN_EXPORT_REMEDY: &str = "pass a file that `strongroom backup export` wrote";
/// Maximum number of items named in an error. The rest are counted.
const NAMED_MAX: usize = 20;

/// Fails with a list of the lost items if the backup's file is damaged.
pub(crate) fn require_intact(opened: &OpenedPoint) -> Result<()> {
    let lost = opened.lost();
    if lost.is_empty() {
        return Ok(());
    }
    let named: Vec<String> = lost.iter().take(NAMED_MAX).map(|path| plain(path)).collect();
    let more = match lost.len() - named.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    Err(Error::new(
        Code::Partial,
        format!(
            "the file is damaged, and {} cannot be read: {}{more}",
            count(lost.len() as u64, "item"),
            named.join(", ")
        ),
    )
    .with_remedy("look for the items in another copy of the file, or in another backup"))
}

/// Locates a backup on the coordinators.
pub(crate) async fn find_in_fleet(
    context: &Context,
    cluster: &str,
    selector: PointSelector,
    purpose: ReadPurpose,
) -> Result<LocatedPoint> {
    let client = context.connect()?;
    let heads = KnownHeads::load(&client.config().pins)?;
    let store = lease_point(context, client, cluster, selector, purpose).await?;
    Ok(LocatedPoint { store, heads, from_file: false })
}

/// Locates a backup for inspection only, using an existing client.
pub(crate) async fn find_for_inspection(
    context: &Context,
    client: Client,
    heads: KnownHeads,
    cluster: &str,
    selector: PointSelector,
) -> Result<LocatedPoint> {
    let store = lease_point(context, client, cluster, selector, ReadPurpose::Drill).await?;
    Ok(LocatedPoint { store, heads, from_file: false })
}

/// Takes a read lease on a backup. The caller must release it. It is also released if the command
/// is interrupted.
pub(crate) async fn lease_point(
    context: &Context,
    client: Client,
    cluster: &str,
    selector: PointSelector,
    purpose: ReadPurpose,
) -> Result<SharedStore> {
    let store =
        FleetPointStore::open(client.connection().clone(), cluster, selector, purpose).await?;
    let store: SharedStore = Arc::new(store);
    context.readers.add(&store)?;
    Ok(store)
}

/// Opens an export file without contacting a coordinator, using the user's pins if there are any. A
/// damaged file is accepted only with `partial`, and yields its intact parts.
pub(crate) async fn open_export_file(
    context: &Context,
    file: &std::path::Path,
    partial: bool,
) -> Result<LocatedPoint> {
    // A missing file is reported when it is opened.
    if let Ok(kind) = file.metadata().map(|metadata| metadata.file_type())
        && !kind.is_file()
    {
        let (what, how) = match kind.is_dir() {
            true => ("a directory", "pass the path of the export inside it"),
            false => (
                "a pipe or a device",
                "an export needs random access: save it to a regular file first",
            ),
        };
        let words = format!("{} is {what}, not an export", escape::path(file));
        return Err(Error::usage(words).with_remedy(how));
    }
    // An export must be restorable without an operator directory.
    let operator =
        context.session.operator_dir().ok().filter(|dir| dir.join(client::config::FILE).exists());
    let heads = match operator {
        Some(directory) => KnownHeads::load(&Config::load(&directory)?.pins)?,
        None => KnownHeads::in_memory(),
    };
    let store = match ExportPointStore::open(file, &context.env).await {
        Ok(store) => store,
        Err(error) => {
            let refused = Error::from(error);
            match ExportPointStore::open_partial(file, &context.env).await {
                Ok(store) if partial => store,
                Ok(_) => {
                    return Err(refused.with_remedy(
                        "use another copy of the file. If you have none, `strongroom restore --from FILE \
                         --partial` restores the intact items and lists the others",
                    ));
                }
                Err(stranger @ ExportError::NotAnExport { .. }) => {
                    return Err(Error::from(stranger).with_remedy(NOT_AN_EXPORT_REMEDY));
                }
                Err(hopeless) if refused.code() == Code::Damaged => {
                    return Err(Error::from(hopeless).with_remedy(UNUSABLE_EXPORT_REMEDY));
                }
                Err(_) => return Err(refused),
            }
        }
    };
    Ok(LocatedPoint { store: Arc::new(store), heads, from_file: true })
}

impl LocatedPoint {
    /// Decrypts the backup without saving pins.
    pub(crate) async fn open_without_pinning(
        mut self,
        key: &PointKey,
        context: &Context,
    ) -> Result<OpenedPoint> {
        self.unlock(key, context).await
    }

    /// Decrypts the backup. A KEK that is newer than the backup works through the latest backup,
    /// whose key bundle contains the earlier KEKs.
    async fn unlock(&mut self, key: &PointKey, context: &Context) -> Result<OpenedPoint> {
        let (opener, heads) = (key.opener(), &mut self.heads);
        let opened = OpenedPoint::open(self.store.clone(), opener, heads, &context.env).await;
        let error = match opened {
            Ok(opened) => return Ok(opened),
            Err(error) => error,
        };
        let is_kek = matches!(opener, DecryptionKey::Kek(_));
        if self.from_file && error.code() == Code::Damaged {
            return Err(key.explain(error).with_remedy(UNUSABLE_EXPORT_REMEDY));
        }
        if self.from_file || !is_kek || error.code() != Code::WrongKey {
            return Err(key.explain(error));
        }
        let name = self.store.point().cluster_name.clone();
        let newest =
            find_in_fleet(context, &name, PointSelector::Newest, ReadPurpose::Restore).await?;
        let store = newest.store;
        let opened = OpenedPoint::open(store.clone(), opener, heads, &context.env).await;
        store.end().await;
        // The key does not decrypt the latest backup either, so report the original error.
        let Ok(newest) = opened else { return Err(key.explain(error)) };
        let opener = DecryptionKey::Keyring(newest.keyring().clone());
        OpenedPoint::open(self.store.clone(), &opener, heads, &context.env)
            .await
            .map_err(|error| key.explain(error))
    }

    /// Decrypts the backup with the matching key. If none matches, tries each key as a possibly
    /// newer KEK.
    async fn unlock_any(&mut self, keys: &[PointKey], context: &Context) -> Result<OpenedPoint> {
        let mut tried = keys;
        if keys.len() > 1 {
            let info = self.store.point();
            let wraps = read_small(&*self.store, info.wraps, BundleKind::Wraps).await?;
            let expect = BundleExpectation::of(info.fleet, info.cluster);
            let fits = |key: &PointKey| match &key.opener {
                DecryptionKey::Kek(kek) => {
                    bundle::open_wraps_with_kek(&wraps, kek, &expect).is_ok()
                }
                DecryptionKey::Recovery(_) | DecryptionKey::Keyring(_) => true,
            };
            let is_newest = self.store.offered_as() == RecencyClaim::Newest;
            if let Some(place) = keys.iter().position(fits).or(is_newest.then_some(0)) {
                tried = &keys[place..=place];
            }
        }
        let mut opened = Err(no_key());
        for key in tried {
            opened = self.unlock(key, context).await;
            if !opened.as_ref().is_err_and(|error| error.code() == Code::WrongKey) {
                break;
            }
        }
        opened
    }

    /// Decrypts the backup, and records it in the pins if it was selected as the latest or by time.
    pub(crate) async fn open(self, key: &PointKey, context: &Context) -> Result<OpenedPoint> {
        self.open_with_any(std::slice::from_ref(key), context).await
    }

    /// Decrypts the backup and updates the pins, given keys of which some may belong to other
    /// clusters.
    pub(crate) async fn open_with_any(
        mut self,
        keys: &[PointKey],
        context: &Context,
    ) -> Result<OpenedPoint> {
        let opened = self.unlock_any(keys, context).await;
        let saved = self.heads.save();
        let failed = opened.is_err() || (saved.is_err() && !self.from_file);
        if failed {
            self.store.end().await;
        }
        let opened = opened?;
        match saved {
            // A failure to save the pins must not block a restore from a file.
            Err(error) if self.from_file => context.screen.warn(&error.to_string()),
            saved => saved?,
        }
        Ok(opened)
    }
}

/// The verification status of a decrypted backup.
#[derive(Debug, Serialize)]
pub(crate) struct TrustView {
    /// `proven`, or `unproven` if the signing key is not, or no longer, pinned on this machine.
    origin: &'static str,
    /// Whether a user on this machine has replaced the pinned signing key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    signer_replaced: bool,
    /// Fingerprint of the signing key, for the user to compare.
    signer: String,
    /// `proven`, `unproven`, or `None` if the latest backup was not requested.
    freshness: Option<&'static str>,
    /// The latest sequence number seen on this machine, if it is newer than this backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    newer_seen: Option<u64>,
    /// Whether this is a safety file instead of a backup.
    safety_file: bool,
    /// Items that are lost because the file is damaged.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lost: Vec<String>,
}

impl TrustView {
    pub(crate) fn of(opened: &OpenedPoint) -> Self {
        Self {
            origin: match opened.origin() {
                BundleOrigin::Proven => "proven",
                BundleOrigin::Unproven(_) => "unproven",
            },
            signer_replaced: opened.is_signer_replaced(),
            signer: opened.signer().fingerprint().to_string(),
            freshness: opened.freshness().map(|freshness| match freshness {
                Freshness::Proven => "proven",
                Freshness::Unproven => "unproven",
            }),
            newer_seen: opened.newer_seen().map(Sequence::get),
            safety_file: opened.is_safety_file(),
            lost: opened.lost().to_vec(),
        }
    }

    /// Prints the problems and the summary on standard error. JSON output has the same facts as fields.
    pub(crate) fn warn(&self, screen: &Screen) {
        self.warn_of_problems(screen);
        if let Some(summary) = self.summary() {
            screen.note(&summary);
        }
    }

    /// Reports a replaced signing key, a safety file, or a backup that is not the newest.
    pub(crate) fn warn_of_problems(&self, screen: &Screen) {
        if self.safety_file {
            screen.note("this is a safety file: it holds the data that a restore overwrote");
        } else if let Some(newest) = self.newer_seen {
            screen.note(&format!(
                "using an older backup, as requested; the newest known backup is @{newest}"
            ));
        }
        if self.signer_replaced {
            screen.warn(&format!(
                "origin: unverified. This backup is signed by {}, a signing key that has been replaced. That is \
                 expected for older backups, but anyone who has the old key could have forged it",
                self.signer
            ));
        }
    }

    /// Returns a one-line summary of the checks that this machine cannot make yet, which is normal
    /// on first use.
    pub(crate) fn summary(&self) -> Option<String> {
        let origin = (self.origin == "unproven" && !self.signer_replaced)
            .then(|| format!("origin: unverified (signing key {} is not pinned)", self.signer));
        // A user who asks for an earlier time knows that newer backups exist.
        let freshness =
            (self.freshness == Some("unproven") && self.newer_seen.is_none()).then(|| {
                "freshness: unverified (this machine has no record of earlier backups)".to_owned()
            });
        let parts: Vec<String> = origin.into_iter().chain(freshness).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}
