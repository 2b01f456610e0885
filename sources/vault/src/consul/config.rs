//! Configuration of the Consul source in `agent.toml`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backup::source::{
    SettingsFingerprint, Source, SourceError, SourceKind, SourceOpenContext, SourceSettings,
    SourceTable,
};
use futures::TryFutureExt;
use serde::Deserialize;
use source_http::{Addresses, ITEMS, SnapshotRetryPolicy, TlsFiles};
use toml::de::Error;

use super::{finding_kinds, source};

/// The registry entry for Consul sources. One source covers one datacenter.
pub const KIND: SourceKind = SourceKind {
    name: "consul",
    read,
    source_issues: &[
        source::NO_GOSSIP_KEY,
        source::OMITS_AUTH_METHODS,
        super::auth_methods::UNREADABLE,
    ],
    items: Some(ITEMS),
    document_renderer: Some(&super::document::RENDERER),
    diff_renderer: None,
    identity: None,
    loss: super::keys::LOSS_RULES,
    findings: finding_kinds::ALL,
    validator: Some(|input| Box::pin(super::validation::validate(input))),
};

/// Settings of a Consul source.
#[derive(Debug, Clone)]
pub struct ConsulConfig {
    pub(super) addresses: Vec<String>,
    pub(super) tls: TlsFiles,
    pub(super) token_file: Option<PathBuf>,
    pub(super) wait_limit: SnapshotRetryPolicy,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawConsulConfig {
    address: Option<Addresses>,
    ca: Option<PathBuf>,
    server_name: Option<String>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    token_file: Option<PathBuf>,
    wait_seconds: Option<u64>,
    stall_seconds: Option<u64>,
}

fn read(table: &mut SourceTable<'_>) -> Result<Arc<dyn SourceSettings>, Error> {
    let RawConsulConfig {
        address,
        ca,
        server_name,
        certificate,
        key,
        token_file,
        wait_seconds,
        stall_seconds,
    } = table.deserialize()?;
    let addresses = Addresses::checked(address, table);
    if addresses.is_empty() {
        table.problem(
            "address",
            "set the address of a Consul server or agent, such as \"https://HOST:8501\"",
        );
    }
    Ok(Arc::new(ConsulConfig {
        addresses,
        tls: TlsFiles { ca, certificate, key, server_name }.checked(table),
        token_file: token_file.map(|path| table.base.join(path)),
        wait_limit: SnapshotRetryPolicy::checked(wait_seconds, stall_seconds, table),
    }))
}

impl SourceSettings for ConsulConfig {
    fn fingerprint(&self, settings_hash: &mut SettingsFingerprint) {
        let Self { addresses, tls, token_file, wait_limit: _ } = self;
        addresses.iter().for_each(|address| settings_hash.add("address", address));
        tls.record_settings(settings_hash);
        settings_hash.add("token_file", token_file.as_deref().unwrap_or("".as_ref()));
    }

    fn is_costly(&self) -> bool {
        true
    }

    fn auto_interval(&self) -> Option<Duration> {
        Some(Duration::from_secs(5 * 60))
    }

    fn open(
        &self,
        name: &str,
        opening: &SourceOpenContext<'_>,
    ) -> Result<Arc<dyn Source>, SourceError> {
        opening.run(name, source::take(name, self, opening).map_err(|miss| miss.of_source(name)))
    }
}
