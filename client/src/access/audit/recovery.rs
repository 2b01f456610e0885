//! Reads the audit log in the bucket for `fleet recover`. Problems are warnings, because they must
//! not delay the recovery of the backups.

use std::time::Duration;

use coordinator_core::{AuditLog, State};
use coordinator_snapshot::{AuditObjectKind, AuditObjectName};
use proto::v1;
use proto::v1::audit_client::AuditClient;

use crate::connection::bucket_reader::ObjectClient;
use crate::{Client, Result, Session, datetime};

/// After this time, the coordinator downloads the remaining segments in the background.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The audit objects of the fleet that is being recovered.
pub(crate) struct AuditRecovery<'a> {
    bucket: &'a ObjectClient,
    session: &'a Session,
    /// The verified state, which supplies the trusted CAs.
    state: State,
    /// Newest first.
    names: Vec<AuditObjectName>,
}

impl<'a> AuditRecovery<'a> {
    /// Lists the objects, or returns `None` if the fleet was too old to write any.
    pub(crate) async fn list(
        bucket: &'a ObjectClient,
        state: &State,
        session: &'a Session,
    ) -> Option<Self> {
        if state.level() < AuditLog::BUCKET_LEVEL {
            session.observer().note(
                "the audit log starts again, because a bucket has it only from feature level 10",
            );
            return None;
        }
        let listed = bucket.list(AuditObjectName::DIRECTORY).await.unwrap_or_else(|error| {
            session.observer().warn(&format!("cannot list the audit log: {}", error.cli_message()));
            Vec::new()
        });
        Some(Self {
            bucket,
            session,
            state: state.clone(),
            names: AuditObjectName::select(state, listed),
        })
    }

    async fn read(&self, name: &AuditObjectName) -> Result<Vec<u8>> {
        Ok(self.bucket.read(&name.to_string()).await?.unwrap_or_default())
    }

    /// Returns the newest authentic log, or an empty one. The fleet had at least `expected` entries.
    pub(crate) async fn newest_log(&self, expected: u64) -> AuditLog {
        let observer = self.session.observer();
        let expected =
            self.names.first().map_or(expected, |newest| newest.end.number.max(expected));
        for name in self.names.iter().filter(|name| name.kind == AuditObjectKind::Tail) {
            match self.read(name).await.and_then(|bytes| Ok(name.open_tail(&bytes, &self.state)?)) {
                Ok(log) => {
                    let (last, time) =
                        (name.end.number, datetime::local(name.written, self.session.time_zone()));
                    observer
                        .note(&format!("the audit log continues from entry {last}, saved {time}"));
                    if last < expected {
                        observer.warn(&format!(
                            "audit entries {} to {expected} are lost, and any later ones that had not \
                             reached the bucket. They follow the newest intact copy in the recovered \
                             state, which was saved {time}",
                            last + 1
                        ));
                    }
                    return log;
                }
                Err(error) => {
                    observer.warn(&format!("skipping an audit object: {}", error.cli_message()))
                }
            }
        }
        observer.warn(
            "the audit log starts again, because audit/ in the bucket has no intact copy. To read \
             earlier events, pass a coordinator snapshot or an export to `strongroom audit list --file`",
        );
        AuditLog::default()
    }

    /// Waits until the restored coordinator has downloaded the closed segments.
    pub(crate) async fn await_segments(&self, first: &Client) {
        let observer = self.session.observer();
        match tokio::time::timeout(DOWNLOAD_TIMEOUT, self.find_gap(first)).await {
            Ok(Ok(None)) => {}
            Ok(Ok(Some(gap))) => observer.warn(&format!(
                "{gap}. Put the object back from the bucket's earlier versions, then run \
                 `strongroom audit verify`"
            )),
            Ok(Err(_)) | Err(_) => observer.warn(
                "the coordinator has not downloaded the whole audit log yet; check it later with \
                 `strongroom audit verify`",
            ),
        }
    }

    /// Returns when the coordinator has every segment, or describes one that it cannot get.
    async fn find_gap(&self, first: &Client) -> Result<Option<String>> {
        'poll: loop {
            let request = v1::VerifyAuditRequest::default();
            let answer =
                rpc!(first, "verifying the audit log", AuditClient::verify_audit, request).await?;
            let problem = answer.nodes.iter().find_map(|node| node.problems.first());
            let Some(last) = problem.map(|problem| problem.last) else { return Ok(None) };
            let mut cause = format!("audit/*/*-{last}-*.segment is missing");
            for name in self
                .names
                .iter()
                .filter(|name| name.kind == AuditObjectKind::Segment && name.end.number == last)
            {
                if self.read(name).await.is_ok_and(|it| name.is_intact_segment(&it, &self.state)) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    continue 'poll;
                }
                cause = format!("{name} is damaged or unreadable");
            }
            return Ok(Some(format!("cannot read the audit entries up to {last}: {cause}")));
        }
    }
}
