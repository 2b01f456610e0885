//! Tests the `Source` trait with a custom source. The source has a state and the key that decrypts
//! it, which are committed atomically and only if the source verifies them afterward.

use std::io::Cursor;
use std::sync::{Arc, Mutex};

use agent::sources::{
    Attributes, Bond, End, Entry, Listing, PieceData, Pieces, Place, Proof, ReadError, Reading,
    Source, SourceConfig, SourceError, Trouble,
};
use bundle::ItemKind;
use proto::v1::{self, ProofState};
use proto_types::Code;

use crate::story::Story;
use crate::tree;

const RECORD_BYTES: usize = 50_000;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Mood {
    Good,
    /// Reading this entry fails at its end.
    Cuts(&'static str),
    /// Everything is read, but the server has lost leadership by then.
    Deposed,
}

#[derive(Clone, PartialEq)]
struct Content {
    key: Vec<u8>,
    state: Vec<u8>,
}

struct Safe(Mutex<(Content, Mood)>);

struct Stream(Pieces<Cursor<Vec<u8>>>, bool);

impl Source for Safe {
    fn name(&self) -> &str {
        "safe"
    }

    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<Listing, SourceError> {
        for (path, place) in [("key", Place::KeyBundle), ("state", Place::Config)] {
            found(Entry {
                path: path.into(),
                kind: ItemKind::File,
                // The size is unknown until the entry is read.
                size: 0,
                attributes: Attributes::PRIVATE,
                version: None,
                place,
                bond: Bond::new(1),
            });
        }
        Ok(Listing::default())
    }

    fn read(&self, entry: &Entry) -> Result<Box<dyn Reading + '_>, ReadError> {
        let (Content { key, state }, mood) = self.0.lock().unwrap().clone();
        let bytes = if entry.path == b"key" { key } else { state };
        let is_cut = matches!(mood, Mood::Cuts(path) if path.as_bytes() == entry.path);
        Ok(Box::new(Stream(Pieces::new(Cursor::new(bytes), Box::new(|_| RECORD_BYTES)), is_cut)))
    }

    fn prove(&self) -> Result<Proof, SourceError> {
        match self.0.lock().unwrap().1 {
            Mood::Deposed => Err(SourceError::new("safe", Code::Unavailable, "deposed".to_owned())),
            Mood::Good | Mood::Cuts(_) => Ok(Proof::default()),
        }
    }
}

impl Reading for Stream {
    fn piece(&mut self) -> Result<Option<PieceData>, ReadError> {
        Ok(self.0.piece().unwrap())
    }

    fn end(&mut self) -> Result<End, ReadError> {
        if self.1 { Err(ReadError::Because(Trouble::INCOMPLETE)) } else { Ok(End::of(None)) }
    }
}

fn content(generation: u64) -> Content {
    let key = format!("key of generation {generation}").into_bytes();
    Content { key, state: tree::noise(20 * RECORD_BYTES, generation) }
}

/// Starts an agent with the custom source and a directory source.
async fn begin() -> (Story, Arc<Safe>) {
    let mut story = Story::with_keys(&[]).await;
    tree::write(&story.source(), "a", b"1");
    let safe = Arc::new(Safe(Mutex::new((content(0), Mood::Good))));
    let mut config = story.config();
    config.sources.push(SourceConfig::of_open(safe.clone()));
    story.start_agent_with(config);
    (story, safe)
}

/// Restores the custom source, and checks that it has both parts or neither.
async fn restored(story: &Story, point: &v1::Point) -> Option<Content> {
    let to = story.path(&format!("copy-{}", point.sequence));
    story.restore(point.sequence, &to).await;
    match ["key", "state"].map(|name| std::fs::read(to.join("safe").join(name)).ok()) {
        [Some(key), Some(state)] => Some(Content { key, state }),
        [None, None] => None,
        _ => panic!("point {} has one without the other", point.sequence),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn seam_a_state_and_its_key_count_together_and_only_if_their_source_proves_them() {
    use ProofState::{Failed, Proved, Unproved};
    let (mut story, safe) = begin().await;
    let bad =
        [(Mood::Cuts("key"), Unproved), (Mood::Cuts("state"), Unproved), (Mood::Deposed, Failed)];
    // Run the failures both before and after a successful backup.
    let rounds = bad.into_iter().chain([(Mood::Good, Proved)]);
    let mut good = None;
    for ((mood, proof), generation) in rounds.clone().chain(rounds).zip(1..) {
        *safe.0.lock().unwrap() = (content(generation), mood);
        let point = story.backup().await;
        let proofs: Vec<ProofState> = point.proofs.iter().map(v1::SourceProof::state).collect();
        assert_eq!(proofs, [Proved, proof], "{generation}: {mood:?}");
        if mood == Mood::Good {
            good = Some(content(generation));
        }
        assert!(restored(&story, &point).await == good, "{generation}: {mood:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn seam_a_record_that_changed_is_all_that_is_sent_of_a_stream() {
    let (mut story, safe) = begin().await;
    story.backup().await;
    let mut grown = content(0);
    for round in 1..=3 {
        grown.state.splice(..0, tree::noise(RECORD_BYTES, 100 + round));
        safe.0.lock().unwrap().0 = grown.clone();
        let point = story.backup().await;
        assert!(point.added_bytes < 2 * RECORD_BYTES as u64, "{round}: {}", point.added_bytes);
        assert!(restored(&story, &point).await == Some(grown.clone()), "{round}");
        assert!(story.backup().await.unchanged, "{round}");
    }
}
