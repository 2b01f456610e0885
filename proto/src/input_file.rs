//! Reads input files with a size limit. Every file that a user names, on the command line or in a
//! config, and that is loaded into memory is read here. The limit also applies to pipes and
//! devices, which have no length.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek};
use std::path::Path;

use proto_types::{Code, file_text};
use zeroize::Zeroizing;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// The maximum size of one kind of input file.
#[derive(Debug, Clone, Copy)]
pub struct InputLimit {
    bytes: usize,
    kind: &'static str,
}

impl InputLimit {
    /// Keys, tokens, passwords and bucket credentials.
    pub const CREDENTIAL: Self = Self::new(MIB, "a key, token or password file");
    /// Certificates, CA bundles and TLS keys.
    pub const PEM: Self = Self::new(4 * MIB, "a PEM file");
    /// The TOML config of an agent, a coordinator or a user.
    pub const CONFIG: Self = Self::new(4 * MIB, "a config file");
    /// Keys of Vault or NeuVector, which may be part of a dump of all Secrets of a cluster.
    pub const SECRETS: Self = Self::new(16 * MIB, "a file of keys or Secrets");
    /// The list for `cluster enroll --file`.
    pub const CLUSTER_LIST: Self = Self::new(16 * MIB, "a cluster list");
    /// A kubeconfig, which may embed the certificates of thousands of clusters.
    pub const KUBECONFIG: Self = Self::new(32 * MIB, "a kubeconfig");

    /// A limit that a file format defines. `kind` completes the phrase "the limit for".
    pub const fn new(bytes: usize, kind: &'static str) -> Self {
        Self { bytes, kind }
    }

    /// Reads a whole file. The result is zeroed when it is dropped, and no other copy stays in
    /// memory.
    ///
    /// # Errors
    /// Fails if the file cannot be read or exceeds the limit. Use [`is_too_large`] to distinguish
    /// the two.
    pub fn read(self, path: impl AsRef<Path>) -> io::Result<Zeroizing<Vec<u8>>> {
        self.read_file(open_at_start(path.as_ref())?)
    }

    /// Like [`Self::read`], followed by [`decode`].
    pub fn read_text(self, path: impl AsRef<Path>) -> io::Result<Zeroizing<String>> {
        decode(&self.read(path)?)
    }

    /// Like [`Self::read`], for an open file such as standard input.
    pub fn read_file(self, file: File) -> io::Result<Zeroizing<Vec<u8>>> {
        let metadata = file.metadata()?;
        // On macOS, the length of a pipe is the number of bytes written so far.
        let expected = match usize::try_from(if metadata.is_file() { metadata.len() } else { 0 }) {
            // Pipes, devices and files in /proc have no length.
            Ok(0) => self.bytes,
            Ok(length) if length <= self.bytes => length,
            _ => return Err(self.exceeded()),
        };
        // Reserved at once, because a reallocation would leave a copy of a secret behind.
        let mut buffer = Vec::new();
        buffer.try_reserve_exact(expected + 1)?;
        let content = match file.take(self.bytes as u64 + 1).read_to_end(&mut buffer) {
            Ok(length) if length > self.bytes => Err(self.exceeded()),
            Ok(length) if length == expected => return Ok(buffer.into()),
            Ok(_) => Ok(buffer.clone().into()),
            Err(error) => Err(error),
        };
        // `Zeroizing` would also write to all reserved pages that were never used.
        buffer.fill(0);
        zeroize::optimization_barrier(buffer.as_slice());
        content
    }

    /// Returns the error for input that exceeds this limit.
    pub fn exceeded(self) -> io::Error {
        let size = match self.bytes {
            bytes if bytes >= MIB => format!("{} MiB", bytes / MIB),
            bytes => format!("{} KiB", bytes / KIB),
        };
        let message = format!("it is larger than {size}, the limit for {}", self.kind);
        io::Error::new(ErrorKind::FileTooLarge, message)
    }
}

/// Decodes the content of a file with [`file_text`]. Fails with `InvalidData` if it is not text.
pub fn decode(bytes: &[u8]) -> io::Result<Zeroizing<String>> {
    let invalid = || io::Error::new(ErrorKind::InvalidData, "it is not text; save it as UTF-8");
    file_text(bytes).map(Zeroizing::new).ok_or_else(invalid)
}

/// Whether an error comes from an [`InputLimit`], and not from the operating system.
pub fn is_too_large(error: &io::Error) -> bool {
    error.kind() == ErrorKind::FileTooLarge && error.raw_os_error().is_none()
}

/// Returns the error code for a failure to read an input file.
pub fn error_code(error: &io::Error) -> Code {
    if is_too_large(error) { Code::InvalidArgument } else { Code::LocalIo }
}

/// Opens a file that is too large for memory and is read more than once, such as an exported
/// backup. Pipes and devices are rejected: a pipe cannot be read twice, and opening it again would
/// block forever.
pub fn open_regular(path: &Path) -> io::Result<File> {
    let metadata = path.metadata()?;
    // Reading a directory fails with the system's own message.
    if !metadata.is_file() && !metadata.is_dir() {
        let message = "it is a pipe or a device; save its content to a regular file first";
        return Err(io::Error::new(ErrorKind::InvalidInput, message));
    }
    open_at_start(path)
}

/// Opens a file for reading from its start. On macOS, opening `/dev/stdin` or `/dev/fd/N` shares the
/// position of that descriptor, which an earlier read has moved.
fn open_at_start(path: &Path) -> io::Result<File> {
    let mut file = File::open(path)?;
    if file.metadata()?.is_file() && file.stream_position().is_ok_and(|position| position > 0) {
        file.rewind()?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::fd::OwnedFd;

    use super::*;

    #[test]
    fn text_is_decoded_and_never_repaired() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            InputLimit::CONFIG.read_text(&file).map(|text| text.to_string()).map_err(|it| it.kind())
        };
        assert_eq!(read(b"\xef\xbb\xbfa\r\n"), Ok("a\r\n".to_owned()));
        assert_eq!(read(b"\xff\xfea\0"), Ok("a".to_owned()));
        assert_eq!(read(b"caf\xe9"), Err(ErrorKind::InvalidData));
    }

    #[test]
    fn input_is_accepted_up_to_exactly_the_limit() {
        let limit = InputLimit::new(KIB, "a test file");
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("input");
        for length in [0, 1, KIB - 1, KIB, KIB + 1] {
            let content = vec![b'x'; length];
            std::fs::write(&path, &content).unwrap();
            let (reader, mut writer) = io::pipe().unwrap();
            writer.write_all(&content).unwrap();
            drop(writer);
            for read in [limit.read(&path), limit.read_file(OwnedFd::from(reader).into())] {
                match read {
                    Ok(bytes) => assert!(length <= KIB && *bytes == content, "{length}"),
                    Err(error) => assert!(length > KIB && is_too_large(&error), "{length}"),
                }
            }
        }
    }
}
