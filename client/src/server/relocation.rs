//! Announces a stopped coordinator's new address to the other coordinators.

use std::path::Path;

use coordinator::config::Config;
use coordinator::maintenance::relocate::announce;
use proto::env::Env;
use serde::Serialize;

use crate::Result;

/// A coordinator and its new address.
#[derive(Debug, Serialize)]
pub struct RelocatedView {
    pub address: String,
    pub name: String,
    pub node_id: u64,
}

/// Announces `address` for the coordinator with the config file `config`. The file is not changed.
#[proto::boxed]
pub async fn announce_address(config: &Path, address: &str, env: &Env) -> Result<RelocatedView> {
    let config = Config::load(config)?;
    announce(&config, env, address).await?;
    Ok(RelocatedView {
        address: address.to_owned(),
        name: config.name,
        node_id: config.node_id.get(),
    })
}
