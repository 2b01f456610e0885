//! Tests the web UI's defenses against other sites, other ports and other local users.

use std::os::unix::fs::PermissionsExt;

use proto_types::Code;
use reqwest::Method;
use tests::host::binary::write_program;
use tests::host::process::Process;
use tests::ui::{UiSession, send};
use tests::{Agent, Cli, SharedFleet, text, until};

const ACTIONS: [&str; 13] = [
    "/clusters/a/tasks",
    "/clusters/a/holds",
    "/clusters/a/history",
    "/backups/a@1",
    "/restores",
    "/restores/1",
    "/restores/1/options",
    "/restores/1/stop-waiting",
    "/restores/1/undo",
    "/restores/1/undo/confirm",
    "/findings/clear",
    "/tasks/1/cancel",
    "/pending/1",
];

/// Starts a UI with the key of a cluster, and returns the path of a secret file's page.
async fn start() -> (SharedFleet, UiSession, String) {
    let fleet = SharedFleet::fleet().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("tls.key"), "hunter").unwrap();
    let agent = Agent::enroll(&fleet, fleet.cluster(), &source, &["*.key"]).await;
    let page =
        format!("/backups/{}@{}?item=directory/tls.key", agent.cluster, agent.backup().await);
    let ui = UiSession::start(&agent.cli, agent.directory(), &["--kek", text(&agent.kek())]).await;
    (fleet, ui, page)
}

#[tests::second_tier]
async fn ui_refuses_addresses_other_than_loopback() {
    for address in ["0.0.0.0:0", "[::]:0", ":0", "7480"] {
        let output = Cli::without_user().run(&["ui", "--listen", address]).await;
        output.assert_refused(address, Code::InvalidArgument, &["loopback"]);
    }
}

#[tests::second_tier]
async fn ui_refuses_other_hosts_and_origins() {
    let (_fleet, ui, page) = start().await;
    let port = ui.origin.rsplit(':').next().unwrap();
    let with = |method, name, value: &str| {
        send(
            ui.anonymous(method, &page)
                .header("strongroom-session", &ui.secret)
                .header(name, value),
        )
    };
    assert_eq!(with(Method::GET, "host", &format!("localhost:{port}")).await.0, 200);
    for host in [&format!("rebound.test:{port}"), "127.0.0.1", "127.0.0.1:1"] {
        assert_eq!(with(Method::GET, "host", host).await.0, 403, "{host}");
    }
    for origin in ["http://127.0.0.1:1", "null", "https://other.test"] {
        for method in [Method::GET, Method::POST, Method::OPTIONS] {
            assert_eq!(with(method, "origin", origin).await.0, 403, "{origin}");
        }
    }
    assert_eq!(with(Method::POST, "accept", "*/*").await.0, 403, "a POST needs an origin");
}

#[tests::second_tier]
async fn ui_needs_the_session_header_for_everything() {
    let (fleet, ui, page) = start().await;
    let cookie = format!("strongroom-session={}", ui.secret);
    let forged = |method, path| {
        ui.anonymous(method, path).header("origin", &ui.origin).header("cookie", &cookie)
    };
    for path in ACTIONS {
        assert_eq!(send(forged(Method::POST, path)).await.0, 401, "{path}");
    }
    for path in ["/", &page, "/report/download", "/audit"] {
        assert!(!send(forged(Method::GET, path)).await.1.contains(fleet.cluster()), "{path}");
        for wrong in ["", &ui.token, &ui.secret[1..]] {
            assert_eq!(
                send(forged(Method::GET, path).header("strongroom-session", wrong)).await.0,
                401
            );
        }
    }
    for token in ["", &ui.token] {
        assert_eq!(ui.post("/session", token).await.0, 401, "the token works once");
    }
    assert!(!ui.post("/session/link", "").await.1.contains("token="));
}

#[tests::second_tier]
async fn ui_forbids_caching_framing_and_inline_scripts() {
    let (_fleet, ui, page) = start().await;
    assert!(
        !ui.page(&page).await.contains("hunter") && ui.post(&page, "").await.1.contains("hunter")
    );
    for request in [
        ui.request(Method::POST, &page),
        ui.request(Method::GET, "/absent"),
        ui.anonymous(Method::GET, "/"),
    ] {
        let headers = request.send().await.unwrap().headers().clone();
        let policy = headers["content-security-policy"].to_str().unwrap();
        assert!(policy.contains("frame-ancestors 'none'") && policy.contains("script-src 'self';"));
        assert_eq!(headers["cache-control"], "no-store");
        assert!(!headers.contains_key("set-cookie"));
    }
}

#[tests::second_tier]
async fn ui_accepts_no_kubeconfig_from_the_browser() {
    let (fleet, ui, _) = start().await;
    for field in ["kubeconfig=k", "context=--kubeconfig%3Dk", "vault-address=a", "transform=f"] {
        let form = format!("cluster={}&target=to-kubernetes&{field}", fleet.cluster());
        assert_eq!(ui.post("/restores", &form).await.0, 400, "{field}");
    }
    assert_eq!(ui.post("/restores", &"a".repeat(66_000)).await.0, 413);
}

#[tests::second_tier]
async fn ui_keeps_the_token_off_the_browser_command_line() {
    let fleet = SharedFleet::fleet().await;
    let directory = fleet.scratch("bin");
    let opener = directory.join("xdg-open");
    write_program(&opener, &b"#!/bin/sh\necho \"$@\" > \"$0.arguments\"\n"[..]);
    let mut command = fleet.admin_cli().table_command(&["ui", "--listen", "localhost:0"]);
    let process = Process::start("ui", command.env("PATH", &directory), &directory.join("log"));
    let arguments = async || {
        std::fs::read_to_string(opener.with_extension("arguments"))
            .ok()?
            .strip_suffix('\n')
            .map(str::to_owned)
    };
    let file = until("the browser starts", arguments).await;
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o077, 0);
    UiSession::sign_in(
        &std::fs::read_to_string(&file).unwrap().replace("url=", " ").replace('"', " "),
    )
    .await;
    assert!(process.stop().await.success() && !std::fs::exists(&file).unwrap());
}
