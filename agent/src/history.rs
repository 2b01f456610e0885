//! What the points of a cluster hold of some items, without opening each point: every manifest is read
//! once, and of a full one only what is looked for is kept, for the deltas that are against it.

mod changes;
mod lost;
mod named;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use bundle::{Expect, Form, Item, ItemKey, Keyring, OpenError};
use futures::{StreamExt, stream};
use proto_types::{BundleId, Code, HeaderError, Sequence, SigningPublicKey};

pub use changes::{Change, Stretch, changes};
pub use lost::last_before_loss;
pub use named::{Named, nearest};

use crate::heads::KnownHeads;
use crate::opened::{Claims, OpenedPoint, Opener, PointError, opening, unlock};
use crate::point_store::{PointInfo, read_whole};
use crate::progress::{Phase, Progress, ProgressEvent};

/// Manifests that are fetched at the same time.
const READS_AT_ONCE: usize = 4;

/// Which items are looked for.
pub type Wanted = Arc<dyn Fn(&Item) -> bool + Send + Sync>;

/// Items by their keys, shared by the points that have the same.
type Items = Arc<BTreeMap<ItemKey, Item>>;

/// What a point has of what is looked for.
#[derive(Debug, Clone)]
pub struct Seen {
    /// The point.
    pub info: PointInfo,
    /// Its items.
    pub items: Items,
}

impl Seen {
    /// What an opened point has.
    #[must_use]
    pub fn of(point: &OpenedPoint, wanted: &Wanted) -> Self {
        let items = point.manifest().items.iter().filter(|item| wanted(item));
        let items = items.map(|item| (item.key.clone(), item.clone())).collect();
        Self { info: point.info().clone(), items: Arc::new(items) }
    }
}

/// What was found.
#[derive(Debug, Default)]
pub struct History {
    /// Every point that was read, newest first.
    pub seen: Vec<Seen>,
    /// Points that could not be read, and why: what they hold is not known.
    pub unread: Vec<(Sequence, String)>,
}

/// How far back to look.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// To the newest point that has any of it.
    Found,
    /// To the first point of all.
    Beginning,
}

/// Looks for items in the points of a cluster, newest first as they are given. They are read through an
/// opened point of the same cluster, and with its keys as far as these go back.
///
/// # Errors
/// When the fleet does not answer. A point that is damaged, or needs another key, is told of instead.
pub async fn search(
    through: &OpenedPoint,
    (opener, heads): (&Opener, &KnownHeads),
    points: Vec<PointInfo>,
    (wanted, until): (&Wanted, Until),
    progress: &dyn Progress,
) -> Result<History, PointError> {
    let mut order: Vec<(BundleId, usize)> = Vec::new();
    let mut known = HashSet::new();
    for (place, info) in points.iter().enumerate() {
        let parts = [Some(info.manifest), info.base].into_iter().flatten();
        order.extend(parts.filter(|id| known.insert(*id)).map(|id| (id, place)));
    }
    let store = through.store();
    let mut event =
        ProgressEvent { bytes_total: order.len() as u64, ..ProgressEvent::begin(Phase::Reading) };
    let mut reads = stream::iter(order)
        .map(|(id, place)| async move { (id, place, read_whole(&**store, id).await) })
        .buffered(READS_AT_ONCE);
    let newest = (through.keyring().clone(), *through.signer());
    let mut keys = Keys { through, opener, heads, sets: vec![newest] };
    let mut parts: HashMap<BundleId, Result<Part, String>> = HashMap::new();
    let mut lists: HashMap<BundleId, Items> = HashMap::new();
    let mut history = History::default();
    for info in &points {
        let needed = [Some(info.manifest), info.base];
        while needed.iter().flatten().any(|id| !parts.contains_key(id)) {
            let Some((id, place, bytes)) = reads.next().await else { break };
            let part = match bytes {
                Ok(bytes) => keys.open(id, bytes, &points[place], wanted).await,
                Err(error) => Err(error.into()),
            };
            let part = match part {
                // What does not answer now says nothing of the point.
                Err(error) if error.code().is_retryable() => return Err(error),
                part => part.map_err(|error| error.to_string()),
            };
            parts.insert(id, part);
            event.bytes_done += 1;
            progress.on(event);
        }
        match list(info, &mut parts, &mut lists) {
            Ok(items) => {
                let is_found = !items.is_empty();
                history.seen.push(Seen { info: info.clone(), items });
                if is_found && until == Until::Found {
                    break;
                }
            }
            Err(why) => history.unread.push((info.sequence, why)),
        }
    }
    Ok(history)
}

/// What a manifest says of what is looked for.
struct Part {
    claims: Claims,
    signer: SigningPublicKey,
    removed: HashSet<ItemKey>,
    items: Items,
}

/// The items of a point, of its manifest and its base; checked as a point is that is opened.
fn list(
    info: &PointInfo,
    parts: &mut HashMap<BundleId, Result<Part, String>>,
    lists: &mut HashMap<BundleId, Items>,
) -> Result<Items, String> {
    let part = |id: &BundleId| match parts.get(id) {
        Some(Ok(part)) => Ok(part),
        Some(Err(why)) => Err(why.clone()),
        None => Err("its manifest was not read".to_owned()),
    };
    let own = part(&info.manifest)?;
    own.claims.check(info, &own.signer).map_err(|error| error.to_string())?;
    if let Some(known) = lists.get(&info.manifest) {
        return Ok(known.clone());
    }
    let items = match &info.base {
        None => own.items.clone(),
        Some(base) => {
            let base = part(base)?;
            if !base.claims.base.is_zero() {
                return Err("its base is no full manifest".to_owned());
            }
            let stays = |(key, _): &(&ItemKey, &Item)| !own.removed.contains(*key);
            let of_base = base.items.iter().filter(stays);
            let items = of_base.chain(own.items.iter());
            Arc::new(items.map(|(key, item)| (key.clone(), item.clone())).collect())
        }
    };
    // Nothing is against a delta: what it said is in the list now.
    if info.base.is_some()
        && let Some(Ok(own)) = parts.get_mut(&info.manifest)
    {
        (own.removed, own.items) = (HashSet::new(), Items::default());
    }
    lists.insert(info.manifest, items.clone());
    Ok(items)
}

/// Keys that opened manifests so far.
struct Keys<'a> {
    through: &'a OpenedPoint,
    opener: &'a Opener,
    heads: &'a KnownHeads,
    sets: Vec<(Arc<Keyring>, SigningPublicKey)>,
}

impl Keys<'_> {
    async fn open(
        &mut self,
        id: BundleId,
        bytes: Vec<u8>,
        info: &PointInfo,
        wanted: &Wanted,
    ) -> Result<Part, PointError> {
        let bytes = Arc::new(bytes);
        for place in (0..self.sets.len()).rev() {
            match self.try_with(place, id, &bytes, info, wanted).await? {
                // Older than what these keys go back to, or of the time before they were lost.
                Err(
                    OpenError::UnknownDek(_) | OpenError::Header(HeaderError::WrongSigner { .. }),
                ) => {}
                opened => return opened.map_err(opening("the manifest")),
            }
        }
        self.unlock(info).await?;
        let opened = self.try_with(self.sets.len() - 1, id, &bytes, info, wanted).await?;
        opened.map_err(opening("the manifest"))
    }

    async fn try_with(
        &self,
        place: usize,
        id: BundleId,
        bytes: &Arc<Vec<u8>>,
        info: &PointInfo,
        wanted: &Wanted,
    ) -> Result<Result<Part, OpenError>, PointError> {
        let (keyring, signer) = self.sets[place].clone();
        let expect = Expect::of(info.fleet, info.cluster).signed_by(signer).with_id(id);
        let (bytes, wanted) = (bytes.clone(), wanted.clone());
        let opened = self.through.env().blocking("look into a manifest", move || {
            let opened = bundle::open_manifest(&bytes, &keyring, &expect)?;
            let claims = Claims::of(&opened);
            let removed = match opened.manifest.form {
                Form::Full => HashSet::new(),
                Form::Delta { removed, .. } => removed.into_iter().collect(),
            };
            let items = opened.manifest.items.into_iter().filter(|item| wanted(item));
            let items = Arc::new(items.map(|item| (item.key.clone(), item)).collect());
            Ok(Part { claims, signer, removed, items })
        });
        Ok(opened.await?)
    }

    /// Takes the keys of a point from its own key bundle.
    async fn unlock(&mut self, info: &PointInfo) -> Result<(), PointError> {
        let store = &**self.through.store();
        let wraps = read_whole(store, info.wraps).await?;
        let keys = read_whole(store, info.key_bundle).await?;
        let known = self.heads.cluster(info.cluster);
        let unlocked = match unlock(info, self.opener, known, &wraps, &keys) {
            // The newest keyring remembers the KEKs before its own.
            Err(error) if error.code() == Code::WrongKey => {
                let former = Opener::Keyring(self.through.keyring().clone());
                unlock(info, &former, known, &wraps, &keys).map_err(|_| error)?
            }
            unlocked => unlocked?,
        };
        let signer = unlocked.keys.keyring.signing_key().public();
        self.sets.push((Arc::new(unlocked.keys.keyring), signer));
        Ok(())
    }
}

#[cfg(test)]
#[path = "history_tests.rs"]
mod tests;
