//! Tests for comparing a source's listing with the previous backup to build the next item list.

use std::sync::Arc;

use backup::source::EntryMetadata;
use bundle::{FileTime, Keyring, Manifest, ManifestForm, ManifestTotals, SigningKey, Xattr};
use proto_types::env::SystemRandom;
use proto_types::{DekId, LogTime, Sequence};

use super::*;
use crate::backup::base_manifest::BaseManifest;
use crate::backup::previous::BackupHead;
use crate::backup::readings;

const HINT: EntryVersion = EntryVersion::new([4; EntryVersion::BYTES]);
const A: BundleId = BundleId::from_bytes([0xa; 32]);
const B: BundleId = BundleId::from_bytes([0xb; 32]);

fn entry(path: &str) -> Entry {
    let modified = FileTime { seconds: 900, nanos: 7 };
    Entry {
        path: path.into(),
        kind: ItemKind::File,
        size: 10,
        attributes: EntryAttributes { mode: 0o644, uid: 1, gid: 2, modified },
        version: Some(HINT),
        place: StorageClass::Config,
        atomic_group: None,
    }
}

fn item(path: &str, bundle: BundleId, blob: u8) -> Item {
    let id = bundle::BlobId::from_bytes([blob; 32]);
    let location = BlobLocation::Config {
        bundle,
        dek: DekId::ZERO,
        offset: 16 + u64::from(blob),
        sealed_len: 84,
    };
    Item {
        key: ItemKey { source: "directory".into(), path: path.into() },
        kind: ItemKind::File,
        mode: 0o644,
        uid: 1,
        gid: 2,
        modified: FileTime { seconds: 900, nanos: 7 },
        link_target: vec![],
        hard_link: None,
        xattrs: Vec::<Xattr>::new(),
        field_managers: Box::default(),
        size: 10,
        content: vec![Piece::Blob { id, plain_len: 10, location }],
    }
}

fn previous(base: Vec<Item>, current: Vec<Item>) -> PreviousBackup {
    let kek = bundle::Kek::generate(&SystemRandom);
    let signing = SigningKey::generate(&SystemRandom);
    let keyring = Keyring::create(0, &kek, &signing, LogTime::ZERO, &SystemRandom);
    let manifest = |items: Vec<Item>| {
        Arc::new(Manifest {
            sequence: Sequence::new(1),
            key_bundle: A,
            form: ManifestForm::Full,
            totals: ManifestTotals::of(&items),
            items,
            source_statuses: vec![],
            metadata: Default::default(),
            readings: Vec::new(),
        })
    };
    let (base, hints) = (manifest(base), vec![Some(HINT); current.len()]);
    let current = manifest(current);
    let delta = bundle::delta(A, &base, &current).unwrap();
    let head = BackupHead { sequence: Sequence::new(2), manifest: A, key_bundle: A, wraps: A };
    PreviousBackup {
        head,
        keyring: Arc::new(keyring),
        base: BaseManifest::of(A, base.sequence, None, base.items.iter())
            .before(&delta, &base.items),
        hints,
        current,
        readings: Vec::new(),
        needs: BTreeSet::new(),
        recovery: proto_types::KeyFingerprint::ZERO,
        is_absent: false,
    }
}

fn survey(source: &str, entries: Vec<Entry>, previous: Option<&PreviousBackup>) -> SourceSurvey {
    let mut survey = SourceSurvey::begin(source, previous);
    entries.into_iter().for_each(|entry| survey.add(entry, previous));
    survey
}

/// Returns the previous item index of each entry that is not reread.
fn kept(survey: &SourceSurvey) -> Vec<Option<u32>> {
    let kept = survey.dispositions.iter().map(|disposition| match disposition {
        EntryDisposition::Same { item, .. } | EntryDisposition::CarriedOver { item } => Some(*item),
        EntryDisposition::Read { .. } => None,
    });
    kept.collect()
}

#[test]
fn survey_reuses_only_unchanged_items() {
    let same = previous(vec![], vec![item("a", A, 1), item("b", A, 2)]);
    let reuse = |entries: Vec<Entry>| kept(&survey("directory", entries, Some(&same)));
    assert_eq!(reuse(vec![entry("a"), entry("b")]), [Some(0), Some(1)]);
    assert_eq!(reuse(vec![entry("b")]), [Some(1)]);
    assert_eq!(reuse(vec![entry("0"), entry("a"), entry("aa"), entry("c")])[1], Some(0));
    assert_eq!(kept(&survey("other", vec![entry("a")], Some(&same))), [None]);
    assert_eq!(kept(&survey("directory", vec![entry("a")], None)), [None]);
    let moved = |change: fn(&mut Entry)| {
        let mut changed = entry("a");
        change(&mut changed);
        reuse(vec![changed])[0]
    };
    assert_eq!(moved(|_| {}), Some(0));
    assert_eq!(moved(|e| e.size = 11), None);
    assert_eq!(moved(|e| e.attributes.mode = 0o600), None);
    assert_eq!(moved(|e| e.version = Some(EntryVersion::new([5; EntryVersion::BYTES]))), None);
    assert_eq!(moved(|e| e.version = None), None);
    assert_eq!(moved(|e| e.kind = ItemKind::Symlink), None);
    // The key patterns changed, so the content must move into the key bundle.
    assert_eq!(moved(|e| e.place = StorageClass::KeyBundle), None);
}

#[test]
fn survey_without_version_cache_still_estimates_delta() {
    let mut forgot = previous(vec![item("a", A, 1)], vec![item("a", A, 1), item("b", B, 2)]);
    forgot.hints = vec![None; 2];
    let both = survey("directory", vec![entry("a"), entry("b")], Some(&forgot));
    assert_eq!(kept(&both), [None, None]);
    assert_eq!(both.entries.len(), 2);
    // A delta would contain only `b`, which the base lacks.
    assert_eq!(delta_items(&[both], &forgot), 1);
    let one = survey("directory", vec![entry("a")], Some(&forgot));
    let sizes = BTreeMap::from([(A, 1000), (B, 500)]);
    let usages = usages(&[one], &forgot.current.items, &sizes);
    assert_eq!(usages[0], BundleUsage { bundle: A, live: 100, total: 1000 });
    assert_eq!(usages[1], BundleUsage { bundle: B, live: 0, total: 500 });
}

#[test]
fn survey_counts_each_item_of_a_delta_once() {
    let known = previous(
        vec![item("a", A, 1), item("b", A, 2), item("c", A, 3)],
        vec![item("a", A, 1), item("b", B, 9), item("d", B, 8)],
    );
    let entries = |paths: &[&str]| {
        vec![survey("directory", paths.iter().map(|p| entry(p)).collect(), Some(&known))]
    };
    // The delta already has the changed `b`, the deleted `c` and the new `d`.
    assert_eq!(delta_items(&entries(&["a", "b", "d"]), &known), 3);
    assert_eq!(delta_items(&entries(&["a", "b", "d", "e"]), &known), 4);
    assert_eq!(delta_items(&entries(&["b", "d"]), &known), 4);
    assert!(is_unchanged(&entries(&["a", "b", "d"]), &known));
    assert!(!is_unchanged(&entries(&["a", "b"]), &known));
    assert!(!is_unchanged(&entries(&["a", "b", "d", "e"]), &known));
}

#[test]
fn survey_rereads_items_in_repacked_bundles() {
    let known = previous(vec![], vec![item("a", A, 1), item("b", B, 2)]);
    let mut survey = survey("directory", vec![entry("a"), entry("b")], Some(&known));
    survey.read_again(&known, &BTreeSet::from([B]));
    assert_eq!(kept(&survey), [Some(0), None]);
    survey.read_all(&known);
    assert_eq!(kept(&survey), [None, None]);
    assert_eq!(survey.take_entries(), [entry("a"), entry("b")], "as they were listed, in order");
}

fn unknown() -> UnknownPaths {
    let mut unknown = UnknownPaths::default();
    unknown.add(b"b".to_vec());
    unknown.except(b"b/listed".to_vec());
    unknown
}

#[test]
fn backup_carries_over_unlistable_items() {
    for (path, expected) in [("b", true), ("b/c", true), ("bc", false), ("b/listed/x", false)] {
        assert_eq!(unknown().covers(path.as_bytes()), expected, "{path}");
    }

    let paths = ["a", "b", "b/c", "b/d", "b/x", "bc", "e"];
    let mut items: Vec<Item> = paths.iter().map(|path| item(path, A, 1)).collect();
    items[2].hard_link = Some(7);
    let known = previous(vec![], items);
    let listed = vec![entry("a"), entry("b/d"), entry("e")];
    let mut survey = survey("directory", listed, Some(&known));
    // Items that are now excluded are dropped.
    let chooses = |path: &[u8]| path != b"b" && path != b"b/x";
    survey.carry_over(&unknown(), chooses, Some(&known));
    // `bc` is outside the unknown paths and was not listed, so it was deleted.
    assert_eq!(kept(&survey), [Some(0), Some(1), Some(2), Some(3), Some(6)]);
    survey.read_again(&known, &BTreeSet::from([A]));
    assert_eq!(kept(&survey), [None, Some(1), Some(2), None, None]);
    survey.read_all(&known);
    assert_eq!(kept(&survey), [None, Some(1), Some(2), None, None]);

    // An unreadable item is kept, and a deleted one is not.
    let issue = (SourceIssue::UNREADABLE, b"b/d".to_vec());
    let mut output = encrypt_output(simulate_read(&mut survey, |_| false), vec![issue]);
    let changes = assemble(&[survey], &mut output, Some(&known));
    let (items, hints) = list(changes, Some(&known));
    let found: Vec<&[u8]> = items.iter().map(|item| &item.key.path[..]).collect();
    assert_eq!(found, [&b"b"[..], b"b/c", b"b/d"]);
    // A hard link to an item that may have changed would take on that item's content.
    assert_eq!(items[1].hard_link, None);
    assert_eq!(hints, [Some(HINT), None, None]);
}

#[test]
fn backup_limits_bundles_retained_for_unreadable_items() {
    let bundle = |number: u8| BundleId::from_bytes([number; 32]);
    let path = |number: u8| format!("b/{number:03}");
    let items = (0..100).map(|number| item(&path(number), bundle(number), 1)).collect();
    let known = previous(vec![], items);
    let mut survey = survey("directory", vec![], Some(&known));
    survey.carry_over(&unknown(), |_| true, Some(&known));
    assert_eq!(survey.dispositions.len(), 48);
}

/// Simulates reading some of a survey's entries, all of which are now empty.
fn simulate_read(survey: &mut SourceSurvey, is_read: impl Fn(&Entry) -> bool) -> ItemCollector {
    let mut collector = ItemCollector::default();
    for entry in survey.take_entries() {
        let place = collector.begin(&survey.source, entry.kind);
        collector.begin_reading(place, 1);
        match is_read(&entry) {
            true => {
                collector.end_reading(place, EntryMetadata::of(entry.version));
                collector.set_path(place, entry.path);
            }
            false => collector.mark_missed(place),
        }
    }
    collector.resolve_locations(|_, _| None).unwrap()
}

/// Returns the new backup's items and their cached versions.
fn list(
    changes: ItemListChanges,
    last: Option<&PreviousBackup>,
) -> (Vec<Item>, Vec<Option<EntryVersion>>) {
    let mut list = last.map(|last| (last.current.items.clone(), last.hints.clone()));
    let (items, hints) = list.get_or_insert_default();
    changes.apply(items, hints);
    list.unwrap()
}

/// Builds the read result for one source.
fn encrypt_output(collector: ItemCollector, source_issues: SourceIssues) -> EncryptOutput {
    EncryptOutput {
        bundles: Vec::new(),
        collectors: vec![collector],
        source_issues: vec![source_issues],
        lost: vec![false],
        secrets: Default::default(),
    }
}

#[test]
fn backup_stores_atomic_group_completely_or_omits_it() {
    let atomic_group = AtomicGroup::new(1);
    let bonded = |path: &str, version: u8| Entry {
        atomic_group,
        version: Some(EntryVersion::new([version; 16])),
        ..entry(path)
    };
    // The keys are unchanged and the state is new.
    let entries = || vec![entry("a"), bonded("keys", 4), bonded("state", 5)];
    let old = previous(vec![], vec![item("a", A, 1), item("keys", A, 2), item("state", A, 3)]);
    let less = previous(vec![], vec![item("a", A, 1), item("keys", A, 2)]);
    for (last, is_read, expected) in [
        (Some(&old), true, &[("a", 10), ("keys", 10), ("state", 0)][..]),
        (Some(&old), false, &[("a", 10), ("keys", 10), ("state", 10)]),
        // The keys alone are useless, and would look like a valid backup.
        (Some(&less), false, &[("a", 10)]),
        (None, false, &[]),
    ] {
        let mut survey = survey("directory", entries(), last);
        let read = simulate_read(&mut survey, |entry| entry.path == b"state" && is_read);
        let changes = assemble(&[survey], &mut encrypt_output(read, vec![]), last);
        let (items, _) = list(changes, last);
        let found: Vec<(&str, u64)> = items
            .iter()
            .map(|item| (std::str::from_utf8(&item.key.path).unwrap(), item.size))
            .collect();
        assert_eq!(found, expected, "{is_read}");
    }
}

#[test]
fn backup_does_not_duplicate_reread_identical_items() {
    let empty = |path: &str| Item { size: 0, content: vec![], ..item(path, A, 1) };
    let mut last = vec![empty("a"), empty("b"), empty("c")];
    let private = backup::source::EntryAttributes::PRIVATE;
    for item in &mut last {
        (item.mode, item.uid, item.gid, item.modified) =
            (private.mode, private.uid, private.gid, private.modified);
    }
    let known = previous(vec![], last);
    let moved = Some(EntryVersion::new([5; EntryVersion::BYTES]));
    let as_last = |path: &str| Entry { size: 0, attributes: private, ..entry(path) };
    let entries = || vec![as_last("a"), Entry { version: moved, ..as_last("b") }, as_last("c")];
    let mut touched = survey("directory", entries(), Some(&known));
    assert_eq!(kept(&touched), [Some(0), None, Some(2)]);
    let read = simulate_read(&mut touched, |_| true);
    let changes = assemble(&[touched], &mut encrypt_output(read, vec![]), Some(&known));
    assert_eq!(changes, ItemListChanges { hints: vec![(1, moved)], ..ItemListChanges::default() });

    // An item that changed while being read is marked for rereading, but is not recorded as a
    // change.
    let mut touched = survey("directory", entries(), Some(&known));
    let read = simulate_read(&mut touched, |_| true);
    let issue = (SourceIssue::CHANGED_WHILE_READ, b"b".to_vec());
    let changes = assemble(&[touched], &mut encrypt_output(read, vec![issue]), Some(&known));
    assert_eq!(changes, ItemListChanges { hints: vec![(1, None)], ..ItemListChanges::default() });
}

#[test]
fn readings_tell_read_skipped_and_failed_sources_apart() {
    let at = LogTime::from_millis;
    let last = SourceReading {
        source: "directory".into(),
        read_ms: at(10),
        same_until_ms: at(5),
        is_watched: true,
        unread: vec![b"b".to_vec()],
    };
    let mut known = previous(vec![], vec![item("a", A, 1)]);
    let skipped = || SourceSurvey { is_as_last: true, ..SourceSurvey::begin("directory", None) };
    let record = |survey: SourceSurvey, known: &PreviousBackup| {
        let surveys = [survey];
        let mut found = readings::of(&surveys, Some(known), |_| true);
        let allows_statement = readings::allow_statement(&surveys, &found, known, at(20));
        (found.remove(0), allows_statement)
    };
    // The manifest is of an older release, and does not say that the source was complete.
    let unknown = SourceReading { read_ms: at(0), same_until_ms: at(0), ..last.clone() };
    let unknown = SourceReading { unread: vec![vec![]], ..unknown };
    assert_eq!(record(skipped(), &known), (unknown.clone(), true));

    known.readings = vec![last.clone()];
    Arc::make_mut(&mut known.current).readings = vec![last.clone()];
    let kept = SourceReading { same_until_ms: at(0), ..last.clone() };
    assert_eq!(record(skipped(), &known), (kept, false));
    let failed = SourceSurvey::of_unreachable("directory", Some(&known));
    assert_eq!(record(failed, &known), (SourceReading { read_ms: at(10), ..unknown }, false));

    // A statement needs a fresh read that missed the same parts.
    for (read, missed, expected) in [(20, "b", true), (19, "b", false), (20, "c", false)] {
        let mut survey = survey("directory", vec![entry(missed)], Some(&known));
        (survey.reading.read_ms, survey.reading.same_until_ms) = (at(read), at(5));
        let collector = simulate_read(&mut survey, |_| false);
        survey.note_unread(&collector, &vec![(SourceIssue::UNREADABLE, missed.into())]);
        let reading =
            SourceReading { read_ms: at(read), unread: vec![missed.into()], ..last.clone() };
        assert_eq!(record(survey, &known), (reading, expected));
    }
}
