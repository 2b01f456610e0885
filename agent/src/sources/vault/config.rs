//! A Vault as a source in `agent.toml`.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use serde::Deserialize;
use tokio::runtime::Handle;
use toml::de::Error;

use super::binding::{BindingName, Unsealer};
use super::{cluster, finding_kinds, source, troubles};
use crate::archives::{Addresses, ITEMS, Patience, TlsFiles};
use crate::kubernetes::{Api, Connection, SecretPlace, connection_of};
use crate::sources::{Kind, Opening, Said, Settings, Source, SourceConfig, SourceError, Table};

/// A Vault, or OpenBao.
pub(crate) const KIND: Kind = Kind {
    name: "vault",
    read,
    troubles: &troubles::ALL,
    items: Some(ITEMS),
    telling: Some(&super::told::TELLING),
    parts: None,
    identity: None,
    loss: super::records::LOSS_RULES,
    findings: finding_kinds::ALL,
};

/// A Vault as a source. What is set here wins over what its AppBinding says.
#[derive(Debug, Clone)]
pub struct VaultConfig {
    /// KubeVault's, or one made by hand.
    pub app_binding: Option<BindingName>,
    /// The cluster that has it.
    connection: Option<Connection>,
    pub(super) addresses: Vec<String>,
    pub(super) tls: TlsFiles,
    pub(super) token_file: Option<PathBuf>,
    pub(super) keys_file: Option<PathBuf>,
    pub(super) patience: Patience,
    /// Where its unsealer kept the keys when that was last asked, if it was.
    unsealer: Arc<Mutex<Option<Unsealer>>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    app_binding: Option<String>,
    kubeconfig: Option<PathBuf>,
    context: Option<String>,
    address: Option<Addresses>,
    ca: Option<PathBuf>,
    server_name: Option<String>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    token_file: Option<PathBuf>,
    keys_file: Option<PathBuf>,
    wait_seconds: Option<u64>,
    stall_seconds: Option<u64>,
}

fn read(table: &mut Table<'_>) -> Result<Arc<dyn Settings>, Error> {
    let keys: Keys = table.keys()?;
    let addresses = Addresses::checked(keys.address, table);
    if keys.app_binding.is_none() {
        if addresses.is_empty() {
            table.problem(
                "address",
                "set the Vault address, or set app_binding = \"NAMESPACE/NAME\"",
            );
        } else if keys.token_file.is_none() {
            table.problem(
                "token_file",
                "set this to a file that contains a token with permission to take snapshots",
            );
        }
        if keys.kubeconfig.is_some() {
            table.problem("kubeconfig", "requires `app_binding`");
        }
    }
    if keys.context.is_some() && keys.kubeconfig.is_none() {
        table.problem("context", "requires `kubeconfig`");
    }
    let app_binding = keys.app_binding.map(|text| text.parse()).transpose();
    let app_binding = app_binding.unwrap_or_else(|problem: String| {
        table.problem("app_binding", problem);
        None
    });
    let [kubeconfig, token_file, keys_file] =
        [keys.kubeconfig, keys.token_file, keys.keys_file].map(|path| Some(table.base.join(path?)));
    let Keys { ca, certificate, key, server_name, context, .. } = keys;
    Ok(Arc::new(VaultConfig {
        app_binding,
        connection: kubeconfig.is_some().then_some(Connection { kubeconfig, context }),
        addresses,
        tls: TlsFiles { ca, certificate, key, server_name }.checked(table),
        token_file,
        keys_file,
        patience: Patience::checked(keys.wait_seconds, keys.stall_seconds, table),
        unsealer: Arc::default(),
    }))
}

impl VaultConfig {
    /// The cluster of its AppBinding: the one that it names, or that of the agent's only Kubernetes source, or the
    /// one that the agent runs in.
    #[must_use]
    pub fn connection(&self, sources: &[SourceConfig]) -> Connection {
        connection_of(self.connection.as_ref(), sources)
    }
}

impl Settings for VaultConfig {
    fn say(&self, said: &mut Said) {
        let Self { app_binding, connection, addresses, tls, token_file, keys_file, .. } = self;
        said.is("app_binding", app_binding.as_ref().map(ToString::to_string).unwrap_or_default());
        let Connection { kubeconfig, context } = connection.clone().unwrap_or_default();
        said.is("context", context.unwrap_or_default());
        addresses.iter().for_each(|address| said.is("address", address));
        tls.say(said);
        for (key, path) in
            [("kubeconfig", &kubeconfig), ("token_file", token_file), ("keys_file", keys_file)]
        {
            said.is(key, path.as_deref().unwrap_or("".as_ref()));
        }
    }

    fn is_costly(&self) -> bool {
        true
    }

    fn open(&self, name: &str, opening: &Opening<'_>) -> Result<Arc<dyn Source>, SourceError> {
        opening.run(name, source::take(name, self, opening))
    }

    fn key_secret(&self, opening: &Opening<'_>) -> Option<SecretPlace> {
        let (name, connection) = (self.app_binding.as_ref()?, self.connection(opening.sources));
        let mut known = self.unsealer.lock().unwrap_or_else(PoisonError::into_inner);
        if known.is_none() || !opening.is_partial {
            let asking =
                async { cluster::binding(&Api::connect_agent(&connection).await?, name).await };
            // The source itself says why it cannot be asked.
            let asked = Handle::current().block_on(asking).map(|binding| binding.unsealer);
            *known = Some(asked.ok().or(known.take()).unwrap_or(Unsealer::None));
        }
        let Some(Unsealer::Secret(secret)) = known.clone() else { return None };
        Some(SecretPlace { connection, namespace: name.namespace.clone(), name: secret })
    }
}
