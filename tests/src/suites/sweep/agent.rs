//! Corruption sweep of an agent's state directory and the key files of users, read with the
//! production code.

use std::path::{Path, PathBuf};

use agent::backup::saved_access_log;
use agent::state_dir::StateDir;
use backup::keys::pin_store::KnownHeads;
use bundle::{PersonalKeyFile, RecoveryPublicFile, RecoverySecret, RecoveryShare};
use proto_types::ClusterId;
use proto_types::env::SystemRandom;

use super::{CorruptionOutcome, SweepFileChange, SweepRow, SweepTarget, content};

/// The small files that the agent reads at startup.
const FILES: [&str; 5] = ["kek.key", "signing.key", "instance", "head.json", "access.json"];

/// Recreates the files in `to`, with `changes` applied.
fn write_files(to: &Path, files: &[(PathBuf, Vec<u8>)], changes: &[SweepFileChange]) {
    let _ = std::fs::remove_dir_all(to);
    std::fs::create_dir_all(to).expect("a directory can be made");
    for (path, whole) in files {
        if let Some(bytes) = content(path, whole, changes) {
            let name = path.file_name().expect("a file has a name");
            std::fs::write(to.join(name), bytes).expect("a file can be made");
        }
    }
}

/// Sweeps the keys, instance ID, known heads and access state of a stopped agent.
///
/// An unreadable key must be rejected, or set aside and replaced with a notice to the user. It must
/// never be replaced silently. Panics if the directory is already damaged.
pub fn sweep_directory(
    directory: &Path,
    cluster: ClusterId,
    scratch: &Path,
    step: usize,
) -> Vec<SweepRow> {
    let files: Vec<(PathBuf, Vec<u8>)> = FILES
        .iter()
        .map(|name| {
            let path = directory.join(name);
            let bytes = std::fs::read(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
            (path, bytes)
        })
        .collect();
    let to = scratch.join("agent");
    let keys = |state_dir: &StateDir| {
        (state_dir.kek().to_text().to_string(), state_dir.signing_key().public())
    };
    write_files(&to, &files, &[]);
    let whole = keys(&StateDir::open(&to, &SystemRandom).expect("the directory is whole"));
    let heads = KnownHeads::load(&directory.join("head.json")).expect("the notebook is whole");
    let known = heads.cluster(cluster).cloned();
    assert!(known.is_some(), "the agent has noted its point");
    let access = saved_access_log(directory);
    assert!(access.readers().next().is_some(), "the agent has applied a grant");

    let mut rows = Vec::new();
    for (at, (path, bytes)) in files.iter().enumerate() {
        let name = FILES[at];
        let mut subject = SweepTarget::new(path, bytes.clone());
        // Swap the two key files.
        subject.other = (at < 2).then(|| files[1 - at].clone());
        let mut row = SweepRow::new(&format!("agent: {name}"));
        row.sweep(&subject, step, |changes| {
            write_files(&to, &files, changes);
            if name == "access.json" {
                return match saved_access_log(&to) {
                    found if found == access => CorruptionOutcome::Harmless,
                    // The agent verifies the log again from its start.
                    found if found == Default::default() => CorruptionOutcome::Repaired,
                    found => CorruptionOutcome::Unnoticed(format!("{found:?}")),
                };
            }
            if name == "head.json" {
                return match KnownHeads::load(&to.join(name)) {
                    Err(_) => CorruptionOutcome::Refused,
                    Ok(heads) if heads.cluster(cluster).cloned() == known => {
                        CorruptionOutcome::Harmless
                    }
                    // A missing file is detected at the next backup that the coordinators return,
                    // because that backup has a predecessor.
                    Ok(_) if changes.iter().any(|(_, content)| content.is_none()) => {
                        CorruptionOutcome::Harmless
                    }
                    Ok(heads) => {
                        CorruptionOutcome::Unnoticed(format!("{:?}", heads.cluster(cluster)))
                    }
                };
            }
            match StateDir::open(&to, &SystemRandom) {
                Err(_) => CorruptionOutcome::Refused,
                // A changed instance ID only causes a new epoch.
                Ok(state_dir) if keys(&state_dir) == whole => CorruptionOutcome::Harmless,
                Ok(_) if to.join("notices").exists() || to.join("signing.next").exists() => {
                    CorruptionOutcome::Repaired
                }
                Ok(_) => CorruptionOutcome::Unnoticed("another key, and nobody is told".to_owned()),
            }
        });
        rows.push(row);
    }
    rows
}

/// Sweeps the recovery key, its public key, one share and a personal key. Panics if a file is
/// already damaged.
pub fn sweep_user_keys(
    [secret, public, share, personal]: [&Path; 4],
    step: usize,
) -> Vec<SweepRow> {
    type Read = fn(&str) -> Option<String>;
    let kinds: [(&str, &Path, Read); 4] = [
        ("personal.key", personal, |text| {
            PersonalKeyFile::from_text(text).ok().map(|key| key.public().fingerprint().to_string())
        }),
        ("recovery.key", secret, |text| {
            RecoverySecret::from_text(text).ok().map(|key| key.to_text().to_string())
        }),
        ("recovery.pub", public, |text| {
            RecoveryPublicFile::from_text(text).ok().map(|file| file.to_text())
        }),
        ("share", share, |text| {
            RecoveryShare::from_text(text).ok().map(|share| share.to_text().to_string())
        }),
    ];
    let mut rows = Vec::new();
    for (kind, path, read) in kinds {
        let bytes = std::fs::read(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        let whole = read(std::str::from_utf8(&bytes).expect("text")).expect("it is whole");
        let mut row = SweepRow::new(kind);
        row.sweep(&SweepTarget::new(path, bytes.clone()), step, |changes| {
            let text = content(path, &bytes, changes).and_then(|b| std::str::from_utf8(b).ok());
            match text.and_then(read) {
                None => CorruptionOutcome::Refused,
                Some(found) if found == whole => CorruptionOutcome::Harmless,
                Some(_) => CorruptionOutcome::Unnoticed("another key".to_owned()),
            }
        });
        rows.push(row);
    }
    rows
}
