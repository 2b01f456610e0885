//! `dev --tour`: backs up example files, kills the leader, destroys the cluster, and restores it.

use std::ffi::OsStr;
use std::path::Path;

use client::{Error, Result};
use proto_types::Code;

use super::demo::Demo;
use super::files::compare::TreeSnapshot;
use super::files::{copy, examples};
use super::steps::{DemoBackup, DemoRestoreKey};
use crate::output::count;

impl Demo<'_> {
    /// Runs the tour, and leaves the coordinators and the rebuilt cluster's agent running.
    pub(super) async fn run_tour(&mut self) -> Result<()> {
        self.reporter.begin("making the example cluster");
        self.state.destroy("source")?;
        let source = self.state.path("source");
        examples::write(&source)?;
        let tree = TreeSnapshot::read(&source)?;
        self.reporter.detail(&format!(
            "Created an example cluster of {}: Secrets, ConfigMaps, CRDs, Vault unseal keys and a \
             NeuVector export with its store Secret.",
            count(tree.len(), "item")
        ))?;
        let name = self.next_cluster_name("harbour")?;
        self.enroll(&name, &examples::KEYS).await?;
        self.start_agent().await?;
        let first = self.first_backup(&tree).await?;
        self.show_bundles(&first).await?;
        self.check_keyless_commit_rejected().await?;
        self.change_the_secret(&source).await?;
        let (_, killed) = self.kill_leader_during_upload().await?;
        self.restart_coordinator(killed).await?;
        let newest = self.restore_one_secret(&first, &tree, &source).await?;
        let latest = TreeSnapshot::read(&source)?;
        let file = self.export(&newest).await?;
        self.destroy_cluster().await?;
        self.recover_from_fleet(&newest, &latest).await?;
        self.recover_from_file(&file, &latest).await?;
        self.rebuild(&name, &first).await
    }

    /// Reports the bundles that the first backup consists of.
    async fn show_bundles(&mut self, backup: &DemoBackup) -> Result<()> {
        let shown = self.runner.run(["backup", "show", &backup.name]).await?;
        let bundles = shown.get("bundles").and_then(|bundles| bundles.as_array());
        let kinds: Vec<&str> = bundles
            .into_iter()
            .flatten()
            .filter_map(|bundle| bundle.get("kind")?.as_str())
            .collect();
        self.reporter.detail(&format!(
            "The backup consists of {} encrypted files ({}).",
            kinds.len(),
            kinds.join(", ")
        ))
    }

    /// Simulates an accidental change to a Secret and backs it up.
    async fn change_the_secret(&mut self, source: &Path) -> Result<()> {
        self.reporter.begin("changing a Secret");
        examples::replace(
            &source.join(examples::SECRET),
            examples::PASSWORD.0,
            examples::PASSWORD.1,
        )?;
        let backup = self.backup().await?;
        self.reporter.report(&format!(
            "Changed the password in {} by mistake. Backup {} stores only that change.",
            examples::SECRET,
            backup.name
        ))
    }

    /// Restores the earlier version of that Secret into the running cluster, then takes a backup.
    async fn restore_one_secret(
        &mut self,
        first: &DemoBackup,
        before: &TreeSnapshot,
        source: &Path,
    ) -> Result<DemoBackup> {
        self.reporter.begin("bringing one Secret back");
        let cluster = self.cluster.name.clone();
        let exports = self.state.path("exports");
        let [at, include, policy, safety] =
            ["--at", "--include", "--on-conflict", "--safety-dir"].map(OsStr::new);
        let selection = [
            OsStr::new("--cluster"),
            OsStr::new(&cluster),
            at,
            OsStr::new(&first.committed),
            include,
            OsStr::new(examples::SECRET),
            policy,
            OsStr::new("overwrite"),
            safety,
            exports.as_os_str(),
        ];
        let changed = TreeSnapshot::read(source)?;
        self.run_restore(&selection, source, DemoRestoreKey::Kek).await?;
        let after = TreeSnapshot::read(source)?;
        let secret = Path::new(examples::SECRET);
        if let Some(difference) = before.differences_at(&after, secret).first() {
            return Err(Error::new(
                Code::NotEqual,
                format!("{} {} after its restore", difference.path, difference.what),
            ));
        }
        // The restore also changes the mtime of the parent directory.
        let parent = secret.parent().unwrap_or(secret).to_string_lossy().into_owned();
        let others = changed.differences(&after);
        let touched =
            others.iter().find(|other| other.path != examples::SECRET && other.path != parent);
        if let Some(other) = touched {
            return Err(Error::new(
                Code::NotEqual,
                format!(
                    "the demo restored only the Secret, but another file also changed: {} {}",
                    other.path, other.what
                ),
            ));
        }
        let backup = self.backup().await?;
        self.reporter.report(&format!(
            "Restored the old password from {}, without touching anything else. Backup {} \
             has the result.",
            first.name, backup.name
        ))?;
        Ok(backup)
    }

    /// Restarts the fleet and enrolls the rebuilt cluster, so that the user has a live cluster to
    /// try.
    async fn rebuild(&mut self, lost: &str, first: &DemoBackup) -> Result<()> {
        self.reporter.begin("going on with a rebuilt cluster");
        self.fleet()?.start_all().await?;
        copy::copy_tree(&self.state.path("restored/after-the-loss"), &self.state.path("source"))?;
        let name = format!("{lost}-rebuilt");
        self.enroll(&name, &examples::KEYS).await?;
        self.start_agent().await?;
        let backup = self.backup().await?;
        self.state.saved.live_cluster = Some(name.clone());
        self.state.saved.lost_cluster = Some((lost.to_owned(), first.committed.clone()));
        self.state.save()?;
        self.reporter.report(&format!(
            "Restarted the coordinators, and enrolled the restored files as cluster {name} \
             (backup {}).",
            backup.name
        ))
    }
}
