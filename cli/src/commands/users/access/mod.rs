//! `strongroom access`: manages personal keys, and the grants that let them decrypt backups.

mod follow_up;
pub(crate) mod render;

use std::time::Duration;

use backup::text::escape::{self, plain};
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand};
use client::access::{
    AccessChangeView, AccessKeys, AccessPlan, AgentState, ClusterChoice, PlannedGrant, UserKey,
};
use client::files::recipients::Holder;
use client::name_list::first_names;
use client::{Client, Error, Result, datetime};
use proto_types::Code;
use serde_json::json;

pub(crate) use self::follow_up::{AccessEnded, end_access, note_sync, offer_sync};
use crate::commands::flags::key_args::RecoveryArgs;
use crate::commands::flags::recipient_args::PersonalRecipientArgs;
use crate::commands::flags::selector::{ClusterArgs, SelectorArgs};
use crate::context::Context;
use crate::output::count;
use crate::terminal::identity::IdentityArgs;
use crate::terminal::prompt;

/// Commands for personal keys.
#[derive(Debug, Subcommand)]
pub enum AccessCommand {
    /// Become a signer, who can grant access. Needs the recovery key
    #[command(after_help = "Examples:
  # Set up personal keys, once per fleet
  strongroom access init --share share-1-of-5.txt --share share-2-of-5.txt --share share-3-of-5.txt")]
    Init(InitArgs),
    /// Print the fingerprint of your personal key, which is created if necessary
    #[command(after_help = "Examples:
  # Send the output to the admin who grants you access
  strongroom access fingerprint

  # Create the key encrypted to your SSH key
  strongroom access fingerprint --recipient ~/.ssh/id_ed25519.pub")]
    Fingerprint(FingerprintArgs),
    /// Encrypt your personal key with a passphrase or to an age recipient, or decrypt it
    ///
    /// Without a terminal, reads the new passphrase from standard input. All commands read the
    /// current one from STRONGROOM_PASSPHRASE, or ask for it.
    #[command(after_help = "Examples:
  # Encrypt your key with a passphrase
  strongroom access passphrase

  # Encrypt it to your SSH key instead
  strongroom access passphrase --recipient ~/.ssh/id_ed25519.pub")]
    Passphrase(PassphraseArgs),
    /// Let a user decrypt the past and future backups of some clusters
    #[command(after_help = "Examples:
  # Grant access to the production clusters, and confirm Alice's fingerprint at a prompt
  strongroom access grant alice -l env=prod

  # Grant access to a cluster that is gone and has no reader
  strongroom access grant alice --cluster harbour --shares")]
    Grant(GrantArgs),
    /// Remove a user's access, and rotate the affected keys
    #[command(after_help = "Examples:
  # Remove all of Alice's access, and her signer role
  strongroom access revoke alice

  # Remove her access to one cluster
  strongroom access revoke alice --cluster harbour")]
    Revoke(RevokeArgs),
    /// Sign the new clusters that match existing grants, and pass on missing keys
    #[command(after_help = "Examples:
  # After you enroll or relabel clusters
  strongroom access sync")]
    Sync(SyncArgs),
    /// Show who can decrypt which clusters, and which agents have not applied a change
    #[command(after_help = "Examples:
  # Show who can decrypt the production clusters
  strongroom access list -l env=prod

  # After a snapshot restore, review the users and grants, and allow new grants again
  strongroom access list --confirm")]
    List(ListArgs),
    /// Add or remove a signer
    #[command(subcommand)]
    Signer(SignerCommand),
}

/// Commands for signers.
#[derive(Debug, Subcommand)]
pub enum SignerCommand {
    /// Let an admin grant and revoke access
    #[command(after_help = "Examples:
  # Add Bob, and confirm his fingerprint at a prompt
  strongroom access signer add bob")]
    Add(AddSignerArgs),
    /// Remove a signer. The grants that they signed stay in effect
    #[command(after_help = "Examples:
  # Remove Bob
  strongroom access signer remove bob")]
    Remove(RemoveSignerArgs),
}

/// Arguments of `access init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// Remove all signers and grants first, as after the fleet was restored from an older snapshot
    #[arg(long)]
    reset: bool,
    #[command(flatten)]
    personal_key: PersonalRecipientArgs,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

/// Arguments of `access fingerprint`.
#[derive(Debug, Args)]
pub struct FingerprintArgs {
    #[command(flatten)]
    personal_key: PersonalRecipientArgs,
    #[command(flatten)]
    identity: IdentityArgs,
}

/// Arguments of `access passphrase`.
#[derive(Debug, Args)]
pub struct PassphraseArgs {
    /// Store the key unencrypted
    #[arg(long, conflicts_with = "recipient")]
    remove: bool,
    #[command(flatten)]
    personal_key: PersonalRecipientArgs,
    #[command(flatten)]
    identity: IdentityArgs,
}

/// Arguments of `access grant`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("clusters").args(["cluster", "selector", "all"]).required(true)))]
pub struct GrantArgs {
    /// The user's name, or an SSO user's email address
    user: String,
    #[command(flatten)]
    choice: ChoiceArgs,
    /// Grant access to all clusters
    #[arg(long)]
    all: bool,
    /// The output of the user's `strongroom access fingerprint`. Skips the prompt
    #[arg(long = "user-fingerprint", value_name = "HEX")]
    fingerprint: Option<String>,
    #[command(flatten)]
    change: ChangeArgs,
    /// Do not ask to confirm the clusters
    #[arg(long, short)]
    yes: bool,
}

/// Arguments of `access revoke`.
#[derive(Debug, Args)]
pub struct RevokeArgs {
    /// The user's name, or an SSO user's email address
    user: String,
    #[command(flatten)]
    choice: ChoiceArgs,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Arguments of `access sync`.
#[derive(Debug, Args)]
pub struct SyncArgs {
    #[command(flatten)]
    change: ChangeArgs,
    /// Do not ask to confirm the clusters
    #[arg(long, short)]
    yes: bool,
}

/// Arguments of `access list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    clusters: ClusterArgs,
    /// Record that you have reviewed the listed users and grants, as is required after a snapshot
    /// restore (requires the admin role)
    #[arg(long, conflicts_with_all = ["cluster_name", "cluster", "selector"])]
    confirm: bool,
    /// Do not ask to confirm the review
    #[arg(long, short, requires = "confirm", conflicts_with_all = ["cluster_name", "cluster", "selector"])]
    yes: bool,
}

/// Arguments of `access signer add`.
#[derive(Debug, Args)]
pub struct AddSignerArgs {
    /// The user's name
    user: String,
    /// The output of the user's `strongroom access fingerprint`. Skips the prompt
    #[arg(long = "user-fingerprint", value_name = "HEX")]
    fingerprint: Option<String>,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

/// Arguments of `access signer remove`.
#[derive(Debug, Args)]
pub struct RemoveSignerArgs {
    /// The user's name
    user: String,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

// The clusters of a grant or revocation.
#[derive(Debug, Args)]
#[group(skip)]
struct ChoiceArgs {
    /// Select a cluster by name; separate several with commas, or repeat the flag
    #[arg(long, value_name = "NAME", value_delimiter = ',', conflicts_with = "selector", value_parser = NonEmptyStringValueParser::new())]
    cluster: Vec<String>,
    #[command(flatten)]
    selector: SelectorArgs,
}

impl ChoiceArgs {
    fn parse(&self) -> Result<Option<ClusterChoice>> {
        let selector = self.selector.parse()?;
        Ok(match self.cluster.is_empty() {
            true => (!selector.is_empty()).then_some(ClusterChoice::Matching(selector)),
            false => Some(ClusterChoice::Named(self.cluster.clone())),
        })
    }
}

// The flags of the commands that change grants.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct ChangeArgs {
    /// How long to wait for the agents
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = datetime::parse_duration_ms)]
    timeout: u64,
    /// Sign the change and exit, without waiting for the agents or passing on keys
    #[arg(long, conflicts_with = "timeout")]
    no_wait: bool,
    #[command(flatten)]
    recovery: RecoveryArgs,
}

impl ChangeArgs {
    async fn sign(
        &self,
        client: &Client,
        plan: AccessPlan,
        keys: &AccessKeys,
        context: &Context,
    ) -> Result<AccessChangeView> {
        let wait = (!self.no_wait).then_some(Duration::from_millis(self.timeout));
        let view = client.apply_access_plan(plan, keys, wait).await?;
        render::warn_about_exposure(&view, keys.recovery.is_some(), context);
        Ok(view)
    }

    async fn apply(
        &self,
        client: &Client,
        plan: AccessPlan,
        keys: &AccessKeys,
        context: &Context,
    ) -> Result<()> {
        let view = self.sign(client, plan, keys, context).await?;
        context.screen.show(&view, render::change)?;
        let pending =
            view.pending.iter().flatten().map(|it| it.cluster.clone()).collect::<Vec<_>>();
        if pending.is_empty() {
            return Ok(());
        }
        let (number, names) = (count(pending.len() as u64, "cluster"), first_names(&pending));
        let is_rejected = view.pending.iter().flatten().any(|it| it.state == AgentState::Diverged);
        let remedy = match view.revoked.is_empty() && view.removed_signer.is_none() {
            _ if is_rejected => {
                "an agent that rejects the access log applies no changes; note the grants in \
                 `strongroom access list`, run `strongroom access init --reset --shares`, and grant \
                 access again"
            }
            true => {
                "agents apply it when they can; check with `strongroom access list`. For a cluster that \
                 is gone, have one of its readers run `strongroom access sync`, or run that with --shares"
            }
            false => {
                "until an agent applies it, the user can decrypt that cluster's new backups; check \
                 with `strongroom access list`"
            }
        };
        Err(Error::new(
            Code::Partial,
            format!("the change is signed, but not in effect for {number}: {names}"),
        )
        .with_remedy(remedy))
    }
}

fn read_keys(recovery: &RecoveryArgs, context: &Context) -> Result<AccessKeys> {
    let recovery = recovery.read(context)?;
    let personal = match recovery {
        Some(_) => None,
        None => context.session.personal_key(prompt::passphrase)?,
    };
    Ok(AccessKeys { personal, recovery })
}

/// Confirms a user's key with `--user-fingerprint` or at a prompt.
fn confirm_key(key: &mut UserKey, fingerprint: Option<&str>) -> Result<()> {
    if let Some(fingerprint) = fingerprint {
        return key.confirm(fingerprint);
    }
    if !key.is_confirmed && prompt::is_interactive() {
        let (user, fingerprint) = (plain(&key.user), key.fingerprint().to_string());
        prompt::confirm(&format!(
            "Ask {user} for the output of `strongroom access fingerprint`. It must be:\n  \
             {fingerprint}\nDo the fingerprints match?"
        ))?;
        key.confirm(&fingerprint)?;
    }
    key.require_confirmed()
}

const GRANT_SCOPE: &str = "a grant reveals everything in a cluster's backups, including every Secret \
     in every namespace, whatever the user's role or Kubernetes permissions";

/// Has the signer confirm the clusters, because the coordinators control the labels. `yes` means
/// that the arguments have confirmed them.
pub(crate) fn confirm_plan(plan: &AccessPlan, yes: bool, context: &Context) -> Result<()> {
    let describe = |grant: &PlannedGrant| {
        let (user, clusters) = (plain(&grant.key.user), plain(&grant.added().join(", ")));
        (!clusters.is_empty()).then(|| format!("{user} will be able to decrypt: {clusters}"))
    };
    let lines: Vec<String> = plan.grants.iter().filter_map(describe).collect();
    let action = format!("the grant ({})", lines.join("; "));
    if !prompt::must_ask(&context.screen, yes || lines.is_empty(), &action)? {
        return Ok(());
    }
    prompt::confirm(&format!("{}\n{GRANT_SCOPE}\nSign this?", lines.join("\n")))
}

pub(crate) async fn run(command: AccessCommand, context: &Context) -> Result<()> {
    let client = context.connect()?;
    match command {
        AccessCommand::Init(InitArgs { reset, personal_key, recovery }) => {
            let holder = personal_key.parse(context)?;
            let recovery = recovery.require(context)?;
            encrypt_key(holder.as_ref(), context)?;
            offer_key_passphrase(context)?;
            let signers = client.init_access(&recovery, reset).await?;
            context.screen.show(&signers, |view| {
                render::signers(view)
                    + "Grant access with `strongroom access grant USER -l SELECTOR`.\n"
            })
        }
        AccessCommand::Fingerprint(arguments) => {
            encrypt_key(arguments.personal_key.parse(context)?.as_ref(), context)?;
            offer_key_passphrase(context)?;
            let key = client.register_personal_key().await?;
            context.screen.show(&key, |key| format!("{}\n", key.fingerprint))
        }
        AccessCommand::Passphrase(arguments) => set_passphrase(&arguments, context),
        AccessCommand::Grant(arguments) => grant(&arguments, &client, context).await,
        AccessCommand::Revoke(RevokeArgs { user, choice, change }) => {
            let user = client.resolve_user(&user).await?;
            let (choice, keys) = (choice.parse()?, read_keys(&change.recovery, context)?);
            let plan = client.plan_revocation(&user, choice.as_ref()).await?;
            change.apply(&client, plan, &keys, context).await
        }
        AccessCommand::Sync(SyncArgs { change, yes }) => {
            let keys = read_keys(&change.recovery, context)?;
            let plan = client.plan_sync(&keys).await?;
            confirm_plan(&plan, yes, context)?;
            change.apply(&client, plan, &keys, context).await
        }
        AccessCommand::List(arguments) => list(&arguments, &client, context).await,
        AccessCommand::Signer(SignerCommand::Add(AddSignerArgs {
            user,
            fingerprint,
            recovery,
        })) => {
            let user = client.resolve_user(&user).await?;
            let mut plan = client.plan_signer(&user, &read_keys(&recovery, context)?).await?;
            confirm_key(&mut plan.key, fingerprint.as_deref())?;
            context.screen.show(&client.add_signer(plan).await?, render::signers)
        }
        AccessCommand::Signer(SignerCommand::Remove(RemoveSignerArgs { user, recovery })) => {
            let signers = client.remove_signer(&user, &read_keys(&recovery, context)?).await?;
            context.screen.note("the grants that this signer made stay in effect; review them, and check that the agents have applied the removal, with `strongroom access list`");
            context.screen.show(&signers, render::signers)
        }
    }
}

async fn grant(arguments: &GrantArgs, client: &Client, context: &Context) -> Result<()> {
    let choice = arguments.choice.parse()?.unwrap_or(ClusterChoice::Matching(Default::default()));
    let keys = read_keys(&arguments.change.recovery, context)?;
    let mut plan =
        client.plan_grant(&client.resolve_user(&arguments.user).await?, &choice, &keys).await?;
    for grant in &mut plan.grants {
        confirm_key(&mut grant.key, arguments.fingerprint.as_deref())?;
    }
    let is_named = matches!(choice, ClusterChoice::Named(_));
    let is_confirmed = arguments.yes || arguments.fingerprint.is_some() || is_named;
    confirm_plan(&plan, is_confirmed, context)?;
    if is_confirmed {
        context.screen.note(GRANT_SCOPE);
    }
    arguments.change.apply(client, plan, &keys, context).await
}

async fn list(arguments: &ListArgs, client: &Client, context: &Context) -> Result<()> {
    let ListArgs { clusters, confirm, yes } = arguments;
    let (view, rollback) =
        client.inspect_access(clusters.name(), &clusters.selector.parse()?).await?;
    context.screen.show(&view, |view| render::list(view, *confirm))?;
    if let Some(error) = rollback {
        return Err(error);
    }
    match (*confirm, &view.review) {
        (false, _) => {}
        (true, None) => context.screen.note("no review is due"),
        (true, Some(_)) => {
            let question = "Should all of these users and clusters have this access?";
            prompt::require_consent(&context.screen, *yes, "the review", question)?;
            client.confirm_access_review().await?;
            context.screen.note("recorded your review in the audit log; new grants are allowed");
        }
    }
    Ok(())
}

/// Encrypts the personal key if the user passed a recipient.
fn encrypt_key(holder: Option<&Holder>, context: &Context) -> Result<()> {
    holder.map_or(Ok(()), |holder| context.session.encrypt_personal_key(holder, prompt::passphrase))
}

/// In a terminal, creates the personal key if there is none, and offers to encrypt it.
pub(super) fn offer_key_passphrase(context: &Context) -> Result<()> {
    if prompt::can_ask(&context.screen) && !context.session.personal_key_path()?.exists() {
        let passphrase = prompt::offer_passphrase()?;
        context.session.create_personal_key(passphrase.as_deref().map(String::as_str))?;
    }
    Ok(())
}

fn set_passphrase(arguments: &PassphraseArgs, context: &Context) -> Result<()> {
    let (remove, path) = (arguments.remove, context.session.personal_key_path()?);
    let show = |state: &str| {
        let view = json!({"file": path, "encrypted": !remove});
        context.screen.show(&view, |_| format!("{} {state}\n", escape::path(&path)))
    };
    if let Some(holder) = arguments.personal_key.parse(context)? {
        encrypt_key(Some(&holder), context)?;
        return show(&format!("is encrypted to {}", holder.name()));
    }
    let key = context.session.personal_key(prompt::passphrase)?.ok_or_else(|| {
        Error::new(Code::KeyMissing, "you have no personal key")
            .with_remedy("create one with `strongroom access fingerprint`")
    })?;
    let passphrase = (!remove).then(prompt::new_passphrase).transpose()?;
    context.session.save_personal_key(&key, passphrase.as_deref().map(String::as_str))?;
    show(if remove { "is not encrypted" } else { "is encrypted with the new passphrase" })
}
