//! `strongroom cluster`: manages the clusters that the fleet backs up.

pub(super) mod enroll;
pub(super) mod enroll_file;
pub(super) mod erased;
mod keys;
mod label;
mod show;
mod token;

use std::collections::BTreeMap;

use backup::text::escape::plain;
use clap::{Args, Subcommand};
use client::files::keys as key_files;
use client::name_list::first_names;
use client::{Error, Result};
use proto_types::{SigningPublicKey, check_cluster_name};

use crate::commands::flags::selector::SelectorArgs;
use crate::context::Context;
use crate::views::cluster_rows;

/// Commands for clusters.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// List clusters
    List(ListArgs),
    /// Show a cluster's agent, backups, sources, policies, drills, holds and problems
    #[command(alias = "describe")]
    Show(show::ShowArgs),
    /// Create a one-time token that enrolls a cluster's agent (requires the admin or automation role)
    ///
    /// The cluster is registered when its agent uses the token.
    Enroll(Box<enroll::EnrollArgs>),
    /// Set or remove a cluster's labels (requires the admin or automation role)
    ///
    /// Labels decide which retention policies apply. If the new labels would reduce retention,
    /// the change takes effect after a delay. If you have several admins, a second admin must
    /// approve it first.
    Label(label::LabelArgs),
    /// Create reusable enrollment tokens, and list or revoke tokens
    #[command(subcommand)]
    Token(token::ClusterTokenCommand),
    /// List agents that are waiting for approval
    Pending(enroll::PendingArgs),
    /// Approve a waiting agent (requires the admin role)
    #[command(after_help = "Examples:
  # Approve a waiting agent
  strongroom cluster approve edge-7")]
    Approve(enroll::DecideArgs),
    /// Reject a waiting agent, so that it cannot enroll with the same token (requires the admin
    /// role)
    #[command(after_help = "Examples:
  # Reject a waiting agent
  strongroom cluster reject edge-8")]
    Reject(enroll::DecideArgs),
    /// Revoke the access of a cluster's agent, even if it is connected (requires the admin or automation role)
    #[command(after_help = "Examples:
  # Revoke the certificates of a cluster's agents, and keep its backups
  strongroom cluster revoke harbour")]
    Revoke(enroll::RevokeArgs),
    /// Request the deletion of a cluster with all its backups and keys (requires the admin role)
    ///
    /// The deletion always needs a second admin's approval, even if you are the only admin now.
    /// It takes effect after a delay.
    #[command(after_help = "Examples:
  # Request the deletion of a cluster, its backups and its keys
  strongroom cluster delete harbour")]
    Delete(enroll::RevokeArgs),
    /// Check that a deleted cluster's keys are erased
    ///
    /// Shows which coordinators have erased the keys, and which snapshots and exports may still contain them.
    Erased(erased::ErasedArgs),
    /// Register a cluster by its signing key, without a token (requires the admin role)
    Register(RegisterArgs),
    /// Rotate the cluster key (KEK) at the next backup (requires the admin role)
    ///
    /// Existing data is not re-encrypted or uploaded again.
    #[command(after_help = "Examples:
  # Rotate the cluster key with the next backup
  strongroom cluster rotate-kek harbour")]
    RotateKek(keys::RotateArgs),
    /// Rotate the data encryption key, which the cluster key protects (requires the admin role)
    ///
    /// Existing data is not re-encrypted or uploaded again.
    #[command(after_help = "Examples:
  # Encrypt new backup data with a new key
  strongroom cluster rotate-dek harbour")]
    RotateDek(keys::RotateArgs),
    /// Approve a cluster's new signing key after the old one was lost (requires the admin role)
    ///
    /// Compares the key with the agent's, and pins it on this machine. Then renews the cluster's grants
    /// if you are a signer, and waits for a complete backup.
    ApproveLineage(keys::ApproveArgs),
    /// Trust a cluster's signing key on this machine, to verify the origin of its backups
    Pin(keys::PinArgs),
}

/// Arguments of `cluster register`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Register a cluster whose agent was set up with `agent init`
  strongroom cluster register harbour --signing-key signing.key --label env=prod")]
pub struct RegisterArgs {
    /// The cluster's name: lowercase letters, digits and hyphens
    #[arg(value_name = "CLUSTER")]
    pub name: String,
    /// The public signing key that `agent init` printed (64 hexadecimal digits), or a file that
    /// contains it. You can also pass the private signing.key file: only its public key is sent
    #[arg(long, value_name = "FILE|HEX")]
    pub signing_key: String,
    /// Set a label; separate several with commas, or repeat the flag
    #[arg(long = "label", value_name = "KEY=VALUE")]
    pub labels: Vec<String>,
    /// UID of the cluster's kube-system namespace. Optional; prevents registering the same
    /// Kubernetes cluster twice
    #[arg(long, value_name = "UID", default_value = "")]
    pub kube_system_uid: String,
}

/// Arguments of `cluster list`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # List all clusters
  strongroom cluster list
  # List the clusters outside the lab, with their signing keys and IDs
  strongroom cluster list -l 'env notin (lab,test)' -o wide")]
pub struct ListArgs {
    #[command(flatten)]
    selector: SelectorArgs,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
}

fn label(text: &str) -> std::result::Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.trim().to_owned()))
        }
        _ => Err(format!("{text:?} is not a label: expected KEY=VALUE")),
    }
}

/// Collects labels into a map. Rejects a duplicate key, which would lose a value.
fn labels(given: Vec<(String, String)>) -> Result<BTreeMap<String, String>> {
    let mut labels = BTreeMap::new();
    for (key, value) in given {
        if let Some(before) = labels.insert(key.clone(), value) {
            let also = &labels[&key];
            return Err(Error::usage(format!(
                "the label {key} is set twice, to {before:?} and {also:?}: set it once"
            )));
        }
    }
    Ok(labels)
}

pub(crate) async fn run(verb: ClusterCommand, context: &Context) -> Result<()> {
    match verb {
        ClusterCommand::Register(arguments) => register(arguments, context).await,
        ClusterCommand::Enroll(arguments) => enroll::enroll(*arguments, context).await,
        ClusterCommand::Revoke(arguments) => enroll::revoke(arguments, context).await,
        ClusterCommand::Token(verb) => token::run(verb, context).await,
        ClusterCommand::Pending(arguments) => enroll::pending(&arguments, context).await,
        ClusterCommand::Approve(arguments) => enroll::decide(arguments, true, context).await,
        ClusterCommand::Reject(arguments) => enroll::decide(arguments, false, context).await,
        ClusterCommand::Delete(arguments) => erased::delete(&arguments.name, context).await,
        ClusterCommand::Erased(arguments) => erased::run(&arguments, context).await,
        ClusterCommand::List(arguments) => list(&arguments, context).await,
        ClusterCommand::Show(arguments) => show::run(&arguments, context).await,
        ClusterCommand::Label(arguments) => label::run(arguments, context).await,
        ClusterCommand::RotateKek(arguments) => keys::rotate(&arguments, true, context).await,
        ClusterCommand::RotateDek(arguments) => keys::rotate(&arguments, false, context).await,
        ClusterCommand::ApproveLineage(arguments) => keys::approve(&arguments, context).await,
        ClusterCommand::Pin(arguments) => keys::pin(&arguments, context).await,
    }
}

async fn register(arguments: RegisterArgs, context: &Context) -> Result<()> {
    check_cluster_name(&arguments.name).map_err(|error| Error::usage(error.to_string()))?;
    let labels = label::from_flags(&arguments.labels, &context.screen)?;
    let signing_key: SigningPublicKey = key_files::signing_public(&arguments.signing_key)?;
    let client = context.connect()?;
    let view = client
        .register_cluster(&arguments.name, signing_key, labels, &arguments.kube_system_uid)
        .await?;
    context.screen.show(&view, |view| {
        format!(
            "registered   {}\ncluster id   {}\nsigning key  {}\n",
            plain(&view.name),
            view.cluster_id,
            view.signing_key_fingerprint
        )
    })
}

async fn list(arguments: &ListArgs, context: &Context) -> Result<()> {
    let selector = arguments.selector.parse()?;
    let client = context.connect()?;
    let views = client.list_clusters(&selector, arguments.stale).await?;
    context.screen.show(&views, |views| cluster_rows(views))?;
    let stopped = views.iter().filter(|view| view.state() == "stopped");
    let mut stopped: Vec<String> = stopped.map(|view| view.name.clone()).collect();
    stopped.sort();
    if !stopped.is_empty() {
        context.screen.note(&format!(
            "stopped agents: {}. Run `strongroom status` for details",
            first_names(&stopped)
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_trimmed_and_validated() {
        let read = |texts: &[&str]| {
            let given = texts.iter().map(|text| label(text)).collect::<std::result::Result<_, _>>();
            labels(given.map_err(Error::usage)?)
        };
        let zone = BTreeMap::from([("zone".to_owned(), "x".to_owned())]);
        for text in ["zone=x", "zone = x", " zone=x "] {
            assert_eq!(read(&[text]).unwrap(), zone, "{text}");
        }
        assert_eq!(read(&["a=", "b=1=2"]).unwrap()["b"], "1=2");
        for (texts, expected) in [
            (&["env=a", "env=b"][..], "\"a\" and \"b\""),
            (&["env"], "KEY=VALUE"),
            (&[" =x"], "KEY=VALUE"),
        ] {
            let refused = read(texts).unwrap_err();
            assert!(refused.message().contains(expected), "{refused}");
        }
    }
}
