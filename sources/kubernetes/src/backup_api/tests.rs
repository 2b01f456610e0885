//! Tests of discovery, selectors, tables and hidden values, without a server.

use point::items::document::SecretDisplay;
use proto::serving::loopback::{HttpRequest, HttpResponse};
use serde_json::{Value, json};

use super::field_selector::{self, FieldRequirement};
use super::table::TableLayout;
use super::{BackupApi, ObjectEntry, Route};
use crate::{KindCatalog, KindName, ObjectName};

const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
const MICE: &str = "/apis/zoo.io/v1beta1/mice";

struct TestBackup {
    api: BackupApi,
    contents: Vec<Vec<u8>>,
}

fn crd(columns: &Value) -> Value {
    json!({"apiVersion": "apiextensions.k8s.io/v1", "metadata": {"name": "mice.zoo.io"},
        "spec": {"versions": [{"name": "v1beta1", "additionalPrinterColumns": columns}]}})
}

impl TestBackup {
    fn new(secrets: SecretDisplay) -> Self {
        let catalog = json!([
            {"kind": "Namespace", "plural": "namespaces", "versions": ["v1"],
                "serverVersion": "v1.34.3", "selection": {"unlisted": ["core/Pod"]}},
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
        });
        let catalog = KindCatalog::decode(catalog.to_string().as_bytes());
        let mut api = BackupApi::new("harbour@1".to_owned(), catalog, entries.collect(), secrets);
        let contents: Vec<Vec<u8>> =
            objects.iter().map(|it| it.1.to_string().into_bytes()).collect();
        for sample in api.version_samples() {
            api.use_version_of(&sample.name.kind, &contents[sample.index]);
        }
        Self { api, contents }
    }

    fn send(&self, target: &str, accept: &str) -> HttpResponse {
        let (method, target, accept) = ("GET".to_owned(), target.to_owned(), accept.to_owned());
        match self.api.route(&HttpRequest { method, target, accept, body: Vec::new() }) {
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
fn discovery_offers_only_the_stored_version() {
    let backup = TestBackup::new(SecretDisplay::Masked);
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
    assert!(backup.send("/api/v1/pods", "").warning.unwrap().contains("could not list core/Pod"));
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
        [(MICE, json!(["jerry", 1])), ("/api/v1/secrets", json!(["db", "Opaque", 1, "<unknown>"]))]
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
    let layout = TableLayout::new(&KindName::new("zoo.io", "Mouse"), "v1beta1", &crd);
    layout.row(object, "None")["cells"][1].take()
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
