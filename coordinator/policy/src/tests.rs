//! Tests for parsing retention policy files.

use coordinator_core::{
    Command, InitFleet, Labels, LogContext, RaiseLevel, RecoveryPublicKey, RegisterCluster,
    Request, RetentionPlan, State, Voters, apply,
};
use proptest::prelude::*;
use proto_types::{ClusterId, FleetId, Level, LogIndex, LogTime, NodeId, SigningPublicKey};

use super::*;

const FLEET: &str = "\
# What is promised.
version: 1
time_zone: Europe/Berlin
policies:
  - name: everywhere
    clusters: {}
    keep: {last: 10, daily: 14, monthly: 12}
  - name: production
    clusters: {env: prod, tier: [gold, silver], zone: {not: lab}}
    keep:
      hourly: 48
      daily: 7
      within: 36h
";

fn parse(text: &str) -> Result<PolicyFile, String> {
    PolicyFile::parse("f.yaml", text).map_err(|error| error.message().to_owned())
}

fn labels(text: &str) -> Labels {
    let pairs = text.split_whitespace().filter_map(|label| label.split_once('='));
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

fn kept(file: &PolicyFile, with: &str) -> String {
    match RetentionPlan::of(Some(&file.policies), &labels(with)) {
        RetentionPlan::Everything => "everything".to_owned(),
        RetentionPlan::Rules(keep, _) => keep.to_string(),
    }
}

/// Returns a file with one policy.
fn one(clusters: &str, keep: &str) -> String {
    format!("version: 1\npolicies:\n  - name: a\n    clusters: {clusters}\n    keep: {keep}\n")
}

#[test]
fn policies_combine_and_record_line_numbers() {
    let file = parse(FLEET).unwrap();
    let (all, both) = (
        "last: 10, daily: 14, monthly: 12",
        "last: 10, within: 36h, hourly: 48, daily: 14, monthly: 12",
    );
    assert_eq!(kept(&file, "env=prod tier=gold"), both);
    assert_eq!(kept(&file, "env=prod tier=silver zone=a"), both);
    for with in ["", "env=prod", "env=prod tier=iron", "env=prod tier=gold zone=lab"] {
        assert_eq!(kept(&file, with), all, "{with}");
    }
    assert_eq!(file.policies.list[1].lines, [0, 13, 11, 12, 0, 0, 0]);
    assert_eq!(file.policies.zone.name(), "Europe/Berlin");
    assert_eq!(kept(&parse(&one("{a: b}", "{daily: 1}")).unwrap(), ""), "everything");
}

#[test]
fn policy_files_accept_equivalent_formats() {
    let right = parse(FLEET).unwrap().policies;
    let json = r#"{"version": "1", "time_zone": "europe/berlin", "policies": [
        {"name": "production", "keep": {"hourly": 48, "daily": "7", "within": "1 Day 12 Hours"},
         "clusters": {"env": ["prod"], "tier": ["silver", "gold"], "zone": {"not": ["lab"]}}},
        {"name": "everywhere", "clusters": {}, "keep": {"last": 10, "daily": 14, "monthly": 12, "yearly": 0}}]}"#;
    for text in [
        FLEET.replace('\n', "\r\n"),
        format!("---\n{}", FLEET.replace("# What", "# Gr\u{fc}\u{df}e \u{1f511}").trim_end()),
        FLEET.replace("36h", "P1DT12H"),
        FLEET.replace("36h", "36h0m0s"),
        FLEET.replace("36h", "35h60m"),
        json.to_owned(),
    ] {
        assert!(parse(&text).unwrap().policies.is_equivalent_to(&right), "{text}");
    }
    let anchors = "version: 1\npolicies:\n- {name: a, clusters: &c {n: 1}, keep: &k {daily: 3}}\n\
                   - {name: b, clusters: *c, keep: {<<: *k, hourly: 2}}\n";
    assert_eq!(kept(&parse(anchors).unwrap(), "n=1"), "hourly: 2, daily: 3");
}

#[test]
fn protection_settings_need_no_version_or_keep() {
    let policy =
        |settings| parse(&format!("policies:\n  - name: a\n    clusters: {{}}\n    {settings}"));
    let file = policy("schedule: '0 * * * *'\n    rpo: 90m\n    drill: weekly").unwrap();
    let settings = &file.policies.list[0].protection;
    assert_eq!((&*settings.schedule, settings.lines), ("0 * * * *", [4, 5, 6]));
    assert_eq!((settings.rpo_seconds, settings.drill_seconds), (5400, 7 * 86_400));
    assert_eq!(kept(&file, ""), "everything");
    for alone in ["schedule: '0 3 * * *'", "rpo: 1d", "drill: 36h"] {
        assert!(policy(alone).unwrap().policies.are_valid(), "{alone}");
    }
    // A backup takes time, so the RPO must be longer than the interval.
    assert!(policy("schedule: '0 * * * *'\n    rpo: 1h").is_err());
}

#[test]
fn the_example_is_a_policy_file() {
    assert_eq!(parse(include_str!("../../../deploy/fleet.yaml")).unwrap().tests(), 2);
}

#[test]
fn labels_keep_their_source_text() {
    for text in ["no", "True", "1.10", "007", "0x1F", "1e3", "1_000", "2026-01-01", "\u{e4}"] {
        let file =
            parse(&one(&format!("{{\u{f6}: {text}, {text}: [{text}]}}"), "{daily: 1}")).unwrap();
        assert_eq!(kept(&file, &format!("\u{f6}={text} {text}={text}")), "daily: 1", "{text}");
    }
}

#[test]
fn what_fails_validation_reports_its_line() {
    let keep = |keep| one("{}", keep);
    let test = |test| format!("{}tests:\n  - {test}\n", keep("{daily: 1}"));
    for (text, expected) in [
        (String::new(), &["line 1:", "map"][..]),
        ("version: 1".into(), &["line 1:", "missing policies"]),
        ("version: 2\npolicies: []".into(), &["line 1:", "unsupported"]),
        ("version: 1\npolicies:".into(), &["policies", "list"]),
        ("version: 1\nversion: 1".into(), &["line 2:", "YAML", "duplicate"]),
        ("version: 1\n\tpolicies: [".into(), &["found a tab"]),
        (format!("{FLEET}---\n{FLEET}"), &["YAML"]),
        (FLEET.replace("Berlin", "Bonn"), &["line 3:", "\"Europe/Bonn\""]),
        (FLEET.replace("production", "everywhere"), &["line 8:", "everywhere"]),
        (FLEET.replace("production", "Prod"), &["line 8: \"Prod\""]),
        (format!("{FLEET}    rto: 15m\n"), &["line 14:", "\"rto\"", "name"]),
        (format!("{FLEET}    rpo: 0s\n"), &["line 14: \"0s\"", "rpo"]),
        (format!("{FLEET}    rpo: 15\n"), &["line 14: \"15\"", "rpo"]),
        (format!("{FLEET}    drill: 59min\n"), &["line 14: \"59min\"", "at least 1h"]),
        (format!("{FLEET}    schedule: often\n"), &["line 14:"]),
        (format!("{FLEET}    schedule: '* * * * * *'\n"), &["line 14:", "five cron fields"]),
        (
            format!("{FLEET}    schedule: '0 3 * * *'\n    rpo: 2h\n"),
            &["line 14: the schedule cannot meet the RPO of 2h on line 15"],
        ),
        ("policies:\n  - {name: a, clusters: {}}".into(), &["line 2:", "missing keep"]),
        (format!("{FLEET}drill: 1\n"), &["line 14:", "\"drill\""]),
        (FLEET.replace("    clusters: {}\n", ""), &["line 5:", "missing clusters"]),
        (one("", "{daily: 1}"), &["clusters", "{env: prod}"]),
        (one("{env: }", "{daily: 1}"), &["line 4: \"env\""]),
        (one("{env:prod}", "{daily: 1}"), &["line 4: \"env:prod\""]),
        (one("{env: !not prod}", "{daily: 1}"), &["line 4:", "YAML"]),
        (one("\n      env:\n        not: a, b", "{daily: 1}"), &["line 6: \"a, b\""]),
        (one("{env: []}", "{daily: 1}"), &["line 4:", "string"]),
        (one("{env: {in: [a]}}", "{daily: 1}"), &["line 4:", "\"in\""]),
        (one(&format!("{{a: {}}}", "x".repeat(5000)), "{daily: 1}"), &["4096 bytes"]),
        (keep("{last: 5}"), &["line 5: `last`"]),
        (keep("{last: 5, daily: 0}"), &["line 5: `last`"]),
        (keep("{}"), &["line 5: keep", "no rule"]),
        (keep("{dayly: 1}"), &["line 5:", "\"dayly\""]),
        (keep("{daily: -1}"), &["line 5: daily", "integer"]),
        (keep("{daily: 1.5}"), &["line 5: daily", "integer"]),
        (keep("{daily: 14d}"), &["line 5: daily", "integer"]),
        (keep("{within: 7}"), &["line 5: \"7\""]),
        (keep("{within: 6m}"), &["line 5: \"6m\""]),
        (keep("{within: 1d6m}"), &["line 5:", "90min"]),
        (keep("{within: 1y}"), &["line 5: \"1y\"", "days"]),
        (keep("{within: -1d}"), &["line 5:", "30min"]),
        (test("{cluster: a}"), &["line 7: a test needs"]),
        (test("{cluster: a, expect: {rpo: 1h}}"), &["line 7:", "\"rpo\""]),
        (test("{clusters: {}}"), &["line 7: a test needs"]),
        (" ".repeat(BYTES_MAX + 1), &["256 KiB"]),
    ] {
        let refused = parse(&text).err().unwrap_or_else(|| panic!("taken: {text}"));
        assert!(
            refused.starts_with("f.yaml ") && expected.iter().all(|part| refused.contains(part)),
            "{text:.400}: {refused}"
        );
        assert!(!refused.to_lowercase().contains("options"), "{refused}");
    }
    let both = parse(&format!("{FLEET}    rpo: x\n    drill: x\n")).unwrap_err();
    assert!(both.contains("line 14") && both.contains("line 15"), "{both}");
}

#[test]
fn within_explains_why_a_bare_m_is_rejected() {
    let with = |duration| parse(&FLEET.replace("36h", duration));
    assert!(with("90m").unwrap_err().contains("90min"));
    assert!(with("90min").is_ok() && with("1h30m").is_ok());
}

#[test]
fn a_test_that_fails_refuses_the_file() {
    let mut state = State::new();
    let voters = Voters::of([NodeId::new(1)].into());
    let log = LogContext { index: LogIndex::new(1), voters: &voters };
    let mut run = |command| {
        let time = LogTime::from_millis(1_795_219_200_000);
        let request = Request { session: None, digest: 0, time, sender: None, command };
        assert!(apply(&mut state, &request, &log).outcome.refusal().is_none());
    };
    let recovery = RecoveryPublicKey { hpke: [1; 32], signing: [2; 32] };
    let fleet = FleetId::from_bytes([7; 16]);
    run(Command::InitFleet(InitFleet { fleet, name: "home".to_owned(), recovery }));
    run(Command::RaiseLevel(RaiseLevel { to: Level::new(2) }));
    for (n, name, with) in [(1, "harbour", "env=prod tier=gold"), (2, "quay", "env=prod")] {
        let register = RegisterCluster {
            cluster: ClusterId::from_bytes([n; 16]),
            name: name.to_owned(),
            signing_key: SigningPublicKey::from_bytes([n; 32]),
            labels: labels(with),
            kube_system_uid: None,
        };
        run(Command::RegisterCluster(register));
    }
    for (test, fails) in [
        ("{cluster: harbour, expect: {keep: {hourly: 48, daily: 14, yearly: 0}}}", None),
        ("{clusters: {env: prod}, at_least: 2, expect: {keep: {daily: 14}}}", None),
        (
            "{cluster: harbour, expect: {keep: {daily: 7}}}",
            Some("harbour has daily: 14, expected 7"),
        ),
        ("{cluster: dock, expect: {keep: {daily: 7}}}", Some("the fleet has no cluster dock")),
        (
            "{clusters: {env: prod}, at_least: 3}",
            Some("the selector matches 2 clusters, expected at least 3"),
        ),
        ("{clusters: {}, expect: {keep: {hourly: 48}}}", Some("quay has hourly: 0, expected 48")),
        (
            "{clusters: {env: x}, expect: {keep: {daily: 1}}}",
            Some("the selector matches 0 clusters, expected at least 1"),
        ),
    ] {
        let tested = parse(&format!("{FLEET}tests:\n  - {test}\n")).unwrap().test(&state);
        let expected = fails.map(|reason| format!("f.yaml line 15: test failed: {reason}"));
        assert_eq!(tested.err().map(|error| error.message().to_owned()), expected);
    }
}

/// The error for an unknown key lists the accepted keys, which this test compares with the schema.
#[test]
fn the_schema_matches_the_accepted_keys() {
    let schema: serde_json::Value = serde_json::from_str(SCHEMA).unwrap();
    let test = |test| format!("version: 1\npolicies: []\ntests: [{test}]");
    for (place, text) in [
        ("", "x: 1".to_owned()),
        ("/definitions/policy", "version: 1\npolicies: [{x: 1}]".to_owned()),
        ("/definitions/keep", one("{}", "{x: 1}")),
        ("/definitions/test", test("{x: 1}")),
        ("/definitions/test/properties/expect", test("{expect: {x: 1}}")),
    ] {
        let refused = parse(&text).unwrap_err();
        let taken = refused.split(" accepts ").nth(1).unwrap().split(';').next().unwrap();
        let taken: std::collections::BTreeSet<&str> = taken.split(", ").collect();
        let keys = schema.pointer(&format!("{place}/properties")).unwrap().as_object().unwrap();
        assert_eq!(taken, keys.keys().map(String::as_str).collect(), "{place}");
    }
    assert_eq!(schema["properties"]["policies"]["maxItems"], limits::POLICIES_MAX);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        rng_seed: proptest::test_runner::RngSeed::Fixed(7),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_mutated_file_is_valid_or_reports_line(
        edits in prop::collection::vec((0..FLEET.len(), 0..3_usize, "[-:{}\\[\\],&*!#\"' \n0-9a-z]{0,3}"), 1..4),
    ) {
        let mut text = FLEET.to_owned();
        for (at, length, new) in edits {
            text.replace_range(at.min(text.len())..(at + length).min(text.len()), &new);
        }
        match parse(&text) {
            Ok(file) => prop_assert!(file.policies.are_valid(), "{text}"),
            Err(refused) => prop_assert!(refused.starts_with("f.yaml line "), "{refused}"),
        }
    }
}
