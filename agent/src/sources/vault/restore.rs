//! A Vault as a target. Secrets that are chosen go back by its API (`secrets`); with nothing chosen, its whole state
//! is replaced, or given to nodes that have none (`state`).

mod decide;
mod kv;
mod nodes;
mod preflight;
mod private;
mod reach;
mod secrets;
mod state;
mod verdict;

use std::path::PathBuf;

use agent_archive::vault::Keys;
use bundle::Item;
use proto_types::Code;
use zeroize::Zeroizing;

use super::{BindingName, KIND};
use crate::archives::{self, Origin, Share, TlsFiles, refusal};
use crate::kubernetes::Connection;
use crate::opened::OpenedPoint;
use crate::restore::{Fit, Part, Policy, Request, Step, Target};

/// A Vault. What is not said here is as the point has it.
#[derive(Default)]
pub struct Vault {
    /// Of one node, or of each.
    pub addresses: Vec<String>,
    /// Its AppBinding, whose unsealer gets the keys of a whole state.
    pub app_binding: Option<BindingName>,
    /// The cluster that has that.
    pub connection: Connection,
    /// How it is known.
    pub tls: TlsFiles,
    /// None: the root token from beside the unseal keys.
    pub token: Option<Zeroizing<String>>,
    /// Unseal keys beside those of the point.
    pub keys: Keys,
    /// A new file for the unseal keys of a whole state.
    pub keys_to: Option<PathBuf>,
    /// Of each chosen secret; none: its newest.
    pub version: Option<u64>,
    /// Whether it may be another Vault than the point's.
    pub may_be_another: bool,
}

fn is_home(origin: &Origin) -> bool {
    !origin.vault.is_empty()
}

impl Target for Vault {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn knows(&self, policy: Policy) -> bool {
        policy != Policy::Recreate
    }

    fn fit(&self, item: &Item) -> Fit {
        archives::fit(item, is_home)
    }

    fn plan<'a>(
        &'a self,
        point: &'a OpenedPoint,
        request: Request,
    ) -> Step<'a, Box<dyn Part + 'a>> {
        Box::pin(async move {
            let share = Share::of(point, request, is_home)?;
            let kept = share.file(secrets::FILE).await?;
            let is_whole = share.is_whole() && kept.is_none();
            let unfit = match is_whole {
                true => self.version.map(|_| "--secret-version applies to individual secrets, but none are selected"),
                false => self.keys_to.as_ref().map(|_| "--keys-to does not apply, because restoring individual secrets does not change \
                 the unseal keys"),
            };
            if let Some(words) = unfit {
                let remedy =
                    "use --secret-version only with --include, and --keys-to only without it";
                return Err(refusal(Code::InvalidArgument, words, remedy));
            }
            Ok(match is_whole {
                true => Box::new(state::plan(self, share).await?) as Box<dyn Part>,
                false => Box::new(secrets::plan(self, share, kept).await?),
            })
        })
    }
}
