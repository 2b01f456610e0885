//! A NeuVector as a target. Keys that are chosen go back by a reduced import (`part`) or as objects of its REST API
//! (`by_rest`); with nothing chosen, all of its configuration is replaced (`whole`).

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

/// A NeuVector. What is not said here is as the point has it.
pub struct NeuVector {
    /// Its cluster.
    pub connection: Connection,
    /// The name, in the kubeconfig, of the other cluster that the point may be restored into.
    pub into_cluster: Option<String>,
    /// Its namespace.
    pub namespace: Option<String>,
    /// Of its controllers.
    pub addresses: Vec<String>,
    /// How they are known.
    pub tls: TlsFiles,
    /// One that they know now, beside the point's.
    pub key: Option<ApiKey>,
    /// A user that they know now, with the password.
    pub login: Option<(String, Zeroizing<String>)>,
    /// Whether a part goes back as objects of the REST API, which logs nobody out.
    pub keeps_sessions: bool,
    /// Whether custom resources that were made after the point are left out, where the cluster has lost them.
    pub leaves_newer: bool,
    /// How long controllers are waited for.
    pub wait: Duration,
    /// From how long on an export is taken again.
    pub slow: Duration,
    /// Who restores.
    pub restorer: Restorer,
}

/// Who restores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restorer {
    /// A person, who decides what gives way.
    Person,
    /// The agent by itself, over nothing but what is empty.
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
