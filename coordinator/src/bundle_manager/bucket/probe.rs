//! Checks that this node uses the same bucket as the other coordinators, by writing a probe file
//! and asking whether they see it.
//!
//! An unmounted share, a copy of the bucket or another endpoint may contain the fleet's marker and
//! every object. Only a fresh write distinguishes them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use coordinator_core::Voters;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::{ApiError, v1};
use proto_types::{Code, LogIndex, NodeId};
use storage::bucket::Bucket;

use crate::bundle_manager::{BundleManager, BundleManagerInner};
use crate::errors::error_chain;

/// Prefix under which each node has a directory for its probes.
pub(crate) const PROBE_PREFIX: &str = "signs";
const PROBE_TEXT: &[u8] = b"Left for the other coordinators, who look whether they see it.\n";
/// Timeout for a peer's response. A peer that times out is not counted.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long read-only callers may reuse the last result.
const RECENT_MS: u64 = 10_000;
/// How long a probe of an object store stays valid once a quorum has seen it. A coordinator changes
/// its store only in a restart, after which its own probe ends that period on the others.
const AGREED_MS: u64 = 3_600_000;
/// How long a node probes without reuse after it has missed a peer's probe, which the peer repeats.
const DISPUTED_MS: u64 = 120_000;
/// Number of attempts, because some stores take time to make a write visible to others.
const PROBE_ATTEMPTS: u32 = 3;
const PROBE_RETRY_DELAY: Duration = Duration::from_millis(500);

/// This node's current probe and the last result.
#[derive(Default)]
pub(crate) struct BucketProbeState {
    left: Option<u128>,
    /// When the peers were last asked, in elapsed milliseconds, and which of them use a different
    /// bucket.
    last: Option<(u64, Vec<NodeId>)>,
    /// The Raft term in which a quorum saw that probe, if one did.
    agreed_in: Option<u64>,
}

/// The earlier probes that a caller accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbeReuse {
    Never,
    /// One within [`AGREED_MS`].
    Agreed,
    /// Also any within [`RECENT_MS`].
    Recent,
}

/// The nodes that do and do not see a probe. Nodes that cannot check are in neither set.
#[derive(Debug, Default)]
struct ProbeResponses {
    yes: BTreeSet<NodeId>,
    no: BTreeSet<NodeId>,
}

impl ProbeResponses {
    /// Returns whether the probe is in the fleet's bucket: a quorum sees it, or no voter denies it.
    /// Two different buckets can never both have a quorum.
    fn agree(&self, voters: &Voters) -> bool {
        self.no.is_disjoint(&voters.all()) || voters.have_majority(&self.yes)
    }
}

fn directory(node: NodeId) -> String {
    format!("{PROBE_PREFIX}/{node}")
}

fn name(node: NodeId, sign: u128) -> String {
    format!("{}/{sign:032x}", directory(node))
}

pub(super) fn failed(error: &dyn std::error::Error) -> ApiError {
    ApiError::new(Code::Unavailable, format!("{}; check the [bucket] section", error_chain(error)))
        .with_metadata(proto::detail::CONFIG_SECTION, "bucket")
}

/// Writes a new probe and deletes the previous ones. If the write fails, as in a full bucket,
/// returns the previous probe together with the error.
fn write_probe(
    bucket: &Bucket,
    node: NodeId,
    before: Option<u128>,
    new: u128,
) -> Result<(u128, Option<ApiError>), ApiError> {
    let left = match before {
        Some(sign) => vec![sign],
        // The previous probe is unknown after a restart or a canceled call.
        None => {
            let listed = bucket.list(&directory(node)).map_err(|error| failed(&error))?;
            let names = listed.iter().filter_map(|object| object.name.rsplit('/').next());
            names.filter_map(|name| u128::from_str_radix(name, 16).ok()).collect()
        }
    };
    match bucket.put_new(&name(node, new), PROBE_TEXT) {
        Ok(_) => {
            for sign in left {
                if let Err(error) = bucket.delete(&name(node, sign)) {
                    tracing::debug!(%error, "cannot delete an old probe file from the bucket");
                }
            }
            Ok((new, None))
        }
        Err(error) => {
            for sign in left {
                if bucket.size(&name(node, sign)).is_ok_and(|found| found.is_some()) {
                    return Ok((sign, Some(failed(&error))));
                }
            }
            Err(failed(&error))
        }
    }
}

impl BundleManagerInner {
    fn write_random_probe(
        &self,
        before: Option<u128>,
    ) -> Result<(u128, Option<ApiError>), ApiError> {
        let mut drawn = [0; 16];
        self.env.random.fill(&mut drawn);
        let store = self.objects(LogIndex::new(0))?;
        // No backup depends on a probe.
        write_probe(
            &store.bucket().without_delete_guard(),
            self.this,
            before,
            u128::from_be_bytes(drawn),
        )
    }
}

impl BundleManager {
    /// Checks that this node's bucket is the fleet's. A recent result is reused, which is enough
    /// for read-only callers.
    pub(crate) async fn check_bucket(&self) -> Result<(), ApiError> {
        self.require_same(self.check_marker_and_probe(ProbeReuse::Recent).await?)
    }

    /// Checks that the other coordinators see this node's writes and deletes.
    pub(crate) async fn check_bucket_for_write(&self) -> Result<(), ApiError> {
        self.require_same(self.check_marker_and_probe(ProbeReuse::Agreed).await?)
    }

    /// Checks with a fresh probe that this node's bucket is the fleet's. Use this before recording
    /// objects as present or lost.
    pub(crate) async fn confirm_bucket(&self) -> Result<(), ApiError> {
        self.require_same(self.check_marker_and_probe(ProbeReuse::Never).await?)
    }

    /// Checks with a fresh probe that the coordinators share a bucket that has no marker yet.
    pub(crate) async fn confirm_unmarked(&self) -> Result<(), ApiError> {
        self.require_same(self.nodes_with_other_bucket(ProbeReuse::Never).await?)
    }

    fn require_same(&self, mismatched: Vec<NodeId>) -> Result<(), ApiError> {
        if mismatched.is_empty() {
            return Ok(());
        }
        Err(ApiError::new(
            Code::Unavailable,
            format!(
                "{}. Use the same [bucket] section on every coordinator. If the bucket is a \
                 directory, mount the same network share (not a copy) on all of them",
                self.describe_bucket_mismatch(&mismatched)
            ),
        )
        .with_metadata(proto::detail::CONFIG_SECTION, "bucket"))
    }

    /// Formats a message that lists the nodes that cannot see this node's writes.
    pub(crate) fn describe_bucket_mismatch(&self, mismatched: &[NodeId]) -> String {
        let nodes: Vec<String> =
            mismatched.iter().map(|node| format!("coordinator {node}")).collect();
        format!(
            "files that coordinator {} writes to {} are not visible to {}",
            self.inner.this,
            self.bucket_url().unwrap_or_default(),
            nodes.join(" and ")
        )
    }

    /// Checks the fleet's marker, then returns the nodes that use a different bucket. The list is
    /// empty if a quorum shares this node's bucket.
    pub(super) async fn check_marker_and_probe(
        &self,
        reuse: ProbeReuse,
    ) -> Result<Vec<NodeId>, ApiError> {
        self.blocking("look-at-bucket", move |inner| match reuse {
            ProbeReuse::Never => inner.check_bucket_marker(),
            ProbeReuse::Agreed | ProbeReuse::Recent => inner.check_recent_marker(),
        })
        .await?;
        self.nodes_with_other_bucket(reuse).await
    }

    async fn nodes_with_other_bucket(&self, reuse: ProbeReuse) -> Result<Vec<NodeId>, ApiError> {
        let clock = &self.inner.env.clock;
        let voters = self.inner.raft.local().durable_on();
        if voters.have_majority(&[self.inner.this].into()) {
            return Ok(Vec::new());
        }
        let asked_ms = clock.elapsed_millis();
        let term = self.inner.raft.status().term;
        // Only one probe runs at a time, and callers that waited reuse its result.
        let mut sign = self.inner.sign.lock().await;
        let is_agreed = sign.agreed_in == Some(term)
            && !self.inner.is_directory()
            && asked_ms >= self.inner.disputed_until_ms.load(Ordering::SeqCst);
        let since_ms = asked_ms.saturating_sub(match reuse {
            ProbeReuse::Agreed | ProbeReuse::Recent if is_agreed => AGREED_MS,
            ProbeReuse::Recent => RECENT_MS,
            ProbeReuse::Agreed | ProbeReuse::Never => 0,
        });
        if let Some((_, mismatched)) =
            sign.last.as_ref().filter(|(began_ms, _)| *began_ms > since_ms)
        {
            return Ok(mismatched.clone());
        }
        let began_ms = clock.elapsed_millis();
        let before = sign.left.take();
        let leaving = self.blocking("leave-sign", move |inner| inner.write_random_probe(before));
        let (left, unwritten) = leaving.await?;
        sign.left = Some(left);
        if let Some(error) = unwritten {
            // A copy of the bucket could also contain the old probe, so the result serves only
            // read-only callers and is not cached.
            return if reuse != ProbeReuse::Recent {
                Err(error)
            } else {
                Ok(self.nodes_missing_probe(left, &voters).await.unwrap_or_default())
            };
        }
        let mismatched = self.nodes_missing_probe(left, &voters).await;
        sign.agreed_in = mismatched.is_none().then_some(term);
        let mismatched = mismatched.unwrap_or_default();
        sign.last = Some((began_ms, mismatched.clone()));
        Ok(mismatched)
    }

    /// Returns the nodes that do not see a probe, or `None` if a quorum sees it.
    async fn nodes_missing_probe(&self, sign: u128, voters: &Voters) -> Option<Vec<NodeId>> {
        let mut look = 1;
        loop {
            let answers = self.ask_peers_for_probe(sign, voters).await;
            if answers.agree(voters) {
                return (!voters.have_majority(&answers.yes)).then(Vec::new);
            }
            if look == PROBE_ATTEMPTS {
                return Some(answers.no.into_iter().collect());
            }
            look += 1;
            tokio::time::sleep(PROBE_RETRY_DELAY).await;
        }
    }

    async fn ask_peers_for_probe(&self, sign: u128, voters: &Voters) -> ProbeResponses {
        let message = v1::SeesSignRequest { sign: Bytes::copy_from_slice(&sign.to_be_bytes()) };
        let mut asked: FuturesUnordered<_> = self
            .inner
            .peers
            .all()
            .map(|(node, mut peer)| {
                let message = message.clone();
                async move {
                    let call = tokio::time::timeout(PEER_TIMEOUT, peer.sees_sign(message)).await;
                    // No answer means that the peer is unreachable, its bucket is unresponsive, or
                    // its version has no probes.
                    (node, call.ok().and_then(Result::ok).map(|reply| reply.into_inner().seen))
                }
            })
            .collect();
        let mut answers =
            ProbeResponses { yes: [self.inner.this].into(), ..ProbeResponses::default() };
        while !voters.have_majority(&answers.yes)
            && let Some((node, seen)) = asked.next().await
        {
            let alike = match seen {
                Some(true) => &mut answers.yes,
                Some(false) => &mut answers.no,
                None => continue,
            };
            alike.insert(node);
        }
        answers
    }

    /// Returns whether this node's bucket contains the probe that `node` wrote.
    pub(crate) async fn has_probe(&self, node: NodeId, sign: u128) -> Result<bool, ApiError> {
        self.blocking("look-for-sign", move |inner| {
            let store = inner.objects(LogIndex::new(0))?;
            let found = store.bucket().size(&name(node, sign));
            if matches!(found, Ok(None)) {
                let until_ms = inner.env.clock.elapsed_millis() + DISPUTED_MS;
                inner.disputed_until_ms.store(until_ms, Ordering::SeqCst);
            }
            found.map(|size| size.is_some()).map_err(|error| failed(&error))
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use storage::bucket::BucketSettings;
    use storage_testing::bucket::{SimObjects, SimRequestOutcome};

    use super::*;

    fn nodes<const N: usize>(ids: [u64; N]) -> BTreeSet<NodeId> {
        ids.map(NodeId::new).into()
    }

    #[test]
    fn bucket_is_shared_with_quorum_or_without_denial() {
        let voters = Voters::of(nodes([1, 2, 3]));
        let agree = |yes, no| ProbeResponses { yes, no }.agree(&voters);
        assert!(agree(nodes([1, 2]), nodes([3])));
        assert!(agree(nodes([1]), nodes([])), "the others cannot probe the bucket");
        assert!(!agree(nodes([1]), nodes([2])), "a tie is not agreement");
        assert!(!agree(nodes([1]), nodes([2, 3])));
        assert!(agree(nodes([1]), nodes([4])), "non-voters are ignored");
    }

    #[test]
    fn a_probe_replaces_previous_unless_write_fails() {
        let outcomes = Arc::new(Mutex::new(vec![]));
        let next = outcomes.clone();
        let store = SimObjects::new(Arc::new(move || {
            next.lock().unwrap().pop().unwrap_or(SimRequestOutcome::Answered)
        }));
        let bucket = store.bucket();
        let this = NodeId::new(1);
        let left =
            || bucket.list(PROBE_PREFIX).unwrap().into_iter().map(|o| o.name).collect::<Vec<_>>();
        assert_eq!(write_probe(&bucket, this, None, 1).unwrap(), (1, None));
        assert_eq!(write_probe(&bucket, NodeId::new(2), None, 7).unwrap(), (7, None));
        assert_eq!(write_probe(&bucket, this, None, 2).unwrap(), (2, None));
        assert_eq!(left(), [name(this, 2), name(NodeId::new(2), 7)]);
        *outcomes.lock().unwrap() = vec![SimRequestOutcome::Refused];
        let (stays, error) = write_probe(&bucket, this, Some(2), 3).unwrap();
        assert_eq!((stays, error.unwrap().code()), (2, Code::Unavailable));
        *outcomes.lock().unwrap() = vec![SimRequestOutcome::Refused];
        assert_eq!(write_probe(&bucket, this, Some(9), 3).unwrap_err().code(), Code::Unavailable);
    }

    #[test]
    fn a_directory_bucket_supports_probes() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let place = tempfile::tempdir().unwrap();
        let url = format!("file://{}", place.path().display());
        let settings = BucketSettings { url, ..BucketSettings::default() };
        let bucket = Bucket::open(&settings, runtime.handle().clone()).unwrap();
        let this = NodeId::new(1);
        assert_eq!(write_probe(&bucket, this, None, 1).unwrap(), (1, None));
        assert_eq!(write_probe(&bucket, this, None, 2).unwrap(), (2, None));
        assert_eq!(bucket.size(&name(this, 1)).unwrap(), None);
        assert!(bucket.size(&name(this, 2)).unwrap().is_some());
    }
}
