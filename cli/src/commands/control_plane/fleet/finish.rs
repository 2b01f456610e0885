//! `strongroom fleet recover --finish`: takes the steps that remain after any recovery, and proves that
//! the user can decrypt new backups.

use std::collections::BTreeSet;
use std::time::Duration;

use backup::source::KubeConnection;
use backup::text::escape::plain;
use client::access::AccessKeys;
use client::access::tokens::issuer::{EnrollTokenIssuer, EnrollTokenSpec};
use client::backup::BackupKey;
use client::fleet::findings::FindingKey;
use client::fleet::status::StatusView;
use client::fleet::status::health_summary::HealthSummary;
use client::keyring::recovery::LoadedRecoveryKey;
use client::restore::agent_reinstall::{AgentRelease, DEFAULT_AGENT, install_command};
use client::server::agent_pod::signing_key_fingerprint;
use client::server::fleet_recovery::{
    AgentRecovery, CheckResult, ClusterCheck, RecoveryProgress, RecoveryStep,
};
use client::{Client, Error, Result, shell};
use proto_types::{Code, KeyFingerprint};
use serde::Serialize;
use zeroize::Zeroizing;

use crate::commands::cluster::enroll::install_instructions;
use crate::commands::users::access;
use crate::context::Context;
use crate::output::{count, labeled_rows};
use crate::terminal::{prompt, share_entry};
use crate::views::restore::agent_next_step;

const TOKEN_TTL_MS: u64 = 2 * 60 * 60 * 1000;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REPEAT: &str = "to continue, run `strongroom fleet recover --finish` again";

/// The user's flags.
pub(super) struct FinishOptions {
    /// The recovery keys that the user has supplied.
    pub(super) keys: Vec<LoadedRecoveryKey>,
    pub(super) newer_key: Option<bundle::RecoveryPublic>,
    /// The cluster that the one in `connection` replaces.
    pub(super) cluster: Option<String>,
    pub(super) connection: KubeConnection,
    pub(super) timeout_ms: u64,
    pub(super) yes: bool,
}

/// The result of `fleet recover --finish`.
#[derive(Serialize)]
struct FinishOutput {
    finished: bool,
    /// Empty while other steps come first.
    clusters: Vec<ClusterCheck>,

    weaknesses: Vec<String>,
    remaining: Vec<RemainingStep>,
    /// The last line of `status`.
    summary: String,
}

impl FinishOutput {
    fn count(&self, result: CheckResult) -> usize {
        self.clusters.iter().filter(|it| it.result == result).count()
    }

    fn lacks_proof(&self) -> bool {
        !self.clusters.is_empty() && self.count(CheckResult::Decrypted) == 0
    }

    fn proof(&self) -> String {
        let clusters = count(self.clusters.len() as u64, "cluster");
        format!("Decrypted a new backup of {} of {clusters}", self.count(CheckResult::Decrypted))
    }
}

#[derive(Serialize)]
struct RemainingStep {
    #[serde(flatten)]
    step: RecoveryStep,
    description: String,
    command: String,
}

struct Finisher<'a> {
    options: FinishOptions,
    client: Client,
    context: &'a Context,
    can_ask: bool,
    passphrase: Option<Zeroizing<String>>,
    /// Whether the user wants to be asked about each of several offline agents.
    enrolls_each: Option<bool>,
    /// The time that was spent waiting for agents to enroll.
    waited_ms: u64,
}

pub(super) async fn run(options: FinishOptions, context: &Context) -> Result<()> {
    let (client, can_ask) =
        (context.connect()?, prompt::can_ask(&context.screen) && !context.screen.is_json());
    context.set_interrupt_message(REPEAT)?;
    let mut it = Finisher {
        options,
        client,
        context,
        can_ask,
        passphrase: None,
        enrolls_each: None,
        waited_ms: 0,
    };
    let output = Box::pin(it.finish()).await.map_err(|error| match error.code() {
        Code::PermissionDenied => error.and_remedy("have an admin run this command"),
        _ => error.and_remedy(REPEAT),
    })?;
    context.screen.show(&output, describe)?;
    if output.finished {
        return Ok(());
    }
    let failed = output.count(CheckResult::Failed);
    let (problem, step) = match (output.remaining.len(), failed) {
        (0, 0) if output.lacks_proof() => (
            "no backup was decrypted".to_owned(),
            "fix the listed cause, or accept it in a terminal",
        ),
        (0, 0) => (
            "the listed clusters or weaknesses are not accepted".to_owned(),
            "fix them, or accept them in a terminal or with --yes",
        ),
        (0, _) => (
            format!("the check failed for {}", count(failed as u64, "cluster")),
            "fix the listed cause",
        ),
        (steps, _) => (
            format!("it needs {}", count(steps as u64, "more step")),
            "run the listed commands, or use a terminal to be asked for each step",
        ),
    };
    Err(Error::new(Code::Partial, format!("the recovery is unfinished: {problem}"))
        .with_remedy(format!("{step}; {REPEAT}")))
}

impl Finisher<'_> {
    async fn finish(&mut self) -> Result<FinishOutput> {
        let (mut tried, mut checks) = (BTreeSet::new(), None);
        let mut progress = self.client.recovery_progress().await?;
        if let Some(name) = self
            .options
            .cluster
            .as_ref()
            .filter(|name| progress.clusters().all(|it| it.name != **name))
        {
            return Err(client::selector::unknown_cluster(name));
        }
        if let Some(newer) = self.options.newer_key
            && newer.fingerprint().to_string() != progress.status.recovery_key_fingerprint
        {
            self.repeat_rotation(&progress, newer).await?;
            progress = self.client.recovery_progress().await?;
        }
        // Each step can reveal another, and so can the check: a new agent registers its key late.
        let mut steps = loop {
            let mut steps = progress.steps();
            if let Some(step) = steps.iter().find(|step| !tried.contains(*step)) {
                tried.insert(step.clone());
                if Box::pin(self.take(step, &progress)).await? {
                    checks = None;
                    // An agent's report can make these due again.
                    tried.retain(|it| match it {
                        RecoveryStep::ReviewAccess => false,
                        RecoveryStep::RestartAccessLog => *step != RecoveryStep::ReviewAccess,
                        RecoveryStep::SignGrants => it == step,
                        _ => true,
                    });
                } else if self.can_ask && *step == RecoveryStep::ReviewAccess {
                    break vec![step.clone()];
                }
            } else {
                steps.retain(|step| !step.is_optional());
                if checks.is_some() || !steps.is_empty() {
                    break steps;
                }
                let (personal, timeout_ms) = (self.reader_key(&progress)?, self.options.timeout_ms);
                let recovery = self.given_key(&progress).map(BackupKey::from);
                let check = self.client.check_clusters(
                    &progress,
                    personal.as_ref(),
                    recovery.as_ref(),
                    timeout_ms,
                );
                checks = Some(check.await?);
            }
            progress = self.client.recovery_progress().await?;
        };

        let mut output = FinishOutput {
            finished: false,
            clusters: checks.filter(|_| steps.is_empty()).unwrap_or_default(),

            weaknesses: progress.weaknesses(),
            remaining: Vec::new(),
            summary: String::new(),
        };
        if steps.is_empty() && self.is_accepted(&output)? {
            // Agents may have reconnected during the question.
            progress = self.client.recovery_progress().await?;
            steps = progress.steps();
            steps.retain(|step| !step.is_optional());
            if steps.is_empty() {
                steps = self.close(progress.closing_steps(), &output).await?;
            }
            output.finished = steps.is_empty();
        }
        let flags: String =
            self.context.fleet_args().iter().map(|it| format!(" {}", shell::quoted(it))).collect();
        output.remaining.extend(steps.into_iter().map(|step| {
            let (description, command) = step.describe();
            RemainingStep { step, description, command: format!("strongroom{flags} {command}") }
        }));
        let status = StatusView::from(&self.client.full_status(false).await?);
        output.summary =
            HealthSummary::of(&status, self.context.now.time_zone(), self.context.log_now())
                .summary;
        Ok(output)
    }

    fn ask(&self, question: &str) -> bool {
        self.can_ask && prompt::confirm(&format!("\n{question}")).is_ok()
    }

    /// Takes a step if the user agrees, and returns whether it did.
    async fn take(&mut self, step: &RecoveryStep, progress: &RecoveryProgress) -> Result<bool> {
        let (client, screen) = (self.client.clone(), &self.context.screen);
        let review =
            (*step == RecoveryStep::ReviewAccess).then_some(progress.access.as_ref()).flatten();
        if let Some(view) = review {
            if self.can_ask {
                screen.text(&format!("\n{}", access::render::list(view, true)))?;
            }
            progress.undone_changes().for_each(|it| screen.warn(&it.message));
        }
        match (step, &progress.access) {
            (RecoveryStep::Promote { node }, _) => {
                screen.note(&format!("promoting {node}"));
                client.promote_node(node, self.options.timeout_ms / 1000).await?;
            }
            (RecoveryStep::AwaitAgent { cluster }, _) => return self.await_agent(cluster).await,
            _ if !self.can_ask => return Ok(false),
            (RecoveryStep::RepeatRotation, _) => {
                progress.retired_key_findings().first().inspect(|it| screen.warn(&it.message));
                let question = |newer: &bundle::RecoveryPublic| {
                    format!(
                        "This machine trusts the recovery key {}, but the fleet has {}.\nDid the recovery \
                     undo a rotation to that key, and do its shares still exist?",
                        newer.fingerprint(),
                        progress.status.recovery_key_fingerprint
                    )
                };
                let newer = match progress.newer_key {
                    Some(newer) if self.ask(&question(&newer)) => newer,
                    Some(_) => return Ok(false),
                    None => match prompt::visible(
                        "\nPath of the newer key's recovery.pub, or Enter to skip: ",
                    )?
                    .trim()
                    {
                        "" => return Ok(false),
                        path => client::files::keys::recovery_public(path.as_ref())?,
                    },
                };
                self.repeat_rotation(progress, newer).await?;
            }
            (RecoveryStep::ReviewAccess, Some(_)) => {
                if !self.ask("Should all of these users and clusters have this access?") {
                    return Ok(false);
                }
                client.confirm_access_review().await?;
            }
            (RecoveryStep::Enroll { cluster }, _) => return self.enroll(cluster, progress).await,
            (RecoveryStep::ApproveKey { cluster }, _) => {
                return self.approve(cluster, progress).await;
            }
            (RecoveryStep::RestartAccessLog, Some(view)) => {
                screen.text(&format!("\n{}", access::render::list(view, true)))?;
                let question = "The access log has lost entries, which may have been revocations. Replace it, \
                                and sign these signers and grants again with the recovery key?";
                if !self.ask(question) {
                    return Ok(false);
                }
                let recovery = self.fleet_key(progress)?;
                if client.recovery_progress().await?.steps().contains(&RecoveryStep::ReviewAccess) {
                    screen.warn(
                        "an agent has reported lost changes meanwhile, so the review is due again",
                    );
                    return Ok(true);
                }
                let plan = client.restart_access_log(view, &recovery).await?;
                self.sign(plan, &AccessKeys { personal: None, recovery: Some(recovery) }).await?;
            }
            (RecoveryStep::SignGrants, _) => {
                let personal = if client.is_signer().await? { self.personal_key()? } else { None };
                let keys = AccessKeys { personal, recovery: self.given_key(progress) };
                let plan = client.plan_sync(&keys).await?;
                let has_changes = plan.grants.iter().any(|it| !it.added().is_empty());
                if !has_changes || access::confirm_plan(&plan, false, self.context).is_err() {
                    return Ok(false);
                }
                self.sign(plan, &keys).await?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    async fn sign(&self, plan: client::access::AccessPlan, keys: &AccessKeys) -> Result<()> {
        let wait = Some(Duration::from_millis(self.options.timeout_ms));
        let view = self.client.apply_access_plan(plan, keys, wait).await?;
        self.context.screen.text(&access::render::change(&view))
    }

    async fn repeat_rotation(
        &mut self,
        progress: &RecoveryProgress,
        newer: bundle::RecoveryPublic,
    ) -> Result<()> {
        let (findings, fingerprint) =
            (progress.retired_key_findings(), newer.fingerprint().to_string());
        // One agent's report must not be enough to replace the fleet's key.
        let is_known =
            findings.iter().any(|it| it.cluster.is_none() && it.message.contains(&fingerprint))
                || progress.newer_key == Some(newer);
        let question = format!(
            "Neither the bucket nor your login confirms that the key {fingerprint} had replaced the fleet's \
 recovery key.\nAre you sure that it had, and that its shares exist?"
        );
        if !is_known && !self.ask(&question) {
            let known = findings.first().map_or("no undone rotation is known", |it| &it.message);
            return Err(Error::new(
                Code::WrongKey,
                format!("cannot confirm a rotation to the key {fingerprint}: {}", plain(known)), )
.with_remedy("pass the recovery.pub that the undone `strongroom key rotate` created, and confirm it in a terminal"));
        }
        let retired = self.fleet_key(progress)?;
        self.client.repeat_key_rotation(&retired, &newer).await?;
        self.context.screen.note(&format!(
            "the recovery key is {fingerprint} again. Keep the retired shares until `strongroom key \
             status` shows that their key is no longer in use"
        ));
        Ok(())
    }

    async fn enroll(&mut self, cluster: &str, progress: &RecoveryProgress) -> Result<bool> {
        let offline =
            progress.clusters().filter(|it| !it.revoked && it.agent_has_stopped()).count();
        let target = match self.options.cluster.as_deref() == Some(cluster) {
            true => Some(AgentRecovery::connect(cluster, &self.options.connection).await?),
            false => None,
        };
        if target.is_none() && offline > 2 && self.enrolls_each.is_none() {
            self.enrolls_each =
                Some(self.ask(&format!("{offline} agents are offline. Were any of them lost?")));
        }
        let keys = target.as_ref().map(|it| {
            format!(", with its old keys, in Kubernetes cluster {}", plain(&it.destination().1))
        });
        let question = format!(
            "The agent of {} is offline. Answer no if it is only stopped or still reconnecting.\nWas it \
             lost, and do you want to enroll a new one{}?",
            plain(cluster),
            keys.unwrap_or_default()
        );
        if target.is_none() && self.enrolls_each == Some(false) || !self.ask(&question) {
            return Ok(false);
        }
        let instructions = match target {
            Some(target) => {
                let given = self.options.keys.first().map(LoadedRecoveryKey::duplicate);
                let key = given.map_or_else(|| self.fleet_key(progress), Ok)?;
                let agent = target.run(&self.client, key).await?;
                agent_next_step(agent.needs_manifests, &agent.install_command) + "\n\n"
            }
            None => {
                let issuer = EnrollTokenIssuer::connect(&self.context.session, None).await?;
                let (cluster, ttl_ms) = (cluster.to_owned(), TOKEN_TTL_MS);
                let wanted = EnrollTokenSpec {
                    cluster,
                    again: true,
                    count: 1,
                    ttl_ms,
                    ..EnrollTokenSpec::default()
                };
                let previous = self.previous_agent(&wanted.cluster, progress).await?.flatten();
                let token = issuer.issue(&wanted).await?;
                match previous {
                    Some(release) => format!(
                        "To install the agent as before, run this, and then apply any manifests of yours:\n\n  {}\n\n",
                        install_command(&release, &self.options.connection, &token.token)?
                    ),
                    None => install_instructions(&token, true),
                }
            }
        };
        self.context.screen.text(&format!("\n{instructions}"))?;
        self.waited_ms = 0;
        self.await_agent(cluster).await
    }

    /// Returns whether the agent has connected in time.
    async fn await_agent(&mut self, cluster: &str) -> Result<bool> {
        self.context.screen.note(&format!(
            "waiting for the new agent of {cluster}; install it now if you have not"
        ));
        while self.waited_ms < self.options.timeout_ms {
            let clusters = self.client.clusters(false).await?;
            if clusters
                .iter()
                .any(|it| it.name == cluster && it.agent.as_ref().is_some_and(|it| !it.stopped))
            {
                return Ok(true);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            self.waited_ms += POLL_INTERVAL.as_secs() * 1000;
        }
        Ok(false)
    }

    /// Reads from a backup how the agent was installed. The outer `None` means that this is unknown.
    async fn previous_agent(
        &mut self,
        cluster: &str,
        progress: &RecoveryProgress,
    ) -> Result<Option<Option<AgentRelease>>> {
        let personal = self.reader_key(progress)?.map(|it| it.0);
        for key in personal.into_iter().chain(self.given_key(progress).map(BackupKey::from)) {
            if let Ok(found) = self.client.previous_agent(cluster, &key).await {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Gets the fingerprint from the agent's cluster or from the user, never from the coordinators.
    async fn approve(&mut self, cluster: &str, progress: &RecoveryProgress) -> Result<bool> {
        let agent = self.previous_agent(cluster, progress).await?;
        let agent = agent.map(|found| found.map(|it| format!("{}/{}", it.namespace, it.name)));
        let is_kubernetes =
            progress.clusters().any(|it| it.name == cluster && it.kube_system_uid.is_some());
        let agent = agent.unwrap_or_else(|| is_kubernetes.then(|| DEFAULT_AGENT.to_owned()));
        let (name, screen) = (plain(cluster), &self.context.screen);
        let mut found = None;
        if let Some(agent) = &agent {
            let read = signing_key_fingerprint(
                &self.context.session,
                cluster,
                &self.options.connection,
                agent,
            )
            .await;
            found = read
                .inspect_err(|it| {
                    screen.warn(&format!(
                        "cannot read the agent's key: {}; select its cluster with --context",
                        it.cli_message()
                    ))
                })
                .ok();
        }
        let fingerprint = match found.zip(agent) {
            Some((key, agent)) => {
                let question = format!("The agent of {name} ({}) has the new signing key {key}.\nApprove it?", plain(&agent));
                if self.ask(&question) { key.to_string() } else { String::new() }
            }
            None => prompt::visible(&format!(
                "\nThe agent of {name} has a new signing key. To approve it, run `strongroom agent keys \
                 --dir DIR` on its host.\nThe line \"fingerprint\" of its output, or Enter to skip: "
            ))?.trim().to_owned(),
        };
        if !fingerprint.is_empty() {
            self.client.approve_lineage(cluster, &fingerprint).await?;
            screen.note("keep this fingerprint with your runbooks. From now on, a restore from the bucket on a machine \
 without a pin needs it as --fingerprint");
        }
        Ok(!fingerprint.is_empty())
    }

    /// Returns whether no check has failed, and the user accepts whatever is unchecked or weak.
    fn is_accepted(&self, output: &FinishOutput) -> Result<bool> {
        let has = |result| output.count(result) > 0;
        if has(CheckResult::Failed) {
            return Ok(false);
        }
        let is_complete = !has(CheckResult::Unchecked) && output.weaknesses.is_empty();
        Ok(is_complete
            || self.options.yes && !output.lacks_proof()
            || self.ask(&format!(
                "{}{}. Accept this, and finish the recovery?",
                check_rows(output),
                output.proof()
            )))
    }

    /// Clears the recovery's findings if the user agrees, and otherwise returns the steps.
    async fn close(
        &self,
        steps: Vec<RecoveryStep>,
        output: &FinishOutput,
    ) -> Result<Vec<RecoveryStep>> {
        let lines: String =
            steps.iter().map(|step| format!("  {}\n", plain(&step.describe().0))).collect();
        let question = format!("{}. The last step is to:\n{lines}Continue?", output.proof());
        let is_implied = self.options.yes && !steps.iter().any(RecoveryStep::risks_backups);
        if !steps.is_empty() && !is_implied && !self.ask(&question) {
            return Ok(steps);
        }
        for step in steps {
            if let RecoveryStep::ClearFinding { kind, cluster, subject } = step {
                self.client
                    .clear_finding(&FindingKey { kind, cluster, node: None, subject })
                    .await?;
            }
        }
        Ok(Vec::new())
    }

    fn personal_key(&mut self) -> Result<Option<bundle::PersonalKey>> {
        self.context.session.personal_key(|| {
            let passphrase = self.passphrase.take().map_or_else(prompt::passphrase, Ok)?;
            Ok(self.passphrase.insert(passphrase).clone())
        })
    }

    /// Returns the user's personal key and its fingerprint, if the fleet has grants.
    fn reader_key(
        &mut self,
        progress: &RecoveryProgress,
    ) -> Result<Option<(BackupKey, KeyFingerprint)>> {
        if progress.access.as_ref().is_none_or(|it| it.grants.is_empty()) {
            return Ok(None);
        }
        let Some(key) = self.personal_key()? else { return Ok(None) };
        let fingerprint = key.public().fingerprint();
        Ok(Some((BackupKey::from_personal_key(&self.context.session, key)?, fingerprint)))
    }

    /// Returns the fleet's current recovery key, if the user has supplied it.
    fn given_key(&self, progress: &RecoveryProgress) -> Option<LoadedRecoveryKey> {
        let is_current = |key: &&LoadedRecoveryKey| {
            key.secret().public().fingerprint().to_string()
                == progress.status.recovery_key_fingerprint
        };
        self.options.keys.iter().find(is_current).map(LoadedRecoveryKey::duplicate)
    }

    /// Like [`Self::given_key`], but asks for the shares if necessary.
    fn fleet_key(&mut self, progress: &RecoveryProgress) -> Result<LoadedRecoveryKey> {
        if let Some(key) = self.given_key(progress) {
            return Ok(key);
        }
        let fingerprint = &progress.status.recovery_key_fingerprint;
        let need = format!("this step needs the shares of the recovery key {fingerprint}");
        if !self.can_ask {
            return Err(Error::new(Code::KeyMissing, need)
                .with_remedy("pass them with --share or --shares"));
        }
        self.context.screen.note(&need);
        let key = LoadedRecoveryKey::from_shares(&share_entry::read_shares(
            Vec::new(),
            None,
            fingerprint.parse().ok(),
        )?)?;
        self.options.keys.push(key.duplicate());
        Ok(key)
    }
}

fn check_rows(output: &FinishOutput) -> String {
    let row = |it: &ClusterCheck| {
        let reason = || format!("{}: {}", it.cluster, it.reason.as_deref().unwrap_or_default());
        match it.result {
            CheckResult::Decrypted => {
                let key = if it.key == Some("personal") { "your personal" } else { "the recovery" };
                let backup = it.backup.as_deref().unwrap_or_default();
                ("decrypted", format!("{backup}, a new backup, with {key} key"))
            }
            CheckResult::Unchecked => ("unchecked", reason()),
            CheckResult::Failed => ("failed", reason()),
        }
    };
    let rows = output
        .clusters
        .iter()
        .map(row)
        .chain(output.weaknesses.iter().map(|it| ("warning", it.clone())));
    let rows = Vec::from_iter(rows.map(|(label, text)| (label, plain(&text))));
    labeled_rows(&Vec::from_iter(rows.iter().map(|(label, text)| (*label, text.as_str()))))
}

fn describe(output: &FinishOutput) -> String {
    let mut text = format!("\n{}", check_rows(output));
    for RemainingStep { description, command, .. } in &output.remaining {
        text += &format!("\nTo {}:\n  {}\n", plain(description), plain(command));
    }
    if output.finished {
        text += &format!(
            "\n{}.\nThe recovery is finished. Status: {}\n",
            output.proof(),
            plain(&output.summary)
        );
    }
    text
}
