//! Parses and validates the snapshot archive format that Vault and Consul share: a gzipped tar of
//! `meta.json`, `state.bin`, `SHA256SUMS` and, for Vault, `SHA256SUMS.sealed`.
//!
//! The archive is always read to the end, because servers respond with status 200 even if the
//! transfer then fails.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read};

use flate2::bufread::GzDecoder;
use proto_types::{LogTime, Sha256};
use serde::{Deserialize, Serialize};

use crate::ArchiveError;

pub(crate) const SEALED_SUMS: &str = "SHA256SUMS.sealed";
/// Maximum size of a member other than `state.bin`. The servers themselves read 8 KiB of these
/// members.
const SMALL_BYTES_MAX: u64 = 1 << 20;
const BLOCK: u64 = 512;
/// Maximum padding after the last member. No tar implementation writes more.
const PADDING_MAX: u64 = 1 << 20;
pub(crate) const BUFFER: usize = 256 << 10;

/// The contents of `meta.json`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RaftSnapshotMeta {
    /// Raft index of the newest write that the state is guaranteed to include.
    pub index: u64,
    /// Raft term of that write.
    pub term: u64,
    /// Size of `state.bin` in bytes.
    pub size: u64,
    version: u64,
    #[serde(default)]
    configuration: Configuration,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Configuration {
    servers: Option<Vec<Server>>,
}

/// A member of the Raft cluster from which the snapshot was taken.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub struct Server {
    /// Raft server ID.
    #[serde(rename(deserialize = "ID"))]
    pub id: String,
    /// Raft peer address.
    #[serde(rename(deserialize = "Address"))]
    pub address: String,
}

impl RaftSnapshotMeta {
    /// Returns the members of the Raft cluster.
    pub fn servers(&self) -> &[Server] {
        self.configuration.servers.as_deref().unwrap_or_default()
    }
}

/// An archive whose members passed their checksums.
#[derive(Debug, Clone)]
pub struct Archive {
    pub meta: RaftSnapshotMeta,
    /// Creation time in Unix seconds, according to the server's clock.
    pub taken: u64,
    /// How the packaging differs from a server-written archive, if it does.
    pub repacked: Option<&'static str>,
    pub(crate) sums: Vec<u8>,
    pub(crate) sealed_sums: Option<Vec<u8>>,
    /// Offset of `state.bin` in the tar stream.
    pub(crate) state_at: u64,
    /// Recognizes the state when it is read again. Without SHA instructions, this is ten times faster than
    /// its checksum.
    state_hash: blake3::Hash,
}

/// Reads the tar stream of a snapshot file, decompressing it if necessary.
pub(crate) enum TarReader<R> {
    Packed(Box<GzDecoder<BufReader<R>>>),
    /// Uncompressed, as a browser may save it.
    Plain(BufReader<R>),
}

impl<R: Read> TarReader<R> {
    pub(crate) fn of(from: R) -> Result<Self, ArchiveError> {
        let mut from = BufReader::with_capacity(BUFFER, from);
        let head = from.fill_buf().map_err(ArchiveError::Unreadable)?;
        match head {
            [0x1f] | [0x1f, 0x8b, ..] => Ok(Self::Packed(Box::new(GzDecoder::new(from)))),
            _ if is_tar(head) => Ok(Self::Plain(from)),
            _ => Err(ArchiveError::Other(describe_content(head))),
        }
    }
}

impl<R: Read> Read for TarReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Packed(from) => from.read(into),
            Self::Plain(from) => from.read(into),
        }
    }
}

/// Returns when a snapshot was taken, by the server's clock. It needs only the start of the archive.
pub fn time_taken(start: &[u8]) -> Option<LogTime> {
    let mut tar = tar::Archive::new(TarReader::of(start).ok()?);
    let seconds = tar.entries().ok()?.next()?.ok()?.header().mtime().ok()?;
    (seconds > 0).then(|| LogTime::from_millis(seconds.saturating_mul(1000)))
}

fn is_tar(head: &[u8]) -> bool {
    head.get(257..262) == Some(b"ustar")
}

fn describe_content(head: &[u8]) -> &'static str {
    let text = head.trim_ascii_start();
    match head {
        [] => {
            "empty (a standby node returns an empty body when its redirect to the leader is not \
         followed)"
        }
        _ if text.starts_with(b"{\"errors\"") => "an error response from the server",
        _ if text.starts_with(b"{") => "JSON",
        _ if text.starts_with(b"<") => "an HTML page",
        [b'P', b'K', 3, 4, ..] => "a zip archive (unzip it first)",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => "zstd-compressed, like a coordinator snapshot",
        _ if head.get(16..20) == Some(&[0xed, 0xda, 0x0c, 0xed]) => {
            "a server's database file, such as vault.db"
        }
        _ if head.iter().take(512).all(|byte| *byte >= b' ' || byte.is_ascii_whitespace()) => {
            "plain text"
        }
        _ => "neither gzip nor tar",
    }
}

/// A reader that counts bytes, optionally hashes them, and records EOF.
struct CountingReader<R> {
    from: R,
    bytes: u64,
    sum: Option<Sha256>,
    hash: Option<blake3::Hasher>,
    is_over: bool,
}

impl<R> CountingReader<R> {
    const fn new(from: R, sum: Option<Sha256>, hash: Option<blake3::Hasher>) -> Self {
        Self { from, bytes: 0, sum, hash, is_over: false }
    }
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(into)?;
        self.bytes += read as u64;
        self.is_over |= read == 0 && !into.is_empty();
        self.sum.iter_mut().for_each(|sum| sum.update(&into[..read]));
        self.hash.iter_mut().for_each(|hash| _ = hash.update(&into[..read]));
        Ok(read)
    }
}

#[derive(Default)]
struct ArchiveMembers {
    small: BTreeMap<&'static str, Vec<u8>>,
    state: Option<StateMember>,
    taken: u64,
    /// Offset of the end of the last member in the tar stream.
    end: u64,
    order: Vec<&'static str>,
}

struct StateMember {
    at: u64,
    bytes: u64,
    /// `None` if the archive is read again.
    sum: Option<[u8; 32]>,
    hash: blake3::Hash,
    /// The state parser's error. It is deferred because a checksum mismatch is the more useful
    /// diagnosis.
    flaw: Option<ArchiveError>,
}

const NAMES: [&str; 4] = ["meta.json", "state.bin", "SHA256SUMS", SEALED_SUMS];

/// Reads an archive to the end, streaming `state.bin` to the `state` callback. The data passed to
/// the callback is valid only if this returns `Ok`. If it was read before, its state must equal that of `earlier`.
pub(crate) fn read(
    from: impl Read,
    earlier: Option<&Archive>,
    state: &mut dyn FnMut(&mut dyn BufRead) -> Result<(), ArchiveError>,
) -> Result<Archive, ArchiveError> {
    let mut tar = tar::Archive::new(CountingReader::new(TarReader::of(from)?, None, None));
    let members = members(&mut tar, earlier.is_none().then(Sha256::new), state);
    let mut rest = tar.into_inner();
    let mut members = match members {
        Err(ArchiveError::Damaged(_)) if rest.is_over && rest.bytes > 0 => {
            return Err(ArchiveError::Cut("inside the tar archive"));
        }
        members => members?,
    };
    let repacked = check_trailer(&mut rest, &members)?;
    let mut small = |name| members.small.remove(name).ok_or(ArchiveError::Lacks(name));
    let (meta, sums, sealed_sums) = (small(NAMES[0])?, small(NAMES[2]), small(SEALED_SUMS).ok());
    let state = members.state.ok_or(ArchiveError::Lacks("state.bin"))?;
    let sums = sums?;
    if earlier.is_some_and(|it| it.state_hash != state.hash) {
        return Err(ArchiveError::Damaged("the file changed while it was being read"));
    }
    state.sum.map_or(Ok(()), |sum| check_sums(&sums, &Sha256::digest(&meta), &sum))?;
    let meta: RaftSnapshotMeta = serde_json::from_slice(&meta).map_err(|_| {
        ArchiveError::Other("an archive whose meta.json is not Raft snapshot metadata")
    })?;
    if meta.version != 1 {
        return Err(ArchiveError::Unknown("meta.json has a format version other than 1"));
    }
    if meta.size != state.bytes {
        return Err(ArchiveError::Damaged("the size of state.bin does not match meta.json"));
    }
    if let Some(flaw) = state.flaw {
        return Err(flaw);
    }
    let (state_at, state_hash) = (state.at, state.hash);
    Ok(Archive { meta, taken: members.taken, repacked, sums, sealed_sums, state_at, state_hash })
}

fn members<R: Read>(
    tar: &mut tar::Archive<R>,
    mut sum: Option<Sha256>,
    read_state: &mut dyn FnMut(&mut dyn BufRead) -> Result<(), ArchiveError>,
) -> Result<ArchiveMembers, ArchiveError> {
    let mut members = ArchiveMembers::default();
    let between = ArchiveError::at("before the last archive member");
    for entry in tar.entries().map_err(&between)? {
        let mut entry = match entry.map_err(&between) {
            Err(ArchiveError::Damaged(what))
                if members.order.is_empty() && what.contains("tar") =>
            {
                return Err(ArchiveError::Other("gzip data that does not contain a tar archive"));
            }
            entry => entry?,
        };
        let name = entry.path_bytes().into_owned();
        let Some(name) = NAMES.into_iter().find(|known| known.as_bytes() == name) else {
            return Err(match members.order.is_empty() {
                true => ArchiveError::Other("an archive of unrelated files"),
                false => ArchiveError::Damaged("the archive has an unexpected member"),
            });
        };
        if members.order.contains(&name) || !entry.header().entry_type().is_file() {
            return Err(ArchiveError::Damaged(
                "an archive member is duplicated or is not a regular file",
            ));
        }
        members.order.push(name);
        members.taken = members.taken.max(entry.header().mtime().unwrap_or(0));
        let (at, size) = (entry.raw_file_position(), entry.size());
        members.end = at.saturating_add(size.div_ceil(BLOCK).saturating_mul(BLOCK));
        if name == "state.bin" {
            let within = ArchiveError::at("inside state.bin");
            let summed = CountingReader::new(&mut entry, sum.take(), Some(blake3::Hasher::new()));
            let mut from = BufReader::with_capacity(BUFFER, summed);
            let flaw = match read_state(&mut from) {
                Err(flaw @ ArchiveError::Unreadable(_)) => return Err(flaw),
                read => read.err(),
            };
            io::copy(&mut from, &mut io::sink()).map_err(&within)?;
            let CountingReader { bytes, sum, hash, .. } = from.into_inner();
            if bytes < size {
                return Err(within(io::ErrorKind::UnexpectedEof.into()));
            }
            let (sum, hash) = (sum.map(Sha256::finalize), hash.unwrap_or_default().finalize());
            members.state = Some(StateMember { at, bytes, sum, hash, flaw });
        } else if size > SMALL_BYTES_MAX {
            return Err(ArchiveError::Damaged(
                "an archive member other than state.bin is larger than 1 MiB",
            ));
        } else {
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes).map_err(&between)?;
            if (bytes.len() as u64) < size {
                return Err(ArchiveError::Cut("inside an archive member"));
            }
            members.small.insert(name, bytes);
        }
    }
    Ok(members)
}

/// Validates the data after the last member. Returns how the packaging differs from a
/// server-written archive, if it does.
fn check_trailer<R: Read>(
    rest: &mut CountingReader<TarReader<R>>,
    members: &ArchiveMembers,
) -> Result<Option<&'static str>, ArchiveError> {
    let mut after = Vec::new();
    let read = rest.by_ref().take(PADDING_MAX).read_to_end(&mut after);
    read.map_err(ArchiveError::at("before the end of the gzip stream"))?;
    if !rest.is_over || after.iter().any(|byte| *byte != 0) {
        return Err(ArchiveError::Damaged("unexpected data follows the tar archive"));
    }
    let padding = rest.bytes.saturating_sub(members.end);
    if padding < 2 * BLOCK {
        return Err(ArchiveError::Cut("before the end of the tar archive"));
    }
    let TarReader::Packed(gzip) = &mut rest.from else {
        return Ok(Some("it is not gzip-compressed"));
    };
    if !gzip.get_mut().fill_buf().map_err(ArchiveError::Unreadable)?.is_empty() {
        return Err(ArchiveError::Damaged("unexpected data follows the gzip stream"));
    }
    Ok(match padding == 2 * BLOCK {
        true if NAMES.starts_with(&members.order) => None,
        // The caller reports missing members by name.
        true if members.order.len() < 3 => None,
        true => Some("its members are in the wrong order"),
        false => Some("the tar archive ends with more than two empty blocks"),
    })
}

fn check_sums(sums: &[u8], meta: &[u8], state: &[u8]) -> Result<(), ArchiveError> {
    let text = String::from_utf8_lossy(sums);
    let lines: Vec<Vec<&str>> =
        text.lines().map(|line| line.split_whitespace().collect()).collect();
    let has = |name: &str, sum: &[u8]| lines.iter().any(|line| *line == [&hex::encode(sum), name]);
    if !has("meta.json", meta) {
        return Err(ArchiveError::Damaged("the checksum of meta.json does not match SHA256SUMS"));
    }
    if !has("state.bin", state) {
        return Err(ArchiveError::Damaged("the checksum of state.bin does not match SHA256SUMS"));
    }
    match lines.len() {
        2 => Ok(()),
        _ => Err(ArchiveError::Damaged("SHA256SUMS lists more than two files")),
    }
}
