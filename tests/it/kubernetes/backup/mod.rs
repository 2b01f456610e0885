//! Tests of the Kubernetes source against a real API server and etcd: which objects are collected,
//! what counts as a change, and how missing RBAC permissions are reported.

pub(crate) mod change;
mod compression;
mod kinds;

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tests::cli::Cli;
use tests::{Agent, KubeServer, SharedFleet};

use crate::kubernetes::restore::restore;

/// Returns the config table of a source that reads `server` as `account`.
pub(crate) fn source(server: &KubeServer, account: &str, more: &str) -> String {
    let kubeconfig = server.kubeconfig(account);
    format!(
        "[[sources]]\nkind = \"kubernetes\"\nkubeconfig = \"{}\"\non_change = false\n{more}",
        kubeconfig.display()
    )
}

/// Starts a fleet, an API server and an agent for that cluster.
pub(crate) async fn start_cluster(
    test: &str,
    more: &str,
) -> Option<(SharedFleet, KubeServer, Agent)> {
    start_cluster_with(test, more, &[]).await
}

/// Starts a fleet, an agent, and an API server with extra flags.
pub(crate) async fn start_cluster_with(
    test: &str,
    more: &str,
    flags: &[&str],
) -> Option<(SharedFleet, KubeServer, Agent)> {
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let server = KubeServer::start_with(test, &directory, flags).await?;
    let fleet = SharedFleet::fleet().await;
    let tables = source(&server, "admin", more);
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables).await;
    Some((fleet, server, agent))
}

/// Returns the newest backup's sequence number, or 0 if there is none.
pub(crate) async fn newest(agent: &Agent) -> u64 {
    let listed = agent.cli.json(&["backup", "list", "--cluster", &agent.cluster]).await;
    let backups = listed.as_array().or_else(|| listed["points"].as_array()).cloned();
    let backups = backups.unwrap_or_default();
    backups.iter().filter_map(|backup| backup["sequence"].as_u64()).max().unwrap_or(0)
}

/// Returns the item paths of the newest backup, each with its secret flag.
pub(crate) async fn items(agent: &Agent) -> Vec<(String, bool)> {
    items_of(agent, newest(agent).await).await
}

/// Returns the item paths of a backup, each with its secret flag.
pub(crate) async fn items_of(agent: &Agent, sequence: u64) -> Vec<(String, bool)> {
    let kek = agent.kek();
    let kek = kek.to_str().expect("test paths are UTF-8");
    let backup = format!("{}@{sequence}", agent.cluster);
    let shown = agent.cli.json(&["backup", "show", &backup, "--kek", kek]).await;
    let items = shown["contents"].as_array().expect("contents").clone();
    let text = |item: &Value| item["path"].as_str().expect("a path").to_owned();
    items.iter().map(|item| (text(item), item["secret"] == Value::Bool(true))).collect()
}

/// Returns whether there is a backup and the newest one has this item.
pub(crate) async fn newest_contains(agent: &Agent, path: &str) -> bool {
    newest(agent).await > 0 && items(agent).await.iter().any(|(item, _)| item == path)
}

#[tests::second_tier]
async fn kubernetes_collects_user_objects_and_ignores_noise() {
    let keys = "keys = [\"core/Secret/shop/unseal\"]\nstatus = [\"core/Namespace/shop\"]\n";
    let Some((_fleet, server, agent)) =
        start_cluster("kubernetes_collects_user_objects_and_ignores_noise", keys).await
    else {
        return;
    };
    let namespace = json!({"metadata": {"name": "shop"}});
    server.create("/api/v1/namespaces", &namespace).await;
    let map = json!({"metadata": {"name": "app"}, "data": {"greeting": "hello"}});
    server.create("/api/v1/namespaces/shop/configmaps", &map).await;
    for name in ["db", "unseal"] {
        // The value is not valid UTF-8.
        let secret = json!({"metadata": {"name": name}, "data": {"password": "//79"}});
        server.create("/api/v1/namespaces/shop/secrets", &secret).await;
    }
    let event = json!({"metadata": {"name": "noise"}, "involvedObject": {"namespace": "shop"},
        "message": "m"});
    server.create("/api/v1/namespaces/shop/events", &event).await;
    assert_eq!(agent.backup().await, 1);
    let items = items(&agent).await;
    let of_shop: Vec<(&str, bool)> = items
        .iter()
        .filter(|(path, _)| path.contains("/shop"))
        .map(|(path, secret)| (path.as_str(), *secret))
        .collect();
    assert_eq!(
        of_shop,
        [
            ("core/ConfigMap/shop/app", false),
            ("core/Namespace/shop", false),
            ("core/Secret/shop/db", false),
            ("core/Secret/shop/unseal", true),
        ]
    );
    assert!(items.contains(&("cluster.json".to_owned(), false)));
    // Objects that the API server creates are excluded.
    for made in ["ClusterRole/view", "Service/default/kubernetes", "FlowSchema/exempt", "Lease"] {
        assert!(!items.iter().any(|(path, _)| path.contains(made)), "{made}");
    }

    // Changes to only server-managed fields and the leader annotation add no bytes to the next
    // backup.
    let app = "/api/v1/namespaces/shop/configmaps/app";
    let mut touched = server.get(app).await;
    touched["metadata"]["annotations"] = json!({"control-plane.alpha.kubernetes.io/leader": "{}"});
    server.request("PUT", app, Some(&touched)).await.expect("it is changed");
    assert_eq!(agent.backup().await, 2);
    let listed = agent.cli.json(&["backup", "list", "--cluster", &agent.cluster]).await;
    let backups = listed.as_array().or_else(|| listed["points"].as_array()).expect("points");
    let second = backups.iter().find(|p| p["sequence"] == json!(2)).expect("point 2");
    assert_eq!(second["added_bytes"], json!(0), "{second}");

    // Status is kept only for the configured objects.
    let files = server.directory().join("files");
    let _ = agent.restore(&[], &files).await.success();
    let status = |path: &str| {
        let text = std::fs::read_to_string(files.join(path)).expect("a file");
        serde_json::from_str::<Value>(&text).expect("an object")["status"].clone()
    };
    assert_eq!(status("core/Namespace/shop")["phase"], "Active");
    assert_eq!(status("core/Namespace/default"), Value::Null);

    // A Secret's encrypted size reveals nothing about its content, whereas a ConfigMap is
    // compressed.
    let alike = "YWFh".repeat(20_000);
    let shop = "/api/v1/namespaces/shop";
    let mut added = Vec::new();
    for (kind, data) in [("configmaps", "data"), ("secrets", "data")] {
        let object = json!({"metadata": {"name": "long"}, data: {"k": alike}});
        server.create(&format!("{shop}/{kind}"), &object).await;
        agent.backup().await;
        let listed =
            agent.cli.json(&["backup", "list", "--cluster", &agent.cluster, "--limit", "1"]).await;
        let backups = listed.as_array().or_else(|| listed["points"].as_array()).expect("points");
        added.push(backups[0]["added_bytes"].as_u64().expect("a number"));
    }
    assert!(added[0] < 20_000 && added[1] > 60_000, "{added:?}");
}

/// Applies an RBAC object or ServiceAccount, deriving its path from its kind.
pub(crate) async fn apply(server: &KubeServer, object: &Value) {
    let name = object["metadata"]["name"].as_str().expect("a name");
    let namespace = object["metadata"]["namespace"].as_str().unwrap_or_default();
    let path = match object["kind"].as_str().expect("a kind") {
        "ServiceAccount" => format!("/api/v1/namespaces/strongroom/serviceaccounts/{name}"),
        "ClusterRole" => format!("/apis/rbac.authorization.k8s.io/v1/clusterroles/{name}"),
        "ClusterRoleBinding" => {
            format!("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/{name}")
        }
        "Role" => {
            format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}/roles/{name}")
        }
        "RoleBinding" => {
            format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}/rolebindings/{name}")
        }
        other => panic!("{other} is no part of rights"),
    };
    server.apply(&path, object).await;
}

/// Creates a ServiceAccount with no permissions and returns its kubeconfig.
pub(crate) async fn account(server: &KubeServer, name: &str) -> PathBuf {
    let namespace =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "strongroom"}});
    server.apply("/api/v1/namespaces/strongroom", &namespace).await;
    let accounts = "/api/v1/namespaces/strongroom/serviceaccounts";
    server.create(accounts, &json!({"metadata": {"name": name}})).await;
    let asked = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
        "spec": {"expirationSeconds": 3600}});
    let token = server.create(&format!("{accounts}/{name}/token"), &asked).await;
    server.kubeconfig_with(name, token["status"]["token"].as_str().expect("a token"))
}

/// Creates a ServiceAccount with exactly the permissions that `agent rbac` prints for a source with
/// the extra settings in `more`. Returns its kubeconfig and the source's config table.
pub(crate) async fn account_with_permissions(
    server: &KubeServer,
    cli: &Cli,
    name: &str,
    more: &str,
    arguments: &[&str],
) -> (PathBuf, String) {
    let kubeconfig = account(server, name).await;
    let table = format!(
        "[[sources]]\nkind = \"kubernetes\"\nkubeconfig = \"{}\"\n{more}",
        kubeconfig.display()
    );
    let config = server.directory().join(format!("{name}.toml"));
    let text = format!(
        "cluster = \"any\"\ncoordinators = [\"127.0.0.1:1\"]\nstate_dir = \"state\"\n\
         recovery_key = \"r\"\n[tls]\nca = \"a\"\ncertificate = \"c\"\nkey = \"k\"\n{table}"
    );
    std::fs::write(&config, text).expect("a file can be made");
    let admin = server.kubeconfig("admin");
    let text = |path: &Path| path.to_str().expect("test paths are UTF-8").to_owned();
    let (config, admin) = (text(&config), text(&admin));
    let mut all =
        vec!["agent", "rbac", "--config", &config, "--kubeconfig", &admin, "--name", name];
    all.extend(arguments);
    let printed = cli.json(&all).await;
    for object in printed["objects"].as_array().expect("objects") {
        apply(server, object).await;
    }
    // The authorizer learns of new permissions asynchronously, through a watch.
    let client = server.client_with(&kubeconfig).await;
    tests::wait::until("the rights count", async || {
        let request = http::Request::get("/api/v1/namespaces/kube-system").body(Vec::new());
        client.request_text(request.expect("a request")).await.ok()
    })
    .await;
    (kubeconfig, table)
}

#[tests::second_tier]
async fn kubernetes_printed_permissions_are_enough_to_restore() {
    let test = "kubernetes_printed_permissions_are_enough_to_restore";
    // Some distributions enable this plugin. Setting `blockOwnerDeletion` then requires permissions
    // on the owner.
    let strict = ["--enable-admission-plugins=OwnerReferencesPermissionEnforcement"];
    let Some((_fleet, mut server, agent)) = start_cluster_with(test, "", &strict).await else {
        return;
    };
    server.start_controllers();
    let (shop, rights) =
        ("/api/v1/namespaces/shop", "/apis/rbac.authorization.k8s.io/v1/namespaces/shop");
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let map = |name: &str, value: &str| {
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name},
            "immutable": name == "fixed", "data": {"k": value}})
    };
    for name in ["fixed", "free"] {
        server.create(&format!("{shop}/configmaps"), &map(name, "1")).await;
    }
    let secret = json!({"metadata": {"name": "db"}, "data": {"password": "eA=="}});
    server.create(&format!("{shop}/secrets"), &secret).await;
    // This Role grants permissions that the restoring account does not have.
    let role = json!({"metadata": {"name": "pods"}, "rules": [
        {"apiGroups": [""], "resources": ["pods/exec"], "verbs": ["create"]}]});
    server.create(&format!("{rights}/roles"), &role).await;
    let binding = json!({"metadata": {"name": "pods"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "pods"},
        "subjects": [{"kind": "User", "name": "u", "apiGroup": "rbac.authorization.k8s.io"}]});
    server.create(&format!("{rights}/rolebindings"), &binding).await;
    let pod = json!({"metadata": {"name": "debugged"}, "spec": {"containers": [{"name": "a", "image": "a:1"}]}});
    server.create(&format!("{shop}/pods"), &pod).await;
    let debugged = format!("{shop}/pods/debugged");
    let mut pod = server.get(&debugged).await;
    pod["spec"]["ephemeralContainers"] = json!([{"name": "shell", "image": "sh:1"}]);
    let door = format!("{debugged}/ephemeralcontainers");
    server.request("PUT", &door, Some(&pod)).await.expect("it is debugged");
    let owner = server.get(&format!("{shop}/configmaps/free")).await["metadata"]["uid"].clone();
    let owned = json!({"metadata": {"name": "owned", "ownerReferences": [{"apiVersion": "v1",
        "kind": "ConfigMap", "name": "free", "uid": owner, "blockOwnerDeletion": true}]}});
    server.create(&format!("{shop}/secrets"), &owned).await;
    assert_eq!(agent.backup().await, 1);

    let (kubeconfig, _) =
        account_with_permissions(&server, &agent.cli, "restorer", "", &["--restore"]).await;
    server.delete(&format!("{debugged}?gracePeriodSeconds=0")).await;
    for path in ["configmaps/fixed", "secrets/db", "secrets/owned"] {
        server.delete(&format!("{shop}/{path}")).await;
    }
    for path in ["rolebindings/pods", "roles/pods"] {
        server.delete(&format!("{rights}/{path}")).await;
    }
    server.create(&format!("{shop}/configmaps"), &map("fixed", "2")).await;
    let mut free = map("free", "2");
    free["data"]["more"] = json!("1");
    server.apply(&format!("{shop}/configmaps/free"), &free).await;
    let arguments = ["-n", "shop", "--on-conflict", "recreate"];
    let done = crate::kubernetes::restore::restore_by(&agent, &kubeconfig, &arguments).await;
    let report = done.success().json();
    for (path, expected) in [
        ("core/ConfigMap/shop/fixed", "recreated"),
        ("core/ConfigMap/shop/free", "overwritten"),
        ("core/Secret/shop/db", "created"),
        ("core/Secret/shop/owned", "created"),
        ("core/Pod/shop/debugged", "created"),
        ("rbac.authorization.k8s.io/Role/shop/pods", "created"),
        ("rbac.authorization.k8s.io/RoleBinding/shop/pods", "created"),
    ] {
        assert_eq!(crate::kubernetes::restore::outcome(&report, path), expected, "{path}");
    }
    let pod = server.get(&debugged).await;
    assert_eq!(pod["spec"]["ephemeralContainers"][0]["name"], "shell");
}

#[tests::second_tier]
async fn kubernetes_printed_permissions_suffice_and_gaps_are_named() {
    let directory = tempfile::tempdir().expect("a directory can be made").keep();
    let test = "kubernetes_printed_permissions_suffice_and_gaps_are_named";
    let Some(server) = KubeServer::start(test, &directory).await else { return };
    let kubeconfig = account(&server, "strongroom-agent").await;
    let secret = json!({"metadata": {"name": "db"}, "data": {"password": "eA=="}});
    server.create("/api/v1/namespaces/strongroom/secrets", &secret).await;
    let settings = json!({"metadata": {"name": "settings"}, "data": {"k": "1"}});
    server.create("/api/v1/namespaces/strongroom/configmaps", &settings).await;

    let fleet = SharedFleet::fleet().await;
    let tables = format!(
        "[[sources]]\nkind = \"kubernetes\"\non_change = false\nkubeconfig = \"{}\"\n",
        kubeconfig.display()
    );
    let mut agent = Agent::enroll_with(&fleet, fleet.cluster(), &directory, &tables).await;
    let (config, admin) = (agent.config(), server.kubeconfig("admin"));
    let text = |path: &Path| path.to_str().expect("test paths are UTF-8").to_owned();
    let (config, admin) = (text(&config), text(&admin));
    let refused = tests::wait::until("the agent takes a backup", async || {
        let done = agent.try_backup().await;
        (done.error().0 != "BUSY").then_some(done)
    })
    .await;
    assert_eq!(refused.error().0, "PERMISSION_DENIED", "{}", refused.stderr);
    assert!(refused.error().1.contains("get namespaces"), "{}", refused.stderr);

    let rights = async |agent: &Agent| {
        let arguments = ["agent", "rbac", "--config", &config, "--kubeconfig", &admin];
        let printed = agent.cli.json(&arguments).await;
        printed["objects"].as_array().expect("objects").clone()
    };
    let mut objects = rights(&agent).await;
    for object in &objects {
        apply(&server, object).await;
    }
    // The authorizer learns of new permissions asynchronously, through a watch.
    tests::wait::until("the rights count", async || {
        let done = agent.try_backup().await;
        (done.exit == 0).then_some(())
    })
    .await;
    agent.backup().await;
    let listed =
        agent.cli.json(&["backup", "list", "--cluster", &agent.cluster, "--limit", "1"]).await;
    assert!(!listed.to_string().contains("unproved"), "{listed}");
    assert!(items(&agent).await.iter().any(|(path, _)| path == "core/Secret/strongroom/db"));

    // Remove one permission.
    let role = objects.iter_mut().find(|object| object["kind"] == "ClusterRole").expect("a role");
    let rules = role["rules"].as_array_mut().expect("rules");
    for rule in rules {
        let resources = rule["resources"].as_array_mut().expect("resources");
        resources.retain(|resource| resource != "secrets");
    }
    apply(&server, role).await;
    let skipped = tests::wait::until("the missing right is noticed", async || {
        agent.backup().await;
        std::fs::read_to_string(agent.directory().join("skipped.txt")).ok()
    })
    .await;
    assert!(skipped.contains("list secrets"), "{skipped}");
    assert!(!skipped.contains("configmaps"), "{skipped}");
    // Objects that cannot be listed are carried over from the last backup, not treated as deleted.
    let holds = async |path: &str| items(&agent).await.iter().any(|(known, _)| known == path);
    assert!(holds("core/Secret/strongroom/db").await);
    let listed =
        agent.cli.json(&["backup", "list", "--cluster", &agent.cluster, "--limit", "1"]).await;
    assert!(listed.to_string().contains("unproved"), "{listed}");
    let status = agent.cli.json(&["status"]).await;
    assert!(status.to_string().contains("source-forbidden"), "{status}");

    // A full restore of the incomplete backup is reported as partial, and so is one of an object that
    // it carried over. A selection that was read succeeds.
    let whole = restore(&agent, &server, &["--on-conflict", "skip"]).await;
    let (code, message) = whole.error();
    assert_eq!((whole.exit, code.as_str()), (6, "PARTIAL"), "{message}");
    assert!(message.contains("source kubernetes") && message.contains("incomplete"), "{message}");
    let part = ["--kind", "Secret", "-n", "strongroom", "--on-conflict", "skip"];
    let carried = restore(&agent, &server, &part).await;
    carried.assert_refused("a carried Secret", proto_types::Code::Partial, &["may be outdated"]);
    let _ = restore(&agent, &server, &["namespace/strongroom"]).await.success();

    // Watching for changes needs one more permission, which the agent names.
    let before = std::fs::read_to_string(agent.config()).expect("a config");
    std::fs::write(agent.config(), before.replace("on_change = false\n", "")).expect("a file");
    agent.kill();
    agent.start().await;
    tests::wait::until("the missing right is noticed", async || {
        let skipped = std::fs::read_to_string(agent.directory().join("skipped.txt")).ok()?;
        skipped.contains("watch configmaps").then_some(())
    })
    .await;
    // A kind that cannot be watched is still listed.
    let mut settings = settings.clone();
    settings["metadata"]["name"] = json!("more-settings");
    server.create("/api/v1/namespaces/strongroom/configmaps", &settings).await;
    agent.kill();
    agent.start().await;
    tests::wait::until("what is listed is in a point", async || {
        let items = items(&agent).await;
        let has = |name| items.iter().any(|(path, _)| *path == format!("core/{name}"));
        (has("ConfigMap/strongroom/more-settings") && has("Secret/strongroom/db")).then_some(())
    })
    .await;
    for object in &rights(&agent).await {
        apply(&server, object).await;
    }
    let of_rights = async || {
        let listed = agent.findings().await;
        listed.to_string().contains("source-forbidden")
    };
    let deadline = std::time::Duration::from_secs(120);
    tests::wait::until_with_timeout(deadline, "with it all is followed", async || {
        (!of_rights().await).then_some(())
    })
    .await;
}
