//! Tests that every command that prints a table shows the same rows in a terminal of any width as
//! in a pipe.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::json;
use tests::cli::{TableTestFailures, terminal};
use tests::host::binary::workspace;
use tests::host::ports::Port;
use tests::servers::http_helpers;
use tests::wait::until_true;
use tests::{BootstrappedFleet, Cli, text};
use tokio_util::task::AbortOnDropHandle;

use crate::access::enroll::{EnrolledAgent, cluster_token, loopback};

/// The commands to test. `DIR` is replaced with the test's directory. Commands that change the
/// fleet are run separately, and `cluster erased` is tested in `keys/erasure.rs`.
const COMMANDS: &[&str] = &[
    "access list",
    "access list -o wide",
    "audit list",
    "audit list -o wide",
    "backup diff harbour@1 harbour@3 --kek DIR/harbour/state/kek.key",
    "history menu --cluster harbour --kek DIR/harbour/state/kek.key",
    "history menu --brief -o wide --cluster harbour --kek DIR/harbour/state/kek.key",
    "backup holds",
    "backup list --cluster harbour",
    "backup list harbour -o wide",
    "backup show harbour@3",
    "backup show harbour@3 -o wide",
    "backup show harbour@3 --kek DIR/harbour/state/kek.key",
    "backup verify --all",
    "changes --cluster harbour --kek DIR/harbour/state/kek.key",
    "cluster enroll --file DIR/clusters.yaml --out DIR/tokens",
    "cluster list",
    "cluster list -o wide",
    "cluster pending",
    "cluster pending -o wide",
    "cluster show harbour",
    "cluster token list",
    "consul list FIXTURES/vault/format/tests/fixtures/consul/consul-1.7.3.snap",
    "explain",
    "find --content o --kek DIR/harbour/state/kek.key",
    "find menu --kek DIR/harbour/state/kek.key",
    "find menu -o wide --kek DIR/harbour/state/kek.key",
    "finding list",
    "neuvector list FIXTURES/neuvector/format/tests/fixtures/example.conf",
    "node list",
    "user list",
    "pending list",
    "pending show ACT --cluster harbour --backups",
    "policy check DIR/short.yaml",
    "policy diff DIR/short.yaml",
    "policy diff DIR/short.yaml --cluster harbour --backups",
    "policy show",
    "policy show --cluster harbour",
    "policy show --cluster harbour --backups",
    "report --expect DIR/clusters.yaml",
    "source discover --kubeconfig DIR/kubeconfig",
    "status",
    "status -o wide",
    "task list",
    "task show TASK",
    "undo --list",
    "vault get FIXTURES/VAULT/one-term.snap secret/app/db --keys FIXTURES/VAULT/shares-1.json",
    "vault list FIXTURES/VAULT/one-term.snap --keys FIXTURES/VAULT/shares-1.json",
    "volumes list --kubeconfig DIR/kubeconfig",
];

/// Returns the column names of every table in the CLI's source code, with the file that defines it.
fn tables_in_source() -> Vec<(String, Vec<String>)> {
    let mut tables = Vec::new();
    for entry in walkdir::WalkDir::new(workspace().join("cli/src")) {
        let path = entry.expect("an entry").into_path();
        let source = std::fs::read_to_string(&path).unwrap_or_default();
        let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for (at, call) in source.match_indices("TextTable::new(&") {
            let argument = &source[at + call.len()..];
            // An array literal, or a variable that is defined as one.
            let (variable, list) = argument.split_once(['[', ')']).expect("an array");
            let defined = || source[..at].rsplit_once(&format!(" {variable} = "));
            let list = if variable.is_empty() { list } else { defined().expect(variable).1 };
            let list = list.split(']').next().unwrap_or_default();
            let names: Vec<String> =
                list.split('"').skip(1).step_by(2).map(str::to_owned).collect();
            assert!(!names.is_empty(), "{}: cannot find the column names", path.display());
            tables.push((path.display().to_string(), names));
        }
    }
    tables
}

/// Serves one AppBinding and one held volume as a Kubernetes API server does, and writes a kubeconfig for it.
async fn serve_objects(port: &Port, kubeconfig: &Path) -> AbortOnDropHandle<()> {
    let config = json!({"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c"}}],
        "clusters": [{"name": "c", "cluster": {"server": format!("http://{}", port.address())}}]});
    std::fs::write(kubeconfig, config.to_string()).expect("written");
    http_helpers::serve(port, async |request| {
        let group = "appcatalog.appscode.com";
        let answer = match request.uri().path() {
            "/api" => json!({"kind": "APIGroupDiscoveryList", "items": []}),
            "/apis" => json!({"kind": "APIGroupDiscoveryList", "items": [{"metadata": {"name": group},
                "versions": [{"version": "v1alpha1", "resources": [{"resource": "appbindings",
                    "responseKind": {"group": group, "version": "v1alpha1", "kind": "AppBinding"},
                    "scope": "Namespaced", "verbs": ["get", "list"]}]}]}]}),
            "/api/v1/persistentvolumeclaims" => {
                json!({"metadata": {"resourceVersion": "1"}, "items": []})
            }
            "/api/v1/persistentvolumes" => json!({"metadata": {"resourceVersion": "1"}, "items": [{
                "metadata": {"name": "pvc-5f3a9c1e-0b7d-4c21-9a64-3e8f2d1c7b90", "uid": "2",
                    "resourceVersion": "1", "labels": {"strongroom.internal/erasure": "delayed"}},
                "spec": {"capacity": {"storage": "10Gi"}, "persistentVolumeReclaimPolicy": "Delete",
                    "claimRef": {"namespace": "wiki", "name": "data", "uid": "3"}}}]}),
            _ => json!({"kind": "AppBindingList", "metadata": {"resourceVersion": "1"}, "items": [{
                "apiVersion": "appcatalog.appscode.com/v1alpha1", "kind": "AppBinding",
                "metadata": {"name": "vault", "namespace": "security", "uid": "1", "resourceVersion": "1"},
                "spec": {"type": "kubevault.com/vault", "clientConfig":
                    {"service": {"name": "vault", "scheme": "https", "port": 8200}}}}]}),
        };
        Some(http_helpers::complete_response(200, answer.to_string()))
    })
    .await
}

/// Fills a fleet so that no table is empty. Returns the running agent and the number of a pending policy change.
async fn populate(fleet: &BootstrappedFleet) -> (EnrolledAgent, String) {
    let directory = fleet.directory();
    let write =
        |name: &str, content: &str| std::fs::write(directory.join(name), content).expect(name);
    let mut agent = EnrolledAgent::in_directory(fleet, "harbour");
    let token = cluster_token(fleet, &["harbour", "--label", "env=production"]).await;
    let _ = agent.enroll(&token, &[]).await.success();
    let source = directory.join("files");
    std::fs::create_dir(&source).expect("a directory");
    write("files/a-file-with-a-name-that-is-longer-than-any-column-of-a-narrow-terminal", "x");
    // The last source fails, which raises a finding.
    let config = std::fs::read_to_string(directory.join("harbour/agent.toml")).expect("a config");
    let sources = format!(
        "\n[[sources]]\nkind = 'directory'\nname = 'files'\npath = {source:?}\n\
         [[sources]]\nkind = 'command'\nname = 'dump'\ncommand = ['echo', 'rows']\n\
         [[sources]]\nkind = 'command'\nname = 'database'\ncommand = ['false']\n"
    );
    write("harbour/agent.toml", &(config + &sources));
    agent.start().await;
    for menu in [Some("soup\n"), Some("stew\n"), Some("stew\nbread\n"), None, Some("salad\n")] {
        match menu {
            Some(menu) => write("files/menu", menu),
            None => std::fs::remove_file(source.join("menu")).expect("removed"),
        }
        assert_eq!(agent.backup().await.error().0, "PARTIAL");
    }
    let export = directory.join("harbour.srx");
    fleet.json(0, &["backup", "export", "harbour@3", "--out", text(&export)]).await;

    let (kek, restored) = (directory.join("harbour/state/kek.key"), directory.join("restored"));
    let restore = ["restore", "harbour@3", "--source", "files", "--kek", text(&kek), "--to"];
    fleet.json(0, &[&restore[..], &[text(&restored)]].concat()).await;

    let key = directory.join("keys/recovery.key");
    fleet.json(0, &["access", "init", "--recovery-key", text(&key)]).await;
    fleet.json(0, &["access", "grant", "admin", "--cluster", "harbour"]).await;

    let shared = fleet.json(0, &["cluster", "token", "create", "--count", "2"]).await;
    let waiting = EnrolledAgent::in_directory(fleet, "quay");
    let token = shared["token"].as_str().expect("a token");
    assert_ne!(waiting.enroll(token, &["--name", "quay", "--timeout", "1s"]).await.exit, 0);
    write("clusters.yaml", "clusters: [{name: harbour}, {name: pier}, {name: wharf}]\n");
    let (list, tokens) = (directory.join("clusters.yaml"), directory.join("tokens"));
    fleet.json(0, &["cluster", "enroll", "--file", text(&list), "--out", text(&tokens)]).await;

    write("short.yaml", "policies: [{name: short, clusters: {}, rpo: 7d, keep: {daily: 1}}]\n");
    fleet.json(0, &["policy", "apply", text(&directory.join("short.yaml"))]).await;
    let has_finding =
        async || fleet.json(0, &["finding", "list"]).await.to_string().contains("database");
    until_true("the failed source is reported", has_finding).await;
    (agent, fleet.json(0, &["pending", "list"]).await["acts"][0]["act"].to_string())
}

#[tests::second_tier]
async fn terminal_tables_show_the_same_rows_at_every_width() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let cli = Cli::with_user_dir(&fleet.user_dir());
    // Run this first, because a policy takes effect immediately only while there is no cluster.
    let apply = async |width| terminal::output(&cli, &["policy", "apply", "default"], width).await;
    let mut results = vec![("policy apply", terminal::same_rows(apply).await)];
    let (_agent, change_id) = populate(&fleet).await;
    let port = Port::reserve();
    let _api_server = serve_objects(&port, &fleet.directory().join("kubeconfig")).await;

    let delete_and_cancel = async |width| {
        let shown = terminal::output(&cli, &["cluster", "delete", "harbour"], width).await;
        let change_id = shown.split_whitespace().find(|word| word.parse::<u64>().is_ok());
        cli.json(&["pending", "cancel", change_id.expect(&shown)]).await;
        shown
    };
    results.push(("cluster delete", terminal::same_rows(delete_and_cancel).await));
    // Add the hold only now, because a cluster with a hold cannot be deleted.
    fleet.json(0, &["backup", "hold", "harbour@2", "--until", "90d"]).await;
    // The drill is recorded whether or not it passes.
    let task = cli.json(&["drill", "--cluster", "harbour", "--no-wait"]).await["task"].to_string();
    let _ = cli.run(&["task", "show", &task, "--timeout"]).await;
    for &line in COMMANDS {
        let expand = |word: &str| {
            let word = word
                .replace("ACT", &change_id)
                .replace("VAULT", "vault/format/tests/fixtures/vault");
            let word = word.replace("TASK", &task);
            let fixtures = workspace().join("sources");
            word.replace("DIR", text(fleet.directory())).replace("FIXTURES", text(&fixtures))
        };
        let words: Vec<String> = line.split(' ').map(expand).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let run = async |width| terminal::output(&cli, &words, width).await;
        results.push((line, terminal::same_rows(run).await));
    }

    let (mut problems, mut printed) = (TableTestFailures::default(), String::new());
    for (line, result) in results {
        let result = result.map(|piped| printed.push_str(&piped));
        problems.record(result.map_err(|reason| format!("{line} at {reason}")));
    }
    problems.assert_none();
    let lines: Vec<BTreeSet<&str>> =
        printed.lines().map(|l| terminal::cells(l).collect()).collect();
    let mut untested = tables_in_source();
    assert!(untested.len() > 20, "the search for tables is broken: {untested:?}");
    untested
        .retain(|(_, names)| !lines.iter().any(|line| names.iter().all(|n| line.contains(&**n))));
    assert!(untested.is_empty(), "add commands that print these tables to COMMANDS: {untested:#?}");
}
