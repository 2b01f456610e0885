//! Tests for parsing and validating `coordinator.toml`.

use super::*;

const GOOD: &str = r#"
node_id = 1
name = "coordinator-1"
data_dir = "data"
listen = "127.0.0.1:7401"

[tls]
ca = "ca.pem"
certificate = "/etc/c.pem"
key = "k.pem"

[fleet]
id = "000102030405060708090a0b0c0d0e0f"
name = "dev"
recovery_hpke = "1111111111111111111111111111111111111111111111111111111111111111"
recovery_signing = "2222222222222222222222222222222222222222222222222222222222222222"

[[members]]
id = 1
name = "coordinator-1"
address = "127.0.0.1:7401"

[[members]]
id = 2
name = "coordinator-2"
address = "127.0.0.1:7402"

[[members]]
id = 3
name = "coordinator-3"
address = "127.0.0.1:7403"
"#;

#[test]
fn config_takes_paths_from_the_files_directory() {
    let config = Config::parse(GOOD, Path::new("/etc/strongroom")).unwrap();
    assert_eq!(config.data_dir, Path::new("/etc/strongroom/data"));
    assert_eq!(config.tls.certificate, Path::new("/etc/c.pem"));
    assert_eq!(config.members.len(), 3);
    assert_eq!(config.raft.heartbeat_ms, 200);
}

#[test]
fn config_errors_include_location_and_remedy() {
    for (from, to, expected) in [
        ("listen =", "lisen =", &["line 5: unknown field `lisen`"][..]),
        ("name = \"coordinator-1\"\ndata", "data", &["missing field `name`"]),
        ("id = \"0001", "id = \"xx01", &["fleet.id:"]),
        ("\"1111", "\"11", &["fleet.recovery_hpke:", " 64 "]),
        ("node_id = 1", "node_id = 9", &["members: node_id 9"]),
        ("node_id = 1", "node_id = \"one\"", &["line 2:"]),
        ("id = 2", "id = 3", &["members:", "duplicate"]),
        (
            "[fleet]",
            "[raft]\nheartbeat_ms = 900\n[fleet]",
            &["heartbeat_ms (900)", "election_timeout_min_ms"],
        ),
        (
            "[fleet]",
            "[limits]\nuploads_per_cluster_max = 0\n[fleet]",
            &["limits.uploads_per_cluster_max: 0"],
        ),
        (
            "[fleet]",
            "[limits]\ncluster_bytes_max = 0\n[fleet]",
            &["limits.cluster_bytes_max: 0", "remove"],
        ),
        ("[fleet]", "[raft]\nhartbeat_ms = 1\n[fleet]", &["unknown field `hartbeat_ms`"]),
        ("[fleet]", "[upgrade]\nlevel_max = 999\n[fleet]", &["upgrade.level_max:", "at most"]),
        ("[fleet]", "[upgrade]\nlevel_max = 10\n[fleet]", &["upgrade.level_max:", "least 11"]),
    ] {
        let text = GOOD.replacen(from, to, 1);
        assert_ne!(text, GOOD, "{from} is not in the file");
        let problems = Config::parse(&text, Path::new("/")).unwrap_err().join("\n");
        assert!(expected.iter().all(|part| problems.contains(part)), "{to}: {problems}");
    }
}

#[test]
fn sso_section_has_defaults_and_is_validated() {
    let good = format!(
        "{GOOD}[sso]\nissuer = 'https://id.example.com'\nclient_id = 'app'\n\
         [[sso.groups]]\ngroup = 'shop'\nrole = 'operator'\nclusters = 'team=shop'\n"
    );
    let config = Config::parse(&good, Path::new("/")).unwrap();
    assert_eq!(config.settings().sections(), ["sso"]);
    let sso = config.sso.unwrap();
    assert_eq!(sso.scopes, ["openid", "profile", "email"]);
    assert_eq!((sso.lifetime_ms, sso.device_flow), (12 * 3_600_000, true));
    assert_eq!(sso.groups[0].limit.as_ref().unwrap().to_string(), "team=shop");
    assert!(is_secure_url("http://127.0.0.1:9/a") && is_secure_url("http://[::1]:9"));
    for (from, to, expected) in [
        ("https://id", "http://id", "sso.issuer:"),
        ("https://id", "http://127.0.0.1.id", "sso.issuer:"),
        ("'app'", "''", "sso.client_id:"),
        ("'app'", "'app'\nlifetime = '25h'", "sso.lifetime:"),
        ("'app'", "'app'\nlifetime = '-1h'", "sso.lifetime:"),
        ("'operator'", "'root'", "role must be"),
        ("'team=shop'", "''", "clusters:"),
        ("clusters =", "cluster =", "unknown field `cluster`"),
    ] {
        let problems = Config::parse(&good.replacen(from, to, 1), Path::new("/")).unwrap_err();
        assert!(problems.concat().contains(expected), "{to}: {problems:?}");
    }
}

#[test]
fn config_from_environment_replaces_or_overrides_file() {
    let set = |pairs: &[(&str, &str)]| -> Vec<(String, String)> {
        let named = pairs.iter();
        named.map(|(k, v)| (format!("STRONGROOM_COORDINATOR_{k}"), (*v).to_owned())).collect()
    };
    let fleet = "1111111111111111111111111111111111111111111111111111111111111111";
    let alone = [
        ("NODE_ID", "1"),
        ("NAME", "one"),
        ("DATA_DIR", "/data"),
        ("LISTEN", "0.0.0.0:7401"),
        ("TLS__CA", "/run/secrets/ca.pem"),
        ("TLS__CERTIFICATE", "/run/secrets/node.pem"),
        ("TLS__KEY", "/run/secrets/node.key"),
        ("FLEET__ID", "000102030405060708090a0b0c0d0e0f"),
        ("FLEET__NAME", "home"),
        ("FLEET__RECOVERY_HPKE", fleet),
        ("FLEET__RECOVERY_SIGNING", fleet),
        ("MEMBERS", "[{id = 1, name = \"one\", address = \"one.example:7401\"}]"),
        ("LIMITS__UPLOADS_MAX", "7"),
    ];
    let config = Config::load_with(None, set(&alone)).unwrap();
    assert_eq!((config.node_id.get(), config.limits.uploads_max), (1, 7));
    assert_eq!(config.tls.key, Path::new("/run/secrets/node.key"));

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("coordinator.toml");
    std::fs::write(&path, GOOD).unwrap();
    let over = set(&[("RAFT__HEARTBEAT_MS", "150"), ("DATA_DIR", "elsewhere")]);
    let config = Config::load_with(Some(&path), over).unwrap();
    assert_eq!(config.raft.heartbeat_ms, 150);
    assert_eq!(config.data_dir, directory.path().join("elsewhere"));
    assert_eq!(config.name, "coordinator-1");

    for (name, value, expected) in [
        ("HARTBEAT_MS", "1", "unknown field `hartbeat_ms`"),
        ("RAFT__HARTBEAT_MS", "1", "unknown field `hartbeat_ms`"),
        ("RAFT__HEARTBEAT_MS", "soon", "invalid type: string \"soon\""),
        ("RAFT__HEARTBEAT_MS", "900", "heartbeat_ms (900)"),
        ("NAME__X", "1", "config key"),
    ] {
        let error = Config::load_with(Some(&path), set(&[(name, value)])).unwrap_err().to_string();
        assert!(error.contains(expected), "{name}: {error}");
        assert!(error.contains(&format!("STRONGROOM_COORDINATOR_{name}")), "{error}");
    }
    let error = Config::load_with(None, []).unwrap_err().to_string();
    assert!(error.contains("missing field"), "{error}");
}

const HOOK: &str = "https://hooks.example/T0/s3cr3t";

#[test]
fn notification_urls_are_inherited_but_never_shown() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("url"), format!("{HOOK}\n")).unwrap();
    let text = format!(
        "{GOOD}[[notify]]\nurl = '{HOOK}'\n[[notify]]\nname = 'b'\nurl_file = 'url'\n\
         [heartbeat]\nurl = '{HOOK}'\n"
    );
    let config = Config::parse(&text, directory.path()).unwrap();
    assert_eq!(config.notifications.receivers.len(), 2);
    for receiver in &config.notifications.receivers {
        assert_eq!(*receiver.endpoint.url.read().unwrap(), HOOK);
    }
    let settings = config.settings();
    let shown = format!("{config:?} {settings:?}");
    assert!(!shown.contains("s3cr3t") && !shown.contains("hooks.example"), "{shown}");
    assert_eq!(settings.files()[0].path, "settings/notify.1.url_file");
    let received = SharedFleetSettings::received(&settings.text(), settings.files().to_vec());
    assert_eq!(received.unwrap().sections(), ["heartbeat", "notify"]);

    // A coordinator must not join a trial fleet as an ordinary member.
    let trial = SharedFleetSettings::received("[trial]\nbeside_running_fleet = true\n", Vec::new());
    assert!(trial.unwrap_err().message().contains("[trial]"));
}

#[test]
fn notification_errors_name_the_key_without_the_url() {
    for (line, expected) in [
        ("notify = 'URL'", "start each with [[notify]]"),
        ("notify = ['URL']", "notify: expected a table"),
        ("heartbeat = 'URL'", "heartbeat: expected a table"),
        ("heartbeat = {url = 'URL', interval_seconds = 1}", "interval_seconds: "),
        ("notify = [{}]", "set url, url_file or url_env"),
        ("notify = [{url = 'xURL'}]", "url: the URL must start with https://"),
        ("notify = [{url = 'URL', url_env = 'A'}]", "set only one of url,"),
        ("notify = [{uri = 'URL'}]", "unknown field `uri`"),
        ("notify = [{url = 'URL'}, {url = 'URL'}]", "notify[1]: name: default is taken"),
        ("notify = [{name = 'URL'}]", "name: use up to 63"),
        ("notify = [{url = 'URL', format = 'irc'}]", "format: "),
        ("notify = [{format = 'pagerduty'}]", "set routing_key"),
        ("notify = [{url = 'URL', routing_key = 's3cr3t'}]", "only the format pagerduty"),
        ("notify = [{url = 'URL', min_severity = 'high'}]", "min_severity: "),
        ("notify = [{url = 'URL', selector = 'a in b'}]", "selector: "),
        ("notify = [{url = 'URL', secret = 's3cr3t'}]", "whsec_"),
        ("notify = [{url = 'URL', format = 'slack', secret_env = 'A'}]", "only the format json"),
    ] {
        let text = format!("{}\n{GOOD}", line.replace("URL", HOOK));
        let problems = Config::parse(&text, Path::new("/")).unwrap_err().join("; ");
        assert!(problems.contains(expected) && !problems.contains("s3cr3t"), "{line}: {problems}");
    }
}
