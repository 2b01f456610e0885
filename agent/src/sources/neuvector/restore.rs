//! NeuVector restore target. A partial restore writes the selected keys with a reduced import or
//! through the REST API. Without a selection, a full restore replaces the entire configuration.

mod by_rest;
mod lines;
mod part;
mod past;
mod reach;
mod resources;
mod start;
mod whole;

use std::time::Duration;

use agent_neuvector::ApiKey;
use bundle::Item;
use proto_types::Code;
use zeroize::Zeroizing;

use super::items::Installation;
use super::{KIND, take};
use crate::archives::{TlsFiles, refusal};
use crate::kubernetes::Connection;
use crate::kubernetes::controllers::own::Try;
use crate::opened::OpenedPoint;
use crate::restore::{Fit, Part, Policy, Request, Step, Target};
use past::Past;
use reach::Reach;

/// Options for restoring into NeuVector. Unset options default to the values in the backup.
pub struct NeuVector {
    /// Connection to the target cluster.
    pub connection: Connection,
    /// Kubeconfig name of a different cluster into which the backup may be restored.
    pub into_cluster: Option<String>,
    /// NeuVector's namespace.
    pub namespace: Option<String>,
    /// Controller addresses.
    pub addresses: Vec<String>,
    /// TLS settings for verifying the controllers.
    pub tls: TlsFiles,
    /// A currently valid API key, used in addition to those in the backup.
    pub key: Option<ApiKey>,
    /// A currently valid user name and password.
    pub login: Option<(String, Zeroizing<String>)>,
    /// Whether a partial restore uses the REST API, which keeps users logged in.
    pub keeps_sessions: bool,
    /// Whether to skip lost custom resources that were created after the backup.
    pub leaves_newer: bool,
    /// How long to wait for the controllers.
    pub wait: Duration,
    /// An export that takes at least this long is retried.
    pub slow: Duration,
    /// Initiator of the restore.
    pub restorer: Restorer,
}

/// Initiator of a NeuVector restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restorer {
    /// A user, who decides what may be overwritten.
    Person,
    /// The agent's automatic restore, which writes only to empty controllers.
    Agent(Try),
}

impl Default for NeuVector {
    fn default() -> Self {
        Self {
            connection: Connection::default(),
            into_cluster: None,
            namespace: None,
            addresses: Vec::new(),
            tls: TlsFiles::default(),
            key: None,
            login: None,
            keeps_sessions: false,
            leaves_newer: false,
            wait: Duration::from_secs(300),
            slow: take::LOCK_WAIT,
            restorer: Restorer::Person,
        }
    }
}

impl Target for NeuVector {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn knows(&self, policy: Policy) -> bool {
        policy != Policy::Recreate
    }

    fn fit(&self, item: &Item) -> Fit {
        Installation::of(item).map_or(Fit::Never, |_| Fit::Home)
    }

    fn plan<'a>(
        &'a self,
        point: &'a OpenedPoint,
        request: Request,
    ) -> Step<'a, Box<dyn Part + 'a>> {
        Box::pin(async move {
            let is_whole = request.choice.is_whole();
            let useless = [
                (
                    is_whole && self.keeps_sessions,
                    "--keep-sessions applies only to a partial restore: a full import logs out \
                     all users",
                ),
                (
                    !is_whole && self.leaves_newer,
                    "--without-newer-resources applies only to a full restore: a partial \
                     restore does not change custom resources",
                ),
            ];
            if let Some((_, words)) = useless.into_iter().find(|(is, _)| *is) {
                return Err(refusal(
                    Code::InvalidArgument,
                    words,
                    "pass --include for a partial restore, or omit it for a full restore",
                ));
            }
            let past = Past::read(point, request).await?;
            if !is_whole {
                past.require_a_key()?;
            }
            let reach = Reach::new(self, &past).await?;
            Ok(match is_whole {
                true => Box::new(whole::plan(past, reach).await?) as Box<dyn Part>,
                false => Box::new(part::plan(past, reach).await?),
            })
        })
    }
}
