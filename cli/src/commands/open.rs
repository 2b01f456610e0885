//! `strongroom open`: runs a command or a shell against a backup, which is served as a read-only
//! Kubernetes API.

use std::ffi::OsString;
use std::fs::{OpenOptions, Permissions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use backup::store::BackupSelector;
use clap::Args;
use client::backup::{ApiServerOptions, BackupApiServer, BackupKey, BackupLocation, BackupRef};
use client::datetime::{self, BEFORE_DELETION, TimeArgumentUsage};
use client::restore::{ObjectQuery, RestoreRequest, before_deletion};
use client::{Error, Result};
use rustix::process::Signal;

use super::flags::bucket_args::{
    BucketTimeArgs, bucket_url, conflicts_with_file, no_backup_selected,
};
use super::flags::key_args::KeyArgs;
use crate::context::Context;
use crate::process::child::{self, ChildEnding};
use crate::process::pinned_shell;
use crate::process::signals::FatalSignals;
use crate::terminal::observer::{claim_interrupts, release_leases};

/// Arguments of `open`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # List the Deployments as they were yesterday
  strongroom open harbour --at \"yesterday 14:05\" -- kubectl get deploy -A
  # Browse backup 12 in k9s
  strongroom open harbour@12 -- k9s
  # Start a shell in which KUBECONFIG points to the backup
  strongroom open harbour --at 14:05
  # List the Helm releases in an export, without coordinators
  strongroom open --from harbour.srx --kek harbour.key --include-secrets -- helm list -A")]
pub struct OpenArgs {
    /// A cluster name for its newest backup, or a backup ID such as harbour@12
    #[arg(id = "point", value_name = "CLUSTER|BACKUP", value_parser = BackupRef::parse)]
    backup: Option<BackupRef>,
    /// The same as the CLUSTER argument
    #[arg(long, value_name = "NAME", value_parser = BackupRef::parse, conflicts_with = "point")]
    cluster: Option<BackupRef>,
    /// Use the newest backup at or before this time: 14:05, "yesterday 14:05", "2h ago".
    /// `before-deletion` uses the last backup before the namespace in -n was deleted
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Read a bucket (s3://BUCKET/PREFIX) or an export file, without coordinators
    #[arg(long, value_name = "URL|FILE")]
    from: Option<PathBuf>,
    #[command(flatten)]
    _bucket_time: BucketTimeArgs,
    /// Serve the intact objects of a damaged export
    #[arg(long)]
    partial: bool,
    /// The source to serve, if the cluster has several Kubernetes sources
    #[arg(long, value_name = "NAME")]
    source: Option<String>,
    /// The default namespace for the command
    #[arg(long, short = 'n', value_name = "NAME")]
    namespace: Option<String>,
    /// Serve the values of Secrets, which Helm needs. The coordinators record this in the audit log
    #[arg(long)]
    include_secrets: bool,
    /// The command to run, with its arguments [default: $SHELL]
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    #[command(flatten, next_help_heading = "Keys")]
    key: KeyArgs,
}

impl OpenArgs {
    fn backup(&self) -> Option<&BackupRef> {
        self.backup.as_ref().or(self.cluster.as_ref())
    }

    /// Returns the selected backup. `--at before-deletion` is resolved later, because it needs a key.
    fn location(&self, context: &Context) -> Result<BackupLocation> {
        if let Some(path) = self.from.as_ref().filter(|from| bucket_url(from).is_none()) {
            return match (self.backup(), &self.at) {
                (Some(_), _) => Err(conflicts_with_file("a cluster name or backup ID")),
                (_, Some(_)) => Err(conflicts_with_file("--at")),
                _ => Ok(BackupLocation::File { path: path.clone(), partial: self.partial }),
            };
        }
        if self.partial {
            return Err(Error::usage("--partial requires --from FILE"));
        }
        let backup =
            self.backup().cloned().ok_or_else(|| no_backup_selected(self.from.is_some()))?;
        match &self.at {
            Some(_) if backup.sequence.is_some() => {
                Err(Error::usage("a backup ID cannot be used with --at")
                    .with_remedy("pass only one of them"))
            }
            Some(_) if self.is_before_deletion() && self.namespace.is_none() => {
                Err(Error::usage(format!("--at {BEFORE_DELETION} needs the deleted namespace"))
                    .with_remedy(
                        "pass it with -n. To find deletions, run `strongroom find NAME --deleted`",
                    ))
            }
            Some(at) if !self.is_before_deletion() => {
                let at = context.parse_time("--at", at, TimeArgumentUsage::AsOf)?;
                let selector = BackupSelector::At(at.time);
                Ok(BackupLocation::Fleet { cluster: backup.cluster, selector, at: Some(at) })
            }
            _ => Ok(backup.into()),
        }
    }

    fn is_before_deletion(&self) -> bool {
        self.at.as_deref().map(str::trim) == Some(BEFORE_DELETION)
    }
}

pub(crate) async fn run(arguments: &OpenArgs, context: &Context) -> Result<()> {
    let location = arguments.location(context)?;
    let context = &context.reading(arguments.from.as_deref().and_then(bucket_url)).await?;
    let key = arguments.key.read(context)?;
    let mut signals = claim_interrupts(&context.screen)?;
    let started = tokio::select! {
        biased;
        server = start(arguments, location, &key, context) => Ok(server?),
        signal = signals.next() => Err(signal),
    };
    drop(key);
    let ending = match started {
        Ok(server) => run_command(arguments, server, &mut signals, context).await?,
        Err(signal) => ChildEnding::Signaled(signal),
    };
    if ending.is_success() {
        return Ok(());
    }
    release_leases(context.session.read_leases()).await;
    if let Some(warnings) = context.screen.final_report(None) {
        // A failure to write to standard error cannot be reported.
        let _ = std::io::stderr().write_all(warnings.as_bytes());
    }
    ending.pass_on()
}

async fn start(
    arguments: &OpenArgs,
    mut location: BackupLocation,
    key: &BackupKey,
    context: &Context,
) -> Result<BackupApiServer> {
    let OpenArgs { source, namespace, include_secrets, .. } = arguments;
    if let Some(backup) = arguments.backup().filter(|_| arguments.is_before_deletion()) {
        let namespaces = namespace.iter().cloned().collect();
        let objects = ObjectQuery { namespaces, ..ObjectQuery::default() };
        // The search needs a target, and writes nothing to it.
        let request =
            RestoreRequest { source: source.clone(), objects, ..RestoreRequest::to_directory(".") };
        let found = before_deletion(&context.session, &backup.cluster, key, &request).await?;
        context.screen.note(&format!("--at {}", found.reason));
        found.warnings.iter().for_each(|warning| context.screen.warn(warning));
        location = found.location();
    }
    let options = ApiServerOptions {
        source: source.clone(),
        namespace: namespace.clone(),
        include_secrets: *include_secrets,
    };
    BackupApiServer::start(&context.session, &location, key, &options).await
}

/// Serves the backup while the command runs. Prints nothing after the command has started.
async fn run_command(
    arguments: &OpenArgs,
    mut server: BackupApiServer,
    signals: &mut FatalSignals,
    context: &Context,
) -> Result<ChildEnding> {
    let directory = tempfile::Builder::new()
        .prefix("strongroom-open-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
        .map_err(|error| Error::io("create a directory in", &std::env::temp_dir(), &error))?;
    let kubeconfig = directory.path().join("kubeconfig");
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&kubeconfig);
    file.and_then(|mut file| file.write_all(server.kubeconfig.as_bytes()))
        .map_err(|error| Error::io("write", &kubeconfig, &error))?;

    let mut command = pinned_shell::command(&arguments.command, directory.path(), &server.backup)
        .map_err(|error| Error::io("write to", directory.path(), &error))?;
    let program = command.kill_on_drop(true).as_std().get_program().to_owned();
    print_introduction(arguments, &server, context);
    let failed = |error: std::io::Error| Error::io("run", Path::new(&program), &error);
    let mut running = command.spawn().map_err(|error| {
        failed(error).with_remedy(
            "check that the program is installed and in PATH. Pass its arguments as separate \
             words; for a pipeline, use `-- sh -c 'COMMAND'`",
        )
    })?;
    let serving = async {
        server.serve().await;
        std::future::pending().await
    };
    let ending = tokio::select! {
        ending = child::wait(&mut running, signals) => ending.map_err(failed)?,
        ending = serving => ending,
    };
    drop(server);
    if let ChildEnding::Signaled(signal) = ending {
        // The sender of the signal may kill this process before the command has exited.
        let _ = std::fs::remove_dir_all(directory.path());
        // An interactive shell ignores SIGTERM.
        let is_hangup = signal == Signal::HUP || arguments.command.is_empty();
        child::stop(&mut running, if is_hangup { Signal::HUP } else { Signal::TERM }).await;
    }
    Ok(ending)
}

fn print_introduction(arguments: &OpenArgs, server: &BackupApiServer, context: &Context) {
    let (backup, screen) = (&server.backup, &context.screen);
    let time = datetime::local(server.committed, context.now.time_zone());
    screen.note(&format!(
        "serving {backup} of {time}, read-only. Backups lack status and generated objects, \
         such as most Pods"
    ));
    if !arguments.include_secrets {
        screen.note("secret values are hidden. To see them or to use Helm, pass --include-secrets");
    }
    if arguments.command.is_empty() {
        screen.note("starting a shell; exit it to close the backup");
    }
}
