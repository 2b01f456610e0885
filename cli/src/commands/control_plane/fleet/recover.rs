//! `strongroom fleet recover`: rebuilds lost coordinators from their bucket.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use backup::source::KubeConnection;
use backup::text::escape::{self, plain};
use clap::Args;
use client::connection::bucket_history::advise;
use client::connection::port_forward::PortForwardConfig;
use client::datetime::TimeArgumentUsage;
use client::keyring::recovery::LoadedRecoveryKey;
use client::name_list::first_names;
use client::server::coordinator_files::CONFIG;
use client::server::fleet_recovery::{
    FleetRecoveryView, HelmTarget, MachineOptions, MachineTarget, RecoveryOptions, RecoveryPlan,
    RecoveryPrompt, copy_bucket_at, recover,
};
use client::{Error, Result, datetime, shell};
use futures::TryFutureExt;
use proto_types::Code;
use serde::Serialize;

use super::finish::{self, FinishOptions};
use crate::commands::flags::bucket_args::{bucket_url, parse_url};
use crate::commands::flags::key_args::RecoveryArgs;
use crate::context::Context;
use crate::process::systemd::ServerUnit;
use crate::terminal::prompt;

const MACHINE_FLAGS: [&str; 6] =
    ["dir", "listen", "advertise", "metrics_listen", "data_dir", "settings"];
const ACTION: &str = "the recovery";
const KUBERNETES: &str = "Recover into a Helm release";
const FINISH: &str = "Finish a recovery";
const AGENT_TIMEOUT_MS: u64 = 5 * 60 * 1000;
const MACHINES: &str = "Recover on this machine";

/// Arguments of `fleet recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// The fleet's bucket, such as s3://BUCKET/PREFIX. Its credentials come from the environment
    /// [default: the bucket of the Helm release]
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Recover the state that the versioned S3 bucket in --from had at this time, such as before an
    /// attack. The bucket is not changed
    #[arg(long, value_name = "TIME", requires_all = ["from", "into"])]
    bucket_at: Option<String>,
    /// Copy that state to this empty prefix, which becomes the fleet's bucket. It requires
    /// --old-fleet-is-off
    #[arg(long, value_name = "URL", requires = "bucket_at", value_parser = parse_url)]
    into: Option<String>,
    #[command(flatten)]
    recovery: RecoveryArgs,
    /// Also restore the keys of this cluster's agent to the kubeconfig's cluster, and print the
    /// command that installs the agent
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Trust the root certificate with this SHA-256 fingerprint, from `strongroom fleet authority
    /// status` [default: the root that your login trusts]
    #[arg(long, value_name = "HEX")]
    ca_fingerprint: Option<String>,
    /// Confirm that no coordinator of the old fleet or of another recovery is running. This skips a
    /// wait of up to seven minutes
    #[arg(long)]
    old_fleet_is_off: bool,
    /// Take the backups that a damaged catalog lacks from this coordinator snapshot. Without a fleet
    /// record, it supplies everything, undoes later revocations, and requires --old-fleet-is-off
    #[arg(long, value_name = "FILE", conflicts_with = "record")]
    snapshot: Option<PathBuf>,
    /// Use this fleet record if the newest one is damaged. It may undo revocations
    #[arg(long, value_name = "NAME")]
    record: Option<String>,
    /// Recover even if some backups are missing from the catalog, or the snapshot is damaged
    #[arg(long)]
    partial: bool,
    /// Do not wait for the other coordinators to join. On machines, JSON and YAML output imply this
    #[arg(long)]
    no_wait: bool,
    /// Do not ask to confirm the recovery, or to accept unchecked clusters
    #[arg(long, short)]
    yes: bool,
    /// Take the remaining steps of a recovery, and decrypt a new backup of each cluster. With
    /// --namespace or --dir, recover the coordinators first
    #[arg(long, help_heading = FINISH)]
    finish: bool,
    /// Repeat a rotation that the recovery has undone, to the key in this recovery.pub
    #[arg(long, value_name = "FILE", requires = "finish", help_heading = FINISH)]
    recovery_pub: Option<PathBuf>,
    /// How long to wait for an agent [default: 5m]
    #[arg(long, value_name = "TIME", requires = "finish", value_parser = datetime::parse_duration_ms, help_heading = FINISH)]
    timeout: Option<u64>,
    /// Namespace of the release, whose pods are waiting
    #[arg(short, long, value_name = "NAMESPACE", conflicts_with_all = MACHINE_FLAGS, help_heading = KUBERNETES)]
    namespace: Option<String>,
    /// Name of the release's StatefulSet [default: strongroom]
    #[arg(long, value_name = "NAME", conflicts_with_all = MACHINE_FLAGS, help_heading = KUBERNETES)]
    name: Option<String>,
    /// Kubeconfig for the release and for --cluster [default: $KUBECONFIG or ~/.kube/config]
    #[arg(long, value_name = "FILE", help_heading = KUBERNETES)]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig context [default: the current context]
    #[arg(long, value_name = "NAME", help_heading = KUBERNETES)]
    context: Option<String>,
    /// Directory for the first coordinator's files. It must be empty or not exist
    #[arg(long, value_name = "DIR", help_heading = MACHINES)]
    pub(crate) dir: Option<PathBuf>,
    /// Address to listen on. Agents reconnect automatically if it is one of the old addresses
    #[arg(long, value_name = "HOST:PORT", help_heading = MACHINES)]
    listen: Option<String>,
    /// Address at which others reach the coordinator [default: the --listen address]
    #[arg(long, value_name = "HOST:PORT", help_heading = MACHINES)]
    advertise: Option<String>,
    /// Address on which to serve /metrics over plain HTTP [default: disabled]
    #[arg(long, value_name = "HOST:PORT", help_heading = MACHINES)]
    metrics_listen: Option<String>,
    /// Data directory [default: `data` in --dir]
    #[arg(long, value_name = "DIR", help_heading = MACHINES)]
    data_dir: Option<PathBuf>,
    /// Copy shared settings such as [bucket] and [limits] from this file. Without a [bucket]
    /// section, the coordinators get the --from URL and the credentials in the environment, which
    /// must then allow writes
    #[arg(long, value_name = "FILE", help_heading = MACHINES)]
    settings: Option<PathBuf>,
}

/// The result of `fleet recover`.
#[derive(Serialize)]
struct RecoverOutput {
    #[serde(flatten)]
    view: FleetRecoveryView,
    /// The commands that join the other machines.
    join_commands: Vec<String>,
}

impl RecoverArgs {
    /// Returns whether any flag is given that applies only to the recovery of the coordinators.
    fn recovers_coordinators(&self) -> bool {
        let texts = [
            &self.from,
            &self.ca_fingerprint,
            &self.record,
            &self.namespace,
            &self.name,
            &self.listen,
            &self.advertise,
            &self.metrics_listen,
        ];
        let paths = [&self.snapshot, &self.dir, &self.data_dir, &self.settings];
        texts.iter().any(|it| it.is_some())
            || paths.iter().any(|it| it.is_some())
            || self.old_fleet_is_off
            || self.partial
            || self.no_wait
    }

    fn connection(&self) -> KubeConnection {
        let variable = || std::env::var_os("KUBECONFIG").filter(|it| !it.is_empty());
        let kubeconfig = self.kubeconfig.clone().or_else(|| variable().map(PathBuf::from));
        KubeConnection { kubeconfig, context: self.context.clone() }
    }
}

pub(super) async fn run(arguments: RecoverArgs, context: &Context) -> Result<()> {
    if !arguments.finish {
        return Box::pin(recover_coordinators(arguments, context)).await.map(drop);
    }
    let mut options = FinishOptions {
        keys: Vec::new(),
        newer_key: arguments
            .recovery_pub
            .as_deref()
            .map(client::files::keys::recovery_public)
            .transpose()?,
        cluster: arguments.cluster.clone(),
        connection: arguments.connection(),
        timeout_ms: arguments.timeout.unwrap_or(AGENT_TIMEOUT_MS),
        yes: arguments.yes,
    };
    options.keys.extend(match arguments.recovers_coordinators() {
        false => arguments.recovery.read(context)?,
        true if context.screen.is_json() => {
            return Err(Error::usage(
                "JSON and YAML output cannot describe both the recovery and --finish",
            )
            .with_remedy(
                "run the command without --finish, and then `strongroom fleet recover --finish`",
            ));
        }
        true => Box::pin(recover_coordinators(arguments, context)).await?,
    });
    finish::run(options, context).await
}

/// Returns the recovery key, so that the holders supply their shares only once.
async fn recover_coordinators(
    arguments: RecoverArgs,
    context: &Context,
) -> Result<Option<LoadedRecoveryKey>> {
    let (session, from) = (&context.session, arguments.from.as_deref());
    if from.is_some_and(|from| bucket_url(Path::new(from)).is_none()) {
        return Err(Error::usage("--from must be a bucket URL, such as s3://BUCKET/PREFIX"));
    }
    let connection = arguments.connection();
    let mut options = RecoveryOptions {
        snapshot: arguments.snapshot,
        record: arguments.record,
        partial: arguments.partial,
        old_fleet_is_off: arguments.old_fleet_is_off,
        ca_fingerprint: arguments.ca_fingerprint,
        cluster: arguments.cluster,
        connection,
        wait: !arguments.no_wait,
    };
    let mut prompt = TerminalPrompt {
        recovery: &arguments.recovery,
        yes: arguments.yes,
        is_copy: arguments.into.is_some(),
        lost_settings: Vec::new(),
        key: OnceLock::new(),
        context,
    };
    let parse = |text| context.parse_time("--bucket-at", text, TimeArgumentUsage::AsOf);
    let time = arguments.bucket_at.as_deref().map(parse).transpose()?.map(|it| it.time);
    let into = arguments.into.as_deref();
    let copy = async |options: &RecoveryOptions| {
        let (Some(from), Some(at), Some(into)) = (from, time, into) else { return Ok(()) };
        // The question comes after the copy, which must not start if nobody can answer it.
        prompt::must_ask(&context.screen, arguments.yes, ACTION)?;
        let copied = copy_bucket_at(from, at, into, options, session);
        copied.or_else(async |error| Err(advise(error, from, time, &context.env).await)).await
    };
    let advised = async |recovered: Result<FleetRecoveryView>, url: &str| match recovered {
        Err(error) if into.is_none() => Err(advise(error, url, None, &context.env).await),
        recovered => recovered,
    };
    let output = match (arguments.namespace, arguments.dir, arguments.listen, into.or(from)) {
        (Some(namespace), ..) => {
            let cluster = PortForwardConfig::resolve(&options.connection)?;
            let name = arguments.name.as_deref().unwrap_or("strongroom");
            // The copy comes first, because new pods initialize a fleet in an empty prefix.
            copy(&options).await?;
            let release = async {
                let target = HelmTarget::connect(cluster, &namespace, name).await?;
                let url = select_url(into.or(from), target.bucket_url().await?)?;
                Ok((target.with_session(session), url))
            };
            let (target, url) = release.await.map_err(|error| advise_installation(error, into))?;
            require_outside(target.snapshots_url().await?.as_deref(), into.and(from))?;
            let view = Box::pin(recover(&target, &url, &options, &prompt, session)).await;
            let view = advised(view, &url).await?;
            RecoverOutput { view, join_commands: Vec::new() }
        }
        (None, Some(dir), Some(listen), Some(url)) => {
            // JSON output has no notes, so the join commands would appear only after the wait.
            options.wait &= !context.screen.is_json();
            let machine = MachineOptions {
                start_command: ServerUnit::Coordinator.start_command(&dir.join(CONFIG)),
                dir,
                listen,
                advertise: arguments.advertise,
                metrics_listen: arguments.metrics_listen,
                data_dir: arguments.data_dir,
                settings: arguments.settings,
            };
            let target = MachineTarget::new(machine, url, session)?;
            require_outside(target.snapshots_url(), into.and(from))?;
            prompt.lost_settings = target.lost_settings();
            copy(&options).await?;
            let view = Box::pin(recover(&target, url, &options, &prompt, session)).await;
            let view = advised(view, url).await?;
            RecoverOutput { view, join_commands: target.join_commands() }
        }
        _ => {
            return Err(Error::usage("the place for the new coordinators is missing").with_remedy(
                "pass --namespace for a Helm release, or --from, --dir and --listen for this machine",
            ));
        }
    };
    let next = (!arguments.finish).then(|| context.fleet_args());
    context.screen.show(&output, |output| describe(output, next.as_deref()))?;
    let next = "then run `strongroom fleet recover --finish`";
    output.view.require_complete().map_err(|error| error.and_remedy(next))?;
    Ok(prompt.key.into_inner())
}

/// Fails if the new fleet would save and delete snapshots in the damaged prefix.
fn require_outside(snapshots: Option<&str>, damaged: Option<&str>) -> Result<()> {
    match snapshots.zip(damaged).filter(|(to, damaged)| Path::new(to).starts_with(damaged)) {
        Some((to, _)) => {
            Err(Error::usage(format!("snapshots.to ({}) is in the damaged prefix", plain(to)))
                .with_remedy("remove or change that setting, and run this command again"))
        }
        None => Ok(()),
    }
}

/// Names the next step if no Helm release uses the copy at `into` yet.
fn advise_installation(error: Error, into: Option<&str>) -> Error {
    match (into, error.code()) {
        (Some(into), Code::NothingMatches | Code::InvalidArgument) => {
            error.during("the bucket is copied, but the fleet is not recovered yet").with_remedy(format!(
                "uninstall any old release and delete its PVCs, install the chart with its previous \
                 values and `--set bucket.url={}` but without --wait, and run this command again",
                shell::quoted(into)
            ))
        }
        _ => error,
    }
}

/// Returns the URL from which to read the bucket of a Helm release.
fn select_url(from: Option<&str>, release: Option<String>) -> Result<String> {
    let release = release.ok_or_else(|| {
        Error::new(Code::InvalidConfig, "the Helm release has no bucket")
            .with_remedy("install it with the bucket values of the lost fleet")
    })?;
    let Some(from) = from else { return Ok(release) };
    // A directory may be mounted at another path in the pods.
    if release.starts_with("file:") || release.trim_end_matches('/') == from.trim_end_matches('/') {
        return Ok(from.to_owned());
    }
    Err(Error::usage(format!("the Helm release uses {}, not {from}", plain(&release)))
        .with_remedy("omit --from, or install the release with the bucket of the lost fleet"))
}

struct TerminalPrompt<'a> {
    recovery: &'a RecoveryArgs,
    yes: bool,
    is_copy: bool,
    /// Describes the settings that neither the bucket nor the user supplies.
    lost_settings: Vec<String>,
    key: OnceLock<LoadedRecoveryKey>,
    context: &'a Context,
}

impl RecoveryPrompt for TerminalPrompt<'_> {
    fn confirm_root(&self, fingerprint: &str) -> Result<()> {
        let problem = format!(
            "you are not logged in, so the fleet's root certificate is unverified. Its fingerprint \
             is {fingerprint}"
        );
        let check = "it with `openssl x509 -noout -fingerprint -sha256 -in ca.pem` for the ca.pem \
                     of any agent or user";
        if self.yes || !prompt::can_ask(&self.context.screen) {
            return Err(Error::new(Code::Unauthenticated, problem).with_remedy(format!(
                "pass the --user-dir of an admin's login; or compare {check}, and pass it with \
                 --ca-fingerprint"
            )));
        }
        prompt::confirm(&format!("warning: {problem}.\nCompare {check}. Does it match?"))
    }

    fn accepts_undone_access(&self, problem: &str) -> bool {
        let question = format!(
            "warning: {}.\nThis state predates a change of grants or a key rotation that you have seen. If you did not \
 choose an earlier state, someone has rolled the bucket back. Undo those changes, and review them later?",
            plain(problem)
        );
        prompt::can_ask(&self.context.screen)
            && !self.context.screen.is_json()
            && prompt::confirm(&question).is_ok()
    }

    fn recovery_key(&self) -> Result<LoadedRecoveryKey> {
        let key = self.recovery.require(self.context)?;
        Ok(self.key.get_or_init(|| key).duplicate())
    }

    fn confirm(&self, plan: &RecoveryPlan) -> Result<()> {
        let written = datetime::local(plan.written, self.context.session.time_zone());
        let age = datetime::age(plan.written, self.context.log_now());
        let signer = plan.signer_authority.map(|it| format!(", signed under CA number {it}"));
        let mut lines = vec![
            format!("fleet     {}", plan.fleet),
            format!("source    {}{}", plan.source, signer.unwrap_or_default()),
            format!("written   {written} ({age} ago); later revocations are undone"),
            format!("users     {}", plan.users.join(", ")),
            format!("clusters  {}", first_names(&plan.clusters)),
        ];
        lines.extend(self.lost_settings.iter().cloned());
        lines.extend(plan.agent.iter().map(|(cluster, into)| {
            format!("agent     the keys of {cluster} are written to Kubernetes cluster {into}")
        }));
        let must_ask = prompt::must_ask(&self.context.screen, self.yes, ACTION);
        if !matches!(must_ask, Ok(true)) {
            lines.iter().for_each(|line| self.context.screen.note(line));
            return must_ask.map(drop);
        }
        let summary: Vec<String> = lines.iter().map(|line| plain(line)).collect();
        let effect = if self.is_copy { "must stay off" } else { "will refuse all backups" };
        prompt::confirm(&format!(
            "{}\nThe old coordinators {effect}. Recover this fleet?",
            summary.join("\n")
        ))
    }
}

/// `next` has the flags for `fleet recover --finish`, unless this command continues with that.
fn describe(output: &RecoverOutput, next: Option<&[String]>) -> String {
    let view = &output.view;
    let newest = match view.newest_backups.is_empty() {
        true => "none".to_owned(),
        false => plain(&first_names(&view.newest_backups)),
    };
    let mut text = format!(
        "Recovered fleet {} as generation {}.\n\n\
         coordinators    {} of {}\n\
         newest backups  {newest}\n\
         logged in as    {} ({})\n\n\
         The old coordinators' disks hold a CA key. Erase them, or run `strongroom fleet authority \
         rotate`.\n",
        plain(&view.fleet),
        view.generation,
        view.voters,
        view.expected_voters,
        plain(&view.user),
        escape::path(&view.operator_dir),
    );
    if view.is_new_user {
        text.push_str("This admin is new, and needs a grant or the shares to restore backups.\n");
    }
    if view.voters < view.expected_voters && !output.join_commands.is_empty() {
        text.push_str("\nTo add the other coordinators, run on each host that has not joined:\n");
        for command in &output.join_commands {
            let _ = writeln!(text, "  {command}");
        }
    } else if view.expected_voters < 3 {
        text.push_str(
            "To add coordinators, run `strongroom node token NAME --address HOST:PORT`.\n",
        );
    }
    if let Some(agent) = &view.agent {
        let _ = writeln!(
            text,
            "\nThe agent of {} has a token that is valid for two hours.\n{}",
            plain(&agent.cluster),
            crate::views::restore::agent_next_step(agent.needs_manifests, &agent.install_command)
        );
    }
    if let Some(flags) = next {
        let flags: String = flags.iter().map(|it| format!(" {}", shell::quoted(it))).collect();
        let _ = writeln!(
            text,
            "\nPruning is paused, and nothing is checked yet. To finish the recovery, run:\n  strongroom{flags} fleet recover --finish"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn from_must_be_the_bucket_of_the_release() {
        for (from, release, expected) in [
            (None, Some("s3://b/p"), Some("s3://b/p")),
            (Some("s3://b/p/"), Some("s3://b/p"), Some("s3://b/p/")),
            (Some("file:///mnt"), Some("file:///bucket"), Some("file:///mnt")),
            (Some("s3://b/other"), Some("s3://b/p"), None),
            (Some("s3://b/p"), None, None),
        ] {
            let selected = select_url(from, release.map(str::to_owned));
            assert_eq!(selected.as_deref().ok(), expected, "{from:?} {release:?}");
        }
    }
}
