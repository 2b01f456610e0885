//! Data loss detection rules for each kind of source, and the content comparison that they share.
//! Performs no I/O.

use std::collections::HashSet;

use bundle::{Item, ItemKind};
use serde::{Deserialize, Serialize};

use super::loss_scope::ItemPlace;

/// Number of leading bytes that determine the format of some content.
pub const HEAD_BYTES: usize = 4096;
/// Minimum length for detecting the format of content.
const FORMAT_BYTES_MIN: usize = 8;
/// Minimum length for classifying text as encoded or unrelated.
const TEXT_BYTES_MIN: usize = 32;
/// Signatures of formats whose remaining bytes look random.
const SIGNATURES: [&[u8]; 17] = [
    b"\x1f\x8b\x08",
    b"\x28\xb5\x2f\xfd",
    b"\xfd7zXZ",
    b"BZh",
    b"\x04\x22\x4d\x18",
    b"PK\x03\x04",
    b"7z\xbc\xaf",
    b"Rar!",
    b"\x89PNG",
    b"\xff\xd8\xff",
    b"GIF8",
    b"RIFF",
    b"%PDF",
    b"PGDMP",
    b"wOF",
    // DER, as in certificates and PKCS #12 files, and Java key stores.
    b"\x30\x82",
    b"\xfe\xed\xfe\xed",
];

/// Groups of items, each with its name.
pub type Groups = Vec<(Vec<u8>, GroupScope)>;

/// How loss detection treats the items of one kind of source.
#[derive(Debug)]
pub struct LossRules {
    /// How two versions of an item are compared; `None` if the item does not count.
    pub comparison: fn(&Item) -> Option<Comparison>,
    /// The groups that a path belongs to, besides the whole source. If two paths in one directory
    /// have the same groups, so must all paths between them.
    pub groups: fn(&[u8]) -> Groups,
    /// Where the item at a path is, for the scope of a loss.
    pub place: fn(&[u8]) -> ItemPlace,
    /// The flag of `restore` that writes items back to the source. Files have none.
    pub target_flag: Option<&'static str>,
    /// Whether the source is one stream, so that lost records show only in its size.
    pub is_stream: bool,
    /// Whether the item's deletion had begun at the time of the backup.
    pub is_terminating: fn(&Item) -> bool,
    /// Whether the item alone is a loss: a mount with data or a key, which only a full restore recovers.
    /// Its record's value identifies it.
    pub is_irreplaceable: fn(&Item) -> bool,
    /// Set if the source is a server that gets a new ID when it is initialized.
    pub server: Option<ServerRules>,
    /// Whether this root item says that a complete backup does not list the source's other items.
    pub hides_items: fn(&Item) -> bool,
    /// The paths of the items that, if they exist, take the item at this path with them when they
    /// are deleted.
    pub containers: fn(&[u8]) -> Vec<Vec<u8>>,
    /// Set if the items are API objects, whose contents show whether a loss does harm.
    pub objects: Option<ObjectRules>,
}

/// How to recognize and report a server that has replaced the backed-up one.
#[derive(Debug, Clone, Copy)]
pub struct ServerRules {
    /// The server's ID, given the source's root item.
    pub id: fn(&Item) -> Option<String>,
    /// The remedy, in which `BACKUP_ID` stands for the last backup of the original.
    pub remedy: &'static str,
}

/// Returns the paths that an object names, given its own path and content.
pub type NamedPaths<T> = fn(&[u8], &[u8]) -> T;

/// How API objects depend on each other.
#[derive(Debug, Clone, Copy)]
pub struct ObjectRules {
    /// The role of the object at a path.
    pub role: fn(&[u8]) -> Option<ObjectRole>,
    /// The objects without which a workload's pods cannot start, or `None` if it runs no pods.
    pub requirements: NamedPaths<Option<Vec<Vec<u8>>>>,
    /// The objects with which an object is deleted, besides its containers.
    pub owners: NamedPaths<Vec<Vec<u8>>>,
    /// Whether the object with this path and content is no substitute for its lost version: most of its
    /// values are empty, or it is a PVC.
    pub is_useless: fn(&[u8], &[u8]) -> bool,
    /// Whether a change of the object at a path leaves it useless, given the old and the new content.
    /// A restore of the deleted object takes the old one.
    pub is_spoiled: fn(&[u8], &[u8], &[u8]) -> bool,
    /// Whether the object at a path has its old content again, given the old and the new content.
    pub is_restored: fn(&[u8], &[u8], &[u8]) -> bool,
    /// Describes which objects are backed up, given the source's metadata.
    pub selection: fn(&[u8]) -> String,
    /// Returns a test of whether the object at a path is backed up for certain, given the same metadata.
    pub selects: fn(&[u8]) -> PathTest,
}

/// A predicate on an item's path.
pub type PathTest = Box<dyn Fn(&[u8]) -> bool>;

/// The possible effects of an object's loss on others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectRole {
    /// Its deletion deletes its contents: a namespace or a CRD.
    Container,
    /// It runs pods all the time.
    Workload,
    /// It runs pods in another way, as on a schedule.
    Runner,
    /// Pods can require it.
    Dependency,
}

/// The rules for plain files. Directories and empty files hold no data.
pub const FILE_RULES: LossRules = LossRules {
    comparison: |item| match item.kind {
        ItemKind::File => (item.size > 0).then_some(Comparison::Head),
        ItemKind::Directory => None,
        _ => Some(Comparison::Presence),
    },
    groups: |_| Vec::new(),
    place: |path| ItemPlace::in_top_folder(path, ""),
    target_flag: None,
    is_stream: false,
    is_terminating: |_| false,
    is_irreplaceable: |_| false,
    server: None,
    hides_items: |_| false,
    containers: |_| Vec::new(),
    objects: None,
};

/// How to distinguish an overwritten item from an edited one.
#[derive(Debug, Clone, Copy)]
pub enum Comparison {
    /// Every change is an edit; only deletion counts.
    Presence,
    /// Every change replaces the value.
    Value,
    /// [`compare`] decides, from the first bytes.
    Head,
    /// This function decides, from the complete old and new content.
    Document(fn(&[u8], &[u8]) -> Option<Damage>),
}

/// How much of a group must be lost for a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GroupScope {
    /// The whole source.
    Source,
    /// A major part, such as a Vault mount: most of it.
    Broad,
    /// A kind of object: most of it is deleted at once, in several namespaces.
    #[serde(alias = "narrow")]
    Kind,
    /// A part whose values are often updated together: nearly all of it, not counting replaced values.
    Folder,
}

/// What happened to an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Damage {
    /// It is gone or empty.
    Deleted,
    /// Its content lost its format, as after encryption.
    Corrupted,
    /// It has an unrelated value, which may be valid.
    Replaced,
    /// It still exists, but its values are empty, or it has lost its volume.
    Blanked,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Text,
    /// Random-looking base64 or hexadecimal text.
    Encoded,
    /// A binary format.
    Structured,
    Random,
    /// Only `0x00` or only `0xff`.
    Blank,
}

/// Compares two different versions of a file or value. `None` is an ordinary edit.
pub fn compare(old: &[u8], new: &[u8]) -> Option<Damage> {
    use Format::{Blank, Encoded, Random, Structured, Text};
    let (old, new) = (&old[..old.len().min(HEAD_BYTES)], &new[..new.len().min(HEAD_BYTES)]);
    if old == new {
        return None;
    }
    match (format(old), format(new)) {
        (Text, Text) => is_unrelated(old, new).then_some(Damage::Replaced),
        (Blank, _) | (Structured, Structured) => None,
        (Text, _) | (_, Blank) | (Encoded | Structured, Random) => Some(Damage::Corrupted),
        _ => Some(Damage::Replaced),
    }
}

fn format(bytes: &[u8]) -> Format {
    if bytes.len() < FORMAT_BYTES_MIN {
        return Format::Text;
    }
    if [0, 0xff].iter().any(|blank| bytes.iter().all(|byte| byte == blank)) {
        return Format::Blank;
    }
    if SIGNATURES.iter().any(|signature| bytes.starts_with(signature)) {
        return Format::Structured;
    }
    let is_control = |byte: &u8| byte.is_ascii_control() && !b"\t\n\r\x0c\x1b".contains(byte);
    let invalid: usize = bytes.utf8_chunks().map(|chunk| chunk.invalid().len()).sum();
    // Some invalid bytes are allowed, for text in encodings such as Latin-1.
    if (invalid + bytes.iter().filter(|byte| is_control(byte)).count()) * 5 <= bytes.len() {
        return if is_encoded(bytes) { Format::Encoded } else { Format::Text };
    }
    let mut counts = [0_usize; 256];
    bytes.iter().for_each(|byte| counts[usize::from(*byte)] += 1);
    let is_skewed = counts.iter().any(|count| *count > bytes.len() / 32 + 6);
    if is_skewed { Format::Structured } else { Format::Random }
}

/// Returns whether text uses only the base64 alphabet, and switches between letters and digits more
/// often than words do.
fn is_encoded(text: &[u8]) -> bool {
    let text = text.trim_ascii_end();
    let text = text.strip_suffix(b"==").or_else(|| text.strip_suffix(b"=")).unwrap_or(text);
    let class = |byte: u8| (byte.is_ascii_digit(), byte.is_ascii_uppercase());
    let switches = text.windows(2).filter(|pair| class(pair[0]) != class(pair[1])).count();
    text.len() >= TEXT_BYTES_MIN - 2
        && text.iter().all(|byte| byte.is_ascii_alphanumeric() || b"+/\r\n".contains(byte))
        && text.split(|byte| *byte == b'\n').next().is_some_and(|line| line.len() >= 24)
        && text.iter().any(u8::is_ascii_alphabetic)
        && switches * 4 >= text.len()
}

/// Returns whether the new text has at most a tenth of the old text's words.
fn is_unrelated(old: &[u8], new: &[u8]) -> bool {
    fn words(text: &[u8]) -> HashSet<&[u8]> {
        let words = text.split(|byte| byte.is_ascii() && !byte.is_ascii_alphabetic());
        words.filter(|word| word.len() >= 3).collect()
    }
    let (old_words, new_words) = (words(old), words(new));
    old.len().max(new.len()) >= TEXT_BYTES_MIN
        && !old_words.is_empty()
        && old_words.intersection(&new_words).count() * 10 <= old_words.len()
}

/// Returns the first directory of a path below `prefix` as a group.
pub fn top_folder(path: &[u8], prefix: &str, scope: GroupScope) -> Groups {
    let path = path.strip_prefix(prefix.as_bytes()).unwrap_or_default();
    let end = path.iter().position(|byte| *byte == b'/');
    end.map(|end| (path[..end].to_vec(), scope)).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;

    use super::*;

    fn random(length: usize, seed: u8) -> Vec<u8> {
        let mut bytes = vec![0; length];
        blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut bytes);
        bytes
    }

    #[test]
    fn loss_of_format_is_corruption_and_edits_are_not() {
        use Damage::{Corrupted, Replaced};
        let text = b"listen_port = 8080\nlog_level = info\nworkers = 4\n".to_vec();
        let gzip = |seed| [b"\x1f\x8b\x08".to_vec(), random(5000, seed)].concat();
        let base64 = base64::engine::general_purpose::STANDARD.encode(random(300, 1));
        let note = b"Your files are encrypted. Pay to get them back.".to_vec();
        for (old, new, expected) in [
            (text.clone(), [&text[..], b"debug = true\n"].concat(), None),
            (b"v1".to_vec(), b"other".to_vec(), None),
            (text.clone(), b"log_level = gepr\xfcft, gr\xf6\xdfer als sonst\n".to_vec(), None),
            (gzip(1), gzip(2), None),
            (text.clone(), base64.into_bytes(), Some(Corrupted)),
            (text.clone(), hex::encode(random(64, 1)).into_bytes(), Some(Corrupted)),
            (text.clone(), vec![0; 100], Some(Corrupted)),
            (gzip(1), random(5000, 3), Some(Corrupted)),
            (text.clone(), note, Some(Replaced)),
            (random(500, 1), random(500, 2), Some(Replaced)),
        ] {
            assert_eq!(compare(&old, &new), expected, "{}", new.escape_ascii());
        }
        for (length, seed) in [24, 100, 5000].into_iter().flat_map(|n| (0..50).map(move |s| (n, s)))
        {
            assert_eq!(compare(&text, &random(length, seed)), Some(Corrupted), "{length} {seed}");
        }
    }
}
