//! Tests of discovery, selectors, tables and hidden values, without a server.

use backup::diff::field_managers::CreationTime;
use backup::items::document::SecretDisplay;
use proto::serving::loopback::{HttpRequest, HttpResponse};
use serde_json::{Value, json};

use super::field_selector::{self, FieldRequirement};
use super::table::TableLayout;
use super::{BackupApi, ObjectEntry, Route};
use crate::restore::transform::apply_kubectl_patch;
use crate::{KindCatalog, KindName, ObjectName};

const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
const MICE: &str = "/apis/zoo.io/v1beta1/mice";

struct TestBackup {
    api: BackupApi,
    contents: Vec<Vec<u8>>,
}

fn crd(columns: &Value) -> Value {
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "mice.zoo.io"},
        "spec": {"conversion": {"strategy": "Webhook"}, "versions": [{"name": "v1", "served": true},
            {"name": "v1beta1", "served": true, "additionalPrinterColumns": columns}]}})
}

impl TestBackup {
    fn new(secrets: SecretDisplay) -> Self {
        Self::with_selection(secrets, &json!({"unlisted": ["core/Pod"]}))
    }

    fn with_selection(secrets: SecretDisplay, selection: &Value) -> Self {
        let catalog = json!([
            {"kind": "Namespace", "plural": "namespaces", "versions": ["v1"],
                "serverVersion": "v1.34.3", "selection": selection},
            {"kind": "Secret", "plural": "secrets", "versions": ["v1"], "namespaced": true,
                "clusterKeySecret": "core/Secret/b/strongroom-key"},
            {"group": "zoo.io", "kind": "Mouse", "plural": "mice", "versions": ["v1", "v1beta1"],
                "namespaced": true},
            {"group": "metrics.k8s.io", "kind": "PodMetrics", "plural": "pods", "versions": ["v1"]},
        ]);
        let mouse = |name: &str, size: u32| {
            json!({"apiVersion": "zoo.io/v1beta1", "spec": {"size": size, "food": "cheese"},
                "metadata": {"name": name, "labels": {"pet": name},
                    "ownerReferences": [{"apiVersion": "v1", "kind": "Namespace", "name": "a"}]}})
        };
        let columns = json!([{"name": "Size", "type": "integer", "jsonPath": ".spec.size"}]);
        let secret = json!({"apiVersion": "v1", "type": "Opaque", "data": {"key": "Y2hlZXNl"},
            "metadata": {"name": "db", "labels": {"owner": "helm"}, "annotations": {"a": "cheese"}}});
        let objects = [
            ("apiextensions.k8s.io/CustomResourceDefinition/mice.zoo.io", crd(&columns)),
            ("core/Namespace/a", json!({"apiVersion": "v1", "metadata": {"name": "a"}})),
            ("core/Secret/a/db", secret),
            (
                "networking.k8s.io/NetworkPolicy/a/deny",
                json!({"apiVersion": "networking.k8s.io/v1"}),
            ),
            ("zoo.io/Mouse/a/jerry", mouse("jerry", 1)),
            ("zoo.io/Mouse/b/key", mouse("key", 2)),
            ("zoo.io/Mouse/b/tom:1", mouse("tom:1", 3)),
        ];
        let entries = objects.iter().enumerate().map(|(index, (path, _))| ObjectEntry {
            index,
            name: ObjectName::parse(path.as_bytes()).unwrap(),
            is_key: path.ends_with("/key"),
            created: CreationTime::of(if index == 2 { b"A\n700 helm" } else { b"-\n10 " }, 1000),
        });
        let catalog = KindCatalog::decode(catalog.to_string().as_bytes());
        let mut api =
            BackupApi::new(("harbour@1".to_owned(), 1000), catalog, entries.collect(), secrets);
        let contents: Vec<Vec<u8>> =
            objects.iter().map(|it| it.1.to_string().into_bytes()).collect();
        for (kind, index) in api.version_samples() {
            api.use_versions_of(&kind, &contents[index]);
        }
        Self { api, contents }
    }

    fn send(&self, target: &str, accept: &str) -> HttpResponse {
        let (method, target, accept) = ("GET".to_owned(), target.to_owned(), accept.to_owned());
        match self.api.route(&HttpRequest { method, target, accept, ..HttpRequest::default() }) {
            Route::Done(response) => response,
            Route::Read(request) => {
                let items = request.items().into_iter();
                let contents: Vec<&[u8]> = items.map(|it| self.contents[it].as_slice()).collect();
                self.api.respond(&request, &contents)
            }
        }
    }

    fn get(&self, target: &str) -> Value {
        serde_json::from_slice(&self.send(target, "").body).unwrap()
    }
}

#[test]
fn discovery_offers_only_versions_that_need_no_webhook() {
    let mut backup = TestBackup::new(SecretDisplay::Masked);
    let groups = backup.get("/apis");
    let groups = groups["groups"].as_array().unwrap().iter();
    let versions: Vec<_> =
        groups.map(|it| it["preferredVersion"]["groupVersion"].clone()).collect();
    assert_eq!(
        versions,
        ["apiextensions.k8s.io/v1", "apps/v1", "networking.k8s.io/v1", "zoo.io/v1beta1"]
    );
    assert_eq!(backup.get("/apis/zoo.io/v1beta1")["resources"][0]["name"], "mice");
    assert_eq!(backup.get("/apis/zoo.io/v1/mice")["code"], 404);
    assert_eq!(backup.get("/version")["minor"], "34");
    // The discovery data lacks this kind.
    let policies = &backup.get("/apis/networking.k8s.io/v1")["resources"][0];
    assert_eq!(policies["name"], "networkpolicies");
    assert_eq!(policies["shortNames"], json!(["netpol"]));
    assert!(backup.send("/api/v1/pods", "").warnings[0].contains("could not list core/Pod"));

    let mut plain = crd(&Value::Null);
    plain["spec"]["conversion"]["strategy"] = "None".into();
    backup.api.use_versions_of(&KindName::new("zoo.io", "Mouse"), plain.to_string().as_bytes());
    for version in ["v1", "v1beta1"] {
        let jerry = backup.get(&format!("/apis/zoo.io/{version}/namespaces/a/mice/jerry"));
        assert_eq!(jerry["apiVersion"], format!("zoo.io/{version}"));
    }
}

#[test]
fn incomplete_answers_have_a_warning_and_others_have_none() {
    let (maps, absent) = ("/api/v1/namespaces/a/configmaps", "/api/v1/namespaces/a/configmaps/x");
    let (all_maps, secrets) = ("/api/v1/configmaps", "/api/v1/namespaces/b/secrets");
    for (selection, target, expected) in [
        (json!({}), all_maps, ""),
        (json!({}), absent, ""),
        (json!({}), "/api/v1/namespaces/a/configmaps/kube-root-ca.crt", "generates"),
        (json!({}), "/api/v1/pods", "generates"),
        (json!({}), "/api/v1/nodes", "does not back up"),
        (json!({}), "/apis/apps/v1/replicasets", "strongroom history"),
        (json!({"everything": true}), "/api/v1/pods", ""),
        (json!({"labels": "backup=yes"}), maps, "backup=yes"),
        (json!({"include": ["a"]}), maps, ""),
        (json!({"include": ["a"]}), all_maps, "patterns"),
        (json!({"include": ["b"]}), absent, "patterns"),
        (json!({"exclude": ["b"]}), maps, ""),
        (json!({"exclude": ["b"]}), all_maps, "patterns"),
        (json!({"exclude": ["b"]}), "/api/v1/namespaces", "patterns"),
        (json!({"exclude": ["core/ConfigMap/*/tmp-*"]}), maps, "patterns"),
        (json!({"exclude": ["core/ConfigMap/*/tmp-*"]}), absent, ""),
        (json!({"exclude": ["core/ConfigMap/*/tmp-*"]}), secrets, ""),
        (json!({"exclude": ["core/Secret/b/strongroom-key"]}), secrets, ""),
        (json!({"exclude": ["core/Secret/b/db"]}), secrets, "patterns"),
    ] {
        let response =
            TestBackup::with_selection(SecretDisplay::Masked, &selection).send(target, "");
        let text = response.warnings.concat() + &String::from_utf8(response.body).unwrap();
        assert_eq!(text.contains("may lack"), !expected.is_empty(), "{selection} {target}: {text}");
        assert!(text.contains(expected), "{selection} {target}: {text}");
    }
}

#[test]
fn patches_merge_lists_by_the_key_that_kubectl_names() {
    let mut object = json!({"finalizers": ["a", "b"], "args": [1], "gone": 1,
        "strategy": {"type": "Rolling", "rolling": {}},
        "env": [{"name": "injected"}, {"name": "a", "value": "1"}, {"name": "b", "more": 1}, {"name": "c"}]});
    let patch = json!({"$deleteFromPrimitiveList/finalizers": ["a"], "args": [2], "gone": null,
        "strategy": {"$retainKeys": ["type"], "type": "Recreate"},
        "$setElementOrder/env": [{"name": "b"}, {"name": "a"}, {"name": "d"}],
        "env": [{"name": "b", "value": "2"}, {"name": "d"}, {"$patch": "delete", "name": "c"}]});
    apply_kubectl_patch(&mut object, &patch).unwrap();
    let expected = json!({"finalizers": ["b"], "args": [2], "strategy": {"type": "Recreate"},
        "env": [{"name": "injected"}, {"name": "b", "more": 1, "value": "2"},
            {"name": "a", "value": "1"}, {"name": "d"}]});
    assert_eq!(object, expected);
}

#[test]
fn paths_and_selectors_choose_the_objects() {
    let backup = TestBackup::new(SecretDisplay::Revealed);
    for (target, expected) in [
        (format!("{MICE}?limit=1"), &["jerry", "key", "tom:1"][..]),
        ("/apis/zoo.io/v1beta1/namespaces/b/mice".to_owned(), &["key", "tom:1"]),
        (format!("{MICE}?labelSelector=pet+in+%28jerry%2Ckey%29"), &["jerry", "key"]),
        (format!("{MICE}?labelSelector=pet&fieldSelector=spec.size%21%3D2"), &["jerry", "tom:1"]),
        (format!("{MICE}?fieldSelector=metadata.name%3Dabsent"), &[]),
    ] {
        let list = backup.get(&target);
        let items = list["items"].as_array().unwrap().iter();
        let names: Vec<&str> = items.map(|it| it["metadata"]["name"].as_str().unwrap()).collect();
        assert_eq!(names, expected, "{target}");
    }
    let tom = backup.get("/apis/zoo.io/v1beta1/namespaces/b/mice/tom%3A1");
    let owner = backup.get("/api/v1/namespaces/a");
    assert_eq!(owner["metadata"]["uid"].as_str().unwrap().len(), 36);
    assert_eq!(tom["metadata"]["ownerReferences"][0]["uid"], owner["metadata"]["uid"]);
    assert_eq!(backup.get("/apis/zoo.io/v1beta1/namespaces/a/mice/key")["code"], 404);
    for query in ["fieldSelector=status.phase%3DRunning", "fieldSelector=a", "labelSelector=a+b"] {
        assert_eq!(backup.get(&format!("{MICE}?{query}"))["code"], 400, "{query}");
    }
}

#[test]
fn watches_send_the_objects_once() {
    let backup = TestBackup::new(SecretDisplay::Masked);
    for (query, expected) in [
        ("", &["ADDED"][..]),
        ("resourceVersion=1", &[]),
        ("resourceVersion=1&sendInitialEvents=true", &["ADDED", "BOOKMARK"]),
    ] {
        let response = backup.send(&format!("/api/v1/namespaces?watch=true&{query}"), "");
        let events = serde_json::Deserializer::from_slice(&response.body).into_iter::<Value>();
        let types: Vec<Value> = events.map(|event| event.unwrap()["type"].clone()).collect();
        assert_eq!(types, expected, "{query}");
        assert!(response.keep_open.is_some());
    }
}

#[test]
fn waiting_for_a_pod_fails_at_once() {
    let backup = TestBackup::new(SecretDisplay::Masked);
    let wait = "/api/v1/namespaces/a/pods?labelSelector=app%3Dapi&resourceVersion=1&watch=true";
    assert!(backup.get(wait)["message"].as_str().unwrap().contains("no running Pods"));
    assert_eq!(backup.send(wait, TABLE).status, 200);
    assert_eq!(backup.send(&format!("{wait}&timeoutSeconds=300"), "").status, 200);
}

#[test]
fn secret_values_are_hidden_in_every_form() {
    let [masked, revealed] = [SecretDisplay::Masked, SecretDisplay::Revealed].map(TestBackup::new);
    for target in [
        "/api/v1/secrets?includeObject=Object",
        "/api/v1/secrets?watch=true",
        "/api/v1/namespaces/a/secrets/db",
        "/apis/zoo.io/v1beta1/namespaces/b/mice/key?includeObject=Object",
    ] {
        for accept in ["", TABLE] {
            let text = |it: &TestBackup| String::from_utf8(it.send(target, accept).body).unwrap();
            let hidden = text(&masked);
            assert!(text(&revealed).contains("cheese") && hidden.contains("(hidden)"), "{target}");
            assert!(!hidden.contains("cheese") && !hidden.contains("Y2hlZXNl"), "{hidden}");
        }
    }
    assert_eq!(masked.get("/api/v1/namespaces/a/secrets/db")["data"]["key"], "KGhpZGRlbik=");
    let guess = "/api/v1/secrets?fieldSelector=data.key%3DY2hlZXNl";
    assert_eq!(masked.get(guess)["items"], json!([]));
    let helm = "/api/v1/secrets?labelSelector=owner%3Dhelm";
    assert_eq!((masked.send(helm, "").status, revealed.send(helm, "").status), (403, 200));
}

#[test]
fn tables_have_printer_columns() {
    let backup = TestBackup::new(SecretDisplay::Masked);
    for (target, cells) in
        [(MICE, json!(["jerry", 1])), ("/api/v1/secrets", json!(["db", "Opaque", 1, ">5m"]))]
    {
        let table: Value = serde_json::from_slice(&backup.send(target, TABLE).body).unwrap();
        assert_eq!(table["rows"][0]["cells"], cells);
        assert_eq!(table["rows"][0]["object"]["metadata"]["name"], cells[0]);
    }
    let object = json!({"ports": [80, 443],
        "conditions": [{"type": "A", "status": "no"}, {"type": "Ready", "status": "yes"}]});
    for (path, kind, expected) in [
        (r#".conditions[?(@.type=="Ready")].status"#, "string", json!("yes")),
        (".conditions[?(@.type == 'Ready')].status", "string", json!("yes")),
        (".ports[*]", "integer", json!(80)),
        (".ports[-1:]", "string", json!("443")),
        (".ports", "string", json!("[80,443]")),
        (".ports", "boolean", Value::Null),
        (".ports[", "string", Value::Null),
    ] {
        assert_eq!(cell(path, kind, object.clone()), expected, "{path}");
    }
}

fn cell(path: &str, kind: &str, object: Value) -> Value {
    let crd = crd(&json!([{"name": "Column", "type": kind, "jsonPath": path}]));
    let layout = TableLayout::new(&KindName::new("zoo.io", "Mouse"), "v1beta1", &crd, 0);
    layout.row(object, "None", false)["cells"][1].take()
}

fn random_text(random: &mut fastrand::Rng, pieces: &[&str]) -> String {
    (0..random.usize(..6)).map(|_| pieces[random.usize(..pieces.len())]).collect()
}

#[test]
fn random_column_paths_find_their_field() {
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut object, mut path) = (json!("found"), String::new());
        for _ in 0..=seed % 3 {
            let name = format!("a{}", random_text(&mut random, &["b", "-", "/", ".", "_", "1"]));
            let (index, value) =
                if random.bool() { ("[1]", json!([0, object])) } else { ("", object) };
            path = format!(".{}{index}{path}", name.replace('.', "\\."));
            object = Value::from_iter([(name, value)]);
        }
        assert_eq!(cell(&path, "string", object.clone()), "found", "seed {seed}: {path}");
        let garbage = random_text(&mut random, &[".", "[", "]", "\\", "'", "*", "é", "?("]);
        cell(&garbage, "string", object);
    }
}

#[test]
fn random_field_selectors_round_trip() {
    let pieces = ["a", "é", ",", "=", "!", "\\", " "];
    for seed in 0..2000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut terms, mut expected) = (Vec::new(), Vec::new());
        for number in 0..seed % 4 {
            let (field, value) = (format!("spec.f{number}"), random_text(&mut random, &pieces));
            let operator = ["=", "==", "!="][random.usize(..3)];
            let escaped = value.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=");
            terms.push(format!("{field}{operator}{escaped}"));
            expected.push(FieldRequirement { field, value, is_negated: operator == "!=" });
        }
        assert_eq!(field_selector::parse(&terms.join(",")), Ok(expected), "seed {seed}");
        let garbage = random_text(&mut random, &pieces);
        let count = field_selector::parse(&garbage).map_or(0, |parsed| parsed.len());
        assert!(count <= garbage.matches('=').count(), "seed {seed}: {garbage}");
    }
}
