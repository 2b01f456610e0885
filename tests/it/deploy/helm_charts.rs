//! Tests the output of the Helm charts with Helm 3 and 4, without a cluster.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use client::access::tokens::enroll::{EnrollToken, TokenKind};
use client::server::agent_pod::AgentPodConfig;
use client::server::coordinator_pod::PodConfig;
use serde_json::{Value, json};
use tests::host::binary::workspace;

const COORDINATOR: &str = "strongroom";
const AGENT: &str = "strongroom-agent";

fn chart_path(chart: &str) -> PathBuf {
    workspace().join("deploy/helm").join(chart)
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns a value from the chart's `ci/default-values.yaml`.
fn default_value(chart: &str, key: &str) -> String {
    let text = read(&chart_path(chart).join("ci/default-values.yaml"));
    let values: Value = serde_saphyr::from_str(&text).expect("the values are YAML");
    values[key].as_str().expect("the value is text").to_owned()
}

/// Returns the chart's example values.
fn examples(chart: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(chart_path(chart).join("ci")).expect("ci/ is readable");
    entries.map(|entry| entry.expect("the entry is readable").path()).collect()
}

/// One version of the `helm` program.
struct Helm(PathBuf);

impl Helm {
    /// Returns Helm 3 and 4. Reports the test as skipped for each one that is missing.
    fn all(test: &str) -> Vec<Self> {
        let find = |version| {
            let program = tests::servers::peers::server("helm", version);
            program.inspect_err(|reason| tests::skip::skip(test, reason)).ok().map(Self)
        };
        ["3", "4"].into_iter().filter_map(find).collect()
    }

    /// Runs `helm template`. `values` override the values in `file`.
    fn template(&self, chart: &str, release: [&str; 2], file: &Path, values: &Value) -> Output {
        let overrides = tempfile::NamedTempFile::new().expect("a file can be created");
        std::fs::write(&overrides, values.to_string()).expect("the file is writable");
        let [namespace, name] = release;
        let mut command = Command::new(&self.0);
        command.args(["template", name]).arg(chart_path(chart)).args(["--namespace", namespace]);
        // Like Argo CD, which gets the hooks. `helm_cluster.rs` tests the output without them.
        command.args(["--api-versions", "apps/v1/StatefulSet"]);
        command.arg("--values").arg(file).arg("--values").arg(overrides.path());
        command.output().expect("helm runs")
    }

    /// Renders `ci/EXAMPLE-values.yaml` with additional values.
    fn render(&self, chart: &str, example: &str, values: &Value) -> Vec<Value> {
        let file = chart_path(chart).join(format!("ci/{example}-values.yaml"));
        objects(&self.template(chart, [chart, chart], &file, values))
    }

    /// Asserts that the chart refuses the values with a message that contains `expected`, and
    /// returns the message.
    fn refusal(&self, chart: &str, release: &str, values: &Value, expected: &str) -> String {
        let file = chart_path(chart).join("ci/default-values.yaml");
        let output = self.template(chart, [chart, release], &file, values);
        let message = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && message.contains(expected), "{values}: {message}");
        message
    }
}

fn objects(output: &Output) -> Vec<Value> {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_saphyr::from_multiple(&String::from_utf8_lossy(&output.stdout)).expect("valid YAML")
}

fn find<'a>(objects: &'a [Value], kind: &str, name: &str) -> &'a Value {
    let matches = |object: &&Value| object["kind"] == kind && object["metadata"]["name"] == name;
    objects.iter().find(matches).unwrap_or_else(|| panic!("no {kind} {name} was rendered"))
}

fn config_file<'a>(objects: &'a [Value], chart: &str, file: &str) -> &'a str {
    find(objects, "ConfigMap", chart)["data"][file].as_str().expect("the file exists")
}

fn token(kind: TokenKind) -> String {
    let mut token = EnrollToken::from_text(&default_value(AGENT, "token")).expect("a valid token");
    token.kind = kind;
    token.to_text().to_string()
}

#[tests::second_tier]
fn helm_output_is_identical_across_runs_and_versions() {
    let helms = Helm::all("helm_output_is_identical_across_runs_and_versions");
    for chart in [COORDINATOR, AGENT] {
        for file in examples(chart) {
            let render =
                |helm: &Helm| objects(&helm.template(chart, ["a", "b"], &file, &json!({})));
            let outputs: Vec<_> = helms.iter().chain(helms.last()).map(render).collect();
            assert!(outputs.windows(2).all(|pair| pair[0] == pair[1]), "{}", file.display());
        }
    }
}

#[tests::second_tier]
fn helm_templates_depend_only_on_values() {
    let forbidden = ["lookup ", ".Capabilities", ".IsInstall", ".IsUpgrade", ".Revision"];
    for chart in [COORDINATOR, AGENT] {
        let entries = walkdir::WalkDir::new(chart_path(chart).join("templates"));
        for entry in entries.into_iter().flatten().filter(|entry| entry.file_type().is_file()) {
            // This kind decides only whether the hooks are rendered, and the version only causes an error.
            let text = read(entry.path())
                .replace(".Capabilities.APIVersions.Has \"apps/v1/StatefulSet\"", "")
                .replace(".Capabilities.KubeVersion.Version", "");
            let found = forbidden.iter().find(|word| text.contains(**word));
            assert_eq!(found, None, "{}", entry.path().display());
        }
    }
}

#[tests::second_tier]
fn helm_chart_versions_equal_the_cargo_version() {
    for chart in [COORDINATOR, AGENT] {
        let text = read(&chart_path(chart).join("Chart.yaml"));
        let metadata: Value = serde_saphyr::from_str(&text).expect("Chart.yaml is YAML");
        assert_eq!(metadata["version"], env!("CARGO_PKG_VERSION"), "{chart}");
        assert_eq!(metadata["appVersion"], env!("CARGO_PKG_VERSION"), "{chart}");
    }
    let job = read(&workspace().join("deploy/kubernetes/restore-job.yaml"));
    assert!(job.contains(concat!("image: strongroom:", env!("CARGO_PKG_VERSION"))));
}

#[tests::second_tier]
fn helm_schemas_have_every_documented_setting() {
    let page = read(&workspace().join("docs/configuration.md"));
    for (chart, sections) in [
        (AGENT, "[backups] [upload] [loss_detection] [[sources"),
        (COORDINATOR, "[raft] [limits] [scrub] [certificates] [retention] [findings]"),
        (COORDINATOR, "[sso] [[sso.groups]] [bucket] [snapshots]"),
    ] {
        let schema = read(&chart_path(chart).join("values.schema.json"));
        for section in sections.split(' ') {
            let tables = page.split("\n### ").filter(|text| text.starts_with(section));
            let rows =
                tables.flat_map(|text| text.lines().take_while(|line| !line.starts_with("## ")));
            let keys: Vec<_> =
                rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect();
            assert!(!keys.is_empty(), "docs/configuration.md has no table for {section}");
            for key in keys {
                let is_listed = schema.contains(&format!("\"{key}\": "));
                assert!(is_listed, "add {key} of {section} to the values.schema.json of {chart}");
            }
        }
    }
}

#[tests::second_tier]
fn helm_errors_name_the_wrong_value() {
    let external = |kind: &str, addresses: &[&str]| json!({"external": {"type": kind, "addresses": addresses}});
    let key = default_value(COORDINATOR, "recoveryKey");
    let controller = json!({"name": "a", "workload": "b", "auto_restore": "on_empty"});
    let coordinator = [
        (json!({"recoveryKey": ""}), "recoveryKey is required"),
        (json!({"recoveryKey": "keys/recovery.pub"}), "--set-file recoveryKey="),
        (json!({"recoveryKey": key[..200]}), "recoveryKey is truncated"),
        (json!({"replicas": 2}), "replicas"),
        (json!({"replicaCount": 3}), "replicaCount"),
        (json!({"settings": {"limits": {"upload_max": 1}}}), "upload_max"),
        (json!({"policy": "fleet.yaml"}), "--set-file policy="),
        (json!({"bucket": {"region": "a"}}), "bucket.url is required"),
        (json!({"snapshots": {"keep_last": 3}}), "snapshots.to is required"),
        (external("NodePort", &["a:30401"]), "external.addresses has 1 entries"),
        (external("NodePort", &["a:30401", "b:30401", "c:30402"]), "uses 30401 twice"),
        (external("None", &["a", "b", "c"]), "external.addresses has the invalid entry"),
        (external("LoadBalancer", &["a:443", "b:443", "c:443"]), "Use a:7401"),
        (external("Ingress", &["a:1", "a:2", "a:3"]), "uses a twice"),
        (external("Ingress", &["a:1", "b:1", "192.0.2.1:1"]), "routes by host name"),
        (external("TLSRoute", &["a:1", "b:1", "c:1"]), "external.parentRefs is required"),
    ];
    let agent = [
        (json!({"token": token(TokenKind::Operator)}), "token enrolls a user"),
        (json!({"token": token(TokenKind::Agents)}), "--set cluster=NAME"),
        (json!({"existingSecret": "a"}), "token and existingSecret"),
        (json!({"cluster": "Harbour"}), "cluster"),
        (json!({"restoreRequests": {"enabled": true}}), "volumeGuard.enabled=true"),
        (
            json!({"sources": [{"kind": "kubernetes", "restore_requests": true}]}),
            "restoreRequests.withoutVolumeGuard=true",
        ),
        (json!({"volumeGuard": {"enabled": true}, "sources": [{"kind": "vault"}]}), "no source"),
        (json!({"sources": [{"kind": "kubernetes", "includ": []}]}), "includ"),
        (
            json!({"sources": [{"kind": "kubernetes", "controllers": [controller]}]}),
            "rbac.extraRules",
        ),
    ];
    for helm in Helm::all("helm_errors_name_the_wrong_value") {
        for (chart, cases) in [(COORDINATOR, &coordinator[..]), (AGENT, &agent[..])] {
            for (values, expected) in cases {
                helm.refusal(chart, chart, values, expected);
            }
            helm.refusal(chart, &"a".repeat(45), &json!({}), "set fullnameOverride");
        }
    }
}

#[tests::second_tier]
fn helm_errors_never_print_secrets() {
    let key = default_value(COORDINATOR, "recoveryKey");
    let token = token(TokenKind::Agent);
    let cases = [
        (
            COORDINATOR,
            "recoveryKey",
            format!("{key}srshare1 q8jv59"),
            "q8jv59",
            "a recovery key share",
        ),
        (
            COORDINATOR,
            "recoveryKey",
            "strongroom-recovery-key-v1\nabc123".into(),
            "abc123",
            "private",
        ),
        (AGENT, "token", token[..token.len() - 4].to_owned(), &token[18..60], "token is truncated"),
        (AGENT, "token", "strongroom-join-abc123".into(), "abc123", "token is not an enrollment"),
    ];
    for helm in Helm::all("helm_errors_never_print_secrets") {
        for (chart, key, value, secret, expected) in &cases {
            let message = helm.refusal(chart, chart, &json!({*key: value}), expected);
            assert!(!message.contains(secret), "{message}");
        }
    }
}

#[tests::second_tier]
fn helm_accepts_files_from_windows() {
    let windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let key = default_value(COORDINATOR, "recoveryKey");
    let policy = read(&workspace().join("deploy/fleet.yaml"));
    let values = json!({"recoveryKey": windows(&key), "policy": windows(&policy), "global": {}});
    let token = json!({"token": windows(&format!("{}\n", token(TokenKind::Agent)))});
    for helm in Helm::all("helm_accepts_files_from_windows") {
        let objects = helm.render(COORDINATOR, "default", &values);
        assert_eq!(config_file(&objects, COORDINATOR, "recovery.pub"), key);
        assert_eq!(config_file(&objects, COORDINATOR, "policy.yaml"), policy);
        let expected = helm.render(AGENT, "default", &json!({}));
        assert_eq!(helm.render(AGENT, "default", &token), expected);
    }
}

#[tests::second_tier]
fn helm_coordinator_settings_refer_to_mounted_secrets() {
    for helm in Helm::all("helm_coordinator_settings_refer_to_mounted_secrets") {
        let objects = helm.render(COORDINATOR, "production", &json!({}));
        let text = config_file(&objects, COORDINATOR, "pod.json");
        let config: Value = serde_json::from_str(text).expect("pod.json is JSON");
        assert_eq!(config["external_from_load_balancer"], true);
        assert_eq!(config["settings"]["upgrade"], json!({"level_max": 11}));
        assert_eq!(config["settings"]["limits"]["cluster_bytes_max"], 10_737_418_240_u64);
        let directory = "/etc/strongroom-snapshots-credentials";
        let snapshots = json!({"to": "s3://backups/snapshots", "schedule": "30 2 * * *",
            "credentials": format!("{directory}/snapshots.env")});
        assert_eq!(config["settings"]["snapshots"], snapshots);

        let pod = &find(&objects, "StatefulSet", COORDINATOR)["spec"]["template"]["spec"];
        let has = |list: &Value, item| list.as_array().is_some_and(|list| list.contains(&item));
        let name = "snapshots-credentials";
        let mount = json!({"name": name, "mountPath": directory, "readOnly": true});
        assert!(has(&pod["containers"][0]["volumeMounts"], mount));
        assert!(has(&pod["volumes"], json!({"name": name, "secret": {"secretName": "bucket"}})));
    }
}

#[tests::second_tier]
fn helm_notification_urls_are_only_in_a_secret() {
    for helm in Helm::all("helm_notification_urls_are_only_in_a_secret") {
        let objects = helm.render(COORDINATOR, "production", &json!({}));
        assert!(!json!(objects).to_string().contains("s3cr3t"));
        let data = &find(&objects, "Secret", "strongroom-notify")["data"];
        assert_eq!(data["ops.url"], "aHR0cHM6Ly9ob29rcy5leGFtcGxlLmNvbS9zM2NyM3Q=");
        let config: Value = serde_json::from_str(config_file(&objects, COORDINATOR, "pod.json"))
            .expect("pod.json is JSON");
        let receivers = &config["settings"]["notify"];
        assert_eq!(receivers[0]["url_file"], "/etc/strongroom-notify/ops.url");
        assert_eq!(receivers[1]["secret_file"], "/etc/strongroom-notify-5dfff7fb/signing");
        let pod = &find(&objects, "StatefulSet", COORDINATOR)["spec"]["template"]["spec"];
        let volumes = pod["volumes"].as_array().expect("a list");
        for (name, secret) in [("notify", "strongroom-notify"), ("notify-5dfff7fb", "pager")] {
            assert!(volumes.contains(&json!({"name": name, "secret": {"secretName": secret}})));
        }
        let values = json!({"notify": [{"url": "hooks.example.com/s3cr3t"}]});
        let message = helm.refusal(COORDINATOR, COORDINATOR, &values, "does not start with https");
        assert!(!message.contains("s3cr3t"), "{message}");
    }
}

#[tests::second_tier]
fn helm_config_is_accepted_by_the_pods() {
    let Some(helm) = Helm::all("helm_config_is_accepted_by_the_pods").pop() else { return };
    for chart in [COORDINATOR, AGENT] {
        for example in examples(chart) {
            let objects = objects(&helm.template(chart, [chart, chart], &example, &json!({})));
            let volume = tempfile::tempdir().expect("a directory can be created");
            let files = find(&objects, "ConfigMap", chart)["data"].as_object().expect("a map");
            for name in files.keys() {
                let text = config_file(&objects, chart, name);
                std::fs::write(volume.path().join(name), text).expect("the file is writable");
            }
            let path = volume.path().join("pod.json");
            let loaded = match chart {
                AGENT => AgentPodConfig::load(&path).map(drop),
                _ => PodConfig::load(&path).map(drop),
            };
            loaded.unwrap_or_else(|error| panic!("{}: {error}", example.display()));
        }
    }
}

/// The hook runs before the release's objects are updated, and with Argo CD before they exist.
#[tests::second_tier]
fn helm_upgrade_check_uses_only_its_own_objects() {
    let name = "strongroom-upgrade-check";
    for helm in Helm::all("helm_upgrade_check_uses_only_its_own_objects") {
        // `--reuse-values` from an older chart leaves the value unset.
        let objects =
            helm.render(COORDINATOR, "production", &json!({"upgrade": {"quorumCheck": null}}));
        for kind in ["ServiceAccount", "Role", "RoleBinding", "ConfigMap", "Pod"] {
            let annotations = &find(&objects, kind, name)["metadata"]["annotations"];
            assert_eq!(annotations["helm.sh/hook"], "pre-upgrade,pre-rollback", "{kind}");
        }
        let pod = find(&objects, "Pod", name);
        assert_eq!(pod["metadata"]["labels"]["sidecar.istio.io/inject"], "false");
        assert_eq!(pod["spec"]["serviceAccountName"], name);
        assert_eq!(
            pod["spec"]["volumes"],
            json!([{"name": "config", "configMap": {"name": name}}])
        );
        let files = |name: &str| find(&objects, "ConfigMap", name)["data"].clone();
        assert_eq!(files(name), files(COORDINATOR));

        let existing = json!({"serviceAccount": {"create": false, "name": "own"}});
        let objects = helm.render(COORDINATOR, "default", &existing);
        assert_eq!(find(&objects, "Pod", name)["spec"]["serviceAccountName"], "own");
        assert_eq!(find(&objects, "RoleBinding", name)["subjects"][0]["name"], "own");

        for values in [
            json!({"upgrade": {"quorumCheck": false}}),
            json!({"rbac": {"create": false}}),
            json!({"image": {"tag": "0.2.0"}}),
        ] {
            let objects = helm.render(COORDINATOR, "default", &values);
            assert!(objects.iter().all(|object| object["metadata"]["name"] != name), "{values}");
        }
    }
}

/// A change to any of these fields makes `helm upgrade` fail for every existing installation.
#[tests::second_tier]
fn helm_immutable_fields_never_change() {
    let labels = json!({"commonLabels": {"team": "a"}, "podLabels": {"tier": "b"}});
    let Some(helm) = Helm::all("helm_immutable_fields_never_change").pop() else { return };
    let objects = helm.render(COORDINATOR, "default", &labels);
    let spec = &find(&objects, "StatefulSet", COORDINATOR)["spec"];
    let selector = json!({"matchLabels": {"app.kubernetes.io/name": COORDINATOR,
        "app.kubernetes.io/instance": COORDINATOR, "app.kubernetes.io/component": "coordinator"}});
    assert_eq!(spec["selector"], selector);
    assert_eq!(spec["serviceName"], "strongroom-peers");
    assert_eq!(spec["podManagementPolicy"], "Parallel");
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "volumeMode": "Filesystem",
            "resources": {"requests": {"storage": "10Gi"}}}});
    assert_eq!(spec["volumeClaimTemplates"], json!([claim]));

    let objects = helm.render(AGENT, "default", &labels);
    let selector = json!({"matchLabels": {"app.kubernetes.io/name": AGENT,
        "app.kubernetes.io/instance": AGENT}});
    assert_eq!(find(&objects, "Deployment", AGENT)["spec"]["selector"], selector);
}

#[tests::second_tier]
fn helm_agent_role_has_no_wildcard_get() {
    let expected = json!([
        {"apiGroups": ["*"], "resources": ["*"], "verbs": ["list", "watch"]},
        {"apiGroups": [""], "resources": ["namespaces"], "resourceNames": ["kube-system"],
            "verbs": ["get"]},
    ]);
    let file = chart_path(AGENT).join("ci/default-values.yaml");
    for helm in Helm::all("helm_agent_role_has_no_wildcard_get") {
        // The name includes the namespace, so releases with the same name do not collide.
        let objects = objects(&helm.template(AGENT, ["backups", AGENT], &file, &json!({})));
        assert_eq!(find(&objects, "ClusterRole", "strongroom-agent:backups")["rules"], expected);

        let vault_only = json!({"sources": [{"kind": "vault", "app_binding": "vault/a"}]});
        let objects = helm.render(AGENT, "default", &vault_only);
        assert!(objects.iter().all(|object| object["kind"] != "ClusterRole"));
        let role = find(&objects, "Role", "strongroom-agent:strongroom-agent");
        assert_eq!(role["metadata"]["namespace"], "vault");
    }
}

#[tests::second_tier]
fn helm_volume_guard_has_policies_that_outlive_the_release() {
    let keep = json!({"helm.sh/resource-policy": "keep",
        "kustomize.toolkit.fluxcd.io/prune": "disabled",
        "argocd.argoproj.io/sync-options": "Prune=false,Delete=false"});
    let values = json!({"volumeGuard": {"enabled": true, "excludeStorageClasses": ["local"]}});
    let own = "strongroom-volume-guard.strongroom-agent.strongroom-agent";
    for helm in Helm::all("helm_volume_guard_has_policies_that_outlive_the_release") {
        let objects = helm.render(AGENT, "default", &values);
        for kind in ["ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding"] {
            for name in ["strongroom-volume-guard", own] {
                assert_eq!(find(&objects, kind, name)["metadata"]["annotations"], keep);
            }
        }
        let text = config_file(&objects, AGENT, "pod.json");
        let config: Value = serde_json::from_str(text).expect("pod.json is JSON");
        let expected = json!([{"kind": "kubernetes", "volume_guard": true,
            "volume_guard_exclude_classes": ["local"]}]);
        assert_eq!(config["settings"]["sources"], expected);

        let mut old = Command::new(&helm.0);
        old.args(["template", AGENT]).arg(chart_path(AGENT));
        old.args(["--set", "volumeGuard.enabled=true", "--kube-version", "v1.29.3-eks-1"]);
        let old = old.args(["--api-versions", "apps/v1/StatefulSet"]).output().expect("helm runs");
        assert!(String::from_utf8_lossy(&old.stderr).contains("needs Kubernetes 1.30"), "{old:?}");
    }
}

#[tests::second_tier]
fn helm_vault_values_add_a_source_and_its_mounts() {
    let source = |objects: &[Value]| {
        let text = config_file(objects, AGENT, "pod.json");
        let config: Value = serde_json::from_str(text).expect("pod.json is JSON");
        config["settings"]["sources"][1].clone()
    };
    let has = |list: &Value, item| list.as_array().is_some_and(|list| list.contains(&item));
    let (name, directory) = ("strongroom-vault", "/etc/strongroom-vault");
    for helm in Helm::all("helm_vault_values_add_a_source_and_its_mounts") {
        let objects = helm.render(AGENT, "vault", &json!({}));
        let expected = json!({"kind": "vault", "address": "https://vault-active.vault.svc:8200",
            "auth": {"method": "kubernetes", "role": "strongroom"},
            "ca": format!("{directory}/ca"), "keys_file": format!("{directory}/keys_file")});
        assert_eq!(source(&objects), expected);
        let pod = &find(&objects, "Deployment", AGENT)["spec"]["template"]["spec"];
        let mount = json!({"name": name, "mountPath": directory, "readOnly": true});
        assert!(has(&pod["containers"][0]["volumeMounts"], mount));
        let secret = |name: &str, key: &str, path: &str| json!({"secret": {"name": name, "items": [{"key": key, "path": path}], "optional": true}});
        let secrets =
            [secret("vault-ca", "ca.crt", "ca"), secret("vault-keys", "init.json", "keys_file")];
        assert!(has(&pod["volumes"], json!({"name": name, "projected": {"sources": secrets}})));

        let values = json!({"vault": {"enabled": true, "name": "a", "namespace": "b",
            "tlsDisable": true, "tokenSecret": {"name": "c"}, "source": {"wait_seconds": 9}}});
        let expected = json!({"kind": "vault", "address": "http://a-active.b.svc:8200",
            "token_file": format!("{directory}/token_file"), "wait_seconds": 9});
        assert_eq!(source(&helm.render(AGENT, "default", &values)), expected);

        // `--reuse-values` from an older chart leaves the value unset.
        assert_eq!(source(&helm.render(AGENT, "default", &json!({"vault": null}))), Value::Null);
        let twice = json!({"vault": {"enabled": true}, "sources": [{"kind": "vault"}]});
        helm.refusal(AGENT, AGENT, &twice, "set vault.source.name");
        helm.refusal(AGENT, AGENT, &json!({"vault": {"source": {"adress": "a"}}}), "adress");
    }
}

#[tests::second_tier]
fn helm_plain_agent_manifest_is_current() {
    let directory = workspace().join("deploy/kubernetes");
    for helm in Helm::all("helm_plain_agent_manifest_is_current") {
        let output = Command::new(directory.join("render")).env("HELM", &helm.0).output();
        let output = output.expect("the script runs");
        assert!(
            output.stdout == read(&directory.join("agent.yaml")).as_bytes(),
            "run `deploy/kubernetes/render > deploy/kubernetes/agent.yaml`\n{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

#[tests::second_tier]
fn helm_accepts_the_argo_cd_example_values() {
    let text = read(&workspace().join("deploy/examples/argocd/applicationset.yaml"));
    let example: Value = serde_saphyr::from_str(&text).expect("the example is YAML");
    let mut values = example["spec"]["template"]["spec"]["source"]["helm"]["valuesObject"].clone();
    // Argo CD fills in the cluster name.
    (values["cluster"], values["token"]) = (json!("harbour"), json!(""));
    for helm in Helm::all("helm_accepts_the_argo_cd_example_values") {
        let objects = helm.render(AGENT, "default", &values);
        assert!(find(&objects, "Deployment", AGENT).to_string().contains("\"strongroom-token\""));
    }
}
