//! Compares strongroom's strategic merge with the API server's, using generated patches.

use fastrand::Rng;
use serde_json::{Value, json};
use source_kubernetes::strategic_merge_patch;
use tests::KubeServer;

const DRY_RUN: &str = "dryRun=All&fieldValidation=Strict";
/// The objects have the list elements 0 to 3, and patches also name 4 and 5.
const EXISTING: u32 = 4;
const NAMED: u32 = 6;

/// Builds the list element with the given number.
type Element = fn(&mut Rng, u32) -> Value;

fn chance(random: &mut Rng, percent: u8) -> bool {
    random.u8(..100) < percent
}

fn pick<const N: usize>(random: &mut Rng, values: [Value; N]) -> Value {
    random.choice(values).expect("a value")
}

fn finalizer(_: &mut Rng, number: u32) -> Value {
    json!(format!("example.com/f{number}"))
}

fn variable(random: &mut Rng, number: u32) -> Value {
    json!({"name": format!("V{number}"), "value": pick(random, [json!("a"), json!("b"), Value::Null])})
}

fn port(random: &mut Rng, number: u32) -> Value {
    json!({"port": 80 + number, "name": format!("p{number}"), "targetPort": random.u16(1..)})
}

fn secret(_: &mut Rng, number: u32) -> Value {
    json!({"name": format!("s{number}")})
}

fn volume(random: &mut Rng, number: u32) -> Value {
    let name = format!("v{number}");
    match random.u8(..if number < EXISTING { 20 } else { 11 }) {
        0..10 => json!({"name": name, "emptyDir": {"medium": "Memory"}}),
        10 => json!({"name": name, "$retainKeys": ["name"], "secret": {"secretName": "a"}}),
        _ => {
            json!({"name": name, "$retainKeys": ["name", "secret"], "secret": {"secretName": "a"}})
        }
    }
}

fn container(random: &mut Rng, number: u32) -> Value {
    let mut container =
        json!({"name": format!("c{number}"), "image": format!("i:{}", random.u8(..))});
    match random.u8(..30) {
        0 => container["imag"] = json!("a"),
        1..4 => container["args"] = pick(random, [json!(["z"]), json!([]), Value::Null]),
        4..7 => container["resources"] = json!({"limits": {"cpu": "1", "memory": null}}),
        7..10 => container["securityContext"] = json!({"$patch": "replace", "runAsUser": 1}),
        10..20 => patch_list(random, &mut container, "env", Some("name"), variable),
        _ => {}
    }
    container
}

/// Adds changes, directives and an order for the list `name` to a patch.
fn patch_list(
    random: &mut Rng,
    patch: &mut Value,
    name: &str,
    key: Option<&str>,
    element: Element,
) {
    let reference = |random: &mut Rng, number: u32| {
        let whole = element(random, number);
        key.map_or(whole.clone(), |key| Value::from_iter([(key, whole[key].clone())]))
    };
    let mut numbers = Vec::from_iter(0..NAMED);
    random.shuffle(&mut numbers);
    let (changed, others): (Vec<u32>, Vec<u32>) = numbers.iter().partition(|_| chance(random, 35));
    let mut list: Vec<Value> = changed.iter().map(|it| element(random, *it)).collect();
    if key.is_some() {
        for _ in 0..random.u8(..3) {
            let number = random.u32(..NAMED);
            let mut deletion = reference(random, number);
            deletion["$patch"] = json!("delete");
            list.insert(random.usize(..=list.len()), deletion);
        }
        if chance(random, 12) {
            let odd = [json!({"$patch": "merge"}), json!({"$patch": "delete"}), json!({})];
            let odd =
                if chance(random, 25) { pick(random, odd) } else { json!({"$patch": "replace"}) };
            list.insert(random.usize(..=list.len()), odd);
        }
    } else if chance(random, 50) {
        // The server's result is random if a patch both adds and deletes a value.
        let deleted = others.iter().take(2).map(|it| element(random, *it));
        patch[format!("$deleteFromPrimitiveList/{name}")] = deleted.collect();
    }
    if chance(random, 35) {
        numbers.retain(|it| changed.contains(it) || chance(random, 50));
        if chance(random, 10) {
            numbers.reverse();
        }
        patch[format!("$setElementOrder/{name}")] =
            numbers.iter().map(|it| reference(random, *it)).collect();
    }
    if chance(random, 90) {
        patch[name] = Value::Array(list);
    }
}

fn labels(random: &mut Rng) -> Value {
    let (replace, delete) = (json!({"$patch": "replace", "b": "2"}), json!({"$patch": "delete"}));
    let retain = json!({"$retainKeys": ["b"], "b": "2"});
    pick(
        random,
        [json!({"b": "2"}), json!({"a": null, "b": "2"}), Value::Null, replace, delete, retain],
    )
}

fn generate(random: &mut Rng, kind: &str) -> Value {
    let mut patch = json!({"metadata": {}});
    match random.u8(..6) {
        0 => patch["metadata"]["labels"] = labels(random),
        1 => patch["metadata"]["annotations"] = labels(random),
        2 | 3 => patch_list(random, &mut patch["metadata"], "finalizers", None, finalizer),
        _ => {}
    }
    match kind {
        "Deployment" => {
            let mut pod = json!({});
            let list = if chance(random, 80) { "containers" } else { "initContainers" };
            match random.u8(..8) {
                0 | 1 => patch_list(random, &mut pod, "volumes", Some("name"), volume),
                2 => pod["tolerations"] = json!([{"key": "b", "operator": "Exists"}]),
                _ => patch_list(random, &mut pod, list, Some("name"), container),
            }
            patch["spec"] = json!({"template": {"spec": pod}});
            if chance(random, 20) {
                patch["spec"]["strategy"] = json!({"$retainKeys": ["type"], "type": "Recreate"});
            }
        }
        "Service" => {
            patch["spec"] = json!({"selector": labels(random)});
            patch_list(random, &mut patch["spec"], "ports", Some("port"), port);
        }
        "ServiceAccount" => patch_list(random, &mut patch, "secrets", Some("name"), secret),
        _ => {
            let expressions = json!({"matchExpressions": [{"key": "b", "operator": "Exists"}]});
            let choices = [json!({"matchLabels": {"b": "2"}}), json!({"labels": {}}), expressions];
            patch["spec"] = json!({"selector": pick(random, choices)});
        }
    }
    patch
}

/// Returns patches that only a few seeds generate.
fn rare_patches(kind: &str) -> Vec<Value> {
    // The server keeps a null in a new list that has an order, and reads it as a limit of zero.
    let container = json!({"name": "i", "image": "i", "resources": {"limits": {"memory": null}}});
    let pod =
        json!({"$setElementOrder/initContainers": [{"name": "i"}], "initContainers": [container]});
    Vec::from_iter((kind == "Deployment").then(|| json!({"spec": {"template": {"spec": pod}}})))
}

/// Returns the objects to patch, each with its API path, resource and number of patches.
fn objects(random: &mut Rng) -> [(&'static str, &'static str, usize, Value); 4] {
    let mut list = |element: Element| Vec::from_iter((0..EXISTING).map(|it| element(random, it)));
    let metadata = json!({"name": "a", "labels": {"a": "1"}, "finalizers": list(finalizer)});
    let (selector, env) = (json!({"matchLabels": {"a": "1"}}), list(variable));
    let containers = Vec::from_iter((0..EXISTING).map(|it| {
        let env = &env[..it as usize];
        json!({"name": format!("c{it}"), "image": "i", "args": ["x", "y"], "env": env})
    }));
    let pod = json!({"containers": containers, "tolerations": [{"key": "a", "operator": "Exists"}],
        "volumes": list(|_, it| json!({"name": format!("v{it}"), "emptyDir": {}}))});
    let template = json!({"metadata": {"labels": {"a": "1"}}, "spec": pod});
    let mut ports = list(port);
    // A merge key need not be unique.
    ports.push(json!({"port": 81, "name": "udp", "protocol": "UDP"}));
    let object = |field: &str, value: Value| {
        Value::from_iter([("metadata", metadata.clone()), (field, value)])
    };
    [
        (
            "apis/apps/v1",
            "deployments",
            200,
            object("spec", json!({"selector": selector, "template": template})),
        ),
        (
            "api/v1",
            "services",
            100,
            object("spec", json!({"ports": ports, "selector": {"a": "1"}})),
        ),
        ("api/v1", "serviceaccounts", 80, object("secrets", Value::Array(list(secret)))),
        (
            "apis/policy/v1",
            "poddisruptionbudgets",
            20,
            object("spec", json!({"selector": selector})),
        ),
    ]
}

fn without_managers(mut object: Value) -> Value {
    object["metadata"].as_object_mut().expect("an object").remove("managedFields");
    object
}

#[tests::second_tier]
async fn kubernetes_strategic_patches_agree_with_the_server() {
    let (test, directory) =
        ("kubernetes_strategic_patches_agree_with_the_server", tempfile::tempdir().unwrap());
    let Some(server) = KubeServer::start(test, directory.path()).await else { return };
    let client = server.client_with(&server.kubeconfig("admin")).await;
    let mut random = Rng::with_seed(tests::seed::seed());
    let (mut accepted, mut rejected, mut differences) = (0, 0, Vec::new());
    for (api, resource, count, object) in objects(&mut random) {
        let collection = format!("/{api}/namespaces/default/{resource}");
        let object = without_managers(server.create(&collection, &object).await);
        let openapi = server.get(&format!("/openapi/v3/{api}")).await;
        let url = format!("{collection}/a?{DRY_RUN}");
        let kind = object["kind"].as_str().unwrap();
        for patch in (0..count).map(|_| generate(&mut random, kind)).chain(rare_patches(kind)) {
            let request = http::Request::patch(&url)
                .header("content-type", "application/strategic-merge-patch+json")
                .body(patch.to_string().into_bytes());
            let expected = client.request::<Value>(request.unwrap()).await.map(without_managers);
            // The server adds defaults to our result, and validates its values.
            let found = match strategic_merge_patch(&object, &patch, &openapi) {
                Ok(patched) => {
                    server.request("PUT", &url, Some(&patched)).await.map(without_managers)
                }
                Err(problem) => Err((422, problem)),
            };
            match (expected, found) {
                (Ok(expected), Ok(found)) if expected == found => accepted += 1,
                (Err(_), Err((422, _))) => rejected += 1,
                (expected, found) => differences.push(format!(
                    "patch: {patch}\nserver: {}\nours: {}",
                    expected.map_or_else(|error| error.to_string(), |it| it.to_string()),
                    found.map_or_else(|error| error.1, |it| it.to_string()),
                )),
            }
        }
    }
    let shown = differences[..differences.len().min(4)].join("\n\n");
    assert!(differences.is_empty(), "{} results differ:\n{shown}", differences.len());
    assert!(accepted > 200 && rejected > 20, "{accepted} accepted, {rejected} rejected");
}
