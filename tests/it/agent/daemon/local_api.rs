//! Integration tests for the agent's local gRPC API on its Unix socket.

use agent::AgentError;
use proto::fleet_client::channel::local_channel;
use proto::v1;
use proto::v1::local_agent_client::LocalAgentClient;
use proto_types::Code;
use tests::faults::malicious_coordinator::CallFault;
use tests::host::ports::Port;
use tests::until;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use crate::agent::fixture::AgentFixture;
use crate::agent::tree;

async fn connect(story: &AgentFixture) -> LocalAgentClient<Channel> {
    let socket = story.path("state/agent.sock");
    let channel =
        until("the socket", async || local_channel(tests::env().net, &socket).await.ok()).await;
    let mut client = LocalAgentClient::new(channel);
    until("the session", async || {
        let status = client.get_agent_status(v1::GetAgentStatusRequest {}).await.unwrap();
        (status.into_inner().epoch > 0).then_some(())
    })
    .await;
    client
}

fn start(
    story: &mut AgentFixture,
) -> (CancellationToken, tokio::task::JoinHandle<Result<(), AgentError>>) {
    story.engine = None;
    let stop = CancellationToken::new();
    let running = agent::run(story.config(), story.env.clone(), stop.clone());
    (stop, tokio::spawn(running))
}

fn code(status: tonic::Status) -> Code {
    proto::ApiError::from(status).code()
}

async fn last(
    mut stream: tonic::Streaming<v1::BackupProgress>,
) -> Result<(Vec<String>, v1::Point), tonic::Status> {
    let mut phases: Vec<String> = Vec::new();
    let mut backup = None;
    while let Some(message) = stream.message().await? {
        if phases.last() != Some(&message.phase) {
            phases.push(message.phase);
        }
        backup = message.point.or(backup);
    }
    Ok((phases, backup.expect("the last message has the point")))
}

#[tests::second_tier(flavor = "multi_thread")]
async fn local_backup_now_streams_progress_then_the_backup() {
    let mut story = AgentFixture::begin().await;
    tree::rich(&story.source());
    let (stop, running) = start(&mut story);
    let mut client = connect(&story).await;
    let mode = std::os::unix::fs::PermissionsExt::mode(
        &std::fs::metadata(story.path("state/agent.sock")).unwrap().permissions(),
    );
    assert_eq!(mode & 0o777, 0o600);
    let request = v1::BackupNowRequest { limit_bytes_per_second: 0, full: false };
    let stream = client.backup_now(request).await.unwrap().into_inner();
    let (phases, backup) = last(stream).await.unwrap();
    assert_eq!(backup.sequence, 1);
    assert_eq!(phases.first().map(String::as_str), Some("scanning"));
    assert_eq!(phases.last().map(String::as_str), Some("done"));
    let status = client.get_agent_status(v1::GetAgentStatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.cluster_name.as_str(), status.epoch), ("prod-eu", 1));
    assert_eq!((status.head_sequence, status.state.as_str()), (1, "idle"));
    stop.cancel();
    running.await.unwrap().unwrap();
    assert!(!story.path("state/agent.sock").exists());
    // The lock was released, so the agent can start again.
    story.start_agent();
    assert_eq!(story.backup().await.sequence, 2);
}

/// The agent's directory may have a long path.
#[tests::second_tier(flavor = "multi_thread")]
async fn local_socket_with_a_long_path_answers() {
    let mut story = AgentFixture::begin().await;
    story.engine = None;
    let mut config = story.config();
    let directory = story.path(&"long".repeat(40));
    std::fs::create_dir(&directory).unwrap();
    config.socket = directory.join("agent.sock");
    let (socket, stop) = (config.socket.clone(), CancellationToken::new());
    let running = tokio::spawn(agent::run(config, story.env.clone(), stop.clone()));
    let channel =
        until("the socket", async || local_channel(tests::env().net, &socket).await.ok()).await;
    let mut client = LocalAgentClient::new(channel);
    let stream = client.backup_now(v1::BackupNowRequest::default()).await.unwrap().into_inner();
    assert_eq!(last(stream).await.unwrap().1.sequence, 1);
    stop.cancel();
    running.await.unwrap().unwrap();
    assert!(!socket.exists());
}

#[tests::simulated]
async fn local_backup_is_exclusive_and_interrupted_by_stop() {
    let mut story = AgentFixture::begin().await;
    tree::write(&story.source(), "big", &tree::noise(1 << 20, 1));
    let (stop, running) = start(&mut story);
    let mut client = connect(&story).await;
    // Throttle the backup so that it is still running at the second request.
    let slow = v1::BackupNowRequest { limit_bytes_per_second: 20_000, full: false };
    let stream = client.backup_now(slow).await.unwrap().into_inner();
    let again = client.backup_now(slow).await.unwrap_err();
    assert_eq!(code(again), Code::Busy);
    let mut watcher = client.clone();
    until("the backup", async || {
        let status = watcher.get_agent_status(v1::GetAgentStatusRequest {}).await.ok()?;
        (status.into_inner().state == "backing-up").then_some(())
    })
    .await;
    stop.cancel();
    let error = last(stream).await.unwrap_err();
    assert_eq!(code(error), Code::Unavailable);
    running.await.unwrap().unwrap();
    assert!(story.backups().await.is_empty(), "nothing was committed");
}

/// A requested backup must capture the current state, which a running backup may have missed.
#[tests::simulated]
async fn local_backup_now_queues_behind_an_automatic_backup() {
    let mut story = AgentFixture::with_keys(&[]).await;
    tree::write(&story.source(), "conf", b"a = 1");
    story.backup().await;
    // The agent backs up a new source automatically.
    std::fs::create_dir(story.path("more")).unwrap();
    tree::write(&story.path("more"), "big", &tree::noise(1 << 20, 1));
    story.tables = "[[sources]]\nkind = \"directory\"\nname = \"more\"\npath = \"more\"\n";
    story.engine = None;
    let mut config = story.config();
    config.is_schedule_disabled = false;
    // Throttle that backup so that it is still running when the request arrives.
    config.upload.limit_bytes_per_second = 300_000;
    let stop = CancellationToken::new();
    let running = tokio::spawn(agent::run(config, story.env.clone(), stop.clone()));
    let mut client = connect(&story).await;
    until("its own backup", async || {
        let status = client.get_agent_status(v1::GetAgentStatusRequest {}).await.ok()?;
        (status.into_inner().state == "backing-up").then_some(())
    })
    .await;
    tree::write(&story.source(), "late", b"b = 2");
    let request = v1::BackupNowRequest::default();
    let asked = client.backup_now(request).await.unwrap().into_inner();
    // Only one request can be queued.
    let again = client.backup_now(request).await.unwrap_err();
    assert_eq!(code(again), Code::Busy);
    let (phases, backup) = last(asked).await.unwrap();
    assert_eq!((phases[0].as_str(), backup.sequence), ("waiting", 3));
    let items = story.open(3).await.manifest().items.clone();
    assert!(items.iter().any(|item| item.key.path == b"late"));
    stop.cancel();
    running.await.unwrap().unwrap();
}

#[tests::simulated]
async fn local_errors_reach_caller_and_stale_epoch_stops_agent() {
    let mut story = AgentFixture::with_keys(&[]).await;
    tree::write(&story.source(), "conf", b"a = 1");
    let (_stop, running) = start(&mut story);
    let mut client = connect(&story).await;
    let request = v1::BackupNowRequest::default();
    last(client.backup_now(request).await.unwrap().into_inner()).await.unwrap();
    std::fs::rename(story.source(), story.path("gone")).unwrap();
    let error = last(client.backup_now(request).await.unwrap().into_inner()).await.unwrap_err();
    assert!(error.message().contains(story.source().to_str().unwrap()), "{error}");
    assert_eq!(code(error), Code::LocalIo);
    let out_of_reach = ("source-out-of-reach".to_owned(), "directory".to_owned());
    assert!(story.findings().await.contains_key(&out_of_reach));
    std::fs::rename(story.path("gone"), story.source()).unwrap();
    let (_, backup) = last(client.backup_now(request).await.unwrap().into_inner()).await.unwrap();
    assert_eq!(backup.sequence, 2);
    assert!(story.findings().await.is_empty());

    story.activate_other_agent().await;
    let error = last(client.backup_now(request).await.unwrap().into_inner()).await.unwrap_err();
    assert_eq!(code(error), Code::StaleEpoch);
    let error = running.await.unwrap().unwrap_err();
    assert_eq!(error.code(), Code::StaleEpoch);
}

#[tests::simulated]
async fn local_agent_tolerates_an_unreachable_coordinator() {
    let mut story = AgentFixture::begin().await;
    story.engine = None;
    let mut config = story.config();
    let unused = Port::reserve();
    config.coordinators.insert(0, unused.address());
    let stop = CancellationToken::new();
    let running = tokio::spawn(agent::run(config, story.env.clone(), stop.clone()));
    let mut client = connect(&story).await;
    let request = v1::BackupNowRequest::default();
    last(client.backup_now(request).await.unwrap().into_inner()).await.unwrap();
    stop.cancel();
    running.await.unwrap().unwrap();
}

#[tests::simulated]
async fn local_agent_retries_rejected_sessions() {
    let mut story = AgentFixture::begin().await;
    // These errors occur before the fleet is restored, while a certificate is expired, and after a
    // session expires.
    for code in [Code::SessionExpired, Code::ClusterNotFound, Code::Unauthenticated] {
        story.proxy.inject("OpenAgentSession", CallFault::Refuse(code), 1);
    }
    let (stop, running) = start(&mut story);
    let mut client = connect(&story).await;
    assert!(!story.proxy.has_pending_faults());
    let request = v1::BackupNowRequest::default();
    last(client.backup_now(request).await.unwrap().into_inner()).await.unwrap();
    stop.cancel();
    running.await.unwrap().unwrap();
}

#[tests::simulated]
async fn local_backup_now_reports_why_it_waits() {
    let mut story = AgentFixture::begin().await;
    // Too large to be sent inline with the commit.
    tree::write(&story.source(), "big", &tree::noise(64 << 10, 1));
    let (stop, running) = start(&mut story);
    let mut client = connect(&story).await;
    // Reject uploads until the progress stream reports the cause.
    story.proxy.inject("UploadBundle", CallFault::Refuse(Code::NoSpace), usize::MAX);
    let request = v1::BackupNowRequest::default();
    let mut stream = client.backup_now(request).await.unwrap().into_inner();
    let mut reasons = Vec::new();
    let mut backup = None;
    while let Some(message) = stream.message().await.unwrap() {
        if message.waits_for.contains("injected by the test") {
            story.reset_proxy();
        }
        reasons.push(message.waits_for);
        backup = message.point;
    }
    reasons.dedup();
    assert_eq!(backup.unwrap().sequence, 1);
    assert_eq!(
        reasons.iter().map(|reason| reason.contains("injected by the test")).max(),
        Some(true),
        "{reasons:?}"
    );
    assert_eq!(reasons.last().map(String::as_str), Some(""), "{reasons:?}");
    stop.cancel();
    running.await.unwrap().unwrap();
}

#[tests::simulated]
async fn local_two_agents_in_one_directory_are_refused() {
    let mut story = AgentFixture::begin().await;
    let (stop, running) = start(&mut story);
    connect(&story).await;
    let second = agent::run(story.config(), story.env.clone(), CancellationToken::new());
    assert_eq!(second.await.unwrap_err().code(), Code::Busy);
    // The first agent's socket still responds.
    connect(&story).await;
    stop.cancel();
    running.await.unwrap().unwrap();
}
