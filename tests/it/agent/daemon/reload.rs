//! Tests that a running agent applies changes to `agent.toml`, and rejects unusable ones.

use rustix::process::{Pid, Signal, kill_process};
use tests::agent::SCHEDULE_NEVER;
use tests::fleet::metrics::raw_response;
use tests::host::ports::Port;
use tests::wait::until_true;
use tests::{Agent, SharedFleet};

const KIND: &str = "agent-config-rejected";

/// Returns the number of sources in the newest backup.
async fn newest_sources(agent: &Agent) -> usize {
    let backups = agent.cli.json(&["backup", "list", "--cluster", &agent.cluster]).await;
    backups[0]["proofs"].as_array().map_or(0, Vec::len)
}

async fn wait_for_finding(agent: &Agent, is_open: bool) {
    until_true(&format!("{KIND} is open: {is_open}"), async || {
        agent.findings().await.to_string().contains(KIND) == is_open
    })
    .await;
}

#[tests::second_tier]
async fn agent_reloads_valid_configs_and_rejects_others() {
    let fleet = SharedFleet::fleet().await;
    let [files, gate] = ["files", "gate"].map(|name| fleet.scratch(name));
    std::fs::write(files.join("conf"), "a = 1\n").expect("a file");
    let mut agent = Agent::enroll(&fleet, fleet.cluster(), &files, &[]).await;
    agent.backup().await;
    let (log, path) = (agent.log(), agent.config());
    let pid = Pid::from_raw(agent.process_id().try_into().expect("a process ID")).expect("not 0");
    let hang_up = || kill_process(pid, Signal::HUP).expect("the agent runs");
    let write = |text: &str| std::fs::write(&path, text).expect("agent.toml");
    let reload = |text: &str| (write(text), hang_up());
    let wait_for_reloads = async |count: usize| {
        until_true("a reload", async || log.named("config_reloaded").len() == count).await;
    };
    let wait_for_refusal = async |cause: &str| {
        log.wait_for("config_refused", |event| event.field("error").contains(cause)).await;
    };

    // Writing the same content reloads nothing.
    let mut config = std::fs::read_to_string(&path).expect("agent.toml");
    reload(&config);
    log.wait_for("config_unchanged", |_| true).await;

    // A backup right after an edit includes the new source, without a signal.
    let (started, blocked) = (gate.join("started"), gate.join("blocked"));
    let script = format!("touch {started:?}; while [ -e {blocked:?} ]; do sleep 0.1; done; echo x");
    config += &format!("[[sources]]\nkind = 'command'\ncommand = ['sh', '-c', '{script}']\n");
    write(&config);
    agent.backup().await;
    assert_eq!(newest_sources(&agent).await, 2);

    // A new schedule waits for the running backup, and then catches up on its last time.
    std::fs::remove_file(&started).expect("the command ran");
    std::fs::write(&blocked, "").expect("a file");
    config = config.replace(SCHEDULE_NEVER, "[backups]\nschedule = \"0 0 1 1 *\"\n");
    let (backup, ()) = tokio::join!(agent.try_backup(), async {
        until_true("the backup runs", async || started.exists()).await;
        let waits = log.named("config_reload_waiting").len();
        reload(&config);
        until_true("the reload waits", async || log.named("config_reload_waiting").len() > waits)
            .await;
        assert_eq!(log.named("config_reloaded").len(), 1);
        std::fs::remove_file(&blocked).expect("removed");
    });
    let _ = backup.success();
    wait_for_reloads(2).await;
    until_true("a scheduled backup", async || agent.directory().join("scheduled").exists()).await;

    // An invalid file is logged once, and its text stays on the agent's host.
    write(&format!("hunter2 = 1\n{config}"));
    wait_for_finding(&agent, true).await;
    wait_for_refusal("hunter2").await;
    assert!(!agent.findings().await.to_string().contains("hunter2"));
    assert_eq!(log.named("config_refused").len(), 1);

    // Valid files that the agent cannot use.
    reload(&config.replace("state_dir = \".\"", "state_dir = \"other\""));
    wait_for_refusal("`state_dir` cannot change while the agent runs: restart").await;
    reload(&config.replace("certificate = \"", "certificate = \"missing"));
    wait_for_refusal("cannot read the certificate").await;
    let port = Port::reserve();
    let occupant = std::net::TcpListener::bind(port.address()).expect("a free port");
    let line = config.lines().find(|line| line.starts_with("coordinators")).expect("addresses");
    let moved = config.replace(line, &format!("coordinators = [{:?}]", fleet.address(1)));
    reload(&format!("metrics_listen = {:?}\n{moved}", port.address()));
    wait_for_refusal("cannot serve metrics").await;
    agent.backup().await;
    assert_eq!(newest_sources(&agent).await, 2);

    // SIGHUP retries the same file, which also has other coordinator addresses.
    rustix::net::shutdown(occupant, rustix::net::Shutdown::Both).expect("the port is freed");
    hang_up();
    wait_for_reloads(3).await;
    wait_for_finding(&agent, false).await;

    // A file that is replaced by a symlink. Its new source is backed up without a request.
    let target = agent.directory().join("next.toml");
    let more = format!("[[sources]]\nkind = 'directory'\nname = 'more'\npath = {files:?}\n");
    let text = std::fs::read_to_string(&path).expect("agent.toml") + &more;
    std::fs::write(&target, text).expect("a file");
    std::os::unix::fs::symlink(&target, gate.join("link")).expect("a symlink");
    std::fs::rename(gate.join("link"), &path).expect("replaced");
    until_true("the third source", async || newest_sources(&agent).await == 3).await;

    // It is still the same process, with the same session and a working status server.
    let ready = raw_response(&port.address(), "/ready").await.unwrap_or_default();
    assert!(ready.starts_with("HTTP/1.1 200"), "{ready}");
    assert!(agent.exit_status().is_none());
    assert_eq!(log.events().iter().filter(|event| event.is("session_opened")).count(), 1);
    assert!(!agent.findings().await.to_string().contains("agent-copied"));
    agent.stop().await;
}
