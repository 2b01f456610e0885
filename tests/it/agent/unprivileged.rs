//! Tests a non-root restore of files that only root could back up, because even their owner cannot
//! read them, and an agent that starts with a new UID. Both run in a child process as another user.

use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use backup::export::{ExportBackupStore, write_export};
use backup::keys::pin_store::KnownHeads;
use backup::progress::NoProgress;
use backup::restore::{ConflictPolicy, RestoreAction};
use backup::store::BackupSelector;
use backup::{DecryptionKey, OpenedBackup};
use proto::env::Env;
use proto_types::Code;

use super::fixture::{AgentFixture, lines, options, plan, restore};
use super::tree;

/// Environment variable that passes the working directory to the child process.
const WORK_DIR_ENV: &str = "STRONGROOM_TEST_UNPRIVILEGED";
const NOBODY: u32 = 65_534;
const UNREADABLE_FILES: [&str; 5] = ["closed", "closed-too", "empty", "write-only", "secrets/key"];
/// Directories with restricted modes. The owner cannot list or traverse the first one.
const RESTRICTED_DIRECTORIES: [(&str, u32); 3] = [("dark", 0), ("drop", 0o300), ("listed", 0o600)];

#[tests::second_tier(flavor = "multi_thread")]
async fn files_without_read_permission_are_compared_without_root() {
    if !rustix::process::geteuid().is_root() {
        // Only root can back up files with mode 0000 and switch users.
        return;
    }
    let mut story = AgentFixture::begin().await;
    let source = story.source();
    std::fs::create_dir(source.join("secrets")).unwrap();
    tree::write(&source, "closed", &tree::noise(2_500_000, 5));
    std::fs::hard_link(source.join("closed"), source.join("closed-too")).unwrap();
    tree::write(&source, "empty", b"");
    tree::write(&source, "write-only", b"appended to");
    tree::write(&source, "secrets/key", b"s3cr3t");
    tree::write(&source, "open", b"to all");
    for (path, _) in RESTRICTED_DIRECTORIES {
        std::fs::create_dir(source.join(path)).unwrap();
        tree::write(&source, &format!("{path}/within"), path.as_bytes());
    }
    let _ = xattr::set(source.join("closed"), "user.origin", b"\x00bin");
    for path in UNREADABLE_FILES {
        tree::mode(&source, path, 0);
    }
    tree::mode(&source, "write-only", 0o200);
    for (path, mode) in RESTRICTED_DIRECTORIES {
        tree::mode(&source, path, mode);
    }
    story.backup().await;

    let place = story.path("nobody");
    std::fs::create_dir(&place).unwrap();
    let store = story.store(BackupSelector::Newest).await;
    let export = place.join("point.strongroom");
    write_export(&store, &export, &story.env, Arc::new(NoProgress)).await.unwrap();
    std::fs::copy(story.path("state/kek.key"), place.join("kek.key")).unwrap();
    for path in [export, place.join("kek.key"), place.clone()] {
        chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
    }
    // Let the other user traverse the temporary directory, which is private by default.
    std::fs::set_permissions(story.temp.path(), std::fs::Permissions::from_mode(0o711)).unwrap();
    let done = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "agent::unprivileged::restores_as_somebody_else"])
        .env(WORK_DIR_ENV, &place)
        .uid(NOBODY)
        .gid(NOBODY)
        .current_dir("/")
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&done.stdout);
    assert!(done.status.success() && stdout.contains("1 passed"), "{stdout}");
    // Verify the restored files as root.
    let within = RESTRICTED_DIRECTORIES.map(|(path, _)| format!("{path}/within"));
    for path in
        UNREADABLE_FILES.into_iter().chain(["open"]).chain(within.iter().map(String::as_str))
    {
        let (from, to) = (source.join(path), place.join("to").join(path));
        assert_eq!(std::fs::read(&from).unwrap(), std::fs::read(&to).unwrap(), "{path}");
        let (from, to) = (from.metadata().unwrap(), to.metadata().unwrap());
        assert_eq!((from.mode(), from.mtime_nsec()), (to.mode(), to.mtime_nsec()), "{path}");
    }
    for (path, mode) in RESTRICTED_DIRECTORIES {
        let there = place.join("to").join(path).metadata().unwrap();
        assert_eq!(there.mode() & 0o7777, mode, "{path}");
    }
}

#[tests::second_tier(flavor = "multi_thread")]
async fn restores_as_somebody_else() {
    // This is the child process of the test above, which runs it as another user.
    let Some(place) = std::env::var_os(WORK_DIR_ENV).map(PathBuf::from) else { return };
    assert_eq!(rustix::process::geteuid().as_raw(), NOBODY);
    let env = Env::system();
    let opener = DecryptionKey::from_kek_file(&place.join("kek.key")).unwrap();
    let file = place.join("point.strongroom");
    let store = Arc::new(ExportBackupStore::open(&file, &env).await.unwrap());
    let mut heads = KnownHeads::in_memory();
    let backup = OpenedBackup::open(store, &opener, &mut heads, &env).await.unwrap();
    let to = place.join("to");
    let report = restore(&backup, &options(&to)).await.unwrap();
    assert!(!report.owners);
    assert_eq!(report.compared, backup.manifest().totals.items);

    // On a second run, unreadable files are neither considered equal nor overwritten.
    let closed = |path: &Path| std::fs::File::open(path).is_err();
    assert!(UNREADABLE_FILES.iter().all(|path| closed(&to.join(path))));
    let overwrite = options(&to).on_conflict(ConflictPolicy::Overwrite);
    let again = plan(&backup, &overwrite).await;
    let conflicts = lines(&again).into_iter().filter(|line| line.action == RestoreAction::Conflict);
    let causes: Vec<_> = conflicts.map(|line| line.cause).collect();
    // Files in directories that cannot be traversed are unreadable too.
    assert_eq!(causes, [Some("unreadable"); UNREADABLE_FILES.len() + 2]);
    let refused = restore(&backup, &overwrite).await.unwrap_err();
    assert_eq!(refused.code(), Code::Conflict);
    // Unreadable files are never overwritten, so the error does not suggest it.
    assert!(!refused.to_string().contains("overwrite"), "{refused}");
    // Everything else is restored.
    std::fs::remove_file(to.join("open")).unwrap();
    std::fs::remove_file(to.join("drop/within")).unwrap();
    let skip = options(&to).on_conflict(ConflictPolicy::Skip);
    let report = restore(&backup, &skip).await.unwrap();
    assert_eq!(report.totals.create, 2);
    assert!(to.join("open").exists() && to.join("drop/within").exists());
    // A file that is readable now and differs only in its mode is compared before its mode is
    // restored.
    std::fs::set_permissions(to.join("write-only"), std::fs::Permissions::from_mode(0o600))
        .unwrap();
    let part = overwrite.with_patterns(&["write-only"], &[]);
    let report = restore(&backup, &part).await.unwrap();
    assert_eq!((report.totals.overwrite, report.bytes_written), (1, 0));
    assert!(closed(&to.join("write-only")));
}

#[tests::second_tier]
fn state_directory_opens_under_another_uid() {
    use proto_types::env::SystemRandom;
    if let Some(state) = std::env::var_os(WORK_DIR_ENV) {
        agent::state_dir::StateDir::open(Path::new(&state), &SystemRandom).unwrap();
        return;
    }
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let state = tempfile::tempdir().unwrap();
    agent::init(state.path(), &SystemRandom).unwrap();
    let state_dir = agent::state_dir::StateDir::open(state.path(), &SystemRandom).unwrap();
    std::fs::write(state_dir.bundles().join("cached"), "").unwrap();
    drop(state_dir);
    // Apply `fsGroup` as the kubelet does.
    let mut paths = vec![state.path().to_owned()];
    while let Some(path) = paths.pop() {
        chown(&path, None, Some(NOBODY)).unwrap();
        let mode = if path.is_dir() { 0o2770 } else { 0o660 };
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        paths.extend(std::fs::read_dir(&path).into_iter().flatten().map(|it| it.unwrap().path()));
    }
    let done = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "agent::unprivileged::state_directory_opens_under_another_uid"])
        .env(WORK_DIR_ENV, state.path())
        .uid(NOBODY)
        .gid(NOBODY)
        .current_dir("/")
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&done.stdout);
    assert!(done.status.success() && stdout.contains("1 passed"), "{stdout}");
}
