//! Tests restoring through the CLI with bad input. The right key restores, each kind of wrong key
//! gets a specific error, and a truncated or damaged export restores nothing.

use std::path::{Path, PathBuf};

use bundle::{Kek, RecoverySecret};
use proto_types::Code;
use proto_types::env::SystemRandom;
use tests::cli::TableTestFailures;
use tests::host::tree::{Tree, assert_same};
use tests::{Agent, Cli, Fleet, text};

/// Asserts that a rejected restore wrote nothing to its target.
fn assert_untouched(what: &str, out: &Path) {
    let left = std::fs::read_dir(out).map_or(0, Iterator::count);
    assert_eq!(left, 0, "{what}: something was written to {}", out.display());
}

fn make_source(source: &Path) {
    std::fs::create_dir_all(source.join("conf/deep")).expect("made");
    std::fs::create_dir_all(source.join("keys")).expect("made");
    std::fs::write(source.join("conf/app.yaml"), "replicas: 3\n").expect("made");
    std::fs::write(source.join("conf/deep/big"), tests::faults::crash_points::noise(3_000_000, 21))
        .expect("made");
    std::fs::write(source.join("keys/unseal"), "not for everybody").expect("made");
    std::os::unix::fs::symlink("app.yaml", source.join("conf/link")).expect("made");
}

#[tests::simulated(second_tier)]
async fn bad_input_invalid_keys_and_damaged_exports_restore_nothing() {
    let mut fleet = Fleet::start_single().await;
    let source = fleet.scratch("source");
    make_source(&source);
    let agent = Agent::enroll(&fleet, "harbour", &source, &["keys/**"]).await;
    assert_eq!(agent.backup().await, 1);
    let expected = Tree::read(&source);
    let recovery = fleet.recovery_files();
    let out = fleet.scratch("out").join("restored");
    let export = fleet.scratch("export").join("harbour-1.srx");
    let newest = ["backup", "export", "harbour", "--out", text(&export)];
    let early = agent.cli.run(&[&newest[..], &["--at", "2020-01-01"]].concat()).await;
    assert_eq!(early.error().0, "POINT_NOT_FOUND");
    assert_eq!(agent.cli.json(&newest).await["point"], "harbour@1");

    let cluster = ["--cluster", "harbour"];
    let file = ["--from", text(&export)];
    for (way, from) in [("the fleet", &cluster), ("the file", &file)] {
        wrong_keys(&fleet, &agent.cli, way, from, &agent.kek(), &out).await;
    }
    no_such_backup(&agent.cli, &agent.kek(), &out).await;

    // The cluster key and the recovery key restore the same data, from the fleet and from the
    // export.
    for (number, from) in [&cluster, &file].into_iter().enumerate() {
        for key in [["--kek", text(&agent.kek())], ["--recovery-key", text(&recovery)]] {
            let out = fleet.scratch("good").join(format!("{number}{}", key[0]));
            let mut arguments = vec!["restore", "--to", text(&out)];
            arguments.extend(from.iter().chain(&key));
            agent.cli.run(&arguments).await.success().json();
            assert_same(&expected, &Tree::read(&out));
        }
    }
    // A conflict in the target is rejected before anything is written.
    let taken = fleet.scratch("taken");
    std::fs::create_dir(taken.join("conf")).expect("made");
    std::fs::write(taken.join("conf/app.yaml"), "mine").expect("made");
    let before = Tree::read(&taken);
    let done = agent.restore(&[], &taken).await;
    done.assert_refused("a conflict", Code::Conflict, &["on-conflict"]);
    assert_same(&before, &Tree::read(&taken));

    fleet.stop_all().await;
    truncated(&fleet, &export, &recovery).await;
    // The intact export still restores with all coordinators stopped and no operator directory.
    let out = fleet.scratch("alone").join("restored");
    let arguments =
        ["restore", "--from", text(&export), "--to", text(&out), "--recovery-key", text(&recovery)];
    Cli::without_user().run(&arguments).await.success().json();
    assert_same(&expected, &Tree::read(&out));
    fleet.assert_no_logged_errors(&[]);
}

async fn wrong_keys(fleet: &Fleet, cli: &Cli, way: &str, from: &[&str; 2], kek: &Path, out: &Path) {
    let keys = fleet.scratch("keys");
    let write = |name: &str, content: &str| -> PathBuf {
        let path = keys.join(name);
        std::fs::write(&path, content).expect("written");
        path
    };
    let whole = std::fs::read_to_string(kek).expect("read");
    let other_kek = write("other.kek", &Kek::generate(&SystemRandom).to_text());
    let short_kek = write("short.kek", &whole[..whole.len() - 60]);
    let empty_kek = write("empty.kek", "");
    let other_recovery =
        write("other.recovery", &RecoverySecret::generate(&SystemRandom).to_text());
    let missing = keys.join("missing.key");
    let rows: [(&str, &str, &Path, Code); 7] = [
        ("a wrong KEK", "--kek", &other_kek, Code::WrongKey),
        ("a short KEK", "--kek", &short_kek, Code::KeyTooShort),
        ("an empty KEK", "--kek", &empty_kek, Code::KeyMissing),
        ("a missing KEK", "--kek", &missing, Code::KeyMissing),
        ("a wrong recovery key", "--recovery-key", &other_recovery, Code::WrongKey),
        ("a missing recovery key", "--recovery-key", &missing, Code::KeyMissing),
        ("a KEK as recovery key", "--recovery-key", kek, Code::WrongKey),
    ];
    let mut problems = TableTestFailures::default();
    for (what, option, path, code) in rows {
        let what = format!("{what}, from {way}");
        let mut arguments = vec!["restore", "--to", text(out), option, text(path)];
        arguments.extend(from);
        let done = cli.run(&arguments).await;
        // Errors about the key file include its path. A valid but wrong key is reported as such.
        let parts: &[&str] = if code == Code::WrongKey { &["key"] } else { &["key", text(path)] };
        problems.record(done.check_refused(&what, code, parts));
        assert_untouched(&what, out);
    }
    problems.assert_none();
}

async fn no_such_backup(cli: &Cli, kek: &Path, out: &Path) {
    let rows: [(&str, &[&str], Code, &str); 5] = [
        ("an unknown cluster", &["--cluster", "nowhere"], Code::ClusterNotFound, "nowhere"),
        ("an unknown point", &["--backup", "harbour@77"], Code::PointNotFound, "77"),
        (
            "before the first point",
            &["--cluster", "harbour", "--at", "2001-01-01T12:00:00Z"],
            Code::PointNotFound,
            "2001-01-01",
        ),
        (
            "a local time before the first point",
            &["--cluster", "harbour", "--at", "2001-01-02 23:50"],
            Code::PointNotFound,
            "2001-01-02 23:50:00",
        ),
        (
            "nothing matches",
            &["--cluster", "harbour", "--include", "no/such/*"],
            Code::NothingMatches,
            "selection",
        ),
    ];
    let mut problems = TableTestFailures::default();
    for (what, which, code, part) in rows {
        let mut arguments = vec!["restore", "--to", text(out), "--kek", text(kek)];
        arguments.extend(which);
        problems.record(cli.run(&arguments).await.check_refused(what, code, &[part]));
        assert_untouched(what, out);
    }
    problems.assert_none();
}

/// Checks exports that are truncated at the start, at block boundaries, in the middle and just
/// before the end, and exports with a flipped bit.
async fn truncated(fleet: &Fleet, export: &Path, recovery: &Path) {
    let whole = std::fs::read(export).expect("read");
    let bad = export.with_file_name("bad.srx");
    let out = fleet.scratch("bad").join("restored");
    let blocks = whole.len() / 512;
    let mut cuts = vec![0, 1, 511, 512, 1024, whole.len() / 2, whole.len() - 1];
    cuts.extend([blocks / 4, blocks / 2, blocks * 3 / 4].map(|block| block * 512));
    let run = async |what: &str| {
        let arguments =
            ["restore", "--from", text(&bad), "--to", text(&out), "--recovery-key", text(recovery)];
        let done = Cli::without_user().run(&arguments).await;
        assert_ne!(done.exit, 0, "{what}: restored: {}", done.stdout);
        let (code, message) = done.error();
        assert!(code == "DAMAGED" || code == "INVALID_ARGUMENT", "{what}: {code}: {message}");
        assert!(message.contains(text(&bad)), "{what}: {message}");
        assert_untouched(what, &out);
    };
    for cut in cuts {
        std::fs::write(&bad, &whole[..cut]).expect("written");
        run(&format!("cut to {cut} of {}", whole.len())).await;
    }
    for place in [10, 700, whole.len() / 3, whole.len() / 2] {
        let mut flipped = whole.clone();
        flipped[place] ^= 0x08;
        std::fs::write(&bad, &flipped).expect("written");
        run(&format!("a bit flipped at {place}")).await;
    }
}
