//! A cluster is destroyed with its workloads, its agent and the coordinators. Only the bucket and the
//! admin's workstation survive.

use std::time::Instant;

use tests::cli::runbook::blocks;
use tests::host::binary::workspace;

use crate::bucket::{BUCKET_URL, Minio};
use crate::fleet::{CLUSTER, items};
use crate::scenario::{BackgroundScript, Scenario, or_skip};
use crate::start_page::{assert_shop_runs, create_shop, guide_blocks};

/// Returns the runbook's commands that restore the workloads, recover the fleet, run the Job and
/// remove it.
pub(crate) fn runbook_commands() -> [String; 4] {
    let path = workspace().join("docs/operations/cluster-lost.md");
    let page = std::fs::read_to_string(path).expect("a page");
    let (_, section) = page.split_once("## If the coordinators were lost").expect("the section");
    let commands: Vec<String> = blocks(section).into_iter().map(|block| block.text).collect();
    commands.try_into().expect("the section has four command blocks")
}

/// Starts the runbook's `fleet recover` in a terminal in which every question is answered with yes.
/// Returns it with its output, once it waits for the agent.
pub(crate) fn start_recovery(
    scenario: &Scenario,
    minio: &Minio,
    command: &str,
) -> (BackgroundScript, String) {
    scenario.write("recover.sh", command);
    let running = scenario.spawn(&minio.with_credentials(&format!(
        "export CLUSTER={CLUSTER} SHELL=/bin/sh NO_COLOR=1
         for n in 1 2 3; do export SHARE_$n=keys/share-$n-of-5.age; done
         : > recover.log
         for n in {{1..9}}; do
             until [ $(grep -o 'y/N' recover.log | wc -l) -ge $n ]; do sleep 0.2; done; echo y
         done | script -qfec 'bash recover.sh' recover.log"
    )));
    let shown = scenario.until("the fleet is recovered", || {
        let shown = scenario.attempt("cat recover.log").stdout;
        assert!(!shown.contains("error["), "{shown}");
        shown.contains("have this access?").then_some(shown)
    });
    (running, shown)
}

pub(crate) fn assert_finishes(scenario: &Scenario) {
    let shown = scenario.until_output("cat recover.log", "Script done");
    assert!(shown.contains("with your personal key") && shown.contains("is finished"), "{shown}");
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn destroyed_cluster_is_recovered_from_the_bucket() {
    let Some(scenario) = Scenario::start() else { return };
    let Some(()) = or_skip(scenario.cluster().require_own()) else { return };
    let Some(minio) = Minio::start(&scenario) else { return };
    let guide = guide_blocks(&scenario, &minio);
    let [create_key, secret, install, log_in, protect, _status, grant, ..] = &guide[..] else {
        panic!("docs/start.md has other command blocks than this test runs: {guide:#?}");
    };
    create_shop(&scenario);
    for block in [create_key, secret, install, log_in, protect] {
        scenario.run(&minio.with_credentials(block));
    }
    scenario.await_backup_after(0);
    scenario.run(grant);
    let last = scenario.back_up_a_change()["sequence"].as_u64().expect("a number");
    assert_shop_runs(&scenario);
    let fleet_id = scenario.json("strongroom status")["fleet_id"].clone();
    // The grant reaches the bucket through the agent and the leader.
    let read = format!("strongroom restore {CLUSTER}@{last} --from {BUCKET_URL} --to check");
    scenario.until_output(&minio.with_credentials(&format!("{read} && echo done")), "done");

    scenario.cluster().replace();
    // The server ran in the old cluster's network. Its data is outside the cluster.
    drop(minio);
    let minio = Minio::start(&scenario).expect("it has started before");
    assert_ne!(scenario.attempt("kubectl get namespace shop").exit, 0);

    let mut typed = Vec::new();
    let mut enter = |command: &str| {
        typed.push(command.replace("\\\n", "").trim().to_owned());
        let output = scenario.run(&minio.with_credentials(&format!(
            "CLUSTER={CLUSTER} BUCKET_URL={BUCKET_URL} NEW=pods
             for n in 1 2 3; do declare SHARE_$n=keys/share-$n-of-5.age; done
             {command}"
        )));
        println!("{output}");
        output
    };
    let [restore, recover, ..] = runbook_commands();
    let started = Instant::now();
    let restored = enter(&restore);
    let running_after = started.elapsed();
    scenario.run("kubectl -n shop wait pod --all --for condition=Ready --timeout 0");
    assert_shop_runs(&scenario);
    let advice = format!("strongroom fleet recover --namespace strongroom --cluster {CLUSTER}");
    assert!(restored.contains(&advice), "{restored}");

    let mut examples = include_str!("../../docs/operations/cluster-lost.md").split("```bash\n");
    let reinstall = examples.find(|it| it.contains("; strongroom open")).expect("an example");
    enter(reinstall.split("```").next().expect("its end"));
    let (_running, recovered) = start_recovery(&scenario, &minio, &recover);
    assert_eq!(scenario.voters().len(), 3);
    let printed = recovered.lines().map(str::trim).find(|line| line.starts_with("helm "));
    enter(printed.expect("the command that installs the agent"));
    typed.push(recover.replace("\\\n", "").trim().to_owned());
    assert_finishes(&scenario);
    let status = scenario.until_json("strongroom status", |status| {
        let cluster = &status["clusters"][0];
        let is_new = cluster["newest_proved"]["sequence"].as_u64() > Some(last);
        is_new && cluster["verdict"]["protected"] == true
    });
    let protected_after = started.elapsed();

    assert_eq!(status["fleet_id"], fleet_id);
    let commands: Vec<&str> = typed.iter().flat_map(|script| script.lines()).collect();
    assert!(commands.len() <= 5, "{commands:#?}");
    let with_shares = commands.iter().filter(|command| command.contains("--share")).count();
    assert_eq!(with_shares, 1, "{commands:#?}");
    // The personal key decrypts the backups from before and after the loss.
    let newest = scenario.back_up_a_change()["sequence"].as_u64().expect("a number");
    for sequence in [last, newest] {
        scenario.run(&format!("strongroom restore {CLUSTER}@{sequence} --to out-{sequence}"));
    }
    let findings = scenario.json("strongroom finding list");
    assert!(items(&findings).iter().all(|it| it["severity"] != "critical"), "{findings}");
    assert!(items(&findings).iter().all(|it| it["kind"] != "restored"), "{findings}");
    scenario.report(&format!(
        "workloads running after {running_after:.0?} and 1 command; protected after \
         {protected_after:.0?} and {} commands",
        commands.len()
    ));
}

#[test]
#[ignore = "slow; see docs/proof.md"]
fn gitops_cluster_is_protected_again_without_a_commit() {
    let Some(scenario) = Scenario::start() else { return };
    let Some(()) = or_skip(scenario.cluster().require_own()) else { return };
    let Some(minio) = Minio::start(&scenario) else { return };
    let guide = guide_blocks(&scenario, &minio);
    let [create_key, secret, install, log_in, protect, _status, grant, ..] = &guide[..] else {
        panic!("docs/start.md has other command blocks than this test runs: {guide:#?}");
    };
    let render = |block: &str, file: &str| {
        block
            .replace("helm install", "helm template --no-hooks")
            .replace(" --wait", &format!(" > git/{file}"))
    };
    let sync = "for n in strongroom strongroom-agent; do kubectl create namespace $n || true; done
                kubectl apply --server-side --field-manager gitops --force-conflicts -f git";
    create_shop(&scenario);
    scenario.run(&minio.with_credentials(&format!(
        "mkdir git\n{create_key}{secret}{}{sync}
         kubectl -n strongroom rollout status statefulset/strongroom\n{log_in}{}{sync}",
        render(install, "coordinators.yaml"),
        render(protect, "agent.yaml")
    )));
    let committed = scenario.run("sha256sum git/*");
    scenario.await_backup_after(0);
    scenario.run(grant);
    let last = scenario.back_up_a_change()["sequence"].as_u64().expect("a number");
    let read = format!("strongroom restore {CLUSTER}@{last} --from {BUCKET_URL} --to check");
    scenario.until_output(&minio.with_credentials(&format!("{read} && echo done")), "done");

    scenario.cluster().replace();
    drop(minio);
    let minio = Minio::start(&scenario).expect("it has started before");
    let [_, recover, job, remove_job] = runbook_commands();
    let image = scenario
        .cluster()
        .image
        .values()
        .replace("image.repository=", "")
        .replace(",image.tag=", ":");
    let page = include_str!("../../docs/operations/cluster-lost.md");
    let kustomization = page.split("```yaml").nth(1).and_then(|it| it.split("```").next());
    scenario.write("kustomization.yaml", kustomization.expect("a YAML block"));
    let log = scenario.run(&minio.with_credentials(&format!(
        "mkdir restore; cp .config/strongroom/{{personal.key,recovery.pub}} restore
         sed -e 's|image: .*|image: {image}|; s|BACKUP_ID|{CLUSTER}@{last}|; s|BUCKET_URL|{BUCKET_URL}|' \
             deploy/kubernetes/restore-job.yaml > restore/restore-job.yaml
         cp kustomization.yaml restore
         env | grep -E '^AWS_(ACCESS|SECRET|ENDPOINT)' > restore/bucket.env\n{job}"
    )));
    println!("{log}");
    assert_eq!(
        scenario.json("kubectl -n strongroom-recovery get job cluster-restore")["status"]["succeeded"],
        1
    );
    scenario.run(&remove_job);
    assert_shop_runs(&scenario);

    // The agent is back before the fleet, with the used token from Git.
    scenario.defer("kubectl delete --ignore-not-found -f git");
    scenario.run(sync);
    scenario.until_output(
        "kubectl -n strongroom-agent logs deployment/strongroom-agent",
        "enrollment_failed",
    );
    let recover = format!("{} --old-fleet-is-off", recover.trim_end());
    let (_running, recovered) = start_recovery(&scenario, &minio, &recover);
    assert!(
        recovered.contains("manifests unchanged") && !recovered.contains("helm "),
        "{recovered}"
    );
    scenario.run(sync);
    assert_finishes(&scenario);
    scenario.until_json("strongroom status", |status| {
        let cluster = &status["clusters"][0];
        cluster["newest_proved"]["sequence"].as_u64() > Some(last)
            && cluster["verdict"]["protected"] == true
    });

    // In a second accident, only the agent's namespace is lost.
    scenario.run(&format!("kubectl delete namespace strongroom-agent\n{sync}"));
    let log = scenario.until_output(
        "kubectl -n strongroom-agent logs deployment/strongroom-agent",
        "enrollment_failed",
    );
    assert!(log.contains("cluster enroll NAME --again --shares"), "{log}");
    scenario.run(&format!(
        "strongroom cluster enroll {CLUSTER} --again --share=keys/share-{{1,2,3}}-of-5.age"
    ));
    scenario.run("kubectl -n strongroom-agent rollout status deployment/strongroom-agent");
    let newest = scenario.back_up_a_change()["sequence"].as_u64().expect("a number");
    scenario.run(&format!("strongroom restore {CLUSTER}@{newest} --to out"));
    let findings = scenario.json("strongroom finding list");
    assert!(
        items(&findings).iter().all(|it| !it["kind"].to_string().contains("lineage")),
        "{findings}"
    );
    assert_eq!(scenario.run("sha256sum git/*"), committed);
}
