//! Tests that restoring a backup with the status "incomplete" suggests the latest complete backup.

use proto_types::Code;
use serde_json::Value;
use tests::{Agent, SharedFleet};

#[tests::simulated]
async fn incomplete_backup_restore_suggests_latest_complete_backup() {
    let fleet = SharedFleet::fleet().await;
    let (conf, data) = (fleet.scratch("conf"), fleet.scratch("data"));
    std::fs::write(conf.join("a"), "first").expect("a file");
    std::fs::write(data.join("b"), "first").expect("a file");
    let table = |name, path| {
        format!("[[sources]]\nkind = \"directory\"\nname = {name:?}\npath = {path:?}\n")
    };
    let tables = table("conf", &conf) + &table("data", &data);
    let agent = Agent::enroll_with(&fleet, fleet.cluster(), &conf, &tables).await;
    let complete = format!("{}@{}", agent.cluster, agent.backup().await);
    std::fs::remove_dir_all(&data).expect("removed");
    for content in ["second", "third"] {
        std::fs::write(conf.join("a"), content).expect("a file");
        assert_eq!(agent.try_backup().await.error().0, "PARTIAL");
    }
    let out = fleet.scratch("out");
    let whole = agent.restore(&[], &out.join("whole")).await;
    whole.assert_refused("not proved", Code::Partial, &["source data"]);
    assert!(whole.stderr.contains(&format!("--backup {complete}")), "{whole:?}");
    assert_eq!(std::fs::read_to_string(out.join("whole/conf/a")).expect("restored"), "third");
    // A dry run and a partial restore also report it. Only the dry run exits with code 0.
    for (more, exit) in [(&["--dry-run"][..], 0), (&["--include", "b"], 6)] {
        let report =
            agent.restore(&[more, &["--source", "data"]].concat(), &out.join("part")).await;
        assert_eq!(report.exit, exit, "{report:?}");
        let report = report.json();
        assert_eq!(
            (&report["not_proved"][0]["source"], &report["newest_proved"]["point"]),
            (&"data".into(), &complete.as_str().into())
        );
    }
    // No other backup is suggested if the selected source is complete in this one.
    let report = agent.restore(&["--source", "conf"], &out.join("conf")).await.success().json();
    assert_eq!(report["newest_proved"], Value::Null);
}
