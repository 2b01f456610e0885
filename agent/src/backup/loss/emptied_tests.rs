//! Tests for detecting sources that became empty.

use bundle::{
    BlobId, BlobLocation, Completeness, FileTime, Item, ItemKey, ItemKind, Manifest, ManifestForm,
    ManifestTotals, Piece, SourceStatus,
};
use proto::v1::{self, Severity};
use proto_types::{BundleId, Sequence};

use crate::backup::loss::diff::ItemDiff;
use crate::backup::loss::incident::FindingContext;
use crate::backup::loss::transition::{BackupTransition, ItemHasher};
use crate::backup::loss::{LossDetector, LossLedger};
use crate::config::LossDetectionConfig;

/// Builds a manifest for one source. A path that ends in `/` is a directory, one under `core/` is
/// an object, and any other is a file with an optional `=SIZE`.
fn manifest(number: u64, source: &str, paths: &[&str]) -> Manifest {
    let item = |path: &&str| {
        let kind = match path {
            _ if path.starts_with("core/") => ItemKind::Object,
            _ if path.ends_with('/') => ItemKind::Directory,
            _ => ItemKind::File,
        };
        let (path, size) = path.split_once('=').unwrap_or((path, "1"));
        let path = path.trim_end_matches('/').to_owned();
        Item {
            key: ItemKey { source: source.to_owned(), path: path.as_bytes().to_vec() },
            kind,
            mode: 0,
            uid: 0,
            gid: 0,
            modified: FileTime::default(),
            link_target: Vec::new(),
            hard_link: None,
            xattrs: Vec::new(),
            field_managers: Box::default(),
            size: size.parse().unwrap(),
            content: match path.as_str() {
                // A different size represents a different cluster.
                "cluster.json" => vec![cluster(size.parse().unwrap())],
                _ => Vec::new(),
            },
        }
    };
    let mut items: Vec<Item> = paths.iter().map(item).collect();
    items.sort_by(|a, b| a.key.path.cmp(&b.key.path));
    Manifest {
        sequence: Sequence::new(number),
        key_bundle: BundleId::ZERO,
        form: ManifestForm::Full,
        totals: ManifestTotals::of(&items),
        items,
        source_statuses: vec![SourceStatus {
            source: source.to_owned(),
            state: Completeness::Complete,
        }],
        metadata: Default::default(),
        readings: Vec::new(),
    }
}

/// Records a backup, and returns the findings to raise. Without `is_compared`, it is the first one
/// after a start. The source `conf` is a Kubernetes source.
fn record(
    ledger: &mut LossLedger,
    current: &Manifest,
    minutes: u64,
    is_compared: bool,
) -> Vec<v1::Finding> {
    record_as(ledger, current, minutes, is_compared, false)
}

fn record_as(
    ledger: &mut LossLedger,
    current: &Manifest,
    minutes: u64,
    is_compared: bool,
    is_reinstalled: bool,
) -> Vec<v1::Finding> {
    let (to, diff) = (current.sequence.get(), ItemDiff::default());
    let step = BackupTransition {
        config: &LossDetectionConfig::default(),
        hasher: ItemHasher([0; 32]),
        suspects: &Default::default(),
        watched: &[],
        from: to - 1,
        to,
        at_ms: minutes * 60_000,
        checked_ms: 0,
        appeared_ms: minutes * 60_000,
        diff: is_compared.then_some(&diff),
        samples: &[],
        current,
        is_reinstalled,
    };
    ledger.record(&step, &[("conf", Some(&source_kubernetes::KIND))].into(), &Default::default());
    let sources = ledger.sources.iter();
    sources.flat_map(|(name, it)| it.outdated_findings(&context(name))[0].clone()).collect()
}

fn context(source: &str) -> FindingContext<'_> {
    FindingContext {
        cluster: "c",
        source,
        discloses_namespaces: false,
        encrypt: &|_, _| Vec::new(),
    }
}

fn look(ledger: &mut LossLedger, number: u64, paths: &[&str]) -> Vec<v1::Finding> {
    record(ledger, &manifest(number, "conf", paths), number, true)
}

/// Reports the incidents of `conf`, after which only the findings in `open` remain.
fn keep_open(ledger: &mut LossLedger, open: &[v1::Finding]) {
    let source = ledger.sources.get_mut("conf").unwrap();
    source.emptied.incidents.iter_mut().for_each(|it| it.is_raised = true);
    source.close_cleared("conf", open);
}

fn cluster(number: u8) -> Piece {
    Piece::Blob { id: BlobId::from_bytes([number; 32]), plain_len: 1, location: BlobLocation::Key }
}

#[test]
fn emptied_ignores_unreadable_source() {
    let mut ledger = LossLedger::default();
    let mut kinds = Vec::new();
    for (number, state) in
        (1..).zip([Completeness::Incomplete("1 incomplete".to_owned()), Completeness::Complete])
    {
        let mut backup = manifest(number, "shop", &[]);
        backup.source_statuses[0].state = state;
        kinds.push(Vec::from_iter(
            record(&mut ledger, &backup, 0, true).into_iter().map(|it| it.kind),
        ));
    }
    assert_eq!(kinds, [vec![], vec!["source-empty"]]);
}

/// Returns the kind and message of each open finding after backups with these contents, taken a
/// minute apart.
fn findings_after(backups: &[Vec<&str>]) -> Vec<(String, String)> {
    let mut ledger = LossLedger::default();
    let found: Vec<_> =
        (1..).zip(backups).map(|(at, paths)| look(&mut ledger, at, paths)).collect();
    found.last().unwrap().iter().map(|it| (it.kind.clone(), it.message.clone())).collect()
}

#[test]
fn emptied_in_steps_names_last_full_backup() {
    let held = |counts: &[(u64, usize)]| {
        let (mut ledger, mut found) = (LossLedger::default(), Vec::new());
        let paths: Vec<String> = (0..200).map(|it| it.to_string()).collect();
        for (number, (minutes, count)) in (1..).zip(counts) {
            let paths: Vec<&str> = paths[..*count].iter().map(String::as_str).collect();
            found = record(&mut ledger, &manifest(number, "conf", &paths), *minutes, true);
        }
        Vec::from_iter(found.into_iter().flat_map(|finding| finding.held_points))
    };
    // A small change shortly before the loss does not cause an older backup to be named.
    assert_eq!(held(&[(0, 151), (1, 150), (2, 90), (2, 76), (3, 40), (4, 0)]), [2]);
    // Nightly backups: a sudden loss, then a slow decline over days.
    assert_eq!(held(&[(0, 9), (1440, 0), (2880, 0)]), [1]);
    assert!(held(&[(0, 100), (1440, 60), (2880, 40), (4320, 21)]).is_empty());
    for (before, left, findings) in [(1, 0, 1), (12, 1, 1), (100, 49, 1), (100, 50, 0), (4, 1, 0)] {
        assert_eq!(held(&[(0, before), (1, left)]).len(), findings, "{before} {left}");
    }
}

#[test]
fn emptied_finding_is_raised_until_content_returns() {
    const SHOP: [&str; 6] = [
        "core/ConfigMap/shop/a",
        "core/ConfigMap/shop/b",
        "core/ConfigMap/shop/c",
        "core/Secret/shop/d",
        "core/Secret/shop/e",
        "core/Namespace/shop",
    ];
    let files = |top: &str| -> Vec<String> { (0..9).map(|n| format!("{top}/{n}")).collect() };
    let (a, b) = (files("a"), files("b"));
    let of = |files: &[Vec<String>]| -> Vec<String> {
        ["a/", "b/"].map(str::to_owned).into_iter().chain(files.iter().flatten().cloned()).collect()
    };
    let (both, one) = (of(&[a.clone(), b]), of(&[a]));
    let [both, one] = [&both, &one].map(|all| all.iter().map(String::as_str).collect::<Vec<_>>());
    let others = (0..20).map(|n| format!("core/ConfigMap/other/{n}")).collect::<Vec<_>>();
    let others: Vec<&str> = others.iter().map(String::as_str).collect();
    let cluster = [&others[..], &SHOP].concat();
    let empty_shop = [&others[..], &SHOP[5..]].concat();
    let one_message = |text: &str| vec![text.to_owned()];
    for (backups, expected) in [
        (
            vec![vec!["x", "y"], vec![]],
            one_message("the source had 2 items and now has 0; last full point: 1"),
        ),
        (vec![vec!["x", "y"], vec![], vec!["x", "y"]], vec![]),
        (vec![vec!["x", "y"], vec!["x"]], vec![]),
        (
            vec![both.clone(), vec!["a/", "b/", "a/0"]],
            one_message("the source had 18 items and now has 1; last full point: 1"),
        ),
        // A volume below the source's root that exists but is empty.
        (
            vec![both.clone(), one],
            one_message(
                "1 directory is now empty; it had 9 items; last full point: 1; \
                 see the agent's log for names",
            ),
        ),
        // Other rules cover the objects of a namespace.
        (vec![cluster.clone(), empty_shop], vec![]),
        (
            vec![cluster, SHOP.to_vec()],
            one_message("the source had 26 items and now has 6; last full point: 1"),
        ),
    ] {
        let messages: Vec<String> =
            findings_after(&backups).into_iter().map(|(_, message)| message).collect();
        assert_eq!(messages, expected, "{backups:?}");
    }
}

#[test]
fn emptied_is_not_reported_for_replaced_cluster() {
    let (one, two) = ("cluster.json=1", "cluster.json=2");
    let others = (0..20).map(|n| format!("core/ConfigMap/other/{n}")).collect::<Vec<_>>();
    let first: Vec<&str> = others.iter().map(String::as_str).chain([one]).collect();
    let second = vec!["core/ConfigMap/shop/a", two];
    let reported = |backups: &[Vec<&str>]| {
        findings_after(backups).into_iter().map(|(kind, _)| kind).collect::<Vec<_>>()
    };
    const OTHER: &str = "source-other-cluster";
    assert_eq!(reported(&[first.clone(), second.clone()]), [OTHER]);
    // The finding stays open while the other cluster is in place, and is resolved when the first
    // returns.
    assert_eq!(reported(&[first.clone(), second.clone(), second.clone()]), [OTHER]);
    assert!(reported(&[first.clone(), second.clone(), first.clone()]).is_empty());
    // Clearing the finding accepts the new cluster.
    let mut ledger = LossLedger::default();
    look(&mut ledger, 1, &first);
    let found = look(&mut ledger, 2, &second);
    assert_eq!(found[0].severity(), Severity::Critical);
    assert!(found[0].message.ends_with("last point of the first one: 1"), "{}", found[0].message);
    keep_open(&mut ledger, &[]);
    assert!(look(&mut ledger, 3, &[&second[..], &["core/ConfigMap/shop/b"]].concat()).is_empty());
    assert_eq!(look(&mut ledger, 4, &first).len(), 1);

    // After lost keys are recreated, the same cluster has a different identity.
    let mut ledger = LossLedger::default();
    look(&mut ledger, 1, &[two, "core/ConfigMap/shop/a"]);
    let recreated = manifest(2, "conf", &[one, "core/ConfigMap/shop/a"]);
    assert!(record(&mut ledger, &recreated, 2, false).is_empty());
}

#[test]
fn rebuilt_cluster_is_compared_with_the_original() {
    let objects = (0..20).map(|n| format!("core/ConfigMap/shop/{n}")).collect::<Vec<_>>();
    let backup = |number: u64, size: usize, identity: &str| {
        let paths: Vec<&str> =
            objects[..size].iter().map(String::as_str).chain([identity]).collect();
        manifest(number, "conf", &paths)
    };
    for (restored, expected) in [(20, vec![]), (1, vec!["source-emptied"])] {
        let mut ledger = LossLedger::default();
        record(&mut ledger, &backup(1, 20, "cluster.json=1"), 1, true);
        let found = record_as(&mut ledger, &backup(2, restored, "cluster.json=2"), 2, true, true);
        assert_eq!(found.iter().map(|it| it.kind.as_str()).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn emptied_is_detected_even_for_small_sources() {
    const EMPTIED: &str = "source-emptied";
    const FILES: &str = "source-files-emptied";
    const PART: &str = "source-part-emptied";
    let vault = vec!["a=900", "b", "c", "d"];
    let dumps = vec!["meta=200", "one=9000", "roles", "two=5000"];
    let other: Vec<String> = (0..20).map(|n| format!("data/other/{n}")).collect();
    let volume: Vec<String> = (0..9).map(|n| format!("data/volume/x/{n}")).collect();
    let above = ["data/", "data/other/", "data/volume/"].map(str::to_owned);
    let unmounted = [&above[..], &other].concat();
    let mounted = [&unmounted[..], &["data/volume/x/".to_owned()], &volume].concat();
    let emptied = [&unmounted[..], &["data/volume/x/".to_owned()]].concat();
    let [unmounted, mounted, emptied] = [&unmounted, &mounted, &emptied]
        .map(|paths| paths.iter().map(String::as_str).collect::<Vec<_>>());
    for (backups, expected) in [
        // Empty since the first backup.
        (vec![vec![]], vec!["source-empty"]),
        (vec![vec!["x/"], vec!["x/"]], vec!["source-empty"]),
        (vec![vec![], vec!["x"]], vec![]),
        (vec![vec![], vec!["x"], vec![]], vec![EMPTIED]),
        // A placeholder file under a mount point.
        (vec![vault.clone(), vec!["README"]], vec![EMPTIED]),
        (vec![vault.clone(), vec!["README"], vec!["README"]], vec![EMPTIED]),
        (vec![vault.clone(), vec!["README"], vault.clone()], vec![]),
        (vec![vault.clone(), vec!["README", "a=900"]], vec![]),
        (vec![vec!["vault=900"], vec!["README=20"]], vec![EMPTIED]),
        (vec![vec!["vault=900"], vec!["README=20"], vec!["vault=900"]], vec![]),
        // A dump with a new name every night.
        (vec![vec!["dump-1=900"], vec!["dump-2=800"]], vec![]),
        // A failed dump, compressed or not.
        (vec![dumps.clone(), vec!["meta=200", "one=0", "roles", "two=5000"]], vec![FILES]),
        (vec![dumps.clone(), vec!["meta=200", "one=20", "roles", "two=5000"]], vec![FILES]),
        (
            vec![dumps.clone(), vec!["meta=200", "one=0", "roles", "two=5000"], dumps.clone()],
            vec![],
        ),
        (vec![dumps.clone(), vec!["meta=200", "one=9000", "roles", "two=0"]], vec![]),
        (vec![dumps, vec!["meta=200", "roles", "two=5000"]], vec![]),
        // A volume mounted below the top level.
        (vec![mounted.clone(), unmounted.clone()], vec![PART]),
        (vec![mounted.clone(), emptied.clone()], vec![PART]),
        (vec![mounted.clone(), unmounted, mounted.clone()], vec![]),
        (vec![mounted.clone(), vec!["data/"]], vec![EMPTIED]),
    ] {
        let kinds: Vec<String> =
            findings_after(&backups).into_iter().map(|(kind, _)| kind).collect();
        assert_eq!(kinds, expected, "{backups:?}");
    }
    let [(_, message)] = &findings_after(&[mounted.clone(), emptied])[..] else { panic!("one") };
    assert!(message.starts_with("1 directory") && message.contains(" 9 items"), "{message}");
    let [(_, message)] = &findings_after(&[vault, vec!["README"]])[..] else { panic!("one") };
    let expected = "the source lost all of its 4 items and now has 1 new item; last full point: 1";
    assert_eq!(message, expected);
}

#[test]
fn emptied_is_detected_after_restart_until_user_clears() {
    let mut ledger = LossLedger::default();
    look(&mut ledger, 1, &["x", "y"]);
    let mut ledger = serde_json::from_slice(&serde_json::to_vec(&ledger).unwrap()).unwrap();
    // The earlier backup cannot be read, as after the loss of the cluster key.
    let found = record(&mut ledger, &manifest(2, "conf", &[]), 2, false);
    assert_eq!((found.len(), &*found[0].kind), (1, "source-emptied"));
    assert_eq!(found[0].held_points, [1]);
    keep_open(&mut ledger, &found);
    assert_eq!(look(&mut ledger, 3, &[]).len(), 1, "the finding is still open");
    keep_open(&mut ledger, &[]);
    assert!(look(&mut ledger, 4, &[]).is_empty());
}

#[test]
fn emptied_and_mass_loss_survive_an_upgrade() {
    let temp = tempfile::tempdir().unwrap();
    let emptied = r#"{"version":1,"losses":[{"source":"conf","part":"whole","point":4,"held":9,
        "left":0,"told":false,"until_ms":0}],"over":[["source-keys-gone","conf"]],
        "newest":[["conf","whole",0],["conf","keys",0],["conf","bytes",0]],"lineage":0}"#;
    let losses = r#"{"version":1,"sequence":5,"manifest":"m","reported_before":0,"sources":{"conf":{
        "recent":{"7":{"since":2,"modified":2,"changes":0,"at_ms":1}},"lost":[{"name":1,"content":2,
        "groups":[["source",0]],"damage":"deleted","since":0,"last_good":3,"at_ms":1,
        "is_settled":true}],"sizes":[],"is_opaque":false,"incidents":[{"is_overwrite":false,
        "backups":[3],"deleted":9,"overwritten":0,"total":9,"is_in_bytes":false,"is_pruned":false,
        "at_ms":1,"is_raised":false,"is_current":false,"held_until_ms":0}]}}}"#;
    std::fs::write(temp.path().join("emptied.json"), emptied).unwrap();
    std::fs::write(temp.path().join("losses.json"), losses).unwrap();
    let mut ledger = LossDetector::load(temp.path(), false).ledger;
    let held = |found: Vec<v1::Finding>| Vec::from_iter(found.into_iter().map(|it| it.held_points));
    assert_eq!(held(record(&mut ledger, &manifest(5, "conf", &[]), 5, false)), [[4], [3]]);
    assert_eq!(
        ledger.sources["conf"].outdated_findings(&context("conf"))[1][0].kind,
        "source-keys-gone"
    );
    assert_eq!(held(look(&mut ledger, 6, &["a", "b", "c", "d", "e"])), [[3]]);
}

#[test]
fn emptied_reports_dropped_source_until_it_returns() {
    let mut ledger = LossLedger::default();
    let mut look = |number: u64, source: &str, paths: &[&str]| {
        let finding = record(&mut ledger, &manifest(number, source, paths), 0, true).into_iter();
        finding.map(|finding| (finding.kind, finding.subject, finding.message)).collect::<Vec<_>>()
    };
    let finding = |name: &str, held: &str, backup: usize| {
        let message = format!(
            "the source was removed from agent.toml; it had {held}; last point with that: {backup}"
        );
        vec![("source-dropped".to_owned(), name.to_owned(), message)]
    };
    assert_eq!(look(1, "old", &["x", "y"]), []);
    assert_eq!(look(2, "new", &["x"]), finding("old", "2 items", 1));
    assert_eq!(look(3, "new", &["x"]), finding("old", "2 items", 1));
    assert_eq!(look(4, "old", &["x", "y"]), finding("new", "1 item", 3));
    // The volume disappears before the source is removed from the config.
    assert_eq!(look(5, "old", &[]).len(), 2);
    assert_eq!(look(6, "new", &["x"]), finding("old", "2 items", 4));
}
