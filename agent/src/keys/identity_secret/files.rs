//! The files that the identity Secret mirrors. Paths are relative to the agent's directory, and a
//! file's key in the Secret is its name.

use std::io::ErrorKind;
use std::path::Path;

use backup::files::{HomeError, io, replace};
use k8s_openapi::ByteString;
use source_kubernetes::SecretData;

/// The cluster name, the coordinator addresses and the tokens that were tried.
pub const ENROLLMENT: &str = "enrollment.json";
/// The private key of an enrollment request that has not been answered yet.
pub const ENROLLMENT_KEY: &str = "tls/enrollment.key";
/// The trusted root certificates.
pub const CA: &str = "tls/ca.pem";
/// The agent's certificate.
pub const CERTIFICATE: &str = "tls/agent.pem";
/// The certificate's private key.
pub const KEY: &str = "tls/agent.key";
/// The public recovery key that the enrollment token pinned.
pub const RECOVERY_KEY: &str = "recovery.pub";
/// The key that signs the cluster's backups.
pub const SIGNING_KEY: &str = "state/signing.key";
/// A signing key that is to replace the registered one.
pub const NEXT_SIGNING_KEY: &str = "state/signing.next";

/// Files that are valid only together. A renewal passes through states that need the third one.
const CERTIFICATE_FILES: [&str; 3] = [CERTIFICATE, KEY, "tls/agent.key.next"];

/// The other files that are always mirrored.
const SMALL_FILES: [&str; 14] = [
    ENROLLMENT,
    ENROLLMENT_KEY,
    CA,
    RECOVERY_KEY,
    SIGNING_KEY,
    NEXT_SIGNING_KEY,
    "state/recovery-successor",
    "state/notices",
    // Lets the coordinators detect a second agent with this identity.
    "state/instance",
    "state/coordinators.met",
    // These two detect coordinators that were superseded or rolled back.
    "state/generation.met",
    "state/head.json",
    // These two trigger the backups that are due after a configuration change or a missed schedule.
    "state/tables.json",
    "state/scheduled",
];

/// Files that grow with the cluster. Without them, the agent derives most of their content from its
/// backups and findings.
const GROWING_FILES: [&str; 7] = [
    // Grows with the number of readers, and is within the limit for several hundred.
    "state/access.json",
    "state/losses.json",
    // Written by older releases, and deleted once it is imported.
    "state/emptied.json",
    "state/controllers.json",
    "state/restoring.json",
    "state/requests.json",
    // The coordinators decide its size. It changes only with a policy, or together with `head.json`.
    "state/policy.json",
];

/// A growing file is omitted above this size, because a Secret holds at most 1 MiB.
const GROWING_BYTES_MAX: usize = 192 << 10;

fn paths() -> impl Iterator<Item = &'static str> {
    CERTIFICATE_FILES.into_iter().chain(SMALL_FILES).chain(GROWING_FILES)
}

fn key_of(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Returns a file's content in a Secret.
pub(super) fn get<'a>(data: &'a SecretData, path: &str) -> Option<&'a ByteString> {
    data.get(key_of(path))
}

/// Sets or removes a file in a Secret.
pub(super) fn set(data: &mut SecretData, path: &str, content: Option<ByteString>) {
    match content {
        Some(content) => data.insert(key_of(path).to_owned(), content),
        None => data.remove(key_of(path)),
    };
}

/// Applies the changes from `saved` to `current` to a Secret. Other files are left alone, because a
/// pod that overlaps with this one may have written newer versions. A deleted Secret gets all files.
pub(super) fn merge(data: &mut SecretData, saved: &SecretData, current: &SecretData) {
    let is_deleted = paths().all(|path| get(data, path).is_none());
    let has_changed = |path: &str| get(saved, path) != get(current, path);
    let is_renewed = CERTIFICATE_FILES.into_iter().any(has_changed);
    for path in paths() {
        if is_deleted || has_changed(path) || is_renewed && CERTIFICATE_FILES.contains(&path) {
            set(data, path, get(current, path).cloned());
        }
    }
}

/// Reads a file, or returns `None` if it does not exist.
pub(super) fn read(directory: &Path, path: &str) -> Result<Option<Vec<u8>>, HomeError> {
    let path = directory.join(path);
    match std::fs::read(&path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io("read", &path)(error)),
    }
}

/// Replaces or deletes a file.
pub(super) fn write(directory: &Path, path: &str, content: Option<&[u8]>) -> Result<(), HomeError> {
    let path = directory.join(path);
    match content {
        Some(content) => replace(&path, content),
        None => match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(io("remove", &path)(error)),
            Ok(()) | Err(_) => Ok(()),
        },
    }
}

/// Reads all files. Repeats until two passes agree, so that the result is a state that the directory
/// was in, even if a file is renamed meanwhile.
pub(super) fn read_all(directory: &Path) -> Result<SecretData, HomeError> {
    let mut previous = None;
    loop {
        let mut data = SecretData::new();
        for path in paths() {
            let fits = |content: &Vec<u8>| {
                content.len() <= GROWING_BYTES_MAX || !GROWING_FILES.contains(&path)
            };
            set(&mut data, path, read(directory, path)?.filter(fits).map(ByteString));
        }
        if previous.as_ref() == Some(&data) {
            return Ok(data);
        }
        previous = Some(data);
    }
}

/// Makes the directory match a Secret. A growing file that the Secret omits is kept, unless the
/// Secret has no identity to which it could belong.
pub(super) fn write_all(directory: &Path, data: &SecretData) -> Result<(), HomeError> {
    let is_enrolled = get(data, CERTIFICATE).is_some();
    for path in paths() {
        let content = get(data, path).map(|content| &content.0[..]);
        if content.is_some() || !is_enrolled || !GROWING_FILES.contains(&path) {
            write(directory, path, content)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(files: &[(&str, &str)]) -> SecretData {
        let entry = |(path, text): &(&str, &str)| {
            (key_of(path).to_owned(), ByteString(text.as_bytes().to_vec()))
        };
        files.iter().map(entry).collect()
    }

    #[test]
    fn merge_never_mixes_certificates_or_reverts_other_writers() {
        let saved = data(&[(CERTIFICATE, "c1"), (KEY, "k1"), (CA, "ca1"), ("notices", "n")]);
        let theirs = data(&[(CERTIFICATE, "c2"), (KEY, "k2"), (CA, "ca2"), ("notices", "n")]);
        let mut secret = theirs.clone();
        merge(&mut secret, &saved, &saved);
        assert_eq!(secret, theirs);
        // A renewal has replaced the certificate, but not the key yet.
        let renewing = [(CERTIFICATE, "c3"), (KEY, "k1"), ("agent.key.next", "k3")];
        merge(&mut secret, &saved, &data(&[&renewing[..], &[(CA, "ca1")]].concat()));
        assert_eq!(secret, data(&[&renewing[..], &[(CA, "ca2")]].concat()));
    }

    #[test]
    fn merge_refills_a_deleted_secret() {
        let saved = data(&[(CERTIFICATE, "c"), (SIGNING_KEY, "s")]);
        let mut secret = SecretData::new();
        merge(&mut secret, &saved, &saved);
        assert_eq!(secret, saved);
    }

    #[test]
    fn secret_overrides_the_directory_and_omits_large_files() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        for name in ["tls", "state"] {
            std::fs::create_dir(directory.join(name)).unwrap();
        }
        let ledger = "x".repeat(GROWING_BYTES_MAX + 1);
        let stale = [(CERTIFICATE, "old"), ("notices", "old"), ("losses.json", &ledger)];
        write_all(directory, &data(&stale)).unwrap();
        let secret = data(&[(CERTIFICATE, "new"), ("head.json", "7")]);
        write_all(directory, &secret).unwrap();
        assert_eq!(read_all(directory).unwrap(), secret);
        assert!(directory.join("state/losses.json").exists());
        write_all(directory, &SecretData::new()).unwrap();
        assert_eq!(std::fs::read_dir(directory.join("state")).unwrap().count(), 0);
    }
}
