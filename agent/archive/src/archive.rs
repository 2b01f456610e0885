//! The archive around a state, the same for Vault and Consul: gzip, tar, `meta.json`, `state.bin`, `SHA256SUMS`, and
//! for Vault `SHA256SUMS.sealed`. It is read to its very end, for servers answer 200 whatever they then send.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read};

use flate2::bufread::GzDecoder;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::Flaw;

pub(crate) const SEALED_SUMS: &str = "SHA256SUMS.sealed";
/// Servers read 8 KiB of these.
const SMALL_BYTES_MAX: u64 = 1 << 20;
const BLOCK: u64 = 512;
/// No tar program fills up with more.
const PADDING_MAX: u64 = 1 << 20;
pub(crate) const BUFFER: usize = 256 << 10;

/// What `meta.json` says.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Meta {
    /// Of the newest write that the state has for sure.
    pub index: u64,
    /// Of that write.
    pub term: u64,
    /// Bytes of `state.bin`.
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

/// A member of the cluster that a snapshot is of.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub struct Server {
    /// Its name in Raft.
    #[serde(rename(deserialize = "ID"))]
    pub id: String,
    /// Where the others reach it.
    #[serde(rename(deserialize = "Address"))]
    pub address: String,
}

impl Meta {
    /// The members of the cluster.
    #[must_use]
    pub fn servers(&self) -> &[Server] {
        self.configuration.servers.as_deref().unwrap_or_default()
    }
}

/// An archive whose members are whole.
#[derive(Debug, Clone)]
pub struct Archive {
    /// What it says of itself.
    pub meta: Meta,
    /// When it was written, in seconds since 1970 by the server's clock.
    pub taken: u64,
    /// How it differs from what servers write.
    pub repacked: Option<&'static str>,
    pub(crate) sums: Vec<u8>,
    pub(crate) sealed_sums: Option<Vec<u8>>,
    /// Where `state.bin` begins in the tar.
    pub(crate) state_at: u64,
}

/// The tar in a file.
pub(crate) enum Tar<R> {
    Packed(Box<GzDecoder<BufReader<R>>>),
    /// As a browser may save it.
    Plain(BufReader<R>),
}

impl<R: Read> Tar<R> {
    pub(crate) fn of(from: R) -> Result<Self, Flaw> {
        let mut from = BufReader::with_capacity(BUFFER, from);
        let head = from.fill_buf().map_err(Flaw::Unreadable)?;
        match head {
            [0x1f] | [0x1f, 0x8b, ..] => Ok(Self::Packed(Box::new(GzDecoder::new(from)))),
            _ if is_tar(head) => Ok(Self::Plain(from)),
            _ => Err(Flaw::Other(looks_like(head))),
        }
    }
}

impl<R: Read> Read for Tar<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Packed(from) => from.read(into),
            Self::Plain(from) => from.read(into),
        }
    }
}

fn is_tar(head: &[u8]) -> bool {
    head.get(257..262) == Some(b"ustar")
}

fn looks_like(head: &[u8]) -> &'static str {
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

/// Counts and sums what is read, and remembers whether there was no more.
struct Counted<R> {
    from: R,
    bytes: u64,
    sum: Option<Sha256>,
    is_over: bool,
}

impl<R> Counted<R> {
    const fn new(from: R, sum: Option<Sha256>) -> Self {
        Self { from, bytes: 0, sum, is_over: false }
    }
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(into)?;
        self.bytes += read as u64;
        self.is_over |= read == 0 && !into.is_empty();
        self.sum.iter_mut().for_each(|sum| sum.update(&into[..read]));
        Ok(read)
    }
}

#[derive(Default)]
struct Members {
    small: BTreeMap<&'static str, Vec<u8>>,
    state: Option<State>,
    taken: u64,
    /// Where the last one ends in the tar.
    end: u64,
    order: Vec<&'static str>,
}

struct State {
    at: u64,
    bytes: u64,
    sum: [u8; 32],
    /// What its reader found: a wrong sum says better what happened.
    flaw: Option<Flaw>,
}

const NAMES: [&str; 4] = ["meta.json", "state.bin", "SHA256SUMS", SEALED_SUMS];

/// Reads an archive to its end, and hands its state to `state` on the way. What that saw counts only if this ends
/// well.
pub(crate) fn read(
    from: impl Read,
    state: &mut dyn FnMut(&mut dyn BufRead) -> Result<(), Flaw>,
) -> Result<Archive, Flaw> {
    let mut tar = tar::Archive::new(Counted::new(Tar::of(from)?, None));
    let members = members(&mut tar, state);
    let mut rest = tar.into_inner();
    let mut members = match members {
        Err(Flaw::Damaged(_)) if rest.is_over && rest.bytes > 0 => {
            return Err(Flaw::Cut("inside the tar archive"));
        }
        members => members?,
    };
    let repacked = end(&mut rest, &members)?;
    let mut small = |name| members.small.remove(name).ok_or(Flaw::Lacks(name));
    let (meta, sums, sealed_sums) = (small(NAMES[0])?, small(NAMES[2]), small(SEALED_SUMS).ok());
    let state = members.state.ok_or(Flaw::Lacks("state.bin"))?;
    let sums = sums?;
    check_sums(&sums, &Sha256::digest(&meta), &state.sum)?;
    let meta: Meta = serde_json::from_slice(&meta)
        .map_err(|_| Flaw::Other("an archive whose meta.json is not Raft snapshot metadata"))?;
    if meta.version != 1 {
        return Err(Flaw::Unknown("meta.json has a format version other than 1"));
    }
    if meta.size != state.bytes {
        return Err(Flaw::Damaged("the size of state.bin does not match meta.json"));
    }
    if let Some(flaw) = state.flaw {
        return Err(flaw);
    }
    Ok(Archive { meta, taken: members.taken, repacked, sums, sealed_sums, state_at: state.at })
}

fn members<R: Read>(
    tar: &mut tar::Archive<R>,
    read_state: &mut dyn FnMut(&mut dyn BufRead) -> Result<(), Flaw>,
) -> Result<Members, Flaw> {
    let mut members = Members::default();
    let between = Flaw::at("before the last archive member");
    for entry in tar.entries().map_err(&between)? {
        let mut entry = match entry.map_err(&between) {
            Err(Flaw::Damaged(what)) if members.order.is_empty() && what.contains("tar") => {
                return Err(Flaw::Other("gzip data that does not contain a tar archive"));
            }
            entry => entry?,
        };
        let name = entry.path_bytes().into_owned();
        let Some(name) = NAMES.into_iter().find(|known| known.as_bytes() == name) else {
            return Err(match members.order.is_empty() {
                true => Flaw::Other("an archive of unrelated files"),
                false => Flaw::Damaged("the archive has an unexpected member"),
            });
        };
        if members.order.contains(&name) || !entry.header().entry_type().is_file() {
            return Err(Flaw::Damaged("an archive member is duplicated or is not a regular file"));
        }
        members.order.push(name);
        members.taken = members.taken.max(entry.header().mtime().unwrap_or(0));
        let (at, size) = (entry.raw_file_position(), entry.size());
        members.end = at.saturating_add(size.div_ceil(BLOCK).saturating_mul(BLOCK));
        if name == "state.bin" {
            let within = Flaw::at("inside state.bin");
            let summed = Counted::new(&mut entry, Some(Sha256::new()));
            let mut from = BufReader::with_capacity(BUFFER, summed);
            let flaw = match read_state(&mut from) {
                Err(flaw @ Flaw::Unreadable(_)) => return Err(flaw),
                read => read.err(),
            };
            io::copy(&mut from, &mut io::sink()).map_err(&within)?;
            let Counted { bytes, sum, .. } = from.into_inner();
            if bytes < size {
                return Err(within(io::ErrorKind::UnexpectedEof.into()));
            }
            let sum = sum.unwrap_or_default().finalize().into();
            members.state = Some(State { at, bytes, sum, flaw });
        } else if size > SMALL_BYTES_MAX {
            return Err(Flaw::Damaged(
                "an archive member other than state.bin is larger than 1 MiB",
            ));
        } else {
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes).map_err(&between)?;
            if (bytes.len() as u64) < size {
                return Err(Flaw::Cut("inside an archive member"));
            }
            members.small.insert(name, bytes);
        }
    }
    Ok(members)
}

/// Reads what follows the last member; says how the archive differs from what servers write.
fn end<R: Read>(
    rest: &mut Counted<Tar<R>>,
    members: &Members,
) -> Result<Option<&'static str>, Flaw> {
    let mut after = Vec::new();
    let read = rest.by_ref().take(PADDING_MAX).read_to_end(&mut after);
    read.map_err(Flaw::at("before the end of the gzip stream"))?;
    if !rest.is_over || after.iter().any(|byte| *byte != 0) {
        return Err(Flaw::Damaged("unexpected data follows the tar archive"));
    }
    let padding = rest.bytes.saturating_sub(members.end);
    if padding < 2 * BLOCK {
        return Err(Flaw::Cut("before the end of the tar archive"));
    }
    let Tar::Packed(gzip) = &mut rest.from else {
        return Ok(Some("it is not gzip-compressed"));
    };
    if !gzip.get_mut().fill_buf().map_err(Flaw::Unreadable)?.is_empty() {
        return Err(Flaw::Damaged("unexpected data follows the gzip stream"));
    }
    Ok(match padding == 2 * BLOCK {
        true if NAMES.starts_with(&members.order) => None,
        // Whatever is missing is told by its name.
        true if members.order.len() < 3 => None,
        true => Some("its members are in the wrong order"),
        false => Some("the tar archive ends with more than two empty blocks"),
    })
}

fn check_sums(sums: &[u8], meta: &[u8], state: &[u8]) -> Result<(), Flaw> {
    let text = String::from_utf8_lossy(sums);
    let lines: Vec<Vec<&str>> =
        text.lines().map(|line| line.split_whitespace().collect()).collect();
    let has = |name: &str, sum: &[u8]| lines.iter().any(|line| *line == [&hex::encode(sum), name]);
    if !has("meta.json", meta) {
        return Err(Flaw::Damaged("the checksum of meta.json does not match SHA256SUMS"));
    }
    if !has("state.bin", state) {
        return Err(Flaw::Damaged("the checksum of state.bin does not match SHA256SUMS"));
    }
    match lines.len() {
        2 => Ok(()),
        _ => Err(Flaw::Damaged("SHA256SUMS lists more than two files")),
    }
}
