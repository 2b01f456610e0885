//! Runs the getting started guide verbatim, from an empty cluster to a restored namespace.

use std::time::Instant;

use serde_json::json;
use tests::cli::runbook::blocks;
use tests::host::binary::workspace;

use crate::bucket::{BUCKET_URL, Minio};
use crate::fleet::text;
use crate::scenario::Scenario;

/// Creates the application that the guide restores.
pub(crate) fn create_shop(scenario: &Scenario) {
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {
            "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {
                    "terminationGracePeriodSeconds": 0,
                    "containers": [{
                        "name": "web",
                        "image": scenario.cluster().pause_image(),
                        // The pod starts only if the Secret is restored too.
                        "envFrom": [{"secretRef": {"name": "db"}}],
                        "securityContext": {
                            "runAsNonRoot": true, "runAsUser": 1000,
                            "allowPrivilegeEscalation": false,
                            "capabilities": {"drop": ["ALL"]},
                            "seccompProfile": {"type": "RuntimeDefault"},
                        },
                    }],
                },
            },
        },
    });
    scenario.write("web.json", deployment);
    scenario.create_namespace("shop");
    scenario.run(
        "kubectl -n shop create secret generic db --from-literal password=original
         kubectl -n shop create -f web.json",
    );
}

/// Asserts that the application runs with its original Secret.
pub(crate) fn assert_shop_runs(scenario: &Scenario) {
    scenario.run("kubectl -n shop rollout status deployment/web");
    let password = "kubectl -n shop get secret db -o 'jsonpath={.data.password}' | base64 -d";
    assert_eq!(scenario.run(password), "original");
}

/// Returns the guide's command blocks, with the image and the bucket of the test. Creates the keys
/// of the share holders, as default identities.
pub(crate) fn guide_blocks(scenario: &Scenario, minio: &Minio) -> Vec<String> {
    scenario.run(
        "mkdir -p .config/age
         for holder in alice bob carol dave erin; do
             age-keygen | tee -a .config/age/keys.txt | age-keygen -y > $holder.pub
         done",
    );
    let page = std::fs::read_to_string(workspace().join("docs/start.md")).expect("a page");
    let image = scenario.cluster().image.values();
    let page = page
        .replace("image.repository=registry.example.com/strongroom", &image)
        .replace("s3://BUCKET/PREFIX", BUCKET_URL)
        .replace(
            "bucket.region=REGION",
            &format!("bucket.endpoint=http://{},bucket.allow_http=true", minio.address),
        )
        // The scenario has created it, with the `restricted` Pod Security Standard.
        .replace("kubectl create namespace strongroom\n", "");
    blocks(&page).into_iter().map(|block| block.text).collect()
}

#[test]
fn start_page_works_verbatim() {
    let Some(scenario) = Scenario::start() else { return };
    let Some(minio) = Minio::start(&scenario) else { return };
    let with_credentials = |script: &str| scenario.run(&minio.with_credentials(script));
    create_shop(&scenario);
    let blocks = guide_blocks(&scenario, &minio);
    let [
        create_key,
        secret,
        install,
        log_in,
        protect,
        status,
        grant,
        restore,
        from_bucket,
        add_user @ ..,
    ] = &blocks[..]
    else {
        panic!("docs/start.md has other command blocks than this test runs: {blocks:#?}");
    };

    with_credentials(secret);
    let started = Instant::now();
    for block in [create_key, install, log_in, protect] {
        scenario.run(block);
    }
    scenario.await_backup_after(0);
    scenario.report(&format!("first complete backup after {:.0?}", started.elapsed()));
    assert_eq!(scenario.voters().len(), 3);
    assert!(scenario.run(status).contains("harbour@"));
    scenario.run(grant);

    // The backup history must outlive the agent's pod.
    scenario.run(
        "kubectl -n strongroom-agent delete pod --all
         kubectl -n strongroom-agent rollout status deployment/strongroom-agent",
    );
    let later = scenario.back_up_a_change();
    scenario.assert_no_findings();

    let [restore, from_bucket] =
        &[restore, from_bucket].map(|block| block.replace("14:05", &text(&later["committed"])));
    scenario.run("kubectl delete namespace shop");
    scenario.run(restore);
    assert_shop_runs(&scenario);
    scenario.run("kubectl -n shop delete secret db");
    with_credentials(from_bucket);
    assert_shop_runs(&scenario);

    restore_as_limited_user(&scenario, add_user, restore);

    scenario.run("helm test strongroom -n strongroom");
}

/// Runs the guide's last steps, in which another user gets a grant and restores.
fn restore_as_limited_user(scenario: &Scenario, blocks: &[String], restore: &str) {
    let [invite, log_in, grant, audit] = blocks else {
        panic!("docs/start.md has other command blocks than this test runs: {blocks:#?}");
    };
    let as_alice =
        |script: &str| scenario.run(&format!("export STRONGROOM_USER_DIR=alice\n{script}"));
    let invitation = scenario.run(invite);
    let token = invitation.split_whitespace().skip_while(|word| *word != "login").nth(1);
    let printed = as_alice(&log_in.replace("TOKEN", token.expect("a token")));
    scenario.run(&grant.replace("FINGERPRINT", printed.lines().last().expect("a fingerprint")));
    as_alice(restore);
    let events = scenario.run(audit);
    let is_hers = |line: &str| line.contains("alice") && line.contains("succeeded");
    assert!(events.lines().any(is_hers), "{events}");
}
