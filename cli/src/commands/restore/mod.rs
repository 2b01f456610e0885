//! `strongroom restore`: restores all or part of a backup, from the coordinators, a bucket or an
//! export file, to every selected target. The plan is built and shown before anything is modified
//! (invariant P1).

mod backup;
mod command_line;
mod consul;
mod kubernetes;
mod neuvector;
mod operands;
mod server_env;
pub(crate) mod targets;
pub(crate) mod undo_access;
mod vault;

use std::cell::{Cell, OnceCell};
use std::path::{Path, PathBuf};

use ::backup::OpenedBackup;
use ::backup::restore::{
    Advice, ConflictPolicy, FailureReason, RestoreMode, RestoreOutcome, RestorePlan, RestoreVerdict,
};
use clap::{Args, FromArgMatches, ValueEnum};
use client::connection::bucket_history::RUNBOOK;
use client::datetime::{self, BEFORE_DELETION};
use client::restore::agent_reinstall::RepeatedArgs;
use client::restore::{
    CommandLine, DeletionWindow, ObjectQuery, RestoreObserver, RestoreOutputOptions, RestoreReport,
    RestoreRequest, RestoreWrites, UndoCommand, When, WriteLog,
};
use client::{Error, Result};
use proto_types::{BackupId, KeyFingerprint};
use source_kubernetes::restore::ObjectReference;

use self::consul::ConsulArgs;
use self::kubernetes::KubernetesArgs;
pub(super) use self::kubernetes::wait_timeout;
use self::neuvector::NeuVectorArgs;
use self::vault::VaultArgs;
use super::flags::bucket_args::bucket_url;
use super::flags::key_args::KeyArgs;
use crate::context::Context;
use crate::output::count;
use crate::terminal::prompt;
use crate::views::restore::{agent_lines, end_lines, missing_data_lines, plan_lines, write_lines};

const BACKUP: &str = "Backup selection";
const GENERAL: &str = "Items and conflicts";
const NOT_WITH_DELETED: [&str; 4] = ["at", "point", "loss", "prune"];

/// Arguments of `restore`.
#[derive(Debug, Args)]
#[command(override_usage = "strongroom restore [CLUSTER|BACKUP] [KIND/NAME]... [OPTIONS]")]
#[command(after_help = "Examples:
  # List the recent deletions, and restore one of them
  strongroom restore harbour --deleted

  # Restore a Secret, as it was at 14:05, into the current kubeconfig context
  strongroom restore secret/db -n shop --cluster harbour --at 14:05

  # Restore whatever was deleted in the last hour, each object in its last version
  strongroom restore harbour --deleted --since 1h

  # Restore exactly the items of a loss that `status` reports
  strongroom restore harbour --loss 45 --to-kubernetes --kek harbour.key
  # Preview restoring objects by label from the newest backup
  strongroom restore harbour --to-kubernetes -n shop -l app=web --kek harbour.key --diff
  # Write everything in backup 12 to a directory
  strongroom restore harbour@12 --to restored --kek harbour.key
  # Restore a lost cluster from the bucket, without coordinators
  strongroom restore harbour --from s3://backups/fleet --to-kubernetes --into-cluster new --shares")]
pub struct RestoreArgs {
    /// A cluster (harbour) or a backup ID (harbour@12), and optionally Kubernetes objects (secret/db)
    #[arg(value_name = "CLUSTER|BACKUP|KIND/NAME")]
    operands: Vec<String>,
    /// Cluster to restore from, if the fleet has several. Its newest backup is used, unless you pass --at or --backup
    #[arg(long, value_name = "NAME", help_heading = BACKUP)]
    pub cluster: Option<String>,
    /// Use the newest backup at or before this time: 14:05, "2h ago", "2026-11-21 14:05".
    /// `before-deletion` uses the last backup before the selected items were deleted
    #[arg(long, value_name = "TIME", conflicts_with = "point", help_heading = BACKUP)]
    pub at: Option<String>,
    /// Backup ID, or its number if you name the cluster
    #[arg(id = "point", long = "backup", value_name = "ID", help_heading = BACKUP)]
    pub backup: Option<String>,
    /// With --at, accept data that is this much older, even if an item differs in the next backup [default: 15m]
    #[arg(long, value_name = "DURATION", value_parser = datetime::parse_duration_ms, requires = "at", conflicts_with_all = ["point", "deleted", "loss", "since", "until", "all_groups"], help_heading = BACKUP)]
    allow_gap: Option<u64>,
    /// Restore deleted items, each in its last version. Without --since, choose one of the recent deletions
    #[arg(long, conflicts_with_all = NOT_WITH_DELETED, help_heading = BACKUP)]
    deleted: bool,
    /// Start of the period for --deleted: 1h, 14:05, yesterday
    #[arg(long, value_name = "TIME", requires = "deleted", conflicts_with_all = NOT_WITH_DELETED, help_heading = BACKUP)]
    since: Option<String>,
    /// End of the period for --deleted [default: now]
    #[arg(long, value_name = "TIME", requires = "deleted", conflicts_with_all = NOT_WITH_DELETED, help_heading = BACKUP)]
    until: Option<String>,
    /// With --deleted, restore deletions that are over ten minutes apart together, instead of choosing one group
    #[arg(long, requires = "deleted", conflicts_with_all = NOT_WITH_DELETED, help_heading = BACKUP)]
    all_groups: bool,
    /// Restore only the items of this loss. `finding list` shows the ID
    #[arg(long, value_name = "ID", conflicts_with_all = ["at", "prune"], help_heading = BACKUP)]
    pub loss: Option<u64>,
    /// Restore without coordinators, from a bucket (s3://BUCKET/PREFIX), an export file, a safety
    /// file (see --safety-dir), a Vault or Consul snapshot, or a NeuVector export
    #[arg(long, value_name = "URL|FILE", help_heading = BACKUP)]
    pub from: Option<PathBuf>,
    /// Read the versioned S3 bucket in --from as it was at this time, such as before an attack
    #[arg(long, value_name = "TIME", help_heading = BACKUP)]
    pub bucket_at: Option<String>,
    /// Require this fingerprint of the cluster's signing key. It confirms a backup of unverified
    /// origin, which is otherwise not written from a bucket to a cluster or server
    #[arg(long, value_name = "HEX", help_heading = BACKUP)]
    fingerprint: Option<KeyFingerprint>,
    /// Restore the intact items of a damaged backup or export, and list the others
    #[arg(long, help_heading = BACKUP)]
    pub partial: bool,
    #[command(flatten, next_help_heading = "Keys")]
    key: KeyArgs,
    /// Restore only this source, as it is named in agent.toml
    #[arg(long, value_name = "NAME", help_heading = GENERAL)]
    source: Option<String>,
    /// Restore only matching paths (repeatable)
    #[arg(long, value_name = "GLOB", help_heading = GENERAL)]
    pub include: Vec<String>,
    /// Skip matching paths (repeatable)
    #[arg(long, value_name = "GLOB", help_heading = GENERAL)]
    pub exclude: Vec<String>,
    /// If an existing item differs: fail, skip, overwrite or recreate. `recreate` also deletes
    /// and recreates Kubernetes objects whose immutable fields differ
    #[arg(
        long,
        value_enum,
        hide_possible_values = true,
        default_value = "fail",
        value_name = "POLICY"
    )]
    #[arg(help_heading = GENERAL)]
    pub on_conflict: OnConflict,
    /// Directory for the safety file, an encrypted copy of the overwritten data [default: the
    /// parent of the --to directory, or the current directory]
    #[arg(long, value_name = "DIR", help_heading = GENERAL)]
    pub safety_dir: Option<PathBuf>,
    /// Print the full plan and change nothing
    #[arg(long, help_heading = GENERAL)]
    pub dry_run: bool,
    /// Print the differences, with secrets hidden, and change nothing
    #[arg(long, help_heading = GENERAL)]
    pub diff: bool,
    /// Restore into this directory, creating it if needed. Secrets in it are not encrypted
    #[arg(long, value_name = "DIR", help_heading = "Directory")]
    pub to: Option<PathBuf>,
    /// Write only Kubernetes objects, as manifests, and print the kubectl command that applies them
    #[arg(long, value_parser = ["yaml"], ignore_case = true, requires = "to", conflicts_with_all = ["diff", "to_kubernetes"], help_heading = "Directory")]
    format: Option<String>,
    /// Also write Secrets as manifests. They are not encrypted
    #[arg(long, requires = "format", conflicts_with_all = ["diff", "to_kubernetes"], help_heading = "Directory")]
    include_secrets: bool,
    #[command(flatten)]
    kubernetes: KubernetesArgs,
    #[command(flatten)]
    vault: VaultArgs,
    #[command(flatten)]
    consul: ConsulArgs,
    #[command(flatten)]
    neuvector: NeuVectorArgs,
    /// The command line without the program name, for the commands that messages recommend.
    #[arg(skip)]
    pub(crate) words: Vec<String>,
    /// Whether Kubernetes is the target only because none is given.
    #[arg(skip)]
    is_target_implied: bool,
}

impl RestoreArgs {
    /// Returns the value of `--from`, unless it is a bucket.
    fn export_file(&self) -> Option<&Path> {
        self.from.as_deref().filter(|from| bucket_url(from).is_none())
    }

    pub(crate) fn is_to_kubernetes(&self) -> bool {
        self.kubernetes.to_kubernetes
            || self.to.is_none() && self.operands.iter().any(|it| operands::is_object(it))
    }

    fn is_before_deletion(&self) -> bool {
        self.at.as_deref().map(str::trim) == Some(BEFORE_DELETION)
    }
}

/// How to handle a target that already exists with different content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OnConflict {
    /// Keep the existing item.
    Skip,
    /// Save the existing item, then replace it.
    Overwrite,
    /// Like overwrite, but delete and recreate a Kubernetes object if an immutable field differs.
    Recreate,
    /// Fail without changing anything.
    Fail,
}

impl From<OnConflict> for ConflictPolicy {
    fn from(on_conflict: OnConflict) -> Self {
        match on_conflict {
            OnConflict::Skip => Self::Skip,
            OnConflict::Overwrite => Self::Overwrite,
            OnConflict::Recreate => Self::Recreate,
            OnConflict::Fail => Self::Fail,
        }
    }
}

/// Runs a restore. `parse` parses the words of a command that the user chooses instead.
pub(crate) async fn run(
    mut arguments: RestoreArgs,
    parse: fn(Vec<String>) -> Result<RestoreArgs>,
    context: &Context,
) -> Result<()> {
    let mut names = operands::apply(&mut arguments)?;
    let context = &context.reading(arguments.from.as_deref().and_then(bucket_url)).await?;
    // Detect local errors before contacting the coordinators.
    backup::prepare_server_file(&mut arguments, context)?;
    let key =
        arguments.key.read(context).map_err(|it| backup::explain_missing_key(it, &arguments))?;
    loop {
        targets::expand_short_names(&mut arguments);
        let request = RestoreRequest {
            when: backup::when(&arguments, context)?,
            ..request(&arguments, names)?
        };
        let backup = backup::selection(&arguments, context).await?;
        let printer = RestorePrinter {
            arguments: &arguments,
            context,
            backup: OnceCell::new(),
            window: Cell::new(None),
        };
        let error = match client::restore::restore(
            &context.session,
            &backup,
            &key,
            request,
            &printer,
        )
        .await
        {
            Err(error) => error.for_reader(&printer.repeated()),
            Ok(_) if context.bucket_at.is_some() && arguments.is_to_kubernetes() => {
                context.screen.note(&format!(
                    "do not install coordinators on a damaged bucket: recover them with --bucket-at \
                     and --into ({RUNBOOK})"
                ));
                return Ok(());
            }
            Ok(_) => return Ok(()),
        };
        // A choice in a terminal runs the command that a script would have been offered.
        arguments = parse(backup::choose(error, context)?)?;
        names = operands::apply(&mut arguments)?;
    }
}

/// Parses the items and targets in the arguments of `restore`.
pub(crate) fn parse_request(args: &[String]) -> Result<RestoreRequest> {
    let invalid = |error: clap::Error| {
        let text = error.render().to_string();
        Error::usage(text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: "))
    };
    let command = RestoreArgs::augment_args(clap::Command::new("restore").no_binary_name(true));
    // The caller passes the kubeconfig, and the variables may belong to another cluster.
    let matches =
        command.mut_args(|arg| arg.env(None)).try_get_matches_from(args).map_err(invalid)?;
    if let Some((one, other)) = targets::conflicting_flags(&matches) {
        return Err(Error::usage(
            format!("--{one} cannot be used with --{other}").replace('_', "-"),
        ));
    }
    let mut arguments = RestoreArgs::from_arg_matches(&matches).map_err(invalid)?;
    let names = operands::apply(&mut arguments)?;
    targets::expand_short_names(&mut arguments);
    request(&arguments, names)
}

fn request(arguments: &RestoreArgs, names: Vec<ObjectReference>) -> Result<RestoreRequest> {
    let kubernetes = &arguments.kubernetes;
    let request = RestoreRequest {
        targets: targets::selected(arguments)?,
        mode: match (arguments.diff, arguments.dry_run) {
            (true, _) => RestoreMode::Diff,
            (false, true) => RestoreMode::DryRun,
            (false, false) => RestoreMode::Apply,
        },
        source: arguments.source.clone(),
        include: arguments.include.clone(),
        exclude: arguments.exclude.clone(),
        objects: ObjectQuery {
            names,
            kinds: kubernetes.kind.clone(),
            namespaces: kubernetes.namespace.clone(),
            selector: kubernetes.selector.clone(),
            helm_releases: kubernetes.helm_release.clone(),
            default_namespace_from: kubernetes.to_kubernetes.then(|| kubernetes.connection()),
        },
        on_conflict: arguments.on_conflict.into(),
        safety_dir: arguments.safety_dir.clone(),
        is_other_cluster: kubernetes.into_cluster.is_some(),
        agent_socket: kubernetes.socket.clone(),
        is_target_implied: arguments.is_target_implied,
        when: When::Location,
        allowed_gap_millis: arguments.allow_gap,
        allows_access: kubernetes.yes,
        accepts_damage: arguments.partial,
    };
    request.validate()?;
    Ok(request)
}

/// The JSON output of `restore`.
#[derive(serde::Serialize)]
struct RestoreOutput<'a> {
    #[serde(flatten)]
    report: &'a RestoreReport,
    /// Why items are expected to fail, or were skipped without their volume.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    reasons: Vec<&'static str>,
    #[serde(skip_serializing_if = "String::is_empty")]
    remedy: String,
}

/// Prints the plan and the result, and renders advice for this command line.
struct RestorePrinter<'a> {
    arguments: &'a RestoreArgs,
    context: &'a Context,
    /// The ID of the backup, once there is a plan.
    backup: OnceCell<String>,
    /// The period of `--deleted`, once its deletions are known.
    window: Cell<Option<DeletionWindow>>,
}

impl RestoreObserver for RestorePrinter<'_> {
    fn planned(
        &self,
        backup: &OpenedBackup,
        plan: &RestorePlan<'_>,
        notes: &[String],
    ) -> Result<()> {
        self.backup.get_or_init(|| backup.info().id().to_string());
        if self.context.screen.is_json() {
            return Ok(());
        }
        // A restore that starts without a question takes these steps itself.
        let RestoreArgs { dry_run, diff, kubernetes, .. } = self.arguments;
        let is_idle =
            *dry_run || *diff || plan.conflicts() > 0 || kubernetes.prune && !kubernetes.yes;
        let precautions = plan.precautions().into_iter().filter(|_| is_idle);
        let mut text: String = precautions
            .map(|it| format!("warning: {}\n", ::backup::text::escape::plain(&it)))
            .collect();
        text += &backup::describe_backup(backup, self.context);
        text.extend(notes.iter().map(|note| format!("  {note}\n")));
        for (part, validation) in plan.validated_parts() {
            text += &plan_lines(part, validation, self.arguments.dry_run);
        }
        self.context.screen.text(&text)
    }

    fn confirm(&self, plan: &RestorePlan<'_>) -> Result<()> {
        let (screen, kubernetes) = (&self.context.screen, &self.arguments.kubernetes);
        let extras = plan.parts().filter(|_| kubernetes.prune && !kubernetes.yes);
        let deletions = extras.flat_map(|part| part.extras()).filter(|it| it.is_deleted).count();
        if deletions == 0 {
            return Ok(());
        }
        // JSON output comes only at the end, so the question includes the plan.
        let parts = plan.validated_parts().filter(|_| screen.is_json());
        let plan: String = parts.map(|(part, checked)| plan_lines(part, checked, false)).collect();
        let objects = count(deletions as u64, "object");
        let question = format!("{plan}Restore, and delete {objects}?");
        prompt::require_consent(screen, kubernetes.yes, &format!("deleting {objects}"), &question)
    }

    fn credential_args(&self) -> Vec<String> {
        undo_access::credential_args(&self.arguments.words)
    }

    fn writing(&self, log: &WriteLog) {
        crate::terminal::observer::report_writes_on_interrupt(log, self.repeated());
    }

    fn journaled(&self, undo: &UndoCommand) {
        crate::terminal::observer::report_undo_on_interrupt(undo);
    }

    fn stopped(&self, writes: &RestoreWrites) {
        write_lines(writes).lines().for_each(|line| self.context.screen.note(line));
    }

    fn finished(&self, report: &RestoreReport, outcome: &RestoreOutcome<'_>) -> Result<()> {
        let output = RestoreOutputOptions {
            is_dry_run: self.arguments.dry_run || self.arguments.diff,
            on_conflict: self.arguments.on_conflict.into(),
        };
        if report.changed && self.context.session.undo_directory().is_none() {
            self.context
                .screen
                .note("`strongroom undo` is not available for this restore: HOME is not set");
        }
        // A restore that fails has the advice in its error.
        let has_advice = output.is_dry_run || outcome.verdict == RestoreVerdict::Restored;
        let advice = if has_advice { outcome.advice() } else { Advice::default() };
        let reasons = advice.reasons().into_iter().map(FailureReason::as_str).collect();
        let advised = RestoreOutput { report, reasons, remedy: advice.render(&self.repeated()) };
        let undo = report.undo.as_ref().map(|undo| {
            match outcome.plan.parts().any(|it| it.is_reversible()) {
                true => undo.instruction() + "\n",
                false => "this restore cannot be undone; see the warning in its plan\n".to_owned(),
            }
        });
        self.context.screen.show(&advised, |RestoreOutput { report, remedy, .. }| {
            end_lines(report, &outcome.plan, &outcome.outputs, output, &self.context.session)
                + &crate::error::help_lines(remedy)
                + undo.as_deref().unwrap_or_default()
                + &missing_data_lines(&outcome.plan, &outcome.outputs, output)
                + &report.agent.as_ref().map(agent_lines).unwrap_or_default()
        })
    }

    fn restores_deletions(&self, window: DeletionWindow) {
        self.window.set(Some(window));
    }

    fn command(&self) -> CommandLine {
        let words = client::shell::without_default_policy(&self.arguments.words);
        CommandLine::new(command_line::without_operand(words, self.backup_operand()))
            .without("--cluster")
    }

    fn repeated_args(&self) -> RepeatedArgs {
        RepeatedArgs { fleet: self.context.fleet_args(), key: self.arguments.key.to_args() }
    }

    fn confirmed_fingerprint(
        &self,
        backup: &OpenedBackup,
        is_required: bool,
    ) -> Result<Option<KeyFingerprint>> {
        let can_ask = prompt::can_ask(&self.context.screen);
        if self.arguments.fingerprint.is_some() || !is_required || !can_ask {
            return Ok(self.arguments.fingerprint);
        }
        let signer = backup.signer().fingerprint();
        prompt::confirm(&format!(
            "Anyone who can write to the bucket could have forged this backup. Compare its signing \
             key with the\nfingerprint that you saved for cluster {}. It must be:\n  {signer}\n\
             Do the fingerprints match?",
            ::backup::text::escape::plain(&backup.info().cluster_name)
        ))?;
        Ok(Some(signer))
    }

    fn how_to_select(&self, id: &str) -> String {
        // `--backup` conflicts with a positional backup ID and with `--at`.
        match self.backup_operand().filter(|it| it.contains('@')) {
            Some(given) => format!("pass {id} instead of {given}"),
            None if self.arguments.at.is_some() => format!("pass --backup {id} instead of --at"),
            None => format!("pass --backup {id}"),
        }
    }
}

impl RestorePrinter<'_> {
    /// Returns the command that repeats this restore. It names the backup, because the newest one may
    /// soon be of the partly restored target.
    fn repeated(&self) -> CommandLine {
        let (arguments, line) = (self.arguments, self.command());
        let Some(id) = self.backup.get().filter(|_| arguments.export_file().is_none()) else {
            return CommandLine::new(arguments.words.clone());
        };
        let cluster = BackupId::cluster_of(id);
        if let Some(window) = self.window.get() {
            DeletionWindow::remove_from(line.without("--at")).with_first(window.to_args(cluster))
        } else if arguments.loss.is_some() {
            line.without("--backup").with(&["--cluster", cluster])
        } else {
            line.without("--at").without("--allow-gap").without("--backup").with(&["--backup", id])
        }
    }

    /// Returns the positional cluster name or backup ID.
    fn backup_operand(&self) -> Option<&String> {
        self.arguments.operands.first().filter(|it| !operands::is_object(it))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The flags that the restore form of the UI does not set, grouped by the reason.
    const NOT_IN_THE_UI: [&str; 6] = [
        // The UI passes a backup ID and its own kubeconfig, and always previews.
        "cluster at allow-gap backup kubeconfig dry-run diff",
        // It reads backups only from the coordinators.
        "from bucket-at fingerprint partial",
        // The browser must not name a key or a program,
        "kek recovery-key share shares identity seal-config seal-key seal-command vault-keys \
         keys-to socket",
        // or a file to read, whose content an error could quote,
        "transform rules vault-ca vault-token-file consul-ca consul-token-file neuvector-ca \
         neuvector-secret neuvector-key-file neuvector-password-file",
        // or a server that would receive the user's credentials.
        "vault-address app-binding consul-address neuvector-address",
        // The nodes that need it must be named by address.
        "vault-version",
    ];

    #[test]
    fn ui_offers_every_restore_flag_that_is_safe() {
        let command = RestoreArgs::augment_args(clap::Command::new("restore"));
        let mut flags: BTreeSet<&str> =
            command.get_arguments().filter_map(clap::Arg::get_long).collect();
        for flag in
            ui::restore_flags().into_iter().chain(NOT_IN_THE_UI.iter().flat_map(|it| it.split(' ')))
        {
            assert!(flags.remove(flag), "--{flag} does not exist, or is listed twice");
        }
        assert!(flags.is_empty(), "add these to the UI's form or to NOT_IN_THE_UI: {flags:?}");
    }
}
