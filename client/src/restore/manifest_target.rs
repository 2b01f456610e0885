//! A restore target that writes Kubernetes objects to a directory as YAML manifests.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use backup::OpenedBackup;
use backup::restore::{
    ConflictPolicy, RestoreItemSelection, RestoreOptions, RestoreStep, RestoreTarget, TargetFit,
    TargetRestore,
};
use bundle::Item;
use source_directory::restore::DirectoryTarget;
use source_kubernetes::{KubectlStep, ManifestFiles};

use crate::backup::items::targets::object_name;
use crate::shell;

/// A directory of manifests. A value can plan only one restore.
pub struct ManifestTarget {
    directory: DirectoryTarget,
    include_secrets: bool,
    manifests: OnceLock<OpenedBackup>,
}

impl ManifestTarget {
    pub fn new(to: PathBuf, include_secrets: bool) -> Self {
        Self { directory: DirectoryTarget { to }, include_secrets, manifests: OnceLock::new() }
    }
}

impl RestoreTarget for ManifestTarget {
    fn kind(&self) -> &'static str {
        self.directory.kind()
    }

    fn supports_policy(&self, policy: ConflictPolicy) -> bool {
        self.directory.supports_policy(policy)
    }

    fn fit(&self, item: &Item) -> TargetFit {
        object_name(item).map_or(TargetFit::Never, |_| TargetFit::Copy)
    }

    fn plan<'a>(
        &'a self,
        backup: &'a OpenedBackup,
        request: RestoreOptions,
    ) -> RestoreStep<'a, Box<dyn TargetRestore + 'a>> {
        Box::pin(async move {
            let ManifestFiles {
                files: manifests,
                origins,
                warnings,
                omitted_secrets,
                terminating,
                commands,
            } = source_kubernetes::to_manifests(backup, &request.choice, self.include_secrets)
                .await?;
            let request = RestoreOptions { choice: RestoreItemSelection::default(), ..request };
            let mut files = self
                .directory
                .plan_files(self.manifests.get_or_init(|| manifests), &request)
                .await?;
            (files.warnings, files.skipped_terminating) = (warnings, terminating);
            (files.converted_from, files.omitted_secrets) = (origins, omitted_secrets);
            files.next_commands =
                commands.iter().map(|steps| command_line(&self.directory.to, steps)).collect();
            Ok(Box::new(files) as Box<dyn TargetRestore>)
        })
    }
}

/// Returns one shell command that runs the steps on the manifests in `root`, and stops if one fails.
fn command_line(root: &Path, steps: &[KubectlStep]) -> String {
    let file_flag = |directory: &String| {
        let path = if directory.is_empty() { root.to_owned() } else { root.join(directory) };
        let path = match path.to_string_lossy() {
            // kubectl parses the flag's value as CSV.
            path if path.contains([',', '"']) => format!("\"{}\"", path.replace('"', "\"\"")),
            path => path.into_owned(),
        };
        format!(" -f {}", shell::quoted(&path))
    };
    let command = |step: &KubectlStep| {
        let files: String = step.directories.iter().map(file_flag).collect();
        format!("kubectl {} -R{files}", step.arguments)
    };
    steps.iter().map(command).collect::<Vec<_>>().join(" && ")
}
