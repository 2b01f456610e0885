//! Runs the getting started guide for plain machines verbatim, up to a restored Secret.

use std::path::Path;

use serde_json::{Value, json};
use tests::machines::SimulatedMachines;
use tests::ports::Port;
use tests::wait::until_true;
use tests::{Cli, KubeServer};

const SECRET: &str = "/api/v1/namespaces/shop/secrets/db";

/// Extracts the token from a command's output.
fn token(printed: &str) -> String {
    let word =
        printed.split_whitespace().find(|word| word.starts_with("strongroom-") && word.len() > 60);
    word.unwrap_or_else(|| panic!("no token: {printed}")).to_owned()
}

fn text(path: &Path) -> &str {
    path.to_str().expect("test paths are UTF-8")
}

#[tokio::test]
async fn operations_the_start_page_works_verbatim() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let root = directory.path();
    let test = "operations_the_start_page_works_verbatim";
    let Some(server) = KubeServer::start(test, &root.join("server")).await else { return };
    server.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let secret = json!({"metadata": {"name": "db"}, "stringData": {"password": "as it was"}});
    server.create("/api/v1/namespaces/shop/secrets", &secret).await;
    let before = server.get(SECRET).await;

    let mut page = SimulatedMachines::for_page("start-machines.md", &root.join("machines"));
    let ports: [Port; 7] = std::array::from_fn(|_| Port::reserve());
    let written = ["10.0.0.1:7401", "10.0.0.2:7401", "10.0.0.3:7401"].into_iter().chain([
        "10.0.0.1:9464",
        "10.0.0.2:9464",
        "10.0.0.3:9464",
        "10.0.1.1:9464",
    ]);
    for (written, port) in written.zip(&ports) {
        page.substitute(written, &port.address());
    }
    let kubeconfig = server.kubeconfig("admin");
    page.substitute("/etc/kubernetes/admin.conf", text(&kubeconfig));
    std::fs::create_dir_all(page.root_of("10.0.0.1").join("root")).expect("made");
    let home = page.root_of("home");
    std::fs::create_dir_all(home.join(".kube")).expect("made");
    std::fs::copy(&kubeconfig, home.join(".kube/config")).expect("copied");

    page.run_on_workstation().await;
    page.on("10.0.0.1").await;
    let tokens = page.run_on_workstation().await;
    let (two, three) = tokens.split_once("three").expect("two tokens");
    let join = page.take();
    page.substitute("TOKEN", &token(two));
    page.run_block_on(&join, "10.0.0.2").await;
    // The guide says to repeat this step on the third host, with its own token and address.
    page.substitute("TOKEN", &token(three));
    let mut same = join.clone();
    same.text = same.text.replace("10.0.0.2", "10.0.0.3");
    page.run_block_on(&same, "10.0.0.3").await;
    let status = page.run_on_workstation().await;
    for name in ["two", "three"] {
        assert!(status.contains(name), "{status}");
    }

    let operator = Cli::with_operator_dir(&home.join(".config/strongroom"));
    until_true("both coordinators are promoted", async || {
        let list = operator.json(&["node", "list"]).await;
        (0..3).all(|index| list["nodes"][index]["voter"] == true)
    })
    .await;

    let enrolled = page.run_on_workstation().await;
    page.substitute("TOKEN", &token(&enrolled));
    page.on("10.0.1.1").await;
    let points = async || operator.json(&["backup", "list", "--cluster", "harbour"]).await;
    until_true("the first backup is proved", async || points().await[0]["proved"] == true).await;
    let first = points().await[0].clone();
    let at = first["committed"].as_str().expect("a time").to_owned();
    server.delete(SECRET).await;
    until_true("a backup without the Secret", async || {
        // An unchanged backup may have followed it.
        let points = points().await;
        let mut points = points.as_array().expect("a list").iter();
        let is_later = |point: &Value| point["sequence"].as_u64() > first["sequence"].as_u64();
        points.any(|point| is_later(point) && point["unchanged"] == false)
    })
    .await;

    let granted = page.run_on_workstation().await;
    assert!(granted.contains("1 cluster: harbour"), "{granted}");
    page.substitute("14:05", &at);
    let restored = page.run_on_workstation().await;
    assert_eq!(server.get(SECRET).await["data"], before["data"], "{restored}");
    let history = page.run_on_workstation().await;
    assert!(history.contains("deleted") && history.contains("strongroom restore "), "{history}");
    page.finish();
    for port in &ports[3..] {
        let metrics = tests::metrics::get(&port.address(), "/metrics").await.expect("metrics");
        assert!(metrics.contains("strongroom_"), "{metrics}");
    }
}
