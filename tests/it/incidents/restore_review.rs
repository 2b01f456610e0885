//! A user rolls back a namespace while others keep changing it. The previews must predict the result,
//! and the restore must not go beyond the reviewed plan.

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::Cli;
use tests::ui::UiSession;
use tests::{Agent, KubeServer, text};

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::{arguments_by, restore};

const SHOP: &str = "/api/v1/namespaces/shop";
const WEB: &str = "core/ConfigMap/shop/web";
const DB: &str = "core/Secret/shop/db";
const INTRUDER: &str = "core/ConfigMap/shop/intruder";

struct Incident {
    server: KubeServer,
    agent: Agent,
    ui: UiSession,
    backup: String,
}

impl Incident {
    /// Applies fields to an object in `shop`, as the field manager `manager`.
    async fn apply(&self, manager: &str, kind: &str, name: &str, fields: Value) {
        apply(&self.server, manager, kind, name, fields).await;
    }

    async fn web(&self) -> Value {
        self.server.get(&format!("{SHOP}/configmaps/web")).await["data"].take()
    }

    fn flags<'a>(&'a self, more: &[&'a str]) -> Vec<&'a str> {
        [&["--backup", self.backup.as_str(), "-n", "shop"][..], more].concat()
    }

    async fn preview(&self, form: &str) -> (String, String) {
        self.ui.preview(&format!("cluster={}&at={}&{form}", self.agent.cluster, self.backup)).await
    }

    async fn confirm(&self, (job, page): &(String, String)) -> String {
        let name = page.split_once("name: <code>").expect(page).1.split('<').next().unwrap();
        assert_eq!(self.ui.post(job, &format!("confirm={name}")).await.0, 200);
        self.ui.finished(job).await
    }
}

async fn apply(server: &KubeServer, manager: &str, kind: &str, name: &str, mut fields: Value) {
    fields["apiVersion"] = "v1".into();
    fields["kind"] = kind.into();
    fields["metadata"] = json!({"name": name});
    let path = format!("{SHOP}/{}s/{name}?fieldManager={manager}&force=true", kind.to_lowercase());
    server.request("PATCH", &path, Some(&fields)).await.unwrap();
}

fn paths(items: &Value) -> Vec<&str> {
    items.as_array().into_iter().flatten().filter_map(|item| item["path"].as_str()).collect()
}

fn step<'a>(report: &'a Value, path: &str) -> &'a Value {
    let steps = report["plan"].as_array().expect("a plan");
    steps.iter().find(|step| step["path"] == path).unwrap_or_else(|| panic!("{path}: {report}"))
}

fn last_json_line(output: &str) -> Value {
    let value = output.lines().rev().find_map(|line| serde_json::from_str(line).ok());
    value.unwrap_or_else(|| panic!("no JSON: {output}"))
}

#[tests::second_tier]
async fn a_restore_does_only_what_its_preview_showed() {
    let test = "a_restore_does_only_what_its_preview_showed";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    apply(&server, "deployer", "ConfigMap", "web", json!({"data": {"level": "info"}})).await;
    apply(&server, "deployer", "Secret", "db", json!({"stringData": {"host": "db.shop:5432"}}))
        .await;
    let backup = format!("{}@{}", agent.cluster, agent.backup().await);
    let (kek, kubeconfig) = (agent.kek(), server.kubeconfig("admin"));
    let flags = ["--kek", text(&kek), "--kubeconfig", text(&kubeconfig)];
    let ui = UiSession::start(&agent.cli, agent.directory(), &flags).await;
    let incident = Incident { server, agent, ui, backup };

    let frozen = json!({"immutable": true, "stringData": {"host": "elsewhere"}});
    incident.apply("deployer", "Secret", "db", frozen).await;
    incident.apply("deployer", "ConfigMap", "web", json!({"data": {"level": "debug"}})).await;
    incident.apply("intruder", "ConfigMap", "intruder", json!({})).await;

    every_preview_shows_the_validated_plan(&incident).await;
    a_later_edit_stops_the_restore(&incident).await;
    a_later_edit_of_a_file_stops_the_restore(&incident).await;
    a_failed_restore_lists_its_writes(&incident).await;
}

async fn every_preview_shows_the_validated_plan(incident: &Incident) {
    let Incident { agent, server, .. } = incident;
    let preview = async |policy: &str, mode: &str| {
        let flags = incident.flags(&["--on-conflict", policy, mode]);
        restore(agent, server, &flags).await.success().json()
    };
    let (dry_run, diff) =
        (preview("overwrite", "--dry-run").await, preview("overwrite", "--diff").await);
    for field in ["plan", "extras", "warnings", "would_fail"] {
        assert_eq!(dry_run[field], diff[field], "{field}");
    }
    assert_eq!(diff["would_fail"], true, "{diff}");
    assert!(
        step(&diff, DB)["failure"].as_str().is_some_and(|it| it.contains("immutable")),
        "{diff}"
    );
    assert_eq!(step(&diff, WEB)["failure"], Value::Null, "{diff}");
    assert_eq!(paths(&diff["extras"]), [INTRUDER], "{diff}");
    let recreating = preview("recreate", "--diff").await;
    assert_eq!(step(&recreating, DB)["recreate"], true, "{recreating}");
    assert_eq!(recreating["would_fail"], false, "{recreating}");

    let flags = incident.flags(&["--on-conflict", "overwrite", "--diff"]);
    let arguments = arguments_by(agent, &server.kubeconfig("admin"), &flags);
    let printed = Cli::finish(agent.cli.table_command(&arguments)).await.success().stdout;
    for part in ["FAILED", "immutable", "the restore would fail", INTRUDER, "--prune"] {
        assert!(printed.contains(part), "{part}: {printed}");
    }

    let shop = "target=to-kubernetes&namespace=shop";
    for (form, parts) in [
        ("on-conflict=overwrite", &["immutable", "although 1 item will fail", INTRUDER][..]),
        ("on-conflict=recreate", &["deleted and created again"]),
        ("map-namespace=shop%3Dcopy", &["data.host", "Not validated"]),
    ] {
        let (_, page) = incident.preview(&format!("{shop}&{form}")).await;
        assert!(parts.iter().all(|part| page.contains(part)), "{form}: {parts:?}: {page}");
    }
}

async fn a_later_edit_stops_the_restore(incident: &Incident) {
    let form = format!("target=to-kubernetes&include={WEB}&on-conflict=overwrite");
    let preview = incident.preview(&form).await;
    incident.apply("colleague", "ConfigMap", "web", json!({"data": {"hotfix": "yes"}})).await;
    let page = incident.confirm(&preview).await;
    assert!(page.contains(&format!("changed since the preview: {WEB}")), "{page}");
    assert!(page.contains("Nothing was changed"), "{page}");
    assert_eq!(incident.web().await, json!({"level": "debug", "hotfix": "yes"}));

    // Another field manager changes the resource version, but not the content.
    let preview = incident.preview(&form).await;
    incident.apply("controller", "ConfigMap", "web", json!({"data": {"hotfix": "yes"}})).await;
    let page = incident.confirm(&preview).await;
    assert!(page.contains("Restore complete"), "{page}");
    assert_eq!(incident.web().await, json!({"level": "info"}));
}

async fn a_later_edit_of_a_file_stops_the_restore(incident: &Incident) {
    let form = format!("target=to&to=files&include={WEB}&on-conflict=overwrite");
    let page = incident.confirm(&incident.preview(&form).await).await;
    assert!(page.contains("Restore complete"), "{page}");
    let file = incident.agent.directory().join("files").join(WEB);
    std::fs::write(&file, "reviewed").unwrap();
    let preview = incident.preview(&form).await;
    std::fs::write(&file, "modified").unwrap();
    let page = incident.confirm(&preview).await;
    assert!(page.contains("changed since the preview"), "{page}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "modified");
}

async fn a_failed_restore_lists_its_writes(incident: &Incident) {
    let overwrite = async || {
        let flags = incident.flags(&["--on-conflict", "overwrite"]);
        let done = restore(&incident.agent, &incident.server, &flags).await;
        done.assert_refused("an immutable Secret", Code::Partial, &[DB]);
        (done.json()["changed"].take(), last_json_line(&done.stderr)["error"]["writes"].take())
    };
    incident.apply("deployer", "ConfigMap", "web", json!({"data": {"level": "debug"}})).await;
    let (changed, writes) = overwrite().await;
    assert_eq!((paths(&writes["written"]), paths(&writes["unknown"])), (vec![WEB], vec![]));
    assert_eq!((changed, incident.web().await), (json!(true), json!({"level": "info"})));
    let nothing = json!({"written": [], "deleted": [], "unknown": []});
    assert_eq!(overwrite().await, (json!(false), nothing));

    incident.apply("deployer", "ConfigMap", "web", json!({"data": {"level": "debug"}})).await;
    let form = "target=to-kubernetes&namespace=shop&on-conflict=overwrite";
    let page = incident.confirm(&incident.preview(form).await).await;
    assert!(page.contains("The restore wrote 1 item"), "{page}");
    assert!(!page.to_lowercase().contains("nothing was changed"), "{page}");
}
