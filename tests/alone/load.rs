//! Load test with concurrent well-behaved and hostile clients. For a long run, use
//! `cargo run --release -p tests -- soak`.

use std::time::Duration;

use tests::faults::netns::NamespaceNetwork;
use tests::skip::skip;
use tests::suites::load::{self, LoadTestOptions, MEMORY_MAX};

#[test]
fn load_from_hostile_clients_spares_commits_and_memory() {
    if NamespaceNetwork::create(1).is_none() {
        skip(
            "load_from_hostile_clients_spares_commits_and_memory",
            "network namespaces are not permitted to this user",
        );
        return;
    }
    let _turn = crate::exclusive_lock();
    let lasts = Duration::from_secs(10);
    let report = load::run(LoadTestOptions { lasts, crowd: 600, history: 0, verbose: false });
    assert!(report.failed.is_empty(), "{:#?}", report.failed);
    for (node, held) in (1..).zip(&report.nodes) {
        let (peak, before) = (held.peak() >> 20, held.before.memory >> 20);
        assert!(held.peak() < MEMORY_MAX, "node {node} took {peak} MiB, before {before} MiB");
    }
}
