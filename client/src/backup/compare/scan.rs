//! Reads the backups of many clusters concurrently, and reports the clusters that were not read
//! fully.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Mutex, PoisonError};

use coordinator_core::finding_kinds::BUCKET_UNREACHABLE;
use futures::{StreamExt, stream};
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto_types::{Code, LogTime, count};

use crate::backup::store::reader::ClusterBackups;
use crate::backup::{BackupKey, Repository};
use crate::name_list::first_names;
use crate::selector::{Selector, unknown_cluster};
use crate::{Error, Result};

/// Number of clusters read concurrently. With this many, each issues up to eight requests, and a
/// coordinator accepts 128 from one user.
const CLUSTERS_AT_ONCE: usize = 12;
/// The interval at which a scan that is still running looks for an outage.
const SLOW_SCAN: std::time::Duration = std::time::Duration::from_secs(3);

/// The name of a cluster and its result, which is `None` if it has no backup yet.
pub(super) type ClusterAnswer<'a, T> = (&'a str, Result<Option<T>>);

impl Repository {
    /// Returns the clusters with these names and labels. No names select all. Fails if there are none.
    pub(super) async fn clusters_to_scan(
        &self,
        names: &[String],
        selector: &Selector,
    ) -> Result<Vec<v1::Cluster>> {
        let mut all = self.clusters().await?;
        if let Some(name) = names.iter().find(|name| all.iter().all(|of| of.name != **name)) {
            return Err(unknown_cluster(name));
        }
        if all.is_empty() {
            return Err(Error::new(Code::NothingMatches, "no clusters are enrolled")
                .with_remedy("enroll one with `strongroom cluster enroll NAME`"));
        }
        all.retain(|cluster| names.is_empty() || names.contains(&cluster.name));
        selector.select(all)
    }

    /// Warns once the bucket is reported as unreachable, because reads fail only after minutes of
    /// retries. Never returns.
    async fn warn_of_bucket_outage<T>(&self) -> T {
        while let Some(client) = self.client() {
            tokio::time::sleep(SLOW_SCAN).await;
            let (kind, severity_min) =
                (BUCKET_UNREACHABLE.name.to_owned(), v1::Severity::Critical.into());
            let request =
                v1::ListFindingsRequest { kind, severity_min, page_size: 1, ..Default::default() };
            let listed =
                rpc!(client, "listing findings", FleetClient::list_findings, request).await;
            if listed
                .is_ok_and(|it| it.findings.iter().any(|it| it.kind == BUCKET_UNREACHABLE.name))
            {
                client.observer().warn(
                    "a coordinator cannot reach the bucket, so reading backups may be slow or fail; run \
                     `strongroom status` for the cause",
                );
                break;
            }
        }
        std::future::pending().await
    }

    /// Calls `read` with the backups of each cluster, back to `since`, and returns the answers in
    /// name order. After each cluster, `on_cluster` gets a function that applies `report` to the
    /// answers so far. If it breaks, the remaining clusters are skipped and this fails.
    pub(super) async fn scan<'c, T, V>(
        &self,
        (clusters, since): (&'c [v1::Cluster], Option<LogTime>),
        keys: &[BackupKey],
        read: impl AsyncFn(&str, &ClusterBackups) -> Result<T>,
        report: impl Fn(&[ClusterAnswer<'c, T>]) -> V,
        mut on_cluster: impl FnMut(&dyn Fn() -> V) -> ControlFlow<()>,
    ) -> Result<Vec<ClusterAnswer<'c, T>>> {
        // Saving the pins for each cluster would take quadratic time.
        let heads = Mutex::new(self.heads()?);
        let save_pins =
            || self.save_heads(&mut heads.lock().unwrap_or_else(PoisonError::into_inner));
        // During an outage, each read fails only after its retries.
        let failed_in_a_row = AtomicUsize::new(0);
        let answer = async |cluster: &v1::Cluster| -> Result<Option<T>> {
            if cluster.head_sequence == 0 {
                return Ok(None);
            }
            if failed_in_a_row.load(Relaxed) >= CLUSTERS_AT_ONCE / 2 {
                let message = "skipped, because the backups of the other clusters are unavailable";
                return Err(
                    Error::new(Code::Unavailable, message).with_remedy("run `strongroom status`")
                );
            }
            let result = match self.open_history(&cluster.name, since, keys, &heads).await {
                Ok(backups) => read(&cluster.name, &backups).await.map(Some),
                Err(error) => Err(error),
            };
            match result.as_ref().map_err(Error::code) {
                Err(Code::Unavailable | Code::DeadlineExceeded) => {
                    _ = failed_in_a_row.fetch_add(1, Relaxed)
                }
                Ok(_) => failed_in_a_row.store(0, Relaxed),
                Err(_) => {}
            }
            result
        };
        let (answer, is_canceled) = (&answer, AtomicBool::new(false));
        let (bar, mut advance) = self.session().cluster_progress(clusters.len());
        // Clusters in progress are read to the end, so that their leases are released.
        let mut reads = stream::iter(clusters.iter().take_while(|_| !is_canceled.load(Relaxed)))
            .map(|cluster| async move { (cluster.name.as_str(), answer(cluster).await) })
            .buffer_unordered(CLUSTERS_AT_ONCE);
        let mut answers: Vec<ClusterAnswer<'c, T>> = Vec::new();
        let mut warning = std::pin::pin!(self.warn_of_bucket_outage());
        while let Some(next) =
            tokio::select! { biased; next = reads.next() => next, never = &mut warning => never }
        {
            answers.insert(answers.partition_point(|(name, _)| *name < next.0), next);
            advance();
            let so_far = || {
                // Record every backup before it is shown (invariant K3). The final save reports errors.
                let _ = save_pins();
                report(&answers)
            };
            is_canceled.fetch_or(on_cluster(&so_far).is_break(), Relaxed);
        }
        bar.finish();
        save_pins()?;
        if is_canceled.load(Relaxed) {
            return Err(Error::cancelled("the search was canceled"));
        }
        Ok(answers)
    }
}

/// Fails unless every cluster was read fully. If all clusters failed with the same code, the error
/// uses it. `results` is the plural noun for the output.
pub(super) fn require_fully_read<T>(
    answers: &[ClusterAnswer<'_, T>],
    results: &str,
    is_complete: impl Fn(&T) -> bool,
) -> Result<()> {
    let is_read = |answer: &Option<T>| answer.as_ref().is_none_or(&is_complete);
    let lacking = answers.iter().filter(|(_, answer)| !answer.as_ref().is_ok_and(is_read));
    let names: Vec<String> = lacking.map(|(name, _)| (*name).to_owned()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let code_of = |answer: &Result<Option<T>>| answer.as_ref().err().map(Error::code);
    let code = code_of(&answers[0].1)
        .filter(|code| answers.iter().all(|of| code_of(&of.1) == Some(*code)));
    let message = format!(
        "{results} may be missing: {} of {} could not be read fully: {}",
        names.len(),
        count(answers.len() as u64, "cluster"),
        first_names(&names)
    );
    // The cluster's own remedy fits the kind of key, and whether the user has a grant.
    let mut errors = answers.iter().filter_map(|(name, it)| Some((name, it.as_ref().err()?)));
    let remedy = match errors.find(|(_, error)| error.code() == Code::WrongKey) {
        Some((name, error)) => format!("for {name}, {}", error.cli_remedy().unwrap_or_default()),
        None => "the output shows the cause for each cluster".to_owned(),
    };
    Err(Error::new(code.unwrap_or(Code::Partial), message).with_remedy(remedy))
}
