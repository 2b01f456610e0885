//! Tests how many requests and sequential round trips commands need.

use std::collections::BTreeMap;

use proto::identity::{Principal, Role};
use proto_types::NodeId;
use tests::cli::Cli;
use tests::faults::malicious_coordinator::MaliciousCoordinator;
use tests::{Agent, SharedFleet, round_trips, text};

#[tests::simulated]
async fn restore_of_one_file_takes_few_round_trips() {
    let fleet = SharedFleet::fleet().await;
    let source = fleet.scratch("source");
    for number in 0..20 {
        std::fs::write(source.join(format!("other-{number}")), "other").expect("written");
    }
    let agent = Agent::enroll(&fleet, fleet.cluster(), &source, &[]).await;
    for content in ["soup", "lentil stew"] {
        std::fs::write(source.join("menu"), content).expect("written");
        let _ = agent.backup().await;
    }
    let out = fleet.scratch("out").join("restored");
    let restore = agent.restore(&["--include", "menu"], &out);
    let (output, trips) = round_trips("restore", restore).await;
    let _ = output.success();
    assert_eq!(std::fs::read(out.join("menu")).expect("restored"), b"lentil stew");
    // Three to connect, then the backup, the audit event of the start, the content, and the audit
    // event of the result together with the check for a new CA.
    assert!((3.0..8.0).contains(&trips), "{trips}");
}

#[tests::simulated(second_tier)]
async fn history_round_trips_do_not_grow_with_backups() {
    let fleet = SharedFleet::fleet().await;
    let source = fleet.scratch("source");
    let agent = Agent::enroll(&fleet, fleet.cluster(), &source, &[]).await;
    let kek = agent.kek();
    let which = ["--cluster", &agent.cluster, "--kek", text(&kek)];
    let mut counts = Vec::new();
    for numbers in [1..=100, 101..=300] {
        let backups = *numbers.end();
        for number in numbers {
            std::fs::write(source.join("menu"), "o".repeat(number)).expect("written");
            let _ = agent.backup().await;
        }
        let history = [&["history", "menu"][..], &which[..]].concat();
        let (history, history_trips) = round_trips("history", agent.cli.json(&history)).await;
        assert_eq!(history["items"][0]["states"].as_array().expect("a list").len(), backups);

        let changes = [&["changes"][..], &which[..]].concat();
        let (changes, changes_trips) = round_trips("changes", agent.cli.json(&changes)).await;
        assert!(!changes["groups"].as_array().expect("a list").is_empty(), "{changes}");
        counts.push([history_trips, changes_trips]);
    }
    for (few, many) in counts[0].into_iter().zip(counts[1]) {
        assert!(many < 10.0 && many < few + 0.9, "{counts:?}");
    }
}

#[tests::simulated]
async fn changes_makes_five_requests_for_each_cluster() {
    let fleet = SharedFleet::fleet().await;
    let (source, mut agents) = (fleet.scratch("source"), Vec::new());
    for cluster in ["harbour", "quay"] {
        agents.push(Agent::enroll(&fleet, cluster, &source, &[]).await);
    }
    for dish in ["soup", "lentil stew", "pie", "grilled fish"] {
        std::fs::write(source.join("menu"), dish).expect("written");
        for agent in &agents {
            let _ = agent.backup().await;
        }
    }
    let certificate = fleet.pki.issue("proxy", Principal::Coordinator(NodeId::new(1)));
    let admin = fleet.user(Role::Admin);
    let proxy = MaliciousCoordinator::start(&certificate, &fleet.address(1), &admin).await;
    proxy.enable_bulk_reads();
    let cli = Cli::for_fleet(&fleet.scratch("user"), &[proxy.address()], admin.files());
    let keks = [agents[0].kek(), agents[1].kek()];
    let changes = cli.json(&["changes", "--kek", text(&keks[0]), "--kek", text(&keks[1])]).await;
    assert!(!changes["groups"].as_array().expect("a list").is_empty(), "{changes}");

    let traffic = proxy.take_traffic().into_iter();
    let mut calls: BTreeMap<_, _> = traffic.map(|(method, it)| (method, it.calls)).collect();
    calls.retain(|method, _| {
        !["ListClusters", "GetAuthority", "ListFindings"].contains(&method.as_str())
    });
    // The list, the newest backup, the other manifests, the contents and the release.
    assert!(calls.values().sum::<usize>() <= 5 * agents.len(), "{calls:?}");
    assert_eq!(calls.get("EndReadLease"), Some(&agents.len()), "{calls:?}");
}
