//! Tests of how `agent.toml` settings affect a running agent.

use std::path::Path;

use serde_json::Value;
use tests::wait::until_true;
use tests::{Agent, SharedFleet, until};

/// Lists the backups of the agent's cluster, newest first.
async fn backups(agent: &Agent) -> Vec<Value> {
    let listed = agent.cli.json(&["backup", "list", "--cluster", &agent.cluster]).await;
    listed.as_array().expect("a list").clone()
}

fn source(name: &str, path: &Path, more: &str) -> String {
    format!("[[sources]]\nkind = \"directory\"\nname = \"{name}\"\npath = {path:?}\n{more}")
}

#[tests::simulated]
async fn agent_without_schedule_backs_up_once_and_warns() {
    const KIND: &str = "backups-not-scheduled";
    let fleet = SharedFleet::fleet().await;
    let [first, second] = ["first", "second"].map(|name| fleet.scratch(name));
    std::fs::write(first.join("conf"), "a = 1\n").expect("a file");
    let without_schedule = "[backups]\nstale_after_hours = 30\n";
    let tables = without_schedule.to_owned() + &source("first", &first, "");
    let mut agent = Agent::enroll_with(&fleet, fleet.cluster(), &first, &tables).await;
    until_true("a point that nobody asked for", async || backups(&agent).await.len() == 1).await;
    until_true("a finding says so", async || agent.has_finding(KIND).await).await;
    assert!(agent.log().tail().contains("no backups"), "{}", agent.log().tail());

    // A new source is backed up without a request, and adding a schedule clears the finding.
    agent.kill();
    let config = std::fs::read_to_string(agent.config()).expect("a config");
    let scheduled = config.replace(without_schedule, "[backups]\nschedule = \"0 0 1 1 *\"\n");
    let both = scheduled + &source("second", &second, "");
    std::fs::write(agent.config(), both).expect("written");
    agent.start().await;
    until("a point with the new source", async || {
        let newest = backups(&agent).await.swap_remove(0);
        let source_statuses = newest["proofs"].as_array().expect("proofs").len();
        (source_statuses == 2).then_some(())
    })
    .await;
    until_true("the finding is over", async || !agent.has_finding(KIND).await).await;
}

#[tests::simulated]
async fn agent_matches_file_names_containing_glob_characters() {
    let fleet = SharedFleet::fleet().await;
    let files = fleet.scratch("files");
    let names = ["site [eu].conf", "prod [eu].key", "{a,b}.conf", "other.conf"];
    for name in names {
        std::fs::write(files.join(name), name).expect("a file");
    }
    let more = "include = [\"site [eu].conf\", \"{a,b}.conf\", \"*.key\", \"gone [1].conf\"]\n\
                keys = [\"prod [eu].key\"]\n";
    let tables = source("conf", &files, more);
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &files, &tables).await;
    agent.backup().await;
    for (name, exists) in names.into_iter().zip([true, true, true, false]) {
        let to = fleet.scratch("restored").join(name);
        std::fs::create_dir(&to).expect("made");
        let done = agent.restore(&["--include", name], &to).await;
        assert_eq!(done.exit == 0, exists, "{name}: {done:?}");
        assert_eq!(to.join(name).is_file(), exists, "{name}");
        assert_eq!(std::fs::read_dir(&to).expect("listed").count(), usize::from(exists));
    }
    let to = fleet.scratch("one-of-two");
    let done = agent.restore(&["--include", names[0], "--include", "typo"], &to).await;
    assert_eq!(done.success().json()["unmet"], serde_json::json!(["--include typo"]));
    let findings = agent.findings().await;
    let message = findings[0]["message"].as_str().expect("a finding");
    assert_eq!(findings[0]["kind"], "source-pattern-unmatched", "{findings}");
    // The pattern itself never leaves this machine (invariant K1).
    assert!(message.starts_with("1 pattern") && !findings.to_string().contains("gone"));
    assert!(agent.log().tail().contains("gone [1].conf"), "{}", agent.log().tail());
}

#[tests::simulated]
async fn agent_reports_emptied_source_and_holds_last_backup() {
    const KIND: &str = "source-emptied";
    let fleet = SharedFleet::fleet().await;
    let (files, away) = (fleet.scratch("files"), fleet.scratch("away").join("files"));
    std::fs::create_dir(files.join("volume")).expect("made");
    for name in ["volume/secret-plan", "volume/b"] {
        std::fs::write(files.join(name), name).expect("a file");
    }
    let tables = source("conf", &files, "");
    let mut agent = Agent::enroll_with(&fleet, fleet.cluster(), &files, &tables).await;
    let unmount = || {
        std::fs::rename(files.join("volume"), &away).expect("moved");
        std::fs::create_dir(files.join("volume")).expect("made");
    };
    let full = agent.backup().await;
    unmount();
    agent.backup().await;
    let findings = agent.findings().await;
    assert_eq!((&findings[0]["kind"], &findings[0]["subject"]), (&KIND.into(), &"conf".into()));
    let message = findings[0]["message"].as_str().expect("words");
    let expected = format!("the source had 2 items and now has 0; last good backup: {full}");
    assert_eq!(message, expected);
    assert!(!findings.to_string().contains("secret-plan"), "invariant K1");
    assert_eq!(findings[0]["held_points"], serde_json::json!([full]));

    // Remount the volume.
    std::fs::remove_dir(files.join("volume")).expect("removed");
    std::fs::rename(&away, files.join("volume")).expect("moved");
    agent.backup().await;
    assert!(!agent.has_finding(KIND).await);

    // Once a user clears the finding, a restarted agent does not raise it again.
    unmount();
    agent.backup().await;
    let clear = ["finding", "clear", "--kind", KIND, "--subject", "conf", "--cluster"];
    let _ = agent.cli.run(&[&clear[..], &[agent.cluster.as_str()]].concat()).await.success();
    agent.kill();
    agent.start().await;
    agent.backup().await;
    assert!(!agent.has_finding(KIND).await);
    let notes = agent.directory().join("losses.json");
    let notes = std::fs::read_to_string(notes).expect("notes");
    assert!(!notes.contains("\"is_raised\""), "{notes}");
}
