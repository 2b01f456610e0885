//! Tests for planning a directory restore: which files are created, replaced or in conflict.

use backup::patterns::Patterns;
use bundle::{Completeness, FileTime, Item, ItemKey, ManifestForm, SourceStatus};
use proto_types::{BundleId, Code, Sequence};

use super::*;
use crate::restore::links::dangling_links;

fn item(path: &[u8], kind: ItemKind) -> Item {
    Item {
        key: ItemKey { source: "directory".into(), path: path.to_vec() },
        kind,
        mode: 0o755,
        uid: 0,
        gid: 0,
        modified: FileTime::default(),
        link_target: if kind == ItemKind::Symlink { b"x".to_vec() } else { vec![] },
        hard_link: None,
        xattrs: vec![],
        field_managers: Box::default(),
        size: 0,
        content: vec![],
    }
}

fn manifest(items: Vec<Item>, sources: usize) -> Manifest {
    let status = |n: usize| SourceStatus { source: format!("s{n}"), state: Completeness::Complete };
    Manifest {
        sequence: Sequence::new(1),
        key_bundle: BundleId::ZERO,
        form: ManifestForm::Full,
        totals: bundle::ManifestTotals::of(&items),
        items,
        source_statuses: (0..sources).map(status).collect(),
        metadata: Default::default(),
        readings: Vec::new(),
    }
}

fn selection(include: &[&str], exclude: &[&str]) -> Selection {
    let exclude = Patterns::for_exclusion(exclude).unwrap();
    Selection { include: Patterns::new(include).unwrap(), exclude }
}

#[test]
fn plan_selects_by_pattern_and_adds_ancestors() {
    use ItemKind::{Directory, File};
    let backup = manifest(
        vec![
            item(b"", Directory),
            item(b"a", Directory),
            item(b"a/b", Directory),
            item(b"a/b/f.yaml", File),
            item(b"a/g.txt", File),
            item(b"z", Directory),
        ],
        1,
    );
    let names = |include: &[&str], exclude: &[&str]| -> Vec<(String, bool)> {
        select_items(&backup, &selection(include, exclude), None)
            .unwrap()
            .into_iter()
            .map(|c| (String::from_utf8(c.path).unwrap(), c.parent_only))
            .collect()
    };
    assert_eq!(names(&[], &[]).len(), 6);
    assert!(names(&[], &[]).iter().all(|(_, parent_only)| !parent_only));
    let expected = [("", true), ("a", true), ("a/b", true), ("a/b/f.yaml", false)];
    let expected: Vec<(String, bool)> = expected.map(|(p, o)| (p.to_owned(), o)).into();
    assert_eq!(names(&["*.yaml"], &[]), expected);
    assert_eq!(names(&["a"], &["g.txt"])[1], ("a".to_owned(), false));
    assert!(!names(&["a"], &["g.txt"]).iter().any(|(p, _)| p == "a/g.txt"));
    // A trailing slash matches only directories, and excludes their contents too.
    let without = |exclude: &[&str]| -> Vec<String> {
        names(&[], exclude).into_iter().map(|(path, _)| path).collect()
    };
    assert_eq!(without(&["a*/"]), ["", "z"]);
    assert_eq!(without(&["z*/", "*l/", "g*/"]), ["", "a", "a/b", "a/b/f.yaml", "a/g.txt"]);
    let error = select_items(&backup, &selection(&["nothing"], &[]), None).unwrap_err();
    assert_eq!(error.code(), Code::NothingMatches);
    // A backup that contains only its root can be restored.
    let empty = manifest(vec![item(b"", Directory)], 1);
    assert_eq!(select_items(&empty, &Selection::default(), None).unwrap().len(), 1);
}

#[test]
fn plan_selects_only_among_given_indexes() {
    use ItemKind::{Directory, File, Object};
    let backup = manifest(
        vec![
            item(b"", Directory),
            item(b"a", File),
            item(b"core/Secret/shop/db", Object),
            item(b"core/Secret/till/db", Object),
        ],
        1,
    );
    let names = |places: &[usize], include: &[&str]| -> Result<Vec<String>, Code> {
        let places = places.iter().copied().collect();
        let chosen = select_items(&backup, &selection(include, &[]), Some(&places));
        let chosen = chosen.map_err(|error| error.code())?.into_iter();
        Ok(chosen.filter(|c| !c.parent_only).map(|c| String::from_utf8(c.path).unwrap()).collect())
    };
    assert_eq!(names(&[2], &[]).unwrap(), ["core/Secret/shop/db"]);
    assert_eq!(names(&[2, 3], &["till"]).unwrap(), ["core/Secret/till/db"]);
    assert_eq!(names(&[0, 1], &[]).unwrap(), ["", "a"]);
    for (places, include) in [(&[][..], &[][..]), (&[0], &[]), (&[1], &["core"])] {
        assert_eq!(names(places, include), Err(Code::NothingMatches), "{places:?}");
    }
}

#[test]
fn plan_gives_each_of_several_sources_a_directory() {
    let item = item(b"x", ItemKind::File);
    let mut root = item.clone();
    root.key.path.clear();
    assert_eq!(qualified_path(&item, false), b"x");
    assert_eq!(qualified_path(&item, true), b"directory/x");
    assert_eq!(qualified_path(&root, true), b"directory");
    assert_eq!(qualified_path(&root, false), b"");
    // A single selected source is restored directly into the target.
    let chosen = |path: &[u8]| SelectedItem { index: 0, path: path.to_vec(), parent_only: false };
    let mut one = [chosen(b"directory"), chosen(b"directory/x"), chosen(b"directory/directory")];
    strip_source_prefix(&mut one, "directory");
    assert_eq!(one, [chosen(b""), chosen(b"x"), chosen(b"directory")]);
}

#[test]
fn plan_accepts_printed_paths_with_several_sources() {
    use ItemKind::{Directory, File};
    let items = ["", "a", "a/b [1].key", "a/b 1.key", "c"].map(|path| {
        let kind = if path.is_empty() || path == "a" { Directory } else { File };
        item(path.as_bytes(), kind)
    });
    let backup = manifest(items.to_vec(), 2);
    let names = |include: &[&str], exclude: &[&str]| -> Vec<String> {
        let chosen = select_items(&backup, &selection(include, exclude), None).unwrap().into_iter();
        let chosen = chosen.filter(|chosen| !chosen.parent_only);
        chosen.map(|chosen| String::from_utf8(chosen.path).unwrap()).collect()
    };
    let key = ["directory/a/b 1.key", "directory/a/b [1].key"];
    assert_eq!(names(&["a/b [1].key"], &[]), key);
    assert_eq!(names(&["directory/a/b [1].key"], &[]), key);
    let others = ["directory", "directory/a", "directory/a/b 1.key", "directory/c"];
    for name in ["a/b [1].key", "directory/a/b [1].key", "b [1].key"] {
        assert_eq!(names(&["directory"], &[name]), others, "{name}");
    }
}

#[test]
fn plan_refuses_items_that_lead_outside() {
    use ItemKind::{Directory, File, Symlink};
    let refused = |backup: &Manifest| {
        select_items(backup, &Selection::default(), None).err().map(|error| error.code())
    };
    for path in [&b".."[..], b"../x", b"a/../../x", b"/etc/x", b"a//b", b"a/", b"./a", b"a\0b"] {
        assert_eq!(refused(&manifest(vec![item(path, File)], 1)), Some(Code::Damaged), "{path:?}");
    }
    for parent in [Symlink, File] {
        let tree = vec![item(b"", Directory), item(b"a", parent), item(b"a/b", File)];
        assert_eq!(refused(&manifest(tree, 1)), Some(Code::Damaged), "{parent:?}");
    }
    let future = manifest(vec![item(b"a", ItemKind::Other(9))], 1);
    assert_eq!(refused(&future), Some(Code::UnsupportedVersion));
}

#[test]
fn plan_decides_by_policy() {
    use ConflictPolicy::{Fail, Overwrite, Skip};
    let all = [Skip, Overwrite, Fail];
    let decided = |observed, parent_only| all.map(|policy| decide(observed, policy, parent_only).0);
    assert_eq!(decided(ObservedState::Absent, false), [RestoreAction::Create; 3]);
    assert_eq!(decided(ObservedState::Same, false), [RestoreAction::Unchanged; 3]);
    let differs = [RestoreAction::Skip, RestoreAction::Overwrite, RestoreAction::Conflict];
    assert_eq!(decided(ObservedState::Content, false), differs);
    assert_eq!(decided(ObservedState::Attributes, false), differs);
    assert_eq!(decided(ObservedState::Other, false), differs);
    let never = [RestoreAction::Skip, RestoreAction::Conflict, RestoreAction::Conflict];
    assert_eq!(decided(ObservedState::FullDirectory, false), never);
    assert_eq!(decided(ObservedState::Special, false), never);
    assert!(is_fixed(ObservedState::Special) && !is_fixed(ObservedState::Other));
    let adjust = [RestoreAction::Skip, RestoreAction::Adjust, RestoreAction::Adjust];
    assert_eq!(decided(ObservedState::Times, false), adjust);
    assert_eq!(decided(ObservedState::EmptyTarget, false), adjust);
    assert_eq!(decided(ObservedState::RoundedTime, false), adjust);
    assert_eq!(decided(ObservedState::Unreadable, false), never);
    assert_eq!(decided(ObservedState::EmptyTarget, true), [RestoreAction::Unchanged; 3]);
    assert_eq!(decided(ObservedState::Times, true), [RestoreAction::Unchanged; 3]);
    assert_eq!(decided(ObservedState::Attributes, true), [RestoreAction::Unchanged; 3]);
    assert_eq!(decided(ObservedState::Other, true), differs);
}

#[test]
fn plan_skips_children_of_blocked_paths() {
    let planned = |path: &str, action, reason| TreePlanItem {
        path: path.as_bytes().to_vec(),
        kind: "file",
        action,
        reason,
        changes: Vec::new(),
        bytes: 1,
        parent_only: false,
        is_fixed: false,
        index: 0,
    };
    let mut items = vec![
        planned("", RestoreAction::Unchanged, ActionReason::Equal),
        planned("a", RestoreAction::Skip, ActionReason::OtherKind),
        planned("a/b", RestoreAction::Create, ActionReason::Absent),
        planned("a/b/c", RestoreAction::Create, ActionReason::Absent),
        planned("ab", RestoreAction::Create, ActionReason::Absent),
        planned("b", RestoreAction::Skip, ActionReason::ContentDiffers),
    ];
    block_children(&mut items);
    let actions: Vec<RestoreAction> = items.iter().map(|item| item.action).collect();
    use RestoreAction::{Create, Skip, Unchanged};
    assert_eq!(actions, [Unchanged, Skip, Skip, Skip, Create, Skip]);
    let totals = TreePlan::new(items).totals;
    assert_eq!((totals.create, totals.skip, totals.bytes), (1, 4, 1));
}

#[test]
fn links_without_their_targets_are_detected() {
    use ItemKind::{Directory, File, Symlink};
    // The layout of a mounted Secret, plus links to a sibling and to paths outside the tree.
    let tree = [
        ("", Directory, ""),
        ("..1", Directory, ""),
        ("..1/tls.key", File, ""),
        ("..data", Symlink, "..1"),
        ("away", Symlink, "../elsewhere"),
        ("conf", Directory, ""),
        ("conf/own", Symlink, ".././conf/real"),
        ("conf/real", File, ""),
        ("ring", Symlink, "ring"),
        ("root", Symlink, "/conf/real"),
        ("tls.key", Symlink, "..data/tls.key"),
    ];
    let items = tree.map(|(path, kind, target)| Item {
        link_target: target.as_bytes().to_vec(),
        ..item(path.as_bytes(), kind)
    });
    let text = |path: &[u8]| String::from_utf8(path.to_vec()).unwrap();
    for sources in [1, 2] {
        let backup = manifest(items.to_vec(), sources);
        let left = |include: &[&str]| -> Vec<(String, Vec<String>)> {
            let chosen = select_items(&backup, &selection(include, &[]), None).unwrap().into_iter();
            let planned = |chosen: SelectedItem| TreePlanItem {
                path: chosen.path,
                kind: "file",
                action: RestoreAction::Create,
                reason: ActionReason::Absent,
                changes: Vec::new(),
                bytes: 0,
                parent_only: chosen.parent_only,
                is_fixed: false,
                index: chosen.index,
            };
            let plan = TreePlan::new(chosen.map(planned).collect());
            let left = dangling_links(&backup, &plan).into_iter();
            left.map(|link| (text(&link.path), link.needs.iter().map(|n| text(n)).collect()))
                .collect()
        };
        let above = if sources == 1 { "" } else { "directory/" };
        let needs = |link: &str, needs: &[&str]| {
            let beneath = |path: &&str| format!("{above}{path}");
            (beneath(&link), needs.iter().map(beneath).collect::<Vec<_>>())
        };
        assert_eq!(left(&["/tls.key"]), [needs("tls.key", &["..data", "..1/tls.key"])]);
        assert_eq!(left(&["tls.key", "..data"]), []);
        assert_eq!(left(&["own"]), [needs("conf/own", &["conf/real"])]);
        assert_eq!(left(&["away", "ring", "root"]), []);
        assert_eq!(left(&[]), []);
    }
}
