//! Streams a bundle's chunks to the peers as they arrive.
//!
//! The quorum sets the pace. A peer that the quorum does not need may delay an upload for a limited
//! total time. It is then dropped, and repair delivers its copy later.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use coordinator_core::Voters;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use proto_types::NodeId;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Queue length per peer: 16 MiB, so that a slow fsync there (one second at 16 MiB/s) does not
/// stall the upload. One more chunk is in the call, and HTTP/2 buffers 4 MiB.
pub(crate) const PIECES_TO_PEER: usize = 64;
/// Total time that an upload waits for a peer that the quorum does not need.
///
/// With a limit per wait, a peer that accepts one chunk per second would never time out, yet would
/// delay a 1 GB bundle by a quarter of an hour. Two seconds exceeds an fsync delayed by the disk's
/// cache, and is negligible for an upload large enough to fill the queue.
const PEER_LAG_MAX: Duration = Duration::from_secs(2);

/// Returns the lag allowed for a bundle of this size. A slightly slower disk falls further behind
/// as the upload gets longer.
pub(crate) const fn lag_max(bytes: u64) -> Duration {
    Duration::from_secs(PEER_LAG_MAX.as_secs() + (bytes >> 26))
}

/// The per-peer queues of one upload.
pub(crate) struct FanOut {
    this: NodeId,
    voters: Voters,
    lag_max: Duration,
    peers: Vec<PeerChunkQueue>,
}

struct PeerChunkQueue {
    node: NodeId,
    pieces: mpsc::Sender<Bytes>,
    left_behind: CancellationToken,
    /// The unused part of [`lag_max`].
    max_wait: Duration,
    /// Whether the peer has disconnected or was dropped for lagging.
    is_over: bool,
}

/// The receiving end of a peer's queue.
pub(crate) struct PeerChunkReceiver {
    /// The chunks to send. The channel closes at the end of the bundle, or earlier if this node
    /// gives up.
    pub(crate) pieces: mpsc::Receiver<Bytes>,
    /// Canceled when the upload stops waiting for this peer. The copy must then be aborted instead
    /// of finished, because a peer that does not read would not respond either.
    pub(crate) left_behind: CancellationToken,
}

impl FanOut {
    /// Creates a fan-out without peers for a bundle of `bytes` bytes. `this` is the local node,
    /// which needs no queue.
    pub(crate) fn new(this: NodeId, voters: Voters, bytes: u64) -> Self {
        Self { this, voters, lag_max: lag_max(bytes), peers: Vec::new() }
    }

    /// Adds a queue for a peer.
    pub(crate) fn add(&mut self, node: NodeId) -> PeerChunkReceiver {
        let (pieces, receiver) = mpsc::channel(PIECES_TO_PEER);
        let left_behind = CancellationToken::new();
        self.peers.push(PeerChunkQueue {
            node,
            pieces,
            left_behind: left_behind.clone(),
            max_wait: self.lag_max,
            is_over: false,
        });
        PeerChunkReceiver { pieces: receiver, left_behind }
    }

    /// Queues a chunk for every remaining peer. Returns when all have accepted it, or when a quorum
    /// has and the others have used up their allowed lag.
    pub(crate) async fn send(&mut self, piece: &Bytes) {
        let taken = self.send_to_quorum(piece).await;
        let rest = self.peers.iter_mut().filter(|queue| !taken.contains(&queue.node));
        join_all(rest.map(|queue| queue.send_within_lag_budget(piece.clone()))).await;
        self.peers.retain(|queue| !queue.is_over);
    }

    /// Waits until a quorum has accepted the chunk or no peer is left, and returns the nodes that
    /// have it. No timeout is needed, because each peer's call has a deadline that closes its
    /// queue.
    async fn send_to_quorum(&self, piece: &Bytes) -> BTreeSet<NodeId> {
        let mut taken = BTreeSet::from([self.this]);
        // `send` is cancel safe, so dropping these futures sends nothing.
        let mut sending: FuturesUnordered<_> = self
            .peers
            .iter()
            .map(|queue| async move { (queue.node, queue.pieces.send(piece.clone()).await) })
            .collect();
        while !self.voters.have_majority(&taken) {
            match sending.next().await {
                Some((node, Ok(()))) => {
                    taken.insert(node);
                }
                Some((_, Err(_))) => {}
                None => break,
            }
        }
        taken
    }
}

impl PeerChunkQueue {
    async fn send_within_lag_budget(&mut self, piece: Bytes) {
        let began = Instant::now();
        let sent = tokio::time::timeout(self.max_wait, self.pieces.send(piece)).await;
        self.max_wait = self.max_wait.saturating_sub(began.elapsed());
        match sent {
            Ok(Ok(())) => {}
            // The peer's task has ended, and its result has the reason.
            Ok(Err(_)) => self.is_over = true,
            Err(_) => {
                tracing::debug!(
                    peer = self.node.get(),
                    "stopped waiting for a slow coordinator's copy"
                );
                self.left_behind.cancel();
                self.is_over = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECES: usize = 200;

    /// Simulates a peer that pauses for `pause` after each chunk.
    fn peer(mut lane: PeerChunkReceiver, pause: Duration) -> tokio::task::JoinHandle<usize> {
        tokio::spawn(async move {
            let mut taken = 0;
            loop {
                tokio::select! {
                    piece = lane.pieces.recv() => match piece {
                        Some(_) => taken += 1,
                        None => return taken,
                    },
                    () = lane.left_behind.cancelled() => return taken,
                }
                tokio::select! {
                    () = tokio::time::sleep(pause) => {}
                    () = lane.left_behind.cancelled() => return taken,
                }
            }
        })
    }

    /// Returns a fan-out for node 1 of three voters.
    fn three_voter_fan_out() -> FanOut {
        FanOut::new(NodeId::new(1), Voters::of([1, 2, 3].map(NodeId::new).into()), 0)
    }

    /// Sends a bundle from node 1 to the two other voters. Returns the duration and the number of
    /// chunks that each received.
    async fn upload(pauses: [Duration; 2]) -> (Duration, [usize; 2]) {
        let mut fan_out = three_voter_fan_out();
        let peers = [2, 3].map(|node| fan_out.add(NodeId::new(node)));
        let [second, third] = peers;
        let peers = [peer(second, pauses[0]), peer(third, pauses[1])];
        let began = Instant::now();
        for _ in 0..PIECES {
            fan_out.send(&Bytes::from_static(b"piece")).await;
        }
        let took = began.elapsed();
        drop(fan_out);
        let [second, third] = peers;
        (took, [second.await.unwrap(), third.await.unwrap()])
    }

    #[tokio::test(start_paused = true)]
    async fn a_trickling_peer_is_dropped() {
        // No chunk takes longer than a second, so a timeout per wait would not detect this peer.
        let (took, [fast, slow]) = upload([Duration::ZERO, Duration::from_secs(1)]).await;
        assert_eq!(fast, PIECES);
        assert!(slow < PIECES_TO_PEER, "{slow} pieces were waited for");
        assert!(took <= PEER_LAG_MAX, "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_peer_causes_bounded_delay() {
        let (took, [fast, _]) = upload([Duration::ZERO, Duration::from_secs(1 << 20)]).await;
        assert_eq!(fast, PIECES);
        assert!(took <= PEER_LAG_MAX, "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn the_peer_needed_for_quorum_is_awaited() {
        // Both peers are slow. The faster one sets the pace and is never dropped.
        let pace = Duration::from_millis(500);
        let (took, [faster, slower]) = upload([pace, Duration::from_secs(60)]).await;
        assert_eq!(faster, PIECES);
        assert!(slower < PIECES);
        let pieces = u32::try_from(PIECES - PIECES_TO_PEER).unwrap();
        assert!(took >= pace * (pieces - 1), "{took:?}");
        assert!(took <= pace * pieces + PEER_LAG_MAX, "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn while_voters_change_both_quorums_set_the_pace() {
        // Node 2 replaces node 4, which is down. Node 5 is a fast learner.
        let sets = [[1, 3, 4], [1, 2, 3]].map(|set| set.map(NodeId::new).into());
        let mut fan_out = FanOut::new(NodeId::new(1), Voters::joint(sets), 0);
        let pace = Duration::from_millis(500);
        let needed = peer(fan_out.add(NodeId::new(3)), pace);
        let idle = peer(fan_out.add(NodeId::new(2)), Duration::from_secs(1 << 20));
        let learner = peer(fan_out.add(NodeId::new(5)), Duration::ZERO);
        for _ in 0..PIECES {
            fan_out.send(&Bytes::from_static(b"piece")).await;
        }
        drop(fan_out);
        assert_eq!((needed.await.unwrap(), learner.await.unwrap()), (PIECES, PIECES));
        assert!(idle.await.unwrap() < PIECES);
    }

    #[test]
    fn a_larger_bundle_allows_more_lag() {
        for (mebibytes, seconds) in [(0, 2), (63, 2), (64, 3), (1024, 18)] {
            assert_eq!(lag_max(mebibytes << 20), Duration::from_secs(seconds), "{mebibytes} MiB");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slightly_slower_peer_gets_its_copy() {
        let (took, got) = upload([Duration::ZERO, Duration::from_millis(5)]).await;
        assert_eq!(got, [PIECES, PIECES]);
        assert!(took < PEER_LAG_MAX, "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_disconnected_peer_is_not_awaited() {
        let mut fan_out = three_voter_fan_out();
        drop(fan_out.add(NodeId::new(2)));
        let alive = peer(fan_out.add(NodeId::new(3)), Duration::ZERO);
        for _ in 0..PIECES {
            fan_out.send(&Bytes::from_static(b"piece")).await;
        }
        assert_eq!(fan_out.peers.len(), 1);
        drop(fan_out);
        assert_eq!(alive.await.unwrap(), PIECES);
    }
}
