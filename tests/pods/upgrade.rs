//! Tests upgrading, rolling back, reinstalling and uninstalling the charts.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tests::cli::runbook::blocks;
use tests::host::binary::workspace;

use crate::bucket::{BUCKET_URL, Minio};
use crate::fleet::{CLUSTER, text};
use crate::scenario::{Scenario, or_skip};

/// The results of a command that ran repeatedly.
#[derive(Debug, Default)]
struct WriteResults {
    count: u32,
    slowest: Duration,
    failures: Vec<String>,
}

/// Runs the scripts that `script` returns for 1, 2, 3 and so on, until `stop` is set.
fn write_until(
    scenario: &Scenario,
    stop: &AtomicBool,
    script: impl Fn(u32) -> String,
) -> WriteResults {
    let mut results = WriteResults::default();
    while !stop.load(Ordering::Relaxed) {
        results.count += 1;
        let started = Instant::now();
        let output = scenario.attempt(&script(results.count));
        results.slowest = results.slowest.max(started.elapsed());
        if output.exit != 0 {
            results.failures.push(output.stderr);
        }
        std::thread::sleep(Duration::from_millis(250));
    }
    results
}

/// Stops the writers on drop, so that a failed step does not leave them running.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn rolling_upgrade_and_rollback_fail_no_write() {
    let Some(scenario) = Scenario::start() else { return };
    let Some(next_image) = or_skip(scenario.cluster().load_image("next")) else { return };
    scenario.start_fleet(3, "--set upgrade.levelMax=11");
    scenario.protect_cluster("");
    let voters = scenario.voters();
    let images =
        || scenario.run("kubectl -n strongroom get pods -o 'jsonpath={.items[*].spec..image}'");
    let original_images = images();
    let assert_rolled_out = || {
        scenario.run("kubectl -n strongroom rollout status statefulset/strongroom");
        scenario.await_voters(3);
        assert_eq!(scenario.json("strongroom status")["level"], 11);
        assert_eq!(scenario.voters(), voters);
    };

    let hold = |n| format!("strongroom backup hold {CLUSTER}@1 --until {n}d");
    let back_up = |n| {
        format!(
            "kubectl -n strongroom create configmap write-{n}
             kubectl -n strongroom-agent exec deployment/strongroom-agent -- \\
                 strongroom backup now --config /var/lib/strongroom/agent/agent.toml"
        )
    };
    let stop = AtomicBool::new(false);
    let results = std::thread::scope(|scope| {
        let stop_writers = StopOnDrop(&stop);
        let holds = scope.spawn(|| write_until(&scenario, &stop, hold));
        let backups = scope.spawn(|| write_until(&scenario, &stop, back_up));

        let started = Instant::now();
        let image = next_image.values();
        scenario.install_coordinators(&format!("--wait --set upgrade.levelMax=11,{image}"));
        assert_rolled_out();
        scenario.report(&format!("upgraded in {:.0?}", started.elapsed()));
        assert_eq!(images().matches(":next-").count(), 3);

        scenario.run("helm rollback strongroom -n strongroom --wait");
        assert_rolled_out();
        assert_eq!(images(), original_images);
        drop(stop_writers);
        [("CLI writes", holds.join().unwrap()), ("backups", backups.join().unwrap())]
    });
    scenario.report(&format!("{results:.1?}"));
    assert!(results.iter().all(|(_, writes)| writes.count > 3 && writes.failures.is_empty()));
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn upgrade_is_refused_while_a_lower_pod_is_down() {
    let Some(scenario) = Scenario::start() else { return };
    scenario.start_fleet(3, "");
    // The StatefulSet would replace a deleted pod, but keeps one that runs the wrong image.
    scenario.run(&format!(
        "kubectl -n strongroom set image pod/strongroom-0 coordinator={}
         kubectl -n strongroom wait pod/strongroom-0 --for condition=Ready=false --timeout 180s",
        scenario.cluster().pause_image()
    ));
    let uids = || {
        scenario.run(
            "kubectl -n strongroom get pod strongroom-1 strongroom-2 \
                 -o 'jsonpath={.items[*].metadata.uid}'",
        )
    };
    let before = uids();

    let upgrade = "helm upgrade strongroom deploy/helm/strongroom -n strongroom --reuse-values \
        --set podAnnotations.restart=once";
    let refused = scenario.attempt(upgrade);
    assert_ne!(refused.exit, 0, "{refused:?}");
    let log = scenario.run("kubectl -n strongroom logs strongroom-upgrade-check");
    assert!(log.contains("UNAVAILABLE") && log.contains("strongroom-0"), "{log}");
    assert_eq!(uids(), before);
    // A write needs the quorum.
    scenario.run("strongroom user add alice --role viewer");

    scenario.run("kubectl -n strongroom delete pod strongroom-0");
    scenario.await_voters(3);
    scenario.run(&format!("{upgrade} --wait"));
    scenario.run("kubectl -n strongroom rollout status statefulset/strongroom");
    assert_ne!(uids(), before);
    scenario.await_voters(3);
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn reinstalling_both_charts_loses_nothing() {
    let Some(scenario) = Scenario::start() else { return };
    scenario.start_fleet(3, "");
    scenario.run("kubectl -n strongroom create configmap old --from-literal key=value");
    scenario.protect_cluster("");
    let backup = text(&scenario.await_backup_after(0)["point"]);
    let (key, voters) = (scenario.save_cluster_key(), scenario.voters());

    scenario.run(
        "for name in strongroom-agent strongroom; do
             helm uninstall $name -n $name --wait
             kubectl -n $name wait --for delete pod --all --timeout 120s
         done
         kubectl -n strongroom delete configmap old",
    );
    // Neither the admin nor the agent needs a new token.
    scenario.install_coordinators("--wait");
    scenario.install_agent("--wait");
    scenario.await_voters(3);
    assert_eq!((scenario.save_cluster_key(), scenario.voters()), (key, voters));
    scenario.back_up_a_change();
    scenario.assert_no_findings();
    scenario.run(&format!("strongroom restore {backup} configmap/old -n strongroom --kek kek.key"));
    assert_eq!(scenario.json("kubectl -n strongroom get configmap old")["data"]["key"], "value");
}

/// Lists the cluster's objects, except those that Kubernetes creates or expires automatically.
fn objects(scenario: &Scenario) -> BTreeSet<String> {
    let listed = scenario.run(
        "kinds=$(kubectl api-resources --verbs list -o name | grep -Ev '^(events|apiservices)')
         kubectl get -A -o name $(paste -sd, <<<$kinds)",
    );
    listed.lines().map(str::to_owned).collect()
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn documented_commands_remove_all_that_uninstalling_leaves() {
    let Some(scenario) = Scenario::start() else { return };
    let Some(minio) = Minio::start(&scenario) else { return };
    let Some(aws) = or_skip(tests::servers::peers::server("aws", "2.36.47")) else { return };
    let page = std::fs::read_to_string(workspace().join("docs/helm.md")).expect("a page");
    let (_, rest) = page.split_once("\n## Uninstalling and reinstalling\n").expect("the section");
    let section = rest.split("\n## ").next().expect("its text");
    let commands: Vec<String> = blocks(section).into_iter().map(|block| block.text).collect();
    let [uninstall, agent, coordinators, login] = commands.try_into().expect("four blocks");
    scenario.defer(&agent);
    scenario.run(
        r"kubectl -n strongroom create secret generic bucket \
              --from-literal credentials=$'AWS_ACCESS_KEY_ID=tester\nAWS_SECRET_ACCESS_KEY=password'",
    );
    let before = objects(&scenario);
    let bucket = format!(
        "--set bucket.url={BUCKET_URL},bucket.endpoint=http://{},bucket.allow_http=true \
         --set bucket.credentials.secretName=bucket,replicas=1",
        minio.address
    );
    scenario.start_fleet(1, &bucket);
    scenario.protect_cluster(
        "--set restoreRequests.enabled=true,restoreRequests.withoutVolumeGuard=true",
    );
    scenario.run(
        "kubectl annotate namespace strongroom strongroom.internal/restore-owner=team
         kubectl -n strongroom create rolebinding strongroom-restore --clusterrole edit \\
             --serviceaccount strongroom:strongroom-restore
         helm test strongroom -n strongroom",
    );
    // A failed upgrade check leaves its pod.
    let invalid = "helm upgrade strongroom deploy/helm/strongroom -n strongroom --reuse-values \
        --set settings.raft.heartbeat_ms=5000";
    assert_ne!(scenario.attempt(invalid).exit, 0);

    scenario.run(&uninstall);
    let left = || objects(&scenario).difference(&before).cloned().collect::<Vec<_>>();
    let is_listed = |object: &String| section.contains(object.split_once('/').unwrap().1);
    // The garbage collector takes a moment.
    scenario.until("only documented objects are left", || {
        let unlisted: Vec<_> = left().into_iter().filter(|object| !is_listed(object)).collect();
        println!("not documented: {unlisted:?}");
        unlisted.is_empty().then_some(())
    });
    scenario.report(&format!("left: {:?}", left()));
    scenario.run(&agent);
    scenario.run(&minio.with_credentials(&format!(
        "export PATH=$PATH:{} AWS_REGION=us-east-1 AWS_EC2_METADATA_DISABLED=true\n{}",
        aws.parent().expect("a directory").display(),
        coordinators.replace("s3://BUCKET/PREFIX", BUCKET_URL)
    )));
    scenario.until("nothing is left", || left().is_empty().then_some(()));
    assert!(!scenario.run("kubectl get namespaces -o yaml").contains("strongroom.internal"));

    // A new fleet starts only if the prefix is empty. Both steps of the error's advice work.
    scenario.install_coordinators(&format!("--wait {bucket}"));
    let refused = scenario.attempt("strongroom login --namespace strongroom").stderr;
    for part in ["WRONG_FLEET", "--user-dir", "move this directory"] {
        assert!(refused.contains(part), "{refused}");
    }
    let token = scenario.json(
        "strongroom login --namespace strongroom --user-dir new >&2
         strongroom user add alice --role viewer --user-dir new",
    )["token"]
        .clone();
    assert!(scenario.attempt(&format!("strongroom login {token}")).stderr.contains("WRONG_FLEET"));
    scenario.run(&format!("{login}strongroom login {token}"));
}
