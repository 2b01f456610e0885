//! Tests `strongroom open` with kubectl, Helm and k9s, against the API server that was backed up.

use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use proto_types::Code;
use tests::cli::{CliOutput, clear_inherited_env};
use tests::servers::peers;
use tests::{Cli, text};

use crate::kubernetes::shell::{KubeShell, assert_mentions};

const CRD: &str = r#"
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: quays.example.com}
  spec:
    group: example.com
    scope: Namespaced
    names: {kind: Quay, plural: quays, shortNames: [qy]}
    versions:
    - name: v1beta1
      served: true
      storage: false
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
      additionalPrinterColumns:
      - {name: Depth, type: integer, jsonPath: .spec.depth}
      - {name: Ship, type: string, jsonPath: '.spec.berths[?(@.side=="east")].ship'}
      - {name: Tier, type: string, jsonPath: '.metadata.labels.example\.com/tier', priority: 1}
"#;
const OBJECTS: &str = "
- apiVersion: example.com/v1
  kind: Quay
  metadata: {name: north, labels: {example.com/tier: gold}}
  spec: {depth: 12, berths: [{side: west, ship: anna}, {side: east, ship: bertha}]}
- {apiVersion: example.com/v1, kind: Quay, metadata: {name: south}, spec: {depth: 7}}
";
/// Commands whose output is the same for the cluster and its backup.
const READS: &str = r#"
kubectl version -o json | jq .serverVersion.gitVersion
kubectl api-resources --api-group apps --no-headers
kubectl get qy -A -o wide --show-labels
kubectl get quays -n shop --sort-by .spec.depth
kubectl get quays.v1beta1.example.com -n shop -o jsonpath='{.items[*].apiVersion}'
kubectl get secrets -n shop --sort-by .metadata.creationTimestamp -o custom-columns=NAME:.metadata.name,AT:.metadata.creationTimestamp
kubectl diff -f frontend.yaml
{ sed s/nginx:1/nginx:2/ frontend.yaml | kubectl diff -f - || echo "exit $?"; } | grep -E '^[-+] .*image|^exit'
{ sed s/frontend/new/ frontend.yaml | kubectl diff -f - || echo "exit $?"; } | grep -E '^[-+] .*image:|^exit' | tr -d ' -'
kubectl diff -f secret.yaml
kubectl get quays -n shop -l 'example.com/tier notin (gold)' -o name
kubectl get secrets -A --field-selector type=Opaque,metadata.name!=other -o name
kubectl get deploy,quays,secrets -n shop -o json | jq -S '.items[] | del(.status, .metadata) + {name: .metadata.name}'
kubectl describe deploy/frontend -n shop | grep -E 'Image|Selector'
kubectl get clusterrole shop:reader -o name
kubectl get quay absent -n shop 2>&1 || echo $?
helm list -A
helm history cafe -n shop
helm get values cafe -n shop
"#;
/// Defines `k9s_shows VIEW TEXT`, which waits until k9s has drawn the text in a pseudo-terminal.
const K9S: &str = r#"
export K9S_CONFIG_DIR=$HOME/k9s K9S_LOGS_DIR=$HOME/k9s TERM=xterm SHELL=/bin/sh
mkdir -p k9s && echo 'k9s: {skipLatestRevCheck: true}' >k9s/config.yaml
k9s_shows() {
    { timeout 60 sh -c "until grep -aqs $2 $1.screen; do sleep 0.1; done" || true; printf '\003'; } |
        script -qfec "stty cols 160 rows 40; k9s --splashless -n shop -c $1" "$1.screen" >/dev/null
    grep -aq "$2" "$1.screen" || { cat "$1.screen" k9s/k9s.log; exit 1; }
}
"#;

/// Runs its arguments in a pseudo-terminal with the shell `$0`, and prints the context in use there.
const IN_TERMINAL: &str = r#"
# Without these directories, fish parses every manual page in the background.
mkdir -p "$HOME/.local/share/fish/generated_completions" "$HOME/.cache/fish/generated_completions"
printf '%s\n' "$FIRST" 'kubectl config current-context | sed s/^/context=/' exit exit |
    TERM=dumb script -qec "SHELL=$0 $(printf '%q ' "$@")" /dev/null
"#;
const PYTHON_CLIENT: &str = r#"
from kubernetes import client, config, dynamic
config.load_kube_config()
client.CoreApi().get_api_versions()
client.CoreV1Api().list_secret_for_all_namespaces()
assert dynamic.DynamicClient(client.ApiClient()).resources.get(api_version="example.com/v1", kind="Quay").get().items
frontend = client.AppsV1Api().read_namespaced_deployment("frontend", "shop")
assert frontend.status.ready_replicas is None and frontend.metadata.creation_timestamp
print("python:", client.VersionApi().get_code().git_version)
"#;

struct OpenTest {
    shell: KubeShell,
    /// Has kubectl, Helm and k9s.
    path: String,
    temporary: PathBuf,
}

impl OpenTest {
    fn with_environment(&self, mut command: Command) -> Command {
        let home = self.shell.agent.directory();
        clear_inherited_env(&mut command);
        command.current_dir(home).env("HOME", home).env("PATH", &self.path);
        command.env("TMPDIR", &self.temporary).env("SHELL", "/bin/sh");
        command.env("PYTHON", peers::program("python-client").unwrap());
        command.env("KUBECONFIG", self.shell.server.kubeconfig("admin"));
        command
    }

    /// Builds `open` with space-separated flags. An empty script leaves out the command.
    fn command(&self, cli: &Cli, flags: &str, script: &str) -> Command {
        let open = cli.table_command(&["open", "--kek", text(&self.shell.agent.kek())]);
        // The test runner may ignore signals, which its children would inherit.
        let mut command = Command::new("env");
        command.arg("--default-signal").arg(open.get_program()).args(open.get_args());
        command.args(flags.split(' '));
        if !script.is_empty() {
            command.args(["--", "bash", "-euo", "pipefail", "-c", script]);
        }
        self.with_environment(command)
    }

    async fn open(&self, flags: &str, script: &str) -> CliOutput {
        Cli::finish(self.command(&self.shell.agent.cli, flags, script)).await
    }

    async fn reveal_count(&self) -> usize {
        let agent = &self.shell.agent;
        let events = agent.cli.json(&["audit", "list", &agent.cluster, "--limit", "0"]).await;
        events.as_array().unwrap().iter().filter(|it| it["act"] == "reveal-secret").count()
    }

    fn assert_clean(&self) {
        let left: Vec<_> = std::fs::read_dir(&self.temporary).unwrap().collect();
        assert!(left.is_empty(), "{left:?}");
    }
}

#[tests::second_tier]
async fn kubernetes_open_answers_like_the_api_server() {
    let name = "kubernetes_open_answers_like_the_api_server";
    let k9s = peers::server("k9s", "0.50.18").inspect_err(|it| tests::skip::skip(name, it));
    let Ok(k9s) = k9s else { return };
    let Some(shell) = KubeShell::start(name, &[]).await else { return };
    let programs = [k9s, peers::server("helm", "4").unwrap(), peers::program("kubectl").unwrap()];
    let directories = programs.each_ref().map(|it| text(it.parent().unwrap())).join(":");
    let path = format!("{directories}:{}", std::env::var("PATH").unwrap());
    let temporary = shell.agent.directory().join("temporary");
    std::fs::create_dir(&temporary).unwrap();
    let test = OpenTest { shell, path, temporary };
    let (shell, agent) = (&test.shell, &test.shell.agent);

    shell.create(CRD).await;
    shell.run("until kubectl get quays; do sleep 0.1; done").await;
    shell.create(OBJECTS).await;
    shell.write("chart/Chart.yaml", "{apiVersion: v2, name: cafe, version: 1.0.0}");
    shell.write(
        "secret.yaml",
        "{apiVersion: v1, kind: Secret, metadata: {name: db, namespace: shop}, stringData: {password: hunter2}}",
    );
    let create = "kubectl apply --validate=false -f secret.yaml
        kubectl create clusterrole shop:reader --verb get --resource pods
        kubectl create deploy frontend --image nginx:1 --dry-run=client -o json |
            jq '.metadata.namespace = \"shop\" | del(.status, .. .creationTimestamp?)' >frontend.yaml
        kubectl apply -f frontend.yaml
        helm4 install cafe chart -n shop --set color=red";
    shell.run(create).await;
    let backup = format!("{}@{}", agent.cluster, agent.backup().await);
    let mut live = Command::new("bash");
    live.args(["-euo", "pipefail", "-c", READS]);
    let live = Cli::finish(test.with_environment(live)).await.success().stdout;
    assert_mentions(&live, &["bertha", "gold", "nginx:1", "color: red", "NotFound"]);
    shell
        .run("kubectl delete deploy/frontend; kubectl delete ns/shop --wait=false; rm -r .kube")
        .await;
    agent.backup().await;

    let opened = test.open(&format!("{backup} --include-secrets"), READS).await.success();
    assert_eq!(opened.stdout, live);
    assert_eq!(opened.stderr.matches("lack status").count(), 1, "{}", opened.stderr);
    assert_eq!(test.reveal_count().await, 1);

    let script = format!(
        r#"{K9S}
        k9s_shows deployments frontend
        k9s_shows quays bertha
        stat -c 'mode %a' "$KUBECONFIG"
        kubectl get secret/db -o yaml | tee hidden.yaml
        kubectl get pods 2>&1
        "$PYTHON" -c '{PYTHON_CLIENT}'
        kubectl describe secret/db
        kubectl auth can-i list secrets
        # kubectl prints a refused patch, so this file must not have the backup's value.
        sed s/hunter2/changed/ secret.yaml >changed.yaml
        for refused in 'helm list' 'kubectl auth can-i delete secrets' 'kubectl --token wrong get ns' \
            'kubectl auth can-i get secrets --as nobody' 'kubectl get deploy --as nobody' \
            'kubectl get clusterrole cluster-admin' 'kubectl diff -f changed.yaml' \
            'kubectl apply -f changed.yaml' 'kubectl delete deploy/frontend' 'kubectl logs deploy/frontend'; do
            if $refused 2>&1; then exit 1; fi
        done
        rm -f "$TMPDIR"/osrcp-*
        if grep -rl frontend "$TMPDIR"; then exit 1; fi
        kill -INT $PPID
        kubectl get deploy
        exit 42"#
    );
    let flags = format!("{} -n shop --at before-deletion", agent.cluster);
    let hidden = test.open(&flags, &script).await;
    assert_eq!(hidden.exit, 42, "{}{}", hidden.stdout, hidden.stderr);
    let parts = ["mode 600", "password: KGhpZGRlbik=", "--include-secrets", "logged in", "nginx:1"];
    assert_mentions(&hidden.stdout, &parts);
    assert_mentions(&hidden.stdout, &["no running Pods", "python: v1.3", "cannot compare secret"]);
    assert_mentions(&hidden.stdout, &["omit the Pod objects", "omit the ClusterRole objects"]);
    assert_eq!(hidden.stdout.matches("what another user").count(), 2, "{}", hidden.stdout);
    assert_eq!(
        hidden.stdout.matches("is a backup, and is read-only").count(),
        2,
        "{}",
        hidden.stdout
    );
    let printed = format!("{}{}", hidden.stdout, hidden.stderr);
    assert!(!printed.contains("hunter2") && !printed.contains("aHVudGVyMg"), "{printed}");
    assert!(!printed.contains("has no namespace"), "{printed}");
    assert!(!agent.directory().join(".kube").exists());
    test.assert_clean();

    // The placeholders never reach a cluster, even without the annotations.
    let apply = r#"kubectl create --dry-run=client -f hidden.yaml -n shop -o json >hidden.json
        for filter in . 'del(.metadata.annotations)'; do
            jq "$filter | del(.metadata.uid, .metadata.resourceVersion) | .metadata.namespace = \"default\"" hidden.json |
                { if kubectl apply -n default -f - 2>&1; then exit 1; fi; } | grep 'is invalid'
        done"#;
    shell.run(apply).await;

    // Startup files that select the live cluster, at once and before each prompt.
    let live = text(&shell.server.kubeconfig("admin")).to_owned();
    let hook = format!("export KUBECONFIG={live}; PS1=own:; live() {{ KUBECONFIG={live}; }}");
    shell.write(".zshrc", &format!("{hook}; precmd_functions=(live)"));
    shell.write(".config/fish/config.fish", &format!("set -gx KUBECONFIG {live}"));
    for (program, bashrc) in [
        ("bash", "PROMPT_COMMAND=live"),
        // The user first types the command in the comment.
        ("bash", "PROMPT_COMMAND=live # bash"),
        ("bash", "PROMPT_COMMAND=live # exec bash"),
        ("bash", "PROMPT_COMMAND=live # . ~/.bashrc"),
        ("zsh", ""),
        ("fish", ""),
        ("fish", "# fish -c 'kubectl config current-context' | grep @; or exit"),
        ("bash", "exec zsh"),
        ("bash", "exec fish"),
        ("unknown", ""),
    ] {
        shell.write(".bashrc", &format!("{hook}; {bashrc}"));
        let mut session = Command::new("bash");
        session.args(["-c", IN_TERMINAL, program]);
        session.env("FIRST", bashrc.split_once("# ").map_or("true", |it| it.1));
        let open = test.command(&agent.cli, &backup, "");
        session.arg(open.get_program()).args(open.get_args());
        let mut session = test.with_environment(session);
        // Otherwise fish leaves a directory in TMPDIR.
        session.env("XDG_RUNTIME_DIR", agent.directory());
        let screen = Cli::finish(session).await.success().stdout;
        let expected = [format!("({backup}) "), format!("context={backup}")];
        assert_mentions(&screen, &expected.each_ref().map(String::as_str));
    }
    let restore = agent.cli.table_command(&[
        "restore",
        &backup,
        "--to-kubernetes",
        "--into-cluster",
        &backup,
    ]);
    let mut inside = test.command(&agent.cli, &backup, "");
    inside
        .arg("--")
        .arg(restore.get_program())
        .args(restore.get_args())
        .arg("--kek")
        .arg(agent.kek());
    assert_mentions(Cli::finish(inside).await.stderr, &["points to a backup"]);
    shell.write(".bash_profile", &hook);
    let mut login = test.command(&agent.cli, &backup, "");
    login.args(["--", "bash", "-lc", "echo $KUBECONFIG"]);
    assert_mentions(Cli::finish(login).await.success().stdout, &[text(&test.temporary)]);
    test.assert_clean();

    // Without a command, the shell reads the script from standard input.
    let export = agent.directory().join("export");
    agent.cli.json(&["backup", "export", "--backup", &backup, "--out", text(&export)]).await;
    shell.write("script", "kubectl get secret/db -n shop -o jsonpath={.data.password}");
    let mut from_file = test.command(&Cli::without_user(), "--from export --include-secrets", "");
    from_file.stdin(std::fs::File::open(agent.directory().join("script")).unwrap());
    let output = tokio::process::Command::from(from_file).output().await.unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "aHVudGVyMg==", "{output:?}");
    assert_eq!(test.reveal_count().await, 1);

    for (script, signal) in [
        ("kill -TERM $PPID; exec sleep 600", 15),
        ("kill -HUP $PPID; exec sleep 600", 1),
        ("kill -KILL $$", 9),
    ] {
        let mut command = test.command(&agent.cli, &format!("{} --at now", agent.cluster), script);
        command.stdin(Stdio::null());
        // The output ends only after the child has exited too.
        let output = tokio::process::Command::from(command).output().await.unwrap();
        assert_eq!(output.status.signal(), Some(signal), "{script}: {output:?}");
        test.assert_clean();
    }

    let absent = test.open(&format!("{backup} -n absent"), "true").await.success();
    assert_mentions(&absent.stderr, &["has no namespace absent"]);

    let kek = agent.kek();
    let wrong = agent.cli.run(&["open", &backup, "--source", "absent", "--kek", text(&kek)]).await;
    wrong.assert_refused("a wrong source", Code::NothingMatches, &["one of: kubernetes"]);
}
