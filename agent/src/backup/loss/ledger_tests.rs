//! Tests for detecting mass deletion and mass overwrite across backups.

use backup::source::SourceKind;
use bundle::{
    BlobId, BlobLocation, Completeness, FileTime, ItemKey, ItemKind, Manifest, ManifestForm,
    ManifestTotals, Piece, SourceStatus, Xattr,
};
use proto_types::{BundleId, DekId, Sequence};

use super::*;
use crate::backup::loss::diff::{ItemDiff, SampleResult};
use crate::backup::loss::transition::{BackupTransition, ItemHasher};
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

/// The content of a Vault record is `SUMMARY|VALUE`.
fn xattrs(text: &str) -> Vec<Xattr> {
    let all = match text.split_once('|') {
        Some((about, value)) => vec![("about", about), ("of", "Vault"), ("value", value)],
        None if text.starts_with("full restore only") => vec![("about", text), ("of", "Vault")],
        None if text.starts_with("{\"cluster_id") => vec![("about", "Vault"), ("origin", text)],
        None if text.starts_with("terminating") => vec![("user.strongroom.terminating", "")],
        None => Vec::new(),
    };
    all.into_iter().map(|(name, value)| Xattr { name: name.into(), value: value.into() }).collect()
}

fn manifest(sequence: u64, kind: &SourceKind, content: &Content) -> Manifest {
    let item = |(path, text): (&String, &String)| Item {
        key: ItemKey { source: "s".to_owned(), path: path.clone().into_bytes() },
        kind: kind.items.as_ref().map_or(ItemKind::File, |items| items.kind),
        mode: 0,
        uid: 0,
        gid: 0,
        modified: FileTime::default(),
        link_target: Vec::new(),
        hard_link: None,
        xattrs: xattrs(text),
        field_managers: Box::default(),
        size: text.len() as u64,
        content: vec![Piece::Blob {
            id: BlobId::from_bytes(*blake3::hash(text.as_bytes()).as_bytes()),
            plain_len: 1,
            location: match path.ends_with("/key") {
                true => BlobLocation::Key,
                false => BlobLocation::Config {
                    bundle: BundleId::ZERO,
                    dek: DekId::from_bytes(Default::default()),
                    offset: 0,
                    sealed_len: 0,
                },
            },
        }],
    };
    Manifest {
        metadata: Default::default(),
        readings: Vec::new(),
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
        let (hasher, from, at_ms) = (ItemHasher([0; 32]), to - 1, self.now);
        // A review of the workloads would find the objects named `required` and `running`.
        let suspect = |old: &Item| match old.key.path.rsplit(|byte| *byte == b'/').next()? {
            b"required" => Some((old.key.clone(), LossRule::Required)),
            b"running" => Some((old.key.clone(), LossRule::Workload)),
            _ => None,
        };
        let suspects = &diff.iter().flat_map(|it| &it.old).filter_map(suspect).collect();
        let step = BackupTransition {
            watched: if self.kind.name == "kubernetes" { &["s"] } else { &[] },
            config,
            hasher,
            suspects,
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
    /// `blank` as blanked.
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
            let damage = match text.split(' ').next()? {
                "noise" => Damage::Corrupted,
                "other" => Damage::Replaced,
                "blank" => Damage::Blanked,
                _ => return None,
            };
            Some(SampleResult { represents: vec![index], damage })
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
fn deletions_are_selected_by_their_period_and_overwrites_by_id() {
    let selection = |source: &mut LedgerHarness| {
        source.backup();
        source.ledger.incidents[0].selection()
    };
    let (second, third) = ("1970-01-03T00:00:00.000Z", "1970-01-04T00:00:00.000Z");
    let mut sudden = LedgerHarness::files();
    let period = format!("--deleted --since {second} --until {second}");
    assert_eq!(selection(sudden.delete(&files(0..20))), period);
    let emptied = sudden.ledger.emptied.incidents[0].selection();
    assert_eq!(emptied, format!("--deleted --since {second}"));
    // The ledger of an earlier release has no period.
    sudden.ledger.incidents[0].since_ms = 0;
    assert_eq!(sudden.ledger.incidents[0].selection(), "--loss 0");

    let mut slow = LedgerHarness::files();
    slow.delete(&files(0..4)).backup();
    let period = format!("--deleted --since {second} --until {third} --all-groups");
    assert_eq!(selection(slow.delete(&files(4..8))), period);
    assert_eq!(selection(LedgerHarness::files().write(&files(0..20), "noise")), "--loss 0");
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

    // A single deletion a day earlier.
    let secrets = numbered("core/Secret/shop/s%", 0..7);
    let mut source = LedgerHarness::new("kubernetes", &secrets);
    source.delete(&secrets[..1]).backup();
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
fn slow_loss_of_objects_is_found_at_the_threshold_despite_new_ones() {
    let old = numbered("apps/Deployment/shop/d%", 0..200);

    let mut source =
        LedgerHarness { interval: 3_600_000, ..LedgerHarness::new("kubernetes", &old) };
    source.delete(&old[..4]).write(&numbered("core/Service/lab/s%", 0..2000), "new").backup();
    let first = old[4..].chunks(4).position(|paths| !source.delete(paths).backup().is_empty());
    assert_eq!(first, Some(13), "60 of 200 objects are 30%");
}

#[test]
fn loss_of_a_kind_counts_only_across_namespaces() {
    let shop = numbered("core/Secret/shop/s%", 0..6);
    let secrets = [shop.clone(), numbered("core/Secret/bank/s%", 0..6)].concat();
    assert_eq!(cluster().delete(&shop).backup(), []);
    assert_eq!(cluster().write(&secrets, "other").backup(), []);
    let mut source = LedgerHarness { interval: 2000, ..cluster() };
    assert_eq!(source.delete(&shop).backup(), []);
    assert_eq!(source.delete(&secrets[..8]).backup(), [(false, vec![1])]);
    assert_eq!(source.delete(&secrets).backup(), [(false, vec![1])]);
    let incident = &source.ledger.incidents[0];
    assert_eq!((incident.rule, incident.deleted), (Some(LossRule::Kind), 12));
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
    source.wait_days(7);
    let found: Vec<_> = (0..7).map(|day| source.delete(&series(day..day + 1)).backup()).collect();
    assert_eq!(found[6], [(false, vec![8])]);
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
    for (name, days, is_routine) in [("ci", 6, true), ("preview-a", 9, true), ("team", 7, false)] {
        source.write(&namespace(name), "new").backup();
        source.wait_days(days).restart();
        assert_eq!(source.lose(&namespace(name)), [is_routine], "{name}");
    }
    // The first backup's names are old, and an old name stays old when it returns.
    for (name, is_routine) in [("shop", false), ("shop", false), ("team", false), ("ci", true)] {
        let text = format!("made at {}", source.now);
        source.write(&namespace(name), &text).backup();
        assert_eq!(source.lose(&namespace(name)), [is_routine], "{name}");
    }
    assert!(source.ledger.emptied.incidents.is_empty());
}

#[test]
fn routine_deletions_neither_empty_a_source_nor_hide_a_loss() {
    let mut source = busy_cluster();
    let run = numbered("core/Secret/bank/run-%x", 0..200);
    source.write(&run, "new").backup();
    assert_eq!(source.lose(&run), [false; 0]);
    assert!(source.ledger.emptied.incidents.is_empty());

    source.write(&namespace("ci"), "new").backup();
    assert_eq!(source.lose(&[namespace("ci"), namespace("shop")].concat()), [false, true]);
    assert!(source.ledger.incidents[0].scope.areas.keys().eq(["shop"]));
}

#[test]
fn deletion_right_after_another_is_its_own_loss() {
    let mut source = LedgerHarness { interval: 2000, ..busy_cluster() };
    assert_eq!(source.lose(&namespace("shop")[1..6]), [false; 0]);
    assert_eq!(source.lose(&namespace("shop")), [false]);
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
fn numbered_namespace_is_not_rotated_away() {
    let mut source = busy_cluster();
    source.write(&namespace("tenant-1041"), "new").backup();
    source.wait_days(30).write(&namespace("tenant-1044"), "new").backup();
    assert_eq!(source.wait_days(3).lose(&namespace("tenant-1041")), [false]);
    assert_eq!(source.ledger.incidents[0].deleted, 7);
}

impl LedgerHarness {
    /// Decides the unconfirmed incidents two minutes later, with these objects still missing.
    fn confirm(&mut self, harmful: &[String]) -> &LossIncident {
        let names =
            harmful.iter().map(|path| ItemHasher([0; 32]).hash([path.as_bytes()])).collect();
        self.ledger.confirm(self.now + evidence::CONFIRM_MILLIS, &names);
        self.ledger.incidents.last().unwrap()
    }
}

/// Returns a busy cluster with more old objects, which is backed up every 40 seconds.
fn cluster_with<const N: usize>(paths: [&str; N]) -> (LedgerHarness, [String; N]) {
    let paths = paths.map(str::to_owned);
    let all = [&Vec::from_iter(busy_cluster().content.into_keys())[..], &paths].concat();
    (LedgerHarness { interval: 40_000, ..LedgerHarness::new("kubernetes", &all) }, paths)
}

#[test]
fn slow_prune_is_one_loss_that_ends_two_minutes_after_its_evidence() {
    let (mut source, paths) = cluster_with([
        "core/Service/shop/web",
        "apps/Deployment/shop/running",
        "core/Secret/shop/web",
        "core/Secret/bank/required",
    ]);
    assert_eq!(source.lose(&paths[..1]), [false; 0]);
    assert_eq!(source.lose(&paths[..2]), [true]);
    assert_eq!(source.lose(&paths), [false; 0]);
    // The other namespace's Secret is no longer required.
    let incident = source.confirm(&paths[1..2]).clone();
    assert_eq!((incident.is_routine, incident.rule), (false, Some(LossRule::Workload)));
    assert_eq!((incident.deleted, incident.backups.first(), incident.end), (3, Some(&1), 4));
    assert!(incident.scope.areas.keys().eq(["shop"]));

    source.now += evidence::CONFIRM_MILLIS;
    assert_eq!(source.lose(&namespace("shop")[1..2]), [false; 0]);
    assert_eq!(source.ledger.incidents, [incident]);
}

#[test]
fn evidence_that_joins_a_waiting_loss_brings_its_own_beginning() {
    let (mut source, paths) = cluster_with([
        "core/Service/shop/web",
        "core/Secret/bank/required",
        "apps/Deployment/shop/running",
    ]);
    let found: Vec<_> = (1..=3).map(|count| source.lose(&paths[..count])).collect();
    assert_eq!(found, [vec![], vec![true], vec![]]);
    let incident = source.confirm(&paths[1..]);
    assert_eq!((incident.deleted, incident.backups.first()), (3, Some(&1)));
}

#[test]
fn namespace_that_is_recreated_and_deleted_at_once_is_two_losses() {
    let (mut source, []) = cluster_with([]);
    assert_eq!(source.lose(&namespace("shop")), [false]);
    source.write(&namespace("shop"), "generated").backup();
    assert_eq!(source.lose(&namespace("shop")), [false]);
}

#[test]
fn required_object_that_is_recreated_in_time_stays_routine() {
    for (text, is_identical) in [("was", true), ("generated", false)] {
        let (mut source, paths) = cluster_with(["core/Secret/shop/required"]);
        assert_eq!(source.lose(&paths), [true]);
        source.write(&paths, text).backup();
        assert_eq!(source.ledger.incidents[0].is_dismissed(), is_identical);
        assert!(source.confirm(&[]).is_dismissed());
        assert_eq!(source.ledger.confirmation_due_ms(), None);
    }
}

#[test]
fn blanks_in_several_namespaces_are_one_loss_without_the_rotations() {
    let (mut source, paths) = cluster_with([
        "core/Secret/bank/extra",
        "core/Secret/shop/required",
        "core/Secret/shop/key",
    ]);
    source.write(&paths[..1], "blank").write(&namespace("shop")[1..], "other");
    assert_eq!(source.write(&paths[2..], "other").backup(), []);
    assert_eq!(source.write(&paths[1..2], "blank").backup(), [(true, vec![1])]);
    let incident = source.confirm(&paths[1..2]);
    assert_eq!((incident.overwritten, incident.rule), (2, Some(LossRule::Required)));

    source.wait_days(1);
    assert_eq!(source.lose(&paths[2..]), [false]);
    assert_eq!(source.ledger.incidents[1].rule, Some(LossRule::Key));
}

#[test]
fn overwrite_ends_when_it_is_restored_after_a_hotfix() {
    let mut source = LedgerHarness { interval: 8000, ..LedgerHarness::files() };
    let original = source.content.clone();
    source.write(&files(0..20), "other").backup();
    source.write(&files(0..1), "other hotfix").backup();
    source.content = original;
    source.backup();
    assert_eq!(Vec::from_iter(source.ledger.incidents.iter().map(|it| it.is_undone)), [true]);
}

#[test]
fn deletion_stays_open_if_an_item_returns_from_before_an_edit() {
    let mut source = LedgerHarness { interval: 8000, ..LedgerHarness::files() };
    let original = source.content.clone();
    source.write(&files(0..1), "other").backup();
    let edited = source.content.clone();
    assert_eq!(source.lose(&files(0..20)), [false]);
    for (content, is_undone) in [(original, false), (edited, true)] {
        source.content = content;
        source.backup();
        assert_eq!(source.ledger.incidents[0].is_undone, is_undone);
    }
}

#[test]
fn deletion_stays_open_if_its_items_are_recreated_with_other_values() {
    let mut source = busy_cluster();
    assert_eq!(source.lose(&namespace("shop")), [false]);
    source.write(&namespace("shop"), "generated").backup();
    // A comparison of their contents finds no match.
    source.ledger.lost.iter_mut().for_each(|lost| lost.needs_comparison = false);
    source.ledger.check_restored();
    let incident = &source.ledger.incidents[0];
    assert!(incident.is_recreated && !incident.is_undone, "{incident:?}");
}

#[test]
fn slow_loss_does_not_take_the_record_of_one_that_it_surrounds() {
    let mut source = LedgerHarness::new("directory", &numbered("file-%.txt", 0..100));
    source.delete(&files(0..20)).backup();
    let before = source.content.clone();
    assert_eq!(source.delete(&files(20..60)).backup(), [(false, vec![2])]);
    let loss = proto::v1::Loss { id: 3, last_good_point: 2, end_point: 3, ..Default::default() };
    let kind = "source-mass-deletion".to_owned();
    let record = proto::v1::Finding {
        kind,
        subject: "s".to_owned(),
        loss: Some(loss),
        ..Default::default()
    };
    assert!(source.ledger.incidents[0].is_recorded_as("s", &record));
    source.content = before;
    source.backup();
    assert_eq!(source.delete(&files(20..35)).backup()[1], (false, vec![1]));
    assert!(!source.ledger.incidents[1].is_recorded_as("s", &record));
}

/// Returns a Vault with six secrets and some mounts, after its first backup.
fn vault() -> LedgerHarness {
    let mut source = LedgerHarness::new("vault", &[]);
    let records = [
        ("", "Vault|"),
        ("auth/approle/", "mount of approle, 3 items|a"),
        ("pki/", "mount of pki, 2 items|b"),
        ("team/sys/", "mount of ns_system, 2 items|c"),
        ("team/transit/", "mount of transit, 26 items|d"),
    ];
    source.content.extend(records.map(|(path, text)| (path.to_owned(), text.to_owned())));
    source.write(&numbered("team/kv/s%", 0..6), "secret|");
    (source.last, source.ledger) = (manifest(1, source.kind, &source.content), Default::default());
    source.restart();
    source
}

#[test]
fn disabled_vault_mount_is_a_loss_until_it_returns() {
    let (transit, approle) = (["team/transit/".to_owned()], ["auth/approle/".to_owned()]);
    assert_eq!(vault().delete(&approle).backup(), [(false, vec![1])]);
    let mut source = vault();
    assert_eq!(source.fill(&transit, "mount of transit, 0 items|new").backup(), [(false, vec![1])]);
    source.fill(&transit, "mount of transit, 28 items|d").backup();
    assert!(source.ledger.incidents[0].is_undone);

    let mut source = vault();
    source.delete(&transit).delete(&numbered("team/kv/s%", 0..6)).backup();
    let found = Vec::from_iter(source.ledger.incidents.iter().map(|it| (it.rule, it.deleted)));
    assert_eq!(found, [(Some(LossRule::Mount), 1), (None, 6)]);
}

#[test]
fn ordinary_changes_of_vault_mounts_are_no_loss() {
    let mut source = vault();
    let paths = ["auth/approle/", "team/transit/", "moved/", "trial/", "pki/", "team/sys/"];
    let [approle, transit, moved, trial, empty, system] = paths.map(|path| [path.to_owned()]);
    source.interval = DAY / 24;
    source.fill(&approle, "mount of approle, 0 items|a").delete(&empty).delete(&system);
    source.delete(&transit).fill(&moved, "mount of transit, 28 items|d");
    assert_eq!(source.fill(&trial, "mount of pki, 9 items|e").backup(), []);
    assert_eq!(source.fill(&trial, "mount of pki, 8 items|f").backup(), []);
    assert_eq!(source.delete(&trial).backup(), []);
}

/// Returns a Vault whose second backup is the first that lists its CA and its users.
fn upgraded_vault() -> LedgerHarness {
    let mut source = vault();
    source.fill(&numbered("auth/up/users/u%", 0..40), "full restore only: userpass entry");
    source.fill(&["sys/seal-status".to_owned()], "full restore only: seal");
    source.write(&numbered("pki/key/k%", 0..1), "full restore only: pki entry|");
    assert_eq!(source.backup(), []);
    source
}

#[test]
fn only_old_vault_keys_are_a_loss() {
    let (old, new) = (numbered("pki/key/k%", 0..1), numbered("pki/key/k%", 1..30));
    assert_eq!(upgraded_vault().delete(&old).backup(), [(false, vec![2])]);
    let recreated = upgraded_vault().fill(&old, "full restore only: pki entry|new").backup();
    assert_eq!(recreated, [(false, vec![2])]);
    for (days, expected) in [(6, vec![]), (7, vec![(false, vec![3])])] {
        let mut source = upgraded_vault();
        source.write(&new, "full restore only: pki entry|").backup();
        source.interval = days * DAY;
        source.delete(&new).delete(&numbered("auth/up/users/u%", 0..40));
        assert_eq!(source.backup(), expected);
        assert!(source.ledger.emptied.incidents.is_empty());
    }
    let mut downgraded = upgraded_vault();
    downgraded.content = vault().content;
    assert_eq!(downgraded.backup(), []);
}

#[test]
fn reinitialized_vault_is_one_finding_until_restored() {
    let (mut source, root) = (upgraded_vault(), [String::new()]);
    source.fill(&root, r#"{"cluster_id":"old"}"#).backup();
    let before = std::mem::take(&mut source.content);
    assert_eq!(source.fill(&root, r#"{"cluster_id":"new"}"#).backup(), []);
    let context = crate::backup::loss::incident::FindingContext {
        cluster: "c",
        source: "s",
        discloses_namespaces: false,
        encrypt: &|_, _| Vec::new(),
    };
    let [raised, _] = source.ledger.outdated_findings(&context);
    let [finding] = &raised[..] else { panic!("{raised:?}") };
    assert_eq!((&*finding.kind, &finding.held_points[..]), ("source-other-cluster", &[3][..]));
    assert!(
        finding.remedy.contains("vault.md#restore-a-lost-vault") && finding.remedy.contains("c@3")
    );
    source.content = before;
    assert_eq!(source.backup(), []);
    assert!(source.ledger.emptied.incidents.iter().all(LossIncident::is_over));
}

#[test]
fn migration_to_auto_unseal_is_no_loss() {
    let mut source = vault();
    let before = std::mem::take(&mut source.content);
    assert_eq!(source.fill(&[String::new()], "Vault; decryption was not checked|").backup(), []);
    assert!(source.ledger.emptied.incidents.is_empty());
    source.content = before;
    assert_eq!(source.backup(), []);
}
