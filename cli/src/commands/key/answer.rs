//! `strongroom key answer`: encrypts a holder's share to the one-time key of a command that is waiting
//! for shares on another machine.

use std::path::PathBuf;

use clap::Args;
use client::files::share_request::ShareRequest;
use client::keyring::recovery::ProvidedShare;
use client::{Error, Result};
use proto_types::Code;
use serde_json::json;

use crate::context::Context;
use crate::terminal::identity::IdentityArgs;
use crate::terminal::{prompt, share_entry};

const QUESTION: &str = "Your answer gives your full share to whoever created this request. With enough \
     shares, they can\ndecrypt every backup and take over the fleet. Continue only if you have called the \
     requester\nyourself, and recognize their voice. Never use a code that came in a message.\n\
     Code that the requester reads to you: ";

/// Arguments of `key answer`.
#[derive(Debug, Args)]
pub struct AnswerArgs {
    /// File that contains your share. If omitted, the share is read from a hidden prompt
    #[arg(value_name = "SHARE")]
    pub share: Option<PathBuf>,
    /// The request that the requester's command printed
    #[arg(long, value_name = "REQUEST")]
    pub request: ShareRequest,
    #[command(flatten)]
    identity: IdentityArgs,
}

pub(super) fn run(arguments: &AnswerArgs, context: &Context) -> Result<()> {
    let given = match &arguments.share {
        Some(path) => ProvidedShare::decrypt(path, context.session.identities())?,
        None => share_entry::read_one_share()?,
    };
    // A code in a flag or a pipe could be part of the command that an impostor sends.
    if !prompt::is_interactive() {
        return Err(Error::usage("cannot ask for the code: standard input is not a terminal")
            .with_remedy(
                "run the command in a terminal, and type the code that the requester reads to you",
            ));
    }
    let ask = |question: &str| arguments.request.answer(&given.share, &prompt::visible(question)?);
    let answer = match ask(QUESTION) {
        Err(error) if error.code() == Code::WrongKey => {
            ask("That is not this request's code. Check for a typo, and enter it once more: ")?
        }
        answer => answer?,
    };
    context.screen.note(
        "send this line to the requester over any channel; only their running command can read it",
    );
    context.screen.show(&json!({"answer": answer}), |_| format!("{answer}\n"))
}
