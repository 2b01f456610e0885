//! Tests of the notification decisions against the real state machine.

use std::collections::BTreeMap;
use std::path::Path;

use coordinator_config::Config;
use coordinator_config::notifications::{MessageFormat, signing_keys};
use coordinator_core::{
    ClearFinding, Command, FindingKey, FindingScope, InitFleet, LogContext, Loss, PrincipalId,
    RaiseFinding, RaiseLevel, RecordDelivery, RecoveryPublicKey, RegisterCluster, Request,
    RevokeParty, State, Voters, apply,
};
use proto_types::{ClusterId, LogIndex, LogTime, NodeId, Sequence, Severity, SigningPublicKey};
use serde_json::{Value, json};

use super::batch::{self, NotificationMessage};
use super::causes::SYMPTOMS;
use super::changes::{ChangeTracker, REMOVAL_DELAY_MS, changed_verdicts};
use super::schedule::{DeliverySchedule, retry_after_ms};
use super::webhook::rejection_reason;
use super::{json as json_format, pagerduty, slack, teams};

const HOUR_MS: u64 = 3_600_000;
/// A valid public key: the Ed25519 base point.
const SIGNING_KEY: [u8; 32] = {
    let mut key = [0x66; 32];
    key[0] = 0x58;
    key
};

/// Returns a config with the receivers `json`, `slack` and `prod`.
fn config() -> Config {
    let (id, key) = ("1".repeat(32), "1".repeat(64));
    let text = format!(
        "node_id = 1\nname = 'a'\ndata_dir = 'd'\nlisten = 'a:1'\njoin = true\nmembers = []\n\
         tls = {{ca = 'c', certificate = 'c', key = 'k'}}\n\
         [fleet]\nid = '{id}'\nname = 'home'\nrecovery_hpke = '{key}'\nrecovery_signing = '{key}'\n\
         [[notify]]\nname = 'json'\nurl_file = 'u'\n\
         [[notify]]\nname = 'slack'\nurl_file = 'u'\nformat = 'slack'\n\
         [[notify]]\nname = 'prod'\nurl_file = 'u'\nselector = 'env!=dev'\nmin_severity = 'critical'\n"
    );
    Config::parse(&text, Path::new("/")).unwrap()
}

fn cluster(number: u16) -> ClusterId {
    let mut bytes = [7; 16];
    bytes[..2].copy_from_slice(&number.to_be_bytes());
    ClusterId::from_bytes(bytes)
}

fn key(scope: FindingScope, kind: &str) -> FindingKey {
    FindingKey { scope, kind: kind.to_owned(), subject: String::new(), loss: 0 }
}

/// A leader with its state, whose time starts at one hour.
struct TestLeader {
    config: Config,
    state: State,
    tracker: ChangeTracker,
    now: u64,
    is_outage: bool,
}

impl TestLeader {
    /// Registers clusters without backups. Those with odd numbers are labeled `env=dev`.
    fn new(clusters: u16) -> Self {
        let (state, tracker) = Default::default();
        let mut leader = Self { config: config(), state, tracker, now: HOUR_MS, is_outage: false };
        leader.run(Command::RaiseLevel(RaiseLevel { to: proto_types::Level::RUNNING }));
        let recovery = RecoveryPublicKey { hpke: [1; 32], signing: [2; 32] };
        let (fleet, name) = (leader.config.fleet.id, "home".to_owned());
        leader.run(Command::InitFleet(InitFleet { fleet, name, recovery }));
        for number in 0..clusters {
            let env = ["prod", "dev"][usize::from(number % 2)];
            leader.run(Command::RegisterCluster(RegisterCluster {
                cluster: cluster(number),
                name: format!("c{number}"),
                signing_key: SigningPublicKey::from_bytes(SIGNING_KEY),
                labels: [("env".to_owned(), env.to_owned())].into(),
                kube_system_uid: None,
            }));
        }
        leader
    }

    fn run(&mut self, command: Command) {
        let time = LogTime::from_millis(self.now);
        let request = Request { time, ..crate::raft::core_request(None, command) };
        let log = LogContext { index: LogIndex::new(1), voters: &Voters::default() };
        let outcome = apply(&mut self.state, &request, &log).outcome;
        assert!(outcome.refusal().is_none(), "{outcome:?}");
    }

    fn raise(&mut self, key: FindingKey, severity: Severity, message: &str) {
        let (message, remedy) = (message.to_owned(), "fix it".to_owned());
        self.run(
            RaiseFinding { key, severity, message, remedy, held: Vec::new(), loss: None }.into(),
        );
    }

    /// Runs one round, and returns the number of its commands.
    fn round(&mut self) -> usize {
        let changed =
            changed_verdicts(&self.state, LogTime::from_millis(self.now), self.is_outage, |_| None);
        let config = &self.config.notifications;
        let commands = self.tracker.commands(config, &self.state, changed, self.now);
        let count = commands.len();
        commands.into_iter().for_each(|command| self.run(command));
        count
    }

    /// Delivers the whole backlog of the receiver with this index.
    fn deliver(&mut self, index: usize) -> Vec<NotificationMessage> {
        let receiver = self.config.notifications.receivers[index].clone();
        let progress = |state: &State| state.notifications().progress(&receiver.name).unwrap();
        let record = |delivered, sending| {
            let receiver = receiver.name.clone();
            Command::RecordDelivery(RecordDelivery { receiver, delivered, sending })
        };
        let mut messages = Vec::new();
        loop {
            let (state, delivered) = (&self.state, progress(&self.state).delivered);
            if !batch::has_news(&receiver, state, delivered) {
                return messages;
            }
            let end = batch::message_end(&receiver, state, delivered);
            self.run(record(delivered, end));
            let (state, sending) = (&self.state, progress(&self.state));
            messages.push(NotificationMessage::sending(
                &self.config.fleet,
                &receiver,
                state,
                sending,
            ));
            self.run(record(end, end));
        }
    }
}

fn section_texts(message: &NotificationMessage) -> Vec<String> {
    let body = slack::render(message);
    let blocks = body["blocks"].as_array().unwrap();
    assert!(blocks.len() <= 50 && body.to_string().len() < 20_000, "{body}");
    let sections = blocks.iter().filter(|block| block["type"] == "section");
    let text = |block: &Value| {
        assert_eq!(block["text"]["type"], "plain_text");
        block["text"]["text"].as_str().unwrap().to_owned()
    };
    sections.map(text).collect()
}

#[test]
fn two_thousand_failing_clusters_give_few_messages() {
    let mut leader = TestLeader::new(2000);
    assert_eq!([leader.round(), leader.round(), leader.round()], [1, 0, 0], "they are still new");
    leader.now += HOUR_MS;
    assert_eq!([leader.round(), leader.round(), leader.round()], [0, 20, 0]);
    leader.tracker = ChangeTracker::default();
    assert_eq!([leader.round(), leader.round()], [0, 0], "a new leader repeats nothing");

    let bodies: Vec<Value> = leader.deliver(0).iter().map(json_format::render).collect();
    assert_eq!(bodies.len(), 2);
    for body in &bodies {
        assert_eq!(body["data"]["events"].as_array().unwrap().len(), 1000);
        assert!(body.to_string().len() < 320 << 10);
    }
    let first = &bodies[0]["data"]["events"][0];
    assert_eq!([&first["type"], &first["kind"]], ["cluster.unprotected", "no-backup"]);
    assert_eq!(first["details"]["labels"], json!({"env": "prod"}));
    let messages = leader.deliver(1);
    let texts = section_texts(&messages[0]);
    assert_eq!((messages.len(), texts.len()), (1, 2));
    assert!(texts[1].contains(" and 1990 more\n"), "{texts:?}");
    assert_eq!(leader.deliver(2)[0].events.len(), 1000);
}

#[test]
fn parts_of_a_split_message_have_each_event_once() {
    let mut leader = TestLeader::new(0);
    leader.round();
    for kind in ["a", "b", "c", "d"] {
        leader.raise(key(FindingScope::Fleet, kind), Severity::Warning, "open");
    }
    let record = |delivered, sending| {
        Command::RecordDelivery(RecordDelivery { receiver: "json".to_owned(), delivered, sending })
    };
    leader.run(record(0, 3));
    let mut ids = Vec::new();
    for expected in [vec![1, 2], vec![3]] {
        let (config, queue) = (&leader.config, leader.state.notifications());
        let receiver = &config.notifications.receivers[0];
        let part = batch::first_part(receiver, &leader.state, queue.progress("json").unwrap(), 2);
        let message = NotificationMessage::sending(&config.fleet, receiver, &leader.state, part);
        assert_eq!(message.events.iter().map(|it| it.0).collect::<Vec<u64>>(), expected);
        ids.push(message.id);
        leader.run(record(part.sending, part.sending));
    }
    assert_ne!(ids[0], ids[1]);
}

#[test]
fn enabling_notifications_replays_nothing() {
    let mut leader = TestLeader::new(2);
    leader.raise(key(FindingScope::Fleet, "old"), Severity::Critical, "old");
    leader.now += HOUR_MS;
    assert_eq!([leader.round(), leader.round(), leader.round(), leader.round()], [1, 0, 1, 0]);
    assert_eq!(leader.state.notifications().last(), 0);
}

#[test]
fn filters_keep_a_finding_that_falls_below_the_minimum() {
    let mut leader = TestLeader::new(2);
    leader.round();
    let [prod, dev] = [0, 1].map(|number| key(FindingScope::Cluster(cluster(number)), "a"));
    leader.raise(key(FindingScope::Fleet, "a"), Severity::Warning, "of the fleet");
    leader.raise(dev, Severity::Critical, "not selected");
    leader.raise(prod.clone(), Severity::Warning, "too low");
    leader.raise(prod.clone(), Severity::Critical, "worse");
    leader.raise(prod.clone(), Severity::Info, "better");
    leader.run(Command::ClearFinding(ClearFinding { key: prod }));
    let messages = leader.deliver(2);
    let texts: Vec<&str> = messages[0].events.iter().map(|it| it.1.message.as_str()).collect();
    assert_eq!(texts, ["worse", "better"]);
}

#[test]
fn slack_shows_hostile_text_as_text_and_omits_no_kind() {
    let mut leader = TestLeader::new(1);
    leader.round();
    let of = |kind: &str| key(FindingScope::Cluster(cluster(0)), kind);
    let hostile = FindingKey { subject: "<@U1>".to_owned(), ..of("a") };
    leader.raise(hostile.clone(), Severity::Critical, "<!channel> &\n<https://x|y>");
    leader.run(Command::ClearFinding(ClearFinding { key: hostile }));
    assert_eq!(
        section_texts(&leader.deliver(1)[0])[1],
        "Finding opened and cleared: a (critical)\nc0 (&lt;@U1&gt;)\n\
         It was: &lt;!channel&gt; &amp; &lt;https://x|y&gt;"
    );
    for number in 0..30 {
        leader.raise(of(&format!("k{number}")), Severity::Warning, &"<".repeat(1024));
    }
    let groups: Vec<usize> =
        leader.deliver(1).iter().map(|it| section_texts(it).len() - 1).collect();
    assert_eq!(groups, [12, 12, 6]);
}

#[test]
fn remedy_has_complete_commands_and_preview_names_the_problem() {
    let mut leader = TestLeader::new(1);
    leader.round();
    let raise = RaiseFinding {
        key: key(FindingScope::Cluster(cluster(0)), "a"),
        severity: Severity::Warning,
        message: "lost".to_owned(),
        remedy: "`strongroom restore --backup ID` `strongroom finding clear`".to_owned(),
        held: vec![Sequence::new(2)],
        loss: None,
    };
    leader.run(raise.into());
    let messages = leader.deliver(1);
    assert_eq!(
        messages[0].events[0].1.remedy,
        "`strongroom restore --backup c0@2 --to restored-c0-2` `strongroom finding clear --kind a --cluster c0`"
    );
    let preview = slack::render(&messages[0])["text"].to_string();
    assert_eq!(preview, "\"c0: lost\"");
}

#[test]
fn loss_opens_one_incident_that_its_repair_resolves() {
    let mut leader = TestLeader::new(1);
    leader.round();
    let mut report = |id: u64, severity: Severity| {
        let last_good = Sequence::new(id - 1);
        leader.run(Command::RaiseFinding(RaiseFinding {
            key: FindingKey {
                loss: id,
                ..key(FindingScope::Cluster(cluster(0)), "source-mass-deletion")
            },
            severity,
            message: "namespace *shop* was deleted at 02:52 UTC; 9 of 20 items".to_owned(),
            remedy: "`strongroom finding clear`".to_owned(),
            held: vec![last_good],
            loss: Some(Loss { last_good, ..Loss::default() }),
        }));
        let message = leader.deliver(2).pop().expect("a critical receiver is notified");
        let [body] = &pagerduty::render(&message, "key", Severity::Critical)[..] else { panic!() };
        (body.clone(), message)
    };
    let ((first, message), (second, _)) =
        (report(5, Severity::Warning), report(9, Severity::Warning));
    let (repaired, _) = report(5, Severity::Info);
    let sentence = "c0: namespace *shop* was deleted at 02:52 UTC";
    assert_eq!([&first["event_action"], &first["routing_key"]], ["trigger", "key"]);
    let payload = &first["payload"];
    assert_eq!(
        [&payload["summary"], &payload["severity"], &payload["source"]],
        [sentence, "critical", "c0"]
    );
    assert_eq!(payload["custom_details"]["fix"], "`strongroom finding clear c0 --loss 5`");
    assert_ne!(second["dedup_key"], first["dedup_key"]);
    assert_eq!(
        (&repaired["event_action"], &repaired["dedup_key"]),
        (&json!("resolve"), &first["dedup_key"])
    );

    assert_eq!(slack::render(&message)["text"], sentence);
    let card = &teams::render(&message)["attachments"][0];
    assert_eq!(card["contentType"], "application/vnd.microsoft.card.adaptive");
    let run = &card["content"]["body"][0]["inlines"][0];
    assert_eq!([&run["type"], &run["text"]], ["TextRun", sentence]);
}

#[test]
fn new_reason_of_an_unprotected_cluster_leads_its_event() {
    let mut leader = TestLeader::new(1);
    leader.round();
    leader.now += HOUR_MS;
    assert_eq!([leader.round(), leader.round()], [0, 1]);
    leader.deliver(1);
    leader.raise(
        key(FindingScope::Cluster(cluster(0)), "backup-failing"),
        Severity::Critical,
        "full",
    );
    assert_eq!([leader.round(), leader.round()], [1, 0]);
    let message = leader.deliver(1).remove(0);
    assert!(message.events.iter().map(|it| &it.1.key.kind).eq(["critical-finding"]));
    assert_eq!(slack::render(&message)["text"], "c0 is not protected: full (backup-failing)");
}

/// A leader whose receiver 2 is PagerDuty, with the summaries of the open alerts by key.
struct PagedLeader(TestLeader, BTreeMap<String, String>);

impl PagedLeader {
    fn new(clusters: u16) -> Self {
        let mut leader = TestLeader::new(clusters);
        leader.config.notifications.receivers[2].format = MessageFormat::PagerDuty;
        leader.round();
        leader.now += HOUR_MS;
        Self(leader, BTreeMap::new())
    }

    /// Delivers all changes, and returns the summaries of the triggered and of the open alerts.
    fn page(&mut self) -> [Vec<String>; 2] {
        self.0.round();
        self.0.round();
        let (messages, mut triggered) = (self.0.deliver(2), Vec::new());
        let least = self.0.config.notifications.receivers[2].min_severity;
        for body in messages.iter().flat_map(|it| pagerduty::render(it, "k", least)) {
            let key = body["dedup_key"].as_str().unwrap().to_owned();
            self.1.remove(&key);
            if let Some(summary) = body["payload"]["summary"].as_str() {
                triggered.push(summary.to_owned());
                self.1.insert(key, summary.to_owned());
            }
        }
        let mut open: Vec<String> = self.1.values().cloned().collect();
        open.sort();
        [triggered, open]
    }
}

const NO_BACKUP: &str = "c0 is not protected: no backups yet (no-backup)";

#[test]
fn selective_receiver_gets_one_bucket_alert_without_its_text() {
    let mut paged = PagedLeader::new(0);
    let of = |node| key(FindingScope::Node(NodeId::new(node)), "bucket-unreachable");
    (1..=3).for_each(|node| paged.0.raise(of(node), Severity::Critical, "names another cluster"));
    let [_, open] = paged.page();
    assert_eq!(
        open,
        ["coordinator 3 of fleet home: the finding bucket-unreachable affects every cluster"]
    );
    for (node, left) in [(3, 1), (1, 1), (2, 0)] {
        paged.0.run(Command::ClearFinding(ClearFinding { key: of(node) }));
        assert_eq!(paged.page()[1].len(), left, "{node}");
    }
}

#[test]
fn bucket_alert_covers_the_warnings_that_the_outage_causes() {
    let mut paged = PagedLeader::new(0);
    let receiver = &mut paged.0.config.notifications.receivers[2];
    (receiver.selector, receiver.min_severity) = (Default::default(), Severity::Warning);
    let outage = key(FindingScope::Node(NodeId::new(1)), "bucket-unreachable");
    let symptom = key(FindingScope::Fleet, "audit-behind");
    paged.0.raise(outage.clone(), Severity::Critical, "down");
    paged.0.raise(symptom.clone(), Severity::Warning, "behind");
    assert_eq!(paged.page()[1].len(), 1);
    for (key, left) in [(outage, 1), (symptom.clone(), 0)] {
        paged.0.run(Command::ClearFinding(ClearFinding { key }));
        assert_eq!(paged.page()[1].len(), left);
    }
    paged.0.raise(symptom, Severity::Warning, "behind");
    assert_eq!(paged.page()[1].len(), 1, "without an outage, it has its own alert");
}

#[test]
fn outage_delays_new_symptoms_and_resolves_nothing() {
    let mut paged = PagedLeader::new(1);
    assert_eq!(paged.page()[1], [NO_BACKUP]);
    paged.0.is_outage = true;
    let of = |kind| key(FindingScope::Cluster(cluster(0)), kind);
    paged.0.raise(of("backup-failing"), Severity::Critical, "failing");
    assert_eq!(paged.page(), [vec![], vec![NO_BACKUP]]);
    paged.0.raise(of("agent-disk-full"), Severity::Critical, "full");
    assert!(paged.page()[0].contains(&"c0: full".to_owned()));
    // The verdict is the only report of the symptom, so another finding must not replace it.
    paged.0.is_outage = false;
    paged.0.raise(of("other"), Severity::Critical, "other");
    assert_eq!(paged.page()[0], ["c0 is not protected: failing (backup-failing)", "c0: other"]);
}

#[test]
fn revocation_ends_all_alerts_except_for_losses() {
    let mut paged = PagedLeader::new(1);
    let of = |kind| key(FindingScope::Cluster(cluster(0)), kind);
    paged.page();
    paged.0.raise(of("agent-disk-full"), Severity::Critical, "full");
    paged.0.run(Command::RaiseFinding(RaiseFinding {
        key: FindingKey { loss: 2, ..of("source-mass-deletion") },
        severity: Severity::Warning,
        message: "lost".to_owned(),
        remedy: "restore it".to_owned(),
        held: vec![Sequence::new(1)],
        loss: Some(Loss { last_good: Sequence::new(1), ..Loss::default() }),
    }));
    assert_eq!(paged.page()[1].len(), 3);
    paged.0.is_outage = true;
    paged.0.run(Command::RevokeParty(RevokeParty { party: PrincipalId::Agent(cluster(0)) }));
    assert_eq!(paged.page(), [["c0: the agent is revoked, so backups stopped"], ["c0: lost"]]);
    paged.0.raise(of("late"), Severity::Critical, "muted");
    assert_eq!(paged.page(), [vec![], vec!["c0: lost"]]);

    // A new agent is revoked before the next round.
    let party = PrincipalId::Agent(cluster(0));
    let (generation, ends) = (1, LogTime::ZERO);
    let renewal = coordinator_core::RecordCertificate { party: party.clone(), generation, ends };
    paged.0.run(Command::RecordCertificate(renewal));
    paged.0.run(Command::RevokeParty(RevokeParty { party }));
    assert_eq!(paged.page()[0], ["c0: the agent is revoked, so backups stopped"]);
    assert!(paged.page()[0].is_empty());
}

#[test]
fn prometheus_rules_have_the_same_symptoms() {
    let rules = include_str!("../../../deploy/prometheus/strongroom.rules.yml");
    let lists = rules.lines().filter(|line| line.contains("and on (job) strongroom:outage"));
    let kinds: Vec<&str> = lists.flat_map(|line| line.split(['"', '|'])).collect();
    assert!(SYMPTOMS.iter().all(|kind| kinds.contains(kind)), "{kinds:?}");
}

#[test]
fn rejection_keeps_the_reason_but_no_secret() {
    for (body, expected) in [
        ("channel_is_archived", "channel_is_archived"),
        (r#"{"message": "invalid", "errors": ["Length is\nincorrect"]}"#, "Length is incorrect"),
        (r#"{"error": {"code": "Off", "message": "It is disabled"}}"#, "It is disabled"),
        ("Cannot POST /services%2Fs3cr3tTOKEN", "Cannot POST [hidden]"),
        ("unknown key r0utingkey", "unknown key [hidden]"),
        ("<html>Bad Gateway</html>", ""),
    ] {
        let secrets = "https://hooks.example/services/S3cr3tToken R0UTINGKEY";
        assert_eq!(rejection_reason(body.as_bytes(), secrets), expected);
    }
}

#[test]
fn overflow_is_reported_in_both_formats() {
    let mut leader = TestLeader::new(0);
    leader.round();
    for _ in 0..5002 {
        let key = key(FindingScope::Fleet, "a");
        leader.raise(key.clone(), Severity::Warning, "again");
        leader.run(Command::ClearFinding(ClearFinding { key }));
    }
    let messages = leader.deliver(0);
    assert_eq!(json_format::render(&messages[0])["data"]["dropped_events"], 4);
    assert_eq!(messages.iter().map(|it| it.dropped + it.events.len() as u64).sum::<u64>(), 10_004);
    assert!(section_texts(&leader.deliver(1)[0])[0].contains("dropped 4 earlier events"));
}

#[test]
fn missing_receiver_is_removed_late_and_with_a_finding() {
    let mut leader = TestLeader::new(0);
    leader.round();
    leader.config.notifications.receivers.truncate(2);
    assert_eq!(leader.round(), 0);
    leader.now += REMOVAL_DELAY_MS;
    leader.round();
    assert!(leader.state.notifications().receivers().eq(["json", "slack"]));
    let messages = leader.deliver(0);
    let key = &messages[0].events[0].1.key;
    assert_eq!([&key.kind, &key.subject], ["notification-receiver-removed", "prod"]);
}

#[test]
fn steady_events_are_grouped_and_failures_back_off() {
    let times = |schedule: &mut DeliverySchedule, act: fn(&mut DeliverySchedule, u64)| {
        let mut sent = Vec::new();
        for second in 0..700 {
            if schedule.is_due(second * 1000) {
                act(schedule, second * 1000);
                sent.push(second);
            }
        }
        sent
    };
    let busy = times(&mut DeliverySchedule::default(), |it, now| it.succeeded(now, false));
    assert_eq!(busy, [5, 15, 35, 75, 155, 275, 395, 515, 635]);
    let down = times(&mut DeliverySchedule::default(), |it, now| it.failed(now, 0, 0));
    assert_eq!(down, [5, 10, 20, 40, 80, 160, 320, 620]);
    let limited = times(&mut DeliverySchedule::default(), |it, now| it.failed(now, 250_000, 0));
    assert_eq!(limited, [5, 255, 505]);
}

#[test]
fn retry_after_takes_seconds_or_a_date_up_to_an_hour() {
    let now = LogTime::from_millis(784_111_747_000);
    for (header, expected) in [
        (" 120", 120_000),
        ("Sun, 06 Nov 1994 08:49:37 GMT", 30_000),
        ("Sun, 06 Nov 1994 08:00:00 GMT", 0),
        ("Mon, 07 Nov 1994 08:49:37 GMT", HOUR_MS),
        ("99999999999999999999999", HOUR_MS),
        ("-1", 0),
        ("", 0),
    ] {
        assert_eq!(retry_after_ms(header, now), expected, "{header}");
    }
}

#[test]
fn random_retry_after_never_exceeds_an_hour() {
    let now = LogTime::from_millis(784_111_747_000);
    for seed in 0..2000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let seconds = random.u64(..7200);
        let mut header = seconds.to_string();
        assert_eq!(retry_after_ms(&header, now), (seconds * 1000).min(HOUR_MS), "seed {seed}");
        if random.bool() {
            header = "Sun, 06 Nov 1994 08:49:37 GMT".to_owned();
        }
        let start = random.usize(..header.len());
        let end = (start + random.usize(..5)).min(header.len());
        let pieces = ["", " ", "-", "+2359", "(", ":", "0", "9999", "99999999999999999", "\u{e9}"];
        header.replace_range(start..end, random.choice(pieces).unwrap());
        assert!(retry_after_ms(&header, now) <= HOUR_MS, "seed {seed}: {header}");
    }
}

/// The test vector of the Standard Webhooks libraries.
#[test]
fn signature_matches_the_standard_webhooks_vector() {
    let keys = signing_keys("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").unwrap();
    let (id, body) = ("msg_p5jXN8AQM9LWM0D4loKWxJek", r#"{"test": 2432232314}"#);
    let signature = json_format::signature(&keys, id, 1_614_265_330, body);
    assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
}
