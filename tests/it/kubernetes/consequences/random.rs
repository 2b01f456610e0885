//! Runs restores, prunes and undos in a namespace that changes at random, and compares dumps of the
//! cluster with their plans. `STRONGROOM_RESTORE_SEEDS=0..100` selects the seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, Stdio};
use std::time::Duration;

use fastrand::Rng;
use serde_json::{Value, json};
use tests::Cli;

use super::dump::{ClusterDump, elements, fields, settled, text};
use super::{claim, definition, start, stateful_set, undo_command};
use crate::kubernetes::restore::arguments_by;
use crate::kubernetes::shell::KubeShell;

const CHART: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ .Release.Name }}}
data: {color: {{ .Values.color }}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ .Release.Name }}-{{ .Values.color }}}
";

/// The changes that a plan shows.
#[derive(Debug, Default)]
struct ShownPlan {
    deleted: BTreeSet<String>,
    written: BTreeSet<String>,
    kept: BTreeSet<String>,
    conflicts: Vec<Value>,
    /// The reasons and warnings, which name generated objects and pruned fields.
    text: String,
}

impl ShownPlan {
    /// Reads the report of a restore's or an undo's dry run.
    fn of(report: &Value) -> Self {
        let target = report.pointer("/targets/0").unwrap_or(report);
        let mut plan = Self { text: target["warnings"].to_string(), ..Self::default() };
        for item in elements(&target["plan"]).iter().chain(elements(&target["extras"])) {
            let path = text(&item["path"]).to_owned();
            plan.text += text(&item["reason"]);
            match text(&item["action"]) {
                _ if item["delete"] == true => drop(plan.deleted.insert(path)),
                "delete" => drop(plan.deleted.insert(path)),
                "create" | "overwrite" | "revert" => drop(plan.written.insert(path)),
                "keep" => drop(plan.kept.insert(path)),
                "conflict" => plan.conflicts.push(item.clone()),
                _ => {}
            }
        }
        plan
    }

    /// Asserts that the plan showed every object and field that disappeared.
    fn assert_covers(&self, before: &ClusterDump, after: &ClusterDump) {
        for (path, old) in before.iter().filter(|(path, _)| !self.deleted.contains(*path)) {
            let new = after.get(path);
            let is_replaced = new.is_none_or(|it| it["metadata"]["uid"] != old["metadata"]["uid"]);
            if is_generated(path) {
                let (metadata, owner) =
                    (&old["metadata"], &old["metadata"]["ownerReferences"][0]["name"]);
                let set =
                    format!("apps/StatefulSet/{}/{}", text(&metadata["namespace"]), text(owner));
                let namespace = format!("core/Namespace/{}", text(&metadata["namespace"]));
                let is_shown = self.written.contains(&set)
                    || [set, namespace].iter().any(|it| self.deleted.contains(it));
                assert!(!is_replaced || is_shown, "{path} disappeared: {self:#?}");
            } else if is_replaced {
                let is_recreated =
                    new.is_some() && self.written.contains(path) && !path.contains("Claim/");
                assert!(is_recreated, "{path} disappeared: {self:#?}");
            } else if !self.written.contains(path) && !self.text.contains(&format!("{path} loses"))
            {
                let (mut lost, remaining) = (fields(old), new.map(fields).unwrap_or_default());
                lost.retain(|pointer, value| remaining.get(pointer) != Some(value));
                assert!(lost.is_empty(), "{path} lost {lost:?}: {self:#?}");
            }
        }
    }

    /// Asserts that an undo with this plan restored the `earlier` state.
    fn assert_reverts(&self, earlier: &ClusterDump, now: &ClusterDump) {
        for path in earlier
            .keys()
            .chain(now.keys())
            .filter(|it| !is_generated(it) && !self.kept.contains(*it))
        {
            // A StatefulSet that was scaled up leaves its new PVCs behind.
            if earlier.contains_key(path) || !path.contains("/data-db") {
                let [earlier, now] = [earlier, now].map(|dump| dump.get(path).map(fields));
                assert_eq!(now, earlier, "{path} is not as before: {self:#?}");
            }
        }
    }
}

fn is_generated(path: &str) -> bool {
    path.starts_with("core/Pod/")
        || path.starts_with("apps/ControllerRevision/")
        || path.ends_with("/default")
}

/// The history of one seed.
struct History<'a> {
    shell: &'a KubeShell,
    random: Rng,
    namespace: String,
    /// How often each kind of step occurred.
    counts: &'a mut BTreeMap<&'static str, usize>,
}

impl History<'_> {
    fn choose<'t>(&mut self, options: &[&'t str]) -> &'t str {
        options[self.random.usize(..options.len())]
    }

    fn count(&mut self, step: &'static str, times: usize) {
        *self.counts.entry(step).or_default() += times;
    }

    /// Returns a shell command that changes the namespace. It may fail, if it needs another object.
    fn change(&mut self) -> String {
        let (namespace, n) = (self.namespace.clone(), self.random.u8(..3));
        let color = self.choose(&["red", "green", "blue"]);
        let group = format!("{namespace}.example.com");
        let existing = format!(
            "{}{}",
            self.choose(&["cm/c", "secret/s", "sts/db", "WIDGET/w"]),
            self.random.u8(..3)
        );
        let existing = existing.replace("WIDGET", &format!("widgets.{group}"));
        let mut object = match self.random.u8(..20) {
            0..3 => {
                json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("c{n}")}, "data": {color: "x"}})
            }
            3..5 => {
                json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": format!("s{n}")}, "stringData": {"key": color}})
            }
            5..8 => {
                json!({"apiVersion": format!("{group}/v1"), "kind": "Widget", "metadata": {"name": format!("w{n}")}, "spec": {"color": color, "size": n}})
            }
            8 => claim(&format!("p{n}")),
            9..13 => {
                let policy = [
                    self.choose(&["Delete", "Delete", "Retain"]),
                    self.choose(&["Delete", "Retain"]),
                ];
                return format!(
                    "put '{}'",
                    stateful_set(&format!("db{}", n % 2), self.random.u8(1..4), policy)
                );
            }
            13 => return format!("put '{}'", definition(&group, self.random.bool())),
            14 | 15 => {
                return format!(
                    "helm4 -n {namespace} upgrade --install r{} chart --set color={color}",
                    n % 2
                );
            }
            16 => return format!("helm4 -n {namespace} uninstall r{}", n % 2),
            17 => return format!("k annotate {existing} helm.sh/resource-policy=keep"),
            _ => return format!("k delete {existing}"),
        };
        if self.random.u8(..3) > 0 || existing.ends_with(text(&object["metadata"]["name"])) {
            return format!("put '{object}'");
        }
        object["metadata"]["ownerReferences"] = json!(["OWNER"]);
        let reference = "{apiVersion, kind, name: .metadata.name, uid: .metadata.uid}";
        // Only objects without an owner become owners, so that no cycle arises by name.
        let owner = format!(
            "owner=$(k get {existing} -o json | jq -ce 'select(.metadata.ownerReferences == null) | {reference}')"
        );
        format!("{owner} && put '{}'", object.to_string().replace("\"OWNER\"", "'$owner'"))
    }

    async fn churn(&mut self, changes: usize) -> ClusterDump {
        let mut script = format!(
            "k() {{ kubectl -n {} \"$@\"; }}; put() {{ k apply --validate=false -f - <<< \"$1\"; }}\n",
            self.namespace
        );
        script.extend((0..changes).map(|_| self.change() + " || true\n"));
        println!("{script}");
        self.shell.run(&script).await;
        settled(&self.shell.server).await
    }

    /// Runs a command with its own undo journal, unless its plan has conflicts. It may kill the
    /// command once the journal has the state `first_state`. Returns the plan, and whether it ran.
    async fn run(
        &mut self,
        command: impl Fn() -> Command,
        first_state: &str,
    ) -> (ShownPlan, RunEnd) {
        let state = self.shell.agent.directory().join(&self.namespace);
        let command = |flags: &[&str]| {
            let mut command = command();
            command.args(flags).env("XDG_STATE_HOME", &state);
            command
        };
        println!("{:?}", Vec::from_iter(command(&[]).get_args()));
        let plan = ShownPlan::of(&Cli::finish(command(&["--dry-run"])).await.success().json());
        self.count(
            "data loss conflicts",
            plan.conflicts.iter().filter(|it| it["data_loss"] == true).count(),
        );
        let has_changes = !plan.written.is_empty() || !plan.deleted.is_empty();
        if !plan.conflicts.is_empty() || !has_changes {
            let done = Cli::finish(command(&[])).await;
            assert!(!has_changes || done.exit == 8, "{}", done.stderr);
            return (plan, RunEnd::Unchanged);
        }
        self.count("deletions", plan.deleted.len());
        if self.random.u8(..4) > 0 {
            let mut done = Cli::finish(command(&[])).await;
            // A StatefulSet can adopt the PVC of a replica that it removes, and would then take it along.
            // The restore reports that, and advises running it again.
            if done.stderr.contains("/data-db") && done.stderr.contains(CHANGED_OWNERS) {
                settled(&self.shell.server).await;
                let mut repeated = command(&[]);
                repeated.env("XDG_STATE_HOME", state.join("repeated"));
                done = Cli::finish(repeated).await;
                self.count("repetitions", 1);
            }
            // A CRD that is not part of the plan may lack the field, which is then reported.
            let lacks_field = done.stderr.contains("differs in spec.size");
            assert!(done.exit == 0 || lacks_field, "{}", done.stderr);
            return (plan, RunEnd::Finished);
        }
        let mut child = command(&[]).stdout(Stdio::null()).spawn().unwrap();
        let has_started = || {
            let journals =
                std::fs::read_dir(state.join("strongroom/undo")).into_iter().flatten().flatten();
            let mut headers =
                journals.flat_map(|it| std::fs::read_to_string(it.path().join("restore-v1.json")));
            headers.any(|header| header.contains(first_state))
        };
        while !has_started() && child.try_wait().unwrap().is_none() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        // The invariants hold wherever the command stops.
        tokio::time::sleep(Duration::from_millis(self.random.u64(..120))).await;
        child.kill().unwrap();
        child.wait().unwrap();
        println!("killed");
        self.count("interruptions", 1);
        (plan, RunEnd::Killed)
    }

    /// Restores one of the backups, and often undoes that.
    async fn restore_and_undo(&mut self, backups: &[u64]) {
        let (shell, earlier) = (self.shell, self.churn(7).await);
        let _ = std::fs::remove_dir_all(shell.agent.directory().join(&self.namespace));
        let namespace = format!("-n {}", self.namespace);
        let flags = format!(
            "--backup {} --on-conflict {} {} {}",
            backups[self.random.usize(..backups.len())],
            self.choose(&["overwrite", "overwrite", "recreate", "skip"]),
            self.choose(&[
                "",
                &format!("{namespace} --prune --yes"),
                &format!("--prune --yes {namespace}"),
                &namespace
            ]),
            self.choose(&["", "--allow-data-loss", "--allow-data-loss"]),
        );
        let args = arguments_by(
            &shell.agent,
            &shell.server.kubeconfig("admin"),
            &Vec::from_iter(flags.split_whitespace()),
        );
        let (plan, end) = self.run(|| shell.agent.cli.command(&args), "unfinished").await;
        let mut now = settled(&shell.server).await;
        match end {
            RunEnd::Unchanged => return ShownPlan::default().assert_covers(&earlier, &now),
            _ => plan.assert_covers(&earlier, &now),
        }
        self.count("restores", 1);
        let is_disturbed = self.random.u8(..3) == 0;
        if is_disturbed {
            now = self.churn(3).await;
        }
        let mut flags = self.choose(&["", "--on-conflict skip", "--allow-data-loss"]);
        let mut lost_claims = BTreeSet::new();
        // An undo is repeated until nothing is left.
        loop {
            let (mut plan, undo_end) =
                self.run(|| undo_command(shell, flags), "partly-undone").await;
            let before = std::mem::replace(&mut now, settled(&shell.server).await);
            match undo_end {
                RunEnd::Unchanged => ShownPlan::default().assert_covers(&before, &now),
                _ => plan.assert_covers(&before, &now),
            }
            if !is_disturbed && end == RunEnd::Finished {
                assert!(plan.conflicts.iter().all(|it| it["data_loss"] == true), "{plan:#?}");
            }
            // Scaling down again also deletes a retained PVC that the restore put back into use.
            lost_claims.extend(plan.deleted.iter().filter(|it| it.contains("/data-db")).cloned());
            plan.kept.extend(lost_claims.iter().cloned());
            let journal = shell.agent.directory().join(&self.namespace);
            let mut list = shell.agent.cli.command(&["undo", "--list"]);
            list.env("XDG_STATE_HOME", journal);
            let is_undone = Cli::finish(list).await.success().json()[0]["state"] == "undone";
            if is_undone || flags == FORCED && undo_end != RunEnd::Killed {
                self.count("undos", 1);
                if !is_disturbed {
                    plan.assert_reverts(&earlier, &now);
                }
                return;
            }
            flags = FORCED;
        }
    }
}

const CHANGED_OWNERS: &str = "(it differs in metadata.ownerReferences)";
const FORCED: &str = "--on-conflict overwrite --allow-data-loss";

#[derive(PartialEq)]
enum RunEnd {
    Unchanged,
    Finished,
    Killed,
}

#[tests::second_tier]
async fn kubernetes_random_restores_destroy_only_what_their_plans_show() {
    let test = "kubernetes_random_restores_destroy_only_what_their_plans_show";
    let seeds = std::env::var("STRONGROOM_RESTORE_SEEDS").unwrap_or_else(|_| "0..1".to_owned());
    let (first, end) = seeds.split_once("..").expect("the seeds are a range");
    let (seeds, mut counts) =
        (first.parse().unwrap()..end.parse::<u64>().unwrap(), BTreeMap::new());
    // Each cluster serves a few seeds, which keeps its dumps small.
    for batch in Vec::from_iter(seeds.clone()).chunks(4) {
        let groups = Vec::from_iter(batch.iter().map(|seed| format!("seed{seed}.example.com")));
        let Some(shell) = start(test, &groups).await else { return };
        shell.write("chart/Chart.yaml", "{apiVersion: v2, name: cafe, version: 1.0.0}");
        shell.write("chart/templates/all.yaml", CHART);
        for &seed in batch {
            println!("seed {seed}");
            let (random, namespace) = (Rng::with_seed(seed), format!("seed{seed}"));
            shell.run(&format!("kubectl create namespace {namespace}")).await;
            let mut history = History { shell: &shell, random, namespace, counts: &mut counts };
            let mut backups = Vec::new();
            for changes in [12, 5] {
                history.churn(changes).await;
                backups.push(shell.agent.backup().await);
            }
            for _ in 0..3 {
                history.restore_and_undo(&backups).await;
            }
        }
    }
    assert!(counts["undos"] > 0 && counts["deletions"] > 0, "{counts:?}");
    let counts = Vec::from_iter(counts.iter().map(|(step, number)| format!("{number} {step}")));
    println!("{} seeds passed: {}", seeds.count(), counts.join(", "));
}
