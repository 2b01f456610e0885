//! Tests of file change tracking: `history`, `backup diff`, and `changes` across clusters.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Instant;

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::CliOutput;
use tests::{Agent, Cli, Fleet, SharedFleet, text};

use crate::vault::backup::run_with_kek;

async fn with_keys(agents: &[&Agent], mut command: Command) -> CliOutput {
    command.args(agents.iter().flat_map(|agent| ["--kek".into(), agent.kek()]));
    let done = Cli::finish(command).await;
    println!("{}{}", done.stdout, done.stderr);
    done
}

/// Runs a command with these agents' cluster keys and human-readable output.
pub(crate) async fn run_human_output(agents: &[&Agent], arguments: &[&str]) -> CliOutput {
    with_keys(agents, agents[0].cli.table_command(arguments)).await
}

/// Runs a command with these agents' cluster keys and returns its JSON output.
pub(crate) async fn run_json_output(agents: &[&Agent], arguments: &[&str]) -> Value {
    with_keys(agents, agents[0].cli.command(arguments)).await.success().json()
}

/// Returns the list entry whose value at the JSON pointer equals `text`.
pub(crate) fn entry<'v>(list: &'v Value, pointer: &str, text: &str) -> &'v Value {
    let mut all = list.as_array().expect("a list").iter();
    let found = all.find(|one| one.pointer(pointer).is_some_and(|found| found == text));
    found.unwrap_or_else(|| panic!("no {text} in {list}"))
}

pub(crate) fn backup(agent: &Agent, number: u64) -> String {
    format!("{}@{number}", agent.cluster)
}

fn write(agent: &Agent, path: &str, content: impl AsRef<[u8]>) {
    let path = agent.source.join(path);
    std::fs::create_dir_all(path.parent().expect("a directory")).expect("made");
    std::fs::write(path, content).expect("written");
}

/// Enrolls a cluster with a directory source in which `*.key` files are keys.
async fn cluster(fleet: &Fleet, name: &str) -> Agent {
    Agent::enroll(fleet, name, &fleet.scratch(&format!("{name}/source")), &["*.key"]).await
}

#[tests::simulated]
async fn changes_show_file_diffs_and_hide_keys() {
    let fleet = SharedFleet::fleet().await;
    let agent = cluster(&fleet, fleet.cluster()).await;
    let mut backups = Vec::new();
    for (dish, fill) in [("soup", 1), ("stew", 2), ("pie\u{1b}[2J", 2)] {
        write(&agent, "menu", format!("today\n{dish}\n"));
        write(&agent, "safe.key", format!("hunter-{dish}\n"));
        write(&agent, "photo", [0, fill]);
        write(&agent, "huge", vec![b'a' + fill; 3 << 20]);
        write(&agent, "long", format!("{fill}\n").repeat(100));
        backups.push(backup(&agent, agent.backup().await));
    }
    std::fs::set_permissions(agent.source.join("menu"), PermissionsExt::from_mode(0o600))
        .expect("set");
    let private = agent.backup().await;

    let history = ["history", "menu", "--cluster", &agent.cluster];
    let states = &run_json_output(&[&agent], &history).await["items"][0]["states"];
    assert!(states[0]["lines"][0].as_str().is_some_and(|line| line.ends_with("-> 0600")));
    assert_eq!(states[2]["lines"], json!(["@@ line 1", "  today", "- soup", "+ stew"]));
    assert_eq!(
        (&states[2]["or_earlier"], &states[3]["or_earlier"]),
        (&json!(false), &json!(false))
    );
    let output = run_human_output(&[&agent], &history).await.success().stdout;
    assert!(output.contains("\n    - soup\n    + stew\n") && !output.contains('\u{1b}'));
    let brief = run_human_output(&[&agent], &[&history[..], &["--brief"]].concat()).await.success();
    assert!(!brief.stdout.contains("soup"));
    // Each version has its own key bundle.
    let keys =
        run_human_output(&[&agent], &["history", "safe.key", "--cluster", &agent.cluster]).await;
    assert_eq!(keys.stdout.matches("secret content differs (hidden)").count(), 2);

    let diff = ["backup", "diff", &backups[0], &backups[1]];
    let changed = &run_json_output(&[&agent], &diff).await["changed"];
    assert_eq!(entry(changed, "/new/path", "menu")["lines"][3], "+ stew");
    assert_eq!(entry(changed, "/new/path", "long")["more_lines"], 161);
    for (path, note) in [("safe.key", "hidden"), ("photo", "binary"), ("huge", "too large")] {
        let change = entry(changed, "/new/path", path);
        assert!(change["note"].as_str().is_some_and(|output| output.contains(note)), "{change}");
        assert_eq!((&change["lines"], &change["content"]), (&json!([]), &json!(true)));
    }
    let full = run_human_output(&[&agent], &[&diff[..], &["--no-truncate"]].concat())
        .await
        .success()
        .stdout;
    assert!(full.matches("    + 2\n").count() == 100 && !(full + &keys.stdout).contains("hunter"));
    let nowhere = run_with_kek(&agent, &[&diff[..], &["-n", "shop"]].concat()).await;
    nowhere.assert_refused("no such namespace", Code::NothingMatches, &["-n shop"]);

    // A set of exports can have gaps, like a fleet that has pruned backups.
    let mut from = vec!["history".to_owned(), "menu".into()];
    for name in [&backups[1], &backup(&agent, private)] {
        let file = fleet.scratch("files").join(name);
        let _ = agent.cli.json(&["backup", "export", "--backup", name, "--out", text(&file)]).await;
        from.extend(["--from".to_owned(), text(&file).to_owned()]);
    }
    let from: Vec<&str> = from.iter().map(String::as_str).collect();
    let output = run_human_output(&[&agent], &from).await.success().stdout;
    for part in ["\nbetween ", " or earlier ", "    - stew\n", "has 1 gap"] {
        assert!(output.contains(part), "{part}");
    }
}

#[tests::simulated]
async fn changes_between_clusters_compare_contents() {
    let fleet = SharedFleet::fleet().await;
    let one = cluster(&fleet, fleet.cluster()).await;
    let other = cluster(&fleet, &format!("{}-twin", fleet.cluster())).await;
    for (agent, dish) in [(&one, "soup"), (&other, "stew")] {
        write(agent, "menu", format!("{dish}\n"));
        write(agent, dish, "only here");
        write(agent, "other.key", format!("hunter-{dish}"));
        write(agent, "same.key", "hunter");
        write(agent, "same/large", vec![7; 3 << 20]);
        write(agent, "huge", vec![7; 33 << 20]);
    }
    let (old, new) = (backup(&one, one.backup().await), backup(&other, other.backup().await));
    let diff = ["backup", "diff", &old, &new];
    let output = run_human_output(&[&other, &one], &diff).await.success().stdout;
    let expected = "? file huge (may differ)\n    (not compared: large, and encrypted with different keys; same size, 33.0 MiB)\n\
                    ~ file menu (content)\n    @@ line 1\n    - soup\n    + stew\n\
                    ~ file other.key (content)\n    (secret content differs (hidden))\n\
                    - file soup\n+ file stew\n1 added, 1 removed, 2 changed, 1 not compared\n";
    assert_eq!(output, expected);
    let recovery = fleet.recovery_files().with_file_name("recovery.key");
    let by_recovery =
        one.cli.json(&[&diff[..], &["--recovery-key", text(&recovery)]].concat()).await;
    assert_eq!(by_recovery["changed"].as_array().map(Vec::len), Some(3));
    run_with_kek(&one, &diff).await.assert_refused("one key of two", Code::WrongKey, &[&new]);
}

#[tests::simulated]
async fn changes_group_clusters_and_report_unreadable_ones() {
    let fleet = Fleet::start_single().await;
    let mut agents = Vec::new();
    for (name, label) in [("dock", "env=prod"), ("quay", "env=prod"), ("lab", "env=test")] {
        let (source, labels) = (fleet.scratch(name), [label, "sea=north"]);
        let agent = Agent::enroll_labeled(&fleet, name, &source, &labels).await;
        write(&agent, "web/app.conf", format!("{name}\n1\n2\n3\nport = 1\n"));
        write(&agent, "till/prices", "1\n");
        let _ = agent.backup().await;
        agents.push(agent);
    }
    let [dock, quay, lab] = &agents[..] else { panic!("three") };
    write(quay, "till/prices", "too early\n");
    let _ = quay.backup().await;
    let mut times = Vec::new();
    for agent in [dock, lab, quay] {
        write(agent, "web/app.conf", format!("{}\n1\n2\n3\nport = 2\n", agent.cluster));
        let shown = agent.cli.json(&["backup", "show", &backup(agent, agent.backup().await)]).await;
        times.push(tests::agent::text(&shown, "committed"));
    }
    std::fs::remove_file(dock.source.join("till/prices")).expect("removed");
    let _ = dock.backup().await;

    let ask = ["changes", "--since", &times[0], "--cluster-selector", "env=prod,sea"];
    let answer = run_json_output(&[quay, dock], &ask).await;
    let groups = answer["groups"].as_array().expect("groups");
    let each = |list: &Value, key: &str| -> Value {
        list.as_array().expect("a list").iter().map(|one| one[key].clone()).collect()
    };
    let summarize = |of: &Value| {
        json!([of["within"], each(&of["clusters"], "old_point"), each(&of["changes"], "change")])
    };
    assert_eq!(
        groups.iter().map(summarize).collect::<Value>(),
        json!([["till", ["dock@2"], ["deleted"]], ["web", ["quay@2", "dock@1"], ["changed"]]])
    );
    assert_eq!(groups[1]["changes"][0]["lines"][4], "+ port = 2");
    // The omitted change is the modification time of the directory that lost a file.
    assert_eq!(
        (each(&answer["clusters"], "cluster"), &answer["left_out"]),
        (json!(["dock", "quay"]), &json!(1))
    );
    let all = run_json_output(&[quay, dock], &[&ask[..], &["--include-routine"]].concat()).await;
    assert_eq!(each(&all["groups"][0]["changes"], "path"), json!(["till", "till/prices"]));
    let early = run_json_output(&[quay, dock], &[&ask[..], &["--until", &times[1]]].concat()).await;
    assert_eq!(each(&early["groups"], "within"), json!(["web"]));
    assert_eq!(each(&early["groups"][0]["clusters"], "new_point"), json!(["dock@2"]));

    // Without one cluster's key, the others are still reported, and the unreadable one is named.
    let part = run_human_output(&[dock, lab], &["changes", "--since", &times[0]]).await;
    assert_eq!(part.exit, i32::from(Code::Partial.exit_code()));
    for expected in [
        "web  in 2 clusters\n",
        "      + port = 2\n",
        "2 of 3 clusters read",
        "quay: NOT READ: WRONG_KEY",
    ] {
        assert!(part.stdout.contains(expected), "{expected}");
    }
    let recovery = fleet.recovery_files().with_file_name("recovery.key");
    let whole = dock.cli.json(&["changes", "--recovery-key", text(&recovery)]).await;
    assert!(
        whole["clusters"][0]["notes"][0].as_str().is_some_and(|note| note.contains("first backup"))
    );
    assert_eq!(
        each(&entry(&whole["groups"], "/within", "web")["clusters"], "cluster"),
        json!(["quay", "lab", "dock"])
    );
    let (_, message) = run_with_kek(dock, &["history", "dock"]).await.error();
    assert!(message.contains("no object specified"), "{message}");
    for (arguments, code, expected) in [
        (&["--cluster", "quay"][..], Code::WrongKey, "quay"),
        (&["--cluster", "dock,mole"], Code::ClusterNotFound, "mole"),
        (&["--cluster-selector", "env=prd"], Code::NothingMatches, "env=prd"),
        (&["--cluster-selector", "env in prod"], Code::InvalidArgument, "env in prod"),
        (&["--cluster", "dock", "--source", "vault"], Code::NothingMatches, "--source vault"),
        (&["--since", "1h ago", "--until", "2h ago"], Code::InvalidArgument, "before --since"),
    ] {
        let (found, message) =
            run_with_kek(dock, &[&["changes"], arguments].concat()).await.error();
        assert!(
            found == code.as_str() && message.contains(expected),
            "{arguments:?}: {found} {message}"
        );
    }
}

#[tests::simulated]
async fn changes_are_reported_across_key_lineages() {
    let fleet = SharedFleet::fleet().await;
    let mut agent = cluster(&fleet, fleet.cluster()).await;
    write(&agent, "menu", "soup\n");
    write(&agent, "same", "as ever\n");
    let _ = agent.backup().await;
    agent.kill();
    let (former, another) =
        (fleet.scratch("keys").join("former"), fleet.scratch("keys").join("new"));
    std::fs::rename(agent.kek(), &former).expect("moved");
    let _ = agent.cli.json(&["agent", "init", "--dir", text(&another)]).await;
    std::fs::copy(another.join("kek.key"), agent.kek()).expect("copied");
    write(&agent, "menu", "stew\n");
    agent.start().await;
    let _ = agent.backup().await;

    let ask = ["changes", "--cluster", &agent.cluster];
    let both = run_json_output(&[&agent], &[&ask[..], &["--kek", text(&former)]].concat()).await;
    let changes = both["groups"][0]["changes"].as_array().expect("changes");
    assert_eq!((changes.len(), &changes[0]["change"]), (1, &json!("changed")));
    assert_eq!(changes[0]["lines"], json!(["@@ line 1", "- soup", "+ stew"]));
    let one = run_human_output(&[&agent], &ask).await;
    assert_eq!(one.exit, i32::from(Code::Partial.exit_code()));
    assert!(one.stdout.contains(&format!("NOT READ: {}: ", backup(&agent, 1))));
}

/// Set `STRONGROOM_CHANGES=FILES,POINTS` to run this as a benchmark.
#[tests::second_tier]
async fn changes_in_many_backups_are_reported_once() {
    let size = std::env::var("STRONGROOM_CHANGES").unwrap_or_else(|_| "100,25".to_owned());
    let numbers: Vec<usize> = size.split(',').map(|of| of.parse().expect("a number")).collect();
    let [files, backups] = numbers[..] else { panic!("FILES,POINTS") };
    let fleet = SharedFleet::fleet().await;
    let agent = cluster(&fleet, fleet.cluster()).await;
    let name = |number: usize| format!("space-{:03}/object-{number:05}", number / 100);
    let content = |number: usize, round: usize| {
        format!("{}round: {round}\n", format!("field: {number}\n").repeat(80))
    };
    (0..files).for_each(|number| write(&agent, &name(number), content(number, 0)));
    let mut last = agent.backup().await;
    for round in 1..backups {
        // Every tenth change modifies the same file.
        let number = if round % 10 == 0 { 0 } else { 1 + round * 37 % (files - 1) };
        write(&agent, &name(number), content(number, round));
        last = agent.backup().await;
    }
    let recent = agent.cli.json(&["backup", "show", &backup(&agent, last - 19)]).await;
    let timed = async |arguments: &[&str]| {
        let (mut times, mut answer) = (Vec::new(), Value::Null);
        for _ in 0..if files > 100 { 5 } else { 1 } {
            let began = Instant::now();
            let done = run_with_kek(&agent, arguments).await;
            times.push(began.elapsed());
            answer = done.success().json();
        }
        times.sort();
        println!("{arguments:?}: {times:.2?}");
        answer
    };
    let number = |answer: Value| {
        let groups = answer["groups"].as_array().expect("groups").iter();
        let changes = groups.flat_map(|group| group["changes"].as_array().expect("changes"));
        changes
            .filter(|change| change["lines"].as_array().is_some_and(|all| all.len() == 5))
            .count()
    };
    let changes = ["changes", "--cluster", &agent.cluster, "--since"];
    assert_eq!(number(timed(&[&changes[..], &["1d ago"]].concat()).await), backups - 1);
    let since = tests::agent::text(&recent, "committed");
    assert_eq!(number(timed(&[&changes[..], &[&since]].concat()).await), 20);
    let history = timed(&["history", &name(0), "--cluster", &agent.cluster]).await;
    assert_eq!(history["items"][0]["states"].as_array().map(Vec::len), Some(backups.div_ceil(10)));
    let diff = timed(&["backup", "diff", &backup(&agent, 1), &backup(&agent, last)]).await;
    assert_eq!(diff["changed"][0]["lines"][3], "- round: 0");
}
