//! The Consul restore target. Selected keys are written through the KV API. Without a selection,
//! the snapshot replaces Consul's whole state.

mod keys;
mod state;

use bundle::Item;
use proto_types::Code;
use zeroize::Zeroizing;

use super::keys::KeyFile;
use super::{KIND, take};
use crate::archives::{self, Endpoint, KEYS, Origin, Server, Share, TlsFiles, Token, refusal};
use crate::opened::OpenedPoint;
use crate::restore::{Fit, Part, Policy, Request, RestoreError, Step, Target};

/// A Consul restore target. Unset options default to the values recorded in the backup.
#[derive(Default)]
pub struct Consul {
    /// Address of a Consul server or agent.
    pub address: Option<String>,
    /// TLS settings for the connection.
    pub tls: TlsFiles,
    /// ACL token. If `None`, a token from the backup is used.
    pub token: Option<Zeroizing<String>>,
}

fn is_home(origin: &Origin) -> bool {
    !origin.consul.is_empty()
}

/// A connection to a reachable Consul server.
struct Reached {
    server: Server,
    /// `None` if no token is required or available.
    token: Option<Token>,
    /// The tokens stored in the backup.
    past: Vec<Token>,
}

impl Consul {
    async fn reach(&self, share: &Share<'_>) -> Result<Reached, RestoreError> {
        let known = &share.origin.consul;
        let endpoints = match &self.address {
            None => known.clone(),
            Some(address) => {
                let named = Endpoint::default().at(address);
                let is_it = |endpoint: &&Endpoint| endpoint.url().ok() == named.url().ok();
                vec![known.iter().find(is_it).cloned().unwrap_or(named)]
            }
        };
        let endpoints: Result<Vec<_>, _> =
            endpoints.into_iter().map(|of| self.tls.over(of)).collect();
        let server = take::reach(&endpoints?).await?;
        let file = share
            .file(KEYS)
            .await?
            .and_then(|bytes| serde_json::from_slice::<KeyFile>(&bytes).ok());
        let bootstrap = file.and_then(|file| file.acl_bootstrap_token.clone().map(Token::new));
        let past: Vec<Token> = bootstrap.into_iter().chain(share.token().await?).collect();
        let mut token = self.token.clone();
        for candidate in past.iter().filter(|_| self.token.is_none()) {
            if server.get("acl/token/self", Some(candidate)).await?.status.is_success() {
                token = Some(candidate.clone());
                break;
            }
        }
        Ok(Reached { server, token, past })
    }
}

fn forbidden(what: &str) -> RestoreError {
    let remedy = "set CONSUL_HTTP_TOKEN or pass --consul-token-file. On a new cluster, create the first \
     token with `consul acl bootstrap`";
    refusal(
        Code::PermissionDenied,
        format!("no available Consul token has permission to {what}; nothing was changed"),
        remedy,
    )
}

impl Target for Consul {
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
            let (kept, reached) = (share.file(keys::FILE).await?, self.reach(&share).await?);
            Ok(match share.is_whole() && kept.is_none() {
                true => Box::new(state::plan(share, reached).await?) as Box<dyn Part>,
                false => Box::new(keys::plan(share, reached, kept).await?),
            })
        })
    }
}
