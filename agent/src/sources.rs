//! What an agent collects from. All that is known of one kind of source is in its folder here, and
//! the list of `KINDS` names it; nobody else asks of which kind a source is. Sources know nothing of
//! keys, bundles or the fleet, and never say that they are complete without having looked.

pub mod command;
pub mod consul;
pub mod directory;
mod follower;
mod guard;
mod held;
mod kind;
pub mod kubernetes;
pub(crate) mod loss;
pub mod neuvector;
mod pieces;
mod trouble;
mod unmatched;
pub mod vault;

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use bundle::{FileTime, ItemKind, Xattr};
use proto_types::Code;

pub(crate) use bundle::Xattr as Attribute;
pub use directory::DirectorySource;
pub(crate) use follower::{Follower, Followers};
pub(crate) use guard::{Guard, Listener, SeenPoint, Watch};
pub(crate) use held::HeldSource;
pub(crate) use kind::{Items, Kind, Name, Opening, Said, Settings, Table};
pub use kind::{SourceConfig, configs_of};
pub(crate) use pieces::Held;
pub use pieces::{Cut, PIECE_BYTES, PieceData, Pieces, by_content, evenly};
pub(crate) use trouble::Extent;
pub use trouble::{Details, Trouble};
pub(crate) use unmatched::unmatched;

/// Every kind of source.
pub(crate) const KINDS: [&Kind; 6] = [
    &directory::KIND,
    &kubernetes::KIND,
    &command::KIND,
    &vault::KIND,
    &consul::KIND,
    &neuvector::KIND,
];

/// Where an entry's content goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// Compressed into the config bundle.
    Config,
    /// Padded into the config bundle, so that its length tells little.
    Secret,
    /// Into the key bundle.
    KeyBundle,
}

/// What tells one state of an entry from another. Only its source knows what it is made of; two equal
/// ones mean that nothing of the entry changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version([u8; Self::BYTES]);

impl Version {
    /// Its length.
    pub const BYTES: usize = 16;

    /// As its source made it.
    #[must_use]
    pub const fn new(bytes: [u8; Self::BYTES]) -> Self {
        Self(bytes)
    }

    /// Its bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; Self::BYTES] {
        &self.0
    }
}

/// What a file has beside its content, and what else becomes a file when it is restored into a
/// directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attributes {
    /// Permission bits, without the kind.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// When the content changed.
    pub modified: FileTime,
}

impl Attributes {
    /// Those of what is no file where it comes from: for its owner's eyes.
    pub const PRIVATE: Self =
        Self { mode: 0o600, uid: 0, gid: 0, modified: FileTime { seconds: 0, nanos: 0 } };
}

/// Entries of a source with the same number belong together, as a state and the keys that open it do: a
/// point has all of them as they were read, or all as the last point has them, or none.
pub type Bond = NonZeroU32;

/// One restorable thing that a source listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Path relative to the source's root, bytes; empty for the root itself.
    pub path: Vec<u8>,
    /// What it is.
    pub kind: ItemKind,
    /// Bytes of content, as far as that is known before it is read; else 0.
    pub size: u64,
    /// As listed.
    pub attributes: Attributes,
    /// `None`: nobody can tell whether it changed, and it is read each time.
    pub version: Option<Version>,
    /// Where its content goes.
    pub place: Place,
    /// What it belongs together with.
    pub bond: Option<Bond>,
}

/// Troubles with their paths, which are for the local log only (invariant K1).
pub type Troubles = Vec<(Trouble, Vec<u8>)>;

/// What there is to say of a source beside its entries.
#[derive(Debug, Default)]
pub struct Listing {
    /// What could not be listed.
    pub troubles: Troubles,
    /// Of what nobody knows whether it is there: what the last point holds of it stays.
    pub unknown: Unknown,
    /// Stored in the manifest: see [`bundle::SourceMetadata`]. Empty for most sources.
    pub metadata: Vec<u8>,
}

/// Paths at and below which nobody knows what there is. What cannot be asked for was not deleted.
#[derive(Debug, Default)]
pub struct Unknown {
    paths: BTreeSet<Vec<u8>>,
    /// Paths below those that were listed all the same.
    listed: BTreeSet<Vec<u8>>,
}

impl Unknown {
    /// Whether there are none.
    pub(crate) fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Whether a path is at or below one; the nearest says so.
    pub(crate) fn covers(&self, path: &[u8]) -> bool {
        let says = |path: &[u8]| match (self.paths.contains(path), self.listed.contains(path)) {
            (true, _) => Some(true),
            (false, true) => Some(false),
            (false, false) => None,
        };
        std::iter::once(path).chain(above(path)).find_map(says).unwrap_or(false)
    }

    pub(crate) fn add(&mut self, path: Vec<u8>) {
        self.paths.insert(path);
    }

    pub(crate) fn except(&mut self, path: Vec<u8>) {
        self.listed.insert(path);
    }
}

/// The paths above one, the root last.
pub(crate) fn above(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(parent(path), |path| parent(path))
}

fn parent(path: &[u8]) -> Option<&[u8]> {
    let end = path.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
    (!path.is_empty()).then_some(&path[..end])
}

impl Listing {
    /// Notes a path of which nobody knows what is there, or below it.
    pub(crate) fn note_unknown(&mut self, path: Vec<u8>) {
        self.unknown.add(path.clone());
        self.troubles.push((Trouble::UNREADABLE, path));
    }
}

/// Why nothing of a source can be taken.
#[derive(Debug, thiserror::Error)]
#[error("{words}")]
pub struct SourceError {
    source_name: String,
    code: Code,
    words: String,
    cause: Option<Trouble>,
}

impl SourceError {
    /// With what is wrong, in words that name the source.
    #[must_use]
    pub fn new(source: &str, code: Code, words: String) -> Self {
        Self { source_name: source.to_owned(), code, words, cause: None }
    }

    /// The same with what people are told beside that it is out of reach.
    pub(crate) fn because(self, cause: Option<Trouble>) -> Self {
        Self { cause, ..self }
    }

    /// What people are told.
    pub(crate) fn troubles(&self) -> impl Iterator<Item = Trouble> {
        std::iter::once(Trouble::OUT_OF_REACH).chain(self.cause)
    }

    /// It was listed, and then did not answer any more.
    pub(crate) fn lost(source: &str) -> Self {
        let words = format!("the source {source} stopped responding");
        Self::new(source, Code::Unavailable, words)
    }

    /// The label of the source that is out of reach.
    #[must_use]
    pub fn source_name(&self) -> &str {
        &self.source_name
    }

    /// The stable code of this error.
    #[must_use]
    pub const fn code(&self) -> Code {
        self.code
    }
}

/// Why one entry could not be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadError {
    /// It is gone since it was listed, which is nobody's fault.
    Vanished,
    /// Its source knows why, and a person should.
    Because(Trouble),
    /// It is there and cannot be read.
    Unreadable(std::io::ErrorKind),
    /// The source itself does not answer any more: nothing else of it can be read either.
    OutOfReach,
}

/// An entry that is being read. What has no content has no pieces.
pub trait Reading: Send {
    /// The next piece of its content, `None` at the end. Whoever reads decides where to cut: best where
    /// equal content is likely to begin again, for equal pieces are sealed once.
    ///
    /// # Errors
    /// When reading fails.
    fn piece(&mut self) -> Result<Option<PieceData>, ReadError>;

    /// What it was, once all of its pieces were read.
    ///
    /// # Errors
    /// When it cannot be said, or is not whole: what was read counts for nothing then.
    fn end(&mut self) -> Result<End, ReadError>;
}

/// What an entry was when it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct End {
    /// As of when it was read.
    pub attributes: Attributes,
    /// What it may be compared with next time; `None`: it is to be read again.
    pub version: Option<Version>,
    /// Where a symbolic link leads; empty for all else.
    pub link_target: Vec<u8>,
    /// Names with the same number are one file.
    pub hard_link: Option<u64>,
    /// Extended attributes, sorted by name.
    pub xattrs: Vec<Xattr>,
    /// What a person should know of it, though it was read.
    pub trouble: Option<Trouble>,
    /// Whether it changed while it was read: then it is read again.
    pub has_changed: bool,
}

impl End {
    /// Of something that is no file, and stood still.
    #[must_use]
    pub const fn of(version: Option<Version>) -> Self {
        Self {
            attributes: Attributes::PRIVATE,
            version,
            link_target: Vec::new(),
            hard_link: None,
            xattrs: Vec::new(),
            trouble: None,
            has_changed: false,
        }
    }
}

/// What a source says of itself after the reading.
#[derive(Debug, Default)]
pub struct Proof {
    /// What keeps it from being complete.
    pub troubles: Troubles,
    /// Whether it lacks something that was there all the time: another backup follows at once.
    pub is_owed_another: bool,
}

/// What can be backed up. Blocking: run it off the async threads.
pub trait Source: Send + Sync {
    /// The label in manifests.
    fn name(&self) -> &str;

    /// Looks at everything, reads nothing, and hands over each entry as it is found, in the order of paths.
    ///
    /// # Errors
    /// When the source is out of reach; single entries are troubles of the listing.
    fn list(&self, found: &mut dyn FnMut(Entry)) -> Result<Listing, SourceError>;

    /// Begins to read an entry that was listed.
    ///
    /// # Errors
    /// When it is gone or cannot be read.
    fn read(&self, entry: &Entry) -> Result<Box<dyn Reading + '_>, ReadError>;

    /// Says, after everything that changed was read, whether that is what it is taken for. Only the source knows
    /// what could have gone wrong meanwhile.
    ///
    /// # Errors
    /// When nothing of what was read may count: the point has what the last one had.
    fn prove(&self) -> Result<Proof, SourceError> {
        Ok(Proof::default())
    }

    /// Explains why reading failed, if the source knows more than its [`Trouble`] says. The text may contain item
    /// names or secrets, so it must stay on this machine (invariant K1).
    fn read_failure(&self) -> Option<String> {
        None
    }

    /// Ends what still runs for it, before it returns: the backup is over, or was interrupted. In that case another
    /// thread may be reading, and the program ends without waiting for that one. Waits for nothing.
    fn close(&self) {}

    /// Whether the config takes what has this path.
    fn chooses(&self, _path: &[u8]) -> bool {
        true
    }

    /// The vendor's own sealing inside this source's data, where it has one under a fixed key.
    fn fixed_key(&self) -> Option<&dyn FixedKey> {
        None
    }
}

/// All entries of a source, and what else it says.
///
/// # Errors
/// When it is out of reach.
pub fn list_all(source: &dyn Source) -> Result<(Vec<Entry>, Listing), SourceError> {
    let mut entries = Vec::new();
    let listing = source.list(&mut |entry| entries.push(entry))?;
    Ok((entries, listing))
}

/// A vendor's sealing under a key that is the same everywhere, and so known to everybody: what is
/// under it counts as clear text. The agent takes such content for secret and seals it under the
/// cluster's keys, whatever the source said of the entry, and a finding tells people.
pub trait FixedKey: Send + Sync {
    /// Whether this piece of an entry's content holds values that open under the fixed key. Opens them
    /// to know; what it finds is wiped, and never leaves it.
    fn is_in(&self, entry: &Entry, piece: &[u8]) -> bool;
}
