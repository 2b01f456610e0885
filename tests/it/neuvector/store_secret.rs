//! Follows the fixes of the findings about NeuVector's store Secret and webhooks.

use std::net::SocketAddr;

use neuvector_mock::InitialState;
use proto_types::Code;
use tests::servers::neuvector::{NeuVector, STORE_SECRET};
use tests::wait::{until, until_true};
use tests::{Agent, KubeProxy, KubeProxyFault};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::backup::{change, find_finding, restore_to_neuvector, state, table};
use super::restore::{ORDER, OVERWRITE, add_rule, ids, set_order};
use crate::advice::driver::Terminal;
use crate::advice::findings::user_flags;
use crate::vault::backup::{back_up, back_up_complete, enroll_agent, run_with_kek};

/// The findings whose commands these tests run.
pub(crate) const FOLLOWED: [&str; 4] = [
    "source-neuvector-secret-deleted",
    "source-neuvector-secret-wrong",
    "source-neuvector-secret-replaced",
    "source-neuvector-damaged",
];
const WEBHOOKS_DOWN: &str = "source-neuvector-webhooks-down";

async fn source_table(neuvector: &NeuVector) -> String {
    format!("{}kubeconfig = {:?}\n", table(neuvector).await, neuvector.admin())
}

/// Runs the commands of a finding in order, and starts the controllers if it has stopped them.
async fn follow(neuvector: &NeuVector, agent: &Agent, kind: &str, backup: u64) {
    let kubectl = tests::servers::peers::program("kubectl").expect("kubectl is installed");
    let prelude =
        format!("export KUBECONFIG={:?}; kubectl() {{ {kubectl:?} \"$@\"; }}", neuvector.admin());
    let directory = tempfile::tempdir().expect("a directory");
    let terminal =
        Terminal { directory: directory.path().to_owned(), prelude, ..Terminal::default() };
    let finding = until(kind, async || find_finding(agent, kind).await).await;
    let (remedy, mut is_stopped) = (finding["remedy"].as_str().expect("a fix").to_owned(), false);
    let values = [
        ("NUMBER", &*backup.to_string()),
        ("NAMESPACE", "neuvector"),
        ("DIR", "files"),
        ("PATH", "registry/quay-hub"),
        (" --kek kek.key", ""),
    ]
    .into_iter()
    .fold(remedy, |text, (name, value)| text.replace(name, value));
    if let Some((before, _)) = values.split_once("kubectl scale") {
        assert!(before.contains("stopping erases all settings"), "{values}");
    }
    // The test reads the changes itself, because the fleet has the clusters of other tests too.
    for command in values.split('`').skip(1).step_by(2).filter(|it| *it != "strongroom changes") {
        let flags =
            if command.starts_with("strongroom") { user_flags(agent) } else { String::new() };
        terminal.script(&format!("{command} {flags}")).await;
        if command.contains("--replicas 0") {
            until_true("no pod remains", async || neuvector.is_stopped().await).await;
            is_stopped = true;
        }
    }
    if is_stopped {
        neuvector.scale(3).await;
    }
}

#[tests::second_tier]
async fn neuvector_secret_fixes_keep_admission_control_working() {
    let test = "neuvector_secret_fixes_keep_admission_control_working";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    let (fleet, agent) = enroll_agent(&source_table(&neuvector).await).await;
    let (keys, volume) = (neuvector.keys().await, fleet.scratch("volume"));
    neuvector.controller().await.write_volume(&volume);
    for (kind, has_restarted, has_volume) in [
        (FOLLOWED[1], true, true),
        (FOLLOWED[2], true, true),
        (FOLLOWED[0], false, true),
        (FOLLOWED[1], false, false),
    ] {
        let (backup, then) = (back_up_complete(&agent).await, state(&neuvector).await);
        neuvector.configure_next_start(|next| next.volume = has_volume.then(|| volume.clone()));
        neuvector.server.delete(STORE_SECRET).await;
        if has_restarted {
            neuvector.scale(0).await;
            neuvector.scale(3).await;
        } else if kind != FOLLOWED[0] {
            neuvector.put_keys(&[(1, vec![9; 32])].into()).await;
        }
        if !has_volume {
            add_rule(&neuvector, 9).await;
            set_order(&neuvector, ORDER, &[9, 1, 2, 3]).await;
        }
        let (later, _) = back_up(&agent).await;
        follow(&neuvector, &agent, kind, backup).await;
        if !has_volume {
            restore_to_neuvector(&neuvector, &agent, backup, &[]).await.success();
            let [old, new] = [backup, later].map(|number| format!("{}@{number}", agent.cluster));
            for command in [&["changes", &agent.cluster][..], &["backup", "diff", &old, &new]] {
                assert!(run_with_kek(&agent, command).await.success().stdout.contains("rule/9"));
            }
            restore_to_neuvector(&neuvector, &agent, later, &["--include", "rules/9"])
                .await
                .success();
            assert_eq!(ids(&neuvector, ORDER).await, [9, 1, 2, 3]);
        }
        assert_eq!(neuvector.keys().await, keys, "{kind}");
        assert_eq!(state(&neuvector).await["server/ldap1"], then["server/ldap1"], "{kind}");
        assert!(neuvector.admission_survives_restart().await, "{kind}");
    }

    let (backup, then) = (back_up_complete(&agent).await, state(&neuvector).await);
    let field = then["registry/quay-hub"]["password"].as_str().expect("a field");
    let twice = neuvector.controller().await.encrypt(field);
    change(&neuvector, "registry/quay-hub", |registry| registry["password"] = twice.into()).await;
    back_up(&agent).await;
    follow(&neuvector, &agent, FOLLOWED[3], backup).await;
    back_up_complete(&agent).await;
}

#[tests::second_tier]
async fn neuvector_webhooks_that_stop_responding_are_reported() {
    let test = "neuvector_webhooks_that_stop_responding_are_reported";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    let keys = neuvector.keys().await;
    let close_ports = async || {
        neuvector.put_keys(&[(1, vec![9; 32])].into()).await;
        assert!(!neuvector.admission_survives_restart().await);
        neuvector.put_keys(&keys).await;
    };
    let set_admission = async |is_on: bool| {
        change(&neuvector, "admission_control/default/state", |it| it["enable"] = is_on.into())
            .await;
    };
    set_admission(true).await;
    close_ports().await;
    let proxy = KubeProxy::start(&neuvector.server).await;
    let source = format!("{}kubeconfig = {:?}\n", table(&neuvector).await, proxy.kubeconfig());
    let (fleet, agent) = enroll_agent(&source).await;
    let skipped = agent.directory().join("skipped.txt");
    let is_reported = async || {
        back_up_complete(&agent).await;
        std::fs::read_to_string(&skipped).unwrap_or_default().contains(":10443")
    };
    assert!(is_reported().await);
    // A port that does not accept connections in time neither ends the outage nor starts one.
    let is_listed = async |text: &str| {
        let _blocked = block_webhooks(&neuvector).await;
        back_up_complete(&agent).await;
        std::fs::read_to_string(&skipped).unwrap_or_default().contains(text)
    };
    assert!(is_listed(WEBHOOKS_DOWN).await);

    set_admission(false).await;
    assert!(!is_reported().await);

    set_admission(true).await;
    assert!(is_listed("source-neuvector-webhooks-unchecked").await);

    // The webhooks start again while the agent is waiting for them.
    let restart = async {
        let before = neuvector.controller().await.requests().len();
        until_true("the agent has probed twice", async || {
            let requests = neuvector.controller().await.requests();
            let later = requests[before..].iter().skip_while(|it| !it.contains("/file/config"));
            later.filter(|it| *it == "GET /v1/eula").count() >= 6
        })
        .await;
        assert!(neuvector.admission_survives_restart().await);
    };
    assert!(!tokio::join!(is_reported(), restart).0);

    close_ports().await;
    assert!(is_reported().await);
    let volume = fleet.scratch("volume");
    neuvector.controller().await.write_volume(&volume);
    neuvector.configure_next_start(|next| next.volume = Some(volume));
    follow(&neuvector, &agent, WEBHOOKS_DOWN, 0).await;
    // A failed lookup of the cluster's UID does not fail the backup.
    proxy.add(&["/namespaces/kube-system"], 100, KubeProxyFault::Refuse(400, "no".into()));
    assert!(!is_reported().await);
    until_true("the finding ends", async || find_finding(&agent, WEBHOOKS_DOWN).await.is_none())
        .await;
}

/// Makes connections to the closed webhook port of each controller time out, by filling the queue
/// of a listener that never accepts. Dropping the result closes the port again.
async fn block_webhooks(neuvector: &NeuVector) -> Vec<(TcpListener, TcpStream)> {
    let pods = neuvector.server.get("/api/v1/namespaces/neuvector/pods").await;
    let mut blocked = Vec::new();
    for pod in pods["items"].as_array().expect("a list") {
        let ip = pod["status"]["podIP"].as_str().expect("an IP").parse().expect("an IP");
        let (address, socket) =
            (SocketAddr::new(ip, 20443), TcpSocket::new_v4().expect("a socket"));
        socket.set_reuseaddr(true).and_then(|()| socket.bind(address)).expect("a free port");
        let listener = socket.listen(0).expect("a listener");
        blocked.push((listener, TcpStream::connect(address).await.expect("a connection")));
    }
    blocked
}

#[tests::second_tier]
async fn neuvector_password_saved_under_a_new_secret_is_not_damage() {
    let test = "neuvector_password_saved_under_a_new_secret_is_not_damage";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    let (_fleet, agent) = enroll_agent(&source_table(&neuvector).await).await;
    let backup = back_up_complete(&agent).await;
    neuvector.put_keys(&[(1, vec![9; 32])].into()).await;
    let field = neuvector.controller().await.encrypt("saved later");
    change(&neuvector, "registry/quay-hub", |registry| registry["password"] = field.into()).await;
    for _ in 0..2 {
        let (_, status) = back_up(&agent).await;
        assert!(status.starts_with("failed the store Secret does not decrypt"), "{status}");
    }

    // The live server has the backup's ciphertext, which the live Secret cannot decrypt.
    let server = [&["--include", "server/ldap1"][..], &OVERWRITE].concat();
    let refused = restore_to_neuvector(&neuvector, &agent, backup, &server).await;
    refused.assert_refused("another key", Code::WrongKey, &["--keep-sessions"]);
    let by_rest = [&server[..], &["--keep-sessions"]].concat();
    restore_to_neuvector(&neuvector, &agent, backup, &by_rest).await.success();
    back_up_complete(&agent).await;
}
