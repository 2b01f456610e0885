//! `strongroom key`: manages the fleet's recovery key. The key is generated away from the
//! coordinators, stored as shares, and needed only when a cluster or the whole fleet is lost. The
//! private key is never sent to a coordinator: `rotate`, `attest` and `status` exchange only public
//! information about it.

mod answer;
mod attest;
mod init;
mod recover;
mod rotate;
mod split;
mod status;
mod verify;

use clap::Subcommand;
use client::Result;

use crate::context::Context;

pub use answer::AnswerArgs;
pub use attest::AttestArgs;
pub use init::InitArgs;
pub use recover::RecoverArgs;
pub use rotate::RotateArgs;
pub use split::SplitArgs;
pub use status::StatusArgs;
pub use verify::VerifyArgs;

/// Commands for keys.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Generate a recovery key, split it into shares and write recovery.pub
    #[command(after_help = "Examples:
  # Print five shares, any three of which reconstruct the key
  strongroom key init

  # Encrypt each of three shares to the age or SSH public key of its holder
  strongroom key init --out recovery --share-count 3 --threshold 2 --recipient alice.pub --recipient bob.pub --recipient carol.pub

  # Write the shares to unencrypted files, which you then distribute
  strongroom key init --out recovery")]
    Init(InitArgs),
    /// Show the status of the recovery key and its shares
    ///
    /// Lists the clusters whose keys are still encrypted with a previous recovery key. To
    /// inspect a recovery.pub file offline instead, pass --recovery-pub.
    #[command(after_help = "Examples:
  # Show the status of the fleet's recovery key
  strongroom key status

  # Describe a public key file
  strongroom key status --recovery-pub recovery.pub")]
    Status(StatusArgs),
    /// Verify your share of the recovery key, and report to the coordinators that you still have
    /// it
    #[command(after_help = "Examples:
  # Verify a share file
  strongroom key attest share-1-of-5.txt --recovery-pub recovery.pub

  # Verify an encrypted share
  strongroom key attest share-1-of-5.age --recovery-pub recovery.pub --identity key.txt

  # Type the share at a prompt, without contacting the coordinators
  strongroom key attest --recovery-pub recovery.pub --offline")]
    Attest(AttestArgs),
    /// Send your share to a command that is waiting for shares on another machine
    ///
    /// That command prints the request when it is run with --shares. You need no login. The answer is
    /// encrypted to that command, so it can be sent in a chat.
    #[command(after_help = "Examples:
  # Answer a request, and type the code that the requester reads to you
  strongroom key answer --request age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p share-2-of-5.age")]
    Answer(AnswerArgs),
    /// Check that the recovery key or its shares can unlock a backup, without writing anything
    #[command(after_help = "Examples:
  # Test the shares against an exported backup
  strongroom key verify --file harbour.export --shares")]
    Verify(VerifyArgs),
    /// Extract cluster keys from exported backups, without the cluster or the coordinators
    #[command(after_help = "Examples:
  # Recover the cluster key and signing key, prompting for the shares
  strongroom key recover --from harbour.export --out keys --shares")]
    Recover(RecoverArgs),
    /// Replace the recovery key (requires the admin role)
    ///
    /// You need the current recovery key. This command generates a new recovery key, and each
    /// agent switches to it during its next backup. If a cluster no longer has an agent, use
    /// --finish-for.
    #[command(after_help = "Examples:
  # Generate a new recovery key, prompting for the current shares
  strongroom key rotate --out new-recovery --shares

  # Finish the rotation for a cluster without an agent, using the previous shares
  strongroom key rotate --finish-for harbour --shares")]
    Rotate(RotateArgs),
    /// Split a recovery key file into shares
    #[command(after_help = "Examples:
  # Write five shares, any three of which reconstruct the key
  strongroom key split --recovery-key recovery.key --out shares")]
    Split(SplitArgs),
}

pub(crate) async fn run(verb: KeyCommand, context: &Context) -> Result<()> {
    match verb {
        KeyCommand::Init(arguments) => init::run(&arguments, context),
        KeyCommand::Status(arguments) => status::run(&arguments, context).await,
        KeyCommand::Attest(arguments) => attest::run(&arguments, context).await,
        KeyCommand::Answer(arguments) => answer::run(&arguments, context),
        KeyCommand::Verify(arguments) => verify::run(&arguments, context).await,
        KeyCommand::Recover(arguments) => recover::run(&arguments, context).await,
        KeyCommand::Rotate(arguments) => rotate::run(&arguments, context).await,
        KeyCommand::Split(arguments) => split::run(&arguments, context),
    }
}
