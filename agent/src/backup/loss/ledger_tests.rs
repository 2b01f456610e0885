//! Tests for detecting mass deletion and mass overwrite across backups.

use backup::source::SourceKind;
use bundle::{
    BlobId, BlobLocation, Completeness, FileTime, ItemKey, ItemKind, Manifest, ManifestForm,
    ManifestTotals, Piece, SourceStatus, Xattr,
};
use proto_types::{BundleId, Sequence};

use super::*;
use crate::backup::loss::diff::{ItemDiff, SampleResult};
use crate::backup::loss::transition::BackupTransition;
use crate::config::LossDetectionConfig;

const DAY: u64 = 86_400_000;

/// Paths with their content.
type Content = BTreeMap<String, String>;

/// Feeds daily backups of one source to a ledger.
struct LedgerHarness {
    kind: &'static SourceKind,
    config: LossDetectionConfig,
    content: Content,
    ledger: SourceLedger,
    last: Manifest,
    interval: u64,
    now: u64,
}

fn manifest(sequence: u64, kind: &SourceKind, content: &Content) -> Manifest {
    let item =
        |(path, text): (&String, &String)| Item {
            key: ItemKey { source: "s".to_owned(), path: path.clone().into_bytes() },
            kind: kind.items.as_ref().map_or(ItemKind::File, |items| items.kind),
            mode: 0,
            uid: 0,
            gid: 0,
            modified: FileTime::default(),
            link_target: Vec::new(),
            hard_link: None,
            xattrs: Vec::from_iter(text.starts_with("terminating").then(|| Xattr {
                name: b"user.strongroom.terminating".to_vec(),
                value: Vec::new(),
            })),
            field_managers: Box::default(),
            size: text.len() as u64,
            content: vec![Piece::Blob {
                id: BlobId::from_bytes(*blake3::hash(text.as_bytes()).as_bytes()),
                plain_len: 1,
                location: BlobLocation::Key,
            }],
        };
    Manifest {
        metadata: Default::default(),
        sequence: Sequence::new(sequence),
        key_bundle: BundleId::ZERO,
        form: ManifestForm::Full,
        items: content.iter().map(item).collect(),
        totals: ManifestTotals::default(),
        source_statuses: vec![SourceStatus {
            source: "s".to_owned(),
            state: Completeness::Complete,
        }],
    }
}

fn numbered(pattern: &str, numbers: std::ops::Range<u32>) -> Vec<String> {
    numbers.map(|number| pattern.replace('%', &format!("{number:02}"))).collect()
}

impl LedgerHarness {
    fn new(kind: &str, paths: &[String]) -> Self {
        let kind = sources::kind_named(kind).unwrap();
        let content = paths.iter().map(|path| (path.clone(), format!("was {path}"))).collect();
        let (last, config, ledger) =
            (manifest(1, kind, &content), Default::default(), Default::default());
        let mut harness = Self { kind, config, content, ledger, last, interval: DAY, now: DAY };
        harness.restart();
        harness
    }

    /// Saves and loads the ledger.
    fn restart(&mut self) {
        self.ledger = serde_json::from_slice(&serde_json::to_vec(&self.ledger).unwrap()).unwrap();
        self.record(None, &[]);
    }

    fn record(&mut self, diff: Option<&ItemDiff>, samples: &[SampleResult]) {
        let (config, current, to) = (&self.config, &self.last, self.last.sequence.get());
        let (hash_key, from, at_ms) = ([0; 32], to - 1, self.now);
        let step = BackupTransition {
            watched: if self.kind.name == "kubernetes" { &["s"] } else { &[] },
            config,
            hash_key,
            from,
            to,
            at_ms,
            appeared_ms: at_ms,
            checked_ms: 0,
            diff,
            samples,
            current,
            is_reinstalled: false,
        };
        self.ledger.record(&SourceTransition::new(&step, "s", Some(self.kind)));
    }

    /// Gives each path the same content.
    fn fill(&mut self, paths: &[String], text: &str) -> &mut Self {
        self.content.extend(paths.iter().map(|path| (path.clone(), text.to_owned())));
        self
    }

    fn files() -> Self {
        Self::new("directory", &numbered("file-%.txt", 0..20))
    }

    fn delete(&mut self, paths: &[String]) -> &mut Self {
        self.content.retain(|path, _| !paths.contains(path));
        self
    }

    /// Content that starts with `noise` counts as corrupted, with `other` as replaced, and with
    /// `token` as a copy of one rotated value.
    fn write(&mut self, paths: &[String], text: &str) -> &mut Self {
        self.content.extend(paths.iter().map(|path| (path.clone(), format!("{text} {path}"))));
        self
    }

    /// Returns whether each incident is an overwrite, and its held backups.
    fn backup(&mut self) -> Vec<(bool, Vec<u64>)> {
        let current = manifest(self.last.sequence.get() + 1, self.kind, &self.content);
        let diff = ItemDiff::between(self.last.items.iter(), &current.items);
        let compare = |(index, old): (usize, &Item)| {
            let text = self.content.get(str::from_utf8(&old.key.path).unwrap())?;
            let (damage, rotation) = match text.split(' ').next()? {
                "noise" => (Damage::Corrupted, None),
                "other" => (Damage::Replaced, None),
                "token" => (Damage::Replaced, Some([0; 32])),
                _ => return None,
            };
            Some(SampleResult { represents: vec![index], damage, rotation, values: None })
        };
        let sampled = diff.samples("s", &self.kind.loss, &current);
        let is_sampled = |old: &Item| sampled.iter().any(|it| it.old.key == old.key);
        let old = diff.old.iter().enumerate().filter(|(_, old)| is_sampled(old));
        let samples: Vec<_> = old.filter_map(compare).collect();
        (self.last, self.now) = (current, self.now + self.interval);
        self.record(Some(&diff), &samples);
        let incidents = self.ledger.incidents.iter();
        incidents.map(|it| (it.is_overwrite, it.backups.iter().copied().collect())).collect()
    }
}

fn files(numbers: std::ops::Range<u32>) -> Vec<String> {
    numbered("file-%.txt", numbers)
}

#[test]
fn slow_loss_holds_only_the_complete_backup() {
    for how in ["delete", "junk", "noise", "other"] {
        let mut source = LedgerHarness::files();
        source.backup();
        let mut found = Vec::new();
        for day in 0..5 {
            let paths = files(day * 4..day * 4 + 4);
            match how {
                "delete" => source.delete(&paths),
                "junk" => {
                    source.delete(&paths).write(&numbered("x%", day * 4..day * 4 + 4), "junk")
                }
                text => source.write(&paths, text),
            };
            found.push(source.backup());
        }
        let first = if how == "other" { 2 } else { 1 };
        assert!(found[..first].iter().all(Vec::is_empty), "{how}: {found:?}");
        let expected = [(["noise", "other"].contains(&how), vec![2])];
        assert!(found[first..].iter().all(|it| *it == expected), "{how}: {found:?}");
    }
}

#[test]
fn sudden_loss_is_not_hidden_by_new_items() {
    let all = files(0..20);
    let locked = numbered("file-%.txt.locked", 0..20);
    assert_eq!(
        LedgerHarness::files().delete(&all).write(&locked, "new").backup(),
        [(true, vec![1])]
    );
    assert_eq!(
        LedgerHarness::files().delete(&all).write(&files(20..40), "new").backup(),
        [(false, vec![1])]
    );
    let mut source = LedgerHarness::files();
    assert_eq!(source.write(&numbered("junk%", 0..20), "new").backup(), []);
    assert_eq!(source.delete(&all).backup(), [(false, vec![2])]);
}

#[test]
fn earlier_ordinary_loss_does_not_move_the_held_backup() {
    let mut source = LedgerHarness::files();
    source.delete(&files(0..1)).backup();
    source.write(&files(1..9), "edited").backup();
    assert_eq!(source.write(&files(1..20), "noise").backup(), [(true, vec![3])]);

    // A single deletion a day earlier, or a new password just before.
    let secrets = numbered("core/Secret/shop/s%", 0..7);
    let mut source = LedgerHarness::new("kubernetes", &secrets);
    source.delete(&secrets[..1]).backup();
    assert_eq!(source.delete(&secrets).backup(), [(false, vec![2])]);
    let mut source = cluster();
    source.interval = 1000;
    source.write(&numbered("core/Secret/bank/s%", 0..1), "other").backup();
    assert_eq!(source.delete(&secrets).backup(), [(false, vec![2])]);
}

#[test]
fn second_loss_is_an_incident_of_its_own() {
    let mut source = LedgerHarness::files();
    source.delete(&files(0..10)).backup();
    source.write(&numbered("new-%", 0..20), "new").backup();
    assert_eq!(
        source.delete(&numbered("new-%", 0..20)).backup(),
        [(false, vec![1]), (false, vec![3])]
    );
}

#[test]
fn accepted_or_undone_loss_no_longer_counts() {
    let mut source = LedgerHarness::files();
    source.delete(&files(0..8)).backup();
    source.ledger.incidents.clear();
    source.ledger.accept();
    assert_eq!(source.delete(&files(8..10)).backup(), []);
    assert_eq!(source.delete(&files(10..14)).backup(), [(false, vec![2])]);

    let mut source = LedgerHarness::files();
    source.write(&files(0..20), "other").backup();
    source.ledger.incidents.clear();
    source.content = LedgerHarness::files().content;
    assert_eq!(source.backup(), []);
}

#[test]
fn loss_threshold_and_window_are_configurable() {
    let mut source = LedgerHarness::files();
    source.config.threshold_percent = 70;
    assert_eq!(source.delete(&files(0..13)).backup(), []);
    assert_eq!(source.delete(&files(13..14)).backup(), [(false, vec![1])]);

    let mut source = LedgerHarness::files();
    source.interval = 15 * DAY;
    for period in 0..3 {
        assert_eq!(source.delete(&files(period * 4..period * 4 + 4)).backup(), []);
    }
}

#[test]
fn renames_and_rotation_are_not_losses() {
    let mut source = LedgerHarness::files();
    source.content =
        source.content.into_iter().map(|(path, it)| (format!("to/{path}"), it)).collect();
    assert_eq!(source.backup(), []);

    for (pattern, per_day) in [("app.log-202612%.gz", 8), ("dump-%.sql", 1), ("releases/%/app", 2)]
    {
        let mut source = LedgerHarness::new("directory", &numbered(pattern, 0..8));
        for start in (0..9).map(|day| day * per_day) {
            source.delete(&numbered(pattern, start..start + per_day));
            let found =
                source.write(&numbered(pattern, start + 8..start + 8 + per_day), "new").backup();
            assert_eq!(found, [], "{pattern}");
        }
    }

    let logs = numbered("service%.log", 0..8);
    let mut source =
        LedgerHarness::new("directory", &[logs.clone(), numbered("service%.log.1", 0..8)].concat());
    source.write(&numbered("service%.log.1", 0..8), "rotated");
    source.content.extend(logs.into_iter().map(|path| (path, String::new())));
    assert_eq!(source.backup(), []);
}

fn cluster() -> LedgerHarness {
    let patterns =
        ["core/Secret/shop/s%", "core/ConfigMap/shop/c%-5f7h9k2m4t", "core/Secret/bank/s%"];
    let mut paths: Vec<String> = patterns.iter().flat_map(|it| numbered(it, 0..6)).collect();
    paths.extend(numbered("apps/Deployment/other/d%", 0..80));
    paths.extend(numbered("core/Secret/shop/sh.helm.release.v1.shop.v%", 0..10));
    LedgerHarness::new("kubernetes", &paths)
}

#[test]
fn loss_of_a_namespace_or_kind_is_found() {
    let shop = numbered("core/Secret/shop/s%", 0..6);
    let secrets = [shop.clone(), numbered("core/Secret/bank/s%", 0..6)].concat();
    assert_eq!(cluster().delete(&shop).backup(), [(false, vec![1])]);
    assert_eq!(cluster().write(&secrets, "other").backup(), [(true, vec![1])]);
    assert_eq!(cluster().delete(&numbered("apps/Deployment/other/d%", 0..10)).backup(), []);
}

#[test]
fn helm_upgrade_and_rollout_are_not_losses() {
    let mut source = cluster();
    let all: Vec<String> = source.content.keys().cloned().collect();
    assert_eq!(source.write(&all, "relabeled").backup(), []);
    source.delete(&numbered("core/Secret/shop/sh.helm.release.v1.shop.v%", 0..10));
    assert_eq!(
        source.write(&numbered("core/ConfigMap/shop/c%-bb6d8c7gkm", 0..6), "new").backup(),
        []
    );
    assert_eq!(source.delete(&numbered("core/ConfigMap/shop/c%-5f7h9k2m4t", 0..6)).backup(), []);
}

#[test]
fn loss_in_command_output_shows_in_size_or_format() {
    let dump = ["dump.sql".to_owned()];
    let mut source = LedgerHarness::new("command", &dump);
    let mut rows =
        |count: usize| source.write(&dump, &"one row of the table\n".repeat(count)).backup();
    let found = [19, 20, 16, 12, 8, 4].map(&mut rows);
    assert!(found[..4].iter().all(Vec::is_empty), "{found:?}");
    assert!(found[4..].iter().all(|it| *it == [(false, vec![3])]), "{found:?}");

    let mut source = LedgerHarness::new("command", &dump);
    assert_eq!(source.write(&dump, "other").backup(), []);
    assert_eq!(source.write(&dump, "noise").backup(), [(true, vec![2])]);
}

#[test]
fn loss_in_neuvector_is_found_per_endpoint() {
    let (groups, users) =
        (numbered("object/config/group/g%", 0..6), numbered("object/config/user/u%", 0..40));
    let source = || LedgerHarness::new("neuvector", &[groups.clone(), users.clone()].concat());
    assert_eq!(source().write(&users, "logged in").backup(), []);
    assert_eq!(source().write(&groups, "changed").backup(), [(true, vec![1])]);
    assert_eq!(source().delete(&groups).backup(), [(false, vec![1])]);
}

#[test]
fn loss_starts_when_a_namespace_or_crd_terminates() {
    let crd = "apiextensions.k8s.io/CustomResourceDefinition/policies.example.com";
    for (container, pattern) in
        [("core/Namespace/shop", "core/Secret/shop/s%"), (crd, "example.com/Policy/shop/p%")]
    {
        let (container, objects) = ([container.to_owned()], numbered(pattern, 0..6));
        let mut source = LedgerHarness::new("kubernetes", &[&container[..], &objects].concat());
        let good = source.content.clone();
        source.backup();
        assert_eq!(source.write(&container, "terminating").backup(), [(false, vec![2])]);
        source.restart();
        source.delete(&objects[..3]).backup();
        assert_eq!(source.delete(&objects).delete(&container).backup(), [(false, vec![2])]);
        assert_eq!(source.ledger.incidents[0].deleted, 7);

        source.content = good.clone();
        source.delete(&objects[..1]).backup();
        assert!(!source.ledger.incidents[0].is_undone, "one object is still missing");
        source.content = good;
        assert_eq!(source.backup(), [(false, vec![2])]);
        assert!(source.ledger.incidents[0].is_undone);
    }
}

#[test]
fn loss_of_objects_with_finalizers_adds_up() {
    let claims = numbered("core/PersistentVolumeClaim/shop/c%", 0..6);
    let mut source = LedgerHarness::new("kubernetes", &claims);
    source.interval = 1000;
    assert_eq!(source.write(&claims[..1], "terminating").backup(), []);
    assert_eq!(source.write(&claims[1..3], "terminating").backup(), []);
    source.restart();
    assert_eq!(source.write(&claims[3..], "terminating").backup(), [(false, vec![1])]);

    // Objects that were terminating from the start were never there to lose.
    source.ledger = SourceLedger::default();
    source.restart();
    assert_eq!(source.write(&claims, "terminating still").backup(), []);
    assert_eq!(source.delete(&claims).backup(), []);
}

#[test]
fn loss_of_dependents_holds_the_backup_before_their_owner_terminated() {
    let (mut source, owner) = (cluster(), numbered("apps/Deployment/other/d%", 0..1));
    source.interval = 1000;
    assert_eq!(source.write(&owner, "terminating").backup(), []);
    let dependents = numbered("core/Secret/bank/s%", 0..6);
    assert_eq!(source.delete(&dependents).backup(), [(false, vec![1])]);
}

#[test]
fn loss_in_a_burst_of_backups_holds_the_backup_before_the_burst() {
    let (secrets, apps) = (
        numbered("core/Secret/shop/s%", 0..6),
        numbered("core/ConfigMap/shop/c%-5f7h9k2m4t", 0..2),
    );
    let with_interval = |interval| LedgerHarness { interval, ..cluster() };

    // A bad apply that reaches the Secrets last.
    for (interval, held) in [(4000, vec![1]), (60_000, vec![3])] {
        let mut source = with_interval(interval);
        assert_eq!(source.write(&apps[..1], "edited").backup(), []);
        source.restart();
        assert_eq!(source.write(&apps, "edited again").backup(), []);
        assert_eq!(source.write(&secrets, "other").backup(), [(true, held)]);
        source.write(&apps, "edited last").backup();
        assert_eq!(source.ledger.incidents[0].end, if interval == 4000 { 5 } else { 4 });
    }
    // A deletion begins with the first deleted object of any kind, but not with an edit.
    let mut source = with_interval(4000);
    source.write(&apps[..1], "edited").backup();
    source.delete(&apps[1..]).backup();
    assert_eq!(source.delete(&secrets).backup(), [(false, vec![2])]);

    // The held backups have the last good version of every lost object.
    let mut source = with_interval(4000);
    source.write(&apps, "edited").backup();
    source.write(&secrets[..1], "edited").backup();
    assert_eq!(source.write(&secrets, "other").backup(), [(true, vec![3])]);

    // In a cluster that changes all the time, a burst reaches back five minutes.
    let mut source = with_interval(20_000);
    (0..40).for_each(|edit| _ = source.write(&apps, &format!("edit {edit}")).backup());
    assert_eq!(source.write(&secrets, "other").backup(), [(true, vec![26])]);
}

#[test]
fn loss_in_frequently_edited_files_shows_in_size_or_sameness() {
    let (long, all) = ("a long line of text ".repeat(200), files(0..20));
    for is_truncation in [true, false] {
        let mut source = LedgerHarness::files();
        for edit in 0..3 {
            assert_eq!(source.write(&all, &format!("{edit} {long}")).backup(), []);
        }
        match is_truncation {
            true => source.write(&all, &long[..450]),
            false => source.fill(&all, &long.replace("text", "cash")),
        };
        assert_eq!(source.backup(), [(true, vec![4])]);
    }
    // Copies of one file stay identical when it is edited.
    let mut source = LedgerHarness::files();
    source.fill(&all, "one").backup();
    source.ledger = SourceLedger::default();
    assert_eq!(source.fill(&all, "two").backup(), []);
}

#[test]
fn loss_of_most_bytes_needs_several_files() {
    let large = "a long line of text ".repeat(500);
    let with_large = |paths: &[String]| {
        let mut source = LedgerHarness::files();
        source.write(paths, &large).backup();
        source
    };
    let tables = numbered("table-%.csv", 0..3);
    assert_eq!(with_large(&tables).write(&tables, &large[..1000]).backup(), [(true, vec![2])]);
    assert_eq!(with_large(&tables).delete(&tables).backup(), [(false, vec![2])]);
    assert_eq!(with_large(&tables[..1]).write(&tables[..1], &large[..1000]).backup(), []);
    for pattern in ["service%.log", "host%/messages"] {
        let (logs, rotated) =
            (numbered(pattern, 0..30), numbered(&format!("{pattern}.1.gz"), 0..30));
        assert_eq!(with_large(&logs).fill(&logs, "reopened").write(&rotated, "gz").backup(), []);
    }
}

#[test]
fn rotation_in_separate_backups_is_not_a_loss() {
    let series = |numbers| numbered("velero.io/Backup/velero/daily-202601%010000", numbers);
    for (batch, creates_first) in [(1, true), (1, false), (3, false), (6, true)] {
        let mut source = LedgerHarness::new("kubernetes", &series(0..7));
        for start in (0..12).map(|cycle| cycle * batch) {
            for creates in [creates_first, !creates_first] {
                match creates {
                    true => source.write(&series(start + 7..start + 7 + batch), "new"),
                    false => source.delete(&series(start..start + batch)),
                };
                assert_eq!(source.backup(), [], "{batch} {creates_first} {start}");
            }
        }
    }
    // The same series, deleted slowly after it has grown.
    let mut source = LedgerHarness::new("kubernetes", &[]);
    source.interval = DAY / 2;
    (0..7).for_each(|day| _ = source.write(&series(day..day + 1), "new").backup());
    let found: Vec<_> = (0..7).map(|day| source.delete(&series(day..day + 1)).backup()).collect();
    assert_eq!(found[6], [(false, vec![8])]);
}

#[test]
fn rotation_of_a_copied_token_is_not_a_loss() {
    let copies = numbered("core/Secret/team%/registry", 0..8);
    let mut source = LedgerHarness::new("kubernetes", &copies);
    assert_eq!(source.write(&copies[..3], "token").backup(), []);
    assert_eq!(source.write(&copies[3..], "token").backup(), []);
    assert_eq!(source.write(&copies, "other").backup().len(), 1);
}

/// Returns a cluster with two old namespaces, which is backed up every ten minutes.
fn busy_cluster() -> LedgerHarness {
    let mut paths = [namespace("shop"), namespace("bank")].concat();
    paths.extend(numbered("apps/Deployment/other/d%", 0..80));
    let mut source =
        LedgerHarness { interval: 600_000, ..LedgerHarness::new("kubernetes", &paths) };
    source.config.temporary_namespaces = vec!["preview-*".to_owned()];
    source
}

fn namespace(name: &str) -> Vec<String> {
    let secrets = ["a", "b", "c", "d", "e", "f"].map(|it| format!("core/Secret/{name}/{it}"));
    [format!("core/Namespace/{name}")].into_iter().chain(secrets).collect()
}

impl LedgerHarness {
    /// Deletes the paths, and returns whether each new incident is routine.
    fn lose(&mut self, paths: &[String]) -> Vec<bool> {
        let before = self.delete(paths).ledger.incidents.len();
        self.backup();
        self.ledger.incidents[before..].iter().map(|it| it.is_routine).collect()
    }

    fn wait_days(&mut self, days: u64) -> &mut Self {
        self.now += days * DAY;
        self
    }
}

#[test]
fn deletion_is_routine_only_if_the_name_is_young_or_temporary() {
    let mut source = busy_cluster();
    for (name, days, is_routine) in [("ci", 0, true), ("preview-a", 3, true), ("team", 1, false)] {
        source.write(&namespace(name), "new").backup();
        source.wait_days(days).restart();
        assert_eq!(source.lose(&namespace(name)), [is_routine], "{name}");
    }
    // Age counts from a name's first appearance, and the first backup's names are old.
    for name in ["shop", "shop", "ci"] {
        let text = format!("made at {}", source.now);
        source.write(&namespace(name), &text).backup();
        assert_eq!(source.lose(&namespace(name)), [false], "{name}");
    }
    assert!(source.ledger.emptied.incidents.is_empty());
}

#[test]
fn routine_deletions_neither_empty_a_source_nor_hide_a_loss() {
    let mut source = busy_cluster();
    let run = numbered("core/Secret/bank/run-%x", 0..200);
    source.write(&run, "new").backup();
    assert_eq!(source.lose(&run), [true]);
    assert_eq!(source.ledger.emptied.incidents, []);

    source.write(&namespace("ci"), "new").backup();
    assert_eq!(source.lose(&[namespace("ci"), namespace("shop")].concat()), [false, true]);
    assert!(source.ledger.incidents[1].scope.areas.keys().eq(["shop"]));
}

#[test]
fn deletion_right_after_another_is_its_own_loss() {
    let mut source = LedgerHarness { interval: 2000, ..busy_cluster() };
    assert_eq!(source.lose(&namespace("shop")[1..6]), [false]);
    assert_eq!(source.lose(&namespace("shop")), [false; 0]);
    assert_eq!(source.lose(&namespace("bank")), [false]);
    assert_eq!(source.backup(), [(false, vec![1]), (false, vec![3])]);

    // The open loss has reached the source's threshold for the next one.
    let [one, two, rest] = ["one/%", "two/%", "rest/%"].map(|it| numbered(it, 0..20));
    let mut source = LedgerHarness::new("directory", &[&one[..], &two, &rest].concat());
    assert_eq!([source.lose(&one), source.lose(&two[..6])], [[false], [false]]);
}

#[test]
fn deliberate_deletion_days_earlier_is_not_part_of_a_loss() {
    let mut source = busy_cluster();
    assert_eq!(source.lose(&namespace("shop")[1..3]), [false; 0]);
    source.wait_days(3).delete(&namespace("shop"));
    assert_eq!(source.backup(), [(false, vec![2])]);
}

#[test]
fn passwords_rotated_one_by_one_or_relabeled_hide_and_raise_nothing() {
    let (mut source, secrets) = (busy_cluster(), &namespace("shop")[1..]);
    for secret in secrets.chunks(1) {
        assert_eq!(source.wait_days(1).write(secret, "other").backup(), []);
        assert_eq!(source.write(secrets, &format!("relabeled {secret:?}")).backup(), []);
    }
    assert_eq!(source.wait_days(1).write(secrets, "other value").backup().len(), 1);
}

#[test]
fn overwrite_ends_when_it_is_restored_after_a_hotfix() {
    let mut source = LedgerHarness { interval: 8000, ..busy_cluster() };
    let (original, secrets) = (source.content.clone(), &namespace("shop")[1..]);
    source.write(secrets, "other").backup();
    source.write(&secrets[..1], "other hotfix").backup();
    source.content = original;
    source.backup();
    assert_eq!(Vec::from_iter(source.ledger.incidents.iter().map(|it| it.is_undone)), [true]);
}

#[test]
fn deletion_stays_open_if_its_items_are_recreated_with_other_values() {
    let mut source = busy_cluster();
    assert_eq!(source.lose(&namespace("shop")), [false]);
    source.write(&namespace("shop"), "generated").backup();
    let incident = &source.ledger.incidents[0];
    assert!(incident.is_recreated && !incident.is_undone, "{incident:?}");
}
