//! `strongroom key recover`: extracts the keys of lost clusters from exported backups, using only
//! the recovery key. The keys are written in the agent's format, for `restore --kek` or a new
//! agent.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use agent::OpenedPoint;
use agent::escape;
use clap::Args;
use client::backup::{PointKey, TrustView, open_export_file};
use client::{Error, Result, private_file};
use proto::input_file::InputLimit;
use proto_types::{Code, PointName, check_cluster_name};
use serde::Serialize;
use zeroize::Zeroizing;

use super::super::key_args::RecoveryArgs;
use crate::context::Context;

/// The file names match those in an agent's directory.
const KEK: &str = "kek.key";
const SIGNING_KEY: &str = "signing.key";

/// Arguments of `key recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Backup file from `strongroom backup export`. Can be repeated
    #[arg(long, value_name = "FILE", required = true)]
    pub from: Vec<PathBuf>,
    /// Use only the backups of this cluster. Can be repeated
    #[arg(long, value_name = "NAME")]
    pub cluster: Vec<String>,
    /// Directory for the keys, created if necessary. Each backup gets a subdirectory
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

#[derive(Serialize)]
struct KeyRecoveryView {
    fingerprint: String,
    recovered: Vec<RecoveredPointView>,
}

#[derive(Serialize)]
struct RecoveredPointView {
    point: String,
    cluster_id: String,
    directory: PathBuf,
    /// The KEK that wraps the backup's keys, for `restore --kek`.
    kek: PathBuf,
    /// Earlier KEK generations.
    older_keks: Vec<PathBuf>,
    signing_key: PathBuf,
    trust: TrustView,
}

/// The key files of one backup, before they are written.
struct RecoveredKeyFiles {
    view: RecoveredPointView,
    files: Vec<(PathBuf, Zeroizing<String>)>,
}

pub(super) async fn run(arguments: &RecoverArgs, context: &Context) -> Result<()> {
    let recovery = arguments.recovery.require()?;
    let fingerprint = recovery.secret().public().fingerprint().to_string();
    let key = PointKey::from(recovery);
    let mut missing: BTreeSet<&str> = arguments.cluster.iter().map(String::as_str).collect();
    let mut recovered: Vec<RecoveredKeyFiles> = Vec::new();
    for file in &arguments.from {
        // Accept a damaged export, because the keys are verified independently of the other data.
        let found = open_export_file(&context.session, file, true).await?;
        let name = found.store.point().cluster_name.clone();
        if !arguments.cluster.is_empty() && !arguments.cluster.contains(&name) {
            continue;
        }
        missing.remove(name.as_str());
        let opened = found
            .open_without_pinning(&key, &context.session)
            .await
            .map_err(|e| e.during(&escape::path(file)))?;
        let keys = keys_of(&opened, &arguments.out)?;
        opened.store().end().await;
        keys.view.trust.warn(&context.screen);
        if recovered.iter().all(|other| other.view.directory != keys.view.directory) {
            recovered.push(keys);
        }
    }
    if let Some(name) = missing.first() {
        return Err(Error::new(
            Code::ClusterNotFound,
            format!("none of the --from files is a backup of cluster {name}"),
        )
        .with_remedy("pass an export of that cluster, or omit --cluster"));
    }
    write(&recovered, &arguments.out)?;
    let recovered = recovered.into_iter().map(|keys| keys.view).collect();
    context.screen.show(&KeyRecoveryView { fingerprint, recovered }, KeyRecoveryView::describe)
}

fn keys_of(opened: &OpenedPoint, out: &Path) -> Result<RecoveredKeyFiles> {
    let info = opened.info();
    // The name is unsigned and becomes a directory name, so validate it.
    check_cluster_name(&info.cluster_name).map_err(|error| {
        Error::new(Code::Damaged, format!("the backup has an invalid cluster name: {error}"))
    })?;
    let point = PointName { cluster: info.cluster_name.clone(), sequence: info.sequence };
    let directory = out.join(point.to_string());
    let keyring = opened.keyring();
    let current = keyring.kek_generation();
    let mut files = Vec::new();
    let mut older_keks = Vec::new();
    for (generation, kek) in keyring.keks() {
        let path = if generation == current {
            directory.join(KEK)
        } else {
            let path = directory.join(format!("kek-generation-{generation}.key"));
            older_keks.push(path.clone());
            path
        };
        files.push((path, kek.to_text()));
    }
    let signing_key = directory.join(SIGNING_KEY);
    files.push((signing_key.clone(), keyring.signing_key().to_text()));
    let view = RecoveredPointView {
        point: point.to_string(),
        cluster_id: info.cluster.to_string(),
        kek: directory.join(KEK),
        directory,
        older_keks,
        signing_key,
        trust: TrustView::of(opened),
    };
    Ok(RecoveredKeyFiles { view, files })
}

fn write(recovered: &[RecoveredKeyFiles], out: &Path) -> Result<()> {
    private_file::make_directory(out)?;
    let mut made = Vec::new();
    // Skip keys that an earlier run has already written.
    let is_there = |keys: &&RecoveredKeyFiles| {
        keys.files.iter().all(|(path, text)| {
            InputLimit::CREDENTIAL.read(path).is_ok_and(|there| *there == text.as_bytes())
        })
    };
    for keys in recovered.iter().filter(|keys| !is_there(keys)) {
        private_file::make_directory(&keys.view.directory)?;
        made.push(private_file::create_all(&keys.files)?);
    }
    made.into_iter().for_each(private_file::CreatedFilesGuard::keep);
    Ok(())
}

impl KeyRecoveryView {
    fn describe(&self) -> String {
        let mut text = String::new();
        for point in &self.recovered {
            let (name, kek) = (escape::plain(&point.point), escape::path(&point.kek));
            text.push_str(&format!(
                "Recovered the keys of {name} to {}. To restore the backup, run:\n",
                escape::path(&point.directory)
            ));
            text.push_str(&format!("  strongroom restore --from FILE --to DIR --kek {kek}\n"));
        }
        text.push_str(
            "\n\
             These keys decrypt backups without the recovery key. Delete them when you are done, \
             or give\n\
             them to the cluster's new agent.\n",
        );
        text
    }
}
