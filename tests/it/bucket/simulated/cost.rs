//! Counts the requests that a fleet sends to its object store.

use std::collections::BTreeMap;

use super::{SimulatedFleet, pass};

/// The interval of the most expensive periodic work, in seconds.
const PERIOD: u64 = 300;
/// The number of backups per full catalog record.
const BACKUPS: u32 = 17;

/// Numbers of requests by method and directory.
type RequestCounts = BTreeMap<String, f64>;

/// Counts the requests in one period that begins with `backups` backups, `pause` seconds apart.
async fn count(it: &SimulatedFleet, backups: u32, pause: u64) -> RequestCounts {
    it.store.take_requests();
    let work = async {
        for _ in 0..backups {
            it.back_up(&format!("content {}", fastrand::u32(..))).await;
            pass(pause).await;
        }
    };
    tokio::join!(work, pass(PERIOD));
    let mut counts = RequestCounts::new();
    for request in it.store.take_requests() {
        let (method, name) = request.split_once(' ').unwrap();
        let directory = name.split('/').next().filter(|it| it.len() != 2).unwrap_or("bundles");
        *counts.entry(format!("{method} {directory}")).or_default() += 1.0;
    }
    counts
}

/// Prints the requests per backup beyond those of an idle period, and returns their sum.
fn per_backup(what: &str, mut counts: RequestCounts, idle: &RequestCounts, backups: u32) -> f64 {
    for (request, count) in &mut counts {
        *count = (*count - idle.get(request).unwrap_or(&0.0)) / f64::from(backups);
    }
    let sum = counts.values().sum();
    println!("{what}: {sum:.1} requests: {counts:.1?}");
    sum
}

#[tests::simulated(second_tier)]
async fn bucket_requests_stay_within_the_budget() {
    let it = SimulatedFleet::start(BACKUPS + 1).await;
    it.back_up("first").await;
    pass(70).await;
    let idle = count(&it, 0, 0).await;
    let per_day = idle.values().sum::<f64>() * 86_400.0 / PERIOD as f64;
    println!("idle: {per_day} requests a day; in {PERIOD} s: {idle:?}");

    let busy = count(&it, BACKUPS, 2).await;
    let listings = busy.get("LIST ").copied().unwrap_or_default();
    let small = per_backup("a small backup", busy, &idle, BACKUPS);
    let mut pruning = count(&it, 4, 60).await;
    // Pruning also reads all kept backups back, which has a budget of its own.
    pruning.insert("GET bundles".to_owned(), pruning["PUT bundles"]);
    let pruning = per_backup("one that prunes another", pruning, &idle, 4);
    assert!(per_day <= 15_000.0 && !idle.contains_key("PUT signs"));
    assert!(listings <= 1.0, "backups list the whole bucket");
    assert!(small <= 10.0 && pruning <= 25.0);
}
