//! Tests notifications and the heartbeat against webhook receivers on the simulated network.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use proto::identity::{Principal, Role};
use proto::v1;
use proto_types::{Code, NodeId, lock};
use ring::{digest, hmac};
use serde_json::Value;
use tests::faults::crash_points::noise;
use tests::faults::malicious_coordinator::{CallFault, MaliciousCoordinator};
use tests::fleet::{TestFleetSettings, metrics};
use tests::host::ports::Port;
use tests::wait::{until, until_with_timeout};
use tests::{Agent, Cli, Fleet, TestPrincipal};
use tokio::time::Instant;

/// The secret part of every URL.
const TOKEN: &str = "t0k3n-in-the-url";
/// A status with which the receiver never responds.
const HANG: u16 = 0;
const RETRY_AFTER: Duration = Duration::from_secs(40);
/// Longer than the backoff and the pause between messages can be in these tests.
const DEADLINE: Duration = Duration::from_secs(420);

#[derive(Clone)]
struct ReceivedRequest {
    at: Instant,
    headers: HeaderMap,
    body: String,
    status: u16,
}

impl ReceivedRequest {
    fn header(&self, name: &str) -> &str {
        self.headers[name].to_str().unwrap()
    }

    fn events(&self) -> Vec<Value> {
        let body: Value = serde_json::from_str(&self.body).unwrap();
        body["data"]["events"].as_array().unwrap().clone()
    }
}

/// The status with which one path responds, and the requests that it received.
type Route = (u16, Vec<ReceivedRequest>);

/// An HTTP server with one path for each receiver.
pub(crate) struct Receivers {
    port: Port,
    routes: Arc<Mutex<BTreeMap<String, Route>>>,
}

impl Receivers {
    pub(crate) async fn start() -> Self {
        let (env, port) = (tests::env(), Port::reserve());
        let mut listener = env.net.listen(&port.address()).await.unwrap();
        let routes = Arc::<Mutex<BTreeMap<String, Route>>>::default();
        let shared = routes.clone();
        tokio::spawn(async move {
            while let Ok(connection) = listener.accept().await {
                let routes = shared.clone();
                let service = hyper::service::service_fn(move |it| respond(routes.clone(), it));
                let server = hyper::server::conn::http1::Builder::new();
                tokio::spawn(server.serve_connection(TokioIo::new(connection), service));
            }
        });
        Self { port, routes }
    }

    pub(crate) fn url(&self, name: &str) -> String {
        format!("http://{}/{name}?{TOKEN}", self.port.address())
    }

    pub(crate) fn respond_with(&self, name: &str, status: u16) {
        lock(&self.routes).entry(format!("/{name}")).or_default().0 = status;
    }

    fn requests(&self, name: &str) -> Vec<ReceivedRequest> {
        lock(&self.routes)[&format!("/{name}")].1.clone()
    }

    /// Returns the events of each JSON message that a receiver got.
    pub(crate) fn messages(&self, name: &str) -> Vec<Vec<Value>> {
        self.requests(name).iter().map(ReceivedRequest::events).collect()
    }

    /// Returns the body of each request that a receiver got.
    pub(crate) fn bodies(&self, name: &str) -> Vec<Value> {
        self.requests(name).iter().map(|it| serde_json::from_str(&it.body).unwrap()).collect()
    }

    /// Waits for the first request that `is` accepts.
    async fn request(&self, name: &str, is: impl Fn(&ReceivedRequest) -> bool) -> ReceivedRequest {
        let find = async || self.requests(name).into_iter().find(&is);
        until_with_timeout(DEADLINE, &format!("{name} receives a request"), find).await
    }

    /// Waits until a receiver has accepted an event of this type for `harbour`.
    async fn event(&self, name: &str, wanted: &str) -> ReceivedRequest {
        let is_it = |event: &Value| event["type"] == wanted && event["cluster"] == "harbour";
        self.request(name, |it| it.status == 200 && it.events().iter().any(is_it)).await
    }
}

async fn respond(
    routes: Arc<Mutex<BTreeMap<String, Route>>>,
    request: Request<Incoming>,
) -> Result<Response<String>, Infallible> {
    let (head, body) = request.into_parts();
    // The sender may have been killed.
    let Ok(body) = body.collect().await else { return Ok(Response::default()) };
    let body = String::from_utf8(body.to_bytes().to_vec()).unwrap();
    let status = {
        let mut routes = lock(&routes);
        let (status, requests) = routes.get_mut(head.uri.path()).unwrap();
        let (at, headers) = (Instant::now(), head.headers);
        requests.push(ReceivedRequest { at, headers, body, status: *status });
        *status
    };
    if status == HANG {
        std::future::pending::<()>().await;
    }
    let mut response = Response::builder().status(status);
    if status == 429 {
        response = response.header("retry-after", RETRY_AFTER.as_secs());
    }
    // Many servers repeat the URL in their error pages.
    Ok(response.body(head.uri.to_string()).unwrap())
}

async fn start_fleet(receivers: &Receivers) -> Fleet {
    let mut extra = format!("[heartbeat]\nurl = '{}'\n", receivers.url("heartbeat"));
    extra.push_str("interval_seconds = 10\n");
    receivers.respond_with("heartbeat", 200);
    for (name, format) in [("pager", "json"), ("chat", "slack"), ("slow", "json")] {
        let url = receivers.url(name);
        extra.push_str(&format!(
            "[[notify]]\nname = '{name}'\nformat = '{format}'\nurl = '{url}'\n"
        ));
        receivers.respond_with(name, 200);
    }
    Fleet::start_with(TestFleetSettings { extra, ..TestFleetSettings::default() }).await
}

fn assert_signed(request: &ReceivedRequest, url: &str) {
    let key =
        hmac::Key::new(hmac::HMAC_SHA256, digest::digest(&digest::SHA256, url.as_bytes()).as_ref());
    let (id, time) = (request.header("webhook-id"), request.header("webhook-timestamp"));
    let tag = hmac::sign(&key, format!("{id}.{time}.{}", request.body).as_bytes());
    assert_eq!(request.header("webhook-signature"), format!("v1,{}", STANDARD.encode(tag)));
}

/// Asserts that the URLs are in no log, metric or data directory.
async fn assert_urls_are_secret(fleet: &Fleet) {
    for id in fleet.running() {
        assert!(!metrics::scrape(&fleet.node(id).metrics_address()).await.contains(TOKEN));
    }
    for node in [1, 2, 3].map(|id| fleet.node(id)) {
        assert!(!node.log().text().contains(TOKEN));
        let mut paths = vec![node.data().to_owned()];
        while let Some(path) = paths.pop() {
            if let Ok(entries) = std::fs::read_dir(&path) {
                paths.extend(entries.map(|entry| entry.unwrap().path()));
            } else if let Ok(bytes) = std::fs::read(&path) {
                assert_eq!(memchr::memmem::find(&bytes, TOKEN.as_bytes()), None, "{path:?}");
            }
        }
    }
}

#[tests::simulated(second_tier)]
async fn notifications_survive_an_outage_and_a_leader_change() {
    let receivers = Receivers::start().await;
    let mut fleet = start_fleet(&receivers).await;
    let cli = fleet.admin_cli();
    let source = fleet.scratch("source");
    std::fs::write(source.join("file"), "content").unwrap();
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    agent.backup().await;

    let tested = cli.json(&["fleet", "test-notifications"]).await;
    assert_eq!(tested["receivers"].as_array().unwrap().len(), 4, "{tested}");
    let test = receivers.request("pager", |it| it.body.contains("strongroom.test")).await;
    assert_signed(&test, &receivers.url("pager"));

    // The cluster misses its RPO while one receiver is down, one is rate limited, and one hangs.
    let policy = fleet.scratch("policy").join("fleet.yaml");
    std::fs::write(&policy, "policies: [{name: all, clusters: {}, rpo: 1min}]\n").unwrap();
    for (name, status) in [("pager", 503), ("chat", 429), ("slow", HANG)] {
        receivers.respond_with(name, status);
    }
    cli.json(&["policy", "apply", policy.to_str().unwrap()]).await;
    let limited = receivers.request("chat", |it| it.status == 429).await;
    receivers.respond_with("chat", 200);
    let retried = receivers.request("chat", |it| it.at > limited.at).await;
    assert!(retried.at - limited.at >= RETRY_AFTER && retried.body == limited.body);
    receivers.request("chat", |it| it.body.contains("Not protected: rpo-missed\\nharbour")).await;
    let failed = receivers.request("pager", |it| it.status == 503).await;

    // The problem ends before the receiver returns, and the leader is lost.
    std::fs::write(&policy, "policies: [{name: all, clusters: {}, rpo: 2h}]\n").unwrap();
    agent.backup().await;
    cli.json(&["policy", "apply", policy.to_str().unwrap()]).await;
    receivers.request("chat", |it| it.body.contains("Now protected\\nharbour")).await;
    let leader = fleet.leader().await;
    fleet.node_mut(leader).kill();
    receivers.respond_with("pager", 200);
    let delivered = receivers.request("pager", |it| it.at > failed.at && it.status == 200).await;
    assert_eq!(delivered.header("webhook-id"), failed.header("webhook-id"));
    assert_eq!(delivered.body, failed.body);
    assert_signed(&delivered, &receivers.url("pager"));
    for wanted in ["finding.opened", "cluster.unprotected", "finding.cleared", "cluster.protected"]
    {
        receivers.event("pager", wanted).await;
    }
    let events = receivers.requests("pager").into_iter().flat_map(|it| it.events());
    let verdicts = events.filter(|event| event["type"] == "cluster.unprotected");
    let ids: BTreeSet<String> = verdicts.map(|event| event["id"].to_string()).collect();
    assert_eq!(ids.len(), 1, "the new leader reported the verdict again");

    // The hanging receiver has delayed neither the others nor the heartbeat.
    let hung = receivers.request("slow", |it| it.status == HANG).await;
    let beats = receivers.requests("heartbeat");
    assert!(beats.iter().any(|it| it.at > hung.at && it.at - hung.at < Duration::from_secs(13)));
    let output = fleet.admin_cli().run(&["fleet", "test-notifications"]).await;
    output.assert_refused("a hanging receiver", Code::Unavailable, &["did not reach 1 receiver"]);
    assert!(output.stdout.contains("no response") && !output.stdout.contains(TOKEN));
    let report = "notification-failing (warning)\\nthe fleet (slow)";
    receivers.request("chat", |it| it.body.contains(report)).await;
    let address = fleet.node(fleet.leader().await).metrics_address();
    let series = "strongroom_notification_backlog_events{receiver=\"slow\"}";
    assert!(metrics::value(&address, series).await >= Some(4.0));
    receivers.respond_with("slow", 200);
    receivers.event("slow", "cluster.protected").await;
    receivers.request("chat", |it| it.body.contains("cleared: notification-failing")).await;
    assert_urls_are_secret(&fleet).await;
}

#[tests::simulated]
async fn heartbeat_stops_while_the_leader_has_no_quorum() {
    let receivers = Receivers::start().await;
    let mut fleet = start_fleet(&receivers).await;
    let followers = Fleet::others(fleet.leader().await);
    let now = Instant::now();
    let last = receivers.request("heartbeat", |it| it.at > now).await;
    for id in followers {
        fleet.node_mut(id).kill();
    }
    // Three intervals of virtual time.
    tokio::time::sleep(Duration::from_secs(30)).await;
    let later = || receivers.requests("heartbeat").into_iter().find(|it| it.at > last.at);
    assert!(later().is_none());
    fleet.start_node(followers[0]).await;
    until("the heartbeat resumes", async || later()).await;
}

#[tests::simulated(second_tier)]
async fn silent_agent_and_approved_deletion_are_notified() {
    let receivers = Receivers::start().await;
    let url = receivers.url("pager");
    let extra = format!(
        "[[notify]]\nname = 'duty'\nformat = 'pagerduty'\nrouting_key = 'k'\nurl = '{url}'\n"
    );
    receivers.respond_with("pager", 202);
    let fleet = Fleet::start_with(TestFleetSettings { extra, ..TestFleetSettings::single() }).await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("file"), "content").unwrap();
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    agent.backup().await;
    agent.kill();
    let killed = Instant::now();
    let opened = receivers
        .request("pager", |it| it.body.contains("harbour: continuous backup has stopped"))
        .await;
    assert!((295..330).contains(&(opened.at - killed).as_secs()), "{:?}", opened.at - killed);
    agent.start().await;
    let opened: Value = serde_json::from_str(&opened.body).unwrap();
    let key = opened["dedup_key"].as_str().unwrap();
    receivers.request("pager", |it| it.body.contains(key) && it.body.contains("resolve")).await;

    agent.cli.json(&["cluster", "revoke", "harbour"]).await;
    let change = agent.cli.json(&["cluster", "delete", "harbour"]).await;
    receivers.request("pager", |it| it.body.contains("requested the deletion")).await;
    let bob = Principal::User { name: "bob".to_owned(), role: Role::Admin };
    let bob =
        Cli::for_fleet(&fleet.scratch("bob"), &fleet.addresses(), &fleet.pki.issue("bob", bob));
    bob.json(&["pending", "approve", &change["act"].to_string()]).await;
    receivers.request("pager", |it| it.body.contains("harbour: bob approved the deletion")).await;
}

#[tests::simulated(second_tier)]
async fn one_backup_that_fails_on_a_full_bucket_unprotects_the_cluster() {
    let receivers = Receivers::start().await;
    receivers.respond_with("ops", 200);
    let extra = format!("[[notify]]\nurl = '{}'\n", receivers.url("ops"));
    let fleet = Fleet::start_with(TestFleetSettings { extra, ..TestFleetSettings::single() }).await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("file"), noise(300_000, 1)).unwrap();
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    agent.backup().await;

    // Simulated coordinators cannot use a bucket, so a proxy answers as they do when it is full.
    agent.stop().await;
    let caller = TestPrincipal::from_files(&fleet.pki.issue("caller", Principal::Agent(agent.id)));
    let certificate = fleet.pki.issue("proxy", Principal::Coordinator(NodeId::new(1)));
    let proxy = MaliciousCoordinator::start(&certificate, &fleet.address(1), &caller).await;
    proxy.rewrite("OpenAgentSession", |it: &mut v1::OpenAgentSessionResponse| {
        it.coordinators.clear()
    });
    proxy.rewrite("Attend", |it: &mut v1::AttendResponse| it.coordinators.clear());
    let config = std::fs::read_to_string(agent.config()).unwrap();
    std::fs::write(agent.config(), config.replace(&fleet.address(1), &proxy.address())).unwrap();
    agent.start().await;
    proxy.inject("UploadBundle", CallFault::Refuse(Code::Unavailable), usize::MAX);
    std::fs::write(source.join("file"), noise(300_000, 2)).unwrap();
    assert_ne!(agent.try_backup().await.exit, 0);
    let opened = receivers.request("ops", |it| it.body.contains("cluster.unprotected")).await;
    assert!(opened.body.contains("backup-failing"), "{}", opened.body);
    proxy.reset();
    agent.cli.json(&["backup", "now", "--cluster", "harbour"]).await;
    receivers.request("ops", |it| it.body.contains("cluster.protected")).await;
}
