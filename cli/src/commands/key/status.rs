//! `strongroom key status`: describes a `recovery.pub`, or the fleet's recovery key, including key
//! bundles that are still encrypted to a previous key and share attestations.

use std::path::PathBuf;

use agent::escape::plain;
use bundle::{PreviousRecoveryKey, RecoveryPublic, RecoveryPublicFile};
use clap::Args;
use client::{Client, Error, Result, key_files};
use proto::v1;
use proto_types::Code;
use serde::Serialize;

use crate::context::Context;
use crate::output::count;

/// Arguments of `key status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Describe this recovery.pub file without contacting the coordinators
    #[arg(long, value_name = "FILE", conflicts_with = "stale")]
    pub recovery_pub: Option<PathBuf>,
    /// Read from any one coordinator, without a quorum; the result may be out of date
    #[arg(long)]
    pub stale: bool,
}

/// Public information about a recovery key.
#[derive(Serialize)]
pub(super) struct RecoveryPubView {
    fingerprint: String,
    /// The share set. `None` for a key that predates shares.
    shares: Option<SharesView>,
}

#[derive(Serialize)]
struct SharesView {
    set: String,
    threshold: u8,
    total: u8,
}

impl From<&RecoveryPublicFile> for RecoveryPubView {
    fn from(file: &RecoveryPublicFile) -> Self {
        let shares = file.shares.as_ref().map(|shares| SharesView {
            set: shares.set().id(),
            threshold: shares.set().threshold(),
            total: shares.set().total(),
        });
        Self { fingerprint: file.public.fingerprint().to_string(), shares }
    }
}

/// The fleet's key status.
#[derive(Serialize)]
struct FleetKeyStatusView {
    fingerprint: String,
    /// Previous recovery keys, oldest first.
    former: Vec<PreviousKeyView>,
    /// Clusters with key bundles that are encrypted to a previous key.
    owed: Vec<PendingRewrapView>,
    /// Whether a rotation is in progress.
    rotating: bool,
    attested: Vec<AttestedView>,
    /// Whether too few shares were attested in the last 180 days.
    attest_overdue: bool,
    clusters: Vec<ClusterKeyView>,
}

#[derive(Serialize)]
struct PreviousKeyView {
    fingerprint: String,
    /// Whether no key bundle is encrypted to this key anymore.
    finished: bool,
    /// Time at which the key was replaced, in RFC 3339 format.
    until: String,
}

#[derive(Serialize)]
struct PendingRewrapView {
    cluster: String,
    key_bundles: usize,
}

#[derive(Serialize)]
struct AttestedView {
    set: String,
    share: u32,
    threshold: u32,
    total: u32,
    /// Attestation time in RFC 3339 format.
    at: String,
}

/// A cluster with noteworthy key state.
#[derive(Serialize)]
struct ClusterKeyView {
    cluster: String,
    lineage: u32,
    /// Whether the agent has yet to complete a requested rotation.
    kek_ordered: bool,
    dek_ordered: bool,
    /// Whether the signing key is waiting for `cluster approve-lineage`.
    unapproved: bool,
}

pub(super) async fn run(arguments: &StatusArgs, context: &Context) -> Result<()> {
    let Some(path) = &arguments.recovery_pub else {
        let client = context.connect()?;
        let answer = get_key_status(&client, arguments.stale).await?;
        return context
            .screen
            .show(&FleetKeyStatusView::of(&answer)?, FleetKeyStatusView::describe);
    };
    let file = key_files::recovery_public_file(path)?;
    context.screen.show(&RecoveryPubView::from(&file), |view| {
        let shares = match &view.shares {
            Some(SharesView { set, threshold, total }) => {
                format!("{total} in set {set}; any {threshold} of them reconstruct the key")
            }
            None => "none recorded: this key predates support for shares".to_owned(),
        };
        format!("fingerprint  {}\nshares       {shares}\n", view.fingerprint)
    })
}

pub(super) async fn get_key_status(
    client: &Client,
    stale: bool,
) -> Result<v1::GetKeyStatusResponse> {
    client.key_status(stale).await
}

fn invalid_response(what: &str) -> Error {
    Error::new(Code::Internal, format!("invalid response from the coordinator: {what}"))
}

fn public(hpke: &[u8], signing: &[u8]) -> Result<RecoveryPublic> {
    let half = |bytes: &[u8]| {
        <[u8; 32]>::try_from(bytes)
            .map_err(|_| invalid_response("a recovery key must consist of two 32-byte keys"))
    };
    Ok(RecoveryPublic { hpke: half(hpke)?, signing: half(signing)? })
}

/// Returns the recovery key that the coordinators report.
pub(super) fn recovery_of(answer: &v1::GetKeyStatusResponse) -> Result<RecoveryPublic> {
    public(&answer.recovery_hpke, &answer.recovery_signing)
}

/// Parses a previous recovery key and its signature of the successor.
pub(super) fn former_of(row: &v1::FormerRecoveryKey) -> Result<PreviousRecoveryKey> {
    let signature = row.signature[..]
        .try_into()
        .map_err(|_| invalid_response("a signature must be 64 bytes long"))?;
    Ok(PreviousRecoveryKey { key: public(&row.hpke, &row.signing)?, signature })
}

impl FleetKeyStatusView {
    fn of(answer: &v1::GetKeyStatusResponse) -> Result<Self> {
        let name = |cluster: &Option<v1::Cluster>| {
            cluster.as_ref().map(|cluster| cluster.name.clone()).unwrap_or_default()
        };
        let former = |row: &v1::FormerRecoveryKey| {
            Ok(PreviousKeyView {
                fingerprint: former_of(row)?.key.fingerprint().to_string(),
                finished: row.finished,
                until: crate::views::time(row.since_ms),
            })
        };
        let clusters = answer.clusters.iter().map(|keys| {
            let orders = keys.orders.unwrap_or_default();
            ClusterKeyView {
                cluster: name(&keys.cluster),
                lineage: keys.cluster.as_ref().map_or(0, |cluster| cluster.lineage),
                kek_ordered: orders.kek > orders.kek_done,
                dek_ordered: orders.dek > orders.dek_done,
                unapproved: keys.unapproved,
            }
        });
        Ok(Self {
            fingerprint: recovery_of(answer)?.fingerprint().to_string(),
            former: answer.former.iter().map(former).collect::<Result<_>>()?,
            owed: answer
                .owed
                .iter()
                .map(|owed| PendingRewrapView {
                    cluster: name(&owed.cluster),
                    key_bundles: owed.key_bundles.len(),
                })
                .collect(),
            rotating: answer.former.last().is_some_and(|former| !former.finished),
            attested: answer
                .attested
                .iter()
                .map(|row| AttestedView {
                    set: hex::encode(&row.set),
                    share: row.index,
                    threshold: row.threshold,
                    total: row.total,
                    at: crate::views::time(row.at_ms),
                })
                .collect(),
            attest_overdue: answer.attest_overdue,
            clusters: clusters.collect(),
        })
    }

    fn describe(&self) -> String {
        let mut text = format!("fingerprint  {}\n", self.fingerprint);
        for former in &self.former {
            let state = if former.finished { "no longer in use" } else { "still in use" };
            text.push_str(&format!("previous key {} ({state})\n", former.fingerprint));
        }
        for owed in &self.owed {
            text.push_str(&format!(
                "to rotate    {}: {}\n",
                plain(&owed.cluster),
                count(owed.key_bundles as u64, "key bundle")
            ));
        }
        if self.attested.is_empty() {
            text.push_str("attested     no shares\n");
        }
        for row in &self.attested {
            text.push_str(&format!(
                "attested     share {} of {} (set {}, threshold {}) at {}\n",
                row.share, row.total, row.set, row.threshold, row.at
            ));
        }
        if self.attest_overdue {
            text.push_str(
                "             too few shares in the last 180 days; ask the holders to run \
                 `strongroom key attest`\n",
            );
        }
        for cluster in &self.clusters {
            let mut notes = Vec::new();
            if cluster.kek_ordered {
                notes.push("cluster key rotation requested".to_owned());
            }
            if cluster.dek_ordered {
                notes.push("data key rotation requested".to_owned());
            }
            if cluster.unapproved {
                notes.push("new signing key is waiting for approval".to_owned());
            }
            if cluster.lineage > 0 {
                notes.push(format!("lineage {}", cluster.lineage));
            }
            if !notes.is_empty() {
                let name = plain(&cluster.cluster);
                text.push_str(&format!("cluster      {name}: {}\n", notes.join(", ")));
            }
        }
        text
    }
}
