//! Tests the `Source` trait with a custom source. The source has a state and the key that decrypts
//! it, which are committed atomically and only if the source verifies them afterward.

use std::io::Cursor;
use std::sync::{Arc, Mutex};

use backup::source::{
    AtomicGroup, Entry, EntryAttributes, EntryMetadata, EntryReader, PieceData, PieceReader,
    ReadError, Source, SourceCheck, SourceConfig, SourceError, SourceIssue, SourceListing,
    StorageClass,
};
use bundle::ItemKind;
use proto::v1::{self, ProofState};
use proto_types::Code;

use crate::agent::fixture::AgentFixture;
use crate::agent::tree;

const RECORD_BYTES: usize = 50_000;

#[derive(Clone, Copy, PartialEq, Debug)]
enum FakeSourceBehavior {
    Good,
    /// Reading this entry fails at its end.
    Cuts(&'static str),
    /// Everything is read, but the server has lost leadership by then.
    Deposed,
}

#[derive(Clone, PartialEq)]
struct KeyAndState {
    key: Vec<u8>,
    state: Vec<u8>,
}

struct FakeAtomicSource(Mutex<(KeyAndState, FakeSourceBehavior)>);

struct FakeReading(PieceReader<Cursor<Vec<u8>>>, bool);

impl Source for FakeAtomicSource {
    fn name(&self) -> &str {
        "safe"
    }

    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<SourceListing, SourceError> {
        for (path, place) in [("key", StorageClass::KeyBundle), ("state", StorageClass::Config)] {
            found(Entry {
                path: path.into(),
                kind: ItemKind::File,
                // The size is unknown until the entry is read.
                size: 0,
                attributes: EntryAttributes::PRIVATE,
                version: None,
                place,
                atomic_group: AtomicGroup::new(1),
            });
        }
        Ok(SourceListing::default())
    }

    fn read(&self, entry: &Entry) -> Result<Box<dyn EntryReader + '_>, ReadError> {
        let (KeyAndState { key, state }, mood) = self.0.lock().unwrap().clone();
        let bytes = if entry.path == b"key" { key } else { state };
        let is_cut =
            matches!(mood, FakeSourceBehavior::Cuts(path) if path.as_bytes() == entry.path);
        Ok(Box::new(FakeReading(
            PieceReader::new(Cursor::new(bytes), Box::new(|_| RECORD_BYTES)),
            is_cut,
        )))
    }

    fn check_complete(&self) -> Result<SourceCheck, SourceError> {
        match self.0.lock().unwrap().1 {
            FakeSourceBehavior::Deposed => {
                Err(SourceError::new("safe", Code::Unavailable, "deposed".to_owned()))
            }
            FakeSourceBehavior::Good | FakeSourceBehavior::Cuts(_) => Ok(SourceCheck::default()),
        }
    }
}

impl EntryReader for FakeReading {
    fn next_piece(&mut self) -> Result<Option<PieceData>, ReadError> {
        Ok(self.0.piece().unwrap())
    }

    fn finish(&mut self) -> Result<EntryMetadata, ReadError> {
        if self.1 {
            Err(ReadError::Issue(SourceIssue::INCOMPLETE))
        } else {
            Ok(EntryMetadata::of(None))
        }
    }
}

fn content(generation: u64) -> KeyAndState {
    let key = format!("key of generation {generation}").into_bytes();
    KeyAndState { key, state: tree::noise(20 * RECORD_BYTES, generation) }
}

/// Starts an agent with the custom source and a directory source.
async fn begin() -> (AgentFixture, Arc<FakeAtomicSource>) {
    let mut story = AgentFixture::with_keys(&[]).await;
    tree::write(&story.source(), "a", b"1");
    let safe = Arc::new(FakeAtomicSource(Mutex::new((content(0), FakeSourceBehavior::Good))));
    let mut config = story.config();
    config.sources.push(SourceConfig::from_open_source(safe.clone()));
    story.start_agent_with(config);
    (story, safe)
}

/// Restores the custom source, and checks that it has both parts or neither.
async fn restored(story: &AgentFixture, backup: &v1::Point) -> Option<KeyAndState> {
    let to = story.path(&format!("copy-{}", backup.sequence));
    story.restore(backup.sequence, &to).await;
    match ["key", "state"].map(|name| std::fs::read(to.join("safe").join(name)).ok()) {
        [Some(key), Some(state)] => Some(KeyAndState { key, state }),
        [None, None] => None,
        _ => panic!("point {} has one without the other", backup.sequence),
    }
}

#[tests::simulated(second_tier)]
async fn seam_state_and_key_commit_together_only_when_verified() {
    use ProofState::{Failed, Proved, Unproved};
    let (mut story, safe) = begin().await;
    let bad = [
        (FakeSourceBehavior::Cuts("key"), Unproved),
        (FakeSourceBehavior::Cuts("state"), Unproved),
        (FakeSourceBehavior::Deposed, Failed),
    ];
    // Run the failures both before and after a successful backup.
    let rounds = bad.into_iter().chain([(FakeSourceBehavior::Good, Proved)]);
    let mut good = None;
    for ((mood, status), generation) in rounds.clone().chain(rounds).zip(1..) {
        *safe.0.lock().unwrap() = (content(generation), mood);
        let backup = story.backup().await;
        let source_statuses: Vec<ProofState> =
            backup.proofs.iter().map(v1::SourceProof::state).collect();
        assert_eq!(source_statuses, [Proved, status], "{generation}: {mood:?}");
        if mood == FakeSourceBehavior::Good {
            good = Some(content(generation));
        }
        assert!(restored(&story, &backup).await == good, "{generation}: {mood:?}");
    }
}

#[tests::simulated(second_tier)]
async fn seam_stream_uploads_only_the_changed_record() {
    let (mut story, safe) = begin().await;
    story.backup().await;
    let mut grown = content(0);
    for round in 1..=3 {
        grown.state.splice(..0, tree::noise(RECORD_BYTES, 100 + round));
        safe.0.lock().unwrap().0 = grown.clone();
        let backup = story.backup().await;
        assert!(backup.added_bytes < 2 * RECORD_BYTES as u64, "{round}: {}", backup.added_bytes);
        assert!(restored(&story, &backup).await == Some(grown.clone()), "{round}");
        assert!(story.backup().await.unchanged, "{round}");
    }
}
