//! The `--recipient` flag of the commands that create or encrypt a personal key.

use clap::Args;
use client::Result;
use client::files::recipients::Holder;

use crate::context::Context;

// The flag that encrypts the user's personal key.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct PersonalRecipientArgs {
    /// Encrypt your personal key to this age recipient or SSH public key, or to those in this
    /// file. The key is created if necessary
    #[arg(long, value_name = "RECIPIENT")]
    recipient: Option<String>,
}

impl PersonalRecipientArgs {
    pub(crate) fn parse(&self, context: &Context) -> Result<Option<Holder>> {
        let identities = context.session.identities();
        self.recipient.as_deref().map(|value| Holder::parse(value, identities)).transpose()
    }
}
