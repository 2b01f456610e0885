//! Tests that restores reproduce objects exactly, in an order that admission allows, and preserve
//! field ownership. All cases share one API server, each in its own namespace.

use proto_types::Code;
use serde_json::{Value, json};
use tests::wait::until;
use tests::{Agent, KubeServer};

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::{note, outcome, restore};

#[tests::second_tier]
async fn kubernetes_restore_reproduces_objects_and_field_ownership() {
    let test = "kubernetes_restore_reproduces_objects_and_field_ownership";
    let Some((_fleet, mut server, agent)) = start_cluster(test, "").await else { return };
    text_is_restored_exactly(&server, &agent).await;
    // From here on, the garbage collector deletes objects whose owners are missing.
    server.start_controllers();
    recreated_object_is_restored_exactly(&server, &agent).await;
    update_only_fields_are_restored(&server, &agent).await;
    recreated_priority_classes_are_restored(&server, &agent).await;
    services_keep_ips_of_restored_cidr(&server, &agent).await;
    object_violating_newer_schema_is_restored(&server, &agent).await;
    field_managers_are_preserved(&server, &agent).await;
    namespace_mapping_rewrites_references(&server, &agent).await;
    admission_policies_are_restored_last(&server, &agent).await;
}

async fn namespace(server: &KubeServer, name: &str, labels: Value) -> String {
    let namespace = json!({"metadata": {"name": name, "labels": labels}});
    server.create("/api/v1/namespaces", &namespace).await;
    format!("/api/v1/namespaces/{name}")
}

/// Deletes an object and waits until it is gone.
async fn delete_and_wait(server: &KubeServer, path: &str) {
    server.delete(path).await;
    until("it is gone", async || (!server.has(path).await).then_some(())).await;
}

/// Updates an object with a read-modify-write, as `kubectl edit` does.
async fn change(server: &KubeServer, path: &str, change: impl Fn(&mut Value)) -> Value {
    until("nobody else changes it", async || {
        let mut object = server.get(path).await;
        change(&mut object);
        server.request("PUT", path, Some(&object)).await.ok()
    })
    .await
}

/// Strips the metadata that changes each time an object is created.
fn content(mut object: Value) -> Value {
    let metadata = object["metadata"].as_object_mut().expect("metadata");
    for field in ["uid", "resourceVersion", "creationTimestamp", "generation", "managedFields"] {
        metadata.remove(field);
    }
    object
}

async fn text_is_restored_exactly(server: &KubeServer, agent: &Agent) {
    let shop = namespace(server, "shop", json!({})).await;
    // Control characters, as left by bad conversions, terminals and old editors. The server parses
    // an apply as YAML.
    let every: String = (1..=0xffff).filter_map(char::from_u32).collect();
    for (name, text) in
        [("apostrophe", "it\u{92}s closed\n"), ("next-line", "one \u{85} two\n"), ("all", &every)]
    {
        let map = json!({"metadata": {"name": name}, "data": {"text": text}});
        server.create(&format!("{shop}/configmaps"), &map).await;
    }
    crate::kubernetes::faults::create_rich(server).await;
    agent.backup().await;
    let mut before = Vec::new();
    for name in [
        "configmaps/apostrophe",
        "configmaps/next-line",
        "configmaps/all",
        "configmaps/rich",
        "secrets/rich",
    ] {
        let path = format!("{shop}/{name}");
        before.push((path.clone(), content(server.get(&path).await)));
        change(server, &path, |object| object["metadata"]["finalizers"] = json!([])).await;
        delete_and_wait(server, &path).await;
    }
    let _ = restore(agent, server, &["-n", "shop"]).await.success();
    for (path, mut before) in before {
        // The referenced owners never existed.
        before["metadata"].as_object_mut().expect("metadata").remove("ownerReferences");
        assert_eq!(content(server.get(&path).await), before, "{path}");
    }
}

async fn recreated_object_is_restored_exactly(server: &KubeServer, agent: &Agent) {
    let fixed = namespace(server, "fixed", json!({})).await;
    let maps = format!("{fixed}/configmaps");
    let map = |text: &str| json!({"metadata": {"name": "text"}, "immutable": true, "data": {"text": text}});
    server.create(&maps, &map("it\u{92}s")).await;
    agent.backup().await;
    delete_and_wait(server, &format!("{maps}/text")).await;
    server.create(&maps, &map("it's")).await;
    // The quota allows the existing object and nothing more.
    let quota = json!({"metadata": {"name": "full"}, "spec": {"hard": {"configmaps": "1"}}});
    server.create(&format!("{fixed}/resourcequotas"), &quota).await;
    let quota = format!("{fixed}/resourcequotas/full");
    until("it is full", async || {
        (server.get(&quota).await["status"]["used"]["configmaps"] == "1").then_some(())
    })
    .await;
    let done = restore(agent, server, &["-n", "fixed", "--on-conflict", "recreate"]).await;
    assert_eq!(outcome(&done.success().json(), "core/ConfigMap/fixed/text"), "recreated");
    assert_eq!(server.get(&format!("{maps}/text")).await["data"]["text"], "it\u{92}s");
}

async fn update_only_fields_are_restored(server: &KubeServer, agent: &Agent) {
    let old = namespace(server, "old", json!({})).await;
    let networking = "/apis/networking.k8s.io/v1";
    let ingresses = format!("{networking}/namespaces/old/ingresses");
    let backend = json!({"service": {"name": "site", "port": {"number": 80}}});
    for (name, annotations) in
        [("site", json!({"kubernetes.io/ingress.class": "nginx"})), ("classless", json!({}))]
    {
        let ingress = json!({"metadata": {"name": name, "annotations": annotations},
            "spec": {"defaultBackend": backend}});
        server.create(&ingresses, &ingress).await;
    }
    let site = format!("{ingresses}/site");
    change(server, &site, |site| site["spec"]["ingressClassName"] = json!("internal")).await;
    let pod = |name: &str| json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "a", "image": "a:1"}]}});
    server.create(&format!("{old}/pods"), &pod("debugged")).await;
    let mut debugged = server.get(&format!("{old}/pods/debugged")).await;
    debugged["spec"]["ephemeralContainers"] = json!([{"name": "shell", "image": "sh:1"}]);
    let door = format!("{old}/pods/debugged/ephemeralcontainers");
    server.request("PUT", &door, Some(&debugged)).await.expect("it is debugged");
    // These default classes are newer than the objects that specify no class.
    let defaults = [
        (
            format!("{networking}/ingressclasses"),
            json!({"metadata": {"name": "usual", "annotations":
                {"ingressclass.kubernetes.io/is-default-class": "true"}},
                "spec": {"controller": "example.com/usual"}}),
        ),
        (
            "/apis/scheduling.k8s.io/v1/priorityclasses".to_owned(),
            json!({"metadata": {"name": "usual"}, "value": 7, "globalDefault": true}),
        ),
    ];
    for (path, class) in &defaults {
        server.create(path, class).await;
    }
    agent.backup().await;
    let paths = [site, format!("{ingresses}/classless"), format!("{old}/pods/debugged")];
    // A pod's priority is set at creation, so it is reproduced only if the pod is restored before
    // the default class.
    for (paths, classes) in [(&paths[..2], &defaults[..0]), (&paths, &defaults)] {
        let mut before = Vec::new();
        for path in paths {
            before.push(content(server.get(path).await));
            delete_and_wait(server, path).await;
        }
        for (path, _) in classes {
            delete_and_wait(server, &format!("{path}/usual")).await;
        }
        let _ = restore(agent, server, &[]).await.success();
        for (path, before) in paths.iter().zip(before) {
            assert_eq!(content(server.get(path).await), before, "{path}");
        }
        for (path, class) in &defaults {
            let there = server.get(&format!("{path}/usual")).await;
            assert_eq!(there["globalDefault"], class["globalDefault"]);
            let annotations = &class["metadata"]["annotations"];
            assert_eq!(there["metadata"]["annotations"], *annotations);
        }
    }
}

/// A PriorityClass's value is immutable, so users recreate it, and its pods then get the new
/// priority.
async fn recreated_priority_classes_are_restored(server: &KubeServer, agent: &Agent) {
    let ranks = namespace(server, "ranks", json!({})).await;
    let classes = "/apis/scheduling.k8s.io/v1/priorityclasses";
    let class = |name: &str, value: u32| json!({"metadata": {"name": name}, "value": value, "globalDefault": name == "usual"});
    let pod = json!({"metadata": {"name": "first"}, "spec": {"priorityClassName": "captain",
        "containers": [{"name": "a", "image": "a:1"}]}});
    let pods = format!("{ranks}/pods");
    let usual = format!("{classes}/usual");
    server.create(classes, &class("captain", 100)).await;
    until("its class is known", async || server.request("POST", &pods, Some(&pod)).await.ok())
        .await;
    agent.backup().await;
    delete_and_wait(server, &format!("{pods}/first")).await;
    for (name, value) in [("captain", 200), ("usual", 20)] {
        delete_and_wait(server, &format!("{classes}/{name}")).await;
        let class = class(name, value);
        until("it is the only one", async || {
            server.request("POST", classes, Some(&class)).await.ok()
        })
        .await;
    }
    let report = restore(agent, server, &["-n", "ranks"]).await.success().json();
    let message = note(&report, "core/Pod/ranks/first");
    assert!(message.contains("PriorityClass"), "{message}");
    assert_eq!(server.get(&format!("{pods}/first")).await["spec"]["priority"], 200);
    let recreate = ["--kind", "PriorityClass", "--on-conflict", "recreate"];
    let report = restore(agent, server, &recreate).await.success().json();
    assert_eq!(outcome(&report, "scheduling.k8s.io/PriorityClass/usual"), "recreated");
    let there = server.get(&usual).await;
    assert_eq!((&there["value"], &there["globalDefault"]), (&json!(7), &json!(true)));
}

async fn services_keep_ips_of_restored_cidr(server: &KubeServer, agent: &Agent) {
    let ranges = "/apis/networking.k8s.io/v1/servicecidrs";
    let range = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["127.97.0.0/24"]}});
    server.create(ranges, &range).await;
    let services = format!("{}/services", namespace(server, "addresses", json!({})).await);
    let service = json!({"metadata": {"name": "fixed"}, "spec": {"clusterIP": "127.97.0.10", "ports": [{"port": 80}]}});
    until("the range is in use", async || {
        server.request("POST", &services, Some(&service)).await.ok()
    })
    .await;
    agent.backup().await;
    let fixed = format!("{services}/fixed");
    delete_and_wait(server, &fixed).await;
    delete_and_wait(server, &format!("{ranges}/more")).await;
    let _ = restore(agent, server, &[]).await.success();
    assert_eq!(server.get(&fixed).await["spec"]["clusterIP"], "127.97.0.10");
}

/// The CRD schema has become stricter, as operators' schemas do, and the server keeps older objects
/// that violate it.
async fn object_violating_newer_schema_is_restored(server: &KubeServer, agent: &Agent) {
    namespace(server, "sea", json!({})).await;
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let definition = format!("{definitions}/boats.example.com");
    server.create(definitions, &crate::kubernetes::backup::change::boat_crd()).await;
    let boats = "/apis/example.com/v1/namespaces/sea/boats";
    let boat = |name: &str| json!({"apiVersion": "example.com/v1", "kind": "Boat", "metadata": {"name": name}, "spec": {"length": 7}});
    until("boats are served", async || {
        server.request("POST", boats, Some(&boat("old"))).await.ok()
    })
    .await;
    change(server, &definition, |definition| {
        let schema = &mut definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        schema["required"] = json!(["captain"]);
        schema["properties"]["captain"] = json!({"type": "string"});
    })
    .await;
    let refused = async || {
        server.request("POST", &format!("{boats}?dryRun=All"), Some(&boat("new"))).await.err()
    };
    until("a boat needs a captain", refused).await;
    agent.backup().await;
    let before = (
        server.get(&definition).await["spec"].clone(),
        managed_fields(&server.get(&definition).await),
    );
    for lost in [format!("{boats}/old"), definition.clone()] {
        delete_and_wait(server, &lost).await;
        let report = restore(agent, server, &["-n", "sea"]).await.success().json();
        assert_eq!(outcome(&report, "example.com/Boat/sea/old"), "created");
        assert_eq!(server.get(&format!("{boats}/old")).await["spec"], json!({"length": 7}));
        assert_eq!(server.get(&definition).await["spec"], before.0);
        assert!(refused().await.is_some(), "it has its rule again");
    }
    assert!(!before.1.is_empty());
}

/// Returns an object's `managedFields` without timestamps.
fn managed_fields(object: &Value) -> Vec<Value> {
    let mut owners = object["metadata"]["managedFields"].as_array().cloned().unwrap_or_default();
    owners.iter_mut().for_each(|owner| drop(owner.as_object_mut().expect("one").remove("time")));
    owners.sort_by_key(Value::to_string);
    owners
}

async fn field_managers_are_preserved(server: &KubeServer, agent: &Agent) {
    let owned = namespace(server, "owned", json!({})).await;
    let site = format!("{owned}/configmaps/site");
    let map = |name: &str, data: Value| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data});
    let apply = async |path: &str, object: &Value| {
        server.request("PATCH", &format!("{path}?fieldManager=flux"), Some(object)).await
    };
    apply(&site, &map("site", json!({"colour": "blue", "old": "1"}))).await.expect("applied");
    server.create(&format!("{owned}/configmaps"), &map("made", json!({"colour": "blue"}))).await;
    let web = "/apis/apps/v1/namespaces/owned/deployments/web";
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": {"metadata": {"labels": {"app": "web"}},
            "spec": {"containers": [{"name": "web", "image": "web:1"}, {"name": "log", "image": "log:1"}]}}}});
    apply(web, &deployment).await.expect("applied");
    let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "web"}, "spec": {"replicas": 3}});
    server.apply(&format!("{web}/scale"), &scale).await;
    // Create an object as client-side `kubectl apply` does, then edit it as another manager.
    let mut known = map("known", json!({"colour": "blue"}));
    known["metadata"]["annotations"] =
        json!({"kubectl.kubernetes.io/last-applied-configuration": "{}"});
    let maps = format!("{owned}/configmaps");
    let by = format!("{maps}?fieldManager=kubectl-client-side-apply");
    server.create(&by, &known).await;
    let known = format!("{maps}/known");
    let editor = format!("{known}?fieldManager=editor");
    change(server, &editor, |known| known["data"]["added"] = json!("by hand")).await;
    agent.backup().await;
    let before =
        [managed_fields(&server.get(web).await), managed_fields(&server.get(&known).await)];
    assert_eq!((before[0].len(), before[1].len()), (2, 2), "{before:?}");

    for path in [site.as_str(), &format!("{owned}/configmaps/made"), web, &known] {
        delete_and_wait(server, path).await;
    }
    let _ = restore(agent, server, &["-n", "owned"]).await.success();
    assert_eq!(
        [managed_fields(&server.get(web).await), managed_fields(&server.get(&known).await)],
        before
    );
    // The original manager can still remove and change its fields without conflicts.
    let check = async || {
        let after =
            apply(&site, &map("site", json!({"colour": "blue"}))).await.expect("no conflict");
        assert_eq!(after["data"], json!({"colour": "blue"}));
        let after =
            apply(&site, &map("site", json!({"colour": "red"}))).await.expect("no conflict");
        assert_eq!(after["data"], json!({"colour": "red"}));
    };
    check().await;
    let made = format!("{owned}/configmaps/made");
    apply(&made, &map("made", json!({"colour": "red"}))).await.expect("it is nobody's");

    // The same holds after an existing object is overwritten.
    let _ = restore(agent, server, &["-n", "owned", "--on-conflict", "overwrite"]).await.success();
    assert_eq!(server.get(&site).await["data"], json!({"colour": "blue", "old": "1"}));
    check().await;
}

async fn admission_policies_are_restored_last(server: &KubeServer, agent: &Agent) {
    let quay = namespace(server, "quay", json!({"strict": "yes"})).await;
    let maps = format!("{quay}/configmaps");
    server.create(&maps, &json!({"metadata": {"name": "older"}})).await;
    let held = json!({"metadata": {"name": "held", "finalizers": ["port.example/hold"]}});
    server.create(&maps, &held).await;
    let pod = json!({"metadata": {"name": "older"}, "spec": {"containers":
        [{"name": "a", "image": "a:1", "securityContext": {"privileged": true}}]}});
    server.create(&format!("{quay}/pods"), &pod).await;
    // These policies are all newer than the objects that they would reject or mutate.
    let admission = "/apis/admissionregistration.k8s.io/v1";
    let policy = json!({"metadata": {"name": "owner-label"}, "spec": {"matchConstraints": {"resourceRules":
            [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}]},
        "validations": [{"expression": "has(object.metadata.labels) && 'owner' in object.metadata.labels"}]}});
    let binding = json!({"metadata": {"name": "owner-label"}, "spec": {"policyName": "owner-label",
        "validationActions": ["Deny"], "matchResources": {"namespaceSelector": {"matchLabels": {"strict": "yes"}}}}});
    let limits = json!({"metadata": {"name": "usual"}, "spec": {"limits": [{"type": "Container",
        "default": {"cpu": "1"}, "defaultRequest": {"cpu": "1"}}]}});
    let quota = json!({"metadata": {"name": "none"}, "spec": {"hard": {"pods": "0"}}});
    let policies = [
        format!("{admission}/validatingadmissionpolicies"),
        format!("{admission}/validatingadmissionpolicybindings"),
    ];
    server.create(&policies[0], &policy).await;
    server.create(&policies[1], &binding).await;
    server.create(&format!("{quay}/limitranges"), &limits).await;
    server.create(&format!("{quay}/resourcequotas"), &quota).await;
    let enforce = "pod-security.kubernetes.io/enforce";
    change(server, &quay, |quay| quay["metadata"]["labels"][enforce] = json!("restricted")).await;
    agent.backup().await;

    for path in &policies {
        delete_and_wait(server, &format!("{path}/owner-label")).await;
    }
    server.delete(&quay).await;
    until("only what is held is left", async || {
        (!server.has(&format!("{quay}/pods/older")).await).then_some(())
    })
    .await;
    change(server, &format!("{maps}/held"), |held| held["metadata"]["finalizers"] = json!([]))
        .await;
    until("the namespace is gone", async || (!server.has(&quay).await).then_some(())).await;

    let report = restore(agent, server, &[]).await.success().json();
    assert_eq!(outcome(&report, "core/Namespace/quay"), "created");
    assert!(server.has(&format!("{}/owner-label", policies[1])).await);
    assert_eq!(server.get(&quay).await["metadata"]["labels"][enforce], "restricted");
    let pod = server.get(&format!("{quay}/pods/older")).await;
    assert_eq!(pod["spec"]["containers"][0]["resources"], json!({}));
    let again = restore(agent, server, &[]).await.success().json();
    assert_eq!((&again["totals"]["create"], &again["totals"]["overwrite"]), (&json!(0), &json!(0)));
}

async fn namespace_mapping_rewrites_references(server: &KubeServer, agent: &Agent) {
    let first = namespace(server, "first", json!({})).await;
    let policies = "/apis/networking.k8s.io/v1/namespaces/first/networkpolicies";
    let own = |name: &str| {
        json!({"podSelector": {}, "policyTypes": ["Ingress"], "ingress": [{"from": [{"namespaceSelector":
            {"matchLabels": {"kubernetes.io/metadata.name": name}}}]}]})
    };
    let policy = json!({"metadata": {"name": "own"}, "spec": own("first")});
    server.create(policies, &policy).await;
    let map = json!({"metadata": {"name": "app"}, "data":
        {"db": "postgres://db.first.svc:5432/first", "cache": "redis://cache.first:6379"}});
    server.create(&format!("{first}/configmaps"), &map).await;
    server
        .create(&format!("{first}/serviceaccounts"), &json!({"metadata": {"name": "robot"}}))
        .await;
    let rights = json!({"metadata": {"name": "robots"}, "subjects": [{"kind": "ServiceAccount", "name": "robot",
            "namespace": "first"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"}});
    server.create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &rights).await;
    agent.backup().await;
    let copy = ["-n", "first", "--map-namespace", "first=second"];
    let report = restore(agent, server, &copy).await.success().json();
    let copied = server.get(&format!("{}/own", policies.replace("first", "second"))).await;
    assert_eq!(copied["spec"], own("second"));
    let copied = server.get("/api/v1/namespaces/second/configmaps/app").await;
    let expected =
        json!({"db": "postgres://db.second.svc:5432/first", "cache": "redis://cache.first:6379"});
    assert_eq!(copied["data"], expected);
    let message = note(&report, "core/ConfigMap/second/app");
    assert!(message.contains("namespace: data.cache"), "{message}");
    let message = note(&report, "core/ServiceAccount/second/robot");
    assert!(message.contains("rbac.authorization.k8s.io/ClusterRoleBinding/robots"), "{message}");
    // In a full restore, only namespaced objects are mapped while the original namespace still
    // exists.
    let binding = "rbac.authorization.k8s.io/ClusterRoleBinding/robots";
    let all = ["--map-namespace", "first=second", "--on-conflict", "overwrite"];
    let report = restore(agent, server, &all).await.success().json();
    assert_eq!(outcome(&report, binding), "unchanged");
    let message = note(&report, binding);
    assert!(message.contains("namespace first, not to second"), "{message}");
    // A typo in the mapping would otherwise overwrite the original namespace.
    let slip = ["-n", "first", "--map-namespace", "frist=second", "--on-conflict", "overwrite"];
    let refused = restore(agent, server, &slip).await;
    refused.assert_refused("a slip", Code::InvalidArgument, &["--map-namespace", "frist"]);
}
