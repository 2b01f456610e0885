//! The Consul restore target. Selected keys are written through the KV API. Without a selection,
//! the snapshot replaces Consul's whole state.

mod identity;
mod keys;
mod safety_checks;
mod snapshot_restore;

use backup::opened::OpenedBackup;
use backup::restore::{
    ConflictPolicy, RestoreError, RestoreOptions, RestoreStep, RestoreTarget, TargetFit,
    TargetRestore,
};
use bundle::Item;
use proto_types::Code;
use source_http::{
    BackedUpSource, KEYS, ServerClient, ServerEndpoint, SnapshotOrigin, TlsFiles, Token, blocking,
    refusal, unusable_snapshot,
};
use source_kubernetes::KubeConnection;
use vault_format::consul::ConsulCatalog;
use zeroize::Zeroizing;

pub use self::safety_checks::ConsulOverrides;
use super::keys::ConsulKeyFile;
use super::{KIND, snapshot};
use crate::PortForwarding;

/// A Consul restore target. Unset options default to the values recorded in the backup.
#[derive(Clone, Default)]
pub struct ConsulTarget {
    /// Address of a Consul server or agent.
    pub address: Option<String>,
    /// TLS settings for the connection.
    pub tls: TlsFiles,
    /// ACL token. If `None`, the cluster that was backed up gets a token from the backup.
    pub token: Option<Zeroizing<String>>,
    /// The checks to skip.
    pub overrides: ConsulOverrides,
    /// Connection to the cluster that has Consul's Service.
    pub connection: KubeConnection,
    /// The cluster in which ports may be forwarded.
    pub forwarding: PortForwarding,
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
    /// Whether the cluster has the ACL system that issued those tokens, so that it may receive them.
    has_backed_up_acls: bool,
    overrides: ConsulOverrides,
}

impl ConsulTarget {
    async fn reach(&self, source: &BackedUpSource<'_>) -> Result<ServerClient, RestoreError> {
        let known = &source.origin.consul;
        let endpoints = match &self.address {
            None if source.backup.info().is_server_file() && !source.backup.is_safety_file() => {
                let message = "the file does not record Consul's address";
                let remedy = "pass --consul-address, or set CONSUL_HTTP_ADDR";
                return Err(refusal(Code::InvalidArgument, message, remedy));
            }
            None => known.clone(),
            Some(address) => {
                let named = ServerEndpoint::default().at(address);
                let is_it = |endpoint: &&ServerEndpoint| endpoint.url().ok() == named.url().ok();
                vec![known.iter().find(is_it).cloned().unwrap_or(named)]
            }
        };
        let endpoints: Result<Vec<_>, _> =
            endpoints.into_iter().map(|of| self.tls.apply_to(of)).collect();
        let mut endpoints = endpoints?;
        self.forwarding.apply(&mut endpoints, known, source.backup, &self.connection).await?;
        if let ([named], Some(_), None) = (&mut endpoints[..], &self.address, &self.tls.ca) {
            *named = named.clone().with_recorded_trust(known).await;
        }
        Ok(snapshot::connect(&endpoints).await?)
    }

    /// Chooses the token. `catalog` is that of the backup's snapshot, if it has one.
    async fn log_in(
        &self,
        server: ServerClient,
        source: &BackedUpSource<'_>,
        catalog: Option<&ConsulCatalog>,
    ) -> Result<ConsulConnection, RestoreError> {
        let file = source
            .file(KEYS)
            .await?
            .and_then(|bytes| serde_json::from_slice::<ConsulKeyFile>(&bytes).ok());
        let bootstrap = file.and_then(|file| file.acl_bootstrap_token.clone().map(Token::new));
        let backup_tokens: Vec<Token> =
            bootstrap.into_iter().chain(source.token().await?).collect();
        let mut token = self.token.clone();
        let backed_up = catalog
            .and_then(|catalog| catalog.acl_created)
            .or(source.origin.acl_created.map(i128::from));
        let has_backed_up_acls =
            backed_up.is_some() && snapshot::acl_created(&server).await.ok() == Some(backed_up);
        // A safety file has the tokens that its restore used with the server at its address.
        let is_undo = source.backup.is_safety_file()
            && source.origin.consul.iter().any(|it| it.address == server.address());
        // That restore may have deleted the user's token.
        let may_send = is_undo || self.token.is_none() && has_backed_up_acls;
        for candidate in self.token.iter().chain(&backup_tokens).filter(|_| may_send) {
            if server.get("acl/token/self", Some(candidate)).await?.status.is_success() {
                token = Some(candidate.clone());
                break;
            }
        }
        Ok(ConsulConnection {
            server,
            token,
            backup_tokens,
            has_backed_up_acls,
            overrides: self.overrides,
        })
    }
}

fn forbidden(what: &str) -> RestoreError {
    let remedy = "set CONSUL_HTTP_TOKEN or pass --consul-token-file, because backed-up tokens are sent \
     only to the cluster that issued them. On a new cluster, create the first \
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

    fn kube_connection(&self) -> Option<&KubeConnection> {
        Some(&self.connection)
    }

    fn plan<'a>(
        &'a self,
        backup: &'a OpenedBackup,
        request: RestoreOptions,
    ) -> RestoreStep<'a, Box<dyn TargetRestore + 'a>> {
        Box::pin(async move {
            let source = BackedUpSource::of(backup, request, is_consul_origin)?;
            let server = self.reach(&source).await?;
            if let Some(kept) = source.file(keys::KV_FILE).await? {
                let consul = self.log_in(server, &source, None).await?;
                return Ok(Box::new(keys::plan_saved(source, consul, &kept).await?)
                    as Box<dyn TargetRestore>);
            }
            let snapshot = source.snapshot().await?;
            let read = snapshot.clone();
            let catalog =
                blocking(move || read.consul_catalog()).await.map_err(unusable_snapshot)?;
            let consul = self.log_in(server, &source, Some(&catalog)).await?;
            Ok(match source.is_whole() {
                true => Box::new(snapshot_restore::plan(source, consul, snapshot).await?)
                    as Box<dyn TargetRestore>,
                false => Box::new(keys::plan(source, consul, snapshot, &catalog).await?),
            })
        })
    }
}
