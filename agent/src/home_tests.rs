//! Tests for the agent's state directory and its key files.

use std::os::unix::fs::MetadataExt;

use bundle::RecoverySecret;
use point::files::load_kek;
use proto_types::env::SystemRandom;

use super::*;

fn code_of<T>(result: Result<T, HomeError>) -> Code {
    match result {
        Ok(_) => panic!("an error was expected"),
        Err(error) => error.code(),
    }
}

#[test]
fn home_init_makes_private_keys_and_never_overwrites() {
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
fn home_keys_may_come_through_a_pipe() {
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
fn home_keys_are_read_in_other_text_encodings() {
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
        let home = AgentHome::open(temp.path(), &SystemRandom).unwrap();
        assert!(home.notices().is_empty(), "{how}: no new key is made");
    }
}

#[test]
fn home_replaces_lost_or_truncated_key_with_notice() {
    let temp = tempfile::tempdir().unwrap();
    let report = init(temp.path(), &SystemRandom).unwrap();
    let whole = std::fs::read_to_string(&report.kek).unwrap();
    let open = || AgentHome::open(temp.path(), &SystemRandom);
    let read = || std::fs::read_to_string(&report.kek).unwrap();
    let home = open().unwrap();
    assert_eq!(home.signing_key().public(), report.signing_public);
    assert!(home.notices().is_empty());
    drop(home);
    assert_eq!(read(), whole);

    let key_line = whole.find("\nkey ").unwrap();
    let flipped = whole.replacen("\nkey ", "\nkey 0", 1);
    let mut aside = 0;
    for text in
        [String::new(), whole[..key_line + 20].to_owned(), flipped, "\u{0}binary".to_owned()]
    {
        std::fs::write(&report.kek, &text).unwrap();
        let home = open().unwrap();
        assert_eq!(home.notices(), [KeyNotice::Replaced], "{text:?}");
        assert_eq!(home.kek().to_text().as_str(), read(), "the key in use is the stored key");
        home.clear_notices();
        aside += 1;
        let kept = temp.path().join(format!("kek.unusable.{aside}"));
        assert_eq!(std::fs::read_to_string(kept).unwrap(), text, "a person may need it");
        drop(home);
        assert_ne!(read(), whole);
    }
    std::fs::remove_file(&report.kek).unwrap();
    let home = open().unwrap();
    assert_eq!(home.notices(), [KeyNotice::Created]);
    drop(home);
    assert_eq!(
        open().unwrap().notices(),
        [KeyNotice::Created],
        "the notice remains until it is reported"
    );
    // A symlink whose target is mounted later.
    let there = std::fs::read(&report.kek).unwrap();
    std::fs::remove_file(&report.kek).unwrap();
    std::os::unix::fs::symlink("not/mounted/yet", &report.kek).unwrap();
    assert_eq!(code_of(open()), Code::LocalIo);
    assert!(std::fs::symlink_metadata(&report.kek).unwrap().is_symlink());
    std::fs::remove_file(&report.kek).unwrap();
    std::fs::write(&report.kek, there).unwrap();
    // A key of the wrong type was put there by mistake. Nothing is lost yet, so no key is
    // generated.
    let signing = std::fs::read(&report.signing_key).unwrap();
    std::fs::write(&report.kek, &signing).unwrap();
    assert_eq!(code_of(open()), Code::WrongKey);
    assert_eq!(std::fs::read(&report.kek).unwrap(), signing);
}

#[test]
fn home_without_any_key_is_rejected() {
    let temp = tempfile::tempdir().unwrap();
    let error = AgentHome::open(temp.path(), &SystemRandom).err().unwrap();
    assert_eq!(error.code(), Code::KeyMissing);
    assert!(error.to_string().contains("kek.key"), "{error}");
    assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 0);
}

#[test]
fn home_stages_new_signing_key_until_registered() {
    let temp = tempfile::tempdir().unwrap();
    let report = init(temp.path(), &SystemRandom).unwrap();
    std::fs::remove_file(&report.signing_key).unwrap();
    let open = || AgentHome::open(temp.path(), &SystemRandom).unwrap();
    let home = open();
    assert!(home.signing_key_is_new());
    let key = home.signing_key().public();
    assert_ne!(key, report.signing_public);
    assert_eq!(signing_public(temp.path()).unwrap(), key);
    drop(home);
    let home = open();
    assert_eq!(home.signing_key().public(), key, "the same after a crash");
    home.promote_signing_key().unwrap();
    drop(home);
    let home = open();
    assert!(!home.signing_key_is_new());
    assert_eq!(home.signing_key().public(), key);
}

#[test]
fn home_pins_successor_only_for_configured_recovery_key() {
    let temp = tempfile::tempdir().unwrap();
    init(temp.path(), &SystemRandom).unwrap();
    let home = AgentHome::open(temp.path(), &SystemRandom).unwrap();
    let key = || RecoverySecret::generate(&SystemRandom).public();
    let (configured, successor, other) = (key(), key(), key());
    assert_eq!(home.pinned_recovery(configured).unwrap(), configured);
    home.save_recovery_successor(&configured, &successor).unwrap();
    assert_eq!(home.pinned_recovery(configured).unwrap(), successor);
    assert_eq!(home.pinned_recovery(other).unwrap(), other, "a person configured another one");
}

#[test]
fn home_is_locked_keeps_its_instance_and_clears_the_spool() {
    let temp = tempfile::tempdir().unwrap();
    init(temp.path(), &SystemRandom).unwrap();
    let home = AgentHome::open(temp.path(), &SystemRandom).unwrap();
    let instance = home.instance();
    assert_eq!(code_of(AgentHome::open(temp.path(), &SystemRandom)), Code::Busy);
    std::fs::write(home.spool("left"), "x").unwrap();
    let left = home.spool("left");
    drop(home);
    let again = AgentHome::open(temp.path(), &SystemRandom).unwrap();
    assert_eq!(again.instance(), instance);
    assert!(!left.exists());
}

#[test]
fn home_preserves_mode_of_existing_directory() {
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
fn home_removes_group_permissions_added_by_kubernetes() {
    let temp = tempfile::tempdir().unwrap();
    let directory = temp.path().join("state");
    init(&directory, &SystemRandom).unwrap();
    drop(AgentHome::open(&directory, &SystemRandom).unwrap());
    let paths = ["cache/hints", "cache/bundles", "spool"].map(|name| directory.join(name));
    for path in &paths {
        std::fs::set_permissions(path, Permissions::from_mode(0o2770)).unwrap();
    }
    let _home = AgentHome::open(&directory, &SystemRandom).unwrap();
    for path in &paths {
        let mode = std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, 0o700, "{}", path.display());
    }
}

#[test]
fn home_unlocks_on_drop_despite_duplicated_descriptor() {
    let temp = tempfile::tempdir().unwrap();
    let (directory, random) = (temp.path().join("state"), &SystemRandom);
    init(&directory, random).unwrap();
    let home = AgentHome::open(&directory, random).unwrap();
    let _copy = home.lock.0.try_clone().unwrap();
    assert!(matches!(AgentHome::open(&directory, random), Err(HomeError::Locked { .. })));
    drop(home);
    AgentHome::open(&directory, random).unwrap();
}
