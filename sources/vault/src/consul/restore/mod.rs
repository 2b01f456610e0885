//! The Consul restore target. Selected keys are written through the KV API. Without a selection,
//! the snapshot replaces Consul's whole state.

mod keys;
mod safety_checks;
mod snapshot_restore;

use bundle::Item;
use point::opened::OpenedPoint;
use point::restore::{
    ConflictPolicy, RestoreError, RestoreOptions, RestoreStep, RestoreTarget, TargetFit,
    TargetRestore,
};
use proto_types::Code;
use source_http::{
    BackedUpSource, KEYS, ServerClient, ServerEndpoint, SnapshotOrigin, TlsFiles, Token, refusal,
};
use zeroize::Zeroizing;

pub use self::safety_checks::ConsulOverrides;
use super::keys::ConsulKeyFile;
use super::{KIND, snapshot};

/// A Consul restore target. Unset options default to the values recorded in the backup.
#[derive(Default)]
pub struct ConsulTarget {
    /// Address of a Consul server or agent.
    pub address: Option<String>,
    /// TLS settings for the connection.
    pub tls: TlsFiles,
    /// ACL token. If `None`, a token from the backup is used.
    pub token: Option<Zeroizing<String>>,
    /// The checks to skip.
    pub overrides: ConsulOverrides,
}

fn is_consul_origin(origin: &SnapshotOrigin) -> bool {
    !origin.consul.is_empty()
}

/// A connection to a reachable Consul server.
struct ConsulConnection {
    server: ServerClient,
    /// `None` if no token is required or available.
    token: Option<Token>,
    /// The tokens stored in the backup.
    backup_tokens: Vec<Token>,
    overrides: ConsulOverrides,
}

impl ConsulTarget {
    async fn connect(&self, source: &BackedUpSource<'_>) -> Result<ConsulConnection, RestoreError> {
        let known = &source.origin.consul;
        let endpoints = match &self.address {
            None => known.clone(),
            Some(address) => {
                let named = ServerEndpoint::default().at(address);
                let is_it = |endpoint: &&ServerEndpoint| endpoint.url().ok() == named.url().ok();
                vec![known.iter().find(is_it).cloned().unwrap_or(named)]
            }
        };
        let endpoints: Result<Vec<_>, _> =
            endpoints.into_iter().map(|of| self.tls.apply_to(of)).collect();
        let server = snapshot::connect(&endpoints?).await?;
        let file = source
            .file(KEYS)
            .await?
            .and_then(|bytes| serde_json::from_slice::<ConsulKeyFile>(&bytes).ok());
        let bootstrap = file.and_then(|file| file.acl_bootstrap_token.clone().map(Token::new));
        let backup_tokens: Vec<Token> =
            bootstrap.into_iter().chain(source.token().await?).collect();
        let mut token = self.token.clone();
        for candidate in backup_tokens.iter().filter(|_| self.token.is_none()) {
            if server.get("acl/token/self", Some(candidate)).await?.status.is_success() {
                token = Some(candidate.clone());
                break;
            }
        }
        Ok(ConsulConnection { server, token, backup_tokens, overrides: self.overrides })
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
    .unchanged()
}

impl RestoreTarget for ConsulTarget {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn supports_policy(&self, policy: ConflictPolicy) -> bool {
        policy != ConflictPolicy::Recreate
    }

    fn fit(&self, item: &Item) -> TargetFit {
        source_http::fit(item, is_consul_origin)
    }

    fn plan<'a>(
        &'a self,
        point: &'a OpenedPoint,
        request: RestoreOptions,
    ) -> RestoreStep<'a, Box<dyn TargetRestore + 'a>> {
        Box::pin(async move {
            let source = BackedUpSource::of(point, request, is_consul_origin)?;
            let (kept, connection) =
                (source.file(keys::KV_FILE).await?, self.connect(&source).await?);
            Ok(match source.is_whole() && kept.is_none() {
                true => Box::new(snapshot_restore::plan(source, connection).await?)
                    as Box<dyn TargetRestore>,
                false => Box::new(keys::plan(source, connection, kept).await?),
            })
        })
    }
}
