//! Tests for parsing and validating `agent.toml`.

use source_directory::DirectoryConfig;
use source_kubernetes::KubernetesConfig;

use super::*;

const GOOD: &str = r#"
cluster = "prod-eu"
coordinators = ["127.0.0.1:7401", "b.example:7401"]
state_dir = "state"
recovery_key = "recovery.pub"

[tls]
ca = "ca.pem"
certificate = "agent.pem"
key = "/keys/agent.key"

[upload]
limit_bytes_per_second = 5

[[sources]]
kind = "directory"
path = "/etc/cluster"
keys = ["secrets/**", "*.key"]
exclude = ["tmp"]
"#;

#[test]
fn config_paths_are_relative_to_the_file() {
    let config = Config::parse(Path::new("/conf/agent.toml"), GOOD).unwrap();
    assert_eq!(config.cluster, "prod-eu");
    assert_eq!(config.state_dir, Path::new("/conf/state"));
    assert_eq!(config.socket, Path::new("/conf/state/agent.sock"));
    assert_eq!(config.recovery_key, Path::new("/conf/recovery.pub"));
    assert_eq!(config.tls.ca, Path::new("/conf/ca.pem"));
    assert_eq!(config.tls.key, Path::new("/keys/agent.key"));
    assert_eq!(config.upload.limit_bytes_per_second, 5);
    assert_eq!(config.sources.len(), 1);
    assert_eq!(config.sources[0].name, "directory");
    let directory: &DirectoryConfig = config.sources[0].settings().unwrap();
    assert_eq!(directory.path, Path::new("/etc/cluster"));
    assert!(directory.keys.matches(b"secrets/a/b"));
}

#[test]
fn config_patterns_may_be_absolute_paths() {
    let text = GOOD.replace("[\"tmp\"]", "[\"/etc/cluster/tmp\", \"/etc/cluster\"]");
    let config = Config::parse(Path::new("/conf/agent.toml"), &text).unwrap();
    let directory: &DirectoryConfig = config.sources[0].settings().unwrap();
    assert!(directory.exclude.matches(b"tmp/a") && !directory.exclude.matches(b"x/tmp"));
    assert!(!directory.exclude.matches(b"x"), "the root itself leaves nothing out");
}

#[test]
fn config_absolute_patterns_match_any_spelling_of_root() {
    let temp = tempfile::tempdir().unwrap();
    let top = temp.path().canonicalize().unwrap();
    std::fs::create_dir_all(top.join("data/app")).unwrap();
    std::fs::create_dir(top.join("agent")).unwrap();
    std::os::unix::fs::symlink("data", top.join("link")).unwrap();
    let whole = |path: &str| top.join(path).display().to_string();
    for path in ["../data/app", "../link/app", &whole("data//app/"), &whole("agent/../link/app")] {
        for (glob, expected) in [
            (whole("data/app/user"), true),
            (whole("link/app/user"), true),
            (whole("data//app/user/"), true),
            ("../data/app/user".to_owned(), true),
            ("/user".to_owned(), true),
            (whole("data/app"), false),
            (whole("data/user"), false),
            ("app/user".to_owned(), false),
        ] {
            let text = GOOD.replace("/etc/cluster", path).replace("\"tmp\"", &format!("{glob:?}"));
            let config = Config::parse(&top.join("agent/agent.toml"), &text).unwrap();
            let directory: &DirectoryConfig = config.sources[0].settings().unwrap();
            assert_eq!(directory.exclude.matches(b"user"), expected, "{path} {glob}");
            assert!(!directory.exclude.matches(b"x/user"), "{path} {glob}");
        }
    }
}

#[test]
fn config_problems_name_file_line_key_and_remedy() {
    let swap = |from: &str, to: &str| GOOD.replace(from, to);
    for (text, expected) in [
        (
            swap("state_dir =", "state_dri ="),
            &["/conf/agent.toml:4:", "`state_dri`", "`state_dir`"][..],
        ),
        (
            swap("exclude =", "banana ="),
            &[
                "/conf/agent.toml:19:",
                "`banana`",
                "kind, name, interval, path, keys, include, exclude",
            ],
        ),
        (swap("cluster = \"prod-eu\"\n", ""), &["`cluster`"]),
        (swap("\"prod-eu\"", "\"Prod EU\""), &["cluster: \"Prod EU\""]),
        (swap("b.example:7401", "b.example"), &["\"b.example\""]),
        (swap("b.example:7401", "https://b.example:7401"), &["HOST:PORT"]),
        (swap("[\"tmp\"]", "[\"*[\"]"), &["sources.exclude: "]),
        (swap("\"directory\"", "\"tape\""), &["sources.kind:", "\"tape\""]),
        (swap("\"state\"", "\"/etc/x/../cluster/\""), &["state_dir:", "/etc/cluster"]),
        (swap("= 5", "= \"fast\""), &["/conf/agent.toml:13: invalid type"]),
        (
            swap("[upload]", "[upload]\ncarry_bytes_max = 20000"),
            &["upload.carry_bytes_max: 20000", "0 to 11264"],
        ),
        (swap("[[sources]]", "[sources]"), &["/conf/agent.toml:15: invalid type"]),
        (swap("cluster = \"prod-eu\"", "cluster = "), &["/conf/agent.toml:2: "]),
    ] {
        let error = Config::parse(Path::new("/conf/agent.toml"), &text).unwrap_err();
        assert!(
            expected.iter().all(|part| error.to_string().contains(part)),
            "{error}\nexpected {expected:?}"
        );
        assert_eq!(error.code(), Code::InvalidConfig);
    }
    let missing = Config::load(Path::new("/nowhere/agent.toml")).unwrap_err();
    assert!(missing.to_string().contains("/nowhere/agent.toml"), "{missing}");
}

#[test]
fn config_reports_all_value_problems_together() {
    let text = GOOD.replace("\"prod-eu\"", "\"\"").replace("\"127.0.0.1:7401\"", "\"x\"");
    let error = Config::parse(Path::new("a.toml"), &text).unwrap_err().to_string();
    assert!(error.contains("cluster:") && error.contains("coordinators:"), "{error}");
}

#[test]
fn config_of_a_kubernetes_source() {
    let begin = GOOD.find("[[sources]]").unwrap();
    let parse = |source: &str| {
        let text = format!("{}[[sources]]\nkind = \"kubernetes\"\n{source}", &GOOD[..begin]);
        Config::parse(Path::new("/conf/agent.toml"), &text)
    };
    let config = parse("").unwrap();
    let kubernetes: &KubernetesConfig = config.sources[0].settings().unwrap();
    assert_eq!(kubernetes.connection, KubeConnection::default());
    assert!(kubernetes.on_change && !kubernetes.policy.everything);
    let config = parse(
        "name = \"prod\"\nkubeconfig = \"k\"\ncontext = \"c\"\non_change = false\nlabels = \"a=b\"\n",
    );
    let config = config.unwrap();
    let kubernetes: &KubernetesConfig = config.sources[0].settings().unwrap();
    assert_eq!(kubernetes.connection.kubeconfig.as_deref(), Some(Path::new("/conf/k")));
    assert_eq!((kubernetes.on_change, kubernetes.policy.labels.as_str()), (false, "a=b"));
    for (source, expected) in [
        ("path = \"/etc\"\n", &["/conf/agent.toml:17:", "`path`", "kind, name, "][..]),
        ("[[sources.controllers]]\nfresh = 1\n", &["`fresh`", "name, "]),
        ("context = \"c\"\n", &["sources.context:", "`kubeconfig`"]),
        ("keys = [\"*[\"]\n", &["sources.keys: "]),
    ] {
        let error = parse(source).unwrap_err().to_string();
        assert!(expected.iter().all(|part| error.contains(part)), "{error}");
    }
}

#[test]
fn config_store_secret_is_excluded_from_backup() {
    let begin = GOOD.find("[[sources]]").unwrap();
    let parse = |tables: &str| {
        let text = format!("{}{tables}", &GOOD[..begin]);
        Config::parse(Path::new("/conf/agent.toml"), &text)
    };
    let two = "[[sources]]\nkind = \"kubernetes\"\n[[sources]]\nkind = \"kubernetes\"\nname = \"b\"\n\
               kubeconfig = \"b\"\n";
    let config = parse(&format!("[store_secret]\nnamespace = \"ops\"\n{two}")).unwrap();
    let secret = config.store_secret.unwrap();
    assert_eq!((&*secret.namespace, &*secret.name), ("ops", "strongroom-store-secret"));
    let excluded = config.sources.iter().map(|source| {
        let kubernetes: &KubernetesConfig = source.settings().unwrap();
        kubernetes.policy.selection.exclude.globs().to_vec()
    });
    let excluded: Vec<Vec<String>> = excluded.collect();
    assert_eq!(excluded, [vec!["core/Secret/ops/strongroom-store-secret".to_owned()], vec![]]);
    for (table, expected) in [
        ("namespace = \"Ops\"", &["store_secret.namespace: \"Ops\""][..]),
        ("namespace = \"ops\"\ncontext = \"c\"", &["store_secret.context:", "`kubeconfig`"]),
        ("name = \"x\"", &["`namespace`"]),
    ] {
        let error = parse(&format!("[store_secret]\n{table}\n{two}")).unwrap_err().to_string();
        assert!(expected.iter().all(|part| error.contains(part)), "{error}");
    }
}

#[test]
fn config_of_a_schedule() {
    let with = |table: &str| {
        let text = GOOD.replace("[upload]", &format!("[backups]\n{table}\n[upload]"));
        Config::parse(Path::new("/conf/agent.toml"), &text)
    };
    let plain = Config::parse(Path::new("/conf/agent.toml"), GOOD).unwrap();
    assert!(plain.backups.is_none());
    assert_eq!(plain.stale_after_hours, 48);
    let config = with("schedule = \"30 2 * * *\"\ntime_zone = \"Europe/Berlin\"").unwrap();
    assert_eq!(config.backups.unwrap().jitter_millis, 600_000);
    for (table, expected) in [
        ("schedule = \"nightly\"", &["backups.schedule: \"nightly\""][..]),
        ("schedule = \"0 0 * * *\"\ntime_zone = \"Moon\"", &["backups.time_zone: \"Moon\""]),
        ("jitter_seconds = 100000", &["backups.jitter_seconds: 100000", "0 to 86400"]),
        ("stale_after_hours = 0", &["backups.stale_after_hours: 0"]),
    ] {
        let error = with(table).unwrap_err().to_string();
        assert!(expected.iter().all(|part| error.contains(part)), "{error}");
    }
}

#[test]
fn config_of_an_interval() {
    const CONSUL: &str = "[[sources]]\nkind = \"consul\"\naddress = \"http://consul:8500\"\n";
    const NEVER: &str = "[backups]\nschedule = \"never\"\n";
    let parse =
        |tables: &str| Config::parse(Path::new("/conf/agent.toml"), &format!("{GOOD}{tables}"));
    for (tables, expected) in [
        (String::new(), None),
        (CONSUL.to_owned(), Some((5, true))),
        ("[[sources]]\nkind = \"neuvector\"\napi_key_file = \"k\"\n".to_owned(), Some((15, true))),
        (format!("{CONSUL}interval = \"never\"\n"), None),
        (format!("{CONSUL}{NEVER}"), None),
        (format!("{CONSUL}interval = \"1h30m\"\n{NEVER}"), Some((90, false))),
    ] {
        let interval = parse(&tables).unwrap().intervals.into_values().next();
        assert_eq!(interval.map(|it| (it.millis / 60_000, it.is_auto)), expected, "{tables}");
    }
    for (source, value, expected) in [
        (CONSUL, "59s", "sources.interval: \"59s\": use"),
        (CONSUL, "often", "sources.interval: \"often\": use"),
        ("", "5m", "sources.interval: applies only to"),
    ] {
        let error = parse(&format!("{source}interval = {value:?}\n")).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn config_of_controllers() {
    use source_kubernetes::AutoRestore;
    let begin = GOOD.find("[[sources]]").unwrap();
    let parse = |more: &str| {
        let source = "[[sources]]\nkind = \"kubernetes\"\n";
        Config::parse(Path::new("/conf/agent.toml"), &format!("{}{source}{more}", &GOOD[..begin]))
    };
    let head = "[[sources.controllers]]\nname = \"nv\"\n";
    let workload = "workload = \"apps/Deployment/nv/controller\"\n";
    let config =
        parse(&format!("{head}{workload}vendor = \"neuvector\"\nauto_restore = \"on_empty\"\n"));
    let config = config.unwrap();
    let kubernetes: &KubernetesConfig = config.sources[0].settings().unwrap();
    let controller = &kubernetes.controllers[0];
    assert_eq!(controller.auto_restore, AutoRestore::OnEmpty);
    assert!(controller.owns(b"neuvector.com/NvSecurityRule/shop/rule"));
    assert!(!controller.owns(b"core/Secret/nv/neuvector-store-secret"));
    let key_secret = controller.key_secret.as_ref().unwrap().to_string();
    assert_eq!(key_secret, "core/Secret/nv/neuvector-store-secret");
    for (more, expected) in [
        (
            format!("{head}workload = \"apps/DaemonSet/nv/x\"\n"),
            &["controllers.workload: \"apps/D"][..],
        ),
        (format!("{head}{workload}vendor = \"x\"\n"), &["controllers.vendor:", "\"x\""]),
        (format!("{head}{workload}auto_restore = \"on_empty\"\n"), &["controllers.objects:"]),
        (format!("{head}{workload}key_secret = \"s\"\n"), &["controllers.key_secret: \"s\""]),
        (format!("{head}{workload}{head}{workload}"), &["controllers.name:", "\"nv\""]),
        (format!("on_change = false\n{head}{workload}"), &["sources.controllers:", "on_change"]),
        (format!("{head}{workload}auto_restore = \"maybe\"\n"), &["`maybe`"]),
    ] {
        let error = parse(&more).unwrap_err().to_string();
        assert!(expected.iter().all(|part| error.contains(part)), "{error}\nexpected {expected:?}");
    }
}

#[test]
fn config_of_a_command() {
    let begin = GOOD.find("[[sources]]").unwrap();
    let parse = |keys: &str| {
        let text = format!("{}[[sources]]\nkind = \"command\"\n{keys}\n", &GOOD[..begin]);
        Config::parse(Path::new("/conf/agent.toml"), &text)
    };
    let with = |key: &str| format!("command = [\"pg_dump\"]\n{key}");
    parse(&with("file = \"dumps/shop.sql\"\ntimeout_seconds = 604800")).unwrap();
    for (keys, expected) in [
        (String::new(), &["`command`"][..]),
        ("command = []".to_owned(), &["sources.command:", "empty"]),
        ("command = [\"pg_dump shop\"]".to_owned(), &["[\"sh\", \"-c\""]),
        ("command = \"pg_dump shop\"".to_owned(), &["[\"sh\", \"-c\""]),
        (with("file = \"../shop.sql\""), &["sources.file: \"../shop.sql\""]),
        (with("file = \"/srv/shop.sql\""), &["sources.file: \"/srv/shop.sql\""]),
        (with(&format!("file = \"{}\"", "x".repeat(256))), &["255 bytes"]),
        (with("timeout_seconds = 0"), &["sources.timeout_seconds: 0", "1 to 604800"]),
        (with("timeout_seconds = 9223372036854775807"), &["1 to 604800"]),
        (with("path = \"/srv\""), &["`path`"]),
    ] {
        let error = parse(&keys).unwrap_err().to_string();
        assert!(expected.iter().all(|part| error.contains(part)), "{error}\nexpected {expected:?}");
    }
}

#[test]
fn loss_detection_thresholds_and_source_names_are_validated() {
    let parse = |keys: &str| {
        Config::parse(Path::new("agent.toml"), &format!("{GOOD}[loss_detection]\n{keys}"))
    };
    let config = parse("threshold_percent = 60\nskip_sources = [\"directory\"]").unwrap();
    assert_eq!(config.loss_detection.threshold_percent, 60);
    for keys in ["threshold_percent = 101", "window_days = 0", "skip_sources = [\"typo\"]"] {
        let key = keys.split(' ').next().unwrap();
        assert!(parse(keys).unwrap_err().to_string().contains(key), "{keys}");
    }
}
