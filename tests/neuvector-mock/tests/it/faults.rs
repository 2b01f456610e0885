//! Tests the fake NeuVector controller's injectable faults in exports, imports and restarts.

use std::time::{Duration, Instant};

use neuvector_mock::{ControllerOptions, EXAMPLE_PASSWORD, Fault, InitialState};
use serde_json::json;
use tokio::net::TcpStream;

use crate::client::{BOOTSTRAP, Client, keys, send, start};

const LDAP: &str = "object/config/server/ldap1";

async fn example() -> Client {
    Client::new(start(InitialState::Example)).await
}

#[tokio::test]
async fn a_missed_lock_leaves_an_endpoint_out() {
    let (client, wait) = (example().await, Duration::from_millis(200));
    client.controller.fault(Fault::MissedLocks { endpoints: vec!["group".into()], times: 1, wait });
    let began = Instant::now();
    assert!(!client.export().await.contains("object/config/group/"));
    assert!(began.elapsed() >= wait);
    assert_eq!(send(client.admin("GET", "/v1/group")).await.1["groups"][5]["name"], "quay-web");
    assert!(client.export().await.contains("object/config/group/quay-web"));
}

#[tokio::test]
async fn an_import_fails_half_way_or_skips_an_endpoint() {
    let client = example().await;
    let (controller, export) = (&client.controller, client.export().await);
    let before = controller.pairs();
    controller.fault(Fault::ImportFailsAfter { pairs: 5 });
    let (status, body) = client.import(&export).await.pop().unwrap();
    assert_eq!((status, &body["code"]), (500, &json!(18)));
    assert!(!controller.pairs().contains_key("object/config/group/quay-web"));
    assert!(controller.pairs().contains_key("object/config/group/nodes"));

    controller.fault(Fault::ImportSkips { endpoint: "server".into() });
    controller.fault(Fault::NoResponse { polls: 2 });
    let polls = client.import(&export).await;
    let statuses: Vec<_> = polls.iter().map(|(_, body)| &body["data"]["status"]).collect();
    assert_eq!(statuses, ["no_response", "no_response", "importing", "done"]);
    let changed = before.iter().filter(|(key, line)| controller.pairs().get(*key) != Some(line));
    let changed: Vec<_> = changed.map(|(key, _)| key).collect();
    assert_eq!(changed, [LDAP, "object/config/user/admin"]);
}

#[tokio::test]
async fn a_sectionless_import_purges_nothing_and_ends_sessions() {
    let client = example().await;
    let controller = &client.controller;
    let (key, session) = (controller.add_api_key("backup", "reader"), controller.add_session());
    let before = controller.pairs();
    controller.remove(LDAP);
    client.import(&format!("{{\"sections\":[]}}\n{LDAP}\n{}\n", before[LDAP])).await;
    assert_eq!(controller.pairs(), before);
    assert_eq!(controller.imports(), [Vec::<String>::new()]);
    assert!(!controller.has_session(&session));
    let by_key = |key| send(client.request("GET", "/v1/server").header("x-auth-apikey", key));
    assert_eq!(by_key(key.as_str()).await.0, 200);
    assert_eq!(by_key("backup:wrong").await.0, 401);
}

#[tokio::test]
async fn a_file_of_a_managed_cluster_is_refused() {
    let client = example().await;
    let before = client.controller.pairs();
    let polls =
        client.import("{\"sections\":[\"policy\"],\"exported_from_role\":\"joint\"}\n").await;
    assert_eq!(polls.last().unwrap().0, 500);
    assert_eq!(client.controller.pairs(), before);
}

#[tokio::test]
async fn a_restart_under_a_replaced_secret_loses_the_webhooks() {
    let client = tokio::spawn(Client::new(start(InitialState::Empty))).await.unwrap();
    let ip = client.ip;
    let open = async |port: u16| TcpStream::connect((ip, port)).await.is_ok();
    client.controller.set_keys(keys(2));
    assert!(open(20443).await && open(30443).await);
    client.controller.restart().await;
    assert!(!open(20443).await && !open(30443).await && open(18500).await);
    assert_eq!(send(client.request("GET", "/v1/eula")).await.0, 200);
    client.controller.set_keys(keys(1));
    client.controller.restart().await;
    assert!(open(20443).await);
    client.controller.fault(Fault::EulaBroken(true));
    assert_eq!(send(client.request("GET", "/v1/eula")).await.0, 500);
    let stopped = tokio::spawn(async move {
        client.controller.restart().await;
        client.controller.stop().await;
    });
    stopped.await.unwrap();
    assert!(!open(10443).await);
}

#[tokio::test]
async fn a_restart_reopens_the_ports_while_other_threads_start_programs() {
    let client = Client::new(start(InitialState::Empty)).await;
    // A child has copies of all descriptors while it searches `PATH`. A long one prolongs that.
    let path = "/missing:".repeat(10_000);
    let starter = std::thread::spawn(move || {
        for _ in 0..20 {
            std::process::Command::new("missing").env("PATH", &path).status().unwrap_err();
        }
    });
    while !starter.is_finished() {
        client.controller.restart().await;
    }
    assert!(client.controller.has_all_webhooks().await);
}

#[tokio::test]
async fn a_volume_restores_state_unless_empty() {
    let dir = tempfile::tempdir().unwrap();
    let login = async |password: &str| {
        let client = Client::new(start(InitialState::Volume(dir.path().into()))).await;
        let body = json!({"password": {"username": "admin", "password": password}});
        let answer = send(client.request("POST", "/v1/auth").body(body.to_string())).await.1;
        (answer["need_to_reset_password"].clone(), client.controller.pairs().remove(LDAP))
    };
    assert_eq!(login(BOOTSTRAP).await, (json!(true), None));
    let old =
        Client::new(ControllerOptions { version: "v5.4.6".into(), ..start(InitialState::Example) })
            .await;
    assert!(!old.controller.pairs()[LDAP].contains("\"a-1-"));
    old.controller.write_volume(dir.path());
    let (reset, server) = login(EXAMPLE_PASSWORD).await;
    assert!(reset == false && server.unwrap().contains("\"a-1-"));
}
