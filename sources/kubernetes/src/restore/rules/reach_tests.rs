use super::*;

fn volume(namespace: &str, policy: &str) -> Value {
    json!({"metadata": {"creationTimestamp": "2027-01-01T00:00:00Z"}, "status": {"phase": "Bound"},
        "spec": {reclaim::POLICY: policy, "claimRef": {"namespace": namespace, "uid": "1"}}})
}

#[test]
fn invariant_p2_reach_follows_changes_scope_and_gitops() {
    let (secret, web) = ("core/Secret/a/db", "apps/Deployment/b/web");
    for (paths, has_gitops, expected) in [
        (["", "", ""], true, ""),
        ([secret, "", ""], false, ""),
        (["core/Secret/a/db core/ConfigMap/b/app", "", ""], false, ""),
        ([secret, "", ""], true, "abc"),
        (["", secret, ""], false, "a"),
        ([secret, "core/ConfigMap/b/app", ""], false, "ab"),
        (["core/Secret/a/db apps/Deployment/b/web", "", ""], false, "ab"),
        ([secret, "", "core/Namespace/c"], false, "c"),
        (["", "", web], false, "b"),
        (["", "", web], true, "abc"),
        (["example.com/Widget/a/w", "", ""], false, "a"),
        (["example.com/Widget/w", "", ""], false, "abc"),
        (["", "apiextensions.k8s.io/CustomResourceDefinition/w.example.com", ""], false, "abc"),
        (["rbac.authorization.k8s.io/ClusterRole/view", "", ""], false, ""),
    ] {
        let parse = |path: &str| ObjectName::parse(path.as_bytes()).unwrap();
        let names = paths.map(|it| Vec::from_iter(it.split_whitespace().map(parse)));
        let [written, deleted, terminating] = names.each_ref().map(Vec::from_iter);
        let reach = Reach::of([&written, &deleted, &terminating], has_gitops);
        let covered = ["a", "b", "c"].into_iter().filter(|it| reach.covers(&volume(it, "Delete")));
        assert_eq!(String::from_iter(covered), expected, "{paths:?}");
        assert_eq!(reach.is_empty(), expected.is_empty(), "{paths:?}");

        let mut released = volume("a", "Delete");
        released["status"]["phase"] = "Released".into();
        assert!(!reach.covers(&released) && !reach.covers(&json!({"spec": {}})));
    }
}

#[test]
fn one_precaution_makes_a_volume_safe() {
    let [young, old] = ["2027-01-07T23:00:00Z", "2027-01-08T00:00:00Z"];
    for (policy, label, is_guarded, now, expected) in [
        ("Delete", None, false, old, ["Retain", "", ""]),
        ("Delete", Some(DELAYED), false, old, ["Retain", DELAYED, ""]),
        ("Delete", Some(IMMEDIATE), false, young, ["Delete", IMMEDIATE, ""]),
        ("Delete", Some(IMMEDIATE), true, young, ["Delete", IMMEDIATE, ""]),
        ("Delete", None, true, old, ["Delete", DELAYED, ""]),
        ("Delete", Some("typo"), true, old, ["Delete", DELAYED, ""]),
        ("Delete", Some(DELAYED), true, young, ["Delete", DELAYED, "true"]),
        ("Recycle", None, true, old, ["Retain", "", ""]),
        ("Retain", None, true, young, ["Retain", "", ""]),
    ] {
        let (mut disk, now) = (volume("a", policy), now.parse().unwrap());
        disk["metadata"]["labels"] = json!({ERASURE: label});
        if let Some(patch) = precaution(&disk, is_guarded, now) {
            json_patch::merge(&mut disk, &patch);
        }
        let found = [
            text(&disk["spec"][reclaim::POLICY]),
            marks::erasure(&disk).unwrap_or_default(),
            text(&disk["metadata"]["annotations"][FULL_DELAY]),
        ];
        assert_eq!(found, expected, "{policy} {label:?} {is_guarded}");
        assert_eq!(precaution(&disk, is_guarded, now), None);
    }
}
