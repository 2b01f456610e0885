//! Completion of cluster names and backup IDs. Queries all coordinators concurrently, without
//! retries, and uses the first response. It writes nothing, and returns no candidates on a timeout.

use std::path::PathBuf;
use std::time::Duration;

use clap_complete::engine::CompletionCandidate;
use client::connection::port_forward;
use client::fleet::lookup;
use client::{Config, datetime};
use futures::FutureExt;
use futures::future::select_ok;
use proto::ApiError;
use proto::env::Env;
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto_types::{BackupId, LogTime};

/// Timeout for loading Kubernetes credentials, and then for a lookup through a port forward.
const FORWARDED_TIMEOUT: Duration = Duration::from_secs(2);

/// Completes names from the fleet that an operator directory is configured for.
#[derive(Clone)]
pub(super) struct FleetCompleter {
    pub(super) directory: PathBuf,
}

impl FleetCompleter {
    /// Returns the cluster names that start with `typed`.
    pub(super) fn clusters(&self, typed: &str) -> Vec<CompletionCandidate> {
        self.query_candidates(typed, async |client| {
            let clusters = lookup::clusters(client).await?.into_iter();
            Ok(clusters.map(|cluster| CompletionCandidate::new(cluster.name)).collect())
        })
    }

    /// Returns the backup IDs that start with `typed`, newest first. If several clusters match,
    /// returns the latest backup of each. With `--cluster`, only that cluster is used and a
    /// sequence number is enough.
    pub(super) fn backups(&self, typed: &str, cluster: Option<&str>) -> Vec<CompletionCandidate> {
        let is_number = cluster.is_some() && typed.parse::<u64>().is_ok();
        let whole = typed.split_once('@').map(|(name, _)| name).or(cluster);
        self.query_candidates(typed, async |client| {
            let mut clusters = lookup::clusters(client).await?;
            clusters.retain(|it| {
                it.head_sequence > 0
                    && whole.map_or(it.name.starts_with(typed), |whole| it.name == whole)
            });
            let [only] = &clusters[..] else {
                let newest =
                    clusters.iter().map(|it| BackupId::new(&it.name, it.head_sequence).to_string());
                return Ok(newest.map(CompletionCandidate::new).collect());
            };
            let before = if is_number { String::new() } else { format!("{}@", only.name) };
            let now = datetime::local_now(std::env::var("TZ").ok().as_deref());
            let backups = lookup::backups(client, &only.name).await?.into_iter().map(|backup| {
                let time =
                    datetime::local(LogTime::from_millis(backup.committed_ms), now.time_zone());
                CompletionCandidate::new(format!("{before}{}", backup.sequence))
                    .help(Some(time.into()))
            });
            Ok(backups.collect())
        })
    }

    fn query_candidates(
        &self,
        typed: &str,
        question: impl AsyncFn(&FleetClient) -> Result<Vec<CompletionCandidate>, ApiError>,
    ) -> Vec<CompletionCandidate> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        // Names never start with a hyphen.
        let (Ok(runtime), false) = (runtime, typed.starts_with('-')) else { return Vec::new() };
        proto::tls::install_crypto_provider();
        let answer = runtime.block_on(async {
            let config = Config::load(&self.directory).ok()?;
            let (tls, cluster) = (config.tls.load().ok()?, config.port_forward);
            let timeout =
                if cluster.is_some() { FORWARDED_TIMEOUT } else { lookup::LOOKUP_TIMEOUT };
            let load = move || port_forward::apply(cluster.as_ref(), &Env::system(), false);
            let env = tokio::time::timeout(timeout, tokio::task::spawn_blocking(load));
            let env = env.await.ok()?.ok()?;
            let once = RetryPolicy { total_timeout: Duration::ZERO, ..RetryPolicy::default() };
            let given = config.coordinators;
            let all =
                FleetClient::with_address_cache(env.clone(), given.clone(), &tls, once, config.met);
            let client = |address| FleetClient::new(env.clone(), vec![address], &tls, once);
            let clients = given.into_iter().chain(all.ok()?.discovered_addresses()).map(client);
            let clients: Vec<_> = clients.collect::<Result<_, _>>().ok()?;
            let first = select_ok(clients.iter().map(|client| question(client).boxed_local()));
            let (answer, _) = tokio::time::timeout(timeout, first).await.ok()?.ok()?;
            Some(answer)
        });
        // Do not wait for pending DNS lookups.
        runtime.shutdown_background();
        let mut found = answer.unwrap_or_default();
        found.retain(|found| found.get_value().to_string_lossy().starts_with(typed));
        found
    }
}
