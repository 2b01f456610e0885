//! Checks that every view of a change shows the same short diff.

use serde_json::json;
use tests::Cli;
use tests::ui::UiSession;

use crate::kubernetes::backup::start_cluster;
use crate::kubernetes::restore::arguments_by;

#[tests::second_tier]
async fn kubernetes_large_values_are_collapsed_in_every_diff() {
    let test = "kubernetes_large_values_are_collapsed_in_every_diff";
    let Some((_fleet, server, agent)) = start_cluster(test, "").await else { return };
    let (maps, cluster) = ("/api/v1/namespaces/default/configmaps", &agent.cluster);
    let map = |word: &str| {
        let routes: String = (1..=20_000).map(|number| format!("route {number} via\n")).collect();
        let routes = routes.replace("route 10000 via", &format!("route 10000 {word}"));
        let blob = format!("{0}{word}{0}", "QUJD".repeat(50_000));
        json!({"metadata": {"name": "big"}, "data": {"routes": routes}, "binaryData": {"blob": blob}})
    };
    server.create(maps, &map("soup")).await;
    let old = format!("{cluster}@{}", agent.backup().await);
    server.request("PUT", &format!("{maps}/big"), Some(&map("stew"))).await.unwrap();
    let new = format!("{cluster}@{}", agent.backup().await);

    let (kek, kubeconfig) = (agent.kek(), server.kubeconfig("admin"));
    let kek = kek.to_str().unwrap();
    let printed = async |command| Cli::finish(command).await.success().stdout;
    let preview = arguments_by(&agent, &kubeconfig, &["-n", "default", "--diff", "--backup", &old]);
    let ui = UiSession::start(&agent.cli, agent.directory(), &["--kek", kek]).await;
    let item = "kubernetes/core/ConfigMap/default/big";
    let history = format!("/clusters/{cluster}/history?item={item}");
    let diff = ["backup", "diff", old.as_str(), new.as_str(), "--kek", kek];
    for shown in [
        printed(agent.cli.table_command(&preview)).await,
        printed(agent.cli.table_command(&diff)).await,
        ui.page(&history).await,
    ] {
        assert!(shown.len() < 30_000, "{} bytes", shown.len());
        for part in ["@ data.routes", "@@ line 9998", " route 10000 soup", "QUJDstew", "omitted]"] {
            assert!(shown.contains(part), "{part:?} is not in {shown}");
        }
    }

    let browse = format!("/backups/{new}?item={item}");
    let page = ui.page(&browse).await;
    assert!(page.contains("omitted]") && !page.contains("QUJDstew"));
    for page in [browse, history] {
        assert!(ui.page(&format!("{page}&full=1")).await.contains(&"QUJD".repeat(50_000)));
    }
    // The JSON keeps the complete unified diff.
    let json = agent.cli.json(&preview).await;
    assert!(
        json["diff"][0]["text"]
            .as_str()
            .is_some_and(|it| it.starts_with("@@ -") && it.len() > 800_000)
    );
}
