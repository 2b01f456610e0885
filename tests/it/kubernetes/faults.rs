//! Tests Kubernetes backup and restore under API server faults: throttling, expired resource
//! versions and unreadable kinds. A proxy injects the faults that the real server cannot produce on
//! demand.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tests::wait::{until, until_true, until_with_timeout};
use tests::{Agent, KubeProxy, KubeProxyFault, KubeServer, SharedFleet};
use tokio::sync::Notify;

use crate::kubernetes::backup::{items, newest, newest_contains};
use crate::kubernetes::restore::{note, outcome, restore, restore_by};

const SHOP: &str = "/api/v1/namespaces/shop";

/// Starts a fleet, an API server with the namespace `shop`, a proxy in front of it, and an agent
/// that connects through the proxy.
async fn start_with_proxy(
    test: &str,
    more: &str,
) -> Option<(SharedFleet, KubeServer, KubeProxy, Agent)> {
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let server = KubeServer::start(test, &directory).await?;
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let proxy = KubeProxy::start(&server).await;
    let fleet = SharedFleet::fleet().await;
    let tables = format!(
        "[[sources]]\nkind = \"kubernetes\"\nkubeconfig = \"{}\"\n{more}",
        proxy.kubeconfig().display()
    );
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables).await;
    Some((fleet, server, proxy, agent))
}

fn config_map(name: &str, value: &str) -> Value {
    json!({"metadata": {"name": name}, "data": {"k": value}})
}

/// Returns the latest backup's JSON listing, which includes its status.
async fn latest_backup_json(agent: &Agent) -> String {
    let listed =
        agent.cli.json(&["backup", "list", "--cluster", &agent.cluster, "--limit", "1"]).await;
    listed.to_string()
}

/// Creates a ConfigMap and a Secret in the namespace `shop` that use all optional fields.
pub(crate) async fn create_rich(server: &KubeServer) {
    let metadata = json!({"name": "rich", "labels": {"app": "web", "none": ""},
        "annotations": {"note": "é <&> \u{2028} \u{1}"}, "finalizers": ["example.com/kept"],
        "ownerReferences": [{"apiVersion": "apps/v1", "kind": "Deployment", "name": "web",
            "uid": "0b2d4e4c-0000-4000-8000-000000000000", "controller": true,
            "blockOwnerDeletion": false}]});
    let map = json!({"metadata": metadata, "immutable": false, "data": {"text": "é", "none": ""},
        "binaryData": {"bytes": "//79", "empty": ""}});
    server.create(&format!("{SHOP}/configmaps"), &map).await;
    let secret = json!({"metadata": metadata, "immutable": true, "type": "example.com/own",
        "data": {"bytes": "//79", "none": ""}});
    server.create(&format!("{SHOP}/secrets"), &secret).await;
}

#[tests::second_tier]
async fn kubernetes_expired_tokens_are_retried_and_unreadable_kinds_reported() {
    let test = "kubernetes_expired_tokens_are_retried_and_unreadable_kinds_reported";
    let Some((_fleet, server, proxy, agent)) = start_with_proxy(test, "on_change = false\n").await
    else {
        return;
    };
    // Create more objects than fit on the first page.
    for number in 0..150 {
        let object = config_map(&format!("map-{number}"), "1");
        server.create(&format!("{SHOP}/configmaps"), &object).await;
    }
    create_rich(&server).await;
    proxy.add(&["GET", "/configmaps?", "continue="], 1, KubeProxyFault::expired_token());
    assert_eq!(agent.backup().await, 1);
    let maps = |items: &[(String, bool)]| {
        items.iter().filter(|(path, _)| path.starts_with("core/ConfigMap/shop/map-")).count()
    };
    assert_eq!(maps(&items(&agent).await), 150);
    assert!(!latest_backup_json(&agent).await.contains("unproved"));
    let lists = proxy.seen(&["GET", "/configmaps?"]);
    assert_eq!(lists.len(), 3, "one page, the expired one, and anew: {lists:?}");

    // When throttled, as by API Priority and Fairness, the agent waits and misses no objects.
    let busy = Value::from("Too many requests, please try again later.\n");
    proxy.add(&["GET", "/namespaces/kube-system"], 3, KubeProxyFault::Refuse(429, busy.clone()));
    proxy.add(&["GET", "/configmaps?"], 3, KubeProxyFault::Refuse(429, busy.clone()));
    proxy.add(&["GET /apis"], 2, KubeProxyFault::Refuse(429, busy));
    let begun = Instant::now();
    assert_eq!(agent.backup().await, 2);
    // The first and last of the throttled requests run concurrently.
    assert!(
        begun.elapsed() >= Duration::from_secs(6),
        "six times in a row it was to wait a second"
    );
    assert!(!latest_backup_json(&agent).await.contains("unproved"));
    assert_eq!(maps(&items(&agent).await), 150);

    // Simulate a server that does not support aggregated discovery.
    proxy.strip_header(http::header::ACCEPT);
    let before = items(&agent).await;
    assert_eq!(agent.backup().await, 3);
    assert_eq!(items(&agent).await, before);
    let listed =
        agent.cli.json(&["backup", "list", "--cluster", &agent.cluster, "--limit", "1"]).await;
    let backups = listed.as_array().or_else(|| listed["points"].as_array()).expect("points");
    assert_eq!(backups[0]["added_bytes"], 0, "in JSON an object is not what it was in binary form");
    assert!(!proxy.seen(&["GET /apis/apps/v1"]).is_empty(), "it was told at once");

    // A kind is advertised but returns 404, so it is unknown whether it has objects.
    let missing = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": "the server could not find the requested resource", "reason": "NotFound",
        "details": {}, "code": 404});
    proxy.add(&["GET", "/cronjobs?"], 1, KubeProxyFault::Refuse(404, missing));
    let done = agent.try_backup().await;
    assert_eq!((done.exit, done.error().0.as_str()), (6, "PARTIAL"), "{}", done.stderr);
    assert!(done.error().1.contains("kubernetes: 1 "), "{}", done.stderr);
    let skipped = std::fs::read_to_string(agent.directory().join("skipped.txt")).expect("a list");
    assert!(skipped.contains("batch/CronJob") && skipped.contains("Not Found"), "{skipped}");
    assert!(latest_backup_json(&agent).await.contains("unproved"));

    // A kind with a conversion webhook is read in its storage version, whether or not the webhook
    // is running. If objects are stored in two versions, the kind is reported as skipped and
    // everything else is backed up.
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let mut definition = crate::kubernetes::backup::change::boat_crd();
    server.create(definitions, &definition).await;
    let boat = |version: &str, name: &str| {
        json!({"apiVersion": format!("example.com/{version}"), "kind": "Boat",
            "metadata": {"name": name}, "spec": {"length": 7}})
    };
    let boats = |version: &str| format!("/apis/example.com/{version}/namespaces/shop/boats");
    until("boats are served", async || {
        server.request("POST", &boats("v1"), Some(&boat("v1", "one"))).await.ok()
    })
    .await;
    let mut newer = definition["spec"]["versions"][0].clone();
    newer["name"] = json!("v2");
    newer["storage"] = json!(false);
    definition["spec"]["versions"].as_array_mut().expect("versions").push(newer);
    // Nothing listens on this port.
    let nowhere = tests::host::ports::Port::reserve();
    definition["spec"]["conversion"] = json!({"strategy": "Webhook", "webhook": {
        "conversionReviewVersions": ["v1"],
        "clientConfig": {"url": format!("https://{}/convert", nowhere.address())}}});
    definition["apiVersion"] = json!("apiextensions.k8s.io/v1");
    definition["kind"] = json!("CustomResourceDefinition");
    let path = format!("{definitions}/boats.example.com");
    server.apply(&path, &definition).await;
    until("the conversion fails", async || server.request("GET", &boats("v2"), None).await.err())
        .await;
    until("the boat is read in the other version", async || {
        let done = agent.try_backup().await;
        (done.exit == 0 && newest_contains(&agent, "example.com/Boat/shop/one").await).then_some(())
    })
    .await;
    assert_eq!(proxy.seen(&["GET /apis/example.com/v2/boats"]), [""; 0], "it was to be converted");
    // After its CRD is deleted, the object is restored in the same version, because the other would
    // need conversion.
    server.delete(&path).await;
    until("the kind is gone", async || server.request("GET", &path, None).await.err()).await;
    let chosen = ["--include", "apiextensions.k8s.io/**", "--include", "example.com/**"];
    let done = restore(&agent, &server, &chosen).await;
    assert_eq!(outcome(&done.success().json(), "example.com/Boat/shop/one"), "created");
    let versions = &mut definition["spec"]["versions"];
    (versions[0]["storage"], versions[1]["storage"]) = (json!(false), json!(true));
    server.apply(&path, &definition).await;
    until("another is stored in the other version", async || {
        server.request("POST", &boats("v2"), Some(&boat("v2", "two"))).await.ok()
    })
    .await;
    let skipped = until("neither version can be listed", async || {
        let done = agent.try_backup().await;
        let text = std::fs::read_to_string(agent.directory().join("skipped.txt")).ok();
        text.filter(|text| done.exit == 6 && text.contains("example.com/Boat"))
    })
    .await;
    assert!(skipped.contains("conversion webhook"), "{skipped}");
    assert_eq!(skipped.lines().count(), 1, "{skipped}");
    assert_eq!(maps(&items(&agent).await), 150);

    // The server of an aggregated API is down. Its objects count as unknown, not as deleted.
    server.create("/apis/apiregistration.k8s.io/v1/apiservices", &unavailable_api_service()).await;
    until("the group is named", async || {
        let done = agent.try_backup().await;
        let text = std::fs::read_to_string(agent.directory().join("skipped.txt")).ok()?;
        (done.exit == 6 && text.contains("fleet.test/*")).then_some(())
    })
    .await;
    server.delete("/apis/apiregistration.k8s.io/v1/apiservices/v1.fleet.test").await;

    // An invalid token causes a clear error and creates no backup.
    let refused = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": "Unauthorized", "reason": "Unauthorized", "code": 401});
    let before = newest(&agent).await;
    proxy.add(&["GET"], 1, KubeProxyFault::Refuse(401, refused));
    let done = agent.try_backup().await;
    assert_eq!((done.exit, done.error().0.as_str()), (4, "UNAUTHENTICATED"), "{}", done.stderr);
    assert!(done.error().1.contains("renew"), "{}", done.stderr);
    assert_eq!(newest(&agent).await, before);
}

#[tests::second_tier]
async fn kubernetes_a_kind_that_vanishes_during_backup_is_reported() {
    let test = "kubernetes_a_kind_that_vanishes_during_backup_is_reported";
    let Some((_fleet, server, proxy, agent)) = start_with_proxy(test, "on_change = false\n").await
    else {
        return;
    };
    server.create(&format!("{SHOP}/configmaps"), &config_map("fine", "1")).await;
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let path = format!("{definitions}/boats.example.com");
    let launch = async |count: usize| {
        server.create(definitions, &crate::kubernetes::backup::change::boat_crd()).await;
        for number in 0..count {
            let boat = json!({"apiVersion": "example.com/v1", "kind": "Boat",
                "metadata": {"name": format!("boat-{number}")}, "spec": {"cargo": "a whale"}});
            until("boats are served", async || {
                let boats = "/apis/example.com/v1/namespaces/shop/boats";
                server.request("POST", boats, Some(&boat)).await.ok()
            })
            .await;
        }
    };
    let skipped = || std::fs::read_to_string(agent.directory().join("skipped.txt"));
    // Runs a backup and deletes the CRD while the given request is in flight.
    let backup_without = async |request: &[&str]| {
        let resume = Arc::new(Notify::new());
        proxy.add(request, 1, KubeProxyFault::Held(resume.clone()));
        let before = proxy.seen(request).len();
        let deletion = async {
            until("it asks", async || (proxy.seen(request).len() > before).then_some(())).await;
            server.delete(&path).await;
            // The API server removes the route and the discovery entry after the CRD.
            until_true("the kind is no longer served", async || {
                !server.has(&path).await
                    && !server.has("/apis/example.com/v1/boats").await
                    && !server.api_groups().await.contains(&json!("example.com"))
            })
            .await;
            resume.notify_one();
        };
        tokio::join!(agent.try_backup(), deletion).0
    };

    // Delete the CRD between discovery and the list request.
    launch(1).await;
    let done = backup_without(&["GET", "/boats?"]).await;
    assert_eq!((done.exit, done.error().0.as_str()), (6, "PARTIAL"), "{}", done.stderr);
    assert!(done.error().1.contains("kubernetes: 1 resource disappeared"), "{}", done.stderr);
    let lines = skipped().expect("a list");
    assert!(lines.contains("example.com/Boat") && lines.contains("deleted"), "{lines}");
    assert_eq!(lines.lines().count(), 1, "{lines}");
    assert!(latest_backup_json(&agent).await.contains("unproved"));
    assert!(newest_contains(&agent, "core/ConfigMap/shop/fine").await);
    // The next backup no longer discovers the kind and is complete.
    assert_eq!(agent.backup().await, 2);
    assert!(!latest_backup_json(&agent).await.contains("unproved"));

    // Delete the CRD between the list request and the separate reads of the objects that did not
    // fit in memory. Those objects are skipped.
    launch(20).await;
    let whale = KubeProxyFault::Replace("a whale".to_owned(), "x".repeat(2 << 20));
    proxy.add(&["GET", "/boats?"], 1, whale);
    let done = backup_without(&["GET", "/boats/boat-"]).await;
    assert_eq!((done.exit, done.error().0.as_str()), (6, "PARTIAL"), "{}", done.stderr);
    let kept = items(&agent).await.iter().filter(|(path, _)| path.contains("/Boat/")).count();
    let lines = skipped().expect("a list");
    let named = lines.lines().filter(|line| line.contains("example.com/Boat/shop/boat-")).count();
    assert!((1..20).contains(&named), "{lines}");
    assert_eq!(kept + named, 20, "{lines}");
    assert_eq!(proxy.seen(&["GET", "/boats/boat-"]).len(), 1, "the others were asked for");
}

#[tests::second_tier]
async fn kubernetes_list_resumes_where_the_cache_filled_up() {
    let test = "kubernetes_list_resumes_where_the_cache_filled_up";
    let Some((_fleet, server, proxy, agent)) = start_with_proxy(test, "on_change = false\n").await
    else {
        return;
    };
    // The first page has 100 objects. The second one is inflated beyond the size of the cache.
    for number in 100..220 {
        let value = if number < 200 { "small" } else { "a whale" };
        let map = config_map(&format!("map-{number}"), value);
        server.create(&format!("{SHOP}/configmaps"), &map).await;
    }
    let second_page = ["GET", "/configmaps?", "continue="];
    let whale = KubeProxyFault::Replace("a whale".to_owned(), "x".repeat(2 << 20));
    proxy.add(&second_page, 1, whale);
    assert_eq!(agent.backup().await, 1);
    let requests = proxy.seen(&["GET", "/configmaps"]);
    println!("{requests:#?}");
    assert_eq!(proxy.seen(&second_page).len(), 2, "{requests:?}");
    assert!(proxy.seen(&["GET", "/configmaps/map-"]).is_empty(), "{requests:?}");
    let items = items(&agent).await;
    let maps = items.iter().filter(|(path, _)| path.starts_with("core/ConfigMap/shop/map-"));
    assert_eq!(maps.count(), 120);
}

#[tests::second_tier]
async fn kubernetes_watches_resume_or_relist_when_expired() {
    let test = "kubernetes_watches_resume_or_relist_when_expired";
    let labels = "labels = \"keep=yes\"\n";
    let Some((_fleet, server, proxy, agent)) = start_with_proxy(test, labels).await else { return };
    let kept = |name: &str| {
        let mut object = config_map(name, "1");
        object["metadata"]["labels"] = json!({"keep": "yes"});
        object
    };
    let maps = format!("{SHOP}/configmaps");
    server.create(&maps, &kept("first")).await;
    until("the first change is in a point", async || {
        newest_contains(&agent, "core/ConfigMap/shop/first").await.then_some(())
    })
    .await;

    // Bookmarks advance the watch past events that it filters out. Use a short watch timeout from
    // here on.
    proxy.rewrite("timeoutSeconds=110", "timeoutSeconds=5");
    proxy.cut();
    let other = server.create(&maps, &config_map("not-kept", "1")).await;
    let version = |text: &str| text.parse::<u64>().expect("a version");
    let made = version(other["metadata"]["resourceVersion"].as_str().expect("a version"));
    let lists = proxy.seen(&["GET", "/configmaps?", "limit=100"]).len();
    until_with_timeout(Duration::from_secs(120), "a bookmark moved the watch on", async || {
        let watches = proxy.seen(&["GET", "/configmaps?", "watch=true"]);
        let begun_at = |line: &String| {
            let (_, rest) = line.split_once("resourceVersion=")?;
            Some(version(rest.split('&').next()?))
        };
        watches.iter().filter_map(begun_at).any(|at| at >= made).then_some(())
    })
    .await;
    assert_eq!(proxy.seen(&["GET", "/configmaps?", "limit=100"]).len(), lists, "it listed again");

    // The server reports an older resource version, as after a restore of its storage. A watch
    // would not report the restored objects.
    let behind = json!({"kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1",
        "metadata": {"resourceVersion": "1"}, "items": []});
    proxy.add(&["GET", "/configmaps?", "limit=1"], 1, KubeProxyFault::Refuse(200, behind));
    proxy.cut();
    until("it is listed anew", async || {
        (proxy.seen(&["GET", "/configmaps?", "limit=100"]).len() > lists).then_some(())
    })
    .await;

    // The watch has expired. A new list finds the changes since then, including a deletion.
    proxy.add(&["GET", "/configmaps?", "watch=true"], 1, KubeProxyFault::ExpiredWatch);
    proxy.cut();
    server.delete(&format!("{maps}/first")).await;
    server.create(&maps, &kept("second")).await;
    until("the new list is in a point", async || {
        let exists = newest_contains(&agent, "core/ConfigMap/shop/second").await;
        (exists && !newest_contains(&agent, "core/ConfigMap/shop/first").await).then_some(())
    })
    .await;
    assert!(proxy.seen(&["GET", "/configmaps?", "limit=100"]).len() > lists + 1);

    // New kinds and unavailable API groups are detected even if their CRDs and APIServices do not
    // match the label selector.
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    server.create(definitions, &crate::kubernetes::backup::change::boat_crd()).await;
    let boat = json!({"apiVersion": "example.com/v1", "kind": "Boat",
        "metadata": {"name": "one", "labels": {"keep": "yes"}}});
    until("boats are served", async || {
        server.request("POST", "/apis/example.com/v1/namespaces/shop/boats", Some(&boat)).await.ok()
    })
    .await;
    let services = "/apis/apiregistration.k8s.io/v1/apiservices";
    server.create(services, &unavailable_api_service()).await;
    until_with_timeout(Duration::from_secs(120), "the boat is in a point", async || {
        newest_contains(&agent, "example.com/Boat/shop/one").await.then_some(())
    })
    .await;
    until_with_timeout(Duration::from_secs(120), "the silent group is named", async || {
        let skipped = std::fs::read_to_string(agent.directory().join("skipped.txt")).ok()?;
        skipped.contains("fleet.test/*").then_some(())
    })
    .await;
}

/// Builds an APIService whose server is down.
fn unavailable_api_service() -> Value {
    json!({"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
        "metadata": {"name": "v1.fleet.test"}, "spec": {"group": "fleet.test", "version": "v1",
            "groupPriorityMinimum": 100, "versionPriority": 100, "insecureSkipTLSVerify": true,
            "service": {"name": "nobody", "namespace": "shop"}}})
}

#[tests::second_tier]
async fn kubernetes_a_lost_connection_is_reported_and_reestablished() {
    let test = "kubernetes_a_lost_connection_is_reported_and_reestablished";
    let Some((_fleet, server, proxy, agent)) = start_with_proxy(test, "").await else { return };
    let maps = format!("{SHOP}/configmaps");
    server.create(&maps, &config_map("first", "1")).await;
    until("the first change is in a point", async || {
        newest_contains(&agent, "core/ConfigMap/shop/first").await.then_some(())
    })
    .await;

    // The token expires, so the watches cannot reconnect.
    let refused = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": "Unauthorized", "reason": "Unauthorized", "code": 401});
    proxy.add(&["GET"], usize::MAX, KubeProxyFault::Refuse(401, refused));
    proxy.cut();
    server.create(&maps, &config_map("second", "1")).await;
    let before = newest(&agent).await;
    until_with_timeout(Duration::from_secs(120), "somebody is told", async || {
        let findings = agent.findings().await;
        findings.to_string().contains("source-out-of-reach").then_some(())
    })
    .await;
    assert_eq!(newest(&agent).await, before, "a point of what nobody could read");

    // Renew the credentials in the same kubeconfig file.
    let renewed = KubeProxy::start(&server).await;
    assert_eq!(renewed.kubeconfig(), proxy.kubeconfig_path());
    until_with_timeout(Duration::from_secs(60), "it is followed again", async || {
        newest_contains(&agent, "core/ConfigMap/shop/second").await.then_some(())
    })
    .await;
    assert!(!latest_backup_json(&agent).await.contains("unproved"));
    until("its watches go on by the new connection", async || {
        (renewed.seen(&["watch=true"]).len() > 10).then_some(())
    })
    .await;
}

#[tests::second_tier]
async fn kubernetes_rejected_objects_do_not_stop_restore() {
    let test = "kubernetes_rejected_objects_do_not_stop_restore";
    let Some((_fleet, server, proxy, agent)) = start_with_proxy(test, "on_change = false\n").await
    else {
        return;
    };
    let maps = format!("{SHOP}/configmaps");
    for name in ["big", "denied", "fine"] {
        server.create(&maps, &config_map(name, &format!("text of {name}"))).await;
    }
    // These bytes are not valid text.
    let secret = json!({"metadata": {"name": "noise"}, "data": {"bytes": "/wD+gMM="}});
    server.create(&format!("{SHOP}/secrets"), &secret).await;
    // Simulate a source cluster that accepts larger objects than the target does.
    let big = "x".repeat(2 << 20);
    proxy.add(&["GET", "/configmaps?"], 1, KubeProxyFault::Replace("text of big".to_owned(), big));
    assert_eq!(agent.backup().await, 1);
    assert!(!latest_backup_json(&agent).await.contains("unproved"));

    for path in ["configmaps/big", "configmaps/denied", "configmaps/fine", "secrets/noise"] {
        server.delete(&format!("{SHOP}/{path}")).await;
    }
    let client =
        tests::servers::kube::webhook::start_denying("denied", "not for this cluster").await;
    let webhook = json!({"metadata": {"name": "guard"}, "webhooks": [{
        "name": "guard.example.com", "clientConfig": client, "failurePolicy": "Fail",
        "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 20,
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"],
            "resources": ["configmaps"]}]}]});
    let webhooks = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    server.create(webhooks, &webhook).await;
    until("the webhook is asked", async || {
        let (tried, object) = (format!("{maps}?dryRun=All"), config_map("denied", "1"));
        let refused = server.request("POST", &tried, Some(&object)).await.err();
        refused.filter(|(_, message)| message.contains("not for this cluster"))
    })
    .await;
    // A dry run happens on the server and calls the admission webhooks.
    let tried = crate::kubernetes::restore::restore(&agent, &server, &["-n", "shop", "--dry-run"]);
    let tried = tried.await.success().json();
    let denied = "core/ConfigMap/shop/denied";
    assert_eq!(outcome(&tried, denied), "failed");
    assert!(note(&tried, denied).contains("not for this cluster"), "{tried}");
    assert_eq!(outcome(&tried, "core/ConfigMap/shop/fine"), "created");
    assert!(!server.has(&format!("{maps}/fine")).await);
    let done = crate::kubernetes::restore::restore(&agent, &server, &["-n", "shop"]).await;
    assert_eq!((done.exit, done.error().0.as_str()), (6, "PARTIAL"), "{}", done.stderr);
    let report = done.json();
    let objects = report["report"]["objects"].as_array().expect("a report");
    for (path, outcome, message) in [
        ("core/ConfigMap/shop/big", "failed", "1048576"),
        ("core/ConfigMap/shop/denied", "failed", "not for this cluster"),
        ("core/ConfigMap/shop/fine", "created", ""),
        ("core/Secret/shop/noise", "created", ""),
    ] {
        let object = objects.iter().find(|object| object["path"] == path).expect(path);
        let note = object["note"].as_str().unwrap_or_default();
        assert_eq!(object["outcome"], outcome, "{path}: {note}");
        assert!(note.contains(message), "{path}: {note}");
    }
    assert_eq!(server.get(&format!("{SHOP}/secrets/noise")).await["data"], secret["data"]);

    // Objects that do not fit in memory are read again one at a time. If the server stops
    // responding, the agent does not request the rest and commits no partial backup.
    for number in 0..30 {
        server.create(&maps, &config_map(&format!("whale-{number}"), "a whale")).await;
    }
    let whale = KubeProxyFault::Replace("a whale".to_owned(), "x".repeat(2 << 20));
    proxy.add(&["GET", "/configmaps?"], 1, whale);
    let refused = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": "Unauthorized", "reason": "Unauthorized", "code": 401});
    proxy.add(&["GET", "/configmaps/whale-"], usize::MAX, KubeProxyFault::Refuse(401, refused));
    let before = newest(&agent).await;
    let done = agent.try_backup().await;
    assert!(done.error().1.contains("stopped responding"), "{}", done.stderr);
    assert_eq!(proxy.seen(&["GET", "/configmaps/whale-"]).len(), 1);
    assert_eq!(newest(&agent).await, before);
}

#[tests::second_tier]
async fn kubernetes_a_restore_reports_unreadable_and_differing_objects() {
    let test = "kubernetes_a_restore_reports_unreadable_and_differing_objects";
    let Some((_fleet, server, proxy, agent)) = start_with_proxy(test, "on_change = false\n").await
    else {
        return;
    };
    let secret = json!({"metadata": {"name": "db"}, "data": {"password": "eA=="}});
    let account = json!({"metadata": {"name": "robot"}});
    let objects = [
        ("configmaps", config_map("app", "as it was")),
        ("secrets", secret),
        ("serviceaccounts", account),
    ];
    for (kind, object) in &objects {
        server.create(&format!("{SHOP}/{kind}"), object).await;
    }
    assert_eq!(agent.backup().await, 1);
    for path in ["configmaps/app", "secrets/db", "serviceaccounts/robot"] {
        server.delete(&format!("{SHOP}/{path}")).await;
    }
    let forbidden = |kind: &str| {
        let message = format!("{kind} is forbidden: User \"a\" cannot get resource \"{kind}\"");
        let body = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": message, "reason": "Forbidden", "details": {}, "code": 403});
        KubeProxyFault::Refuse(403, body)
    };
    // One object cannot be read at all, one cannot be read back after the write, and one is changed
    // by another client.
    proxy.add(&["GET", "/serviceaccounts/robot"], 1, forbidden("serviceaccounts"));
    proxy.add_after(1, &["GET", "/secrets/db"], 1, forbidden("secrets"));
    // After a forbidden `get`, the restore lists the object by name.
    for kind in ["serviceaccounts", "secrets"] {
        proxy.add(&["GET", &format!("/{kind}?"), "metadata.name"], 1, forbidden(kind));
    }
    let other = KubeProxyFault::Replace("as it was".to_owned(), "as somebody likes it".to_owned());
    proxy.add_after(1, &["GET", "/configmaps/app"], 1, other.clone());
    let kubeconfig = proxy.kubeconfig_path();
    let done = restore_by(&agent, &kubeconfig, &["-n", "shop"]).await;
    assert_eq!((done.exit, done.error().0.as_str()), (6, "PARTIAL"), "{}", done.stderr);
    let report = done.json();
    for (path, expected, text) in [
        ("core/ServiceAccount/shop/robot", "failed", "no permission to get serviceaccounts"),
        ("core/Secret/shop/db", "not-compared", "it was written, but cannot be read now"),
        ("core/ConfigMap/shop/app", "not-equal", "it differs in data.k"),
    ] {
        assert_eq!(outcome(&report, path), expected, "{path}: {}", note(&report, path));
        assert!(note(&report, path).contains(text), "{path}: {}", note(&report, path));
    }
    assert_eq!(server.get(&format!("{SHOP}/secrets/db")).await["data"]["password"], "eA==");

    // All objects are written, but one differs from the backup.
    server.delete(&format!("{SHOP}/configmaps/app")).await;
    proxy.add_after(1, &["GET", "/configmaps/app"], 1, other);
    let done = restore_by(&agent, &kubeconfig, &["-n", "shop"]).await;
    assert_eq!((done.exit, done.error().0.as_str()), (6, "NOT_EQUAL"), "{}", done.stderr);
    assert_eq!(outcome(&done.json(), "core/ServiceAccount/shop/robot"), "created");

    // Another client deletes the object right after it is created.
    server.delete(&format!("{SHOP}/configmaps/app")).await;
    let ending = r#""name":"app","deletionTimestamp":"2026-12-20T00:00:00Z""#.to_owned();
    let ending = KubeProxyFault::Replace(r#""name":"app""#.to_owned(), ending);
    proxy.add_after(1, &["GET", "/configmaps/app"], 1, ending);
    let done = restore_by(&agent, &kubeconfig, &["-n", "shop"]).await;
    assert_eq!((done.exit, done.error().0.as_str()), (6, "NOT_EQUAL"), "{}", done.stderr);
    let text = note(&done.json(), "core/ConfigMap/shop/app").to_owned();
    assert!(text.starts_with("it is being deleted, because a controller"), "{text}");
    let _ = restore_by(&agent, &kubeconfig, &["-n", "shop"]).await.success();
}

/// The status of a failing workload changes constantly. That is not a conflict as long as the spec
/// is the one that the restore planned against.
#[tests::second_tier]
async fn kubernetes_a_status_change_does_not_block_restore() {
    let test = "kubernetes_a_status_change_does_not_block_restore";
    let Some((_fleet, server, proxy, agent)) = start_with_proxy(test, "on_change = false\n").await
    else {
        return;
    };
    let deployments = "/apis/apps/v1/namespaces/shop/deployments";
    let path = format!("{deployments}/web");
    let web = |replicas: u64| {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec":
            {"replicas": replicas, "selector": {"matchLabels": {"app": "web"}}, "template":
                {"metadata": {"labels": {"app": "web"}}, "spec":
                    {"containers": [{"name": "web", "image": "web:1"}]}}}})
    };
    server.apply(&path, &web(3)).await;
    assert_eq!(agent.backup().await, 1);
    for (changes_spec, expected) in [(false, "overwritten"), (true, "failed")] {
        server.apply(&path, &web(1)).await;
        let resume = Arc::new(Notify::new());
        proxy.add(&["PATCH", "/deployments/web"], 1, KubeProxyFault::Held(resume.clone()));
        let before = proxy.seen(&["PATCH", "/deployments/web"]).len();
        let change = async {
            until("it is about to be overwritten", async || {
                (proxy.seen(&["PATCH", "/deployments/web"]).len() > before).then_some(())
            })
            .await;
            if changes_spec {
                server.apply(&path, &web(2)).await;
            } else {
                let status = json!({"apiVersion": "apps/v1", "kind": "Deployment",
                    "metadata": {"name": "web"}, "status": {"replicas": 1}});
                server.apply(&format!("{path}/status"), &status).await;
            }
            resume.notify_one();
        };
        let (kubeconfig, only) = (proxy.kubeconfig_path(), ["--kind", "Deployment"]);
        let arguments = [&only[..], &["--on-conflict", "overwrite"]].concat();
        let restoring = restore_by(&agent, &kubeconfig, &arguments);
        let report = tokio::join!(restoring, change).0.json();
        let web = "apps/Deployment/shop/web";
        assert_eq!(outcome(&report, web), expected, "{}", note(&report, web));
    }
    assert_eq!(server.get(&path).await["spec"]["replicas"], 2);
}

#[tests::second_tier]
async fn kubernetes_throttled_restore_slows_down_and_finishes() {
    let test = "kubernetes_throttled_restore_slows_down_and_finishes";
    let Some((_fleet, server, proxy, agent)) = start_with_proxy(test, "").await else { return };
    let maps = format!("{SHOP}/configmaps");
    for number in 0..8 {
        server.create(&maps, &json!({"metadata": {"name": format!("c{number}")}})).await;
    }
    let backup = agent.backup().await.to_string();
    server.request("DELETE", &maps, None).await.unwrap();
    let busy = KubeProxyFault::Refuse(429, "too many requests".into());
    proxy.add_after(8, &["POST", "/configmaps"], 60, busy);
    restore_by(&agent, &proxy.kubeconfig(), &["--backup", &backup, "-n", "shop"]).await.success();
    let restored = server.request("GET", &maps, None).await.unwrap();
    assert_eq!(restored["items"].as_array().map(Vec::len), Some(8));
}
