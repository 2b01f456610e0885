//! Tests of restoring over objects that exist with different content.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

use proto_types::Code;
use serde_json::{Value, json};
use tests::host::tree::Tree;
use tests::{KubeProxy, KubeProxyFault};

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::{SHOP, arguments_by, outcome, restore, start_watched_cluster};

#[tests::second_tier]
async fn kubernetes_objects_restore_and_conflicts_are_saved_first() {
    let Some((_fleet, server, agent)) =
        start_cluster("kubernetes_objects_restore_and_conflicts_are_saved_first", "").await
    else {
        return;
    };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let map = json!({"metadata": {"name": "app", "labels": {"tier": "web"}},
        "data": {"greeting": "hello"}});
    server.create(&format!("{SHOP}/configmaps"), &map).await;
    let secret = json!({"metadata": {"name": "db"}, "data": {"password": "aHVudGVyMg=="}});
    server.create(&format!("{SHOP}/secrets"), &secret).await;
    // Role names may contain almost any character.
    let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    server.create(roles, &json!({"metadata": {"name": "ann x#EXT#@corp?"}})).await;
    let guest = format!("{roles}/ann%20x%23EXT%23@corp%3F");
    assert_eq!(agent.backup().await, 1);

    // A restore to a directory writes only the selected objects, and no other Secret.
    for (more, written) in [
        (&["--kind", "secrets,deploy", "-n", "lab,shop"][..], "core/Secret/shop/db"),
        (&["--selector", "tier=web"], "core/ConfigMap/shop/app"),
        (&["--kind=secret/db,deploy"], "core/Secret/shop/db"),
        (&["-n", "shop", "--source", "kubernetes", "--include", "app"], "core/ConfigMap/shop/app"),
    ] {
        let out = agent.directory().join(format!("chosen-{}", more.len()));
        let done = agent.restore(more, &out).await.success().json();
        let tree = Tree::read(&out);
        let files = tree.paths().filter(|path| out.join(OsStr::from_bytes(path)).is_file());
        assert_eq!(files.collect::<Vec<_>>(), [written.as_bytes()], "{more:?}: {done}");
    }
    let out = agent.directory().join("nothing");
    for (more, expected) in [
        (&["--kind", "Secret", "--selector", "foo=bar"][..], &["matches"][..]),
        (&["--source", "nosuch"], &["nosuch", "kubernetes"]),
    ] {
        let done = agent.restore(more, &out).await;
        done.assert_refused(&format!("{more:?}"), Code::NothingMatches, expected);
        assert!(!out.exists(), "{more:?}");
    }
    // `--kind all` is rejected: the user may mean everything, but in `kubectl` it covers only a few
    // kinds.
    let all = ["--kind", "all"];
    for done in [agent.restore(&all, &out).await, restore(&agent, &server, &all).await] {
        done.assert_refused("all", Code::InvalidArgument, &["Secrets", "--kind all"]);
    }

    // Only the requested objects are restored after a deletion.
    server.delete(&format!("{SHOP}/secrets/db")).await;
    server.delete(&format!("{SHOP}/configmaps/app")).await;
    server.delete(&guest).await;
    let done = restore(&agent, &server, &["--kind", "Secret", "-n", "shop"]).await;
    let report = done.success().json();
    assert_eq!(outcome(&report, "core/Secret/shop/db"), "created");
    let back = server.get(&format!("{SHOP}/secrets/db")).await;
    assert_eq!(back["data"], json!({"password": "aHVudGVyMg=="}));
    let fields = &back["metadata"]["managedFields"][0]["fieldsV1"];
    assert_eq!(*fields, json!({"f:metadata": {"f:name": {}}}), "nobody else may change them");
    let _ = restore(&agent, &server, &["--exclude", "core/ConfigMap/**"]).await.success();
    assert!(!server.has(&format!("{SHOP}/configmaps/app")).await);
    assert!(server.has(&guest).await);
    let _ = restore(&agent, &server, &["--selector", "tier=web"]).await.success();
    assert!(server.has(&format!("{SHOP}/configmaps/app")).await);

    // A second restore has nothing to do.
    let again = restore(&agent, &server, &[]).await;
    assert_eq!(again.success().json()["totals"]["create"], json!(0));

    // A modified Secret is a conflict. The diff hides its value, and it is overwritten only on
    // request.
    let changed = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"},
        "data": {"password": "Y2hhbmdlZA==", "more": "eA=="}});
    server.apply(&format!("{SHOP}/secrets/db"), &changed).await;
    let refused = restore(&agent, &server, &[]).await;
    assert_eq!((refused.exit, refused.error().0.as_str()), (8, "CONFLICT"));
    let diff = restore(&agent, &server, &["--diff"]).await;
    let text = diff.success().stdout.clone();
    assert!(text.contains("data.password") && text.contains("hidden"), "{text}");
    for value in ["aHVudGVyMg", "Y2hhbmdlZA", "hunter2"] {
        assert!(!text.contains(value), "{text}");
    }
    let tried = restore(&agent, &server, &["--dry-run", "--on-conflict", "overwrite"]).await;
    assert_eq!(outcome(&tried.success().json(), "core/Secret/shop/db"), "overwritten");
    assert_eq!(server.get(&format!("{SHOP}/secrets/db")).await["data"], changed["data"]);
    let done = restore(&agent, &server, &["--on-conflict", "overwrite"]).await;
    let report = done.success().json();
    assert_eq!(outcome(&report, "core/Secret/shop/db"), "overwritten");
    let back = server.get(&format!("{SHOP}/secrets/db")).await;
    assert_eq!(back["data"], json!({"password": "aHVudGVyMg=="}));

    // The overwritten data can be restored from the safety file.
    let safety = report["report"]["safety_file"].as_str().expect("a safety file").to_owned();
    let (kek, kubeconfig) = (agent.kek(), server.kubeconfig("admin"));
    let arguments = [
        "restore",
        "--from",
        &safety,
        "--to-kubernetes",
        "--on-conflict",
        "overwrite",
        "--kek",
        kek.to_str().expect("UTF-8"),
        "--kubeconfig",
        kubeconfig.to_str().expect("UTF-8"),
        "--safety-dir",
        agent.directory().to_str().expect("UTF-8"),
    ];
    let _ = agent.cli.run(&arguments).await.success();
    assert_eq!(server.get(&format!("{SHOP}/secrets/db")).await["data"], changed["data"]);

    // Restore a copy into another namespace.
    let _ =
        restore(&agent, &server, &["-n", "shop", "--map-namespace", "shop=lab"]).await.success();
    let lab = server.get("/api/v1/namespaces/lab/secrets/db").await;
    assert_eq!(lab["data"], json!({"password": "aHVudGVyMg=="}));

    // With a local agent, the overwritten data is saved in a backup instead of a safety file.
    let socket = agent.directory().join("agent.sock");
    let with_agent = ["--on-conflict", "overwrite", "--socket", socket.to_str().expect("UTF-8")];
    let report = restore(&agent, &server, &with_agent).await.success().json();
    assert_eq!(outcome(&report, "core/Secret/shop/db"), "overwritten");
    assert_eq!(report["report"]["safety_point"], format!("{}@2", agent.cluster));
    assert_eq!(report["report"]["safety_file"], Value::Null);
    let _ = restore(&agent, &server, &["--on-conflict", "overwrite"]).await.success();
    assert_eq!(server.get(&format!("{SHOP}/secrets/db")).await["data"], changed["data"]);

    // If the newest backup lacks the object, the error offers to restore it, however it was
    // selected.
    server.delete(&format!("{SHOP}/configmaps/app")).await;
    agent.backup().await;
    for asked in [
        &["--include", "core/ConfigMap/shop/app"][..],
        &["--include", "ConfigMap/shop/app"],
        &["--include", "cm/app", "-n", "shop"],
        &["--include", "app", "--kind", "configmaps", "-n", "shop"],
    ] {
        let lost = restore(&agent, &server, asked).await;
        lost.assert_refused(
            &format!("{asked:?}"),
            Code::NothingMatches,
            &["ConfigMap shop/app, deleted"],
        );
    }
    let other = restore(&agent, &server, &["--include", "secret/db", "-n", "shop"]).await;
    assert_eq!(outcome(&other.success().json(), "core/Secret/shop/db"), "unchanged");
    let kek = kek.to_str().expect("UTF-8");
    let ask = ["history", "cm", "app", "-n", "shop", "--cluster", &agent.cluster];
    let history = agent.cli.json(&[&ask[..], &["--kek", kek]].concat()).await;
    let states = &history["items"][0]["states"];
    assert_eq!((&states[0]["change"], &states[1]["change"]), (&json!("deleted"), &json!("added")));
    assert!(
        states[1]["command"].as_str().is_some_and(|command| command.contains("--to-kubernetes"))
    );
}

#[tests::second_tier]
async fn kubernetes_restore_at_time_handles_conflicts_and_resumes() {
    const MAPS: usize = 400;
    let test = "kubernetes_restore_at_time_handles_conflicts_and_resumes";
    // The agent watches the cluster, so overwritten data is already in a backup.
    let Some((_fleet, server, agent)) = start_watched_cluster(test).await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let secret = |password: &str| {
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"},
            "data": {"password": password}})
    };
    server.apply(&format!("{SHOP}/secrets/db"), &secret("b2xk")).await;
    for number in 0..MAPS {
        let map = json!({"metadata": {"name": format!("map-{number}")}, "data": {"k": "1"}});
        server.create(&format!("{SHOP}/configmaps"), &map).await;
    }
    agent.backup().await;
    let listed =
        agent.cli.json(&["backup", "list", "--cluster", &agent.cluster, "--limit", "1"]).await;
    let listed = listed.as_array().or_else(|| listed["points"].as_array()).expect("points").clone();
    let moment = listed[0]["committed"].as_str().expect("a time").to_owned();
    server.apply(&format!("{SHOP}/secrets/db"), &secret("bmV3")).await;
    agent.backup().await;

    let at = ["--at", moment.as_str(), "-n", "shop"];
    let done = restore(&agent, &server, &[&at[..], &["--on-conflict", "skip"]].concat()).await;
    assert_eq!(outcome(&done.success().json(), "core/Secret/shop/db"), "skipped");
    let db = format!("{SHOP}/secrets/db");
    assert_eq!(server.get(&db).await["data"]["password"], "bmV3");
    let done = restore(&agent, &server, &[&at[..], &["--on-conflict", "overwrite"]].concat()).await;
    let report = done.success().json();
    assert_eq!(outcome(&report, "core/Secret/shop/db"), "overwritten");
    assert_eq!(server.get(&db).await["data"]["password"], "b2xk");
    // The newest backup has the overwritten data, so no safety file was needed.
    let report = &report["report"];
    assert!(
        report["safety_point"]
            .as_str()
            .is_some_and(|p| p.starts_with(&format!("{}@", agent.cluster))),
        "{report}"
    );
    assert_eq!(report["safety_file"], Value::Null);
    let held = agent.cli.json(&["backup", "holds"]).await;
    let mut held = held.as_array().expect("a list").iter();
    assert!(held.any(|held| held["point"] == report["safety_point"]), "{report}");

    // Kill the restore halfway and run it again.
    let maps = format!("{SHOP}/configmaps");
    server.delete(&maps).await;
    let count = async || {
        let found = server.get(&maps).await;
        found["items"].as_array().map_or(0, Vec::len)
    };
    assert_eq!(count().await, 0);
    let proxy = KubeProxy::start(&server).await;
    let never = KubeProxyFault::Held(Arc::default());
    proxy.add_after(20, &["POST", "/configmaps?"], 1, never);
    let arguments = arguments_by(&agent, &proxy.kubeconfig(), &at);
    let mut running = agent.cli.command(&arguments).spawn().expect("it starts");
    tests::until("some are back", async || (count().await > 10).then_some(())).await;
    running.kill().expect("it runs");
    running.wait().expect("it ends");
    let left = MAPS - count().await;
    assert!(left > 0, "it was done before it was killed");
    let done = agent.cli.run(&arguments).await;
    let totals = done.success().json()["totals"].clone();
    // Some requests may have been in flight when it was killed.
    assert!(totals["create"].as_u64().expect("a number") as usize <= left, "{totals}");
    assert_eq!(count().await, MAPS);
}
