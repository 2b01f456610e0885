//! Tests for the agent's state directory and its key files.

use std::os::unix::fs::MetadataExt;

use backup::files::load_kek;
use bundle::RecoverySecret;
use proto_types::env::SystemRandom;

use super::*;

fn code_of<T>(result: Result<T, HomeError>) -> Code {
    match result {
        Ok(_) => panic!("an error was expected"),
        Err(error) => error.code(),
    }
}

#[test]
fn init_makes_private_keys_and_never_overwrites() {
    let temp = tempfile::tempdir().unwrap();
    let directory = temp.path().join("agent");
    let report = init(&directory, &SystemRandom).unwrap();
    assert_eq!(report.signing_public.fingerprint(), report.signing_fingerprint);
    assert_eq!(std::fs::metadata(&directory).unwrap().mode() & 0o777, 0o700);
    for path in [&report.kek, &report.signing_key] {
        assert_eq!(std::fs::metadata(path).unwrap().mode() & 0o777, 0o600, "{path:?}");
    }
    let before = std::fs::read(&report.kek).unwrap();
    assert_eq!(code_of(init(&directory, &SystemRandom)), Code::AlreadyExists);
    std::fs::remove_file(&report.signing_key).unwrap();
    assert_eq!(code_of(init(&directory, &SystemRandom)), Code::AlreadyExists);
    assert_eq!(std::fs::read(&report.kek).unwrap(), before);
    assert!(!report.signing_key.exists());
}

#[test]
fn keys_may_come_through_a_pipe() {
    use std::io::Write;
    use std::os::fd::AsRawFd;

    let kek = Kek::generate(&SystemRandom);
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(kek.to_text().as_bytes()).unwrap();
    drop(writer);
    let path = format!("/proc/self/fd/{}", reader.as_raw_fd());
    assert_eq!(load_kek(Path::new(&path)).unwrap().to_text(), kek.to_text());
}

#[test]
fn opening_removes_only_the_temporary_files_of_a_crash() {
    let temp = tempfile::tempdir().unwrap();
    init(temp.path(), &SystemRandom).unwrap();
    let (_, left) =
        proto::atomic_file::begin(&temp.path().join("kek.next")).unwrap().keep().unwrap();
    let export = temp.path().join("backup.srx.partial");
    std::fs::write(&export, "").unwrap();
    StateDir::open(temp.path(), &SystemRandom).unwrap();
    assert!(!left.exists() && export.exists());
}

#[test]
fn keys_are_read_in_other_text_encodings() {
    let temp = tempfile::tempdir().unwrap();
    let report = init(temp.path(), &SystemRandom).unwrap();
    let whole = std::fs::read_to_string(&report.kek).unwrap();
    let wide = |text: &str| -> Vec<u8> { text.encode_utf16().flat_map(u16::to_le_bytes).collect() };
    for (how, bytes) in [
        ("by Notepad", format!("\u{feff}{whole}").into_bytes()),
        ("by PowerShell", wide(&format!("\u{feff}{}", whole.replace('\n', "\r\n")))),
        ("from a forwarded mail", format!("> {}", whole.replace('\n', "\n> ")).into_bytes()),
    ] {
        std::fs::write(&report.kek, bytes).unwrap();
        assert_eq!(load_kek(&report.kek).unwrap().to_text().as_str(), whole, "{how}");
        let state_dir = StateDir::open(temp.path(), &SystemRandom).unwrap();
        assert!(state_dir.notices().is_empty(), "{how}: no new key is made");
    }
}

#[test]
fn lost_or_truncated_key_is_replaced_with_notice() {
    let temp = tempfile::tempdir().unwrap();
    let report = init(temp.path(), &SystemRandom).unwrap();
    let whole = std::fs::read_to_string(&report.kek).unwrap();
    let open = || StateDir::open(temp.path(), &SystemRandom);
    let read = || std::fs::read_to_string(&report.kek).unwrap();
    let state_dir = open().unwrap();
    assert_eq!(state_dir.signing_key().public(), report.signing_public);
    assert!(state_dir.notices().is_empty());
    drop(state_dir);
    assert_eq!(read(), whole);

    let key_line = whole.find("\nkey ").unwrap();
    let flipped = whole.replacen("\nkey ", "\nkey 0", 1);
    let mut aside = 0;
    for text in
        [String::new(), whole[..key_line + 20].to_owned(), flipped, "\u{0}binary".to_owned()]
    {
        std::fs::write(&report.kek, &text).unwrap();
        let state_dir = open().unwrap();
        assert_eq!(state_dir.notices(), [KeyNotice::Replaced], "{text:?}");
        assert_eq!(state_dir.kek().to_text().as_str(), read(), "the key in use is the stored key");
        state_dir.clear_notices();
        aside += 1;
        let kept = temp.path().join(format!("kek.unusable.{aside}"));
        assert_eq!(std::fs::read_to_string(kept).unwrap(), text, "a person may need it");
        drop(state_dir);
        assert_ne!(read(), whole);
    }
    std::fs::remove_file(&report.kek).unwrap();
    let state_dir = open().unwrap();
    assert_eq!(state_dir.notices(), [KeyNotice::Created]);
    drop(state_dir);
    assert_eq!(
        open().unwrap().notices(),
        [KeyNotice::Created],
        "the notice remains until it is reported"
    );
    // A symlink whose target is mounted later.
    let existing = std::fs::read(&report.kek).unwrap();
    std::fs::remove_file(&report.kek).unwrap();
    std::os::unix::fs::symlink("not/mounted/yet", &report.kek).unwrap();
    assert_eq!(code_of(open()), Code::LocalIo);
    assert!(std::fs::symlink_metadata(&report.kek).unwrap().is_symlink());
    std::fs::remove_file(&report.kek).unwrap();
    std::fs::write(&report.kek, existing).unwrap();
    // A key of the wrong type was put there by mistake. Nothing is lost yet, so no key is
    // generated.
    let signing = std::fs::read(&report.signing_key).unwrap();
    std::fs::write(&report.kek, &signing).unwrap();
    assert_eq!(code_of(open()), Code::WrongKey);
    assert_eq!(std::fs::read(&report.kek).unwrap(), signing);
}

#[test]
fn directory_without_any_key_is_rejected() {
    let temp = tempfile::tempdir().unwrap();
    let error = StateDir::open(temp.path(), &SystemRandom).err().unwrap();
    assert_eq!(error.code(), Code::KeyMissing);
    assert!(error.to_string().contains("kek.key"), "{error}");
    assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 0);
}

#[test]
fn new_signing_key_is_staged_until_registered() {
    let temp = tempfile::tempdir().unwrap();
    let report = init(temp.path(), &SystemRandom).unwrap();
    std::fs::remove_file(&report.signing_key).unwrap();
    let open = || StateDir::open(temp.path(), &SystemRandom).unwrap();
    let state_dir = open();
    assert!(state_dir.signing_key_is_new());
    let key = state_dir.signing_key().public();
    assert_ne!(key, report.signing_public);
    assert_eq!(signing_public(temp.path()).unwrap(), key);
    drop(state_dir);
    let state_dir = open();
    assert_eq!(state_dir.signing_key().public(), key, "the same after a crash");
    state_dir.promote_signing_key().unwrap();
    drop(state_dir);
    let state_dir = open();
    assert!(!state_dir.signing_key_is_new());
    assert_eq!(state_dir.signing_key().public(), key);
}

#[test]
fn successor_is_pinned_only_for_configured_recovery_key() {
    let temp = tempfile::tempdir().unwrap();
    init(temp.path(), &SystemRandom).unwrap();
    let state_dir = StateDir::open(temp.path(), &SystemRandom).unwrap();
    let key = || RecoverySecret::generate(&SystemRandom).public();
    let (configured, successor, other) = (key(), key(), key());
    assert_eq!(state_dir.pinned_recovery(configured).unwrap(), configured);
    state_dir.save_recovery_successor(&configured, &successor).unwrap();
    assert_eq!(state_dir.pinned_recovery(configured).unwrap(), successor);
    assert_eq!(state_dir.pinned_recovery(other).unwrap(), other, "a person configured another one");
}

#[test]
fn open_locks_keeps_the_instance_and_clears_the_spool() {
    let temp = tempfile::tempdir().unwrap();
    init(temp.path(), &SystemRandom).unwrap();
    let state_dir = StateDir::open(temp.path(), &SystemRandom).unwrap();
    let instance = state_dir.instance();
    assert_eq!(code_of(StateDir::open(temp.path(), &SystemRandom)), Code::Busy);
    std::fs::write(state_dir.spool("left"), "x").unwrap();
    let left = state_dir.spool("left");
    drop(state_dir);
    let again = StateDir::open(temp.path(), &SystemRandom).unwrap();
    assert_eq!(again.instance(), instance);
    assert!(!left.exists());
}

#[test]
fn mode_of_existing_directory_is_preserved() {
    use std::os::unix::fs::PermissionsExt;
    let temp = tempfile::tempdir().unwrap();
    let mode = || std::fs::metadata(temp.path()).unwrap().permissions().mode() & 0o7777;
    std::fs::set_permissions(temp.path(), PermissionsExt::from_mode(0o770)).unwrap();
    let refused = init(temp.path(), &SystemRandom).unwrap_err();
    assert_eq!((refused.code(), mode()), (Code::PermissionDenied, 0o770));
    assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 0);
    std::fs::set_permissions(temp.path(), PermissionsExt::from_mode(0o755)).unwrap();
    init(temp.path(), &SystemRandom).unwrap();
    assert_eq!(mode(), 0o755);
}

#[test]
fn group_permissions_added_by_kubernetes_are_removed() {
    let temp = tempfile::tempdir().unwrap();
    let directory = temp.path().join("state");
    init(&directory, &SystemRandom).unwrap();
    drop(StateDir::open(&directory, &SystemRandom).unwrap());
    let paths = ["cache/hints", "cache/bundles", "spool"].map(|name| directory.join(name));
    for path in &paths {
        std::fs::set_permissions(path, Permissions::from_mode(0o2770)).unwrap();
    }
    let _state_dir = StateDir::open(&directory, &SystemRandom).unwrap();
    for path in &paths {
        let mode = std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, 0o700, "{}", path.display());
    }
}

#[test]
fn drop_unlocks_despite_duplicated_descriptor() {
    let temp = tempfile::tempdir().unwrap();
    let (directory, random) = (temp.path().join("state"), &SystemRandom);
    init(&directory, random).unwrap();
    let state_dir = StateDir::open(&directory, random).unwrap();
    let _copy = state_dir.lock.0.try_clone().unwrap();
    assert!(matches!(StateDir::open(&directory, random), Err(HomeError::Locked { .. })));
    drop(state_dir);
    StateDir::open(&directory, random).unwrap();
}
