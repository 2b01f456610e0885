//! Tests finding a deleted file in older backups: `history` lists its versions, and the
//! `restore` error names the last backup that has it.

use proto_types::Code;
use serde_json::Value;
use tests::{Agent, Cli, SharedFleet};

/// Returns each change with its first and last backup, newest first.
fn states(history: &Value) -> Vec<(String, String, String)> {
    let items = history["items"].as_array().expect("a list");
    assert_eq!(items.len(), 1, "{history}");
    let text = |state: &Value, key: &str| state[key].as_str().expect("a text").to_owned();
    let states = items[0]["states"].as_array().expect("a list").iter();
    let state = |s: &Value| (text(s, "change"), text(s, "first_point"), text(s, "last_point"));
    states.map(state).collect()
}

#[tests::simulated]
async fn history_finds_deleted_file() {
    let fleet = SharedFleet::fleet().await;
    let source = fleet.scratch("source");
    let menu = source.join("menu[1].txt");
    std::fs::write(source.join("prices"), "1").expect("written");
    let agent = Agent::enroll(&fleet, fleet.cluster(), &source, &[]).await;
    let _ = agent.backup().await;
    std::fs::write(&menu, "soup").expect("written");
    let soup = agent.backup().await;
    std::fs::write(source.join("prices"), "2").expect("written");
    let same = agent.backup().await;
    std::fs::write(&menu, "stew").expect("written");
    let stew = agent.backup().await;
    std::fs::remove_file(&menu).expect("removed");
    let gone = agent.backup().await;
    let unchanged = agent.backup().await;
    let backup = |number: u64| format!("{}@{number}", agent.cluster);

    // The newest backup lacks the file, so the error offers to reverse its deletion.
    let out = fleet.scratch("out").join("restored");
    let lost = agent.restore(&["--include", "menu*"], &out).await;
    let parts = ["menu[1].txt", "--deleted --since"];
    lost.assert_refused("what is gone", Code::NothingMatches, &parts);
    let never = agent.restore(&["--include", "desserts"], &out).await;
    never.assert_refused(
        "what never was",
        Code::NothingMatches,
        &["no other backup", &agent.cluster],
    );
    assert!(!out.exists());

    let kek = agent.kek();
    let kek = kek.to_str().expect("UTF-8");
    let ask = ["history", "menu[1].txt", "--cluster", &agent.cluster, "--kek", kek];
    let (given, to) = (backup(gone), out.to_str().expect("UTF-8"));
    let by_id = ["restore", &given, "--include", "menu*", "--to", to, "--kek", kek];
    let how = format!("restore {} --deleted --since", agent.cluster);
    agent.cli.run(&by_id).await.assert_refused("a positional ID", Code::NothingMatches, &[&how]);
    let history = agent.cli.json(&ask).await;
    let state = |change: &str, first, last| (change.to_owned(), backup(first), backup(last));
    assert_eq!(
        states(&history),
        [
            state("deleted", gone, unchanged),
            state("changed", stew, stew),
            state("added", soup, same)
        ]
    );
    assert_eq!(history["points"].as_u64(), Some(unchanged), "{history}");
    // The printed command works.
    let command = history["items"][0]["states"][2]["command"].as_str().expect("a command");
    let words = shlex::split(&command.replace("--to restored", &format!("--to {}", out.display())));
    let words: Vec<&str> = words.iter().flatten().skip(1).map(String::as_str).collect();
    let _ = agent.cli.run(&words).await.success();
    let back = std::fs::read(out.join("menu[1].txt")).expect("it is back");
    assert_eq!((back.as_slice(), out.join("prices").exists()), (&b"soup"[..], false));

    // Exports give the same history for the backups that they contain, without a coordinator.
    let mut from = vec!["history".to_owned(), "menu[1].txt".into()];
    from.extend(["--kek".into(), kek.to_owned()]);
    for number in [soup, gone, stew] {
        let file = fleet.scratch("files").join(format!("{number}.srx"));
        let file = file.to_str().expect("UTF-8").to_owned();
        let export = ["backup", "export", "--backup", &backup(number), "--out", &file];
        let _ = agent.cli.json(&export).await;
        from.extend(["--from".into(), file]);
    }
    let from: Vec<&str> = from.iter().map(String::as_str).collect();
    assert_eq!(
        states(&Cli::without_user().json(&from).await),
        [state("deleted", gone, gone), state("changed", stew, stew), state("added", soup, soup)]
    );
}
