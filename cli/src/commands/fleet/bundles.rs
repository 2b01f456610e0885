//! `strongroom fleet bundles`: shows where bundles are stored, and moves them between the
//! coordinators' disks and the bucket.

use agent::escape;
use clap::{Args, Subcommand, ValueEnum};
use client::{Error, Result, datetime};
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto_types::{ByteCount, LogTime};
use serde::Serialize;

use crate::context::Context;
use crate::output::count;

/// Arguments of `fleet bundles`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BundlesArgs {
    /// Store new bundles in this location and move existing ones there (requires the admin role)
    #[arg(long, value_enum, value_name = "PLACE")]
    pub to: Option<BundleLocationArg>,
    /// What to show.
    #[command(subcommand)]
    pub verb: Option<BundlesCommand>,
}

/// Storage locations for bundles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BundleLocationArg {
    /// The disks of a quorum of coordinators
    Disks,
    /// The bucket in the [bucket] section of the coordinators' config
    Bucket,
}

/// Commands for bundle storage.
#[derive(Debug, Clone, Copy, Subcommand)]
pub enum BundlesCommand {
    /// Show where bundles are stored and the progress of a move
    #[command(after_help = "Examples:
  # Show the storage location
  strongroom fleet bundles status")]
    Status,
}

#[derive(Debug, Serialize)]
struct BundleLocationView {
    /// Where the bundles of new backups are stored: `disks` or `bucket`.
    home: &'static str,
    /// Whether every bundle is in that location.
    settled: bool,
    /// The bucket URL, if the responding coordinator has one configured.
    bucket: Option<String>,
    bundles: u64,
    bytes: u64,
    in_bucket: u64,
    bytes_in_bucket: u64,
    /// Time of the last check of the bucket's contents, in RFC 3339 format. `None` if it has no
    /// bundles or no coordinator could access it.
    bucket_seen: Option<String>,
    /// Number of bundles on the disks of a quorum.
    on_disks: u64,
    /// Number of unreferenced objects that have not been deleted yet.
    objects_to_delete: u64,
    /// Objects of pruned backups that stay until a newer snapshot is saved.
    objects_kept_for_snapshots: u64,
    bytes_kept_for_snapshots: u64,
}

impl BundleLocationView {
    fn of(status: v1::BundleHomeStatus) -> Self {
        Self {
            home: match status.home() {
                v1::BundleHome::Bucket => "bucket",
                v1::BundleHome::Disks | v1::BundleHome::Unspecified => "disks",
            },
            settled: status.settled,
            bucket: Some(status.bucket).filter(|url| !url.is_empty()),
            bundles: status.bundles,
            bytes: status.bytes,
            in_bucket: status.in_bucket,
            bytes_in_bucket: status.bytes_in_bucket,
            bucket_seen: (status.bucket_seen_ms > 0)
                .then(|| datetime::rfc3339(LogTime::from_millis(status.bucket_seen_ms))),
            on_disks: status.on_disks,
            objects_to_delete: status.objects_to_delete,
            objects_kept_for_snapshots: status.objects_kept_for_snapshots,
            bytes_kept_for_snapshots: status.bytes_kept_for_snapshots,
        }
    }

    fn describe(&self) -> String {
        let place = match (self.home, &self.bucket) {
            ("bucket", Some(url)) => format!("in the bucket {}", escape::plain(url)),
            ("bucket", None) => "in the bucket".to_owned(),
            _ => "on the coordinators' disks".to_owned(),
        };
        let there = if self.home == "bucket" { self.in_bucket } else { self.on_disks };
        let mut text = format!(
            "New backups are stored {place}\n{} in total, {}: {there} stored there",
            count(self.bundles, "bundle"),
            ByteCount::new(self.bytes)
        );
        text.push_str(if self.settled {
            ", nothing left to move\n"
        } else if there >= self.bundles {
            "; the move finishes when the leader has verified them all\n"
        } else {
            ", the rest are being moved\n"
        });
        if self.in_bucket > 0 {
            text.push_str(&match &self.bucket_seen {
                Some(at) => format!("The bucket's contents were last checked at {at}\n"),
                None => {
                    "The bucket's contents are unverified: no coordinator can access the bucket\n"
                        .to_owned()
                }
            });
        }
        if self.objects_kept_for_snapshots > 0 {
            text.push_str(&format!(
                "Kept for the newest snapshot: {} from pruned backups, {}\n",
                count(self.objects_kept_for_snapshots, "object"),
                ByteCount::new(self.bytes_kept_for_snapshots)
            ));
        }
        if self.objects_to_delete > 0 {
            text.push_str(&format!(
                "Deleting {} from the bucket\n",
                count(self.objects_to_delete, "object")
            ));
        }
        text
    }
}

pub(super) async fn run(arguments: &BundlesArgs, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let status = match (arguments.to, arguments.verb) {
        (Some(place), _) => {
            let home = match place {
                BundleLocationArg::Disks => v1::BundleHome::Disks,
                BundleLocationArg::Bucket => v1::BundleHome::Bucket,
            };
            let request = v1::SetBundleHomeRequest {
                write_id: Some(client.next_write_id()),
                home: home.into(),
            };
            let answer = client
                .call("setting the storage location", |channel| {
                    let request = request.clone();
                    async move { FleetClient::new(channel).set_bundle_home(request).await }
                })
                .await?;
            answer.status
        }
        (None, Some(BundlesCommand::Status)) => {
            let request = v1::GetBundleHomeRequest { stale: false };
            let answer = client
                .call("reading the storage location", |channel| async move {
                    FleetClient::new(channel).get_bundle_home(request).await
                })
                .await?;
            answer.status
        }
        (None, None) => {
            return Err(Error::usage("missing --to or the status subcommand").with_remedy(
                "run `strongroom fleet bundles status` to show where bundles are stored, or pass \
                 `--to bucket` or `--to disks` to move them",
            ));
        }
    };
    let view = BundleLocationView::of(status.unwrap_or_default());
    context.screen.show(&view, BundleLocationView::describe)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bundles_status_distinguishes_moving_from_verifying() {
        let told = |on_disks| {
            let status = v1::BundleHomeStatus { bundles: 664, on_disks, ..Default::default() };
            BundleLocationView::of(status).describe()
        };
        assert!(told(600).contains("600 stored there, the rest are being moved"));
        assert!(told(664).contains("664 stored there; the move finishes when"));
    }
}
