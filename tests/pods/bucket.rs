//! Tests fleets with and without a bucket, including the loss of all volumes.

use std::net::SocketAddr;

use serde_json::json;
use tests::cli::runbook::blocks;
use tests::host::binary::workspace;

use crate::fleet::CLUSTER;
use crate::scenario::{BackgroundScript, Scenario, or_skip};

pub(crate) const BUCKET_URL: &str = "s3://fleet/backups";

/// A MinIO server outside the cluster, with the bucket `fleet` and the login `tester:password`.
pub(crate) struct Minio {
    pub(crate) address: SocketAddr,
    /// The command that runs MinIO's client, for which the server is `store`.
    mc: String,
    _server: BackgroundScript,
}

impl Minio {
    /// Starts the server, with the data of any earlier one in this scenario.
    ///
    /// Reports a skip and returns `None` if the pods could not reach a server on this machine.
    pub(crate) fn start(scenario: &Scenario) -> Option<Self> {
        or_skip(scenario.require_node_network())?;
        let minio = or_skip(tests::servers::s3::minio_program())?;
        let address =
            SocketAddr::new(scenario.node_address().parse().expect("an IP address"), 9000);
        let server = scenario.spawn(&format!(
            "export MINIO_ROOT_USER=tester MINIO_ROOT_PASSWORD=password MINIO_UPDATE=off MINIO_BROWSER=off
             exec '{}' server --quiet --address {address} minio &> minio.log",
            minio.display()
        ));
        let mc = minio.with_file_name("mc");
        let mc = format!("MC_HOST_store=http://tester:password@{address} '{}'", mc.display());
        scenario.until_output(&format!("{mc} mb --ignore-existing store/fleet"), "store/fleet");
        Some(Self { address, mc, _server: server })
    }

    /// Creates the account `strongroom:password`, with the policy of the manual.
    pub(crate) fn add_documented_account(&self, scenario: &Scenario) {
        let policy = include_str!("../../docs/buckets.md").split("```json").nth(1);
        let policy = policy.and_then(|it| it.split("```").next()).expect("a policy");
        scenario
            .write("policy.json", policy.replace("BUCKET", "fleet").replace("PREFIX", "backups"));
        scenario.run(&format!(
            "{0} admin policy create store strongroom policy.json
             {0} admin user add store strongroom password
             {0} admin policy attach store strongroom --user strongroom",
            self.mc
        ));
    }

    /// Returns `script` with the server's address and credentials in its environment.
    pub(crate) fn with_credentials(&self, script: &str) -> String {
        format!(
            "export AWS_ACCESS_KEY_ID=tester AWS_SECRET_ACCESS_KEY=password AWS_ENDPOINT_URL=http://{}
             {script}",
            self.address
        )
    }
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn fleet_recovers_from_its_bucket_after_losing_all_volumes() {
    let Some(scenario) = Scenario::start() else { return };
    let Some(minio) = Minio::start(&scenario) else { return };
    scenario.write("credentials", "AWS_ACCESS_KEY_ID=tester\nAWS_SECRET_ACCESS_KEY=password\n");
    scenario.run("kubectl -n strongroom create secret generic bucket --from-file credentials");
    let bucket = json!({
        "url": BUCKET_URL,
        "endpoint": format!("http://{}", minio.address),
        "allow_http": true,
        "credentials": {"secretName": "bucket", "key": "credentials"},
    });
    scenario.write("values.yaml", json!({"bucket": bucket}));

    scenario.start_fleet(3, "-f values.yaml");
    scenario.protect_cluster("");
    scenario.save_cluster_key();
    scenario.until_json("strongroom fleet bundles status", |status| {
        status["home"] == "bucket" && status["in_bucket"].as_u64() > Some(0)
    });
    let backup = scenario.back_up_a_change()["sequence"].clone();
    let objects = format!("{} ls --recursive store/fleet", minio.mc);
    for directory in ["backups/catalog/fleet/", "backups/snapshots/"] {
        scenario.until_output(&objects, directory);
    }
    let fleet_id = scenario.json("strongroom status")["fleet_id"].clone();
    assert_eq!(scenario.json("strongroom finding list"), json!([]));
    let token = scenario.json("strongroom user add alice --role viewer")["token"].clone();
    scenario.run(&format!("strongroom login {token} --user-dir alice"));
    scenario.run("strongroom user revoke alice");

    let paste = "cat keys/share-{1,2,3}-of-5.txt |";
    let login = scenario.json(&format!("{paste} strongroom login -n strongroom --shares"));
    let stored = crate::fleet::text(&login["recovery_command"]);

    // The release and its fleet ConfigMap survive the volumes.
    scenario.run(
        "kubectl -n strongroom scale statefulset strongroom --replicas 0
         kubectl -n strongroom wait --for delete pod --all --timeout 120s
         kubectl -n strongroom delete pvc --all
         kubectl -n strongroom scale statefulset strongroom --replicas 3",
    );
    for pod in 0..3 {
        let log = format!("kubectl logs -n strongroom strongroom-{pod}");
        scenario.until_output(&log, "fleet recover --namespace strongroom --shares");
    }
    let recover = guide_script(&scenario, "Recovering from the loss of all volumes");
    let recover =
        minio.with_credentials(&format!("{} --old-fleet-is-off --yes", recover.trim_end()));
    // The command that `login` printed needs nothing from the admin's machine.
    scenario
        .run(&minio.with_credentials(&format!(
            "{paste} {stored} --user-dir new --old-fleet-is-off --yes"
        )));
    let voters = scenario.voters();
    assert_eq!(voters.len(), 3);
    scenario.run(&recover);
    assert_eq!(scenario.voters(), voters, "a repeated recovery changes nothing");

    // The original admin and the agent work again without new credentials.
    let status = scenario.json("strongroom status");
    assert_eq!((&status["fleet_id"], &status["generation"]), (&fleet_id, &json!(1)));
    scenario.run(&format!("strongroom restore {CLUSTER}@{backup} --to out --kek kek.key"));
    scenario.back_up_a_change();
    let revoked = scenario.attempt("strongroom node list --user-dir alice -o json");
    assert_eq!(revoked.error().0, "UNAUTHENTICATED", "{revoked:?}");
    let secret = scenario.json("kubectl -n strongroom get secret strongroom-bootstrap");
    for key in ["recovery", "recovery-key", "blocked", "login", "join.strongroom-0"] {
        assert!(secret["data"][key].is_null(), "{key} is still in the bootstrap Secret");
    }
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn fleet_without_a_bucket_recovers_from_a_snapshot() {
    let Some(scenario) = Scenario::start() else { return };
    scenario.start_fleet(3, "");
    scenario.protect_cluster("");
    scenario.save_cluster_key();
    let backup = scenario.back_up_a_change()["sequence"].clone();
    let fleet_id = scenario.json("strongroom status")["fleet_id"].clone();
    scenario.run("strongroom snapshot save fleet.snapshot --include-bundles");

    for values in ["values.yaml", "restore.yaml"] {
        scenario.write(values, json!({"replicas": 3}));
    }
    // The steps share an environment variable, so they run in one shell.
    scenario.run(&format!("set -x\n{}", guide_script(&scenario, "Restoring a snapshot")));

    scenario.await_voters(3);
    assert_eq!(scenario.json("strongroom status")["fleet_id"], fleet_id);
    scenario.run(&format!("strongroom restore {CLUSTER}@{backup} --to out --kek kek.key"));
    scenario.back_up_a_change();
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn backups_inside_the_cluster_are_reported_until_accepted() {
    let Some(scenario) = Scenario::start() else { return };
    // With an external address, only the cluster's identity shows where the agent runs.
    let node = scenario.node_address().parse().expect("an IP address");
    let addresses = [SocketAddr::new(node, 30401).to_string()];
    scenario.write("values", json!({"external": {"type": "NodePort", "addresses": addresses}}));
    scenario.start_fleet(1, "-f values");
    scenario.protect_cluster("");
    let kind = "backups-inside-cluster";
    let status = scenario.until_json("strongroom status", |it| it["findings"][0]["kind"] == kind);
    let verdict = &scenario.json("strongroom status")["clusters"][0]["verdict"];
    assert_eq!(verdict["reasons"][0]["kind"], "no-outside-copy", "{status}");
    let (label, checked) = (
        "backed up, but only inside this cluster",
        scenario.attempt("strongroom status --check -o table"),
    );
    assert_eq!(checked.exit, 6, "{checked:?}");
    assert!(checked.stdout.contains(label) && checked.stdout.contains("bucket.url"), "{checked:?}");
    // The alert rules must not see this reason.
    let _forward =
        scenario.spawn("exec kubectl -n strongroom port-forward strongroom-0 :9464 > forward.log");
    let scrape = "curl --silent --noproxy '*' $(grep -om1 '127.0.0.1:[0-9]*' forward.log)/metrics";
    let metrics = scenario.until_output(scrape, kind);
    assert!(!metrics.contains("no-outside-copy"), "{metrics}");
    // `run` and `json` require exit code 0.
    for command in ["strongroom status", "strongroom report"] {
        let output = scenario.run(command);
        assert!(output.contains(kind), "{output}");
    }
    assert_eq!(scenario.json("strongroom report")["needs_attention"], true);
    let page = ui_home_page(&scenario);
    assert!(page.contains(kind) && page.contains(label), "{page}");
    scenario.run(&format!("strongroom finding clear --kind {kind} --cluster {CLUSTER}"));
    scenario.back_up_a_change();
    assert_eq!(scenario.json("strongroom finding list"), json!([]));
    scenario.run("strongroom status --check");
}

/// Starts the UI, signs in, and returns its first page.
fn ui_home_page(scenario: &Scenario) -> String {
    let _ui = scenario.spawn("exec strongroom ui --no-browser -o table &> ui.log");
    let output = scenario.until_output("cat ui.log", "Ctrl-C");
    let (origin, token) =
        output.split_whitespace().find_map(|word| word.split_once("/#token=")).expect("a link");
    let curl = format!("curl --fail --silent --show-error --noproxy '*' -H 'origin: {origin}'");
    let secret = scenario.run(&format!("{curl} --data-raw '{token}' {origin}/session"));
    scenario.run(&format!("{curl} -H 'strongroom-session: {secret}' {origin}/"))
}

/// Returns the commands of a section of docs/helm.md, and saves its manifest if it has one.
fn guide_script(scenario: &Scenario, heading: &str) -> String {
    let page = std::fs::read_to_string(workspace().join("docs/helm.md")).expect("a page");
    let (_, rest) = page.split_once(&format!("\n## {heading}\n")).expect("the section");
    let guide = rest.split("\n## ").next().expect("its text");
    let shares = (1..=3).map(|number| format!("--share keys/share-{number}-of-5.txt"));
    let image = format!("--set {} --set-file", scenario.cluster().image.values());
    let guide = guide
        .replace("--shares", &shares.collect::<Vec<_>>().join(" "))
        .replace("--set-file", &image)
        .replace("=recovery.pub", "=keys/recovery.pub")
        .replace("  storageClassName: fast\n", "")
        .replace("image: busybox", &format!("image: {}", scenario.cluster().pause_image()));
    if let Some((_, manifest)) = guide.split_once("```yaml\n") {
        scenario.write("volume.yaml", manifest.split("```").next().expect("its end"));
    }
    blocks(&guide).into_iter().map(|block| block.text).collect()
}
