//! `strongroom fleet`: initializes and manages the fleet.

mod authority;
mod bundles;
mod confirm_time;
mod finish;
mod init;
mod recover;
mod renew;
mod test_notifications;

use clap::Subcommand;
use client::Result;

use crate::context::Context;

/// Commands for the fleet.
#[derive(Debug, Subcommand)]
pub enum FleetCommand {
    /// Initialize a fleet with its CA, first coordinator and first admin
    #[command(after_help = "Examples:
  # Initialize a fleet on the host of its first coordinator
  strongroom fleet init --name prod --recovery-pub recovery.pub --dir /var/lib/strongroom/coordinator --listen 10.0.0.1:7401

  # Recreate a lost fleet from a coordinator snapshot, prompting for the shares
  strongroom fleet init --from-snapshot prod.snapshot --shares --dir /var/lib/strongroom/coordinator --listen 10.0.0.1:7401")]
    Init(Box<init::InitArgs>),
    /// Rebuild lost coordinators from their bucket, or finish any recovery
    ///
    /// Recovers the backups, users, policies and grants, and logs you in as an admin. It needs the
    /// recovery key and read access to the bucket. The old coordinators can no longer delete from the
    /// bucket or accept backups. After an interruption, run the command again.
    ///
    /// With --finish, it takes the steps that remain after this or any other recovery, and ends by
    /// decrypting a new backup of each cluster with your own key. It asks before it enrolls an agent,
    /// approves a key, confirms the review of access, signs grants or resumes pruning. Without a
    /// terminal, it prints the commands for those steps, and exits with code 6.
    #[command(after_help = "Examples:
  # Recover into a Helm release whose pods are waiting
  strongroom fleet recover --namespace strongroom --shares

  # Also restore the agent keys of the rebuilt cluster in which the release runs
  strongroom fleet recover --namespace strongroom --cluster harbour --shares

  # Recover on the host of the first coordinator
  strongroom fleet recover --from s3://backups/prod --shares --dir /var/lib/strongroom/coordinator --listen 10.0.0.1:7401

  # Finish a recovery, and check that you can decrypt new backups
  strongroom fleet recover --finish

  # Copy a damaged bucket as it was before an attack, and recover from the copy
  strongroom fleet recover --namespace strongroom --from s3://backups/prod --bucket-at 2026-11-21T02:30Z --into s3://backups/prod-2 --old-fleet-is-off --shares")]
    Recover(Box<recover::RecoverArgs>),
    /// Show or change where backup data (bundles) is stored: on the coordinators' disks or in a
    /// bucket
    #[command(after_help = "Examples:
  # Move all bundles to the bucket
  strongroom fleet bundles --to bucket

  # Show the progress of the move
  strongroom fleet bundles status")]
    Bundles(bundles::BundlesArgs),
    /// Renew a coordinator's expired certificate offline
    ///
    /// Run this command on the coordinator's host. It does not need a running coordinator. With the
    /// recovery key, it also renews the coordinators' intermediate CA.
    #[command(after_help = "Examples:
  # Renew this coordinator's certificate
  strongroom fleet renew --config coordinator.toml

  # Also renew the intermediate CA, prompting for the shares
  strongroom fleet renew --config coordinator.toml --shares")]
    Renew(renew::RenewArgs),
    /// Show the fleet's CA, or rotate it without downtime
    #[command(subcommand)]
    Authority(authority::AuthorityCommand),
    /// Confirm that the coordinators' clocks are correct after a clock jump
    ///
    /// After a large clock jump, the coordinators stop pruning backups, and holds do not expire.
    /// Check their clocks, then run this command to accept the current time and resume pruning.
    /// If you confirmed a wrong time, correct the clocks and run it again.
    #[command(after_help = "Examples:
  # Accept the current time after you have checked the clocks
  strongroom fleet confirm-time")]
    ConfirmTime {
        /// Do not ask before log time moves
        #[arg(long, short)]
        yes: bool,
    },
    /// Send a test message to each notification receiver
    ///
    /// One coordinator sends the message to the receivers in its configuration, and requests the
    /// heartbeat URL. The command prints each result, and fails if any receiver does.
    #[command(after_help = "Examples:
  # Check the receivers after you have configured them
  strongroom fleet test-notifications")]
    TestNotifications,
}

impl FleetCommand {
    /// Returns whether the command runs until it is stopped.
    pub const fn is_server(&self) -> bool {
        match self {
            Self::Init(arguments) => arguments.run,
            _ => false,
        }
    }
}

pub(crate) async fn run(verb: FleetCommand, context: &Context) -> Result<()> {
    match verb {
        FleetCommand::Init(arguments) => init::run(*arguments, context).await,
        FleetCommand::Recover(arguments) => Box::pin(recover::run(*arguments, context)).await,
        FleetCommand::Bundles(arguments) => bundles::run(&arguments, context).await,
        FleetCommand::Renew(arguments) => renew::run(&arguments, context),
        FleetCommand::Authority(verb) => authority::run(verb, context).await,
        FleetCommand::ConfirmTime { yes } => confirm_time::run(yes, context).await,
        FleetCommand::TestNotifications => test_notifications::run(context).await,
    }
}
